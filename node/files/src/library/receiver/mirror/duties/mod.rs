//! Carries out what the transfer records ask of this node: compares each [`Duty`] with the disk (`inspection`), starts a job
//! where the two differ (`work`), and lists a problem if that does not help.

mod inspection;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::unstable::Backoff;
use banyan_library::unstable::{Body, Duty, DutyState, Location, Names, Report, Task};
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

const FAILED: Kind = Kind::harm("transfer_failed");
/// The sources may just be restarting.
const NO_SOURCE: Kind = Kind::harm("transfer_no_source").after(RESTART).remote();
/// The node's user may mean to refuse.
const REFUSED: Kind = Kind::doubt("transfer_refused");

/// The interval between checks for changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum and maximum delay before the same duty is worked on again. It also paces the repair of a file that a program
/// keeps changing, which makes a backup copy each time.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));
/// Maximum number of duties that are worked on at a time, so that a large transfer does not hold up all small ones.
const RUNNING_MAX: usize = 4;
/// Capacity of the queue of requests for reports.
pub(crate) const REQUESTS_MAX: usize = 64;

/// A request for this node's duties, each with how far it is.
pub(crate) type ReportRequest = oneshot::Sender<Vec<(Duty, Report)>>;

/// The task that carries out the duties.
struct Keeper {
    receiver: Arc<Receiver>,
    /// This node's own names, and the revision of the peer table that they are from.
    names: (Names, Option<u64>),
    /// By the version of the duty's record.
    attempts: BTreeMap<u64, Attempts>,
    ended: mpsc::Sender<(u64, Result<(), LibraryError>)>,
    /// The versions of the records in mirrors that have been offered to the table.
    offered: BTreeSet<u64>,
}

/// The work on one duty so far.
struct Attempts {
    backoff: Backoff,
    /// The earliest time of the next attempt.
    due: Instant,
    /// The error of the last attempt.
    failure: Option<LibraryError>,
    /// Set while an attempt runs: stops it, and tells where it works. A missed transfer may be anywhere.
    running: Option<(CancellationToken, Option<Location>)>,
}

impl Receiver {
    /// This node's duties, each with how far it is now.
    pub(crate) async fn reports(&self) -> Result<Vec<(Duty, Report)>, LibraryError> {
        let (request, reports) = oneshot::channel();
        self.cx.activate();
        self.report_requests.send(request).await.map_err(|_| LibraryError::Unavailable)?;
        reports.await.map_err(|_| LibraryError::Unavailable)
    }

    /// Carries out the duties until the node stops, and answers `requests`.
    pub(crate) async fn keep_duties(self: Arc<Self>, mut requests: mpsc::Receiver<ReportRequest>) {
        let (ended, mut endings) = mpsc::channel(RUNNING_MAX);
        let mut records = self.records.subscribe();
        let (attempts, offered) = (BTreeMap::new(), BTreeSet::new());
        let mut keeper = Keeper { receiver: Arc::clone(&self), names: Default::default(), attempts, ended, offered };
        let (mut seen, mut is_at_rest): (Option<Arc<Inventory>>, _) = (None, false);
        loop {
            let mut asked = Vec::new();
            tokio::select! {
                Some((version, result)) = endings.recv() => keeper.on_ended(version, result),
                Some(request) = requests.recv() => asked.push(request),
                Ok(()) = records.changed() => {}
                () = sleep(LOOK_INTERVAL) => {
                    let is_disk_same = seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &self.packages.inventory()));
                    if !keeper.update_names().await && is_disk_same && is_at_rest {
                        continue;
                    }
                }
            }
            asked.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            seen = Some(self.packages.inventory());
            let reports = keeper.look().await;
            is_at_rest = reports.iter().all(|(_, report)| !is_open(report.state));
            keeper.list_problems(&reports);
            for request in asked {
                // The caller may have given up.
                let _ = request.send(reports.clone());
            }
        }
    }
}

/// Whether a duty in `state` still needs work.
const fn is_open(state: DutyState) -> bool {
    matches!(state, DutyState::Working | DutyState::Waiting | DutyState::Failed)
}

impl Keeper {
    /// Reads this node's names, which its user may change at any time. Returns whether they have changed.
    async fn update_names(&mut self) -> bool {
        let Some(rows) = self.receiver.cx.port.rows(self.names.1).await else { return false };
        let names = Names { lacks_library: !self.receiver.packages.has_folders(), ..rows.own };
        std::mem::replace(&mut self.names, (names, Some(rows.revision))).0 != self.names.0
    }

    /// Adds to the table the records that have arrived with their transfers. So a standing transfer takes effect exactly when
    /// the first node has all its files.
    async fn take_records_from_mirrors(&mut self) {
        let (mut versions, mut new) = (BTreeSet::new(), Vec::new());
        for local in self.receiver.sent_here().into_iter().filter(|local| local.damage().is_none()) {
            if let Content::Sent(mirror, _) = local.content
                && !mirror.wishes.record.is_empty()
                && versions.insert(mirror.wishes.version)
                && !self.offered.contains(&mirror.wishes.version)
            {
                new.push(mirror.wishes.record.clone());
            }
        }
        self.offered = versions;
        if !new.is_empty() {
            // A failure is logged, and the mirror still has the record after a restart.
            let _ = self.receiver.records.merge(new).await;
        }
    }

