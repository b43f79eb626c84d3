//! `POST /v1/tracks/{track}/publish?store=EPOCH`: a log's publisher reads its lines again for subscribers that are behind.
//!
//! Each line of the response is an id. The client answers each in the request's body: with a line `FIRST LENGTH`, and that many
//! bytes of whole lines, which begin with the line `FIRST`. That is the wanted one, unless the lines before it are gone.
//!
//! The *store* is the log's files, which only the publishing client can read. `EPOCH` is the number of its publication.

use axum::{
    body::Body,
    http::{HeaderName, Uri},
    response::Response,
};
use banyan_gossip::TrackName;
use banyan_proto::relay::OBJECT_BYTES_MAX;
use banyan_runtime::{Node, store::Store};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use tokio_util::sync::CancellationToken;

use super::{error::ApiError, query, streaming};

/// In a request that publishes with `stored`: the client will serve its store. In one that follows from the oldest object:
/// that means the oldest one in the store.
pub const STORE_HEADER: HeaderName = HeaderName::from_static("banyan-store");

/// The longest answer, in bytes: a line of the greatest length, and a batch.
const ANSWER_BYTES_MAX: usize = OBJECT_BYTES_MAX + 4 * 1024 * 1024;
/// The longest first line of an answer, in bytes.
const HEAD_BYTES_MAX: usize = 64;

/// Whether a request for `publish` is one for this module.
pub(super) fn is_asked(uri: &Uri) -> bool {
    uri.query().is_some_and(|query| query.starts_with("store="))
}

/// Asks the client for lines, until the request or the node ends.
pub(super) async fn serve(
    node: &Node,
    track: &TrackName,
    uri: &Uri,
    body: Body,
    stopping: CancellationToken,
) -> Result<Response, ApiError> {
    let [epoch] = query::all_of(uri, ["store"])?;
    let epoch = epoch.parse().map_err(|_| ApiError::bad_argument("the epoch is a number", "write store=EPOCH"))?;
    let store = node.attach_store(track, epoch).await?;
    let session = StoreSession { store, body, buffer: BytesMut::new(), wanted: None };
    let requests = stream::unfold(session, async |mut session| Some((session.next_request().await?, session)));
    Ok(streaming::response("text/plain", None, streaming::body(requests.take_until(stopping.cancelled_owned()))))
}

struct StoreSession {
    store: Store,
    body: Body,
    buffer: BytesMut,
    /// The requested id that has no answer yet.
    wanted: Option<u64>,
}

impl StoreSession {
    /// Reads the answer to the last request for lines, and waits for the next request. `None` if the client has gone or its
    /// answer is malformed.
    async fn next_request(&mut self) -> Option<Bytes> {
        if let Some(wanted) = self.wanted.take() {
            let (first, lines) = self.read_answer().await?;
            // An answer without progress would cause the same request again at once, for ever.
            if first < wanted || first == wanted && lines.is_empty() {
                return None;
            }
            let whole = lines.split_inclusive(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b"\n"));
            self.store.give(first, whole);
        }
        let wanted = tokio::select! {
            wanted = self.store.wanted() => wanted?,
            _ = self.body.frame() => return None,
        };
        self.wanted = Some(wanted);
        Some(format!("{wanted}\n").into())
    }

    async fn read_answer(&mut self) -> Option<(u64, Bytes)> {
        let head = loop {
            match self.buffer.iter().take(HEAD_BYTES_MAX).position(|byte| *byte == b'\n') {
                Some(newline) => break self.buffer.split_to(newline + 1),
                None if self.buffer.len() < HEAD_BYTES_MAX => self.read_more().await?,
                None => return None,
            }
        };
        let (first, length) = str::from_utf8(&head).ok()?.trim_end().split_once(' ')?;
        let length = length.parse().ok().filter(|length| *length <= ANSWER_BYTES_MAX)?;
        while self.buffer.len() < length {
            self.read_more().await?;
        }
        Some((first.parse().ok()?, self.buffer.split_to(length).freeze()))
    }

    async fn read_more(&mut self) -> Option<()> {
        self.buffer.extend_from_slice(&self.body.frame().await?.ok()?.into_data().ok()?);
        Some(())
    }
}
