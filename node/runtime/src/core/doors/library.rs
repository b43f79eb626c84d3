//! The library's interface to the mesh: rows, links, and incoming streams.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use banyan_files::library::port::{Asking, LibraryHandle, LibraryRequest, PeerRow, Rows};
use banyan_gossip::PeerId;
use banyan_system::{logging, pace::SharedPace};
use banyan_transport::{
    host::Stream,
    link::{LinkInfo, LinkReply},
};

use crate::core::Core;

/// The links that are kept open for the library.
#[derive(Debug)]
pub(in crate::core) struct LibraryLinks {
    inbox: Option<LibraryHandle>,
    /// The peers whose links are kept open, each with its [`LinkInfo::moved`] flag.
    held: BTreeMap<PeerId, Arc<AtomicBool>>,
    /// The reply channels of link requests, by peer. Each is answered when the link to its peer is up.
    waiting: BTreeMap<PeerId, Vec<LinkReply>>,
}

impl LibraryLinks {
    pub(in crate::core) const fn new(inbox: Option<LibraryHandle>) -> Self {
        Self { inbox, held: BTreeMap::new(), waiting: BTreeMap::new() }
    }

    /// The rate limit that live tracks impose on the library.
    pub(in crate::core) fn pace(&self) -> SharedPace {
        self.inbox.as_ref().map_or_else(|| SharedPace::new(Instant::now()), LibraryHandle::pace)
    }

    /// The peers whose links are kept open for the library.
    pub(in crate::core) fn held(&self) -> impl Iterator<Item = PeerId> {
        self.held.keys().copied()
    }

    /// Signals to the library that a new stream to `peer` would use a better network path.
    pub(in crate::core) fn on_moved(&self, peer: &PeerId) {
        self.held.get(peer).into_iter().for_each(|moved| moved.store(true, Ordering::Relaxed));
    }

    pub(in crate::core) async fn stop(&mut self) {
        self.waiting.clear();
        if let Some(inbox) = self.inbox.take() {
            inbox.stop().await;
        }
    }
}

impl Core {
    pub(in crate::core) fn on_library_request(&mut self, request: LibraryRequest) {
        let now = Instant::now();
        match request {
            LibraryRequest::Rows { since, reply } => drop(reply.send(self.library_rows(since))),
            LibraryRequest::Peers(reply) => drop(reply.send(self.peers().peers)),
            LibraryRequest::Twins(reply) => drop(reply.send(self.mismatches.twins(now).collect())),
            LibraryRequest::Positions { is_flowing, reply } => {
                if is_flowing {
                    self.mesh.survey_sites(now);
                }
                let _ = reply.send(self.positions());
            }
            LibraryRequest::WatchPaths(peers, reply) => drop(reply.send(self.mesh.watch_paths(now, &peers))),
            LibraryRequest::Served(served) => {
                let away = served.iter().filter(|(peer, _)| self.is_in_other_site(peer));
                self.meters.package_egress.inc_by(away.map(|(_, bytes)| bytes).sum());
            }
            LibraryRequest::Offer(library) => self.mesh.set_library(now, library),
            LibraryRequest::Tell(event) => self.emit(event),
            LibraryRequest::Link(peer, reply) => {
                if peer == self.mesh.me() || !self.mesh.hold_link(now, peer) {
                    self.let_go(&peer);
                    return;
                }
                self.library.held.insert(peer, Arc::default());
                self.library.waiting.entry(peer).or_default().push(reply);
                if self.links.contains_key(&peer) {
                    self.on_library_link_up(peer);
                }
            }
            LibraryRequest::LetGo(peer) => {
                self.library.held.remove(&peer);
                self.let_go(&peer);
            }
        }
    }

    fn library_rows(&self, since: Option<u64>) -> Option<Rows> {
        let table = self.mesh.table();
        let revision = table.revision();
        (since != Some(revision)).then(|| {
            let rows = table.iter_live().filter(|row| row.peer != self.mesh.me()).map(|row| PeerRow {
                peer: row.peer,
                library: row.library.clone(),
                label: row.label.as_ref().map(ToString::to_string),
                site: table.site(&row.peer).map(str::to_owned),
            });
            Rows { revision, rows: rows.collect() }
        })
    }

    pub(in crate::core) fn on_library_stream(&self, peer: PeerId, stream: Stream) {
        let (Some(link), Some(inbox)) = (self.links.get(&peer), &self.library.inbox) else {
            logging::debug!(%peer, "refused a stream of the library");
            return;
        };
        inbox.enter(Asking { peer, stream, activity: Arc::clone(&link.activity) });
    }

    pub(in crate::core) fn on_library_link_up(&mut self, peer: PeerId) {
        let Some(link) = self.links.get(&peer) else { return };
        let row = self.mesh.table().row(&peer).map(|row| row.addresses.clone()).unwrap_or_default();
        let addresses: Vec<_> = row.iter().filter_map(|address| address.parse().ok()).collect();
        for reply in self.library.waiting.remove(&peer).unwrap_or_default() {
            let moved = self.library.held.get(&peer).cloned().unwrap_or_default();
            let _ = reply.send(LinkInfo { addresses: addresses.clone(), activity: Arc::clone(&link.activity), moved });
        }
    }

    /// Tells typed streams, topics and the library that the link to `peer` has closed or could not be established.
    pub(in crate::core) fn on_bulk_link_down(&mut self, peer: &PeerId) {
        self.on_streams_link_down(peer);
        self.topics.on_link_down(peer);
        self.library.waiting.remove(peer);
        self.library.held.remove(peer);
        self.mesh.let_go(peer);
    }

    /// Releases the link to `peer`, unless the library, typed streams, topics or circuits still need it.
    pub(in crate::core) fn let_go(&mut self, peer: &PeerId) {
        let is_needed = self.library.held.contains_key(peer)
            || self.streams_need_link(peer)
            || self.topics.needs_link(peer)
            || self.circuits.needs_link(peer);
        if !is_needed {
            self.mesh.let_go(peer);
        }
    }
}
