//! Redeems an invitation at the node that has issued it, over a single connection and before the host is started.

use std::{io, time::Duration};

use banyan_proto::admission::{Binding, Keyring, MeshKey, NotAdmitted, Token};
use futures::{StreamExt, future::poll_fn, stream::FuturesUnordered};
use libp2p::{
    Multiaddr, Transport,
    core::{
        Endpoint,
        muxing::{StreamMuxerBox, StreamMuxerExt},
        transport::{Boxed, DialOpts, PortUse},
    },
    identity::Keypair,
};
use tokio::time::timeout;

use super::{
    Authenticator, authenticator, ids, resolve,
    transport::{self, Output, Refused},
};
use crate::keys::KeyStore;

/// The timeout for connecting, and again for the handshake.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why an invitation could not be redeemed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RedeemError {
    /// The inviting node answers, and refuses.
    #[error("the invitation is not valid")]
    Refused,
    /// The inviting node does not answer, for this reason.
    #[error("{0}")]
    Unreachable(String),
}

/// Requests the mesh key from the inviting node. Returns `None` in an open mesh.
pub async fn redeem(token: &Token, addresses: &[Multiaddr]) -> Result<Option<MeshKey>, RedeemError> {
    let mut inviter = Inviter::connect(&Keypair::generate_ed25519(), token, addresses).await?;
    let handshake = authenticator::redeem(&mut inviter.muxer, inviter.binding, token.id, &token.secret);
    match within_timeout(handshake).await {
        Ok(key) => Ok(key),
        Err(error) if error.get_ref().is_some_and(|error| error.is::<NotAdmitted>()) => Err(RedeemError::Refused),
        Err(error) => Err(unreachable(&inviter.address, &error)),
    }
}

/// Whether the inviting node admits a node that has `keys`. The invitation is not used for that.
///
/// `seed` is the secret key of the node that asks. The inviter reports a node that it has refused until it admits the same id.
pub async fn is_admitted(
    mut seed: [u8; 32],
    keys: Keyring,
    token: &Token,
    addresses: &[Multiaddr],
) -> Result<bool, RedeemError> {
    let identity = Keypair::ed25519_from_bytes(&mut seed).expect("any 32 bytes are an Ed25519 seed");
    let mut inviter = Inviter::connect(&identity, token, addresses).await?;
    let authenticator = Authenticator::new(keys, KeyStore::default());
    match within_timeout(authenticator.dial(&mut inviter.muxer, inviter.binding)).await {
        Ok(()) => {
            let _ = poll_fn(|cx| inviter.muxer.poll_close_unpin(cx)).await; // at most a second
            Ok(true)
        }
        Err(error) if matches!(error.get_ref().and_then(|it| it.downcast_ref()), Some(Refused::NotAdmitted)) => {
            Ok(false)
        }
        Err(error) => Err(unreachable(&inviter.address, &error)),
    }
}

/// An authenticated connection to the inviting node.
struct Inviter {
    muxer: StreamMuxerBox,
    binding: Binding,
    address: Multiaddr,
    /// Owns the socket of a QUIC connection.
    _transport: Boxed<Output>,
}

impl Inviter {
    /// Dials all `addresses` at once, so that an inviter which is off delays the start by one timeout only.
    async fn connect(identity: &Keypair, token: &Token, addresses: &[Multiaddr]) -> Result<Self, RedeemError> {
        let mut transport =
            transport::authenticated(identity).map_err(|error| RedeemError::Unreachable(error.to_string()))?;
        let me = ids::from_libp2p(&identity.public().to_peer_id()).expect("it has an Ed25519 key");
        let (resolved, reason) = resolve::resolve(addresses.to_vec()).await;
        let reason = reason.unwrap_or_else(|| "it gave no address that can be dialled".to_owned());
        let mut failure = RedeemError::Unreachable(reason);
        let mut dials = FuturesUnordered::new();
        for address in resolved {
            let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
            match transport.dial(resolve::bare(&address), options) {
                Ok(dial) => dials.push(async move { (within_timeout(dial).await, address) }),
                Err(error) => failure = unreachable(&address, &error),
            }
        }
        while let Some((dialled, address)) = dials.next().await {
            match dialled {
                Ok((found, muxer)) if ids::from_libp2p(&found) == Some(token.inviter) => {
                    let binding = authenticator::binding(&token.mesh, me, token.inviter);
                    return Ok(Self { muxer, binding, address, _transport: transport });
                }
                Ok(_) => failure = unreachable(&address, &"another node answered"),
                Err(error) => failure = unreachable(&address, &error),
            }
        }
        Err(failure)
    }
}

async fn within_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(TIMEOUT, work).await.unwrap_or_else(|_| Err(io::Error::other("no answer within 5 s")))
}

fn unreachable(address: &Multiaddr, reason: &dyn std::fmt::Display) -> RedeemError {
    RedeemError::Unreachable(format!("{address}: {reason}"))
}
