//! Loans of striped tracks. A *loan* is a stream on which a node (the borrower) fetches stripes from an ancestor (the
//! lender).

use std::sync::Arc;

use banyan_gossip::{PeerId, TrackName};

use super::super::Core;
use crate::{
    net::{data::lend::lend, host::Stream},
    relay::{Mode, Opening},
};

/// Maximum number of loans that this node serves on a track: in total, and to one peer. Loans go to the two children of a
/// fork, and to other peers while the tree changes. A peer has two loans while it moves.
const LOANS_MAX: usize = 8;
const LOANS_OF_PEER_MAX: usize = 2;

impl Core {
    /// Starts lending stripes to `peer` on `stream`, if the peer is allowed to borrow and the limits permit.
    pub(super) fn on_loan_opening(&mut self, peer: PeerId, stream: Stream, opening: &Opening) {
        let track = opening.track.clone();
        let is_striped = self.mesh.tree(&track).is_some_and(|tree| tree.load().stripes.is_some());
        let Some(local) = self.tracks.get_mut(&track).filter(|_| is_striped && self.mesh.may_borrow(&track, &peer))
        else {
            return;
        };
        let line = local.shared.line().filter(|line| line.epoch == opening.epoch);
        let Some(line) = line.filter(|_| has_room(&local.borrowers, peer)) else { return };
        let yields = (line.lock().mode() == Mode::Reliable && !stream.is_same_machine()).then(|| self.library.pace());
        let sent = Arc::clone(&local.lent);
        let task = tokio::spawn(async move {
            let Err(error) = lend(&line, stream, &sent, yields).await;
            tracing::debug!(%track, borrower = %peer, %error, "a loan ended");
        });
        local.borrowers.push((peer, task.abort_handle()));
    }

    /// Starts borrowing from the lenders that the tree names. Stops lending to peers that may no longer borrow.
    pub(super) fn tend_loans(&mut self, track: &TrackName) {
        let (Some(tree), Some(local)) = (self.mesh.tree(track), self.tracks.get_mut(track)) else { return };
        let ended =
            local.borrowers.extract_if(.., |(peer, task)| task.is_finished() || !self.mesh.may_borrow(track, peer));
        ended.for_each(|(_, task)| task.abort());
        let Some((parent, source)) = tree.parent().zip(tree.source()) else { return };
        let Some((_, pulling)) = local.pulls.iter_mut().find(|((peer, _), _)| *peer == parent) else { return };
        let lenders = self.mesh.lenders(track);
        // Keep the loan from the parent. If the last lender leaves, the parent supplies the chunks that are still
        // outstanding.
        pulling.loans.keep(|peer| *peer == parent || lenders.contains(peer));
        for peer in lenders {
            let way =
                || (super::routes::addresses_of(&self.mesh, &peer), Opening::of_loan(track.clone(), source.epoch));
            pulling.loans.open(peer, &self.host, way);
        }
    }
}

/// Whether `peer` may get another loan in addition to the existing `loans`.
fn has_room<T>(loans: &[(PeerId, T)], peer: PeerId) -> bool {
    loans.len() < LOANS_MAX && loans.iter().filter(|(borrower, _)| *borrower == peer).count() < LOANS_OF_PEER_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loans_are_limited_for_each_peer_and_for_all() {
        let mut loans = Vec::new();
        let granted = [1, 2, 3, 4, 5].map(|number| {
            let (peer, before) = (PeerId::from_key_bytes([number; 32]), loans.len());
            for _ in 0..10 {
                loans.extend(has_room(&loans, peer).then_some((peer, ())));
            }
            loans.len() - before
        });
        assert_eq!(granted, [2, 2, 2, 2, 0]);
    }
}
