//! Computes the lag of each member of a track (a node that subscribes to it or relays it), and finds those that block the
//! publisher.
//!
//! The input is the answers to a mesh-wide query. Each holds a [`Gauge`], a node's report of its own progress. A node that
//! sends none is judged by its *claim*: the position that it has last acknowledged to its parent.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use banyan_gossip::{PeerId, TrackName, sort};
use banyan_tree::Right;

use super::{Gauge, Pace, REPORT_AFTER};
use crate::{
    mesh::{Answers, Mesh, inspect},
    views::{
        lag::{Lag, LagState, MemberLag},
        peers::PeerName,
    },
};

/// A member of the tree, as the asking node's peer table shows it.
#[derive(Debug, Clone)]
pub(super) struct Member {
    pub(super) name: PeerName,
    pub(super) parent: Option<PeerId>,
}

/// The lag of all members of a publication, from the `answers` to its [inquiry](crate::mesh::Inquiry::Lag).
#[must_use]
pub fn judge_lag(mesh: &Mesh, track: &TrackName, epoch: u64, answers: &Answers) -> Lag {
    let place = |peer: &PeerId, parent: Option<PeerId>| Member { name: inspect::name(mesh, peer), parent };
    let mut places = BTreeMap::new();
    // A peer's entry in the gossiped peer table may omit the track, so a peer that has sent a gauge counts as a member too.
    for (peer, statement) in &answers.statements {
        if statement.gauge.is_some() && mesh.allows(Right::Subscribe, track, peer) {
            places.insert(*peer, place(peer, None));
        }
    }
    let mut origin = None;
    if let Some(tree) = inspect::tree(mesh, track) {
        origin = tree.origin.and_then(|origin| origin.parse().ok());
        for node in tree.nodes {
            let Ok(peer) = node.peer_id.parse() else { continue };
            places.insert(peer, place(&peer, node.parent.and_then(|parent| parent.parse().ok())));
        }
    }
    Lag { track: track.to_string(), epoch, ..judge(origin, &places, answers) }
}

/// As [`judge_lag`], without the publication's name.
pub(super) fn judge(origin: Option<PeerId>, places: &BTreeMap<PeerId, Member>, answers: &Answers) -> Lag {
    let gauge_of = |peer: &PeerId| Some((*peer, answers.statements.get(peer)?.gauge.as_deref()?.clone()));
    let gauges: BTreeMap<PeerId, Gauge> = places.keys().filter_map(gauge_of).collect();
    let head = match origin.and_then(|origin| gauges.get(&origin)) {
        Some(gauge) => gauge.clone(),
        None => {
            let furthest = gauges.values().max_by_key(|gauge| gauge.received);
            Gauge { publisher_waits: false, ..furthest.cloned().unwrap_or_default() }
        }
    };
    let mut claims = BTreeMap::new();
    for (id, child) in gauges.values().flat_map(|gauge| &gauge.claims) {
        let oldest = claims.entry(*child).or_insert(*id);
        *oldest = (*oldest).min(*id);
    }
    let findings = Findings { places, answers, gauges: &gauges, head: &head, claims };
    let mut verdicts = places.iter().map(|(peer, place)| (*peer, findings.verdict(peer, place))).collect();
    findings.clear_secondary_lag(&mut verdicts);
    let mut members: Vec<MemberLag> = verdicts.into_values().collect();
    sort::by(&mut members, |a, b| (&a.label, &a.peer_id).cmp(&(&b.label, &b.peer_id)));
    Lag { is_reliable: head.stable.is_some(), publisher_waits: head.publisher_waits, members, ..Lag::default() }
}

/// The data that an inquiry has collected.
struct Findings<'a> {
    places: &'a BTreeMap<PeerId, Member>,
    answers: &'a Answers,
    gauges: &'a BTreeMap<PeerId, Gauge>,
    /// The gauge that lag is measured against: the origin's, or else that of the member that has received most.
    head: &'a Gauge,
    /// The first object that each child has not acknowledged.
    claims: BTreeMap<PeerId, u64>,
}

