//! The task that keeps the catalogs (each node's list of packages) in sync. A node advertises its catalog's digest in its row
//! (its entry in the gossiped peer table), and fetches each catalog whose digest it has not seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::Query;
use banyan_proto::views::Event;
use banyan_system::logging;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};

use super::Exchange;
use crate::library::{packages::PeerCatalogs, port::LibraryRequest};

/// The interval between checks of the catalogs that peers advertise.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent catalog fetches.
const FETCHES_MAX: usize = 8;
/// Timeout for fetching a catalog from one peer.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before a further peer is asked for the same catalog. An answer may queue behind pieces in a full link, and until the
/// catalog is here, a download does not know its neighbours.
const CATALOG_HEDGE: Duration = Duration::from_millis(500);
/// Delay before a failed catalog fetch is retried.
const CATALOG_RETRY: Duration = Duration::from_secs(2);

impl Exchange {
    /// Keeps `catalogs` and this node's row up to date, and tells the node's user of changes.
    pub(crate) async fn follow_catalogs(self: Arc<Self>, catalogs: watch::Sender<PeerCatalogs>) {
        let mut tick = interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (done, mut fetched) = mpsc::channel::<([u8; 32], bool)>(FETCHES_MAX);
        let (mut revision, mut fetching) = (None, BTreeSet::new());
        let mut failed: BTreeMap<[u8; 32], Instant> = BTreeMap::new();
        // The change count of this node's inventory at the last event. `None` after a change at a peer.
        let mut reported = Some(0);
        loop {
            tokio::select! {
                _ = tick.tick() => self.report_changes(&mut reported),
                () = self.packages.digest_changed.notified() => {
                    self.cx.port.send(LibraryRequest::Offer(self.packages.digest())).await;
                }
                Some((digest, is_taken)) = fetched.recv() => {
                    fetching.remove(&digest);
                    if is_taken {
                        reported = None;
                    } else {
                        failed.insert(digest, Instant::now());
                    }
                }
            }
            let served = self.sessions.take_served();
            if !served.is_empty() {
                self.cx.port.send(LibraryRequest::Served(served)).await;
            }
            if let Some(rows) = self.cx.port.rows(revision).await {
                revision = Some(rows.revision);
                // A catalog that another peer has too is taken without a fetch.
                if catalogs.send_if_modified(|catalogs| catalogs.handle_rows(rows)) {
                    reported = None;
                }
            }
            failed.retain(|_, at| at.elapsed() < CATALOG_RETRY);
            let wanted = catalogs.borrow().merged.wanted();
            for (digest, mut peers) in wanted {
                if fetching.len() >= FETCHES_MAX {
                    break;
                }
                if failed.contains_key(&digest) || !fetching.insert(digest) {
                    continue;
                }
                fastrand::shuffle(&mut peers);
                let (exchange, catalogs, done) = (Arc::clone(&self), catalogs.clone(), done.clone());
                self.cx.spawn(async move {
                    let fetch = exchange.fetch_catalog(digest, &peers, &catalogs);
                    if let Some(is_taken) = exchange.cx.stop.run_until_cancelled(fetch).await {
                        let _ = done.send((digest, is_taken)).await;
                    }
                });
            }
        }
    }

    /// Emits a `LibraryChanged` event, unless the present state has been `reported`.
    fn report_changes(&self, reported: &mut Option<u64>) {
        let inventory = self.packages.inventory();
        if reported.replace(inventory.changes) != Some(inventory.changes) {
            let titles = self.packages.merged_titles(&inventory.own);
            let packages = titles.iter().map(|title| title.versions.len() as u64).sum();
            self.cx.port.emit(Event::LibraryChanged { packages });
        }
    }

    /// Gets the catalog with `digest` from the first of `peers` that answers. Nodes that begin a download together often have
    /// equal catalogs, so this node's own may do.
    async fn fetch_catalog(
        self: &Arc<Self>,
        digest: [u8; 32],
        peers: &[PeerId],
        catalogs: &watch::Sender<PeerCatalogs>,
    ) -> bool {
        let ask = |(turn, peer): (u32, PeerId)| async move {
            sleep(CATALOG_HEDGE * turn).await;
            if let Some(own) = self.packages.own_catalog(digest) {
                return Some((self.cx.me, own));
            }
            Some((peer, timeout(CATALOG_TIMEOUT, self.query(peer, Query::Catalog(digest))).await.ok()??.ok()?))
        };
        let mut answers: FuturesUnordered<_> = (0..3).zip(peers.iter().copied()).map(ask).collect();
        while let Some(answer) = answers.next().await {
            let Some((peer, bytes)) = answer else { continue };
            let mut taken = Ok(());
            catalogs.send_modify(|catalogs| taken = catalogs.merged.handle_catalog(&bytes));
            match taken {
                Ok(()) => return true,
                Err(error) => logging::debug!(%peer, %error, "refused a catalog"),
            }
        }
        false
    }
}
