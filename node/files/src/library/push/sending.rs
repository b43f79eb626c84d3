//! The push of a sending. It goes in *rounds*: each serves the nodes that are on and lack the package. There are further
//! rounds only while the sending is kept on offer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    unstable::{Change, raw_names::shown},
    wire::PushState,
};
use banyan_proto::views::{
    library::SourceView,
    sending::{ChangeView, FileCounts, ReceiverView, SkippedView},
};
use futures::future::join_all;
use tokio::{sync::mpsc, time::sleep};

use super::{
    Push, TARGETS_MAX,
    target::{State, Target},
};
use crate::library::{
    Job, LibraryError, Phase, Shared, lock,
    receiving::Outcome,
    send::{Clearance, Known, Sending, Standing},
    source::SourceEvent,
};

/// The interval between checks for nodes that have come on.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of times that a sending begins again without files that have changed, until a further node has it. Each time drops all that have by then.
const REPACKS_MAX: usize = 16;
/// Maximum number of further rounds for targets that have the sending, but have not said so of this command.
const CONFIRMATIONS_MAX: usize = 2;
/// Maximum number of skipped paths that a job lists.
const SKIPPED_LISTED_MAX: usize = 1000;
/// The reason given for a target whose identity two machines have.
const TWINS: &str = "two machines have its identity, and at most one was reached: its data directory was copied; \
                     on the clone, stop the node and remove the file `identity` there";

impl Shared {
    /// Carries out the job of a sending, and ends it.
    pub(in crate::library) async fn run_sending(self: Arc<Self>, job: Arc<Job>, sending: Arc<Sending>) {
        let had_it = |peer| (peer, Target::new(State::Reported(PushState::Done), None));
        let mut push = Push {
            shared: Arc::clone(&self),
            job,
            manifest: Arc::clone(&sending.parcel.manifest),
            activate_when: None,
            targets: sending.done().into_iter().map(had_it).collect(),
            excused: Vec::new(),
            unknown: Vec::new(),
            left_out: BTreeMap::new(),
            asks_for_paths: true,
            barrier_open: false,
            sending: Some(Arc::clone(&sending)),
        };
        let mut result = push.serve_all().await;
        if result.is_ok() && !push.left_out.is_empty() {
            let count = push.left_out.len();
            let files = if count == 1 { "1 path was".to_owned() } else { format!("{count} paths were") };
            result = Err(LibraryError::LeftOut(format!("{files} left out")));
        }
        if result.is_ok() {
            result = self.check_roster().await;
        }
        if result != Err(LibraryError::Unavailable) {
            self.forget(sending.saved.clone()).await;
        }
        lock(&self.state).sendings.remove(&push.manifest.id());
        self.refresh();
        push.job.verdict.get_or_init(|| push.verdict(&result, sending.expect));
        push.end(result);
    }
}

impl Push {
    fn current(&self) -> Arc<Sending> {
        Arc::clone(self.sending.as_ref().expect("this is the push of a sending"))
    }

    /// Goes on with `sending`, which has other files than the one before, for the targets that lack that one.
    fn switch_to(&mut self, sending: Arc<Sending>) {
        self.manifest = Arc::clone(&sending.parcel.manifest);
        self.sending = Some(sending);
        self.report_skipped();
    }

    /// Shows the paths that a target lacks, and those that the present parcel leaves out.
    fn report_skipped(&self) {
        let mut skipped = self.left_out.clone();
        skipped.extend(self.current().parcel.skipped.iter().cloned());
        let listed = skipped.into_iter().take(SKIPPED_LISTED_MAX);
        *lock(&self.job.skipped) = listed.map(|(path, reason)| SkippedView { path: shown(&path), reason }).collect();
    }

    pub(super) fn done_count(&self) -> usize {
        self.targets.values().filter(|target| target.is_done()).count()
    }

    /// Runs the rounds, and begins again when a file changes during one. A source that is kept on offer is listed again
    /// once. What changes even then is being written, and is left out.
    async fn serve_all(&mut self) -> Result<(), LibraryError> {
        self.report_skipped();
        let (mut repacks, mut done) = (0, 0);
        loop {
            let Err(error) = self.rounds().await else { return Ok(()) };
            if self.done_count() > done {
                (repacks, done) = (0, self.done_count());
            }
            let sending = self.current();
            let next = if self.job.cancelled.is_cancelled() || repacks == REPACKS_MAX {
                return Err(error);
            } else if sending.is_relisted && repacks == 0 && sending.parcel.has_changed() {
                self.shared.relist(&sending).await?
            } else if sending.parcel.can_go_on() {
                self.shared.repack(&sending).await?
            } else {
                return Err(error);
            };
            repacks += 1;
            self.switch_to(next);
            self.targets.retain(|_, target| target.is_done());
        }
    }

