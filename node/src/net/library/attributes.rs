//! Dates and private modes of a package's files: asks peers for them, and answers such questions.

use std::{sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use tokio::time::timeout;

use super::{Job, LibraryError, Shared, held::Held, root::Content, source::What};
use crate::library::{
    attributes::{Attributes, request_id},
    author::Author,
    manifest::{MANIFEST_BYTES_MAX, Manifest, PackageId},
};

/// Time for one peer to send the attributes. The author reads them from the disk first.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Attempts, with one peer after the other.
const ASKED_MAX: usize = 3;

impl Shared {
    /// The answer to a request for a manifest that is one for attributes; `None`: it is not, or they are not known.
    pub(super) async fn attributes_blob(&self, request: PackageId) -> Option<Vec<u8>> {
        let held = self.held(request_id(request))?;
        let encode = move || match &held {
            Held::Complete { root, folder, local, .. } => match &local.content {
                Content::Made(manifest, encoded) => {
                    let read = || Attributes::read(root.library.store(), folder, manifest).ok().map(|it| it.encode());
                    encoded.get_or_init(read).clone()
                }
                _ => local.receipt()?.attributes.as_ref().map(Attributes::encode),
            },
            Held::Partial(partial) => partial.attributes.as_ref().map(Attributes::encode),
        };
        self.spawn_blocking(encode).await.ok()?.filter(|bytes| bytes.len() <= MANIFEST_BYTES_MAX)
    }

    /// Asks `peers` for what a manifest does not say of a job's package: its authors and its attributes.
    pub(super) async fn ask_beside_manifest(
        self: &Arc<Self>,
        job: &Job,
        manifest: &Arc<Manifest>,
        peers: &[PeerId],
    ) -> Result<(Vec<Author>, Option<Attributes>), LibraryError> {
        let ask = async {
            let (authors, mut informed) = self.ask_authors(job.package, peers).await;
            // An author has the latest ones.
            informed.sort_by_key(|peer| !authors.iter().any(|author| author.peer == *peer));
            for peer in informed.into_iter().cycle().take(ASKED_MAX) {
                let asked = timeout(TIMEOUT, self.question(peer, What::Manifest(request_id(job.package))));
                let (Ok(Some(Ok(bytes))), manifest) = (asked.await, Arc::clone(manifest)) else { continue };
                if let Ok(Some(attributes)) = self.spawn_blocking(move || Attributes::decode(&bytes, &manifest)).await {
                    return (authors, Some(attributes));
                }
            }
            (authors, None)
        };
        tokio::select! {
            answer = ask => Ok(answer),
            // What was fetched before is removed by the steps that follow.
            () = job.cancelled.cancelled() => Ok((Vec::new(), None)),
            () = self.stop.cancelled() => Err(LibraryError::Unavailable),
        }
    }
}
