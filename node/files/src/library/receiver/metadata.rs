//! The attributes of a package's files (modification times and restricted permissions): requests them from peers, and
//! answers such requests.

use std::{sync::Arc, time::Duration};

use banyan_gossip::{PeerId, unstable::sort};
use banyan_library::{
    attributes::Attributes,
    author::Author,
    manifest::{MANIFEST_BYTES_MAX, Manifest, PackageId},
    unstable::Question,
};
use tokio::time::timeout;

use super::{Job, LibraryError, Shared, held::Held, lock, root::Content};

/// Timeout for one peer to send the attributes. The author has to read them from its disk first.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of attempts; the peers are tried in turn.
const ATTEMPTS_MAX: usize = 3;

impl Shared {
    /// The attributes of `package`, in a size that every version takes unless `is_exact`. `None` if they are unknown.
    pub(super) async fn attributes_blob(&self, package: PackageId, is_exact: bool) -> Option<Vec<u8>> {
        let held = self.sent_or_held(package)?;
        let manifest = Arc::clone(held.manifest());
        let encoded = move |it: &Attributes| if is_exact { it.encode() } else { it.encode_for_any(&manifest) };
        let encode = move || match &held {
            Held::Complete { root, folder, local, .. } => match &local.content {
                Content::Made(manifest, known, _) => {
                    let read = || Attributes::read(root.library.store(), folder, manifest).ok().map(|it| it.encode());
                    known.get_or_init(read).clone()
                }
                _ => Some(encoded(&local.receipt()?.attributes.clone()?.into_second_hand())),
            },
            Held::Partial(partial) => Some(encoded(&partial.attributes.clone()?.into_second_hand())),
            Held::Sent(parcel) => Some(encoded(&parcel.attributes)),
        };
        self.spawn_blocking(encode).await.ok()?.filter(|bytes| bytes.len() <= MANIFEST_BYTES_MAX)
    }

    /// The running sending of `package`, whose terms are the newest, or else this node's copy.
    fn sent_or_held(&self, package: PackageId) -> Option<Held> {
        let parcel = lock(&self.state).sendings.get(&package).map(|sending| Arc::clone(&sending.parcel));
        parcel.map(Held::Sent).or_else(|| self.held(package))
    }

    /// Requests from `peers` the metadata that the manifest lacks: the package's authors and its attributes.
    pub(super) async fn fetch_metadata(
        self: &Arc<Self>,
        job: &Job,
        manifest: &Arc<Manifest>,
        peers: &[PeerId],
    ) -> Result<(Vec<Author>, Option<Attributes>), LibraryError> {
        let ask = async {
            let (authors, mut informed) = self.ask_authors(job.package, peers).await;
            // Ask authors first, since they have the latest attributes.
            sort::by_key(&mut informed, |peer| !authors.iter().any(|author| author.peer == *peer));
            for (attempt, peer) in (1..=ATTEMPTS_MAX).zip(informed.into_iter().cycle()) {
                // An older node that pushes a sending on knows only the other request.
                let is_pushed = job.is_sending() && job.pusher() == Some(peer);
                let is_exact = is_pushed && attempt < ATTEMPTS_MAX;
                let question =
                    if is_exact { Question::ExactAttributes(job.package) } else { Question::Attributes(job.package) };
                let asked = timeout(TIMEOUT, self.question(peer, question));
                let (Ok(Some(Ok(bytes))), manifest) = (asked.await, Arc::clone(manifest)) else { continue };
                if let Ok(Some(attributes)) = self.spawn_blocking(move || Attributes::decode(&bytes, &manifest)).await {
                    if !is_pushed {
                        return (authors, Some(attributes.into_second_hand()));
                    }
                    if let Some(attributes) = self.with_wishes(peer, job.package, attributes.into_pushed()).await {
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
            () = self.stop.cancelled() => Err(LibraryError::Unavailable),
        }
    }
}
