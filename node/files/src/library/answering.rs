//! Answers the [questions](Question) of peers.

use banyan_gossip::PeerId;
use banyan_library::{unstable::Question, wire::Answer};
use tokio::sync::mpsc;

use super::{Shared, follows::send_blob};

impl Shared {
    /// Answers the request `id` of `peer` by the first of its `readings` that this node knows and may tell, or else by `Gone`.
    pub(super) async fn answer(
        &self,
        peer: &PeerId,
        id: u64,
        readings: Vec<Question>,
        answers: &mpsc::Sender<Vec<u8>>,
    ) {
        for question in readings {
            if let Some(bytes) = self.answer_to(peer, question).await {
                return send_blob(id, &bytes, answers).await;
            }
        }
        let mut out = Vec::new();
        Answer::Gone(id).put(&mut out);
        // A failed send means that the stream has ended.
        let _ = answers.send(out).await;
    }

    async fn answer_to(&self, peer: &PeerId, question: Question) -> Option<Vec<u8>> {
        match question {
            Question::Catalog(digest) => self.own_catalog(digest),
            Question::KnowsLinks if cfg!(unix) => Some(Vec::new()),
            Question::KnowsLinks => None,
            Question::KnowsQuestions | Question::KnowsMirrors => Some(Vec::new()),
            Question::Manifest(package) => {
                let held = self.held(package)?;
                self.spawn_blocking(move || held.manifest().encode()).await.ok()
            }
            Question::Authors(package) => self.authors_blob(package),
            Question::Anchors(package) => self.anchors_blob(package).await,
            Question::Attributes(package) => self.attributes_blob(package, false).await,
            Question::ExactAttributes(package) => self.attributes_blob(package, true).await,
            Question::Wishes(package) => self.wishes_blob(peer, package),
            Question::Sendings => self.summaries_blob(peer),
            Question::Place(_) | Question::Remark(_) | Question::Outcome(_) if !self.accept.permits(peer) => None,
            Question::Place(package) => self.place_blob(package),
            Question::Remark(package) => self.remark_blob(package),
            Question::Outcome(package) => self.outcome_blob(package),
        }
    }
}
