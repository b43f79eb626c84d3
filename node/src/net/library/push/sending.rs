//! The push of a sending. It goes in *rounds*: each serves the nodes that are on and lack the package. There are further
//! rounds only while the sending is kept on offer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use tokio::time::sleep;

use super::{
    Push, TARGETS_MAX,
    target::{State, Target},
};
use crate::library::wire::PushState;
use crate::net::library::{
    Job, LibraryError, Shared, lock,
    send::{Known, Sending, Standing},
};

/// The interval between checks for nodes that have come on.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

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
