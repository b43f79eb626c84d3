//! Packages that peers push to this node: accepts or refuses them, and reports progress.
//!
//! A push is an offer: this node then fetches the package like any other. A *transfer* is a package that `banyan send`
//! pushes.

use std::sync::Arc;

use banyan_gossip::PeerId;
use banyan_library::{
    NO_LIBRARY, Place, PushReport, Subject,
    bitfield::PieceSet,
    catalog::Holding,
    manifest::PackageId,
    version_file::Title,
    wire::{Offer, PushState},
};
use banyan_system::logging;

use super::Receiver;
use crate::library::{
    error::LibraryError,
    exchange::PushReceiver,
    jobs::{Job, Kind, Pushed},
    packages::{Held, Selector},
};

/// Maximum length of a reason sent to the pushing peer, in bytes. It may name many files.
const REASON_BYTES_MAX: usize = 16 * 1024;

/// The state of one push that a peer has sent on its stream.
#[derive(Debug)]
pub(crate) struct IncomingPush {
    receiver: Arc<Receiver>,
    peer: PeerId,
    offer: Offer,
    /// The error is the reason for a refusal.
    job: Result<Handling, String>,
}

/// How an accepted push is being handled.
#[derive(Debug)]
enum Handling {
    /// No job is needed: this node already has the package.
    AlreadyHere,
    /// Another job on the same title is being cancelled. The push waits until that job has ended.
    Deferred,
    By(Arc<Job>),
}

impl IncomingPush {
    /// The job that carries out the push.
    pub(crate) const fn job(&self) -> Option<&Arc<Job>> {
        match &self.job {
            Ok(Handling::By(job)) => Some(job),
            _ => None,
        }
    }

    /// How much of the offered package this node holds.
    fn holding(&self) -> Option<Holding> {
        self.receiver.packages.inventory().own.entry(self.offer.package).map(|entry| entry.holding)
    }

    fn state(&self) -> PushState {
        let job = match &self.job {
            Err(reason) => return PushState::Refused(shortened(reason.clone())),
            Ok(Handling::Deferred) => return PushState::Fetching,
            Ok(_) => self.job(),
        };
        let holding = self.holding();
        match job.filter(|job| !job.is_over()) {
            Some(job) if job.is_holding() => PushState::Ready,
            Some(_) => PushState::Fetching,
            None => match (job.and_then(|job| job.error()), holding) {
                (Some(error), _) => PushState::Failed(shortened(error.to_string())),
                (None, Some(Holding::Installed)) => PushState::Done,
                // A dry run leaves nothing here, and the folder of a transfer is its user's at once.
                (None, _) if job.is_some_and(|job| job.is_transfer()) => PushState::Done,
                (None, Some(Holding::Complete)) if self.offer.install => PushState::Ready,
                (None, Some(Holding::Complete)) => PushState::Done,
                (None, _) => PushState::Failed(LibraryError::NotFound("it is not there any more".into()).to_string()),
            },
        }
    }
}

impl PushReceiver for IncomingPush {
    fn install(&mut self) {
        if let Some(job) = self.job().filter(|job| !job.is_over()) {
            if let Some(pushed) = &job.pushed {
                pushed.proceed.cancel();
            }
        } else if self.job.is_ok() && self.offer.install && self.holding() == Some(Holding::Complete) {
            let package = Selector::from(&*self.offer.package.to_string());
            self.job = match self.receiver.get(Kind::Install, &package, true) {
                Ok(view) => Ok(self.receiver.jobs.job(view.id).map_or(Handling::AlreadyHere, Handling::By)),
                Err(error) => Err(error.to_string()),
            };
        }
    }

    fn withdraw(&self) {
        if let Some(job) = self.job()
            && job.pushed.as_ref().map_or(job.is_sent_by(self.peer), |it| it.by == self.peer)
        {
            job.withdraw();
        }
    }

