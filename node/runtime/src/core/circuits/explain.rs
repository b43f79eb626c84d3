//! Adds circuits (connections that a *forwarder* relays) to the explanations of `banyan why`.

use banyan_gossip::PeerId;
use banyan_proto::{
    mesh::inspect,
    views::why::{PeerDetail, WhyTrack},
};

use super::super::Core;

/// The note shown for a peer to which no forwarder was found.
const NO_FORWARDER: &str = "; no linked peer forwards to it";

impl Core {
    /// Adds to a peer's details the forwarder of its link (or that none was found), and what this node forwards for it.
    pub(in crate::core) fn explain_circuits_of_peer(&self, detail: &mut PeerDetail) {
        let Ok(peer) = detail.peer_id.parse() else { return };
        if let Some(link) = &mut detail.link {
            link.uses.extend(self.forwarder_name(&peer).map(|name| format!("through {name}")));
            if self.circuits.forwarded.count_of(&peer) > 0 {
                link.uses.push("circuits".to_owned());
            }
        } else if let Some(cause) = detail.no_link.as_mut().and_then(|no_link| no_link.cause.as_mut())
            && self.circuits.searches.has_sought(&peer)
        {
            cause.push_str(NO_FORWARDER);
        }
    }

    /// Adds to each candidate parent the forwarder of its link, or that none was found.
    pub(in crate::core) fn explain_circuits_of_track(&self, why: &mut WhyTrack) {
        for candidate in &mut why.candidates {
            let Ok(peer) = candidate.peer.peer_id.parse() else { continue };
            if let Some(name) = self.forwarder_name(&peer) {
                candidate.reason += &format!("; linked through {name}, since no direct connection succeeds");
            } else if self.circuits.searches.has_sought(&peer) {
                candidate.reason += NO_FORWARDER;
            }
        }
    }

    fn forwarder_name(&self, peer: &PeerId) -> Option<String> {
        let forwarding = self.links.get(peer)?.forwarding.as_ref()?;
        Some(self.label_or_id(&forwarding.forwarder))
    }

    pub(super) fn label_or_id(&self, peer: &PeerId) -> String {
        let name = inspect::name(&self.mesh, peer);
        name.label.unwrap_or(name.peer_id)
    }
}