    /// Runs a round, as soon as few enough other sendings do. A target that tells of another command has joined the
    /// offer to a job that had already read its terms and wishes, and is asked again.
    async fn confirmed_round(&mut self) -> Result<(), LibraryError> {
        let shared = Arc::clone(&self.shared);
        let _permit = tokio::select! {
            permit = shared.rounds.acquire() => permit,
            () = self.job.cancelled.cancelled() => return Err(LibraryError::Cancelled),
            () = shared.stop.cancelled() => return Err(LibraryError::Unavailable),
        };
        let asked: Vec<PeerId> = self.pending().collect();
        let mut rounds_left = CONFIRMATIONS_MAX;
        loop {
            let result = self.round().await;
            let is_unconfirmed = |it: &Target| it.is_done() && it.caveat.is_none() && it.outcome.is_none();
            let mut unconfirmed = asked.clone();
            unconfirmed.retain(|peer| self.targets.get(peer).is_some_and(is_unconfirmed));
            if unconfirmed.is_empty()
                || rounds_left == 0
                || !matches!(result, Ok(()) | Err(LibraryError::PushFailed(_)))
            {
                self.fail(&unconfirmed, "it does not confirm what it has done");
                return result;
            }
            rounds_left -= 1;
            for (_, target) in self.targets.iter_mut().filter(|(peer, _)| unconfirmed.contains(peer)) {
                *target = Target::new(State::Offered, target.label.clone());
            }
        }
    }

    async fn rounds(&mut self) -> Result<(), LibraryError> {
        // Those that have said that they have no library, although their rows show one.
        let mut desks = BTreeSet::new();
        let mut is_listing_fresh = true;
        loop {
            let mut known = self.shared.known_nodes().await?;
            mark_without_library(&mut known, &desks);
            self.update_targets(&self.current(), &known)?;
            let sending = self.current();
            let is_needed = self.pending().next().is_some() || sending.parcel.has_changed();
            if sending.is_relisted && is_needed && !is_listing_fresh {
                self.switch_to(self.shared.relist(&sending).await?);
            }
            is_listing_fresh = false;
            let sending = self.current();
            self.serve_pending(&sending, &known).await?;
            desks.extend(
                self.targets
                    .iter()
                    .filter(|(peer, it)| {
                        it.state == State::no_library() && known.get(peer).is_some_and(|(_, it)| *it == Standing::Able)
                    })
                    .map(|(peer, _)| *peer),
            );
            mark_without_library(&mut known, &desks);
            self.drop_unmeant(&sending, &known);

            let (done, all) = (self.done_count(), self.targets.len() + self.unknown.len());
            let is_offered = sending.offered_until.is_some_and(|until| Instant::now() < until);
            if !is_offered || (done == all && sending.audience.is_closed()) {
                return if done == all { Ok(()) } else { Err(self.failure_error(format!("{done} of {all} have it"))) };
            }
            self.job.set_waiting(Phase::Pushing);
            self.report_progress();
            tokio::select! {
                () = self.job.cancelled.cancelled() => return Err(LibraryError::Cancelled),
                () = self.shared.stop.cancelled() => return Err(LibraryError::Unavailable),
                () = sleep(LOOK_INTERVAL) => {}
            }
            if !(sending.is_relisted && sending.parcel.has_changed()) {
                self.check_sending()?;
            }
        }
    }

    /// Runs a round for the targets that are on and lack `sending`, if there are any.
    async fn serve_pending(&mut self, sending: &Sending, known: &Known) -> Result<(), LibraryError> {
        if sending.parcel.has_links() {
            let unable = self.shared.without_links(self.pending().collect()).await;
            self.fail(&unable, "it cannot hold links or such names: upgrade it, or use --copy-links");
        }
        let asked: Vec<PeerId> = self.pending().collect();
        if asked.is_empty() {
            return Ok(());
        }
        self.job.set_running(Phase::Pushing);
        let result = self.confirmed_round().await;
        let twins = self.shared.port.twins().await;
        self.fail(&twins, TWINS);
        if self.targets.values().filter_map(Target::reason).any(|it| it.ends_with("while it was being sent")) {
            self.shared.distrust_hashes(sending);
        }
        let served = self.those_of(&asked, Target::is_done);
        if !served.is_empty() {
            self.left_out.extend(sending.parcel.skipped.iter().cloned());
        }
        if sending.parcel.has_links() {
            // An older node that could not be asked before has taken the link list for a plain file.
            let unsure = self.shared.unconfirmed_links(served).await;
            self.fail(&unsure, "it has the files, but does not confirm their links");
        }
        self.save_done().await;
        let unguarded = self.those_of(&asked, |target| target.is_done() && target.caveat.is_some());
        self.shared.note_unguarded(sending, unguarded).await;
        // One that has failed or was cut off is meant tomorrow, too.
        let took = self.those_of(&asked, |target| !target.has_refused());
        let took = took.into_iter().filter_map(|peer| Some((peer, known.get(&peer)?.0.clone()))).collect();
        self.shared.remember_receivers(took).await;
        match result {
            // Whether the sending has failed is decided after the last round.
            Err(LibraryError::PushFailed(_)) => Ok(()),
            result => result,
        }
    }

    fn those_of(&self, peers: &[PeerId], is: fn(&Target) -> bool) -> Vec<PeerId> {
        peers.iter().copied().filter(|peer| self.targets.get(peer).is_some_and(is)).collect()
    }

