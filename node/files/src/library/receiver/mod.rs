//! The receiving side of the library: fetches what the node's user asks for, and what peers push or send to it.
//!
//! A job begins in `operations`, `pushed` or `received::duties`. It continues in `package` for an author's package, and
//! in `received` for a transfer. Both fill a download with what is here already (`reuse`, `shifted`), [fetch the
//! rest](super::exchange), and commit it. Then they deliver to the `inbox`, and run the on-arrival program (`arrival`).

mod arrival;
mod inbox;
mod metadata;
mod operations;
mod package;
mod pushed;
mod received;
mod recovery;
mod reuse;
mod room;
mod shifted;
mod withdrawn;

use std::{path::PathBuf, sync::Arc};

use banyan_gossip::PeerId;
use banyan_library::push::Accept;
use banyan_proto::views::library::JobView;
use tokio::sync::mpsc;

pub use self::operations::RemoveRecording;
use self::{arrival::FolderLocks, inbox::Inbox, operations::Recorder, received::duties::ReportRequest};
pub(crate) use self::{pushed::IncomingPush, received::duties::REQUESTS_MAX};
use super::{
    context::Context,
    error::LibraryError,
    exchange::Exchange,
    jobs::{Jobs, Kind},
    packages::{Packages, Selector},
    records::Records,
};

/// The owner of the jobs that change this node's folders, of its inbox, and of its on-arrival program.
#[derive(Debug)]
pub(crate) struct Receiver {
    cx: Arc<Context>,
    jobs: Arc<Jobs>,
    packages: Arc<Packages>,
    exchange: Arc<Exchange>,
    records: Arc<Records>,
    /// The channel to the task that keeps this node's copies of standing transfers up to date.
    report_requests: mpsc::Sender<ReportRequest>,
    accept: Accept,
    /// The program to run when something that was pushed is in place.
    on_arrival: Option<PathBuf>,
    folder_locks: FolderLocks,
    pub(super) recorder: Recorder,
    inbox: Option<Inbox>,
}

impl Receiver {
    pub(crate) fn new(
        (cx, jobs): (Arc<Context>, Arc<Jobs>),
        (packages, exchange, records): (Arc<Packages>, Arc<Exchange>, Arc<Records>),
        (accept, on_arrival, inbox): (Accept, Option<PathBuf>, Option<PathBuf>),
        report_requests: mpsc::Sender<ReportRequest>,
    ) -> Self {
        let (folder_locks, recorder, inbox) = (FolderLocks::default(), Recorder::default(), inbox.map(Inbox::new));
        Self {
            cx,
            jobs,
            packages,
            exchange,
            records,
            report_requests,
            accept,
            on_arrival,
            folder_locks,
            recorder,
            inbox,
        }
    }

    /// Whether `peer` may push to this node.
    pub(crate) fn accepts(&self, peer: &PeerId) -> bool {
        self.accept.permits(peer)
    }

    /// Begins to fetch `package`. The name of something that was sent means its newest transfer, unless `install` is set.
    pub(crate) async fn get_newest(
        self: &Arc<Self>,
        package: &Selector,
        install: bool,
    ) -> Result<JobView, LibraryError> {
        if !install {
            let mut transfers = self.look_for_newer(package.as_str()).await;
            let mut newer = transfers.take_updates();
            newer.extend(transfers.take_lacking(package.as_str()));
            if !newer.is_empty() {
                return self.catch_up(Kind::Get, newer);
            }
            if let Some(job) = self.jobs.catching_up_on(package.as_str()) {
                return Ok(job.view());
            }
        }
        self.get(Kind::Get, package, install)
    }
}
