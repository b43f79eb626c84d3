//! Aborts an incomplete response before its last chunk. In HTTP/1.1 that is the only way to signal a loss to a client
//! that accepts no trailers.

use std::io;

use axum::{
    body::Body,
    http::{HeaderMap, Version, header},
};
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use tokio::sync::mpsc;

use super::subscribe::Part;

/// Whether a loss must be signalled by aborting the response: the client accepts no trailers and uses HTTP/1.1. HTTP/1.0 has
/// no last chunk to omit.
pub(super) fn is_needed(version: Version, headers: &HeaderMap) -> bool {
    version == Version::HTTP_11 && !super::header_contains(headers, header::TE, "trailers")
}

/// A body chunk that holds a channel sender. The channel closes when the server has written and dropped all such chunks.
struct TrackedChunk {
    chunk: Bytes,
    _unwritten: mpsc::Sender<()>,
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

/// A response body made of `parts`. It is aborted unless the last part reports a complete track.
pub(super) fn body(parts: impl Stream<Item = Part> + Send + 'static) -> Body {
    let state = (Box::pin(parts), mpsc::channel(1));
    Body::from_stream(stream::unfold(Some(state), |state| async move {
        let (mut parts, (unwritten, mut written)) = state?;
        match parts.next().await {
            Some(Part::Data(chunk)) => {
                let chunk = Bytes::from_owner(TrackedChunk { chunk, _unwritten: unwritten.clone() });
                Some((Ok(chunk), Some((parts, (unwritten, written)))))
            }
            Some(Part::End { is_whole: true, .. }) => None,
            Some(Part::End { is_whole: false, .. }) | None => {
                // On an error the server discards unwritten data, even the response head, so wait until all is written.
                drop(unwritten);
                tokio::task::yield_now().await;
                written.recv().await;
                Some((Err(io::Error::other("the track is incomplete")), None))
            }
        }
    }))
}
