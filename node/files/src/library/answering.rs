//! Passes the requests of peers to the part of the library that they concern.

use banyan_gossip::PeerId;
use banyan_library::{Question, wire::Offer};
use futures::future::BoxFuture;

use super::{
    Library,
    transfer::{Handler, PushReceiver},
};

impl Handler for Library {
    fn answer(&self, peer: PeerId, question: Question) -> BoxFuture<'_, Option<Vec<u8>>> {
        let Self { packages, records, receiver, .. } = self;
        Box::pin(async move {
            match question {
                Question::Catalog(digest) => packages.own_catalog(digest),
                Question::KnowsLinks if cfg!(unix) => Some(Vec::new()),
                Question::KnowsLinks => None,
                Question::KnowsQuestions | Question::KnowsMirrors | Question::KnowsExact | Question::KnowsRecords => {
                    Some(Vec::new())
                }
                Question::Manifest(package) => {
                    let held = packages.held(package)?;
                    self.cx.spawn_blocking(move || held.manifest().encode()).await.ok()
                }
                Question::Authors(package) => packages.authors_blob(package),
                Question::Anchors(package) => packages.anchors_blob(package).await,
                Question::Attributes(package) => packages.attributes_blob(package, false).await,
                Question::ExactAttributes(package) => packages.attributes_blob(package, true).await,
                Question::Wishes(package) => receiver.wishes_blob(&peer, package),
                Question::Sendings => receiver.summaries_blob(&peer),
                Question::Place(_) | Question::Remark(_) | Question::Outcome(_) if !receiver.accepts(&peer) => None,
                Question::Place(package) => receiver.place_blob(package),
                Question::Remark(package) => receiver.remark_blob(package),
                Question::Outcome(package) => receiver.outcome_blob(package),
                Question::RecordDigests => Some(records.state().table.bucket_digests()),
                Question::Records(buckets) => records.records_blob(buckets),
                Question::TakeRecords(digest) => records.pull(peer, digest).await.map(|()| Vec::new()),
                Question::Reports(digest) => {
                    records.pull(peer, digest).await?;
                    receiver.reports_blob().await
                }
                Question::Description(id) => receiver.description_blob(&peer, id).await,
            }
        })
    }

    fn receive(&self, peer: PeerId, offer: Offer) -> Box<dyn PushReceiver> {
        Box::new(self.receiver.accept_push(peer, offer))
    }
}
