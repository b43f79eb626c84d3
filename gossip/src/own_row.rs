//! This node's own row, and the timing of its publications.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    Label, PeerId, Presence, RelayPolicy, Role, Row, TrackDigest, TrackEntry, TrackName,
    extension::{MESH_KEYS_MAX, RowExtension, TOPICS_BYTES_MAX, VERSION_BYTES_MAX},
    op::{Op, OpId, encode},
    row::{ADDRESS_BYTES_MAX, ADDRESSES_MAX, LibraryDigest, ROW_BYTES_MAX, TAGS_MAX, TRACKS_BUDGET_BYTES, tag_fits},
};

/// Minimum average interval between publications of the row, even urgent ones. Peers accept twice this rate from one author.
const URGENT_INTERVAL: Duration = Duration::from_millis(100);
/// Burst size: after a pause, this many publications may ignore `URGENT_INTERVAL`.
const URGENT_BURST: u32 = 20;

/// Delay before the loss of a place in a tree is published. Most repairs are done by then.
const LOST_PLACE_DELAY: Duration = Duration::from_millis(50);

/// Delay before changed depths and counts are published in a sparse row. An outdated value only causes one refused join.
const SPARSE_DELAY: Duration = Duration::from_secs(5);

/// Up to this many nodes, changed depths and counts are published after the configured interval.
const PROMPT_MESH_SIZE: f64 = 24.0;

/// Bytes that each row leaves free for its extension.
pub(crate) const EXTENSION_BYTES_MAX: usize = 305 + 4 + TOPICS_BYTES_MAX + 3 + VERSION_BYTES_MAX + 5 * MESH_KEYS_MAX;

/// The part of the own row that the node sets; gossip adds id, version and presence.
///
/// Whatever exceeds the [limits of a row](crate::row) is left out without an error: tags that are too long or have an empty
/// key, addresses that are too long, and the last tags, addresses and tracks of too many. The own row in [`Gossip::table`](crate::Gossip::table)
/// shows what was published.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RowBody {
    /// The node's human-readable name.
    pub label: Option<Label>,
    /// Listener addresses, best first.
    pub addresses: Vec<String>,
    /// Free-form tags.
    pub tags: BTreeMap<String, String>,
    /// Slots offered.
    pub capacity: u16,
    /// Slots free.
    pub free: u16,
    /// Whether the node relays tracks that it does not follow.
    pub relay: RelayPolicy,
    /// The node's places in the tracks that the row lists.
    pub tracks: BTreeMap<TrackName, TrackEntry>,
    /// A digest of all the node's tracks, if `tracks` does not list them all.
    pub more: TrackDigest,
    /// Increment this counter to publish the row at once. Needed for an urgent change that is visible only in `more`.
    pub news: u64,
    /// The digest of the node's library.
    pub library: Option<LibraryDigest>,
    /// The node's upload bandwidth in bytes a second, if measured.
    pub uplink: Option<u64>,
}

impl RowBody {
    /// Classifies the change since `before` by its urgency.
    fn change_since(&self, before: &Self) -> Change {
        let Self { label, addresses, tags, capacity, relay, library, .. } = self;
        let rest = (label, addresses, tags, capacity, relay, library);
        let Self { label, addresses, tags, capacity, relay, library, .. } = before;
        let placement_only = rest == (label, addresses, tags, capacity, relay, library);
        let reach = self.addresses != before.addresses || (self.free > 0) != (before.free > 0);
        if reach || self.news != before.news || self.has_place_beyond(before) {
            Change::Urgent
        } else if before.has_place_beyond(self) {
            Change::LostPlace
        } else if placement_only {
            Change::Placement
        } else {
            Change::Other
        }
    }

    /// Whether this row has a place that `other` lacks.
    fn has_place_beyond(&self, other: &Self) -> bool {
        self.places().any(|place| !other.places().any(|known| known == place))
    }

    /// The node's places in trees, reduced to the fields that matter when other nodes choose a parent.
    fn places(&self) -> impl Iterator<Item = (&TrackName, Option<PeerId>, u64, Role, bool)> {
        let attached = self.tracks.iter().filter(|(_, entry)| entry.depth.is_some());
        attached.map(|(track, entry)| (track, entry.origin, entry.epoch, entry.role, entry.free > 0))
    }

