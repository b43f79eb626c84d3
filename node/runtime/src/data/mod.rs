//! Data streams: a child pulls a track ([`pull`]), its parent feeds it ([`feed`]).
//!
//! The child opens the stream and sends the *opening*: a message with the track, its ticket and the start position. The
//! parent responds with frames (see [`banyan_proto::relay::frame`]), which the child acknowledges.
//!
//! A *ticket* is the number that a parent issues when it accepts a child. A child's *claim* makes its parent keep the objects
//! of a reliable track that the child has not acknowledged.

pub(super) mod buffer;
pub(super) mod event_count;
pub(super) mod feed;
pub(super) mod feeder;
pub(super) mod fetch;
pub(super) mod frames;
pub(super) mod pull;
pub(super) mod sealer;

use std::{io, time::Duration};

use banyan_proto::relay::{FrameError, NotAnAck, OPENING_BYTES_MAX, Opening, OpeningError, PullError};
use banyan_system::writing::{WriteError, unless_stalled};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// Timeout for reading the opening message of a data stream.
pub(super) const OPENING_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for sending the final message that releases a claim at the parent.
pub(super) const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a data stream ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataError {
    #[error("the stream broke: {0}")]
    Io(#[from] io::Error),
    #[error("timed out")]
    TimedOut,
    #[error("the peer broke the protocol: {0}")]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Opening(#[from] OpeningError),
    #[error(transparent)]
    Feed(#[from] NotAnAck),
    #[error(transparent)]
    Pull(#[from] PullError),
    #[error("the parent belongs to another publication: its mode differs from the origin's")]
    OtherTerms,
    #[error("this node has switched to another publication")]
    OtherEpoch,
    #[error("the child was cut off: it held up a reliable track for too long")]
    ChildCutOff,
    #[error("the parent closed the stream")]
    Closed,
    #[error("the child needs nothing more")]
    Left,
}

impl DataError {
    /// Whether this error can only come from a dishonest parent.
    pub(crate) const fn is_lie(&self) -> bool {
        match self {
            Self::Pull(error) => error.is_lie(),
            Self::OtherTerms => true,
            _ => false,
        }
    }
}

impl From<WriteError> for DataError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Io(error) => error.into(),
            WriteError::TimedOut => Self::TimedOut,
            WriteError::Closed => Self::Closed,
        }
    }
}

/// Writes and flushes `bytes`. Fails if the peer stops reading.
pub(super) async fn write_flushed(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), DataError> {
    let write = async {
        stream.write_all(bytes).await.map_err(WriteError::Io)?;
        stream.flush().await.map_err(WriteError::Io)
    };
    Ok(unless_stalled(write).await?)
}

pub(crate) async fn write_opening(stream: &mut (impl AsyncWrite + Unpin), opening: &Opening) -> Result<(), DataError> {
    let cbor = opening.encode();
    let length = u16::try_from(cbor.len()).expect("an opening is short: track names are");
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(&cbor).await?;
    Ok(stream.flush().await?)
}

/// Reads a child's opening message. With `patient`, there is no timeout for the first byte, because a child may open a
/// spare stream long before it uses the stream.
pub(crate) async fn read_opening(stream: &mut (impl AsyncRead + Unpin), patient: bool) -> Result<Opening, DataError> {
    let mut length = [0; 2];
    if patient {
        stream.read_exact(&mut length[..1]).await?;
    }
    let read = async {
        stream.read_exact(&mut length[usize::from(patient)..]).await?;
        let length = usize::from(u16::from_be_bytes(length));
        if length > OPENING_BYTES_MAX {
            return Err(OpeningError.into());
        }
        let mut cbor = vec![0; length];
        stream.read_exact(&mut cbor).await?;
        Ok(Opening::decode(&cbor)?)
    };
    timeout(OPENING_TIMEOUT, read).await.map_err(|_| DataError::TimedOut)?
}

#[cfg(test)]
mod pacing_tests;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(super) mod tampering_tests;
