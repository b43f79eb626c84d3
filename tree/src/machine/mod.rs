//! The state machine of one track.
//!
//! The *core* (the basic algorithm) is in three places, best read in this order:
//!
//! | place | holds |
//! |---|---|
//! | [`step`] | the inputs, and the part that handles each |
//! | [`upstream`] | the child's side: the choice of a parent, the join, the repair |
//! | [`children`] | the parent's side: the admission, the rank of children, their sessions |
//!
//! Each refinement owns its state, and its module documentation lists where the core calls it: [`fit`] (limited uplinks),
//! [`sites`] and [`large_mesh`] (large meshes). The [`Shape`] says how tight the uplinks are. A `pub(crate)` method
//! of [`Tree`] is called from outside of its folder; all others are not.

mod children;
mod explain;
mod fit;
pub(crate) mod large_mesh;
mod leaving;
mod progress;
mod publication;
mod shape;
mod sites;
mod step;
mod upstream;
mod view;
mod volunteer;

use std::{collections::VecDeque, time::Instant};

use banyan_gossip::{PeerId, TrackEntry, TrackName};

use self::{
    children::Children,
    explain::Recent,
    fit::Fit,
    large_mesh::LargeMesh,
    shape::Shape,
    sites::Sites,
    upstream::{Upstream, backup::Backups, moves::Moves, withheld::Pauses},
    volunteer::Recruiting,
};
use crate::{Config, Context, Event, Message, Output, Right, Source, State, message::PATH_MAX, source::OriginAge};

pub use explain::{CANDIDATES_MAX, Candidate, Explanation, Search, Step, Verdict};
#[cfg(test)]
pub(crate) use upstream::exclusions::EXCLUSIONS_MAX;
pub use upstream::{exclusions::ExclusionReason, withheld::notice_delay};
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
    role: LocalRole,
    source: Option<Source>,
    age: Option<OriginAge>,
    /// Whether the parent's last heartbeat says that the origin is alive, and is valid until the next heartbeat.
    /// If so, `age` is ignored.
    has_lease: bool,
    /// The range of objects that the ring buffer can serve: `oldest..next`.
    ring: Option<(u64, u64)>,
    /// Whether the ring buffer has only a part of its newest object. A new parent must then send that object again.
    is_newest_partial: bool,
    upstream: Upstream,
    children: Children,
    backups: Backups,
    moves: Moves,
    progress: progress::Progress,
    pauses: Pauses,
    recruiting: Recruiting,
    large_mesh: LargeMesh,
    sites: Sites,
    shape: Shape,
    fit: Fit,
    /// Whether this node only relays the track, without a subscriber of its own.
    volunteer: bool,
    /// Time at which an unused volunteer leaves.
    idle_until: Option<Instant>,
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
    // The values that were last reported to the driver.
    shown: Option<TrackEntry>,
    state: State,
}

/// The role of this node in the track.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LocalRole {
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
            role: LocalRole::Idle,
            source: None,
            age: None,
            has_lease: false,
            ring: None,
            is_newest_partial: false,
            upstream: Upstream::default(),
            children: Children::default(),
            backups: Backups::default(),
            moves: Moves::new(now),
            progress: progress::Progress::default(),
            pauses: Pauses::new(now),
            recruiting: Recruiting::default(),
            large_mesh: LargeMesh::default(),
            sites: Sites::default(),
            shape: Shape::default(),
            fit: Fit::new(),
            volunteer: false,
            idle_until: None,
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
        }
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

    /// The entry for this track in the row (gossiped peer-table entry) of `peer`.
    fn listed<'a>(&self, cx: &Context<'a>, peer: &PeerId) -> Option<&'a TrackEntry> {
        cx.peers.live(peer)?.tracks.get(&self.track)
    }

    /// The parent of `peer`, by its row.
    fn listed_parent(&self, cx: &Context<'_>, peer: &PeerId) -> Option<PeerId> {
        self.listed(cx, peer)?.parent
    }

    /// Whether the access rules give `peer` the `right` on this track. The tags in the peer's row are considered.
    fn allows(&self, cx: &Context<'_>, right: Right, peer: &PeerId) -> bool {
        let tags = cx.peers.row(peer).map(|row| &row.tags);
        self.config.rules.allow(right, &self.track, peer, tags)
    }

    const fn is_origin(&self) -> bool {
        matches!(self.role, LocalRole::Origin { .. })
    }

    /// Whether the root path begins at the origin.
    fn is_attached(&self) -> bool {
        self.is_origin()
            || (self.source.is_some() && self.root_path().first() == self.source.map(|s| s.origin).as_ref())
    }
}
