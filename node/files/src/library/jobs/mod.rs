//! The job registry. It keeps two jobs from working on one title at the same time.
//!
//! A *job* is one long operation, such as a download or a push. Its *title* is the name of its package or transfer, whatever
//! the version.

mod job;
mod states;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use banyan_library::{Subject, manifest::PackageId};
use banyan_proto::views::library::JobView;
use banyan_system::lock;

pub use self::states::Kind;
pub(crate) use self::{
    job::{Job, Pushed, Recorded, Traffic},
    states::Phase,
};
use super::{context::Context, error::LibraryError};

/// Maximum number of running or waiting jobs, apart from the transfers of this node.
const RUNNING_MAX: usize = 64;
/// Maximum number of this node's outgoing transfers. Most of them only wait for nodes to come online.
pub(crate) const TRANSFERS_MAX: usize = 1024;
/// Number of finished jobs that are remembered.
const ENDED_MAX: usize = 256;

/// The running and the recently finished jobs.
#[derive(Debug)]
pub(crate) struct Jobs {
    cx: Arc<Context>,
    /// By id. The newest job is never removed, so no id is used twice.
    jobs: Mutex<BTreeMap<u64, Arc<Job>>>,
}

impl Jobs {
    pub(crate) fn new(cx: Arc<Context>) -> Self {
        Self { cx, jobs: Mutex::default() }
    }

    /// Registers a new job. Fails if a job on the same title is running, or if too many jobs are.
    pub(crate) fn begin(
        &self,
        kind: Kind,
        package: PackageId,
        subject: Subject,
        pushed: Option<Pushed>,
    ) -> Result<Arc<Job>, LibraryError> {
        self.add((kind, package, subject), pushed, |_| true)
    }

    /// Registers a job that catches up on a transfer. Commands and the node itself begin such jobs independently, so one on the
    /// same title is no obstacle: the caller runs the new job once none is [ahead](Self::ahead_of) of it.
    pub(crate) fn enqueue(&self, kind: Kind, package: PackageId, subject: Subject) -> Result<Arc<Job>, LibraryError> {
        self.add((kind, package, subject), None, |other| !other.is_catching_up())
    }

    fn add(
        &self,
        (kind, package, subject): (Kind, PackageId, Subject),
        pushed: Option<Pushed>,
        is_obstacle: impl Fn(&Job) -> bool,
    ) -> Result<Arc<Job>, LibraryError> {
        let mut jobs = lock(&self.jobs);
        let is_sent = kind == Kind::Push && subject.transfer().is_some();
        let is_rival = |job: &Job| job.is_outgoing() == is_sent && job.subject.is_like(&subject) && !job.is_over();
        if let Some(job) = jobs.values().find(|job| is_rival(job) && is_obstacle(job)) {
            let (name, id, kind) = (subject.title().name, job.id, job.kind.word());
            return Err(LibraryError::Busy(format!("{name}: job {id}, {kind}, is running")));
        }
        let running = jobs.values().filter(|job| !job.is_over());
        let most = if is_sent { TRANSFERS_MAX } else { RUNNING_MAX };
        if running.filter(|job| job.is_outgoing() == is_sent).count() >= most {
            return Err(LibraryError::Busy(format!("{most} jobs are running")));
        }
        while jobs.values().filter(|job| job.is_over()).count() > ENDED_MAX {
            let Some(oldest) = jobs.values().find(|job| job.is_over()).map(|job| job.id) else { break };
            jobs.remove(&oldest);
        }
        let id = jobs.last_key_value().map_or(1, |(newest, _)| newest + 1);
        let job = Arc::new(Job::new(id, kind, package, subject, Arc::clone(&self.cx), pushed));
        jobs.insert(id, Arc::clone(&job));
        Ok(job)
    }

    pub(crate) fn job(&self, id: u64) -> Option<Arc<Job>> {
        lock(&self.jobs).get(&id).cloned()
    }

    /// The running job on `package`, unless it is being cancelled.
    pub(crate) fn on_package(&self, package: PackageId) -> Option<Arc<Job>> {
        self.oldest(&|job| job.package == package && !job.is_over() && !job.cancelled.is_cancelled())
    }

    /// The running job that fetches `package`.
    pub(crate) fn receiving(&self, package: PackageId) -> Option<Arc<Job>> {
        self.oldest(&|job| job.package == package && matches!(job.kind, Kind::Get | Kind::Update) && !job.is_over())
    }

    /// The running job on `subject`, or on another version of it.
    pub(crate) fn on_subject(&self, subject: &Subject) -> Option<Arc<Job>> {
        self.oldest(&|job| works_on(job, subject))
    }

    /// The oldest running job on the same title that has begun before `job`.
    pub(crate) fn ahead_of(&self, job: &Job) -> Option<Arc<Job>> {
        self.oldest(&|other| other.id < job.id && works_on(other, &job.subject))
    }

    /// The newest running job that catches up on a transfer called `name`.
    pub(crate) fn catching_up_on(&self, name: &str) -> Option<Arc<Job>> {
        let jobs = lock(&self.jobs);
        jobs.values().rev().find(|job| job.name == name && job.is_catching_up() && !job.is_over()).cloned()
    }

    /// The running job that offers the transfer `subject` to its receivers. The other lookups skip such a job.
    pub(crate) fn offering(&self, subject: &Subject) -> Option<Arc<Job>> {
        lock(&self.jobs).values().find(|job| job.is_outgoing() && works_on(job, subject)).cloned()
    }

    fn oldest(&self, suits: &dyn Fn(&Job) -> bool) -> Option<Arc<Job>> {
        lock(&self.jobs).values().find(|job| !job.is_outgoing() && suits(job)).cloned()
    }

    /// The newest job on `package`, running or not.
    pub(crate) fn last_on_package(&self, package: PackageId) -> Option<Arc<Job>> {
        lock(&self.jobs).values().rev().find(|job| !job.is_outgoing() && job.package == package).cloned()
    }

    /// Views of all known jobs, newest first.
    pub(crate) fn views(&self) -> Vec<JobView> {
        lock(&self.jobs).values().rev().map(|job| job.view()).collect()
    }
}

fn works_on(job: &Job, subject: &Subject) -> bool {
    job.subject.is_like(subject) && !job.is_over()
}
