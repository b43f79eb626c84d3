//! Chunked uploads: a publication's body arrives in parts, each in a request of its own.
//!
//! Proxies pass a request on only when its body is complete, limit its size, and close it when it is quiet. So one request only
//! carries the long response, and short ones carry the body. Each part names its offset, so that retries are idempotent.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode},
};
use banyan_gossip::TrackName;
use banyan_proto::views::uploads::Uploaded;
use banyan_system::{lock, random};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::{sync::mpsc, time::timeout};

use super::{
    body,
    error::ApiError,
    subscribe::{END_TRAILER, INTERRUPTED, PAUSED},
};

/// The response header with the id under which the parts are sent.
pub(super) const UPLOAD_HEADER: HeaderName = HeaderName::from_static("banyan-upload");
/// The largest part, in bytes: what nginx takes by default. An upload holds two, one queued and one that is being published.
const PART_BYTES_MAX: usize = 1024 * 1024;
/// How long a part waits under backpressure before its client is told to send it again.
const ROOM_TIMEOUT: Duration = Duration::from_secs(2);

/// The arguments of a request that carries a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) upload: String,
    pub(super) offset: u64,
    /// In the last part: the value that the trailer `banyan-end` would have.
    pub(super) end: Option<&'static str>,
}

/// The ways in which a body can end.
pub(super) const ENDS: [&str; 3] = ["complete", PAUSED, INTERRUPTED];

/// The uploads of one server. Each belongs to an open response, so there are no more than connections.
#[derive(Debug, Clone, Default)]
pub(super) struct Uploads(Arc<Mutex<BTreeMap<Key, Upload>>>);

type Key = (TrackName, String);
/// The new bytes of a part, and the end of the body if it follows them.
type Taken = (Bytes, Option<&'static str>);

#[derive(Debug)]
struct Upload {
    state: Uploaded,
    queue: mpsc::Sender<Taken>,
}

/// Keeps an upload open.
#[derive(Debug)]
pub(super) struct Registration {
    uploads: Uploads,
    key: Key,
}

impl Registration {
    pub(super) fn id(&self) -> &str {
        &self.key.1
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.uploads.0).remove(&self.key);
    }
}

impl Uploads {
    /// Opens an upload, and returns the body that its parts make up.
    pub(super) fn open(&self, track: &TrackName) -> Result<(Registration, Body), ApiError> {
        let secret = random().map_err(|error| ApiError::internal(error.to_string(), "try again"))?;
        let key = (track.clone(), HEXLOWER.encode(&secret[..16]));
        let (queue, parts) = mpsc::channel(1);
        lock(&self.0).insert(key.clone(), Upload { state: Uploaded::default(), queue });
        let frames = stream::unfold(Some(parts), async |parts| {
            let mut parts: mpsc::Receiver<Taken> = parts?;
            let (bytes, end) = parts.recv().await?;
            let trailers = end.map(|end| HeaderMap::from_iter([(END_TRAILER, HeaderValue::from_static(end))]));
            let frames = [Frame::data(bytes)].into_iter().chain(trailers.map(Frame::trailers));
            Some((stream::iter(frames), end.is_none().then_some(parts)))
        });
        // A reader may poll again after the end.
        let body = Body::new(StreamBody::new(frames.flatten().map(Ok::<_, Infallible>).fuse()));
        Ok((Registration { uploads: self.clone(), key }, body))
    }

    /// Adds a part, unless the publication has no room for it.
    pub(super) async fn add(&self, track: TrackName, part: Part, body: Body) -> Result<Uploaded, ApiError> {
        let bytes = body::collect(body, PART_BYTES_MAX, too_large).await?;
        let key = (track, part.upload);
        let queue = lock(&self.0).get(&key).ok_or_else(gone)?.queue.clone();
        let room = timeout(ROOM_TIMEOUT, queue.reserve()).await;
        let mut uploads = lock(&self.0);
        let state = &mut uploads.get_mut(&key).ok_or_else(gone)?.state;
        let Some(known) = state.offset.checked_sub(part.offset) else {
            let message = format!("the part begins at byte {}, but the node has only {}", part.offset, state.offset);
            return Err(ApiError::bad_argument(
                message,
                "send one part at a time, from the offset in the last response",
            ));
        };
        let Some(known) = usize::try_from(known).ok().filter(|known| *known <= bytes.len()) else { return Ok(*state) };
        if state.ended && known < bytes.len() {
            return Err(ApiError::bad_argument("the body has already ended", "begin another publication"));
        }
        if let (Ok(Ok(room)), false) = (room, state.ended) {
            state.offset += (bytes.len() - known) as u64;
            state.ended = part.end.is_some();
            room.send((bytes.slice(known..), part.end));
        }
        Ok(*state)
    }
}

fn too_large() -> ApiError {
    let message = "a part has at most 1 MiB";
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message, "cut it anywhere, also within an object")
}

fn gone() -> ApiError {
    let hint = "the response to the request with parts=true says why; keep reading that while you send parts";
    ApiError::not_found("the publication of this upload is over", hint)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn parts_make_up_the_body_once_however_they_are_repeated() {
        let (uploads, track) = (Uploads::default(), TrackName::new("a").expect("valid"));
        let (registration, body) = uploads.open(&track).expect("it opens");
        let upload = registration.id().to_owned();
        let add = async |offset, text: &'static str, end| {
            let added = uploads.add(track.clone(), Part { upload: upload.clone(), offset, end }, text.into()).await;
            added.map(|state| (state.offset, state.ended)).map_err(|error| error.view.code)
        };
        assert_eq!(add(0, "abc", None).await, Ok((3, false)));
        assert_eq!(add(3, "de", Some(PAUSED)).await, Ok((3, false)), "nobody reads, so there is no room");
        let reading = tokio::spawn(body.collect());
        assert_eq!(add(0, "abc", None).await, Ok((3, false)));
        assert_eq!(add(0, "a", Some(PAUSED)).await, Ok((3, false)), "the end is not where the body is");
        assert_eq!(add(4, "e", None).await, Err("invalid_argument".to_owned()));
        for _ in 0..2 {
            assert_eq!(add(2, "cde", Some(PAUSED)).await, Ok((5, true)));
        }
        assert_eq!(add(5, "f", None).await, Err("invalid_argument".to_owned()));
        let body = reading.await.expect("it does not panic").expect("it is whole");
        assert_eq!(body.trailers().expect("it has one")[END_TRAILER], PAUSED);
        assert_eq!(body.to_bytes(), "abcde");
        drop(registration);
        assert_eq!(add(5, "", None).await, Err("not_found".to_owned()));
    }
}
