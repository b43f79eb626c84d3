//! The interface of topics to the mesh: the peer table, links, and incoming streams.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_system::logging;
use banyan_transport::host::Stream;

use crate::{
    core::{Core, holds::Holder},
    topics::{Hub, TopicsRequest},
};

/// The minimum interval between two scans of the peer table is this duration times the number of rows.
const SCAN_INTERVAL_PER_ROW: Duration = Duration::from_micros(100);

/// The core task's state for topics: their view of the peer table.
#[derive(Debug)]
pub(super) struct TopicsSubsystem {
    pub(super) hub: Arc<Hub>,
    /// The revision of the peer table that was last passed to the topics.
    revision: Option<u64>,
    next_scan: Instant,
}

impl TopicsSubsystem {
    pub(super) fn new(hub: Arc<Hub>) -> Self {
        Self { hub, revision: None, next_scan: Instant::now() }
    }
}

impl Drop for TopicsSubsystem {
    fn drop(&mut self) {
        self.hub.stopped.cancel();
    }
}

impl Core {
    pub(super) fn on_topics_request(&mut self, request: TopicsRequest) {
        match request {
            TopicsRequest::Advert(advert) => self.mesh.set_topics(Instant::now(), advert),
            TopicsRequest::Link(stream, reply) => self.request_link(stream.peer, Holder::Topics(stream.handle), reply),
            TopicsRequest::LetGo(stream) => self.release_link(&stream.peer, Holder::Topics(stream.handle)),
        }
    }

    /// Accepts a topics stream from `peer`. A peer without a row is refused, because the access rules need its tags. The
    /// peer retries later.
    pub(in crate::core) fn on_topics_stream(&self, peer: PeerId, stream: Stream) {
        match self.links.get(&peer).zip(self.mesh.table().row(&peer)) {
            Some((link, row)) => {
                self.subsystems.topics.hub.accept(peer, Some(&row.tags), stream, Arc::clone(&link.activity))
            }
            None => logging::debug!(%peer, "refused a topics stream"),
        }
    }

    /// Tells the topics which members are gone for good.
    pub(in crate::core) fn share_forgotten(&self) {
        self.subsystems.topics.hub.set_forgotten(self.mesh.forgotten().iter().map(|verdict| verdict.peer).collect());
    }

    /// When to pass the changed peer table to the topics; `None` if it has not changed.
    pub(super) fn topics_due(&self) -> Option<Instant> {
        (self.subsystems.topics.revision != Some(self.mesh.table().revision()))
            .then_some(self.subsystems.topics.next_scan)
    }

    pub(super) fn update_topics_peers(&mut self, now: Instant) {
        let table = self.mesh.table();
        self.subsystems.topics.hub.set_peers(&self.mesh.config().tags, table);
        self.subsystems.topics.revision = Some(table.revision());
        self.subsystems.topics.next_scan = now + SCAN_INTERVAL_PER_ROW * u32::try_from(table.len()).unwrap_or(u32::MAX);
    }
}
