//! Reference counting for links: the table of links that the node's tasks hold open, besides those for gossip and the trees.
//!
//! The mesh knows only whether a link is held. This table knows by whom, so the link is released when its last holder is done.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use banyan_gossip::PeerId;
use banyan_topics::Handle;
use banyan_transport::link::{LinkInfo, LinkReply};

use super::Core;

/// Who holds a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// The library's stream to the peer.
    Library,
    /// One topics stream.
    Topics(Handle),
    /// The session that carries typed streams.
    Streams,
    /// A circuit that this node forwards.
    Circuit { asker: PeerId, target: PeerId },
    /// The probes for which the peer was dialled.
    Probes,
}

impl Holder {
    /// Whether the hold remains when this node closes the link. Such a holder goes on until its own streams end.
    const fn outlasts_closing(self) -> bool {
        match self {
            Self::Library | Self::Circuit { .. } => true,
            Self::Topics(_) | Self::Streams | Self::Probes => false,
        }
    }

    /// Whether the holder moves to a better network path when there is one.
    const fn follows_better_path(self) -> bool {
        matches!(self, Self::Library)
    }
}

/// The holders of each link. A peer without a holder has no entry.
#[derive(Debug, Default)]
pub(super) struct Holds(BTreeMap<PeerId, BTreeMap<Holder, Hold>>);

#[derive(Debug, Default)]
struct Hold {
    /// The requests that are answered when the link is up.
    waiting: Vec<LinkReply>,
    /// See [`LinkInfo::moved`].
    moved: Arc<AtomicBool>,
}

impl Holds {
    /// The peers to which a holder would take a better network path.
    pub(super) fn movable(&self) -> impl Iterator<Item = PeerId> {
        let movable = self.0.iter().filter(|(_, holds)| holds.keys().any(|holder| holder.follows_better_path()));
        movable.map(|(peer, _)| *peer)
    }

    /// Signals to the holders that a new stream to `peer` would use a better network path.
    pub(super) fn on_moved(&self, peer: &PeerId) {
        let Some(holds) = self.0.get(peer) else { return };
        for hold in holds.values() {
            hold.moved.store(true, Ordering::Relaxed);
        }
    }

    /// Fails all requests that wait for a link.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    fn hold(&mut self, peer: PeerId, holder: Holder) -> &mut Hold {
        self.0.entry(peer).or_default().entry(holder).or_default()
    }

    /// Ends the holds on `peer` for which `stays` returns `false`, and fails their requests. Returns whether any hold is left.
    fn retain(&mut self, peer: &PeerId, stays: impl Fn(Holder) -> bool) -> bool {
        let Some(holds) = self.0.get_mut(peer) else { return false };
        holds.retain(|holder, _| stays(*holder));
        if holds.is_empty() {
            self.0.remove(peer);
            return false;
        }
        true
    }
}

impl Core {
    /// Holds the link to `peer` for `holder`, and dials it if needed. Returns `false`, and adds no hold, if there is neither
    /// a link nor an address. Holding twice is the same as holding once.
    pub(super) fn hold_link(&mut self, peer: PeerId, holder: Holder) -> bool {
        if peer != self.mesh.me() && self.mesh.hold_link(Instant::now(), peer) {
            self.holds.hold(peer, holder);
            return true;
        }
        // The mesh notes the hold even if it cannot dial.
        self.retain_holds(&peer, |_| true);
        false
    }

    /// Holds the link as [`Core::hold_link`] does, and answers `reply` when it is up. Drops `reply` if it does not come up.
    pub(super) fn request_link(&mut self, peer: PeerId, holder: Holder, reply: LinkReply) {
        if !self.hold_link(peer, holder) {
            return;
        }
        let hold = self.holds.hold(peer, holder);
        // The request is for a new stream, which takes the best path that is known.
        hold.moved = Arc::default();
        hold.waiting.retain(|reply| !reply.is_closed());
        hold.waiting.push(reply);
        self.answer_link_requests(peer);
    }

    /// Answers the requests that wait for the link to `peer`, if it is up.
    pub(super) fn answer_link_requests(&mut self, peer: PeerId) {
        let Some(link) = self.links.get(&peer) else { return };
        let addresses = self.addresses_of(&peer);
        let Some(holds) = self.holds.0.get_mut(&peer) else { return };
        for hold in holds.values_mut() {
            for reply in hold.waiting.drain(..) {
                let _ = reply.send(LinkInfo {
                    addresses: addresses.clone(),
                    activity: Arc::clone(&link.activity),
                    moved: Arc::clone(&hold.moved),
                });
            }
        }
    }

    /// Ends the hold of `holder`, if it has one.
    pub(super) fn release_link(&mut self, peer: &PeerId, holder: Holder) {
        self.retain_holds(peer, |other| other != holder);
    }

    /// Ends all holds on a link that has broken or could not be established.
    pub(super) fn release_lost_link(&mut self, peer: &PeerId) {
        self.retain_holds(peer, |_| false);
    }

    /// Ends the holds that do not outlast a link that this node has closed.
    pub(super) fn release_closed_link(&mut self, peer: &PeerId) {
        self.retain_holds(peer, Holder::outlasts_closing);
    }

    fn retain_holds(&mut self, peer: &PeerId, stays: impl Fn(Holder) -> bool) {
        if !self.holds.retain(peer, stays) {
            self.mesh.let_go(peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::{self, error::TryRecvError};

    use super::*;

    const PEER: PeerId = PeerId::from_key_bytes([1; 32]);
    const OTHER: PeerId = PeerId::from_key_bytes([2; 32]);

    #[test]
    fn a_link_is_held_until_its_last_holder_is_done() {
        let mut holds = Holds::default();
        for holder in [Holder::Library, Holder::Streams, Holder::Streams] {
            holds.hold(PEER, holder);
        }
        assert!(holds.retain(&PEER, |holder| holder != Holder::Probes));
        assert!(holds.retain(&PEER, |holder| holder != Holder::Library));
        assert!(!holds.retain(&PEER, |holder| holder != Holder::Streams));
        assert!(holds.0.is_empty());
    }

    #[test]
    fn closing_a_link_fails_only_the_requests_whose_holds_end() {
        let mut holds = Holds::default();
        let [mut of_library, mut of_streams] = [Holder::Library, Holder::Streams].map(|holder| {
            let (reply, answer) = oneshot::channel();
            holds.hold(PEER, holder).waiting.push(reply);
            answer
        });
        assert!(holds.retain(&PEER, Holder::outlasts_closing));
        assert_eq!(of_library.try_recv().err(), Some(TryRecvError::Empty));
        assert_eq!(of_streams.try_recv().err(), Some(TryRecvError::Closed));
    }

    #[test]
    fn better_paths_are_sought_only_for_the_library() {
        let mut holds = Holds::default();
        let moved = Arc::clone(&holds.hold(PEER, Holder::Library).moved);
        holds.hold(OTHER, Holder::Streams);
        assert_eq!(holds.movable().collect::<Vec<_>>(), [PEER]);
        holds.on_moved(&OTHER);
        assert!(!moved.load(Ordering::Relaxed));
        holds.on_moved(&PEER);
        assert!(moved.load(Ordering::Relaxed));
    }
}
