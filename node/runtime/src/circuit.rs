//! The wire protocol of circuits: relayed connections between two nodes that cannot dial each other.
//!
//! The *asker* opens a stream to a linked peer and names its *target*. If that peer has a link to the target, it offers
//! to be the *forwarder*. The asker confirms one offer. The forwarder then opens a stream to the target, and copies the
//! bytes between both streams. See `docs/decisions/0023-circuits.md`.

use std::{io, time::Duration};

use banyan_gossip::PeerId;
use banyan_system::activity::Activity;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The timeout of each step before a circuit carries its connection.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of a forwarder's buffer for each direction of a circuit.
const BUFFER_BYTES: usize = 32 * 1024;
/// The forwarder's offer, and the asker's confirmation. A refusal is the end of the stream.
const YES: u8 = 1;

/// The first message of a circuit's stream: a byte for the kind, and a peer id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opening {
    /// Asks for a circuit to `target`. With `dials`, a receiver without a link to the target refuses, but dials it.
    Request { target: PeerId, dials: bool },
    /// Begins a circuit from `asker`. Only the handshake that follows proves that id.
    Arrival { asker: PeerId },
}

impl Opening {
    pub(crate) async fn write(self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let (kind, peer) = match self {
            Self::Request { target, dials: false } => (1, target),
            Self::Request { target, dials: true } => (2, target),
            Self::Arrival { asker } => (3, asker),
        };
        stream.write_all(&[&[kind], &peer.key_bytes()[..]].concat()).await?;
        stream.flush().await
    }

    pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut bytes = [0; 33];
        timeout(STEP_TIMEOUT, stream.read_exact(&mut bytes)).await??;
        let [kind, key @ ..] = bytes;
        let peer = PeerId::from_key_bytes(key);
        match kind {
            1 => Ok(Self::Request { target: peer, dials: false }),
            2 => Ok(Self::Request { target: peer, dials: true }),
            3 => Ok(Self::Arrival { asker: peer }),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "an unknown kind of circuit message")),
        }
    }
}

/// Sends an offer or its confirmation.
pub(crate) async fn agree(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    stream.write_all(&[YES]).await?;
    stream.flush().await
}

/// Waits for an offer or its confirmation.
pub(crate) async fn agreed(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let mut answer = [0];
    stream.read_exact(&mut answer).await?;
    if answer == [YES] { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Copies the bytes between two streams until either ends. Each comes with its peer's activity tracker.
pub(crate) async fn splice<S: AsyncRead + AsyncWrite>(
    (asker, of_asker): (S, &Activity),
    (target, of_target): (S, &Activity),
) -> io::Result<()> {
    let (from_asker, to_asker) = asker.split();
    let (from_target, to_target) = target.split();
    tokio::select! {
        ended = copy(from_asker, to_target, of_asker) => ended,
        ended = copy(from_target, to_asker, of_target) => ended,
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    activity: &Activity,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return to.close().await;
        }
        activity.note();
        to.write_all(&buffer[..length]).await?;
        to.flush().await?;
        tokio::task::coop::consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_opening_is_read_as_it_was_written_and_other_bytes_are_refused() {
        let peer = PeerId::from_key_bytes([7; 32]);
        let requests = [false, true].map(|dials| Opening::Request { target: peer, dials });
        for opening in requests.into_iter().chain([Opening::Arrival { asker: peer }]) {
            let mut bytes = Vec::new();
            opening.write(&mut bytes).await.expect("memory takes it");
            assert_eq!(Opening::read(&mut &bytes[..]).await.expect("it is whole"), opening);
            assert!(Opening::read(&mut &bytes[..32]).await.is_err());
        }
        assert!(Opening::read(&mut &[4; 33][..]).await.is_err());
    }
}
