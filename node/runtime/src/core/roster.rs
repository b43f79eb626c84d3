//! The membership history (*roster*): when each peer joined, died or left, and which peers are gone. The peer table drops a dead
//! peer after 15 minutes and at a restart, and an operator who looks the next morning must still see that a node is missing.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{
    Event, PeerId, Row, sort,
    table::{PeerTable, Status},
};
use banyan_proto::{admission::Fingerprint, age_ms, views::Peer};

use crate::state::members::{SavedGone, SavedMembers};

/// Maximum number of dead or departed peers that are remembered, at up to 4 KiB each, and of live peers that are stored.
const PEERS_MAX: usize = 256;
/// A dead peer is listed for as long as the mesh redials it. After that it can still be forgotten by its name.
const LISTED_FOR: Duration = Duration::from_hours(24);
/// Peers that die within this time count as lost together. A partition is noticed on all links within a few seconds, and some
/// seconds later for the peers without a link.
const TOGETHER: Duration = Duration::from_secs(20);
/// A node that was off for less than this has only restarted. After longer, the others may have been switched off as well.
const RESTART_MAX: Duration = Duration::from_secs(600);
/// While peers are cut off, the roster is stored at this interval, so that a start after a crash can tell how long ago that was.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The history of the peers, as this node has seen it.
#[derive(Debug)]
pub(super) struct Roster {
    /// When each peer last joined, died or left. Holds at most twice as many peers as the table.
    changed: BTreeMap<PeerId, Instant>,
    gone: BTreeMap<PeerId, Gone>,
    /// The peers that were live before this node's start, and of which it has heard nothing since, with their labels.
    former: BTreeMap<PeerId, Option<String>>,
    /// The fingerprints of the mesh keys that each peer in the table, in `gone` or in `former` accepted when it was last seen.
    keys: BTreeMap<PeerId, Vec<u32>>,
    started: Instant,
    /// The former peers that were live just before a restart. They stay here while their silence indicates a partition.
    expected: BTreeSet<PeerId>,
    /// When the roster was last stored; `None` if it has changed since.
    saved: Option<Instant>,
}

/// A peer that has died or left.
#[derive(Debug)]
struct Gone {
    since: Instant,
    departure: Departure,
    view: Peer,
}

/// How a peer disappeared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Departure {
    /// It was shut down gracefully, or is forgotten.
    Left,
    /// It is dead, and that says nothing about this node's connection.
    Dead,
    /// This node saw it go from alive to dead.
    Lost,
    /// It was lost together with a large part of the mesh.
    CutOff,
}

impl Gone {
    fn name(&self) -> String {
        self.view.label.as_ref().unwrap_or(&self.view.peer_id).clone()
    }
}

impl Roster {
    /// The roster of a node that starts `now`, at the Unix time `now_ms`.
    pub(super) fn restore(now: Instant, now_ms: u64, saved: &SavedMembers) -> Self {
        let age = |then_ms| Duration::from_millis(now_ms.saturating_sub(then_ms));
        let has_restarted = age(saved.saved_ms) < RESTART_MAX;
        let mut gone = BTreeMap::new();
        for SavedGone { since_ms, has_left, is_cut_off, view } in saved.gone.iter().take(PEERS_MAX) {
            let Ok(peer) = view.peer_id.parse() else { continue };
            let departure = if *has_left {
                Departure::Left
            } else if *is_cut_off && has_restarted {
                Departure::CutOff
            } else {
                Departure::Dead
            };
            gone.insert(
                peer,
                Gone { since: now.checked_sub(age(*since_ms)).unwrap_or(now), departure, view: view.clone() },
            );
        }
        let former = saved.live.iter().chain(&saved.unseen).take(PEERS_MAX).cloned().collect();
        let expected =
            saved.live.iter().take(if has_restarted { PEERS_MAX } else { 0 }).map(|(peer, _)| *peer).collect();
        let keys = saved.keys.iter().cloned().collect();
        Self { changed: BTreeMap::new(), gone, former, keys, expected, started: now, saved: None }
    }