    /// Offers the sending to `peer`, or leaves that target out.
    pub(super) fn on_clearance(
        &mut self,
        peer: PeerId,
        clearance: Clearance,
        events: &mpsc::Sender<(PeerId, SourceEvent)>,
    ) {
        let Some(target) = self.targets.get_mut(&peer).filter(|target| target.is_pending()) else { return };
        match clearance {
            Clearance::Guarded => {}
            Clearance::Unguarded(caveat) => target.caveat = Some(caveat),
            Clearance::Withheld(reason) => return self.on_event(peer, SourceEvent::Push(PushState::Failed(reason))),
        }
        self.attach(peer, events);
    }

    /// Asks each of `targets` what this command has done there.
    pub(super) async fn ask_for_outcomes(&self, targets: &[PeerId]) -> Vec<Option<Outcome>> {
        let ask = |peer: PeerId| async move {
            let serial = self.sending.as_ref()?.parcel.terms.serial;
            self.shared.outcome_at(peer, self.manifest.id()).await.filter(|outcome| outcome.serial == serial)
        };
        join_all(targets.iter().copied().map(ask)).await
    }

    /// Updates the job's receivers, if this is the push of a sending. `views` has the targets, then the unknown choices.
    pub(super) fn report_receivers(&self, views: &[SourceView]) {
        let Some(sending) = &self.sending else { return };
        let mut targets = self.targets.values();
        let inner = &sending.parcel.listing().place;
        *lock(&self.job.receivers) = views.iter().map(|view| receiver_view(view, targets.next(), inner)).collect();
    }

    fn fail(&mut self, peers: &[PeerId], reason: &str) {
        for (_, target) in self.targets.iter_mut().filter(|(peer, _)| peers.contains(peer)) {
            target.state = State::Reported(PushState::Failed(reason.to_owned()));
        }
    }

    /// Drops the absent targets that are no longer meant: a successor has their label, or they have no library.
    fn drop_unmeant(&mut self, sending: &Sending, known: &Known) {
        let meant: BTreeSet<PeerId> = sending.audience.select(known).map(|(peer, ..)| peer).collect();
        self.targets.retain(|peer, target| !target.is_absent() || meant.contains(peer) || !known.contains_key(peer));
    }

    /// Makes the `known` nodes that are meant the targets. One that has answered in an earlier round keeps its outcome.
    fn update_targets(&mut self, sending: &Sending, known: &Known) -> Result<(), LibraryError> {
        self.drop_unmeant(sending, known);
        let mut targets = std::mem::take(&mut self.targets);
        for (peer, names, standing) in sending.audience.select(known) {
            if targets.get(&peer).is_none_or(Target::is_absent) {
                let state = match standing {
                    Standing::Able => State::Offered,
                    Standing::NoLibrary => State::no_library(),
                    Standing::Gone => State::Lost,
                };
                targets.insert(peer, Target::new(state, names.label.clone()));
            }
        }
        (self.targets, self.unknown) = (targets, sending.audience.unmatched(known));
        match self.pending().count() {
            ..=TARGETS_MAX => Ok(()),
            count => Err(LibraryError::Busy(format!("{count} nodes are meant: at most {TARGETS_MAX} at a time"))),
        }
    }

    /// Saves which targets have the package, if this is the push of a sending that goes on after a restart.
    pub(super) async fn save_done(&self) {
        if let Some(sending) = &self.sending {
            let done = self.targets.iter().filter(|(_, target)| target.is_done()).map(|(peer, _)| *peer);
            self.shared.save_done(sending, done.collect()).await;
        }
    }

    /// Fails if this is the push of a sending whose source has changed, or whose time is up.
    pub(super) fn check_sending(&self) -> Result<(), LibraryError> {
        let Some(sending) = &self.sending else { return Ok(()) };
        if sending.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(LibraryError::TimedOut("the time is up".to_owned()));
        }
        sending.parcel.check()
    }
}

/// Notes in `known` that `peers` have no library.
fn mark_without_library(known: &mut Known, peers: &BTreeSet<PeerId>) {
    for peer in peers {
        if let Some((names, standing)) = known.get_mut(peer) {
            names.lacks_library = true;
            if *standing == Standing::Able {
                *standing = Standing::NoLibrary;
            }
        }
    }
}

/// The view of `target`, or of a choice that selects no node. What is sent lies at `inner` in its package.
fn receiver_view(view: &SourceView, target: Option<&Target>, inner: &str) -> ReceiverView {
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
        outcome: target.map_or("unknown", Target::state_word).to_owned(),
        reason: target.and_then(Target::reason).cloned(),
        path: target.and_then(|target| target.path(inner)),
        changed: match changes {
            Some(changes) => Some(changes.is_any()),
            None if target.is_some_and(Target::is_done) => None,
            None => Some(false),
        },
        files: changes.map(|it| FileCounts {
            added: it.added,
            changed: it.changed,
            removed: it.removed,
            kept: it.kept,
        }),
        needs_delete: target.is_some_and(Target::needs_delete),
        program_failure: outcome.and_then(|outcome| outcome.program_failure.clone()),
        would: outcome.iter().flat_map(|outcome| &outcome.listed).map(listed).collect(),
    }
}