    fn poll(&mut self) -> (PushState, Option<PieceSet>) {
        if matches!(self.job, Ok(Handling::Deferred)) {
            self.job = self.receiver.begin_pushed(self.peer, &self.offer);
        }
        if let Some(pushed) = self.job().and_then(|job| job.pushed.as_ref()) {
            pushed.note_heard();
        }
        let inventory = self.receiver.packages.inventory();
        let held = inventory.held.get(&self.offer.package).filter(|_| self.job.is_ok());
        (self.state(), held.map(Held::unwanted_pieces))
    }
}

impl Receiver {
    /// Accepts or refuses a package that `peer` pushes, and returns the state of the push.
    pub(crate) fn accept_push(self: &Arc<Self>, peer: PeerId, offer: Offer) -> IncomingPush {
        let job = self.begin_pushed(peer, &offer);
        if let Err(reason) = &job {
            logging::info!(%peer, name = offer.name, reason, "rejected a pushed package");
        }
        IncomingPush { receiver: Arc::clone(self), peer, offer, job }
    }

    fn begin_pushed(self: &Arc<Self>, peer: PeerId, offer: &Offer) -> Result<Handling, String> {
        // A node without a library advertises a catalog while it sends something to all, so peers may push to it.
        if !self.packages.has_folders() {
            return Err(NO_LIBRARY.to_owned());
        }
        if !self.accept.permits(&peer) {
            return Err("it does not accept pushed packages; start it with --library-accept".to_owned());
        }
        Title::new(&offer.name, &offer.version).map_err(|error| error.to_string())?;
        let subject = Subject::of_title(&offer.name, &offer.version);
        // A fetched copy falls through to a new job that verifies it, unless another job is already working on that title.
        // A job on another transfer of that name would replace the copy, and has to make way.
        if let Ok((_, _, local)) = self.packages.find_local(offer.package)
            && local.intact_manifest().is_some()
            && subject.transfer().is_none()
            && (!local.fetched || self.jobs.on_subject(&subject).is_some())
        {
            return Ok(Handling::AlreadyHere);
        }
        // A job that waits for peers would not read this node's own source, and is replaced below.
        if let Some(job) = self.jobs.on_package(offer.package).filter(|_| peer != self.cx.me) {
            // The job may have been resumed after a restart, and the package may be in no catalog.
            job.first_offer.get_or_init(|| peer);
            job.note_offered_by([peer].into_iter().chain(offer.peers.iter().copied()));
            return Ok(Handling::By(job));
        }
        // A new transfer takes the place of the sender's earlier one of that name.
        if let Some(earlier) = self.jobs.on_subject(&subject)
            && matches!(earlier.kind, Kind::Get | Kind::Update)
            && !earlier.cancelled.is_cancelled()
            && earlier.is_sent_by(peer)
        {
            earlier.withdraw();
        }
        if self.jobs.on_subject(&subject).is_some_and(|job| job.cancelled.is_cancelled()) {
            return Ok(Handling::Deferred);
        }
        let kind = if offer.install { Kind::Install } else { Kind::Get };
        let pushed = Pushed::new(peer, offer.peers.clone(), offer.install);
        let job = self.begin_fetch(kind, offer.package, subject, offer.install, Some(pushed));
        job.map(Handling::By).map_err(|error| error.to_string())
    }

    /// What the last job on the pushed `package` has done here.
    pub(crate) fn push_report(&self, package: PackageId) -> PushReport {
        let job = self.jobs.last_on_package(package);
        let outcome = job.as_ref().and_then(|job| job.findings().outcome.clone());
        let place = self.packages.find_local(package).ok().map(|(root, folder, _)| {
            match (job.as_ref().and_then(|job| job.delivered.get()), &outcome) {
                (Some(file), _) => Place::Inbox(file.display().to_string()),
                // Several received folders may hold the same transfer.
                (None, Some(outcome)) => Place::Folder(outcome.top.clone()),
                (None, None) => Place::Folder(root.path.join(folder).display().to_string()),
            }
        });
        let usage = job.as_ref().map(|job| self.cx.meters.usage_since(&job.begun));
        PushReport { place, remark: job.map(|job| shortened(job.remark())).unwrap_or_default(), outcome, usage }
    }
}

fn shortened(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}