    /// Causes the file `members` to be written at the next review.
    pub(super) const fn mark_unsaved(&mut self) {
        self.saved = None;
    }

    /// Whether it is time for [`Self::save`].
    pub(super) fn is_unsaved(&self, now: Instant) -> bool {
        let is_cut_off =
            || !self.expected.is_empty() || self.gone.values().any(|gone| gone.departure == Departure::CutOff);
        self.saved.is_none_or(|at| now >= at + SAVE_INTERVAL && is_cut_off())
    }

    /// The roster's part of the file `members`.
    pub(super) fn save(&mut self, now: Instant, now_ms: u64, me: PeerId, table: &PeerTable) -> SavedMembers {
        self.saved = Some(now);
        let mut saved = SavedMembers { saved_ms: now_ms, ..SavedMembers::default() };
        for row in table.iter_live().filter(|row| row.peer != me).take(PEERS_MAX) {
            saved.live.push((row.peer, row.label.as_ref().map(ToString::to_string)));
        }
        for (peer, label) in &self.former {
            let list = if self.expected.contains(peer) { &mut saved.live } else { &mut saved.unseen };
            list.push((*peer, label.clone()));
        }
        for gone in self.gone.values() {
            saved.gone.push(SavedGone {
                since_ms: now_ms.saturating_sub(age_ms(now, gone.since)),
                has_left: gone.departure == Departure::Left,
                is_cut_off: gone.departure == Departure::CutOff,
                view: gone.view.clone(),
            });
        }
        let stored = saved.live.iter().chain(&saved.unseen).map(|(peer, _)| peer).chain(self.gone.keys());
        saved.keys = stored.filter_map(|peer| Some((*peer, self.keys.get(peer)?.clone()))).collect();
        saved
    }

    /// Records the mesh keys that the rows of `table` name.
    pub(super) fn note_keys(&mut self, table: &PeerTable) {
        self.keys.retain(|peer, _| {
            table.row(peer).is_some() || self.gone.contains_key(peer) || self.former.contains_key(peer)
        });
        for (_, row) in table.iter() {
            self.note_keys_of(row.peer, table);
        }
    }

    fn note_keys_of(&mut self, peer: PeerId, table: &PeerTable) {
        let keys = table.live(&peer).map(|row| row.mesh_keys.as_slice()).unwrap_or_default();
        if !keys.is_empty() && self.keys.get(&peer).is_none_or(|known| known != keys) {
            self.keys.insert(peer, keys.to_vec());
            self.saved = None;
        }
    }

    /// The mesh keys that `peer` accepted when it was last seen.
    pub(super) fn keys_of(&self, peer: &PeerId) -> impl Iterator<Item = Fingerprint> {
        self.keys.get(peer).into_iter().flatten().copied().map(Fingerprint)
    }

    /// Records an event of gossip, which `table` already reflects.
    pub(super) fn on_event(&mut self, now: Instant, event: &Event, table: &PeerTable) {
        let (Event::Joined { peer, .. } | Event::Died { peer, .. } | Event::Left { peer }) = *event else { return };
        if self.changed.len() >= 2 * table.len() {
            self.changed.retain(|peer, _| table.row(peer).is_some());
        }
        self.saved = None;
        self.note_keys_of(peer, table);
        let before = self.gone.remove(&peer);
        self.former.remove(&peer);
        let was_expected = self.expected.remove(&peer);
        let was_live = self.changed.insert(peer, now).is_some() || was_expected;
        let Some(view) = table.row(&peer).map(last_view) else { return };
        match (table.status(&peer), before) {
            (Some(Status::Dead), Some(known)) if known.departure != Departure::Left => self.remember(peer, known),
            (Some(Status::Dead), None) if was_live => {
                self.remember(peer, Gone { since: now, departure: Departure::Lost, view })
            }
            (Some(Status::Dead), _) => self.remember(peer, Gone { since: now, departure: Departure::Dead, view }),
            (Some(Status::Left), _) => self.remember(peer, Gone { since: now, departure: Departure::Left, view }),
            _ => {}
        }
    }

