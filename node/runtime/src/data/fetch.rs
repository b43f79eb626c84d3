//! The two ends of a stream that fetches retained objects from a node that has them (the *holder*); see [`Fetch`].

use std::{sync::Arc, time::Duration};

use banyan_gossip::TrackName;
use banyan_proto::relay::{
    Decoder, Opening,
    history::{Fetch, FetchServer},
};
use banyan_system::pace::SharedPace;
use bytes::BytesMut;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::timeout;

use super::{DataError, buffer::TrackBuffer, frames::Frames, write_flushed, write_opening};

/// How long a fetch waits for the holder's next frame, and how long a holder waits for the requester to close the stream.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The size of a holder's writes. Small writes let data for the holder's children be interleaved.
const WRITE_BYTES: usize = 64 * 1024;

/// Reads what the holder has into `fetch`. After an error, `fetch` has the objects that came before it.
pub(crate) async fn fetch(
    fetch: &mut Fetch,
    track: TrackName,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> Result<(), DataError> {
    write_opening(&mut stream, &fetch.opening(track)).await?;
    let mut frames = Frames::new(stream, Arc::default(), Decoder::with_runs());
    loop {
        let frame = timeout(SILENCE_MAX, frames.next()).await.map_err(|_| DataError::TimedOut)??;
        if !fetch.take(frame)? {
            return Ok(());
        }
    }
}

/// Answers a fetch from `buffer`. If `yields` holds a rate limiter, live tracks get priority.
pub(crate) async fn serve_fetch(
    buffer: &TrackBuffer,
    opening: &Opening,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    yields: Option<SharedPace>,
) -> Result<(), DataError> {
    let mut lending = FetchServer::new(opening);
    let mut bytes = BytesMut::new();
    let mut has_more = true;
    while has_more {
        bytes.clear();
        let wanted = lending.wants_from_store(&buffer.lock());
        has_more = match wanted {
            Some(id) => {
                let objects = buffer.read_store(id).await.ok_or(DataError::Closed)?;
                lending.fill_from_store(&buffer.lock(), objects, |frame| frame.encode(&mut bytes))
            }
            None => lending.fill(&mut buffer.lock(), WRITE_BYTES, |frame| frame.encode(&mut bytes)),
        };
        for part in bytes.chunks(2 * WRITE_BYTES) {
            if let Some(pace) = &yields {
                pace.wait_for_live(part.len() as u64).await;
            }
            write_flushed(&mut stream, part).await?;
        }
    }
    // Dropping the stream would discard what the requester has not read yet.
    let _ = timeout(SILENCE_MAX, stream.read(&mut [0])).await;
    Ok(())
}