    /// Builds the row. Omits whatever exceeds a limit, since peers would reject the row otherwise.
    pub(crate) fn to_row(&self, id: OpId, presence: Presence) -> Row {
        let addresses = self.addresses.iter().filter(|address| address.len() <= ADDRESS_BYTES_MAX);
        let tags = self.tags.iter().filter(|(key, value)| tag_fits(key, value));
        let mut left = TRACKS_BUDGET_BYTES;
        let tracks = self.tracks.iter().take_while(|(track, _)| {
            let rest = left.checked_sub(TrackEntry::budget(track));
            left = rest.unwrap_or(left);
            rest.is_some()
        });
        let mut op = Op::Row(Row {
            peer: id.author,
            incarnation: id.incarnation,
            version: id.version,
            presence,
            label: self.label.clone(),
            addresses: addresses.take(ADDRESSES_MAX).cloned().collect(),
            tags: tags.take(TAGS_MAX).map(|(key, value)| (key.clone(), value.clone())).collect(),
            capacity: self.capacity,
            free: self.free.min(self.capacity),
            relay: self.relay,
            tracks: tracks.map(|(track, entry)| (track.clone(), entry.clone())).collect(),
            library: self.library.clone(),
            uplink: self.uplink,
            more: Some(self.more.clone()),
        });
        // Each field is within its limit, but the whole row may still be too large. The tracks alone always fit.
        loop {
            let bytes = encode(&op).len();
            let Op::Row(mut row) = op else { unreachable!("made as a row") };
            if bytes + EXTENSION_BYTES_MAX <= ROW_BYTES_MAX || !shorten(&mut row) {
                return row;
            }
            op = Op::Row(row);
        }
    }
}

/// Shrinks `row` by one step. Tracks are removed first, since peers can ask for them. Returns `false` if nothing is left.
fn shorten(row: &mut Row) -> bool {
    let said = row.more.as_mut().filter(|more| !more.is_empty());
    said.is_some_and(|more| row.tracks.pop_last().is_some() || more.fold())
        || row.tags.pop_last().is_some()
        || row.addresses.pop().is_some()
}

/// The urgency of a change of the row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// A change that other nodes wait for: new addresses, a new place in a tree, or free slots appearing or running out.
    Urgent,
    /// The node has lost its place in a tree, and will often find another a moment later.
    LostPlace,
    /// Only the node's tree positions or wanted tracks have changed. Publishing can wait, and more changes are likely.
    Placement,
    /// A change that the node's user has made, such as a new label or tag.
    Other,
}

/// Rate-limits the publications of the own row. The last change is always published.
#[derive(Debug)]
pub(crate) struct OwnRow {
    pub(crate) body: RowBody,
    pub(crate) extension: Option<RowExtension>,
    /// Whether changes of placement wait for [`SPARSE_DELAY`].
    pub(crate) relaxed: bool,
    /// The number of live nodes, each of which must verify and forward every publication.
    pub(crate) mesh_size: usize,
    published: Option<(RowBody, Option<RowExtension>, Instant)>,
    /// Time of the first change that is not published yet.
    changed: Option<Instant>,
    due: Option<Instant>,
    /// The rate limiter's virtual clock. Each publication advances it by [`URGENT_INTERVAL`].
    rate_clock: Option<Instant>,
}

impl OwnRow {
    pub(crate) fn new() -> Self {
        Self {
            body: RowBody::default(),
            extension: None,
            relaxed: false,
            mesh_size: 0,
            published: None,
            changed: None,
            due: None,
            rate_clock: None,
        }
    }

    pub(crate) fn update(&mut self, now: Instant, body: RowBody, interval: Duration) {
        self.body = body;
        let ahead_max = URGENT_INTERVAL * (URGENT_BURST - 1);
        let ready_at = self.rate_clock.and_then(|at| at.checked_sub(ahead_max)).map_or(now, |at| at.max(now));
        let Some((published, extension, published_at)) = &self.published else {
            self.due = Some(now);
            return;
        };
        if *published == self.body && *extension == self.extension {
            self.changed = None;
            self.due = None;
            return;
        }
        let changed = *self.changed.get_or_insert(now);
        let at = match self.body.change_since(published) {
            _ if *extension != self.extension => now,
            Change::Urgent => now,
            Change::LostPlace => changed + LOST_PLACE_DELAY,
            Change::Placement if self.relaxed => changed + SPARSE_DELAY,
            // Trees are laid out by the estimates, and these change seldom.
            Change::Placement if self.body.uplink != published.uplink => changed + interval,
            Change::Placement => changed + self.placement_delay(interval),
            Change::Other => *published_at + interval,
        };
        self.due = Some(at.max(ready_at));
    }

    /// The delay before changed depths and counts are published. While a tree is rebuilt, every row changes and reaches every
    /// node. The delay grows with the square of the mesh's size, so the total traffic of these rows stays the same.
    fn placement_delay(&self, interval: Duration) -> Duration {
        let scale = (self.mesh_size as f64 / PROMPT_MESH_SIZE).powi(2);
        interval.min(SPARSE_DELAY).mul_f64(scale).min(SPARSE_DELAY).max(interval)
    }

