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
use banyan_transport::host::{Circuit, Stream};

use super::{Core, FromTask};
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

/// A report from a task that works on a circuit.
#[derive(Debug)]
pub(crate) enum CircuitEvent {
    /// The linked peer `from` has opened a stream.
    Opened { from: PeerId, opening: Opening, stream: Stream },
    /// A circuit from `asker` has waited for a direct link to that peer.
    Arrived { asker: PeerId, circuit: Circuit },
    /// The linked peers have answered a request for a circuit to `target`.
    Answered { target: PeerId, circuit: Option<Circuit> },
    /// The next round of the search for a circuit to this peer is due.
    RoundDue(PeerId),
    /// A circuit that this node has forwarded has ended.
    Ended { asker: PeerId, target: PeerId },
    /// It is time to try a direct link in place of the circuit to this peer.
    DirectDue(PeerId),
}

impl Core {
    /// Reads the opening of a stream from `from`. Circuits are not nested, so its link must be direct.
    pub(super) fn on_circuit_stream(&self, from: PeerId, mut stream: Stream) {
        if !self.carries_circuits(&from) {
            return;
        }
        let tasks = self.tasks.clone();
        banyan_system::spawn(async move {
            match Opening::read(&mut stream).await {
                Ok(opening) => drop(tasks.send(CircuitEvent::Opened { from, opening, stream }.into()).await),
                Err(error) => logging::debug!(peer = %from, %error, "refused a circuit"),
            }
        });
    }

    pub(super) fn on_circuit_event(&mut self, event: CircuitEvent) {
        match event {
            CircuitEvent::Opened { from, opening: Opening::Request { target, dials }, stream } => {
                self.on_circuit_request(from, target, dials, stream);
            }
            CircuitEvent::Opened { from, opening: Opening::Arrival { asker }, stream } => {
                self.on_circuit_arrival(from, asker, stream);
            }
            CircuitEvent::Arrived { asker, circuit } => self.accept_circuit(asker, circuit),
            CircuitEvent::Answered { target, circuit } => self.on_circuit_answer(target, circuit),
            CircuitEvent::RoundDue(target) => self.continue_search(target),
            CircuitEvent::Ended { asker, target } => self.on_circuit_ended(asker, target),
            CircuitEvent::DirectDue(peer) => self.on_direct_due(peer),
        }
    }

    /// Whether `peer` has a direct link.
    fn carries_circuits(&self, peer: &PeerId) -> bool {
        self.links.get(peer).is_some_and(|link| link.forwarding.is_none())
    }
}

impl From<CircuitEvent> for FromTask {
    fn from(event: CircuitEvent) -> Self {
        Self::Circuit(Box::new(event))
    }
}
