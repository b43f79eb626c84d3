//! The library's interface to the mesh: rows (the entries of the gossiped peer table), links, and incoming streams.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_files::library::port::{IncomingStream, LibraryRequest, PeerRow, Rows};
use banyan_gossip::PeerId;
use banyan_library::Names;
use banyan_system::logging;
use banyan_transport::host::Stream;
use tokio::sync::oneshot;

use crate::core::{Core, holds::Holder};

impl Core {
    pub(super) fn on_library_request(&mut self, request: LibraryRequest) {
        let now = Instant::now();
        match request {
            LibraryRequest::Rows { since, reply } => drop(reply.send(self.library_rows(since))),
            LibraryRequest::Peers(reply) => {
                let mut peers = self.peers().peers;
                peers.retain(|peer| {
                    peer.state != "left" || !peer.peer_id.parse().is_ok_and(|id| self.mesh.forgotten().contains(&id))
                });
                let _ = reply.send(peers);
            }
            LibraryRequest::Twins(reply) => drop(reply.send(self.mismatches.twins(now).collect())),
            LibraryRequest::Positions { is_flowing, reply } => {
                if is_flowing {
                    self.mesh.survey_sites(now);
                }
                let _ = reply.send(self.positions());
            }
            LibraryRequest::WatchPaths(peers, reply) => drop(reply.send(self.mesh.watch_paths(now, &peers))),
            LibraryRequest::QueueDelay(peer, reply) => self.measure_queue_delay(peer, reply),
            LibraryRequest::Served(served) => {
                let away = served.iter().filter(|(peer, _)| self.is_in_other_site(peer));
                self.meters.package_egress.inc_by(away.map(|(_, bytes)| bytes).sum());
            }
            LibraryRequest::Offer(library) => self.mesh.set_library(now, library),
            LibraryRequest::Records(digest) => self.mesh.set_records(now, digest),
            LibraryRequest::Emit(event) => self.emit(event),
            LibraryRequest::Link(peer, reply) => self.request_link(peer, Holder::Library, reply),
            LibraryRequest::ReleaseLink(peer) => self.release_link(&peer, Holder::Library),
        }
    }

    fn measure_queue_delay(&mut self, peer: PeerId, mut reply: oneshot::Sender<Duration>) {
        let idle = self.mesh.links().link(&peer).and_then(|link| link.least_rtt());
        let (probed, answer) = oneshot::channel();
        self.ping(&peer.to_string(), false, probed);
        banyan_system::spawn(async move {
            tokio::select! {
                Ok(Ok(answer)) = answer => drop(reply.send(answer.rtt.saturating_sub(idle.unwrap_or(answer.rtt)))),
                () = reply.closed() => {}
            }
        });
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
                records: row.records,
            });
            let without_library =
                table.iter().filter(|(_, row)| row.library.is_none()).map(|(_, row)| row.peer).collect();
            let label = self.mesh.config().label.as_ref().map(ToString::to_string);
            let me = self.mesh.me();
            let tags = table.row(&me).map(|row| row.tags.clone()).unwrap_or_default();
            let own = Names { label, tags, site: table.site(&me).map(str::to_owned), ..Names::default() };
            let forgotten = self.mesh.forgotten().iter().map(|verdict| verdict.peer).collect();
            Rows { revision, rows: rows.collect(), without_library, forgotten, own }
        })
    }

    pub(in crate::core) fn on_library_stream(&self, peer: PeerId, stream: Stream) {
        let Some(link) = self.links.get(&peer) else {
            logging::debug!(%peer, "refused a stream of the library");
            return;
        };
        self.subsystems.library.accept(IncomingStream { peer, stream, activity: Arc::clone(&link.activity) });
    }
}
