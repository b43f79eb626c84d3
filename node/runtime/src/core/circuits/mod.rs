//! Relayed links (circuits) between nodes that cannot dial each other. See `docs/decisions/0023-circuits.md`.
//!
//! A failed dial reaches the mesh at once, so a dead peer is suspected as without this module. Two things follow:
//!
//! - The suspect, if it is alive, dials the node that suspects it ([`direct`]). That suffices if connections pass in one
//!   direction.
//! - A node that needs the link asks its linked peers for a circuit ([`search`]), and one of them forwards it ([`forward`]).
//!
//! Either way the state machines see an ordinary link come up.

mod direct;
mod explain;
mod forward;
mod search;

use banyan_gossip::PeerId;
use banyan_system::logging;
use banyan_transport::host::Stream;

use super::Core;
use crate::circuit::Opening;
pub(super) use direct::Forwarding;
use forward::Forwarded;
use search::Searches;

/// The core task's state for circuits.
#[derive(Debug, Default)]
pub(super) struct Circuits {
    searches: Searches,
    forwarded: Forwarded,
}

impl Core {
    /// Reads the opening of a stream from `from`. Circuits are not nested, so its link must be direct.
    pub(super) fn on_circuit_stream(&self, from: PeerId, mut stream: Stream) {
        if !self.has_direct_link(&from) {
            return;
        }
        let tasks = self.tasks.clone();
        banyan_system::spawn(async move {
            match Opening::read(&mut stream).await {
                Ok(Opening::Request { target, dials }) => {
                    tasks.post(move |core| core.on_circuit_request(from, target, dials, stream)).await;
                }
                Ok(Opening::Arrival { asker }) => {
                    tasks.post(move |core| core.on_circuit_arrival(from, asker, stream)).await;
                }
                Err(error) => logging::debug!(peer = %from, %error, "refused a circuit"),
            }
        });
    }

    /// Whether `peer` has a direct link.
    fn has_direct_link(&self, peer: &PeerId) -> bool {
        self.links.get(peer).is_some_and(|link| link.forwarding.is_none())
    }
}
