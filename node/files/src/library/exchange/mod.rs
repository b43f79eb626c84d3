//! The piece exchange: moves catalogs, manifests and pieces between peers. It does not know why a package is wanted.
//!
//! The `client` has one task for each peer that this node asks, and the `server` one for each peer that asks this node.
//! A `fetcher` takes pieces from clients, and lets the server forward them while they arrive (`cut_through`). They are those
//! of a package (`download`), which go to the `disk`, or those of a long answer to one of the `queries` (`lists`).

mod buffers;
mod catalogs;
mod client;
mod content;
mod cut_through;
mod disk;
mod download;
mod encoded;
mod fetcher;
mod lists;
mod manifests;
mod queries;
#[cfg(test)]
mod samples;
mod server;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use banyan_library::{manifest::PackageId, push::Offers};
use banyan_system::lock;
use tokio::sync::watch;

use self::{client::Clients, cut_through::CutThrough, encoded::Codec, lists::Lists, server::Sessions};
pub(crate) use self::{
    client::{Attachment, Command, EVENT_QUEUE_MAX, SourceEvent},
    disk::DiskDownload,
    download::TICK_INTERVAL,
    queries::Shortcuts,
    server::{Handler, PushReceiver},
};
use super::{context::Context, jobs::Job, packages::Packages};

/// The owner of the streams to and from peers.
#[derive(Debug)]
pub(crate) struct Exchange {
    cx: Arc<Context>,
    packages: Arc<Packages>,
    clients: Clients,
    sessions: Sessions,
    codec: Codec,
    lists: Lists,
    running: Mutex<Running>,
    /// Signals that peers have news which should not wait for the next periodic notification.
    news: watch::Sender<()>,
}

/// What the running downloads and pushes let the server see, by package.
#[derive(Debug, Default)]
struct Running {
    cut_through: BTreeMap<PackageId, Arc<CutThrough>>,
    pushes: BTreeMap<PackageId, (watch::Receiver<Offers>, Arc<Job>)>,
}

impl Exchange {
    pub(crate) fn new(cx: Arc<Context>, packages: Arc<Packages>) -> Self {
        Self {
            codec: Codec { meters: Arc::clone(&cx.meters), ..Codec::default() },
            cx,
            packages,
            clients: Clients::default(),
            sessions: Sessions::default(),
            lists: Lists::default(),
            running: Mutex::default(),
            news: watch::Sender::new(()),
        }
    }

    /// Tells the peers at once what has changed about the packages that they follow or push.
    pub(crate) fn announce(&self) {
        self.news.send_replace(());
    }

    /// Lets the targets of the push `job` see only the pieces that its `offers` name. `None` ends that.
    pub(crate) fn set_offers(&self, job: &Arc<Job>, offers: Option<watch::Receiver<Offers>>) {
        let all = &mut lock(&self.running).pushes;
        match offers {
            Some(offers) => all.insert(job.package, (offers, Arc::clone(job))),
            None => all.remove(&job.package),
        };
    }

    /// The largest number of parallel connections on which a peer is served.
    pub(crate) fn connections(&self) -> usize {
        self.sessions.connections()
    }

    /// The job that pushes `package`.
    fn push_of(&self, package: PackageId) -> Option<Arc<Job>> {
        lock(&self.running).pushes.get(&package).map(|(_, job)| Arc::clone(job))
    }

    fn cut_through(&self, package: PackageId) -> Option<Arc<CutThrough>> {
        lock(&self.running).cut_through.get(&package).cloned()
    }
}
