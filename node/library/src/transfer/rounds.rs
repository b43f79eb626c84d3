//! The state machine of a transfer's sender. It works in *rounds*: each serves the nodes that are online and lack the
//! package. There are further rounds while the transfer is kept on offer, and after a file has changed during one.
//!
//! A *snapshot* is the listed and hashed state of the source, and the *audience* is the set of nodes that `--to` selects.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{
    audience::{Audience, Availability, Known},
    recipient::Recipient,
    target_table::TargetTable,
};

/// The interval between checks for nodes that have come online.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between attempts to list a source that is on offer, and is not there.
const STALL_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of times that a transfer restarts without files that have changed. The count is reset when another node has it.
const REPACKS_MAX: usize = 16;
/// Maximum number of further rounds for targets that have the transfer, but have not reported an outcome for this command.
pub(super) const CONFIRMATIONS_MAX: usize = 2;

/// Decides what a sender does next. The first step is [`Step::Look`]. Each step names the method that takes its result and
/// returns the next. `E` is the driver's error, which is only passed on.
#[derive(Debug)]
pub struct Rounds<E> {
    audience: Audience,
    offered_until: Option<Instant>,
    /// Whether the source is listed again for nodes that come online later.
    is_relisted: bool,
    known: Known,
    /// The nodes that have answered that they have no library, although the peer table shows one.
    without_library: BTreeSet<PeerId>,
    is_listing_fresh: bool,
    /// The targets of the present round.
    asked: Vec<PeerId>,
    confirmations_left: usize,
    /// What has cut the present round short. It counts once the round is recorded.
    interruption: Option<E>,
    /// Whether the snapshot that is being made restarts the transfer for all targets that lack the last one.
    is_beginning_again: bool,
    /// The number of restarts since the number of targets that have the transfer reached `done`.
    repacks: usize,
    done: usize,
}

/// What the driver does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<E> {
    /// Learn which nodes there are. Then [`Rounds::handle_known`].
    Look,
    /// List and hash the source as it is now. Then [`Rounds::handle_packed`] or [`Rounds::handle_unlisted`].
    Relist,
    /// Make a snapshot without the files that have changed. Then [`Rounds::handle_packed`].
    Repack,
    /// [Fail](TargetTable::fail) the pending targets that cannot hold the snapshot. Then [`Rounds::handle_checked`].
    Check,
    /// Run a round of the [`TargetTable`], and note the outcomes. Then [`Rounds::handle_offered`].
    Offer,
    /// Save what has become of these targets. Then [`Rounds::handle_recorded`].
    Record(Vec<PeerId>),
    /// Wait for nodes to come online. Then [`Rounds::handle_waited`].
    Wait(Duration),
    /// Wait likewise, because the source cannot be listed for this reason.
    Stall(Duration, E),
    /// The transfer has ended.
    End(Ending<E>),
}

/// How a transfer has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending<E> {
    /// Every node that is targeted has it.
    Complete,
    /// Some nodes lack it: (nodes that have it, nodes that are targeted).
    Lacking(usize, usize),
    /// It was cut short.
    Failed(E),
}

/// The state of a transfer's snapshot and job.
#[derive(Debug, Clone, Copy, Default)]
pub struct Condition {
    /// Whether a file was found changed since it was hashed.
    pub has_changed: bool,
    /// Whether a file has failed, and the others can be sent without it.
    pub can_go_on: bool,
    /// Whether the job is cancelled, or its time is up.
    pub is_over: bool,
}

impl<E> Rounds<E> {
    /// The sender of something for `audience`.
    pub fn new(audience: Audience, offered_until: Option<Instant>, is_relisted: bool) -> Self {
        Self {
            audience,
            offered_until,
            is_relisted,
            known: Known::new(),
            without_library: BTreeSet::new(),
            is_listing_fresh: true,
            asked: Vec::new(),
            confirmations_left: 0,
            interruption: None,
            is_beginning_again: false,
            repacks: 0,
            done: 0,
        }
    }

    /// The snapshot is a placeholder without the source's files, and must never be offered. The source is listed when a
    /// node needs it.
    pub const fn handle_stand_in(&mut self) {
        self.is_relisted = true;
        self.is_listing_fresh = false;
    }

    /// The nodes that the last [`Step::Look`] has found.
    pub const fn known(&self) -> &Known {
        &self.known
    }

    /// Makes the `known` nodes that the audience selects the targets. One that has answered in an earlier round keeps its
    /// outcome.
    pub fn handle_known(&mut self, targets: &mut TargetTable, known: Known, condition: Condition) -> Step<E> {
        self.known = known;
        self.drop_untargeted(targets);
        for (peer, names, availability) in self.audience.select(&self.known) {
            if targets.get(&peer).is_none_or(Recipient::is_absent) {
                targets.add(peer, availability, names.label.clone());
            }
        }
        targets.unknown = self.audience.unmatched(&self.known);
        let pending = targets.pending().count();
        let is_fresh = std::mem::take(&mut self.is_listing_fresh);
        if self.is_relisted && !is_fresh && (pending > 0 || condition.has_changed) { Step::Relist } else { Step::Check }
    }