    /// Compares the duties with the disk, and starts and stops attempts accordingly.
    async fn look(&mut self) -> Vec<(Duty, Report)> {
        self.update_names().await;
        self.take_records_from_mirrors().await;
        let (receiver, state) = (Arc::clone(&self.receiver), self.receiver.records.state());
        let mut duties = state.table.duties(receiver.cx.me, &self.names.0, &|peer| receiver.accepts(peer));
        duties.retain(|duty| !state.settled.contains(&duty.record.version));

        let wanted = duties.iter().filter(|duty| !matches!(duty.task, Task::Outranked | Task::Refuse));
        let wanted: BTreeSet<u64> = wanted.map(|duty| duty.record.version).collect();
        self.attempts.retain(|version, attempts| match &attempts.running {
            _ if wanted.contains(version) => true,
            Some((unwanted, _)) => {
                unwanted.cancel();
                true
            }
            None => false,
        });
        if duties.is_empty() {
            return Vec::new();
        }
        let Ok(inspected) = self.receiver.cx.blocking(move || Ok(receiver.inspect(duties))).await else {
            return Vec::new();
        };
        inspected.into_iter().map(|(duty, found)| (duty.clone(), self.pursue(duty, found))).collect()
    }

    /// Starts an attempt at `duty` if one is needed and due. Returns how far the duty is.
    fn pursue(&mut self, duty: Duty, found: Found) -> Report {
        let version = duty.record.version;
        let report = |state| Report::new(version, state);
        let no_source = || report(DutyState::Waiting).because("no node that is online has an unchanged copy");
        let attempts = self.attempts.get(&version);
        let is_running = attempts.is_some_and(|attempts| attempts.running.is_some());
        let last = match attempts.and_then(|attempts| attempts.failure.as_ref()) {
            Some(LibraryError::NoSource(_)) => no_source(),
            Some(error) => report(DutyState::Failed).because(error.to_string()),
            None => report(DutyState::Working),
        };
        let sources = self.receiver.sources_for(&duty.record);
        // The job may also be the sender's push, or one that has resumed after a restart.
        if duty.task == Task::Hold
            && let Some(job) = duty.record.standing().and_then(|it| self.receiver.jobs.receiving(it.package))
        {
            return match job.view() {
                _ if job.is_waiting() && sources.is_empty() => no_source(),
                view if view.bytes > 0 => Report { bytes: view.bytes, ..report(DutyState::Working) },
                _ => last,
            };
        }
        match found {
            _ if is_running => last,
            Found::Settled(state, reason) => {
                // Until then, the backoff remembers how often the files had to be repaired.
                if attempts.is_some_and(|attempts| attempts.due + RETRY.1 < Instant::now()) {
                    self.attempts.remove(&version);
                } else if let Some(attempts) = self.attempts.get_mut(&version) {
                    attempts.failure = None;
                }
                Report { reason, ..report(state) }
            }
            Found::Lacking { has_package: false } if sources.is_empty() => no_source(),
            Found::Lacking { .. } | Found::Withdrawn => {
                self.start(duty);
                last
            }
        }
    }

    /// Starts an attempt at `duty`, unless it is not due, or another one works in the same folder.
    fn start(&mut self, duty: Duty) {
        let (version, location) = (duty.record.version, duty.record.location().cloned());
        let running: Vec<&Option<Location>> =
            self.attempts.values().filter_map(|attempts| Some(&attempts.running.as_ref()?.1)).collect();
        // Jobs on one name exclude each other, in whichever folder.
        let collides = |other: &&Option<Location>| {
            other
                .as_ref()
                .zip(location.as_ref())
                .is_none_or(|(other, own)| other.overlaps(own) || other.name == own.name)
        };
        if running.len() >= RUNNING_MAX || running.iter().any(collides) {
            return;
        }
        let first = || Attempts { backoff: Backoff::new(RETRY), due: Instant::now(), failure: None, running: None };
        let attempts = self.attempts.entry(version).or_insert_with(first);
        if Instant::now() < attempts.due {
            return;
        }
        let (receiver, ended, unwanted) = (Arc::clone(&self.receiver), self.ended.clone(), CancellationToken::new());
        attempts.running = Some((unwanted.clone(), location));
        let has_tried_long = attempts.backoff.wait() >= RETRY.1;
        self.receiver.cx.spawn(async move {
            let result = receiver.carry_out(&duty, &unwanted).await;
            // A source may just be starting. After any other failure the node waits for the next transfer, like one that was online.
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
        attempts.running = None;
        attempts.due = Instant::now() + attempts.backoff.wait();
        // Another job on the same name is no failure, and will end.
        if !matches!(result, Err(LibraryError::Busy(_))) {
            attempts.backoff.fail();
            attempts.failure = result.err();
        }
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
