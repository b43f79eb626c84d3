//! Passes the requests of peers to the part of the library that they concern.

use banyan_gossip::PeerId;
use banyan_library::{Platform, Question, cbor, wire::Offer};
use futures::future::BoxFuture;

use super::{
    Library,
    exchange::{Handler, PushReceiver},
};

impl Handler for Library {
    fn answer(&self, peer: PeerId, question: Question) -> BoxFuture<'_, Option<Vec<u8>>> {
        let Self { packages, records, receiver, .. } = self;
        Box::pin(async move {
            match question {
                Question::Catalog(digest) => packages.own_catalog(digest),
                Question::Platform => Some(cbor::encode(&Platform { holds_links: cfg!(unix) })),
                Question::Manifest(package) => {
                    let held = packages.held(package)?;
                    self.cx.spawn_blocking(move || held.manifest().encode()).await.ok()
                }
                Question::Authors(package) => packages.authors_blob(package),
                Question::Anchors(package) => packages.anchors_blob(package).await,
                Question::Attributes(package) => packages.attributes_blob(package).await,
                Question::TransferOptions(package) => receiver.options_blob(&peer, package),
                Question::Transfers => Some(receiver.summaries_blob(&peer)),
                Question::PushReport(package) if receiver.accepts(&peer) => {
                    Some(cbor::encode(&receiver.push_report(package)))
                }
                Question::PushReport(_) => None,
                Question::RecordDigests => Some(records.state().table.bucket_digests()),
                Question::Records(buckets) => Some(records.records_blob(buckets)),
                Question::TakeRecords(digest) => records.pull(peer, digest).await.map(|()| Vec::new()),
                Question::Reports(digest) => {
                    records.pull(peer, digest).await?;
                    receiver.reports_blob().await
                }
                Question::Description(id) => Some(cbor::encode(&receiver.description(&peer, id).await?)),
            }
        })
    }

    fn receive(&self, peer: PeerId, offer: Offer) -> Box<dyn PushReceiver> {
        Box::new(self.receiver.accept_push(peer, offer))
    }
}
