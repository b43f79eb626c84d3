//! Delivery tracking: the origin's list of the receivers of one publication, from the table and from [receipts](super::inquiry).
//!
//! A *receiver* is a node with a subscriber of the track. Dead and departed receivers stay in the list, for reports.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, Row, TrackName, sort, table::Status};
use banyan_tree::Right;

use super::inquiry::{Answers, Receipt, Subject};
use crate::{
    mesh::Mesh,
    views::delivery::{Delivery, Receiver, ReceiverState},
};

/// Maximum number of receivers in a list, equal to the peer table's limit. Each takes about 150 bytes.
pub const RECEIVERS_MAX: usize = 4_096;

/// Nodes answer an inquiry within this time of its start. The inquiry itself may last longer, if it waits for a stalled node.
const ANSWERED_WITHIN: Duration = Duration::from_millis(100);

/// The stage that the origin wants every receiver to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// The receiver follows this publication, not that of another publisher.
    Begun,
    /// The receiver's node holds all objects, so the origin may leave.
    Held,
    /// The receiver's subscribers are done.
    Consumed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Answers,
    Silent,
    Dead,
    Left,
}

#[derive(Debug, Clone)]
struct Entry {
    label: Option<String>,
    presence: Presence,
    /// The receiver's last progress report; `None` if the receiver is known only from the peer table.
    receipt: Option<Receipt>,
}

/// The receivers of one publication, each with its last receipt.
#[derive(Debug, Clone)]
pub struct Tally {
    entries: BTreeMap<PeerId, Entry>,
    /// The number of objects, once the publication has ended.
    object_count: Option<u64>,
    overtaken: bool,
    /// Whether a node has refused the last inquiry, so that receivers and competing publishers may be missing.
    is_refused: bool,
    /// The start of the last inquiry.
    asked: Instant,
    /// When another origin last ended a publication of the track, according to the last inquiry. Transit delay can make this
    /// time a little too late.
    rival_ended_at: Option<Instant>,
    /// When a subscriber last ended with another publication instead of this one. Transit delay can make this time too late.
    diverted_at: Option<Instant>,
    /// When a receiver last made progress.
    moved: Instant,
    /// The first object that not all subscribers have consumed.
    stable: u64,
}

impl Entry {
    fn has_all(&self, object_count: Option<u64>) -> bool {
        self.receipt.is_some_and(|receipt| !receipt.open && object_count.is_some() && receipt.consumed >= object_count)
    }

    fn has_reached(&self, goal: Goal) -> bool {
        self.receipt.is_some_and(|receipt| match goal {
            _ if !receipt.open => true,
            Goal::Begun => receipt.progress > 0,
            Goal::Held => receipt.held,
            Goal::Consumed => false,
        })
    }

    fn is_done(&self, goal: Goal) -> bool {
        self.presence == Presence::Left || self.has_reached(goal)
    }

    fn state(&self, object_count: Option<u64>) -> ReceiverState {
        match self.presence {
            _ if self.has_all(object_count) => ReceiverState::Complete,
            _ if self.has_reached(Goal::Consumed) => ReceiverState::Incomplete,
            Presence::Answers => ReceiverState::Stalled,
            Presence::Silent => ReceiverState::Silent,
            Presence::Dead | Presence::Left => ReceiverState::Gone,
        }
    }
}

impl Tally {
    /// An empty list.
    #[must_use]
    pub const fn new(now: Instant) -> Self {
        Self {
            entries: BTreeMap::new(),
            object_count: None,
            overtaken: false,
            is_refused: false,
            asked: now,
            rival_ended_at: None,
            diverted_at: None,
            moved: now,
            stable: 0,
        }
    }

    /// Records that an inquiry begins.
    pub const fn note_inquiry(&mut self, now: Instant) {
        self.asked = now;
    }

    /// Updates the list from the peer table and from the `answers` to an inquiry, in which `subject` had position `index`.
    pub fn update(&mut self, now: Instant, mesh: &Mesh, (index, subject): (u8, &Subject), answers: &Answers) {
        let table = mesh.table();
        let track = &subject.track;
        let statements = &answers.statements;
        self.is_refused = answers.is_refused;
        self.object_count = if subject.ended_ms.is_some() { Some(subject.objects) } else { None };
        self.overtaken |=
            statements.iter().any(|(peer, of)| of.rival_of.contains(&index) && is_rival(mesh, track, peer));
        let answered = now.min(self.asked + ANSWERED_WITHIN);
        let rivals = statements.iter().filter(|(peer, _)| is_rival(mesh, track, peer));
        self.rival_ended_at = rivals.filter_map(|(_, of)| time_of(answered, *of.rival_ended_ms.get(&index)?)).max();
        let readers = statements.iter().filter(|(peer, _)| mesh.allows(Right::Subscribe, track, peer));
        self.diverted_at = readers.filter_map(|(_, of)| time_of(answered, *of.diverted_ms.get(&index)?)).max();

        let listed = table.iter().filter(|(status, row)| match status {
            Status::Dead => self.object_count.is_some() && subscribed_epoch(row, track) == subject.epoch,
            status => status.is_live() && subscribed_epoch(row, track).is_some(),
        });
        let stated = statements.iter().filter(|(_, of)| of.receipts.contains_key(&index)).map(|(peer, _)| *peer);
        let found: Vec<PeerId> = stated.chain(listed.map(|(_, row)| row.peer)).collect();
        for peer in found.into_iter().filter(|peer| mesh.allows(Right::Subscribe, track, peer)) {
            if self.entries.len() < RECEIVERS_MAX {
                self.entries.entry(peer).or_insert(Entry { label: None, presence: Presence::Silent, receipt: None });
            }
        }

        self.entries.retain(|peer, entry| {
            entry.label = crate::mesh::explain::inspect::name(mesh, peer).label.or(entry.label.take());
            let statement = statements.get(peer);
            entry.presence = match table.status(peer) {
                _ if statement.is_some() => Presence::Answers,
                Some(Status::Left) => Presence::Left,
                Some(Status::Dead) | None => Presence::Dead,
                Some(_) => Presence::Silent,
            };
            if entry.has_all(self.object_count) {
                return true;
            }
            let Some(statement) = statement else { return true };
            let receipt = match (statement.receipts.get(&index), entry.receipt) {
                (Some(receipt), _) => *receipt,
                (None, Some(last)) if !last.open => last,
                // The subscriber left before it received anything, or its node has restarted.
                (None, Some(last)) => Receipt { open: false, consumed: None, ..last },
                // The row was out of date.
                (None, None) => return false,
            };
            if entry.receipt.replace(receipt) != Some(receipt) {
                self.moved = now;
            }
            true
        });
    }

