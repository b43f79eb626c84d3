//! A reconciliation loop for the transfer records: compares each [`Duty`] with the disk (`inspection`), starts a job
//! where the two differ (`work`), and raises a problem if that does not help.
//!
//! The *transfer records* are a table, replicated on all nodes, of which files belong where: standing transfers (which hold
//! also for nodes that come later), their withdrawals, and transfers that offline nodes have missed. A *duty* is what one
//! record asks of this node.

mod inspection;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::Backoff;
use banyan_library::{Body, Duty, DutyState, Location, Names, Report, Task};
use banyan_system::problems::{self, Kind, RESTART};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use self::inspection::Found;
use crate::library::{
    error::LibraryError,
    packages::{Content, Inventory},
    receiver::Receiver,
};

const FAILED: Kind = Kind::error("transfer_failed");
/// Listed only after a delay, since the sources may just be restarting.
const NO_SOURCE: Kind = Kind::error("transfer_no_source").after(RESTART).remote();
/// Only a warning, since the node's user may refuse on purpose.
const REFUSED: Kind = Kind::warning("transfer_refused");

/// The interval between checks for changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum and maximum delay before the same duty is worked on again. It also paces the repair of a file that a program
/// keeps changing, which makes a backup copy each time.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));
/// Maximum delay before the peers are asked again for a standing transfer.
const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The longest that a new duty waits for the peers' catalogs before it counts as having no source.
const CATALOGS_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of duties that are worked on at a time. It is above 1, so that a large transfer holds up no small one.
const WORKING_MAX: usize = 4;
/// The limit including the duties that wait for a source: half of the jobs that may run.
const RUNNING_MAX: usize = 32;
/// Capacity of the queue of requests for reports.
pub(crate) const REQUESTS_MAX: usize = 64;

/// A request for this node's duties, each with its progress.
pub(crate) type ReportRequest = oneshot::Sender<Vec<(Duty, Report)>>;

/// The task that carries out the duties.
struct Reconciler {
    receiver: Arc<Receiver>,
    /// This node's own names, and the revision of the peer table that they are from.
    names: (Names, Option<u64>),
    /// By the version of the duty's record.
    attempts: BTreeMap<u64, Attempts>,
    ended: mpsc::Sender<(u64, Result<(), LibraryError>)>,
    /// The versions of the records in received folders that have been offered to the table.
    offered: BTreeSet<u64>,
    /// By the version of each duty's record: the time from which the catalogs here show whether it has a source.
    sources_known_at: BTreeMap<u64, Instant>,
}

/// The work on one duty so far.
struct Attempts {
    backoff: Backoff,
    /// The earliest time of the next attempt.
    due: Instant,
    /// The error of the last attempt.
    failure: Option<LibraryError>,
    running: Option<Running>,
}

/// An attempt that has not ended.
struct Running {
    duty: Duty,
    /// Stops it.
    unwanted: CancellationToken,
    /// Whether its job waited for a source at the last check.
    is_waiting: bool,
}

impl Receiver {
    /// This node's duties, each with its current progress.
    pub(crate) async fn reports(&self) -> Result<Vec<(Duty, Report)>, LibraryError> {
        let (request, reports) = oneshot::channel();
        self.cx.activate();
        self.report_requests.send(request).await.map_err(|_| LibraryError::Unavailable)?;
        reports.await.map_err(|_| LibraryError::Unavailable)
    }

    /// Carries out the duties until the node stops, and answers `requests`.
    pub(crate) async fn reconcile(self: Arc<Self>, mut requests: mpsc::Receiver<ReportRequest>) {
        let (ended, mut endings) = mpsc::channel(RUNNING_MAX);
        let mut records = self.records.subscribe();
        let (attempts, offered, sources_known_at) = Default::default();
        let mut reconciler = Reconciler {
            receiver: Arc::clone(&self),
            names: Default::default(),
            attempts,
            ended,
            offered,
            sources_known_at,
        };
        let (mut seen, mut is_at_rest): (Option<Arc<Inventory>>, _) = (None, false);
        loop {
            let mut asked = Vec::new();
            tokio::select! {
                Some((version, result)) = endings.recv() => reconciler.on_ended(version, result),
                Some(request) = requests.recv() => asked.push(request),
                Ok(()) = records.changed() => {}
                () = sleep(CHECK_INTERVAL) => {
                    let is_disk_same = seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &self.packages.inventory()));
                    if !reconciler.update_names().await && is_disk_same && is_at_rest {
                        continue;
                    }
                }
            }
            while let Ok((version, result)) = endings.try_recv() {
                reconciler.on_ended(version, result);
            }
            asked.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            seen = Some(self.packages.inventory());
            let began = Instant::now();
            let reports = reconciler.reconcile_once().await;
            is_at_rest = reports.iter().all(|(_, report)| !is_open(report.state));
            reconciler.list_problems(&reports);
            for request in asked {
                // The caller may have given up.
                let _ = request.send(reports.clone());
            }
            // A pass costs time for every duty, and each of many small transfers would trigger one.
            sleep((began.elapsed() * 4).min(CHECK_INTERVAL)).await;
        }
    }
}

