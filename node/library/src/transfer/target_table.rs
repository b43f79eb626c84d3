//! The sender's table of a push's targets: the state of each, and when a *round* of offers to them has ended.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Deref,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{
    audience::Availability,
    recipient::{Recipient, State},
};
use crate::wire::PushState;

/// Maximum number of targets that are served at a time; each needs a link. A larger round has several *waves*.
pub const TARGETS_MAX: usize = 256;
/// A target that is unreachable for this long counts as lost.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(20);

/// The targets of a push. It dereferences to a map of them.
///
/// A round is [`begin_round`](Self::begin_round), then the `handle_*` methods until [`decide`](Self::decide) has a result,
/// and then [`end_round`](Self::end_round). After each of these, [`poll_signal`](Self::poll_signal) has what to tell the targets.
#[derive(Debug, Default)]
pub struct TargetTable {
    pub(super) recipients: BTreeMap<PeerId, Recipient>,
    /// The choices of a transfer that select no known node. They count as failures.
    pub(super) unknown: Vec<String>,
    /// The percentage of targets that must have the package before any installs it; `None`: no installation.
    activate_when: Option<u8>,
    /// Whether enough targets have the package; from then on each target installs it as soon as it is ready.
    is_barrier_open: bool,
    signals: VecDeque<(PeerId, Signal)>,
}

/// What a target is told about its offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// It may install the package.
    Install,
    /// It is to stop fetching.
    Withdraw,
    /// The offer has ended.
    Detach,
}

impl Deref for TargetTable {
    type Target = BTreeMap<PeerId, Recipient>;

    fn deref(&self) -> &Self::Target {
        &self.recipients
    }
}

impl TargetTable {
    /// An empty table. With `activate_when`, the targets install the package once this percentage of them has it.
    pub fn new(activate_when: Option<u8>) -> Self {
        Self { activate_when, ..Self::default() }
    }

    /// Adds a target, or resets its state.
    pub fn add(&mut self, peer: PeerId, availability: Availability, label: Option<String>) {
        self.recipients.insert(peer, Recipient::new(availability, label));
    }

    /// Adds a target that has got the package before a restart.
    pub fn add_done(&mut self, peer: PeerId) {
        let state = State::Reported(PushState::Done);
        self.recipients.insert(peer, Recipient { state, ..Recipient::new(Availability::Able, None) });
    }

    /// The target `peer`, to record what it has reported.
    pub fn get_mut(&mut self, peer: &PeerId) -> Option<&mut Recipient> {
        self.recipients.get_mut(peer)
    }

