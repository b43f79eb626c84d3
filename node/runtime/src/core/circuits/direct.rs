//! Upgrades circuits (relayed connections) to direct links, by connection reversal (dialling back a peer that failed to dial this
//! node) and retries.

use std::{sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_system::logging;
use banyan_transport::host::{Circuit, Stream};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::super::{Core, links::DialFor};

/// Maximum number of pending optional dials: attempts at a direct link whose failure is ignored.
const OPTIONAL_DIALS_MAX: usize = 8;
/// How long an incoming circuit waits for the dial-back. A link that replaced it at once would break its first streams.
const DIAL_BACK_HEAD_START: Duration = Duration::from_secs(1);
/// The shortest interval between two dials of a peer whose link is a circuit. The longest is twice as long.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The state of a link that is a circuit.
#[derive(Debug)]
pub(in crate::core) struct Forwarding {
    pub(in crate::core) forwarder: PeerId,
    /// The timer of the attempts at a direct link.
    _retries: AbortOnDropHandle<()>,
}

impl Core {
    /// Dials `peer` unless it has a direct link or is being dialled. A failure has no effect: if it raised a suspicion,
    /// two nodes would dial each other back for ever.
    pub(in crate::core) fn try_direct_link(&mut self, peer: PeerId) {
        let optional = self.dials.values().filter(|purpose| matches!(purpose, DialFor::Optional(_))).count();
        if self.has_direct_link(&peer) || self.is_dialling(peer) || optional >= OPTIONAL_DIALS_MAX || self.stopping {
            return;
        }
        self.dial(DialFor::Optional(peer), Some(peer), self.addresses_of(&peer));
    }

    /// Whether a direct dial of `peer` is pending.
    pub(super) fn is_dialling(&self, peer: PeerId) -> bool {
        self.dials.values().any(|purpose| [DialFor::Peer(peer), DialFor::Optional(peer)].contains(purpose))
    }

    /// Dials `asker` back, and accepts its circuit through `forwarder` a moment later.
    pub(super) fn on_circuit_arrival(&mut self, forwarder: PeerId, asker: PeerId, stream: Stream) {
        let Some(link) = self.links.get(&forwarder) else { return };
        let circuit = Circuit { forwarder, stream, activity: Arc::clone(&link.activity) };
        self.try_direct_link(asker);
        self.accept_circuit_later(asker, circuit);
    }

    fn accept_circuit_later(&self, asker: PeerId, circuit: Circuit) {
        let tasks = self.tasks.clone();
        banyan_system::spawn(async move {
            sleep(DIAL_BACK_HEAD_START).await;
            tasks.post(move |core| core.accept_circuit(asker, circuit)).await;
        });
    }

    fn accept_circuit(&self, asker: PeerId, circuit: Circuit) {
        let is_crossing = self.dials.values().any(|purpose| *purpose == DialFor::Circuit(asker));
        if is_crossing && self.mesh.me() < asker {
            // The circuit that this node dials would replace this one.
            self.accept_circuit_later(asker, circuit);
        } else if !self.has_direct_link(&asker) {
            self.host.accept_circuit(circuit);
        }
    }

    /// Reports that the new link to `peer` passes through `forwarder`, and starts the attempts at a direct link.
    pub(in crate::core) fn begin_forwarding(&self, peer: PeerId, forwarder: PeerId) -> Forwarding {
        logging::info!(
            peer = self.label_or_id(&peer),
            through = self.label_or_id(&forwarder),
            "no direct connection to the peer succeeds; its link passes through another peer"
        );
        let tasks = self.tasks.clone();
        let retries = banyan_system::spawn(async move {
            loop {
                sleep(RETRY_INTERVAL.mul_f64(1.0 + fastrand::f64())).await;
                tasks.post(move |core| core.on_direct_due(peer)).await;
            }
        });
        Forwarding { forwarder, _retries: AbortOnDropHandle::new(retries) }
    }

    fn on_direct_due(&mut self, peer: PeerId) {
        if !self.subsystems.needs_same_link(&peer) {
            self.try_direct_link(peer);
        }
    }
}