    /// The time of the next publication, if one is pending.
    pub(crate) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Records that the row is published now.
    pub(crate) fn publish(&mut self, now: Instant) {
        self.published = Some((self.body.clone(), self.extension.clone(), now));
        self.rate_clock = Some(self.rate_clock.map_or(now, |at| at.max(now)) + URGENT_INTERVAL);
        self.changed = None;
        self.due = None;
    }

    /// Makes a publication due now, even if the row has not changed.
    pub(crate) const fn make_due_now(&mut self, now: Instant) {
        self.due = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    fn at(depth: Option<u8>, free: u16) -> RowBody {
        let entry = TrackEntry {
            role: Role::Member,
            origin: None,
            epoch: 1,
            depth,
            parent: None,
            children: 0,
            free,
            volunteer: false,
        };
        let tracks = BTreeMap::from([(TrackName::new("feed").expect("valid"), entry)]);
        RowBody { capacity: 8, free, tracks, ..RowBody::default() }
    }

    /// A row that says that it is attached.
    fn attached(now: Instant) -> OwnRow {
        let mut own = OwnRow::new();
        own.update(now, at(Some(2), 8), INTERVAL);
        assert_eq!(own.due(), Some(now));
        own.publish(now);
        own
    }

    #[test]
    fn what_is_lost_waits_a_moment_and_what_is_found_does_not() {
        let began = Instant::now();
        let mut own = attached(began);
        let lost = began + Duration::from_secs(1);
        own.update(lost, at(None, 8), INTERVAL);
        // What happens meanwhile puts nothing off.
        own.update(lost + LOST_PLACE_DELAY / 2, at(None, 7), INTERVAL);
        assert_eq!(own.due(), Some(lost + LOST_PLACE_DELAY));
        own.publish(lost + LOST_PLACE_DELAY);
        let found = lost + 2 * LOST_PLACE_DELAY;
        own.update(found, at(Some(3), 8), INTERVAL);
        assert_eq!(own.due(), Some(found));
    }

    #[test]
    fn a_repair_and_what_follows_from_it_go_out_in_one_row() {
        let began = Instant::now();
        let mut own = attached(began);
        let lost = began + Duration::from_secs(1);
        own.update(lost, at(None, 8), INTERVAL);
        for (after_ms, depth, free) in [(8, 3, 8), (20, 3, 7), (40, 4, 6)] {
            own.update(lost + Duration::from_millis(after_ms), at(Some(depth), free), INTERVAL);
            assert_eq!(own.due(), Some(lost + INTERVAL));
        }
        // No more of it for anybody.
        own.update(lost + LOST_PLACE_DELAY, at(Some(4), 0), INTERVAL);
        assert_eq!(own.due(), Some(lost + LOST_PLACE_DELAY));
        // Back to what others know.
        own.update(lost + 2 * LOST_PLACE_DELAY, at(Some(2), 8), INTERVAL);
        assert_eq!(own.due(), None);
    }

    #[test]
    fn what_a_user_changes_goes_out_at_once_after_a_pause() {
        let began = Instant::now();
        let mut own = attached(began);
        let changed = began + Duration::from_secs(1);
        own.update(changed, RowBody { capacity: 5, ..at(Some(2), 8) }, INTERVAL);
        assert_eq!(own.due(), Some(changed));
        own.publish(changed);
        own.update(changed + LOST_PLACE_DELAY, RowBody { capacity: 6, ..at(Some(2), 8) }, INTERVAL);
        assert_eq!(own.due(), Some(changed + INTERVAL));
    }

    #[test]
    fn changed_counts_wait_longer_in_a_larger_mesh() {
        for (mesh_size, delay) in [(3, INTERVAL), (24, INTERVAL), (48, 4 * INTERVAL), (4_000, SPARSE_DELAY)] {
            let (mut own, now) = (OwnRow { mesh_size, ..OwnRow::new() }, Instant::now());
            own.update(now, RowBody { free: 3, ..RowBody::default() }, INTERVAL);
            own.publish(now);
            own.update(now, RowBody { free: 2, ..RowBody::default() }, INTERVAL);
            assert_eq!(own.due(), Some(now + delay), "{mesh_size} nodes");
            own.update(now, RowBody { free: 2, uplink: Some(1), ..RowBody::default() }, INTERVAL);
            assert_eq!(own.due(), Some(now + INTERVAL), "an estimate does not wait longer");
        }
    }
}
