//! Packages that peers push to this node: accepts or refuses them, and reports progress.

use std::{sync::Arc, time::Instant};

use banyan_gossip::PeerId;
use banyan_library::{
    bitfield::PieceSet,
    catalog::Holding,
    manifest::PackageId,
    sentinel::Title,
    unstable::{NO_LIBRARY, Place, Subject},
    wire::{Answer, Offer, PushState},
};
use banyan_system::logging;

use super::{Job, Kind, LibraryError, Selector, Shared, follows::put_new_pieces, held::Held, jobs::Pushed, lock};

/// Maximum length of a reason sent to the pushing peer, in bytes. It may name many files.
const REASON_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of peers that a job learns of from further offers of its package.
const OFFERED_BY_MAX: usize = 512;

/// The state of one push that a peer has sent on its stream.
#[derive(Debug)]
pub(super) struct IncomingPush {
    offer: Offer,
    job: Result<Handling, String>,
    state: Option<PushState>,
    /// The pieces that were already announced to the pushing peer.
    announced: PieceSet,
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
    const fn job(&self) -> Option<&Arc<Job>> {
        match &self.job {
            Ok(Handling::By(job)) => Some(job),
            _ => None,
        }
    }
}

impl Shared {
    /// Accepts or refuses a package that `peer` pushes, and returns the state of the push.
    pub(super) fn accept_push(self: &Arc<Self>, peer: PeerId, offer: Offer) -> IncomingPush {
        let job = self.begin_pushed(peer, &offer);
        if let Err(reason) = &job {
            logging::info!(%peer, name = offer.name, reason, "rejected a pushed package");
        }
        IncomingPush { offer, job, state: None, announced: PieceSet::empty(0) }
    }

    fn begin_pushed(self: &Arc<Self>, peer: PeerId, offer: &Offer) -> Result<Handling, String> {
        // A node without a library looks like one with it while it sends something to all.
        if lock(&self.state).folders.is_empty() {
            return Err(NO_LIBRARY.to_owned());
        }
        if !self.accept.permits(&peer) {
            return Err("it does not accept pushed packages; start it with --library-accept".to_owned());
        }
        Title::new(&offer.name, &offer.version).map_err(|error| error.to_string())?;
        let subject = Subject::of_title(&offer.name, &offer.version);
        // A fetched copy falls through to a new job that verifies it, unless another job is already working on that title.
        // A job on another sending of that name would replace the copy, and has to make way.
        if let Ok((_, _, local)) = self.find_local(offer.package)
            && local.intact_manifest().is_some()
            && subject.sending().is_none()
            && (!local.fetched || lock(&self.state).jobs.on_subject(&subject).is_some())
        {
            return Ok(Handling::AlreadyHere);
        }
        {
            let state = lock(&self.state);
            if let Some(job) = state.jobs.on_package(offer.package) {
                // The job may have been resumed after a restart, and the package may be in no catalog.
                job.first_offer.get_or_init(|| peer);
                let mut offered_by = lock(&job.offered_by);
                let room = OFFERED_BY_MAX.saturating_sub(offered_by.len());
                offered_by.extend([peer].into_iter().chain(offer.peers.iter().copied()).take(room));
                return Ok(Handling::By(Arc::clone(job)));
            }
            // A new sending takes the place of the sender's earlier one of that name.
            if let Some(earlier) = state.jobs.on_subject(&subject)
                && matches!(earlier.kind, Kind::Get | Kind::Update)
                && !earlier.cancelled.is_cancelled()
                && earlier.is_sent_by(peer)
            {
                earlier.withdraw();
            }
            if state.jobs.on_subject(&subject).is_some_and(|job| job.cancelled.is_cancelled()) {
                return Ok(Handling::Deferred);
            }
        }
        let kind = if offer.install { Kind::Install } else { Kind::Get };
        let pushed = Pushed::new(peer, offer.peers.clone(), offer.install);
        let job = self.begin_fetch(kind, offer.package, subject, offer.install, Some(pushed));
        job.map(Handling::By).map_err(|error| error.to_string())
    }

