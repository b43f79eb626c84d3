//! An answer that is incomplete ends without its last chunk. That is the only way in HTTP/1.1 to tell a client that takes no trailers.

use std::io;

use axum::{
    body::Body,
    http::{HeaderMap, Version, header},
};
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use tokio::sync::mpsc;

use super::subscribe::Part;

/// Whether a client takes no trailers, and would notice a cut. An answer in HTTP/1.0 has no last chunk.
pub(super) fn is_needed(version: Version, headers: &HeaderMap) -> bool {
    version == Version::HTTP_11 && !super::lists(headers, header::TE, "trailers")
}

/// A chunk that says when it has been written: the server drops it then.
struct Tracked {
    chunk: Bytes,
    _unwritten: mpsc::Sender<()>,
}

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

/// The body of an answer that is cut unless it is whole.
pub(super) fn body(parts: impl Stream<Item = Part> + Send + 'static) -> Body {
    let state = (Box::pin(parts), mpsc::channel(1));
    Body::from_stream(stream::unfold(Some(state), |state| async move {
        let (mut parts, (unwritten, mut written)) = state?;
        match parts.next().await {
            Some(Part::Data(chunk)) => {
                let chunk = Bytes::from_owner(Tracked { chunk, _unwritten: unwritten.clone() });
                Some((Ok(chunk), Some((parts, (unwritten, written)))))
            }
            Some(Part::End { is_whole: true, .. }) => None,
            Some(Part::End { is_whole: false, .. }) | None => {
                // On an error the server drops what it has not written yet, also the head.
                drop(unwritten);
                tokio::task::yield_now().await;
                written.recv().await;
                Some((Err(io::Error::other("the track is incomplete")), None))
            }
        }
    }))
}