    /// Records the departures for which gossip has no event, because this node did not consider the peer alive.
    pub(super) fn note_departures(&mut self, now: Instant, table: &PeerTable) {
        let dead = self.gone.iter().filter(|(_, gone)| gone.departure != Departure::Left).map(|(peer, _)| peer);
        let left = dead.chain(self.former.keys()).filter(|peer| table.status(peer) == Some(Status::Left));
        for peer in left.copied().collect::<Vec<_>>() {
            self.on_event(now, &Event::Left { peer }, table);
        }
    }

    /// Remembers a peer that is gone. At the limit, peers that left are evicted before dead ones, oldest first.
    fn remember(&mut self, peer: PeerId, gone: Gone) {
        let now = gone.since;
        self.gone.insert(peer, gone);
        let worth = |gone: &Gone| (now < gone.since + LISTED_FOR, gone.departure != Departure::Left, gone.since);
        if self.gone.len() > PEERS_MAX
            && let Some((&least, _)) = self.gone.iter().min_by_key(|(_, gone)| worth(gone))
        {
            self.gone.remove(&least);
        }
    }

    /// Counts `peer` as one that has left, if it is absent. Returns whether it was dead.
    pub(super) fn forget(&mut self, peer: &PeerId) -> bool {
        let was_dead = self
            .gone
            .get_mut(peer)
            .is_some_and(|it| std::mem::replace(&mut it.departure, Departure::Left) != Departure::Left);
        self.expected.remove(peer);
        if self.former.remove(peer).is_some() || was_dead {
            self.saved = None;
        }
        was_dead
    }

    /// When this node saw `peer` join, die or leave.
    pub(super) fn since(&self, peer: &PeerId) -> Option<Instant> {
        self.gone.get(peer).map(|gone| gone.since).or(self.changed.get(peer).copied())
    }

    /// Whether this node saw `peer` leave gracefully.
    pub(super) fn has_left(&self, peer: &PeerId) -> bool {
        self.gone.get(peer).is_some_and(|gone| gone.departure == Departure::Left)
    }

    /// Whether the most recently departed peer with this label left gracefully, and is not back.
    pub(super) fn has_label_left(&self, label: &str) -> bool {
        let named = self.gone.values().filter(|gone| gone.view.label.as_deref() == Some(label));
        named.max_by_key(|gone| gone.since).is_some_and(|gone| gone.departure == Departure::Left)
    }

    /// All peers that are gone or have not been seen since the start, with their labels.
    pub(super) fn absent(&self) -> impl Iterator<Item = (PeerId, Option<&str>)> {
        let gone = self.gone.iter().map(|(peer, gone)| (*peer, gone.view.label.as_deref()));
        gone.chain(self.former.iter().map(|(peer, label)| (*peer, label.as_deref())))
    }

    /// The peers that have been dead or unseen for at least `span`, with their labels.
    pub(super) fn dead_for(&self, span: Duration, now: Instant) -> Vec<(PeerId, Option<String>)> {
        let is_due = |since: Instant| now.saturating_duration_since(since) >= span;
        let dead = self.gone.iter().filter(|(_, gone)| gone.departure != Departure::Left && is_due(gone.since));
        let mut due: Vec<_> = dead.map(|(peer, gone)| (*peer, gone.view.label.clone())).collect();
        if is_due(self.started) {
            due.extend(self.former.clone());
        }
        due
    }

    /// The latest group of peers that disappeared together since the start: the names of the dead ones, and whether the last one
    /// left gracefully.
    pub(super) fn last_gone(&self) -> (Vec<String>, bool) {
        let recent = || self.gone.values().filter(|gone| gone.since > self.started);
        let Some(last) = recent().max_by_key(|gone| gone.since) else { return (Vec::new(), false) };
        let dead = recent().filter(|gone| gone.departure != Departure::Left && gone.since + TOGETHER >= last.since);
        (dead.map(Gone::name).collect(), last.departure == Departure::Left)
    }

