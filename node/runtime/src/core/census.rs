//! Delays the reply to a status query until a census is complete. In a large mesh, the peer table alone does not show
//! every node's position in the trees.

use std::time::Instant;

use banyan_proto::mesh::{Query, select};
use tokio::sync::oneshot;

use super::Core;

/// The subject of a status query, which the census collects information about.
#[derive(Debug)]
pub(crate) enum Subject {
    Query(Query),
    /// The name of a track or a peer, as the user passed it to `why`.
    Name(String),
}

impl Core {
    /// Starts a census about `subject`, and signals `reply` when the census is complete.
    pub(super) fn take_census(&mut self, subject: Subject, reply: oneshot::Sender<()>) {
        let query = match subject {
            Subject::Query(query) => Some(query),
            Subject::Name(text) => self.query_of(&text),
        };
        match query {
            Some(query) => {
                self.mesh.take_census(Instant::now(), &query);
                self.pending_censuses.push((query, reply));
            }
            None => drop(reply.send(())),
        }
    }

    fn query_of(&self, text: &str) -> Option<Query> {
        let track = |name: &str| name.parse().ok().map(Query::Track);
        let peer = |name: &str| select::peer(&self.mesh, name).ok().map(Query::Peer);
        match text.split_once(':') {
            Some(("track", name)) => track(name),
            Some(("peer", name)) => peer(name),
            _ => peer(text).or_else(|| track(text)),
        }
    }

    pub(super) fn reply_to_finished_censuses(&mut self) {
        for (_, reply) in self.pending_censuses.extract_if(.., |(query, _)| !self.mesh.is_counting(query)) {
            // An error means that the caller has gone.
            let _ = reply.send(());
        }
    }
}