    /// A new snapshot has taken the place of the last.
    pub fn handle_packed(&mut self, targets: &mut TargetTable) -> Step<E> {
        if !std::mem::take(&mut self.is_beginning_again) {
            return Step::Check;
        }
        self.repacks += 1;
        self.is_listing_fresh = true;
        self.without_library.clear();
        targets.recipients.retain(|_, target| target.is_done());
        Step::Look
    }

    /// The source cannot be listed. A transfer that is kept on offer survives that: a network share may be mounted again.
    pub fn handle_unlisted(&mut self, now: Instant, targets: &mut TargetTable, error: E) -> Step<E> {
        if !self.is_offered(now) {
            return Step::End(Ending::Failed(error));
        }
        if std::mem::take(&mut self.is_beginning_again) {
            targets.recipients.retain(|_, target| target.is_done());
        }
        Step::Stall(STALL_INTERVAL, error)
    }

    /// The targets that are still pending can hold the snapshot.
    pub fn handle_checked(&mut self, now: Instant, targets: &mut TargetTable) -> Step<E> {
        self.asked = targets.pending().collect();
        self.confirmations_left = CONFIRMATIONS_MAX;
        if self.asked.is_empty() { self.conclude(now, targets) } else { Step::Offer }
    }

    /// A round has ended, with or without failed targets, or was cut short. A target that is done but has no outcome for this
    /// command is asked again: it attached the offer to a job that had already read an earlier command's terms and options.
    pub fn handle_offered(&mut self, targets: &mut TargetTable, result: Result<(), E>) -> Step<E> {
        let unconfirmed = targets.those_of(&self.asked, |it| it.is_done() && it.outcome.is_none());
        if unconfirmed.is_empty() || self.confirmations_left == 0 || result.is_err() {
            targets.fail(&unconfirmed, "it does not confirm what it has done");
            self.interruption = result.err();
            return Step::Record(std::mem::take(&mut self.asked));
        }
        self.confirmations_left -= 1;
        for peer in unconfirmed {
            let label = targets.get(&peer).and_then(|target| target.label.clone());
            targets.add(peer, Availability::Able, label);
        }
        Step::Offer
    }

    /// The round is saved.
    pub fn handle_recorded(&mut self, now: Instant, targets: &mut TargetTable, condition: Condition) -> Step<E> {
        match self.interruption.take() {
            Some(error) => self.recover(targets, error, condition),
            None => self.conclude(now, targets),
        }
    }

    /// A wait has ended. An error is the job's end, or a fault of the snapshot.
    pub fn handle_waited(&mut self, targets: &TargetTable, result: Result<(), E>, condition: Condition) -> Step<E> {
        match result {
            Err(error) if condition.is_over || !(self.is_relisted && condition.has_changed) => {
                self.recover(targets, error, condition)
            }
            _ => Step::Look,
        }
    }

    fn is_offered(&self, now: Instant) -> bool {
        self.offered_until.is_some_and(|until| now < until)
    }

    /// Ends the transfer, unless further nodes may come online while it is offered.
    fn conclude(&mut self, now: Instant, targets: &mut TargetTable) -> Step<E> {
        for (peer, target) in targets.iter() {
            if target.lacks_library() && self.known.get(peer).is_some_and(|(_, it)| *it == Availability::Able) {
                self.without_library.insert(*peer);
            }
        }
        self.drop_untargeted(targets);
        let (done, all) = (targets.count(Recipient::is_done), targets.len() + targets.unknown.len());
        if self.is_offered(now) && !(done == all && self.audience.is_closed()) {
            return Step::Wait(LOOK_INTERVAL);
        }
        Step::End(if done == all { Ending::Complete } else { Ending::Lacking(done, all) })
    }

    /// Restarts the transfer if `error` is about a file. A source that is kept on offer is listed again once. A file that
    /// changes even then is being written, and is left out.
    fn recover(&mut self, targets: &TargetTable, error: E, condition: Condition) -> Step<E> {
        let done = targets.count(Recipient::is_done);
        if done > self.done {
            (self.repacks, self.done) = (0, done);
        }
        self.is_beginning_again = true;
        if condition.is_over || self.repacks == REPACKS_MAX {
            Step::End(Ending::Failed(error))
        } else if self.is_relisted && self.repacks == 0 && condition.has_changed {
            Step::Relist
        } else if condition.can_go_on {
            Step::Repack
        } else {
            Step::End(Ending::Failed(error))
        }
    }

    /// Drops the absent targets that are no longer targeted: a new node has their label, or they have no library.
    fn drop_untargeted(&mut self, targets: &mut TargetTable) {
        for peer in &self.without_library {
            if let Some((names, availability)) = self.known.get_mut(peer) {
                names.lacks_library = true;
                if *availability == Availability::Able {
                    *availability = Availability::NoLibrary;
                }
            }
        }
        let targeted: BTreeSet<PeerId> = self.audience.select(&self.known).map(|(peer, ..)| peer).collect();
        targets
            .recipients
            .retain(|peer, target| !target.is_absent() || targeted.contains(peer) || !self.known.contains_key(peer));
    }
}
