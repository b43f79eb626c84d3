//! Fetches a package's manifest with hedged requests: further peers are asked after a delay, so that a silent peer does
//! not stall the job.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    FOLLOWED, Query, Swarm,
    manifest::{Manifest, PackageId},
};
use banyan_system::logging;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::Exchange;
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
};

/// Timeout for fetching a manifest from one peer.
const TIMEOUT: Duration = Duration::from_secs(60);
/// If no manifest has arrived after this time, one more peer is asked in parallel.
const NEXT_PEER_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of concurrent requests; each response takes up to
/// [`MANIFEST_BYTES_MAX`](banyan_library::manifest::MANIFEST_BYTES_MAX) of memory.
const PARALLEL_REQUESTS_MAX: usize = 4;
/// Delay before a retry, after no peer has supplied the manifest.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One peer's response to a manifest request. `None` if the peer lacks the manifest or is unreachable;
/// an error if the response is invalid.
type Answer = Result<Option<Arc<Manifest>>, String>;

impl Exchange {
    /// The peers known to have all or part of the job's package, including the peers involved in its push.
    pub(crate) fn holders(&self, job: &Job) -> BTreeSet<PeerId> {
        let Swarm { seeders, fetchers: mut holders } = self.packages.swarm(job.package);
        holders.extend(&seeders);
        job.note_holders(seeders);
        if let Some(pushed) = &job.pushed {
            holders.insert(pushed.by);
            holders.extend(&pushed.peers);
        }
        holders.extend(job.offered_by());
        holders.remove(&self.cx.me);
        holders
    }

    /// Fails if the former holders have replaced the job's package with another. Waiting for a source is then pointless.
    pub(super) fn check_unchanged(&self, job: &Job) -> Result<(), LibraryError> {
        let Some(peer) = self.packages.replaced(job.package, &job.name, &job.past_holders()) else { return Ok(()) };
        let who = self.packages.name_of(&peer);
        Err(LibraryError::Changed(format!("{who} has changed {} meanwhile", job.name)))
    }

    /// Fetches the manifest of the job's package. Also returns the peers that sent an invalid or wrong manifest.
    pub(crate) async fn fetch_manifest(
        self: &Arc<Self>,
        job: &Job,
    ) -> Result<(Arc<Manifest>, BTreeSet<PeerId>), LibraryError> {
        let mut bad_sources = BTreeSet::new();
        loop {
            let mut holders: Vec<PeerId> = self.holders(job).difference(&bad_sources).copied().collect();
            if holders.is_empty() {
                self.check_unchanged(job)?;
            }
            fastrand::shuffle(&mut holders);
            // Few targets of a push have the manifest yet, and asking them all would link each to every other.
            if let Some(pushed) = &job.pushed {
                let is_followed = |peer: &PeerId| pushed.peers.iter().take(FOLLOWED).any(|other| other == peer);
                sort::by_key(&mut holders, |peer| (!is_followed(peer), *peer != pushed.by));
            }
            let ask = async {
                let found = self.manifest_of_any(holders, job.package, &mut bad_sources).await;
                if found.is_none() {
                    job.set_waiting(Phase::Manifest);
                    sleep(RETRY_DELAY).await;
                }
                found
            };
            tokio::select! {
                found = ask => if let Some(manifest) = found { return Ok((manifest, bad_sources)) },
                error = job.interrupted() => return Err(error),
            }
        }
    }

    pub(crate) async fn manifest_of_any(
        self: &Arc<Self>,
        holders: Vec<PeerId>,
        package: PackageId,
        bad_sources: &mut BTreeSet<PeerId>,
    ) -> Option<Arc<Manifest>> {
        let mut holders = holders.into_iter();
        let mut asked = FuturesUnordered::new();
        loop {
            asked.extend(holders.next().map(|peer| self.manifest_of(peer, package)));
            let answer = tokio::select! {
                answer = asked.next() => answer,
                () = sleep(NEXT_PEER_DELAY), if asked.len() < PARALLEL_REQUESTS_MAX && holders.len() > 0 => continue,
            };
            match answer? {
                (_, Ok(Some(manifest))) => return Some(manifest),
                (_, Ok(None)) => {}
                (peer, Err(reason)) => {
                    logging::warn!(%peer, reason, "a source sent an invalid manifest");
                    #[cfg(feature = "fault-injection")]
                    self.cx.hooks.has_seen_wrong_manifest.store(true, std::sync::atomic::Ordering::Relaxed);
                    bad_sources.insert(peer);
                }
            }
        }
    }

    async fn manifest_of(self: &Arc<Self>, peer: PeerId, package: PackageId) -> (PeerId, Answer) {
        let answer = match timeout(TIMEOUT, self.query(peer, Query::Manifest(package))).await {
            Ok(Some(Ok(bytes))) => match self.cx.spawn_blocking(move || Manifest::decode(&bytes)).await {
                Ok(Ok(manifest)) if manifest.id() == package => Ok(Some(Arc::new(manifest))),
                Ok(Ok(_)) => Err("it is the manifest of another package".to_owned()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            },
            Ok(Some(Err(error))) => Err(error.to_string()),
            Ok(None) | Err(_) => Ok(None),
        };
        (peer, answer)
    }
}
