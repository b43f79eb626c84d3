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
mod sites;
mod spur;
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
    admission::Join,
    backup::Backups,
    calls::{Calls, Regrouping},
    children::Child,
    crowd::Crowd,
    explain::Recent,
    fork::Fork,
    moves::Moves,
    rescue::RefusedOrphans,
    sites::Sites,
    upstream::Upstream,
    volunteer::Summons,
    withheld::Pauses,
};
use crate::{
    Config, Context, DetachReason, Event, Input, Load, Message, MoveReason, Output, Right, ShedFor, Source, State,
    StuckReason, message::PATH_MAX, source::OriginAge,
};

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
    /// See [`Tree::set_reliable`].
    is_reliable: bool,
    fork: Fork,
    crowd: Crowd,
    sites: Sites,
    /// The track's rate and the limits that follow from it.
    load: Load,
    /// The number of children that the uplink carries.
    fitting: u16,
    /// See [`Tree::set_proven_children`].
    proven: u16,
    /// This node's measured uplink, in bytes a second.
    uplink: Option<u64>,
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
            is_reliable: false,
            fork: Fork::default(),
            crowd: Crowd::default(),
            sites: Sites::default(),
            load: Load::default(),
            fitting: u16::MAX,
            proven: u16::MAX,
            uplink: None,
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

    // --- Steps -------------------------------------------------------------------------------

    /// Processes one input.
    pub fn handle_input(&mut self, now: Instant, cx: &mut Context<'_>, input: Input) {
        if self.left {
            return;
        }
        self.step_time = now;
        match input {
            Input::Publish { epoch } => self.on_publish(now, cx, epoch),
            Input::EndPublish => {
                if let Part::Origin { ended } = &mut self.part {
                    *ended = true;
                }
            }
            Input::Subscribe => {
                self.volunteer = false;
                self.on_subscribe(now, cx);
            }
            Input::Volunteer if self.part == Part::Idle => {
                self.volunteer = true;
                self.on_subscribe(now, cx);
            }
            Input::Volunteer => {}
            Input::Unsubscribe if self.part == (Part::Origin { ended: false }) => {}
            Input::Unsubscribe | Input::Leave => self.begin_leaving(now, cx),
            Input::Ring { oldest, next } => self.on_ring(now, oldest, next),
            Input::Brought { ticket, next } => self.on_brought(now, cx, ticket, next),
            Input::Message { from, message } => match message.check(&from) {
                Ok(()) => self.on_message(now, cx, from, message),
                Err(_) => self.malformed += 1,
            },
            Input::LinkUp { peer } => {
                self.resend_join(now, cx, peer);
                self.on_link_up(now, cx, peer);
                self.on_volunteer_linked(peer);
            }
            Input::LinkDown { peer } => {
                self.end_child(cx, peer, DetachReason::LinkDown, false);
                self.on_upstream_gone(now, cx, peer, DetachReason::LinkDown);
                self.on_backup_lost(now, peer);
            }
            Input::ConnectFailed { peer } => {
                self.on_backup_lost(now, peer);
                self.on_connect_failed(now, cx, peer);
                self.on_summons_failed(now, peer);
                self.calls.mark_declined(peer);
            }
            Input::Silent { peer } => self.on_silent(now, cx, peer),
            Input::Lost { peer } => {
                self.on_upstream_gone(now, cx, peer, DetachReason::Silent);
                self.on_backup_lost(now, peer);
            }
            Input::Heard { peer } => self.on_heard(now, cx, peer),
            Input::ChildOpened { peer, ticket } => self.on_child_opened(now, cx, peer, ticket),
            Input::ChildClosed { peer, ticket } => self.on_child_closed(cx, peer, ticket),
            Input::ParentOpened { peer, ticket } => self.on_parent_opened(now, cx, peer, ticket),
            Input::ParentClosed { peer, ticket, .. } => self.on_parent_closed(now, cx, peer, ticket),
            Input::Lied { peer } => self.on_lied(now, cx, peer),
            Input::TableChanged => self.on_table_changed(now, cx),
            Input::CapacityChanged => self.on_capacity_changed(now, cx),
            Input::Load(load) if self.is_origin() => self.on_own_load(now, cx, load),
            Input::Load(_) => {}
            Input::Fit { children_max, uplink } => self.on_fit(now, cx, children_max, uplink),
            Input::SlowChild { peer } => self.on_slow_child(now, cx, peer),
            Input::Rules(rules) => self.on_rules(now, cx, rules),
        }
        self.settle(now, cx);
    }

    /// Runs the timers that are due.
    pub fn handle_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.left {
            return;
        }
        self.step_time = now;
        self.crowd.fast_until.take_if(|until| *until <= now);
        self.expire_children(now, cx);
        if self.next_pulse.is_some_and(|at| at <= now) {
            self.pulse(now);
        }
        self.on_attempt_timeout(now, cx);
        self.on_volunteer_timeout(now, cx);
        if self.scan_at.is_some_and(|at| at <= now) {
            self.scan_table(now, cx);
        }
        self.on_moves_timeout(now, cx);
        self.on_pause_timeout(now, cx);
        self.settle(now, cx);
    }

    /// The time at which [`Tree::handle_timeout`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.left {
            return None;
        }
        // The origin's age comes from the parent's pulses, so it has no deadline without a parent.
        let ages = self.state == State::Attached && !self.vouched;
        let stale_at = self.age.filter(|_| ages).map(|age| age.reaches(self.config.origin_fresh));
        let attempt = self.upstream.attempt.as_ref().map(|attempt| attempt.phase.deadline());
        let own = [
            self.next_pulse,
            self.leaving,
            self.scan_at,
            stale_at,
            attempt,
            self.moves.deadline(),
            self.pauses.at,
            self.summons.at,
            self.calls.deadline(),
            self.idle_until,
            self.crowd.fast_until,
        ];
        own.into_iter().flatten().chain(self.children.values().filter_map(Child::deadline)).min()
    }

    /// Takes the next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn on_message(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, message: Message) {
        match message {
            Message::Join { request, source, height, need, repair, lost } => {
                self.on_join(now, cx, from, Join { request, source, height, need, repair, lost });
            }
            Message::Accept { request, ticket, path, source, origin_age_ms, backups, settings } => {
                let age = OriginAge::from_ms(now, origin_age_ms);
                let deadline = now + self.config.open_timeout;
                let opening = attempt::Opening {
                    peer: from,
                    ticket,
                    path,
                    source,
                    age,
                    siblings: backups,
                    settings,
                    deadline,
                    trial: None,
                    known: 0,
                    has_delivered: false,
                    shed: None,
                    load: None,
                    fresh: true,
                };
                self.on_accept(now, cx, request, opening);
            }
            Message::Refuse { request, reason, try_instead } => {
                self.on_refuse(now, cx, from, request, reason, try_instead);
            }
            Message::Path { path, source, backups } => self.on_path(now, cx, from, path, source, backups),
            Message::Pulse { origin_age_ms, load } => {
                self.on_pulse(now, from, OriginAge::from_ms(now, origin_age_ms));
                // A parent that was given up as silent may still feed this node, and thus its children.
                let feeder = self.parent().or(self.upstream.given_up.map(|(peer, _)| peer));
                if feeder == Some(from) {
                    self.on_load(now, cx, load.unwrap_or_default());
                } else if let Some(opening) = self.opening_mut().filter(|opening| opening.peer == from) {
                    opening.load = load;
                }
            }
            Message::Height { height, last } => {
                if let Some(child) = self.children.get_mut(&from) {
                    (child.height, child.last) = (height, last);
                }
            }
            Message::Detach { ticket, reason } => self.on_detach(now, cx, from, ticket, reason),
            Message::Shed { try_instead } => self.on_shed(now, cx, from, try_instead),
            Message::Call { source, load, below } => self.on_call(now, cx, from, source, (load, below)),
            Message::NotComing => self.calls.mark_declined(from),
            Message::Summon { .. } => self.on_summon(from),
            Message::Summoned { refused } => self.on_summoned(now, from, refused),
        }
    }

    fn on_subscribe(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.part == Part::Idle {
            self.part = Part::Member;
            self.scan_table(now, cx);
            if self.upstream.attempt.is_none() && self.upstream.parent.is_none() {
                self.seek(now, cx, MoveReason::Joined);
            }
        } else if self.leaving.take().is_some() {
            // The node stays after all. Its shed children may still leave, but are no longer dropped at the deadline.
            for child in self.children.values_mut() {
                child.shed = child.shed.filter(|shed| shed.why != ShedFor::Leaving);
            }
            if self.upstream.parent.is_none() {
                self.seek(now, cx, MoveReason::Joined);
            }
        }
    }

    fn on_table_changed(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.part != Part::Member || self.leaving.is_some() {
            return;
        }
        self.wake_upkeep(now);
        let seeking = self.upstream.attempt.is_some();
        let pause = if seeking { self.config.look_pause } else { 4 * self.config.look_pause };
        let due = self.last_scan.map_or(now, |last| last + pause);
        if due <= now {
            self.scan_table(now, cx);
        } else {
            self.scan_at = Some(self.scan_at.map_or(due, |at| at.min(due)));
        }
    }

    /// Scans the table for urgent changes: a newer publication, or a candidate for a waiting search.
    fn scan_table(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.scan_at = None;
        self.last_scan = Some(now);
        if self.part == Part::Member && self.leaving.is_none() {
            self.follow_source(now, cx);
            self.wake_attempt(now, cx);
            self.merge_entries(now, cx);
        }
    }

    /// Called at the end of every step: reports changes to the parent, the children and the driver.
    fn settle(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.update_idle_timer(now);
        self.finish_leaving_if_due(now, cx);
        if self.left {
            self.state = State::Idle;
            if self.shown.take().is_some() {
                self.push(Output::RowChanged);
            }
            return self.push(Output::Left);
        }
        self.update_calls(now, cx);
        self.defer_children();
        self.send_path_if_changed(cx);
        self.send_height_if_changed();
        self.update_lease(now);
        self.update_pulses(now);
        let state = self.current_state(now);
        if state == State::Stalled && self.state != state {
            self.event(Event::Stuck { reason: StuckReason::OriginSilent });
            // This publication is silent: scan the table for an older one to follow.
            self.scan_at = Some(now);
        }
        self.state = state;
        self.update_stall_timer(now, cx);
        self.update_trial_timer(cx);
        let entry = self.current_entry(now, cx);
        if entry != self.shown {
            self.shown = entry;
            self.push(Output::RowChanged);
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