/// Whether a duty in `state` still needs work.
const fn is_open(state: DutyState) -> bool {
    matches!(state, DutyState::Working | DutyState::Waiting | DutyState::Failed)
}

impl Reconciler {
    /// Reads this node's names, which its user may change at any time. Returns whether they have changed.
    async fn update_names(&mut self) -> bool {
        let Some(rows) = self.receiver.cx.port.rows(self.names.1).await else { return false };
        let names = Names { lacks_library: !self.receiver.packages.has_folders(), ..rows.own };
        std::mem::replace(&mut self.names, (names, Some(rows.revision))).0 != self.names.0
    }

    /// Adds to the table the records that have arrived with their transfers. So a standing transfer takes effect exactly when
    /// the first node has all its files.
    async fn take_records_from_received(&mut self) {
        let (mut versions, mut new) = (BTreeSet::new(), Vec::new());
        let moved_at = self.receiver.records.state().moved_at;
        for local in self.receiver.sent_here().into_iter().filter(|local| local.damage().is_none()) {
            if let Content::Received(received, _) = local.content
                && !received.options.record.is_empty()
                && received.options.version >= moved_at
                && versions.insert(received.options.version)
                && !self.offered.contains(&received.options.version)
            {
                new.push(received.options.record.clone());
            }
        }
        self.offered = versions;
        if !new.is_empty() {
            // A failure is logged, and the received folder still has the record after a restart.
            let _ = self.receiver.records.merge(new).await;
        }
    }

    /// Compares the duties with the disk, and starts and stops attempts accordingly.
    async fn reconcile_once(&mut self) -> Vec<(Duty, Report)> {
        self.update_names().await;
        self.take_records_from_received().await;
        let (receiver, state) = (Arc::clone(&self.receiver), self.receiver.records.state());
        let mut duties = state.table.duties(receiver.cx.me, &self.names.0, &|peer| receiver.accepts(peer));
        duties.retain(|duty| !state.settled.contains(&duty.record.version));

        let wanted = duties.iter().filter(|duty| !matches!(duty.task, Task::Outranked | Task::Refuse));
        let wanted: BTreeSet<u64> = wanted.map(|duty| duty.record.version).collect();
        self.attempts.retain(|version, attempts| match &attempts.running {
            _ if wanted.contains(version) => true,
            Some(running) => {
                running.unwanted.cancel();
                true
            }
            None => false,
        });
        self.await_catalogs(&duties).await;
        if duties.is_empty() {
            return Vec::new();
        }
        let Ok(inspected) = self.receiver.cx.blocking(move || Ok(receiver.inspect(duties))).await else {
            return Vec::new();
        };
        inspected.into_iter().map(|(duty, found)| (duty.clone(), self.advance(duty, found))).collect()
    }

    /// Notes for which of the `duties` the catalogs have arrived. A record can be here before the catalog of its holder.
    async fn await_catalogs(&mut self, duties: &[Duty]) {
        let (receiver, now) = (&self.receiver, Instant::now());
        let known_at = |version| self.sources_known_at.get(&version).copied().unwrap_or(now + CATALOGS_TIMEOUT);
        self.sources_known_at =
            duties.iter().map(|duty| (duty.record.version, known_at(duty.record.version))).collect();
        if self.sources_known_at.values().any(|at| *at > now)
            && receiver.records.is_current()
            && receiver.cx.port.rows(None).await.is_some_and(|rows| receiver.packages.has_catalogs(&rows))
        {
            for at in self.sources_known_at.values_mut() {
                *at = now;
            }
        }
    }

    /// Starts an attempt at `duty` if one is needed and due. Returns the duty's progress.
    fn advance(&mut self, duty: Duty, found: Found) -> Report {
        let version = duty.record.version;
        let report = |state| Report::new(version, state);
        let no_source = match &found {
            _ if self.sources_known_at.get(&version).is_some_and(|at| *at > Instant::now()) => {
                report(DutyState::Working)
            }
            Found::Lacking { damage: Some(damage), .. } => {
                report(DutyState::Waiting).because(format!("{damage}, and no node that is online has the original"))
            }
            _ => report(DutyState::Waiting).because("no node that is online has an unchanged copy"),
        };
        // The job may also be the sender's push, or one that has resumed after a restart.
        let job = duty.record.standing().filter(|_| duty.task == Task::Hold);
        let job = job.and_then(|standing| self.receiver.jobs.receiving(standing.package));
        let is_waiting = job.as_ref().is_some_and(|job| job.is_waiting());
        let (mut last, mut is_running) = (report(DutyState::Working), false);
        if let Some(attempts) = self.attempts.get_mut(&version) {
            match &attempts.failure {
                Some(LibraryError::NoSource(_)) => last = no_source.clone(),
                Some(error) => last = report(DutyState::Failed).because(error.to_string()),
                None => {}
            }
            if let Some(running) = &mut attempts.running {
                (running.is_waiting, is_running) = (is_waiting, true);
            }
        }
        // A resumed job may wait for details that it can ask only its sender for. The record has them too, so an attempt
        // replaces the job.
        let job = job.filter(|job| {
            is_running
                || !is_waiting
                || job.pusher().is_some()
                || self.receiver.packages.swarm(job.package).seeders.is_empty()
        });
        if let Some(job) = job {
            return match job.view().bytes {
                _ if is_waiting && self.receiver.packages.swarm(job.package).seeders.is_empty() => no_source,
                // Keep reporting the failure until the retry is downloading.
                _ if last.state == DutyState::Failed && !job.is_downloading() => last,
                bytes => Report { bytes, ..report(DutyState::Working) },
            };
        }
        match found {
            _ if is_running => last,
            Found::Settled(state, reason) => {
                // Until then, the backoff remembers how often the files had to be repaired.
                if self.attempts.get(&version).is_some_and(|attempts| attempts.due + RETRY.1 < Instant::now()) {
                    self.attempts.remove(&version);
                } else if let Some(attempts) = self.attempts.get_mut(&version) {
                    attempts.failure = None;
                }
                Report { reason, ..report(state) }
            }
            Found::Lacking { is_known: false, .. } if self.receiver.sources_for(&duty.record).is_empty() => no_source,
            Found::Lacking { .. } | Found::Withdrawn => {
                self.start(duty);
                last
            }
        }
    }

