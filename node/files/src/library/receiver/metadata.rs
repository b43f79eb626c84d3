//! Asks peers for what a package's manifest lacks: its authors, and the attributes of its files (modification times and
//! restricted permissions).

use std::{sync::Arc, time::Duration};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    Query,
    attributes::Attributes,
    author::{self, AUTHORS_MAX, Author},
    manifest::{Manifest, PackageId},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

use super::Receiver;
use crate::library::{error::LibraryError, jobs::Job, packages::Local};

/// Maximum number of attempts; the peers are tried in turn.
const ATTEMPTS_MAX: usize = 3;
/// Timeout for asking peers for the authors of a package.
const AUTHORS_TIMEOUT: Duration = Duration::from_secs(5);
/// After the first response that names an author, the other peers have this long to respond.
const AUTHORS_GRACE: Duration = Duration::from_millis(300);

impl Receiver {
    /// Asks the first `AUTHORS_MAX` of `peers` for the authors of `package`. Returns the authors, and the peers that
    /// named any.
    pub(super) async fn ask_authors(
        self: &Arc<Self>,
        package: PackageId,
        peers: &[PeerId],
    ) -> (Vec<Author>, Vec<PeerId>) {
        let ask = |peer: PeerId| async move { (peer, self.exchange.query(peer, Query::Authors(package)).await) };
        let mut asked: FuturesUnordered<_> = peers.iter().copied().take(AUTHORS_MAX).map(ask).collect();
        let (mut authors, mut informed, mut deadline) = (Vec::new(), Vec::new(), Instant::now() + AUTHORS_TIMEOUT);
        while let Ok(Some((peer, answer))) = timeout_at(deadline, asked.next()).await {
            let named = answer.and_then(Result::ok).map(|bytes| author::decode(&bytes)).unwrap_or_default();
            if !named.is_empty() {
                author::merge(&mut authors, named);
                informed.push(peer);
                deadline = deadline.min(Instant::now() + AUTHORS_GRACE);
            }
        }
        (authors, informed)
    }

    /// Requests from `peers` the metadata that the manifest lacks: the package's authors and its attributes.
    pub(super) async fn fetch_metadata(
        self: &Arc<Self>,
        job: &Job,
        manifest: &Arc<Manifest>,
        peers: &[PeerId],
    ) -> Result<(Vec<Author>, Option<Attributes>), LibraryError> {
        let ask = async {
            let earlier = |local: &Local| Some(local.receipt()?.attributes.clone()?.into_relayed().encode());
            let ((authors, mut informed), mut shortcuts) =
                tokio::join!(self.ask_authors(job.package, peers), self.exchange.shortcuts(job, earlier));
            // Ask authors first, since they have the latest attributes.
            sort::by_key(&mut informed, |peer| !authors.iter().any(|author| author.peer == *peer));
            for peer in informed.into_iter().cycle().take(ATTEMPTS_MAX) {
                let is_pushed = job.is_transfer() && job.pusher() == Some(peer);
                let asked = self.exchange.query_with(peer, Query::Attributes(job.package), &mut shortcuts);
                let (Some(Ok(bytes)), manifest) = (asked.await, Arc::clone(manifest)) else { continue };
                if let Ok(Some(attributes)) =
                    self.cx.spawn_blocking(move || Attributes::decode(&bytes, &manifest)).await
                {
                    if !is_pushed {
                        return (authors, Some(attributes.into_relayed()));
                    }
                    if let Some(attributes) = self.with_options(peer, job.package, attributes.into_pushed()).await {
                        return (authors, Some(attributes));
                    }
                }
            }
            (authors, None)
        };
        tokio::select! {
            answer = ask => Ok(answer),
            // Not an error here: the following steps see the cancellation and remove the data fetched so far.
            () = job.cancelled.cancelled() => Ok((Vec::new(), None)),
            () = self.cx.stop.cancelled() => Err(LibraryError::Unavailable),
        }
    }
}
