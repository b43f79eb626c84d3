//! Fetches a package's manifest with hedged requests: further peers are asked after a delay, so that a silent peer does
//! not stall the job.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    Query, Swarm,
    manifest::{Manifest, PackageId},
};
use banyan_system::logging;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;

use super::{Exchange, queries::Shortcuts};
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
};

/// If no peer has answered after this time, one more peer is asked in parallel.
const NEXT_PEER_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of concurrent requests.
const PARALLEL_REQUESTS_MAX: usize = 4;
/// Delay before a retry, after no peer has supplied the manifest.
const RETRY_DELAY: Duration = Duration::from_secs(1);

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
        let mut shortcuts = self.shortcuts(job, |local| Some(local.manifest()?.encode())).await;
        loop {
            let mut holders: Vec<PeerId> = self.holders(job).difference(&bad_sources).copied().collect();
            if holders.is_empty() {
                self.check_unchanged(job)?;
            }
            fastrand::shuffle(&mut holders);
            // Few targets of a push have the manifest yet, and asking them all would link each to every other.
            if let Some(pushed) = &job.pushed {
                sort::by_key(&mut holders, |peer| *peer != pushed.by);
            }
            let ask = async {
                let found = self.manifest_of_any(holders, job.package, &mut shortcuts, &mut bad_sources).await;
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

    /// The manifest of `package` from the first of `holders` that has it. Adds those with a wrong one to `bad_sources`.
    pub(crate) async fn manifest_of_any(
        self: &Arc<Self>,
        holders: Vec<PeerId>,
        package: PackageId,
        shortcuts: &mut Shortcuts,
        bad_sources: &mut BTreeSet<PeerId>,
    ) -> Option<Arc<Manifest>> {
        let (mut holders, mut asked, query) = (holders.into_iter(), FuturesUnordered::new(), Query::Manifest(package));
        let ask = |peer| async move { (peer, self.request(peer, query).await) };
        loop {
            asked.extend(holders.next().map(ask));
            let (peer, answer) = tokio::select! {
                answer = asked.next() => answer?,
                () = sleep(NEXT_PEER_DELAY), if asked.len() < PARALLEL_REQUESTS_MAX && holders.len() > 0 => continue,
            };
            let Some(answer) = answer else { continue };
            let Some(parts) = self.resolve((peer, query), answer, shortcuts).await else { continue };
            let decode = move || Ok(parts.map(|parts| Manifest::decode_parts(&parts)));
            let reason = match self.cx.blocking(decode).await.ok()? {
                Ok(Ok(manifest)) if manifest.id() == package => return Some(Arc::new(manifest)),
                Ok(Ok(_)) => "it is the manifest of another package".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            logging::warn!(%peer, reason, "a source sent an invalid manifest");
            #[cfg(feature = "fault-injection")]
            self.cx.hooks.has_seen_wrong_manifest.store(true, std::sync::atomic::Ordering::Relaxed);
            bad_sources.insert(peer);
        }
    }
}