impl Findings<'_> {
    /// The lag of one member. Without a gauge it follows from the member's claim, which stands for its whole subtree.
    fn verdict(&self, peer: &PeerId, place: &Member) -> MemberLag {
        let mut member = MemberLag::unknown(place.name.clone());
        if let Some(gauge) = self.gauges.get(peer) {
            self.judge_gauge(&mut member, gauge);
            return member;
        }
        if !self.answers.statements.contains_key(peer) && !self.answers.is_refused {
            member.set_state(LagState::Silent, "the node does not answer");
        }
        let Some(&position) = self.claims.get(peer) else { return member };
        let is_lasting = self.set_distance(&mut member, position, Duration::ZERO) >= REPORT_AFTER;
        if member.state == LagState::Silent {
            member.holds_up = is_lasting && self.is_waited_for(position);
        } else if is_lasting {
            member.set_state(LagState::Late, "objects are acknowledged late");
        } else {
            member.state = LagState::Current;
        }
        member
    }

    fn judge_gauge(&self, member: &mut MemberLag, gauge: &Gauge) {
        member.subscribers = Some(gauge.subscribers);
        let estimate = if gauge.consumed < gauge.received { gauge.backlog_age } else { gauge.silence };
        self.set_distance(member, gauge.consumed, estimate);
        member.behind_objects = member.behind_objects.map(|objects| objects.saturating_add(gauge.earlier));
        let is_overdue = self.head.timeline.age_of(gauge.received, self.head.received, gauge.silence) >= REPORT_AFTER;
        let is_bottleneck = self.is_bottleneck(gauge);
        // On a reliable track a loss lies in the past, so report it only if the member does not block the track now.
        if gauge.missed > 0 && (gauge.stable.is_none() || gauge.pace == Pace::KeepsUp && !is_overdue) {
            member.set_state(LagState::Losing, &format!("it has just missed {} of the objects", gauge.missed));
        } else if gauge.pace == Pace::Stalled {
            member.set_state(LagState::Stalled, &subscribers(gauge, "has stopped reading", "have stopped reading"));
            member.holds_up = is_bottleneck;
        } else if is_bottleneck || gauge.pace >= Pace::Busy && gauge.backlog_age >= REPORT_AFTER {
            member.set_state(LagState::Slow, &subscribers(gauge, "reads too slowly", "read too slowly"));
            member.holds_up = is_bottleneck;
        } else if is_overdue && gauge.silence >= REPORT_AFTER {
            member.set_state(LagState::Starved, "nothing arrives at the node");
            member.holds_up = self.is_waited_for(gauge.received);
        } else if is_overdue {
            member.set_state(LagState::Late, "objects arrive late");
        } else if gauge.catches_up {
            member.set_state(LagState::Slow, "a subscriber still reads or awaits earlier objects");
        } else if gauge.pace == Pace::CutOff {
            member.set_state(LagState::CutOff, &subscribers(gauge, "was cut off", "were cut off"));
        } else {
            member.state = LagState::Current;
        }
    }

    /// Sets the lag of a member that needs object `position` next. Returns the lag in time.
    fn set_distance(&self, member: &mut MemberLag, position: u64, estimate: Duration) -> Duration {
        let age = self.head.timeline.age_of(position, self.head.received, estimate);
        member.behind_objects = Some(self.head.received.saturating_sub(position));
        member.behind_ms = Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        age
    }

    /// Whether the publisher waits, and a reader at `position` lacks at least half of the window. Nobody waits for a reader
    /// behind the stable mark, the id below which all others have consumed everything.
    fn is_waited_for(&self, position: u64) -> bool {
        self.head.stable.is_some_and(|stable| position >= stable)
            && self.fills_window(self.head.received.saturating_sub(position))
    }

    /// Whether the publisher waits, and `objects` are at least half of the objects that are not stable.
    fn fills_window(&self, objects: u64) -> bool {
        let Some(stable) = self.head.stable else { return false };
        self.head.publisher_waits && objects > 0 && objects >= self.head.received.saturating_sub(stable) / 2
    }

    /// Whether the publisher waits for a subscriber of this node rather than for links.
    fn is_bottleneck(&self, gauge: &Gauge) -> bool {
        let is_at_fault = match gauge.pace {
            Pace::KeepsUp | Pace::CutOff => false,
            Pace::Busy => self.has_idle_subscriber(),
            Pace::Slow | Pace::Stalled => true,
        };
        is_at_fault && self.fills_window(gauge.received.saturating_sub(gauge.claimed))
    }

    /// Whether some subscriber could read more than it gets.
    fn has_idle_subscriber(&self) -> bool {
        self.gauges.values().any(|gauge| match gauge.pace {
            Pace::KeepsUp => gauge.subscribers > 0,
            _ => gauge.subscribers > gauge.at_pace,
        })
    }

    /// Clears the verdict of members whose lag is caused by another member: a member's acknowledgements lag if any descendant's
    /// do, and a member receives nothing if its parent receives nothing.
    fn clear_secondary_lag(&self, verdicts: &mut BTreeMap<PeerId, MemberLag>) {
        let with = |states: &[LagState]| -> BTreeSet<PeerId> {
            verdicts.iter().filter(|(_, it)| states.contains(&it.state)).map(|(peer, _)| *peer).collect()
        };
        let unread = with(&[LagState::Slow, LagState::Stalled]);
        let starved = with(&[LagState::Starved, LagState::Late, LagState::Silent]);
        let above_unread = self.ancestors(&unread);
        let above_starved = self.ancestors(&starved);
        for (peer, member) in verdicts {
            let parent = self.places.get(peer).and_then(|place| place.parent);
            match member.state {
                LagState::Starved if parent.is_some_and(|parent| starved.contains(&parent)) => member.holds_up = false,
                LagState::Silent if above_unread.contains(peer) => member.holds_up = false,
                LagState::Late
                    if !self.gauges.contains_key(peer)
                        && (above_unread.contains(peer) || above_starved.contains(peer)) =>
                {
                    *member = MemberLag::unknown(self.places[peer].name.clone());
                }
                _ => {}
            }
        }
    }

    /// All members above any of `peers`. A stale peer table may show a cycle.
    fn ancestors(&self, peers: &BTreeSet<PeerId>) -> BTreeSet<PeerId> {
        let mut found = BTreeSet::new();
        for mut peer in peers.iter().copied() {
            while let Some(parent) = self.places.get(&peer).and_then(|place| place.parent)
                && found.insert(parent)
            {
                peer = parent;
            }
        }
        found
    }
}

/// A sentence about the subscribers with the node's worst pace. `one` and `several` are its predicate in singular and plural.
fn subscribers(gauge: &Gauge, one: &str, several: &str) -> String {
    match (gauge.at_pace, gauge.subscribers) {
        (1, 1) => format!("a subscriber {one}"),
        (1, all) => format!("1 of {all} subscribers {one}"),
        (some, all) => format!("{some} of {all} subscribers {several}"),
    }
}
