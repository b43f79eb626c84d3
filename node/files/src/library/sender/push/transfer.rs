//! The push of a transfer: carries out the steps of its [`Rounds`].
//!
//! A *transfer* is what `banyan send` sends. A *round* offers it to the targets that lack it; another follows if the source
//! changes or more nodes come online.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    Change, Condition, Ending, Known, Place, PushReport, Query, Recipient, Resource, Rounds, Step, TargetTable, Usage,
    path::PATH_BYTES_MAX, raw_names::shown,
};
use banyan_proto::views::{
    library::{LimitView, SourceView},
    sending::{ChangeView, FileCounts, ReceiverView, SkippedView},
};
use banyan_system::{lock, problems::Kind, text::some_of};
use futures::future::join_all;
use tokio::time::sleep;

use super::{NAMED_MAX, Push};
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    meters::Reading,
    sender::{Sender, Transfer},
};

const OFFER_STALLED: Kind = Kind::error("offer_stalled");
/// Maximum number of skipped paths that a job lists.
const SKIPPED_LISTED_MAX: usize = 1000;
/// The shortest transfer whose limit is named. Round trips take most of a shorter one.
const JUDGED_AFTER: Duration = Duration::from_secs(1);
/// The reason given for a target whose identity two machines have.
const TWINS: &str = "two machines have its identity, and at most one was reached: its data directory was copied; \
                     on the clone, stop the node and remove the file `identity` there";

impl Sender {
    /// Carries out the job of a transfer, and ends it.
    pub(in crate::library::sender) async fn run_transfer(self: Arc<Self>, job: Arc<Job>, transfer: Arc<Transfer>) {
        let mut targets = TargetTable::new(None);
        for peer in transfer.done() {
            targets.add_done(peer);
        }
        let mut push = Push::new(Arc::clone(&self), job, Arc::clone(&transfer.snapshot.manifest), targets);
        (push.transfer, push.begun) = (Some(Arc::clone(&transfer)), Some(transfer.begun.clone()));
        let result = push.serve_all().await;
        let mut result = push.record_for_late_receivers(&push.current(), result).await;
        if result.is_ok() && !push.left_out.is_empty() {
            let count = push.left_out.len();
            let files = if count == 1 { "1 path was".to_owned() } else { format!("{count} paths were") };
            result = Err(LibraryError::LeftOut(format!("{files} left out")));
        }
        if result.is_ok() {
            result = self.check_receivers().await;
        }
        if result != Err(LibraryError::Unavailable) {
            push.note_other_senders().await;
            self.forget(transfer.saved.clone()).await;
        }
        lock(&self.transfers).running.remove(&push.manifest.id());
        self.packages.remove_snapshot(push.manifest.id());
        push.job.verdict.get_or_init(|| push.verdict(&result, transfer.expect));
        push.end(result);
    }
}

impl Push {
    pub(super) fn current(&self) -> Arc<Transfer> {
        Arc::clone(self.transfer.as_ref().expect("this is the push of a transfer"))
    }

    /// Continues with `transfer`, which has other files than the previous one, for the targets that lack that one.
    fn switch_to(&mut self, transfer: Arc<Transfer>) {
        self.manifest = Arc::clone(&transfer.snapshot.manifest);
        self.transfer = Some(transfer);
        self.report_skipped();
    }

    /// Shows the paths that a target lacks, and those that the present snapshot leaves out.
    fn report_skipped(&self) {
        let mut skipped = self.left_out.clone();
        skipped.extend(self.current().snapshot.skipped.iter().cloned());
        let listed = skipped.into_iter().take(SKIPPED_LISTED_MAX);
        self.job.findings().skipped = listed.map(|(path, reason)| SkippedView { path: shown(&path), reason }).collect();
    }