    /// Where the pushed `package` lies. `None` if it is not here.
    pub(super) fn place_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        let (root, folder, _) = self.find_local(package).ok()?;
        let state = lock(&self.state);
        let job = state.jobs.last_on_package(package);
        // Several mirrors may hold the same sending.
        let top = job.and_then(|job| Some(lock(&job.outcome).as_ref()?.top.clone()));
        let place = match job.and_then(|job| job.delivered.get()) {
            Some(file) => Place::Inbox(file.display().to_string()),
            None => Place::Folder(top.unwrap_or_else(|| root.path.join(folder).display().to_string())),
        };
        Some(place.encode().into_bytes())
    }

    /// The remark on the pushed `package`. It is empty if there is nothing to say.
    pub(super) fn remark_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        let state = lock(&self.state);
        Some(shortened(state.jobs.last_on_package(package)?.remark()).into_bytes())
    }

    /// How much of the offered package this node holds.
    fn holding(&self, offer: &Offer) -> Option<Holding> {
        lock(&self.state).own.entry(offer.package).map(|entry| entry.holding)
    }

    /// Handles the pushing peer's permission to install the package.
    pub(super) fn install_pushed(self: &Arc<Self>, incoming: &mut IncomingPush) {
        if let Some(job) = incoming.job().filter(|job| !job.is_over()) {
            if let Some(pushed) = &job.pushed {
                pushed.proceed.cancel();
            }
        } else if incoming.job.is_ok()
            && incoming.offer.install
            && self.holding(&incoming.offer) == Some(Holding::Complete)
        {
            let package = Selector::from(&*incoming.offer.package.to_string());
            let begun = self.get(Kind::Install, &package, true);
            let job = begun.map(|view| lock(&self.state).jobs.job(view.id).cloned());
            incoming.job = match job {
                Ok(job) => Ok(job.map_or(Handling::AlreadyHere, Handling::By)),
                Err(error) => Err(error.to_string()),
            };
        }
    }

    /// Cancels the job of a push that `peer` has withdrawn.
    pub(super) fn withdraw(&self, peer: PeerId, incoming: &IncomingPush) {
        if let Some(job) = incoming.job()
            && job.pushed.as_ref().map_or(job.is_sent_by(peer), |it| it.by == peer)
        {
            job.withdraw();
        }
    }

    /// Appends to `out` the messages that tell the pushing `peer` of new pieces and of any change of state.
    pub(super) fn notify_pusher(
        self: &Arc<Self>,
        peer: PeerId,
        id: u64,
        incoming: &mut IncomingPush,
        out: &mut Vec<u8>,
    ) {
        if matches!(incoming.job, Ok(Handling::Deferred)) {
            incoming.job = self.begin_pushed(peer, &incoming.offer);
        }
        if let Some(job) = incoming.job()
            && let Some(pushed) = &job.pushed
        {
            *lock(&pushed.last_heard) = Instant::now();
        }
        let held = lock(&self.state).held.get(&incoming.offer.package).cloned();
        if let Some(have) = held.as_ref().filter(|_| incoming.job.is_ok()).map(Held::unwanted_pieces) {
            if incoming.announced.len() != have.len() {
                incoming.announced = PieceSet::empty(have.len());
            }
            put_new_pieces(id, &mut incoming.announced, have, out);
        }
        let state = self.push_state(incoming);
        if incoming.state.as_ref() != Some(&state) {
            Answer::Push(id, state.clone()).put(out);
            incoming.state = Some(state);
        }
    }

    fn push_state(&self, incoming: &IncomingPush) -> PushState {
        let job = match &incoming.job {
            Err(reason) => return PushState::Refused(shortened(reason.clone())),
            Ok(Handling::Deferred) => return PushState::Fetching,
            Ok(_) => incoming.job(),
        };
        let holding = self.holding(&incoming.offer);
        match job.filter(|job| !job.is_over()) {
            Some(job) if job.is_holding() => PushState::Ready,
            Some(_) => PushState::Fetching,
            None => match (job.and_then(|job| job.error()), holding) {
                (Some(error), _) => PushState::Failed(shortened(error.to_string())),
                (None, Some(Holding::Installed)) => PushState::Done,
                // A dry run leaves nothing here, and the folder of a sending is its user's at once.
                (None, _) if job.is_some_and(|job| job.is_sending()) => PushState::Done,
                (None, Some(Holding::Complete)) if incoming.offer.install => PushState::Ready,
                (None, Some(Holding::Complete)) => PushState::Done,
                (None, _) => PushState::Failed(LibraryError::NotFound("it is not there any more".into()).to_string()),
            },
        }
    }
}

fn shortened(mut reason: String) -> String {
    while reason.len() > REASON_BYTES_MAX {
        reason.pop();
    }
    reason
}
