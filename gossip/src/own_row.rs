//! This node's own row (gossiped peer-table entry), and the rate limit on publishing it.

use std::time::{Duration, Instant};

use crate::{
    PeerId, Presence, Role, Row, TrackEntry, TrackName,
    op::{Op, OpId, encode},
    row::{
        ADDRESS_BYTES_MAX, ADDRESSES_MAX, MESH_KEYS_MAX, ROLL_CALL_MAX, ROW_BYTES_MAX, TAGS_MAX, TOPICS_BYTES_MAX,
        TRACKS_BUDGET_BYTES, is_site, is_version, tag_fits,
    },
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

impl Row {
    /// Classifies the change since `before` by its urgency.
    fn change_since(&self, before: &Self) -> Change {
        let Self { label, addresses, tags, capacity, relay, library, .. } = self;
        let rest = (label, addresses, tags, capacity, relay, library);
        let Self { label, addresses, tags, capacity, relay, library, .. } = before;
        let placement_only = rest == (label, addresses, tags, capacity, relay, library);
        let reach = self.addresses != before.addresses || (self.free > 0) != (before.free > 0);
        let has_same_notices = self.topics == before.topics
            && self.records == before.records
            && self.publications == before.publications
            && self.mesh_keys == before.mesh_keys
            && self.program_version == before.program_version;
        if reach || !has_same_notices || !self.has_same_conditions(before) || self.has_place_beyond(before) {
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

    /// The row to publish as op (signed gossip update) `id`. Omits whatever exceeds a limit, since peers would reject the row
    /// otherwise.
    pub(crate) fn to_published(&self, id: OpId, presence: Presence) -> Self {
        let addresses = self.addresses.iter().filter(|address| address.len() <= ADDRESS_BYTES_MAX);
        let tags = self.tags.iter().filter(|(key, value)| tag_fits(key, value));
        let mut left = TRACKS_BUDGET_BYTES;
        let tracks = self.tracks.iter().take_while(|(track, _)| {
            let rest = left.checked_sub(TrackEntry::budget(track));
            left = rest.unwrap_or(left);
            rest.is_some()
        });
        let mut op = Op::Row(Self {
            peer: id.author,
            incarnation: id.incarnation,
            version: id.version,
            presence,
            addresses: addresses.take(ADDRESSES_MAX).cloned().collect(),
            tags: tags.take(TAGS_MAX).map(|(key, value)| (key.clone(), value.clone())).collect(),
            free: self.free.min(self.capacity),
            tracks: tracks.map(|(track, entry)| (track.clone(), entry.clone())).collect(),
            roll_call: self.roll_call.iter().copied().take(ROLL_CALL_MAX).collect(),
            site: self.site.clone().filter(|site| is_site(site)),
            topics: self.topics.iter().copied().take(TOPICS_BYTES_MAX).collect(),
            mesh_keys: self.mesh_keys.iter().copied().take(MESH_KEYS_MAX).collect(),
            program_version: self.program_version.clone().filter(|version| is_version(version)),
            ..self.clone()
        });
        // Each field is within its limit, but the whole row may still be too large. The tracks alone always fit.
        loop {
            let bytes = encode(&op).len();
            let Op::Row(mut row) = op else { unreachable!("made as a row") };
            if bytes <= ROW_BYTES_MAX || !shorten(&mut row) {
                return row;
            }
            op = Op::Row(row);
        }
    }
}

/// Shrinks `row` by one step. Tracks are removed first, since peers can ask for them. Returns `false` if nothing is left.
fn shorten(row: &mut Row) -> bool {
    row.has_digest() && (row.tracks.pop_last().is_some() || row.more.fold())
        || row.tags.pop_last().is_some()
        || row.addresses.pop().is_some()
}

/// The urgency of a change of the row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// A change that other nodes wait for, such as new addresses or topics, a new place in a tree, or free slots running out.
    Urgent,
    /// The node has lost its place in a tree, and will often find another a moment later.
    LostPlace,
    /// Only the node's tree positions or wanted tracks have changed. Publishing can wait, and more changes are likely.
    Placement,
    /// A change that the node's user has made, such as a new label or tag.
    Other,
}

/// Rate-limits the publications of the own row. The last change is always published.
#[derive(Debug, Default)]
pub(crate) struct OwnRow {
    pub(crate) body: Row,
    /// A counter that grows with each urgent change that is visible only in the row's digest.
    pub(crate) news: u64,
    /// Whether changes of placement wait for [`SPARSE_DELAY`].
    pub(crate) relaxed: bool,
    /// The number of live nodes, each of which must verify and forward every publication.
    pub(crate) mesh_size: usize,
    /// The row's body and the `news` counter at the last publication, and its time.
    published: Option<(Row, u64, Instant)>,
    /// Time of the first change that is not published yet.
    changed: Option<Instant>,
    due: Option<Instant>,
    /// The rate limiter's virtual clock. Each publication advances it by [`URGENT_INTERVAL`].
    rate_clock: Option<Instant>,
}

impl OwnRow {
    pub(crate) fn update(&mut self, now: Instant, body: Row, interval: Duration) {
        self.body = body;
        let ahead_max = URGENT_INTERVAL * (URGENT_BURST - 1);
        let ready_at = self.rate_clock.and_then(|at| at.checked_sub(ahead_max)).map_or(now, |at| at.max(now));
        let Some((published, news, published_at)) = &self.published else {
            self.due = Some(now);
            return;
        };
        if *published == self.body && *news == self.news {
            self.changed = None;
            self.due = None;
            return;
        }
        let changed = *self.changed.get_or_insert(now);
        let at = match self.body.change_since(published) {
            _ if *news != self.news => now,
            Change::Urgent => now,
            Change::LostPlace => changed + LOST_PLACE_DELAY,
            Change::Placement if self.relaxed => changed + SPARSE_DELAY,
            // Tree layout depends on the uplink estimates, which seldom change.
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
        self.published = Some((self.body.clone(), self.news, now));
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
    use std::collections::BTreeMap;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    fn at(depth: Option<u8>, free: u16) -> Row {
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
        Row { capacity: 8, free, tracks, ..Row::default() }
    }

    /// A row that says that it is attached.
    fn attached(now: Instant) -> OwnRow {
        let mut own = OwnRow::default();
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
        own.update(changed, Row { capacity: 5, ..at(Some(2), 8) }, INTERVAL);
        assert_eq!(own.due(), Some(changed));
        own.publish(changed);
        own.update(changed + LOST_PLACE_DELAY, Row { capacity: 6, ..at(Some(2), 8) }, INTERVAL);
        assert_eq!(own.due(), Some(changed + INTERVAL));
    }

    #[test]
    fn a_site_or_version_that_peers_would_reject_is_left_out() {
        let id = OpId { author: PeerId::default(), incarnation: 0, version: 0 };
        for text in ["s".repeat(65), "\u{1b}[2J".to_owned(), String::new()] {
            let row = Row { site: Some(text.clone()), program_version: Some(text), ..Row::default() };
            assert_eq!(row.to_published(id, Presence::Alive), Row::default());
        }
    }

    #[test]
    fn changed_counts_wait_longer_in_a_larger_mesh() {
        for (mesh_size, delay) in [(3, INTERVAL), (24, INTERVAL), (48, 4 * INTERVAL), (4_000, SPARSE_DELAY)] {
            let (mut own, now) = (OwnRow { mesh_size, ..OwnRow::default() }, Instant::now());
            own.update(now, Row { free: 3, ..Row::default() }, INTERVAL);
            own.publish(now);
            own.update(now, Row { free: 2, ..Row::default() }, INTERVAL);
            assert_eq!(own.due(), Some(now + delay), "{mesh_size} nodes");
            own.update(now, Row { free: 2, uplink: Some(1), ..Row::default() }, INTERVAL);
            assert_eq!(own.due(), Some(now + INTERVAL), "an estimate does not wait longer");
        }
    }
}