    /// The peers that were live just before a restart of this node, and have not been seen since, with their names.
    pub(super) fn unseen_since_restart(&self) -> Vec<(PeerId, String)> {
        let former = self.former.iter().filter(|(peer, _)| self.expected.contains(peer));
        former.map(|(peer, label)| (*peer, label.clone().unwrap_or_else(|| peer.to_string()))).collect()
    }

    /// Stops expecting the peers from before a restart: the node has found its mesh without them.
    pub(super) fn end_restart(&mut self) {
        if !std::mem::take(&mut self.expected).is_empty() {
            self.saved = None;
        }
    }

    /// The number of former peers that have not been seen since the start.
    pub(super) fn unseen(&self) -> usize {
        self.former.len()
    }

    /// The names of the peers that are cut off, while this node has `live` others: at least two that were lost together, and
    /// at least half of all. They stay cut off until most are back or forgotten.
    pub(super) fn cut_off(&mut self, now: Instant, live: usize) -> Vec<String> {
        let is_recent = |gone: &Gone| now < gone.since + TOGETHER;
        let is_lost =
            |gone: &Gone| gone.departure == Departure::CutOff || gone.departure == Departure::Lost && is_recent(gone);
        let lost = self.gone.values().filter(|gone| is_lost(gone)).count();
        // When many stop at once, some leave notifications are lost.
        let is_new = self.gone.values().all(|gone| gone.departure != Departure::CutOff);
        let leaving =
            self.gone.values().filter(|gone| is_new && gone.departure == Departure::Left && is_recent(gone)).count();
        let is_large = lost >= (live + leaving).max(2);
        let mut names = Vec::new();
        for gone in self.gone.values_mut().filter(|gone| is_lost(gone)) {
            let departure = match gone.departure {
                _ if is_large => Departure::CutOff,
                Departure::CutOff => Departure::Dead,
                departure => departure,
            };
            if std::mem::replace(&mut gone.departure, departure) != departure {
                self.saved = None;
            }
            if is_large {
                names.push(gone.name());
            }
        }
        sort::ascending(&mut names);
        names
    }

    /// Records that this node has slept or moved, so that its losses so far are no sign of a partition.
    pub(super) fn excuse_losses(&mut self) {
        self.end_restart();
        for gone in self.gone.values_mut().filter(|gone| matches!(gone.departure, Departure::Lost | Departure::CutOff))
        {
            gone.departure = Departure::Dead;
            self.saved = None;
        }
    }

    /// The dead peers that `table` has dropped.
    pub(super) fn swept(&self, now: Instant, table: &PeerTable) -> impl Iterator<Item = (&PeerId, &Peer)> {
        let dead = self
            .gone
            .iter()
            .filter(move |(_, gone)| gone.departure != Departure::Left && now < gone.since + LISTED_FOR);
        dead.filter(|(peer, _)| table.row(peer).is_none()).map(|(peer, gone)| (peer, &gone.view))
    }
}