    /// Records the first object that not all subscribers have consumed.
    pub fn note_stable(&mut self, now: Instant, stable: u64) {
        if std::mem::replace(&mut self.stable, stable) != stable {
            self.moved = now;
        }
    }

    /// Before a publication begins: removes all receivers except those known to be waiting, and returns how many remain.
    pub fn keep_waiting(&mut self) -> usize {
        self.entries.retain(|_, entry| entry.presence == Presence::Answers);
        self.entries.len()
    }

    /// Live receivers that the last inquiry has not reached.
    pub fn silent(&self) -> impl Iterator<Item = PeerId> {
        self.entries.iter().filter(|(_, entry)| entry.presence == Presence::Silent).map(|(peer, _)| *peer)
    }

    /// When a receiver last made progress.
    #[must_use]
    pub const fn moved(&self) -> Instant {
        self.moved
    }

    /// Whether a node has refused the last inquiry. The list may then lack receivers and competing publishers.
    #[must_use]
    pub const fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Whether another origin has a publication that receivers prefer.
    #[must_use]
    pub const fn is_overtaken(&self) -> bool {
        self.overtaken
    }

    /// Whether a subscriber ended with the publication of another origin instead of this one, while both were running. `begun`
    /// is the start of this publication. The epochs (publication numbers) do not matter: a short publication with a smaller epoch
    /// can end a subscription before the subscriber's node hears of the greater epoch.
    #[must_use]
    pub fn has_lost_to_rival(&self, begun: Instant) -> bool {
        self.diverted_at >= Some(begun) && (self.overtaken || self.rival_ended_at >= Some(begun))
    }

    /// Whether every receiver has reached `goal`, given up or gone, so that further waiting is useless.
    #[must_use]
    pub fn is_settled(&self, goal: Goal) -> bool {
        !self.is_refused && self.entries.values().all(|entry| entry.presence == Presence::Dead || entry.is_done(goal))
    }

    /// The receivers that have not reached `goal`, and have not given up by themselves.
    #[must_use]
    pub fn short_of(&self, goal: Goal) -> Vec<Receiver> {
        self.entries.iter().filter(|(_, entry)| !entry.is_done(goal)).map(|it| self.view(it)).collect()
    }

    /// Whether there are receivers, and each has consumed the first object or is being fed.
    #[must_use]
    pub fn is_followed(&self) -> bool {
        !self.entries.is_empty() && self.entries.values().all(|entry| entry.receipt.is_some_and(has_begun))
    }

    /// The receivers with their states, sorted by label.
    #[must_use]
    pub fn delivery(&self) -> Delivery {
        let mut receivers: Vec<Receiver> = self.entries.iter().map(|it| self.view(it)).collect();
        sort::by(&mut receivers, |a, b| a.label.cmp(&b.label));
        Delivery { receivers }
    }

    fn view(&self, (peer, entry): (&PeerId, &Entry)) -> Receiver {
        let objects = entry.receipt.and_then(|receipt| receipt.consumed).unwrap_or(0);
        Receiver {
            peer_id: peer.to_string(),
            label: entry.label.clone(),
            state: entry.state(self.object_count),
            objects,
            late: entry.receipt.is_some_and(|receipt| receipt.late),
        }
    }
}

/// Whether `peer` is another node that may publish `track`.
fn is_rival(mesh: &Mesh, track: &TrackName, peer: &PeerId) -> bool {
    *peer != mesh.me && mesh.allows(Right::Publish, track, peer)
}

/// The time of an event that was `age_ms` old when its statement was made, at `answered`.
fn time_of(answered: Instant, age_ms: u64) -> Option<Instant> {
    answered.checked_sub(Duration::from_millis(age_ms))
}

/// The epoch that `row` follows on `track`, if its node has a subscriber.
fn subscribed_epoch(row: &Row, track: &TrackName) -> Option<u64> {
    let entry = row.tracks.get(track)?;
    if entry.role == Role::Member && !entry.volunteer { Some(entry.epoch) } else { None }
}

/// Whether the subscriber of `receipt` has consumed an object, or is reading its first.
fn has_begun(receipt: Receipt) -> bool {
    receipt.consumed > Some(0) || receipt.open && receipt.progress > 0
}
