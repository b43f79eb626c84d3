//! Views that wait for a census: in a large mesh the table does not hold everybody's places.

use std::time::Instant;

use tokio::sync::oneshot;

use super::Core;
use crate::mesh::{select, unstable::Question};

/// The subject of a view.
#[derive(Debug)]
pub(crate) enum Subject {
    Question(Question),
    /// A track or a peer, as a person names it to `why`.
    Name(String),
}

impl Core {
    /// Answers `reply` as soon as the node knows all about `subject`.
    pub(super) fn take_census(&mut self, subject: Subject, reply: oneshot::Sender<()>) {
        let question = match subject {
            Subject::Question(question) => Some(question),
            Subject::Name(text) => self.question_of(&text),
        };
        match question {
            Some(question) => {
                self.mesh.take_census(Instant::now(), &question);
                self.counting.push((question, reply));
            }
            None => drop(reply.send(())),
        }
    }

    fn question_of(&self, text: &str) -> Option<Question> {
        let track = |name: &str| name.parse().ok().map(Question::Track);
        let peer = |name: &str| select::peer(&self.mesh, name).ok().map(Question::Peer);
        match text.split_once(':') {
            Some(("track", name)) => track(name),
            Some(("peer", name)) => peer(name),
            _ => peer(text).or_else(|| track(text)),
        }
    }

    pub(super) fn answer_counted(&mut self) {
        for (_, reply) in self.counting.extract_if(.., |(question, _)| !self.mesh.is_counting(question)) {
            // An error means that the caller has gone.
            let _ = reply.send(());
        }
    }
}
