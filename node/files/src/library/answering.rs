//! Answers the [questions](Question) of peers.

use banyan_gossip::PeerId;
use banyan_library::{unstable::Question, wire::Ask};

use super::Shared;

impl Shared {
    /// The answer to the question that `peer` has put in `ask`. `None` if this node does not know it, or must not tell it.
    pub(super) async fn answer(&self, peer: &PeerId, ask: &Ask) -> Option<Vec<u8>> {
        for question in Question::readings(ask) {
            if let Some(bytes) = self.answer_to(peer, question).await {
                return Some(bytes);
            }
        }
        None
    }

    async fn answer_to(&self, peer: &PeerId, question: Question) -> Option<Vec<u8>> {
        match question {
            Question::Catalog(digest) => self.own_catalog(digest),
            Question::KnowsLinks if cfg!(unix) => Some(Vec::new()),
            Question::KnowsLinks => None,
            Question::KnowsMirrors => Some(Vec::new()),
            Question::Manifest(package) => {
                let held = self.held(package)?;
                self.spawn_blocking(move || held.manifest().encode()).await.ok()
            }
            Question::Authors(package) => self.authors_blob(package),
            Question::Anchors(package) => self.anchors_blob(package).await,
            Question::Attributes(package) => self.attributes_blob(package, false).await,
            Question::ExactAttributes(package) => self.attributes_blob(package, true).await,
            Question::Wishes(package) => self.wishes_blob(package),
            Question::Place(_) | Question::Remark(_) | Question::Outcome(_) if !self.accept.permits(peer) => None,
            Question::Place(package) => self.place_blob(package),
            Question::Remark(package) => self.remark_blob(package),
            Question::Outcome(package) => self.outcome_blob(package),
        }
    }
}
