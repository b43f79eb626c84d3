//! When each peer joined or went, and the peers that are gone. The peer table forgets a dead peer after 15 minutes, and an
//! operator who looks the next morning must still see that a node is missing.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{
    Event, PeerId, Row,
    table::{PeerTable, Status},
};
use banyan_proto::views::Peer;

/// Maximum number of dead or departed peers that are remembered, at up to 4 KiB each.
const GONE_MAX: usize = 256;
/// A dead or departed peer is remembered for as long as the mesh redials a dead one.
const GONE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The history of the peers, as this node has seen it.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// When each peer last joined, died or left. Holds at most twice as many peers as the table.
    changed: BTreeMap<PeerId, Instant>,
    gone: BTreeMap<PeerId, Gone>,
}

/// A peer that has died or left.
#[derive(Debug)]
struct Gone {
    since: Instant,
    has_left: bool,
    view: Peer,
}

impl Roster {
    /// Records an event of gossip, which `table` already reflects.
    pub(super) fn on_event(&mut self, now: Instant, event: &Event, table: &PeerTable) {
        let (Event::Joined { peer, .. } | Event::Died { peer, .. } | Event::Left { peer }) = *event else { return };
        if self.changed.len() >= 2 * table.len() {
            self.changed.retain(|peer, _| table.row(peer).is_some());
        }
        self.changed.insert(peer, now);
        self.gone.remove(&peer);
        let Some(row) = table.row(&peer) else { return };
        match table.status(&peer) {
            Some(Status::Dead) => self.remember(now, peer, false, last_view(row)),
            Some(Status::Left) => self.remember(now, peer, true, last_view(row)),
            _ => {}
        }
    }

    /// Remembers a peer that is gone. At the limit, the departed peers make room before the dead, and the oldest first.
    fn remember(&mut self, now: Instant, peer: PeerId, has_left: bool, view: Peer) {
        self.gone.retain(|_, gone| now < gone.since + GONE_LIFETIME);
        self.gone.insert(peer, Gone { since: now, has_left, view });
        if self.gone.len() > GONE_MAX
            && let Some((&least, _)) = self.gone.iter().min_by_key(|(_, gone)| (!gone.has_left, gone.since))
        {
            self.gone.remove(&least);
        }
    }

    /// When this node saw `peer` join, die or leave.
    pub(super) fn since(&self, peer: &PeerId) -> Option<Instant> {
        self.gone.get(peer).map(|gone| gone.since).or(self.changed.get(peer).copied())
    }

    /// Whether this node saw `peer` leave in order.
    pub(super) fn has_left(&self, peer: &PeerId) -> bool {
        self.gone.get(peer).is_some_and(|gone| gone.has_left)
    }

    /// Whether the last peer with this label that went has left in order, and is not back.
    pub(super) fn has_label_left(&self, label: &str) -> bool {
        let named = self.gone.values().filter(|gone| gone.view.label.as_deref() == Some(label));
        named.max_by_key(|gone| gone.since).is_some_and(|gone| gone.has_left)
    }

    /// When the last peer went that is still gone, and whether it left in order.
    pub(super) fn last_gone(&self) -> Option<(Instant, bool)> {
        self.gone.values().map(|gone| (gone.since, gone.has_left)).max()
    }

    /// The names of the peers that died at most `span` before `at`, and are still dead.
    pub(super) fn died_within(&self, span: Duration, at: Instant) -> impl Iterator<Item = String> {
        let dead = self.gone.values().filter(move |gone| !gone.has_left && gone.since + span >= at);
        dead.map(|gone| gone.view.label.as_ref().unwrap_or(&gone.view.peer_id).clone())
    }

    /// The dead peers that `table` has forgotten.
    pub(super) fn forgotten(&self, now: Instant, table: &PeerTable) -> impl Iterator<Item = (&PeerId, &Peer)> {
        let dead = self.gone.iter().filter(move |(_, gone)| !gone.has_left && now < gone.since + GONE_LIFETIME);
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
        slots_free: 0,
        linked: false,
        rtt_ms: None,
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

    fn remember(roster: &mut Roster, now: Instant, number: usize, has_left: bool) {
        let view = Peer {
            peer_id: peer(number).to_string(),
            label: None,
            tags: BTreeMap::new(),
            state: "dead".to_owned(),
            addresses: Vec::new(),
            capacity: 0,
            slots_free: 0,
            linked: false,
            rtt_ms: None,
        };
        roster.remember(now, peer(number), has_left, view);
    }

    fn forgotten(roster: &Roster, now: Instant) -> Vec<PeerId> {
        roster.forgotten(now, &PeerTable::default()).map(|(peer, _)| *peer).collect()
    }

    #[test]
    fn a_dead_peer_outlasts_its_row_for_a_day_or_until_it_is_back() {
        let (start, mut roster) = (Instant::now(), Roster::default());
        for (number, has_left) in [(1, false), (2, true), (3, false)] {
            remember(&mut roster, start, number, has_left);
        }
        let later = start + GONE_LIFETIME / 2;
        assert_eq!(forgotten(&roster, later), [peer(1), peer(3)]);
        roster.on_event(later, &Event::Joined { peer: peer(3), incarnation: 2 }, &PeerTable::default());
        assert_eq!(forgotten(&roster, later), [peer(1)]);
        assert_eq!([1, 3].map(|number| roster.since(&peer(number))), [Some(start), Some(later)]);
        assert_eq!(forgotten(&roster, start + GONE_LIFETIME), []);
    }

    #[test]
    fn departed_peers_do_not_push_out_a_dead_one() {
        let (start, mut roster) = (Instant::now(), Roster::default());
        remember(&mut roster, start, 0, false);
        for number in 1..=2 * GONE_MAX {
            remember(&mut roster, start + Duration::from_secs(1), number, true);
        }
        assert_eq!((roster.gone.len(), forgotten(&roster, start)), (GONE_MAX, vec![peer(0)]));
    }
}