    /// All targets, to record what they have reported.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&PeerId, &mut Recipient)> {
        self.recipients.iter_mut()
    }

    /// The choices of a transfer that select no known node.
    pub fn unknown(&self) -> &[String] {
        &self.unknown
    }

    /// The targets that are still expected to get the package.
    pub fn pending(&self) -> impl Iterator<Item = PeerId> {
        self.iter().filter(|(_, target)| target.is_pending()).map(|(peer, _)| *peer)
    }

    /// The number of targets that satisfy `is`.
    pub fn count(&self, is: fn(&Recipient) -> bool) -> usize {
        self.values().filter(|target| is(target)).count()
    }

    /// Those of `peers` that satisfy `is`.
    pub fn those_of(&self, peers: &[PeerId], is: fn(&Recipient) -> bool) -> Vec<PeerId> {
        peers.iter().copied().filter(|peer| self.get(peer).is_some_and(is)).collect()
    }

    /// Lets `peers` count as failed for `reason`, whatever they have said.
    pub fn fail(&mut self, peers: &[PeerId], reason: &str) {
        for peer in peers {
            if let Some(target) = self.recipients.get_mut(peer) {
                target.state = State::Reported(PushState::Failed(reason.to_owned()));
            }
        }
    }

    /// Begins a round, or its next wave, with the pending targets. Returns those to serve, whose time to answer runs from `now`.
    pub fn begin_round(&mut self, now: Instant) -> Vec<PeerId> {
        let mut wave = Vec::new();
        for (peer, target) in self.recipients.iter_mut().filter(|(_, target)| target.is_pending()) {
            target.is_queued = wave.len() == TARGETS_MAX;
            target.away_since = (!target.is_queued).then_some(now);
            wave.extend((!target.is_queued).then_some(*peer));
        }
        wave
    }

    /// Drops the targets that are offline and the choices that select no node, since they do not count as failures.
    pub fn excuse_offline(&mut self) {
        self.recipients.retain(|_, target| !target.is_lost());
        self.unknown.clear();
    }

    /// The offer to `peer` is on its way.
    pub fn handle_attached(&mut self, peer: PeerId) {
        if let Some(target) = self.recipients.get_mut(&peer) {
            target.is_attached = true;
        }
    }

    /// `peer` has reported `state`.
    pub fn handle_state(&mut self, peer: PeerId, state: PushState) {
        let Some(target) = self.recipients.get_mut(&peer) else { return };
        if state == PushState::Ready && self.is_barrier_open {
            self.signals.push_back((peer, Signal::Install));
        }
        (target.state, target.away_since) = (State::Reported(state), None);
    }

    /// The stream to `peer` has ended.
    pub fn handle_down(&mut self, now: Instant, peer: PeerId) {
        if let Some(target) = self.recipients.get_mut(&peer) {
            target.away_since.get_or_insert(now);
        }
    }

    /// `peer` has broken the protocol.
    pub fn handle_misbehaved(&mut self, peer: PeerId, reason: String) {
        if let Some(target) = self.recipients.get_mut(&peer) {
            target.state = State::Misbehaved(reason);
            self.signals.push_back((peer, Signal::Detach));
        }
    }

    /// Gives up the targets that have been away for too long, and returns them.
    pub fn handle_timeout(&mut self, now: Instant) -> Vec<PeerId> {
        let mut lost = Vec::new();
        for (peer, target) in self.recipients.iter_mut().filter(|(_, target)| target.is_pending()) {
            if target.away_since.is_some_and(|since| now.saturating_duration_since(since) > LOST_AFTER) {
                target.state = State::Lost;
                lost.push(*peer);
            }
        }
        lost
    }

    /// Lets the targets install once enough of them have the package. Returns the result if the round has ended; an error
    /// says how many have it. If targets are still pending then, only a wave has ended.
    pub fn decide(&mut self) -> Option<Result<(), String>> {
        let all = self.len();
        let needed = self.activate_when.map_or(all, |percent| (all * usize::from(percent)).div_ceil(100).max(1));
        let (with_us, done) = (self.count(Recipient::can_succeed), self.count(Recipient::is_done));
        if self.activate_when.is_some() && !self.is_barrier_open {
            if with_us < needed {
                return Some(Err(format!(
                    "only {with_us} of {all} nodes can receive it, but {needed} are required, so none installs it"
                )));
            }
            if self.count(Recipient::is_ready) >= needed {
                self.is_barrier_open = true;
                let ready = self.recipients.iter().filter(|(_, target)| target.is_ready());
                self.signals.extend(ready.map(|(peer, _)| (*peer, Signal::Install)));
            }
        }
        if with_us > done {
            // A wave that has ended makes way for the next.
            return (self.count(Recipient::is_in_wave) == done).then_some(Ok(()));
        }
        Some(if done >= needed { Ok(()) } else { Err(format!("{done} of {all} have it")) })
    }

    /// Ends the offers of the round, and withdraws them if that `has_failed`. Returns the targets that have something to report.
    pub fn end_round(&mut self, has_failed: bool) -> Vec<PeerId> {
        let mut respondents = Vec::new();
        for (peer, target) in self.recipients.iter_mut().filter(|(_, target)| target.is_attached) {
            if has_failed && target.can_succeed() {
                self.signals.push_back((*peer, Signal::Withdraw));
            }
            self.signals.push_back((*peer, Signal::Detach));
            target.is_attached = false;
            // One that has failed may have changed some files.
            if matches!(target.state, State::Reported(PushState::Done | PushState::Failed(_))) {
                respondents.push(*peer);
            }
        }
        respondents
    }

    /// The next thing to tell a target.
    pub fn poll_signal(&mut self) -> Option<(PeerId, Signal)> {
        self.signals.pop_front()
    }

    /// A hint for each kind of target that lacks a transfer. `are_too_few` says that more nodes were expected.
    pub fn remedies(&self, are_too_few: bool) -> String {
        let has_failed = |target: &Recipient| {
            matches!(target.state, State::Reported(PushState::Failed(_)) | State::Misbehaved(_))
                && !target.is_superseded()
        };
        let remedies = [
            (self.count(has_failed) > 0, "fix the cause on the nodes that failed, and send it again"),
            (self.count(Recipient::is_superseded) > 0, "sending it again would overwrite the newer transfer"),
            (
                self.count(Recipient::has_refused) > 0,
                "a node accepts transfers if it runs with --library DIR --library-accept all; use --to to select nodes",
            ),
            (!self.unknown.is_empty(), "`banyan peers` shows the names, and --to @FILE reads a list"),
            (
                are_too_few || !self.unknown.is_empty() || self.count(|target| target.state == State::Lost) > 0,
                "--keep-offering 8h waits for offline nodes, and `banyan forget NAME` retires one",
            ),
        ];
        let remedies: Vec<&str> = remedies.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect();
        if remedies.is_empty() { "send it again".to_owned() } else { remedies.join("; ") }
    }
}
