//! The relay's side of circuits (relayed connections). The *forwarder* copies the bytes between the *asker*, which has
//! requested the circuit, and its *target*.

use std::{collections::BTreeSet, io, sync::Arc};

use banyan_gossip::{PeerId, RelayPolicy};
use banyan_system::logging;
use banyan_transport::host::Stream;
use tokio::time::timeout;

use super::super::{Core, holds::Holder};
use crate::circuit::{self, Opening, STEP_TIMEOUT};

/// Maximum number of circuits that a node forwards. Each has 64 KiB of buffers, and two streams.
const CIRCUITS_MAX: usize = 512;
/// Maximum number of those circuits that begin or end at one peer.
const CIRCUITS_PER_PEER_MAX: usize = 64;
/// A node dials for an asker only while it has fewer pending dials than this.
const PENDING_DIALS_MAX: usize = 16;

/// The circuits that this node forwards or has offered, as `(asker, target)`.
#[derive(Debug, Default)]
pub(super) struct Forwarded(BTreeSet<(PeerId, PeerId)>);

impl Forwarded {
    /// The number of circuits that begin or end at `peer`.
    pub(super) fn count_of(&self, peer: &PeerId) -> usize {
        self.0.iter().filter(|(asker, target)| asker == peer || target == peer).count()
    }

    /// Adds a circuit. Returns `false` if it exists, or if a limit is reached.
    fn add(&mut self, asker: PeerId, target: PeerId) -> bool {
        self.0.len() < CIRCUITS_MAX
            && self.count_of(&asker).max(self.count_of(&target)) < CIRCUITS_PER_PEER_MAX
            && self.0.insert((asker, target))
    }
}

impl Core {
    /// Offers `asker` a circuit to `target`, or refuses by dropping `stream`.
    pub(super) fn on_circuit_request(&mut self, asker: PeerId, target: PeerId, dials: bool, stream: Stream) {
        if self.mesh.config().relay == RelayPolicy::Never || self.stopping || target == asker {
            return;
        }
        if !self.links.contains_key(&target) {
            if dials {
                self.dial_for_asker(target);
            }
            return;
        }
        if self.has_direct_link(&asker) && self.has_direct_link(&target) && self.circuits.forwarded.add(asker, target) {
            self.forward(asker, target, stream);
        }
    }

    /// Dials `target` for the asker's next request. If the dial fails, the suspicion makes the target dial back.
    fn dial_for_asker(&mut self, target: PeerId) {
        let Some(row) = self.mesh.table().live(&target) else { return };
        if target != self.mesh.me() && !self.is_dialling(target) && self.dials.len() < PENDING_DIALS_MAX {
            self.dial_peer(target, &row.addresses.clone());
        }
    }

    fn forward(&mut self, asker: PeerId, target: PeerId, mut stream: Stream) {
        let [of_asker, of_target] = [asker, target].map(|peer| {
            self.hold_link(peer, Holder::Circuit { asker, target });
            self.links.get(&peer).map(|link| Arc::clone(&link.activity)).unwrap_or_default()
        });
        let (host, tasks) = (self.host.clone(), self.tasks.clone());
        banyan_system::spawn(async move {
            let forward = async {
                let connect = async {
                    circuit::agree(&mut stream).await?;
                    circuit::agreed(&mut stream).await?;
                    let mut onward = host.open_circuit(target).await.map_err(io::Error::other)?;
                    Opening::Arrival { asker }.write(&mut onward).await?;
                    io::Result::Ok(onward)
                };
                let onward = timeout(STEP_TIMEOUT, connect).await??;
                circuit::splice((stream, &of_asker), (onward, &of_target)).await
            };
            if let Err(error) = forward.await {
                logging::debug!(%asker, %target, %error, "a circuit has ended");
            }
            tasks.post(move |core| core.on_circuit_ended(asker, target)).await;
        });
    }

    fn on_circuit_ended(&mut self, asker: PeerId, target: PeerId) {
        self.circuits.forwarded.0.remove(&(asker, target));
        for peer in [asker, target] {
            self.release_link(&peer, Holder::Circuit { asker, target });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: usize) -> PeerId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(number as u64).to_be_bytes());
        PeerId::from_key_bytes(key)
    }

    #[test]
    fn forwarded_circuits_are_bounded_for_each_peer_and_in_all() {
        let mut forwarded = Forwarded::default();
        assert!((1..=CIRCUITS_PER_PEER_MAX).all(|target| forwarded.add(peer(0), peer(target))));
        assert!(!forwarded.add(peer(0), peer(999)) && !forwarded.add(peer(999), peer(0)));
        assert!(forwarded.add(peer(1), peer(2)) && !forwarded.add(peer(1), peer(2)));
        for pair in 0..CIRCUITS_MAX {
            forwarded.add(peer(1_000 + 2 * pair), peer(1_001 + 2 * pair));
        }
        assert_eq!(forwarded.0.len(), CIRCUITS_MAX);
    }
}
