//! The push of a sending. It goes in *rounds*: each serves the nodes that are on and lack the package. There are further
//! rounds only while the sending is kept on offer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::unstable::Changes;
use futures::future::join_all;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    Push, TARGETS_MAX,
    target::{State, Target},
};
use crate::library::wire::PushState;
use crate::net::library::{
    Job, LibraryError, Shared, lock,
    receiving::changes_id,
    send::{Clearance, Known, Sending, Standing},
    source::{BlobKind, SourceEvent},
};
use crate::views::{
    library::SourceView,
    sending::{FileCounts, ReceiverView},
};

/// The interval between checks for nodes that have come on.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for a target to tell its changes.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(5);

impl Shared {
    /// Carries out the job of a sending, and ends it.
    pub(in crate::net::library) async fn run_sending(self: Arc<Self>, job: Arc<Job>, sending: Arc<Sending>) {
        let had_it = |peer| (peer, Target::new(State::Reported(PushState::Done), None));
        let mut push = Push {
            shared: Arc::clone(&self),
            job,
            manifest: Arc::clone(&sending.parcel.manifest),
            activate_when: None,
            targets: sending.done().into_iter().map(had_it).collect(),
            excused: Vec::new(),
            unknown: Vec::new(),
            asks_for_paths: true,
            barrier_open: false,
            sending: Some(Arc::clone(&sending)),
        };
        let result = push.rounds(&sending).await;
        if result != Err(LibraryError::Unavailable) {
            self.forget(sending.saved.clone()).await;
        }
        lock(&self.state).sendings.remove(&push.job.package);
        self.refresh();
        push.end(result);
    }
}

impl Push {
    async fn rounds(&mut self, sending: &Sending) -> Result<(), LibraryError> {
        loop {
            let known = self.shared.known_nodes().await?;
            self.update_targets(sending, &known)?;
            if sending.parcel.has_links() {
                let unable = self.shared.without_links(self.pending().collect()).await;
                self.fail(&unable, "it cannot hold links or such names: upgrade it, or use --copy-links");
            }
            let asked: Vec<PeerId> = self.pending().collect();
            if !asked.is_empty() {
                self.job.set_phase("running", "pushing");
                let result = self.round().await;
                if sending.parcel.has_links() {
                    // An older node that could not be asked before has taken the link list for a plain file.
                    let done = asked.iter().copied().filter(|peer| self.targets.get(peer).is_some_and(Target::is_done));
                    let unsure = self.shared.unconfirmed_links(done.collect()).await;
                    self.fail(&unsure, "it has the files, but does not confirm their links");
                }
                self.save_done().await;
                let is_unguarded = |target: &Target| target.is_done() && target.caveat.is_some();
                let unguarded = asked.iter().copied().filter(|peer| self.targets.get(peer).is_some_and(is_unguarded));
                self.shared.note_unguarded(sending, unguarded.collect()).await;
                // One that has failed or was cut off is meant tomorrow, too.
                let took = asked.into_iter().filter(|peer| self.targets.get(peer).is_some_and(|it| !it.has_refused()));
                let took = took.filter_map(|peer| Some((peer, known.get(&peer)?.0.clone()))).collect();
                self.shared.remember_receivers(took).await;
                // Whether the sending has failed is decided after the last round.
                if !matches!(result, Err(LibraryError::PushFailed(_))) {
                    result?;
                }
            }
            let (done, all) =
                (self.targets.values().filter(|it| it.is_done()).count(), self.targets.len() + self.unknown.len());
            let is_offered = sending.offered_until.is_some_and(|until| Instant::now() < until);
            if !is_offered || (done == all && sending.audience.is_closed()) {
                return if done == all { Ok(()) } else { Err(self.failure_error(format!("{done} of {all} have it"))) };
            }
            self.job.set_phase("waiting", "pushing");
            self.report_progress();
            tokio::select! {
                () = self.job.cancelled.cancelled() => return Err(LibraryError::Cancelled),
                () = self.shared.stop.cancelled() => return Err(LibraryError::Unavailable),
                () = sleep(LOOK_INTERVAL) => self.check_sending()?,
            }
        }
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

    /// Asks each of the `served` targets what the sending has changed there.
    pub(super) async fn ask_for_changes(&self, served: &[PeerId]) -> Vec<Option<Changes>> {
        let ask = |peer: PeerId| async move {
            let serial = self.sending.as_ref()?.parcel.terms.serial;
            let asked = self.shared.question(peer, BlobKind::Catalog(changes_id(self.job.package).0));
            let bytes = timeout(CHANGES_TIMEOUT, asked).await.ok()??.ok()?;
            let (told, changes): (u32, Changes) = ciborium::de::from_reader_with_recursion_limit(&bytes[..], 8).ok()?;
            (told == serial).then_some(changes)
        };
        join_all(served.iter().copied().map(ask)).await
    }

    /// Updates the job's receivers, if this is the push of a sending. `views` has the targets, then the unknown choices.
    pub(super) fn report_receivers(&self, views: &[SourceView]) {
        if self.sending.is_none() {
            return;
        }
        let mut targets = self.targets.values();
        let receiver = |view: &SourceView| {
            let target = targets.next();
            let changes = target.and_then(|target| target.changes);
            ReceiverView {
                peer_id: view.peer_id.clone(),
                label: view.label.clone(),
                changed: if target.is_some_and(Target::is_done) { changes.map(|it| it.is_any()) } else { Some(false) },
                files: changes.map(|Changes { added, changed, removed, kept, .. }| FileCounts {
                    added,
                    changed,
                    removed,
                    kept,
                }),
                needs_delete: target.is_some_and(Target::needs_delete),
            }
        };
        *lock(&self.job.receivers) = views.iter().map(receiver).collect();
    }

    fn fail(&mut self, peers: &[PeerId], reason: &str) {
        for (_, target) in self.targets.iter_mut().filter(|(peer, _)| peers.contains(peer)) {
            target.state = State::Reported(PushState::Failed(reason.to_owned()));
        }
    }

    /// Makes the `known` nodes that are meant the targets. One that has answered in an earlier round keeps its outcome.
    fn update_targets(&mut self, sending: &Sending, known: &Known) -> Result<(), LibraryError> {
        let mut targets = std::mem::take(&mut self.targets);
        let meant: Vec<_> = sending.audience.select(known).collect();
        let has_successor = |peer: &PeerId| known.contains_key(peer) && meant.iter().all(|(other, ..)| other != peer);
        targets.retain(|peer, target| !(target.is_absent() && has_successor(peer)));
        for (peer, names, standing) in meant {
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
