//! Delays the reply to a status query until a census (a scatter-gather query to all nodes) is complete. In a large mesh,
//! the gossiped peer table alone does not show every node's position in the trees.

use std::time::Instant;

use banyan_proto::mesh::{Query, select};
use tokio::sync::oneshot;

use super::Core;

impl Core {
    /// Starts a census for `query`, if there is one, and signals `reply` when the census is complete.
    pub(crate) fn take_census(&mut self, query: Option<Query>, reply: oneshot::Sender<()>) {
        match query {
            Some(query) => {
                self.mesh.take_census(Instant::now(), &query);
                self.pending_censuses.push((query, reply));
            }
            None => drop(reply.send(())),
        }
    }

    /// The query about the track or peer that a user has named, as for `why`.
    pub(crate) fn query_of(&self, text: &str) -> Option<Query> {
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
