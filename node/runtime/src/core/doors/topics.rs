//! The interface of topics to the mesh: the peer table, links, and incoming streams.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_system::logging;
use banyan_topics::Handle;
use banyan_transport::host::Stream;

use crate::core::Core;
use crate::topics::{Hub, LinkReply, TopicsRequest};

/// The minimum interval between two scans of the peer table is this duration times the number of rows.
const SCAN_INTERVAL_PER_ROW: Duration = Duration::from_micros(100);

/// The core task's state for topics: the links that they use, and their view of the peer table.
#[derive(Debug)]
pub(in crate::core) struct TopicLinks {
    pub(in crate::core) hub: Arc<Hub>,
    /// For each peer, the topic streams that keep its link open.
    held: BTreeMap<PeerId, BTreeSet<Handle>>,
    /// The reply channels of link requests, by peer. Each is answered when the link to its peer is up.
    waiting: BTreeMap<PeerId, Vec<LinkReply>>,
    /// The revision of the peer table that was last passed to the topics.
    revision: Option<u64>,
    next_scan: Instant,
}

impl TopicLinks {
    pub(in crate::core) fn new(hub: Arc<Hub>) -> Self {
        Self { hub, held: BTreeMap::new(), waiting: BTreeMap::new(), revision: None, next_scan: Instant::now() }
    }

    pub(in crate::core) fn needs_link(&self, peer: &PeerId) -> bool {
        self.held.contains_key(peer)
    }

    pub(in crate::core) fn on_link_down(&mut self, peer: &PeerId) {
        self.held.remove(peer);
        self.waiting.remove(peer);
        self.hub.on_link_down(peer);
    }
}

impl Drop for TopicLinks {
    fn drop(&mut self) {
        self.hub.stopped.cancel();
    }
}

impl Core {
    pub(in crate::core) fn on_topics_request(&mut self, request: TopicsRequest) {
        match request {
            TopicsRequest::Advert(advert) => self.mesh.set_topics(Instant::now(), advert),
            TopicsRequest::Link(stream, reply) => {
                if !self.mesh.hold_link(Instant::now(), stream.peer) {
                    return self.let_go(&stream.peer);
                }
                self.topics.held.entry(stream.peer).or_default().insert(stream.handle);
                let waiting = self.topics.waiting.entry(stream.peer).or_default();
                waiting.retain(|reply| !reply.is_closed());
                waiting.push(reply);
                self.on_topics_link_up(stream.peer);
            }
            TopicsRequest::LetGo(stream) => {
                if self
                    .topics
                    .held
                    .get_mut(&stream.peer)
                    .is_some_and(|held| held.remove(&stream.handle) && held.is_empty())
                {
                    self.topics.held.remove(&stream.peer);
                    self.let_go(&stream.peer);
                }
            }
        }
    }

    pub(in crate::core) fn on_topics_link_up(&mut self, peer: PeerId) {
        let Some(link) = self.links.get(&peer) else { return };
        for reply in self.topics.waiting.remove(&peer).unwrap_or_default() {
            let _ = reply.send(Arc::clone(&link.activity));
        }
    }

    /// Accepts a topics stream from `peer`. A peer without a row is refused, because the access rules need its tags. The
    /// peer retries later.
    pub(in crate::core) fn on_topics_stream(&self, peer: PeerId, stream: Stream) {
        match self.links.get(&peer).zip(self.mesh.table().row(&peer)) {
            Some((link, row)) => self.topics.hub.accept(peer, Some(&row.tags), stream, Arc::clone(&link.activity)),
            None => logging::debug!(%peer, "refused a topics stream"),
        }
    }

    /// When to pass the changed peer table to the topics; `None` if it has not changed.
    pub(in crate::core) fn topics_due(&self) -> Option<Instant> {
        (self.topics.revision != Some(self.mesh.table().revision())).then_some(self.topics.next_scan)
    }

    pub(in crate::core) fn update_topics_peers(&mut self, now: Instant) {
        let table = self.mesh.table();
        self.topics.hub.set_peers(&self.mesh.config().tags, table);
        self.topics.revision = Some(table.revision());
        self.topics.next_scan = now + SCAN_INTERVAL_PER_ROW * u32::try_from(table.len()).unwrap_or(u32::MAX);
    }
}
