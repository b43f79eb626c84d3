//! The state machine of one track: its state, its inputs and its outputs.

mod admission;
mod answer;
mod attempt;
mod backup;
mod calls;
pub(crate) mod caution;
mod children;
mod choose;
pub(crate) mod crowd;
mod explain;
mod fit;
mod fork;
mod layout;
mod leaving;
mod moves;
mod progress;
mod publication;
mod pulses;
mod redirect;
mod rescue;
mod shape;
mod sites;
mod spur;
mod step;
mod upstream;
mod view;
mod volunteer;
mod withheld;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use banyan_gossip::{PeerId, TrackEntry, TrackName};

use self::{
    backup::Backups,
    calls::{Calls, Regrouping},
    children::Child,
    crowd::Crowd,
    explain::Recent,
    fork::Fork,
    moves::Moves,
    rescue::RefusedOrphans,
    shape::Shape,
    sites::Sites,
    upstream::Upstream,
    volunteer::Summons,
    withheld::Pauses,
};
use crate::{Config, Context, Event, Message, Output, Right, Source, State, message::PATH_MAX, source::OriginAge};

pub use explain::{CANDIDATES_MAX, Candidate, Explanation, Search, Step, Verdict};
#[cfg(test)]
pub(crate) use upstream::EXCLUSIONS_MAX;
pub use upstream::NotAsked;
pub use volunteer::VOLUNTEER_SLOTS_MIN;

/// This node's state machine for the tree of one track.
///
/// Getters return the state after the last step, `handle_*` methods run a step, and `poll_*` methods return the outputs and
/// the next timeout. The [crate's documentation](crate) says in which order to call them.
#[derive(Debug)]
pub struct Tree {
    me: PeerId,
    track: TrackName,
    config: Config,
    rng: fastrand::Rng,
    part: Part,
    source: Option<Source>,
    age: Option<OriginAge>,
    /// Whether the parent's last pulse says that the origin is alive, and is valid until the next pulse.
    /// If so, `age` is ignored.
    vouched: bool,
    /// The range of objects that the ring can serve: `oldest..next`.
    ring: Option<(u64, u64)>,
    upstream: Upstream,
    children: BTreeMap<PeerId, Child>,
    backups: Backups,
    moves: Moves,
    progress: progress::Progress,
    pauses: Pauses,
    summons: Summons,
    calls: Calls,
    regrouping: Regrouping,
    /// The lost parent named in the latest orphan's join request. Cleared when that parent itself sends a join request.
    reported_lost: Option<PeerId>,
    /// The child whose open session ended last. Its orphans may stand in for it.
    former_child: Option<PeerId>,
    refused_orphans: RefusedOrphans,
    fork: Fork,
    crowd: Crowd,
    sites: Sites,
    shape: Shape,
    /// The number of children that the uplink carries.
    fitting: u16,
    /// The number of children that the uplink is known to carry.
    proven: u16,
    /// Time at which this node last refused an unattached peer for lack of a slot.
    refused_full_at: Option<Instant>,
    /// Whether this node only relays the track, without a subscriber of its own.
    volunteer: bool,
    /// Time at which an unused volunteer leaves.
    idle_until: Option<Instant>,
    /// Time of the next pulse (heartbeat) to the children.
    next_pulse: Option<Instant>,
    /// Deadline for leaving, even if children remain.
    leaving: Option<Instant>,
    /// Whether this node has left the track.
    left: bool,
    scan_at: Option<Instant>,
    last_scan: Option<Instant>,
    malformed: u64,
    /// Start time of the current step.
    step_time: Instant,
    recent: Recent,
    outputs: VecDeque<Output>,
    // The values that were last reported to the driver and to the children.
    shown: Option<TrackEntry>,
    state: State,
    pushed: Option<(Source, Vec<PeerId>)>,
}

/// The role of this node in the track.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// No role.
    Idle,
    /// The node publishes the track.
    Origin {
        /// The publication is complete.
        ended: bool,
    },
    /// The node subscribes to the track.
    Member,
}

impl Tree {
    /// Creates the state machine of a node that is not in the track yet.
    #[must_use]
    pub fn new(me: PeerId, track: TrackName, mut config: Config, rng: fastrand::Rng, now: Instant) -> Self {
        config.max_depth = config.max_depth.min(PATH_MAX as u8);
        Self {
            me,
            track,
            config,
            rng,
            part: Part::Idle,
            source: None,
            age: None,
            vouched: false,
            ring: None,
            upstream: Upstream::default(),
            children: BTreeMap::new(),
            backups: Backups::default(),
            moves: Moves::new(now),
            progress: progress::Progress::default(),
            pauses: Pauses::new(now),
            summons: Summons::default(),
            calls: Calls::default(),
            regrouping: Regrouping::default(),
            reported_lost: None,
            former_child: None,
            refused_orphans: RefusedOrphans::default(),
            fork: Fork::default(),
            crowd: Crowd::default(),
            sites: Sites::default(),
            shape: Shape::default(),
            fitting: u16::MAX,
            proven: u16::MAX,
            refused_full_at: None,
            volunteer: false,
            idle_until: None,
            next_pulse: None,
            leaving: None,
            left: false,
            scan_at: None,
            last_scan: None,
            malformed: 0,
            step_time: now,
            recent: Recent::default(),
            outputs: VecDeque::new(),
            shown: None,
            state: State::Idle,
            pushed: None,
        }
    }

    fn send_path_if_changed(&mut self, cx: &Context<'_>) {
        let Some(source) = self.source else {
            return;
        };
        let path = self.path_of_children();
        if self.pushed.as_ref().is_some_and(|(pushed, to)| *pushed == source && *to == path) {
            return;
        }
        // A path longer than the limit means that a loop is forming. The children get the path once the loop is gone.
        if path.len() <= PATH_MAX {
            for peer in self.children.keys().copied().collect::<Vec<_>>() {
                if cx.links.linked(&peer) {
                    let backups = self.siblings_of(peer);
                    self.send(peer, Message::Path { path: path.clone(), source, backups });
                }
            }
        }
        self.pushed = Some((source, path));
    }

    // --- Shared helpers ----------------------------------------------------------------------

    fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    fn send(&mut self, to: PeerId, message: Message) {
        self.push(Output::Send { to, message });
    }

    fn event(&mut self, event: Event) {
        self.recent.note(self.step_time, &event);
        self.push(Output::Event(event));
    }

    /// Whether the access rules give `peer` the `right` on this track. The tags in the peer's row are considered.
    fn allows(&self, cx: &Context<'_>, right: Right, peer: &PeerId) -> bool {
        let tags = cx.peers.row(peer).map(|row| &row.tags);
        self.config.rules.allow(right, &self.track, peer, tags)
    }

    const fn is_origin(&self) -> bool {
        matches!(self.part, Part::Origin { .. })
    }

    /// Whether the root path begins at the origin.
    fn is_attached(&self) -> bool {
        self.is_origin()
            || (self.source.is_some() && self.root_path().first() == self.source.map(|s| s.origin).as_ref())
    }

    fn path_of_children(&self) -> Vec<PeerId> {
        let mut path = self.root_path().to_vec();
        path.push(self.me);
        path
    }
}