    /// Carries out the steps of the transfer until it has ended.
    async fn serve_all(&mut self) -> Result<(), LibraryError> {
        self.report_skipped();
        let mut rounds = {
            let transfer = self.current();
            Rounds::new(transfer.audience.clone(), transfer.offered_until, transfer.is_relisted)
        };
        if self.current().snapshot.is_placeholder {
            rounds.handle_stand_in();
        }
        let alarm = self.sender.cx.port.problems().alarm(OFFER_STALLED, &self.job.name);
        let mut step = Step::Look;
        loop {
            let transfer = self.current();
            step = match step {
                Step::Look => {
                    let known = self.sender.candidates(&transfer.audience, transfer.is_standing).await?;
                    let condition = self.condition();
                    rounds.handle_known(&mut self.targets, known, condition)
                }
                Step::Relist => match self.sender.relist(&transfer).await {
                    Err(error @ LibraryError::BadSource(_)) => {
                        rounds.handle_unlisted(Instant::now(), &mut self.targets, error)
                    }
                    listed => {
                        alarm.clear();
                        self.switch_to(listed?);
                        rounds.handle_packed(&mut self.targets)
                    }
                },
                Step::Repack => {
                    self.switch_to(self.sender.repack(&transfer).await?);
                    rounds.handle_packed(&mut self.targets)
                }
                Step::Check => {
                    if transfer.snapshot.listing().has_links() {
                        let others = self.targets.pending().filter(|peer| *peer != self.sender.cx.me).collect();
                        let unable = self.sender.without_links(others).await;
                        self.targets.fail(&unable, "it cannot hold links or such names: use --copy-links");
                    }
                    rounds.handle_checked(Instant::now(), &mut self.targets)
                }
                Step::Offer => {
                    let result = self.round_in_turn().await;
                    rounds.handle_offered(&mut self.targets, result)
                }
                Step::Record(asked) => {
                    self.record(&transfer, &asked, rounds.known()).await;
                    let condition = self.condition();
                    rounds.handle_recorded(Instant::now(), &mut self.targets, condition)
                }
                Step::Wait(time) => {
                    self.begun = None;
                    let result = self.wait(time).await;
                    rounds.handle_waited(&self.targets, result, self.condition())
                }
                Step::Stall(time, error) => {
                    let remedy =
                        format!("bring the source back, or end the offer: banyan library cancel {}", self.job.id);
                    alarm.raise(format!("the offer of {} waits for its source: {error}", self.job.name), remedy);
                    Step::Wait(time)
                }
                Step::End(Ending::Complete) => return Ok(()),
                Step::End(Ending::Lacking(done, all)) => {
                    return Err(self.failure_error(format!("{done} of {all} have it")));
                }
                Step::End(Ending::Failed(error)) => return Err(error),
            };
        }
    }

    fn condition(&self) -> Condition {
        let transfer = self.current();
        Condition {
            has_changed: transfer.snapshot.has_changed(),
            can_go_on: transfer.snapshot.can_go_on(),
            is_over: self.job.cancelled.is_cancelled() || self.sender.cx.stop.is_cancelled() || transfer.is_late(),
        }
    }

    /// Runs a round, once the limit on concurrent transfers allows it. Fails only if the round is cut short.
    async fn round_in_turn(&mut self) -> Result<(), LibraryError> {
        self.job.set_running(Phase::Pushing);
        let sender = Arc::clone(&self.sender);
        let _permit = tokio::select! {
            permit = sender.rounds.acquire() => permit,
            error = self.job.interrupted() => return Err(error),
        };
        match self.round().await {
            // Whether the transfer has failed is decided after the last round.
            Err(LibraryError::PushFailed(_)) => Ok(()),
            result => result,
        }
    }

    async fn wait(&self, time: Duration) -> Result<(), LibraryError> {
        self.job.set_waiting(Phase::Pushing);
        self.report_progress();
        tokio::select! {
            error = self.job.interrupted() => Err(error),
            () = sleep(time) => self.check_transfer(),
        }
    }

    /// Checks what the targets that were `asked` in a round have said, and saves it.
    async fn record(&mut self, transfer: &Transfer, asked: &[PeerId], known: &Known) {
        let twins = self.sender.cx.port.twins().await;
        self.targets.fail(&twins, TWINS);
        if self.targets.values().filter_map(Recipient::reason).any(|it| it.ends_with("while it was being sent")) {
            // A cached hash was wrong, so the next transfer has to read all files.
            self.sender.sent_hashes.forget(transfer.snapshot.listing());
        }
        if !self.targets.those_of(asked, Recipient::has_files).is_empty() {
            self.left_out.extend(transfer.snapshot.skipped.iter().cloned());
        }
        self.save_done().await;
        // Remember also the targets that have failed or were cut off: later transfers should expect them.
        let took = self.targets.those_of(asked, |target| !target.has_refused());
        let took = took.into_iter().filter_map(|peer| Some((peer, known.get(&peer)?.0.clone()))).collect();
        self.sender.remember_receivers(took).await;
    }

    /// Asks each of `targets` what this command has done there, if this is the push of a transfer. Notes what has limited the
    /// work that has `begun` at that reading.
    pub(super) async fn collect_reports(&mut self, targets: &[PeerId], begun: &Reading) {
        let Some(transfer) = &self.transfer else { return };
        let (took, usage, mut usages) = (begun.at.elapsed(), self.sender.cx.meters.usage_since(begun), BTreeMap::new());
        let query = Query::PushReport(self.manifest.id());
        let reports = join_all(targets.iter().map(|peer| self.sender.exchange.ask(*peer, query))).await;
        for (peer, report) in targets.iter().zip(reports) {
            let (Some(target), Some(PushReport { place, remark, outcome, usage })) =
                (self.targets.get_mut(peer), report)
            else {
                continue;
            };
            target.outcome = outcome.filter(|outcome| outcome.serial == transfer.snapshot.terms.serial);
            usages.extend(usage.filter(|_| target.outcome.is_some()).map(|usage| (*peer, usage)));
            if target.is_done() {
                target.place = place.filter(|(Place::Folder(path) | Place::Inbox(path))| path.len() <= PATH_BYTES_MAX);
                target.remark = Some(remark).filter(|remark| remark.len() <= PATH_BYTES_MAX);
            }
        }
        let limit = Usage::limit(took, (self.sender.cx.me, &usage), &usages).filter(|_| took >= JUDGED_AFTER);
        // This node's catalogs have only the labels of its peers.
        let own =
            if limit.is_some() { self.sender.cx.port.rows(None).await.and_then(|rows| rows.own.label) } else { None };
        self.job.findings().limit = limit.map(|limit| self.limit_view(limit, own));
    }