/// The view of a dead peer.
fn last_view(row: &Row) -> Peer {
    Peer {
        peer_id: row.peer.to_string(),
        label: row.label.as_ref().map(ToString::to_string),
        tags: row.tags.clone(),
        state: "dead".to_owned(),
        addresses: row.addresses.clone(),
        capacity: row.capacity,
        ..Peer::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: usize) -> PeerId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(number as u64).to_be_bytes());
        PeerId::from_key_bytes(key)
    }

    const NOW_MS: u64 = 1_800_000_000_000;

    fn empty(now: Instant) -> Roster {
        Roster::restore(now, NOW_MS, &SavedMembers::default())
    }

    fn remember(roster: &mut Roster, since: Instant, number: usize, departure: Departure) {
        let view = Peer { peer_id: peer(number).to_string(), state: "dead".to_owned(), ..Peer::default() };
        roster.remember(peer(number), Gone { since, departure, view });
    }

    fn swept(roster: &Roster, now: Instant) -> Vec<PeerId> {
        roster.swept(now, &PeerTable::default()).map(|(peer, _)| *peer).collect()
    }

    /// A roster in which peers have gone in these ways, `apart` from each other, and the time of the last.
    fn after(fates: &[Departure], apart: Duration) -> (Roster, Instant) {
        let mut now = Instant::now();
        let mut roster = empty(now);
        for (number, departure) in fates.iter().enumerate() {
            now += apart;
            remember(&mut roster, now, number, *departure);
        }
        (roster, now)
    }

    #[test]
    fn a_dead_peer_outlasts_its_row_for_a_day_or_until_it_is_back_or_forgotten() {
        let (mut roster, start) =
            after(&[Departure::Dead, Departure::Lost, Departure::Left, Departure::Lost], Duration::ZERO);
        let later = start + LISTED_FOR / 2;
        assert_eq!(swept(&roster, later), [peer(0), peer(1), peer(3)]);
        roster.on_event(later, &Event::Joined { peer: peer(3), incarnation: 2 }, &PeerTable::default());
        assert_eq!([0, 2].map(|number| roster.forget(&peer(number))), [true, false]);
        assert_eq!(swept(&roster, later), [peer(1)]);
        assert_eq!([1, 3].map(|number| roster.since(&peer(number))), [Some(start), Some(later)]);
        assert_eq!(swept(&roster, start + LISTED_FOR), []);
        assert_eq!(roster.dead_for(LISTED_FOR, later), []);
        assert_eq!(roster.dead_for(LISTED_FOR, start + LISTED_FOR), [(peer(1), None)]);
    }

    #[test]
    fn departed_peers_do_not_push_out_a_dead_one() {
        let fates = [vec![Departure::Dead], vec![Departure::Left; 2 * PEERS_MAX]].concat();
        let (roster, now) = after(&fates, Duration::from_secs(1));
        assert_eq!((roster.gone.len(), swept(&roster, now)), (PEERS_MAX, vec![peer(0)]));
    }

    #[test]
    fn only_half_of_the_peers_lost_together_are_cut_off() {
        use Departure::{Dead, Left, Lost};
        let cut_off = |fates: &[Departure], apart, live| {
            let (mut roster, now) = after(fates, apart);
            roster.cut_off(now, live).len()
        };
        let at_once = Duration::ZERO;
        assert_eq!([1, 5, 6, 7].map(|live| cut_off(&[Lost; 6], at_once, live)), [6, 6, 6, 0]);
        assert_eq!(cut_off(&[Lost], at_once, 1), 0);
        assert_eq!(cut_off(&[Lost; 6], TOGETHER, 1), 0, "one by one");
        assert_eq!(cut_off(&[Dead; 6], at_once, 1), 0, "before this node has joined");
        assert_eq!(cut_off(&[Left, Left, Lost, Left, Lost], at_once, 0), 0, "a classroom is shut down");
    }

    #[test]
    fn peers_stay_cut_off_across_a_restart_but_not_overnight_or_after_a_journey() {
        let (mut roster, now) = after(&[Departure::Lost; 3], Duration::ZERO);
        assert_eq!([now, now + 2 * LISTED_FOR].map(|at| roster.cut_off(at, 1).len()), [3, 3]);
        let saved = roster.save(now, NOW_MS, peer(9), &PeerTable::default());
        let restored = |off_s: u64| Roster::restore(now, NOW_MS + off_s * 1000, &saved);
        assert_eq!([5, 8 * 3600].map(|off_s| restored(off_s).cut_off(now, 1).len()), [3, 0]);
        assert_eq!(swept(&restored(8 * 3600), now).len(), 3);
        roster.excuse_losses();
        assert_eq!(roster.cut_off(now, 0).len(), 0);
    }

    #[test]
    fn a_partition_that_has_healed_does_not_come_back_when_the_others_leave() {
        let (mut roster, now) = after(&[Departure::Lost; 6], Duration::ZERO);
        assert_eq!(roster.cut_off(now, 5).len(), 6);
        for number in 2..6 {
            roster.on_event(now, &Event::Joined { peer: peer(number), incarnation: 2 }, &PeerTable::default());
        }
        assert_eq!([9, 0].map(|live| roster.cut_off(now, live).len()), [0, 0]);
    }
}