    /// Whether another attempt can run now, at `location`. That of a missed transfer is unknown.
    fn has_room_at(&self, location: Option<&Location>) -> bool {
        let running: Vec<&Running> = self.attempts.values().filter_map(|attempts| attempts.running.as_ref()).collect();
        let collides = |other: &&Running| match other.duty.record.location().zip(location) {
            // Jobs on one name exclude each other, in whichever folder.
            Some((theirs, own)) => theirs.name == own.name || (theirs.overlaps(own) && !other.is_waiting),
            None => !other.is_waiting,
        };
        running.len() < RUNNING_MAX
            && running.iter().filter(|running| !running.is_waiting).count() < WORKING_MAX
            && !running.iter().any(collides)
    }

    /// Starts an attempt at `duty`, unless it is not due or has to wait for others.
    fn start(&mut self, duty: Duty) {
        let version = duty.record.version;
        if !self.has_room_at(duty.record.location()) {
            return;
        }
        let first = || Attempts { backoff: Backoff::new(RETRY), due: Instant::now(), failure: None, running: None };
        let attempts = self.attempts.entry(version).or_insert_with(first);
        if Instant::now() < attempts.due {
            return;
        }
        let (receiver, ended, unwanted) = (Arc::clone(&self.receiver), self.ended.clone(), CancellationToken::new());
        attempts.running = Some(Running { duty: duty.clone(), unwanted: unwanted.clone(), is_waiting: false });
        let has_tried_long = attempts.backoff.wait() >= RETRY.1;
        self.receiver.cx.spawn(async move {
            let result = receiver.carry_out(&duty, &unwanted).await;
            // Retry only if a source may just be starting. After any other failure the node waits for the next transfer,
            // like one that was online.
            let may_pass = matches!(result, Err(LibraryError::NoSource(_) | LibraryError::Busy(_))) && !has_tried_long;
            if duty.task == Task::CatchUp && !may_pass && !receiver.cx.stop.is_cancelled() {
                receiver.records.settle(version).await;
            }
            // The node may be stopping.
            let _ = ended.send((version, result)).await;
        });
    }

    fn on_ended(&mut self, version: u64, result: Result<(), LibraryError>) {
        let Some(attempts) = self.attempts.get_mut(&version) else { return };
        let task = attempts.running.take().map(|running| running.duty.task);
        let delay = match result {
            // Another job on the same name is no failure, and will end.
            Err(LibraryError::Busy(_)) => {
                attempts.due = Instant::now() + RETRY.0;
                return;
            }
            Err(LibraryError::NoSource(_)) if task == Some(Task::Hold) => {
                attempts.backoff.wait().min(SEARCH_INTERVAL_MAX)
            }
            _ => attempts.backoff.wait(),
        };
        attempts.backoff.fail();
        (attempts.due, attempts.failure) = (Instant::now() + delay, result.err());
    }

    fn list_problems(&self, reports: &[(Duty, Report)]) {
        let mut found = Vec::new();
        for (duty, report) in reports {
            let Some(path) = duty.record.location().map(Location::path) else { continue };
            let (kind, remedy) = match report.state {
                DutyState::Failed => (FAILED, "fix the cause; the node tries again by itself".to_owned()),
                DutyState::Waiting => (NO_SOURCE, "start a node that has it, or send it again".to_owned()),
                DutyState::Refused => (REFUSED, format!("add {} to --library-accept", duty.record.signer)),
                DutyState::Done | DutyState::Replaced | DutyState::Working => continue,
            };
            let what = match duty.record.body {
                Body::Withdrawn(_) => format!("the withdrawal of {path} is not carried out here"),
                _ => format!("the standing transfer {path} is not up to date here"),
            };
            let text = format!("{what}: {}", report.reason.as_deref().unwrap_or_default());
            found.push((kind, problems::Report::new(&path, text, remedy)));
        }
        self.receiver.cx.port.problems().replace_all(&[FAILED, NO_SOURCE, REFUSED], found);
    }
}