    fn limit_view(&self, (node, resource): (PeerId, Resource), own_label: Option<String>) -> LimitView {
        let name = |peer: PeerId| {
            own_label
                .clone()
                .filter(|_| peer == self.sender.cx.me)
                .unwrap_or_else(|| self.sender.packages.name_of(&peer))
        };
        let (resource, to) = match resource {
            Resource::Processors => ("processors", None),
            Resource::Disk => ("disk", None),
            Resource::Network(to) => ("network", Some(name(to))),
        };
        LimitView { resource: resource.to_owned(), node: name(node), to }
    }

    /// Updates the job's receivers, if this is the push of a transfer. `views` has the targets, then the unknown choices.
    pub(super) fn report_receivers(&self, views: &[SourceView]) {
        let Some(transfer) = &self.transfer else { return };
        let mut targets = self.targets.values();
        let inner = &transfer.snapshot.listing().place;
        self.job.findings().receivers = views.iter().map(|view| receiver_view(view, targets.next(), inner)).collect();
    }

    /// Notes the other senders whose files this transfer replaces or removes. Its source may be the older one.
    async fn note_other_senders(&self) {
        let mut senders: BTreeSet<PeerId> = BTreeSet::new();
        for outcome in self.targets.values().filter_map(|target| target.outcome.as_ref()) {
            if outcome.changes.changed > 0 || outcome.changes.removed > 0 {
                senders.extend(outcome.earlier_sender);
            }
        }
        senders.remove(&self.sender.cx.me);
        if senders.is_empty() {
            return;
        }
        let peers = self.sender.cx.port.peers().await.unwrap_or_default();
        let mut names = Vec::new();
        for sender in senders {
            let id = sender.to_string();
            let label = peers.iter().find(|peer| peer.peer_id == id).and_then(|peer| peer.label.clone());
            names.push(label.unwrap_or(id));
        }
        let clause = format!("{} was last sent by {}", self.job.name, some_of(&names, NAMED_MAX, ", "));
        self.job.note(self.job.view().note.into_iter().chain([clause]));
    }

    /// Saves which targets have the package, if this is the push of a transfer that resumes after a restart.
    pub(super) async fn save_done(&self) {
        if let Some(transfer) = &self.transfer {
            let done = self.targets.iter().filter(|(_, target)| target.is_done()).map(|(peer, _)| *peer);
            self.sender.save_done(transfer, done.collect()).await;
        }
    }

    /// Fails if this is the push of a transfer whose source has changed, or whose time is up.
    pub(super) fn check_transfer(&self) -> Result<(), LibraryError> {
        let Some(transfer) = &self.transfer else { return Ok(()) };
        if transfer.is_late() {
            return Err(LibraryError::TimedOut("the time is up".to_owned()));
        }
        transfer.snapshot.check()
    }
}

/// The view of `target`, or of a choice that selects no node. What is sent lies at `inner` in its package.
fn receiver_view(view: &SourceView, target: Option<&Recipient>, inner: &str) -> ReceiverView {
    let outcome = target.and_then(|target| target.outcome.as_ref());
    let changes = outcome.map(|outcome| outcome.changes);
    let listed = |(change, path): &(Change, String)| {
        let change = match change {
            Change::Added => "add",
            Change::Changed => "change",
            Change::Restored => "restore",
            Change::Removed => "remove",
        };
        ChangeView { change: change.to_owned(), path: path.clone() }
    };
    ReceiverView {
        peer_id: view.peer_id.clone(),
        label: view.label.clone(),
        outcome: target.map_or("unknown", Recipient::state_word).to_owned(),
        reason: target.and_then(Recipient::reason).cloned(),
        path: target.and_then(|target| target.path(inner)),
        changed: match changes {
            Some(changes) => Some(changes.is_any()),
            None if target.is_some_and(Recipient::is_done) => None,
            None => Some(false),
        },
        files: changes.map(|it| FileCounts {
            added: it.added,
            changed: it.changed,
            removed: it.removed,
            kept: it.kept,
        }),
        program_failure: outcome.and_then(|outcome| outcome.program_failure.clone()),
        would: outcome.iter().flat_map(|outcome| &outcome.listed).map(listed).collect(),
    }
}
