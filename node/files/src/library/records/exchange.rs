//! Anti-entropy for the transfer records, the replicated table of which files belong on which nodes. Each node advertises the
//! digest of its table in its row (its entry in the gossiped peer table), and fetches the records of one peer for each other
//! digest that it sees. So nodes with equal tables exchange nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{Buckets, Query, cbor};
use banyan_system::lock;
use futures::future::join_all;
use serde_bytes::{ByteBuf, Bytes};
use tokio::time::{sleep, timeout};

use super::Records;
use crate::library::port::{LibraryRequest, Rows};

/// The interval between checks of the digests that peers advertise.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for a peer to tell the digests of its buckets.
const DIGESTS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command waits for records to be exchanged. The exchange in the background makes up for the rest.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers that a command exchanges records with. Each needs a link.
const PEERS_MAX: usize = 16;
/// A node that has met no peer with records for this long after its start relies on its own.
const ALONE_AFTER: Duration = Duration::from_secs(10);

/// What this node knows of the peers' tables.
#[derive(Debug, Default)]
pub(super) struct Compared {
    /// The digests of the advertised tables that this node has merged, or has had itself.
    merged: BTreeSet<u64>,
    /// Whether it has had all the records that its peers advertised, at some time since it started.
    has_caught_up: bool,
}

impl Records {
    /// Keeps the digest in this node's row up to date.
    pub(crate) async fn advertise(self: Arc<Self>) {
        let mut changes = self.subscribe();
        loop {
            let digest = changes.borrow_and_update().table.digest();
            self.cx.port.send(LibraryRequest::Records(digest)).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Fetches the records that peers have and this node lacks, from one peer at a time.
    pub(crate) async fn follow_peers(self: Arc<Self>) {
        let (mut revision, mut advertised) = (None, BTreeMap::new());
        loop {
            if let Some(rows) = self.cx.port.rows(revision).await {
                (revision, advertised) = (Some(rows.revision), by_digest(&rows));
            }
            if let Some((digest, peer)) = fastrand::choice(self.unmerged(&advertised)) {
                self.pull(peer, digest).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches what the peers advertise now, so that a command acts on what the mesh knows.
    pub(crate) async fn catch_up(self: &Arc<Self>) {
        self.cx.activate();
        let Some(rows) = self.cx.port.rows(None).await else { return };
        let advertised = by_digest(&rows);
        let pulls =
            self.unmerged(&advertised).into_iter().take(PEERS_MAX).map(|(digest, peer)| self.pull(peer, digest));
        let _ = timeout(COMMAND_TIMEOUT, join_all(pulls)).await;
        self.unmerged(&advertised);
    }

    /// Whether the records have been compared with the peers' since the node started, or there was no peer to ask.
    pub(crate) fn is_current(&self) -> bool {
        lock(&self.compared).has_caught_up || self.started.elapsed() > ALONE_AFTER
    }

    /// Lets some peers fetch this node's records now, since the node may be switched off as soon as a command has ended.
    /// The `preferred` peers come first.
    pub(crate) async fn hand_over(self: &Arc<Self>, preferred: &[PeerId]) {
        let Some(Rows { mut rows, .. }) = self.cx.port.rows(None).await else { return };
        rows.retain(|row| row.records.is_some());
        if rows.iter().any(|row| preferred.contains(&row.peer)) {
            rows.retain(|row| preferred.contains(&row.peer));
        }
        let query = Query::TakeRecords(self.state().table.digest());
        let asked = rows.iter().take(PEERS_MAX).map(|row| self.exchange.query(row.peer, query));
        let _ = timeout(COMMAND_TIMEOUT, join_all(asked)).await;
    }

    /// Merges the table of `peer`, which has `digest`, unless that was done before. `None` if that fails.
    pub(crate) async fn pull(self: &Arc<Self>, peer: PeerId, digest: u64) -> Option<()> {
        if digest != self.state().table.digest() && !lock(&self.compared).merged.contains(&digest) {
            let asked = timeout(DIGESTS_TIMEOUT, self.exchange.query(peer, Query::RecordDigests));
            let theirs = asked.await.ok()??.ok()?;
            let buckets = self.state().table.differing(&theirs);
            if !buckets.is_empty() {
                let records: Vec<ByteBuf> = self.exchange.ask(peer, Query::Records(buckets)).await?;
                // A node whose disk is full has the records all the same.
                let _ = self.merge(records.into_iter().map(ByteBuf::into_vec).collect()).await;
            }
            lock(&self.compared).merged.insert(digest);
        }
        Some(())
    }

    /// The answer to [`Query::Records`].
    pub(crate) fn records_blob(&self, buckets: Buckets) -> Vec<u8> {
        let state = self.state();
        let records: Vec<&Bytes> = state.table.in_buckets(buckets).map(|record| Bytes::new(record.bytes())).collect();
        cbor::encode(&records)
    }

    /// The `advertised` digests that this node has not merged, each with one of its peers.
    fn unmerged(&self, advertised: &BTreeMap<u64, Vec<PeerId>>) -> Vec<(u64, PeerId)> {
        let own = self.state().table.digest();
        let Compared { merged, has_caught_up } = &mut *lock(&self.compared);
        merged.retain(|digest| advertised.contains_key(digest));
        // An empty table has no news.
        merged.extend([own, 0]);
        let news = advertised.iter().filter(|(digest, _)| !merged.contains(digest));
        let news: Vec<_> = news.filter_map(|(digest, peers)| Some((*digest, *fastrand::choice(peers)?))).collect();
        *has_caught_up |= news.is_empty() && !advertised.is_empty();
        news
    }
}

/// The live peers that keep records, by the digests of their tables.
fn by_digest(rows: &Rows) -> BTreeMap<u64, Vec<PeerId>> {
    let mut advertised: BTreeMap<u64, Vec<PeerId>> = BTreeMap::new();
    for row in &rows.rows {
        if let Some(digest) = row.records {
            advertised.entry(digest).or_default().push(row.peer);
        }
    }
    advertised
}
