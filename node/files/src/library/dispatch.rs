//! Dispatches the requests of peers to the part of the library that they concern.

use banyan_gossip::PeerId;
use banyan_library::{Platform, Query, cbor, wire::Offer};
use futures::future::BoxFuture;

use super::{
    Library,
    exchange::{Handler, PushReceiver},
};

impl Handler for Library {
    fn answer(&self, peer: PeerId, query: Query) -> BoxFuture<'_, Option<Vec<u8>>> {
        let Self { packages, records, receiver, .. } = self;
        Box::pin(async move {
            match query {
                Query::Catalog(digest) => packages.own_catalog(digest),
                Query::Platform => Some(cbor::encode(&Platform { holds_links: cfg!(unix) })),
                Query::Manifest(package) => {
                    let held = packages.held(package)?;
                    self.cx.spawn_blocking(move || held.manifest().encode()).await.ok()
                }
                Query::Authors(package) => packages.authors_blob(package),
                Query::Anchors(package) => packages.anchors_blob(package).await,
                Query::Attributes(package) => packages.attributes_blob(package).await,
                Query::TransferOptions(package) => receiver.options_blob(&peer, package),
                Query::Transfers => Some(receiver.summaries_blob(&peer)),
                Query::PushReport(package) if receiver.accepts(&peer) => {
                    Some(cbor::encode(&receiver.push_report(package)))
                }
                Query::PushReport(_) => None,
                Query::RecordDigests => Some(records.state().table.bucket_digests()),
                Query::Records(buckets) => Some(records.records_blob(buckets)),
                Query::TakeRecords(digest) => records.pull(peer, digest).await.map(|()| Vec::new()),
                Query::Reports(digest) => {
                    records.pull(peer, digest).await?;
                    receiver.reports_blob().await
                }
                Query::Description(id) => Some(cbor::encode(&receiver.description(&peer, id).await?)),
            }
        })
    }

    fn receive(&self, peer: PeerId, offer: Offer) -> Box<dyn PushReceiver> {
        Box::new(self.receiver.accept_push(peer, offer))
    }
}
