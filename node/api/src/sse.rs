//! Tracks and topics as server-sent events.
//!
//! The `id` of an event is the position after it. A browser's `EventSource` sends the last one when it connects again, and so
//! goes on where it was. Objects and messages are events of the default type; every notice has its own name.

use std::{convert::Infallible, io::Write, time::Duration};

use axum::{
    body::{Body, BodyDataStream},
    http::{HeaderMap, HeaderName, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use banyan_gossip::TrackName;
use banyan_proto::{
    unstable::history::Position,
    views::{View, topics::ObjectView},
};
use banyan_runtime::Node;
use futures::{Stream, StreamExt, stream};
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use super::{
    error::ApiError,
    follow,
    pace::Pace,
    records::{Record, RecordReader},
    topics::{arguments, invalid, payload_view},
};

const MEDIA_TYPE: &str = "text/event-stream";
/// A quiet stream has a comment at this interval. Some HTTP libraries give up after 5 s of silence.
const HEARTBEAT: Duration = Duration::from_secs(3);
/// The beginning of every stream: a browser tries again a second after its end.
const OPENING: &[u8] = b"retry: 1000\n\n";

/// Whether the client names events as its first choice.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(MEDIA_TYPE.as_bytes()))
}

/// The id of the last event that the client has got on an earlier connection.
pub(super) fn last_id(headers: &HeaderMap) -> Option<&str> {
    headers.get("last-event-id")?.to_str().ok().filter(|id| !id.is_empty())
}

/// Appends an event. JSON has no raw line breaks, so no payload can forge a field.
pub(super) fn write(out: &mut Vec<u8>, name: &str, id: Option<&str>, data: &impl Serialize) {
    let _ = writeln!(out, "event: {name}");
    if let Some(id) = id {
        let _ = writeln!(out, "id: {id}");
    }
    out.extend_from_slice(b"data: ");
    serde_json::to_writer(&mut *out, data).expect("views have text keys and finite numbers");
    out.extend_from_slice(b"\n\n");
}

/// Appends a position without an event.
pub(super) fn write_id(out: &mut Vec<u8>, id: &str) {
    let _ = writeln!(out, "id: {id}\n");
}

/// A response of `batches` of events, with heartbeats between them.
pub(super) fn response(batches: impl Stream<Item = Vec<u8>> + Send + 'static) -> Response {
    let batches = stream::unfold(Box::pin(batches), async |mut batches| {
        let batch = timeout(HEARTBEAT, batches.next()).await.unwrap_or_else(|_| Some(b":\n\n".to_vec()))?;
        Some((batch, batches))
    });
    let headers = [
        (header::CONTENT_TYPE, MEDIA_TYPE),
        (header::CACHE_CONTROL, "no-store"),
        // Without this, nginx holds events back until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    let body = stream::iter([OPENING.to_vec()]).chain(batches).map(Ok::<_, Infallible>);
    (headers, Body::from_stream(body)).into_response()
}

/// The answer to a request for events that has failed. An `EventSource` gives up for good at any status but 200, so a node that is
/// only stopping or busy says so in a stream that ends at once.
pub(super) fn refusal(error: ApiError) -> Response {
    if error.status != StatusCode::SERVICE_UNAVAILABLE {
        return error.into_response();
    }
    let mut event = Vec::new();
    write(&mut event, "unavailable", None, &error.view.enveloped());
    response(stream::iter([event]))
}

/// `GET /v1/tracks/{track}/follow` as events: the same [records](super::records) in another form.
pub(super) async fn follow(
    node: &Node,
    track: TrackName,
    uri: &Uri,
    headers: &HeaderMap,
    pace: Pace,
) -> Result<Response, ApiError> {
    let mut uri = uri.clone();
    if let Some(id) = last_id(headers) {
        let position: Position =
            id.parse().map_err(|_| invalid("Last-Event-ID", id, "the id of an event of this track"))?;
        // Of two positions the later in the query counts.
        let query = uri.query().map(|query| format!("{query}&")).unwrap_or_default();
        uri = format!("{}?{query}position={position}", uri.path())
            .parse()
            .map_err(|_| invalid("query", &query, "a shorter one"))?;
    }
    let arguments = arguments(&uri)?;
    let awaits_oldest = arguments.iter().any(|(key, value)| key == "from" && value == "oldest")
        && !arguments.iter().any(|(key, _)| key == "position");
    let body = match follow::follow(node, track, &uri, Body::empty(), pace, follow::Naming::Nameless).await {
        Ok(records) => records.into_body().into_data_stream(),
        Err(error) => return Ok(refusal(error)),
    };
    let feed = Feed { body, records: RecordReader::default(), position: Position::FIRST, awaits_oldest };
    Ok(response(stream::unfold(feed, async |mut feed| Some((feed.next_batch().await?, feed)))))
}

/// The records of a follower, on their way into events.
struct Feed {
    body: BodyDataStream,
    records: RecordReader,
    position: Position,
    /// Whether the client wants the oldest object, and has got none. A position at a publication's beginning would turn the
    /// objects that nobody keeps any more into a gap.
    awaits_oldest: bool,
}

impl Feed {
    async fn next_batch(&mut self) -> Option<Vec<u8>> {
        self.records.push(self.body.next().await?.ok()?);
        let mut batch = Vec::new();
        while let Some(record) = self.records.next_record().ok()? {
            match record {
                Record::Object { id, payload } => {
                    // The header of a video has smaller ids than the position.
                    self.position = self.position.max(Position::new(self.position.epoch(), id.saturating_add(1)));
                    self.awaits_oldest = false;
                    let object = ObjectView { id, content: payload_view(&payload) };
                    write(&mut batch, "message", Some(&self.position.to_string()), &object.enveloped());
                }
                Record::Notice(notice) => {
                    if let Some(Ok(position)) = notice.position.as_deref().map(str::parse) {
                        self.position = position;
                    }
                    let is_withheld = self.awaits_oldest && self.position.epoch() != Position::FIRST.epoch();
                    let id = if is_withheld { None } else { Some(self.position.to_string()) };
                    let mut event = json!({ "schema": "banyan.notice/v1", "data": notice });
                    if let Some(severity) = notice.kind.severity() {
                        event["data"]["severity"] = json!(severity);
                    }
                    write(&mut batch, event["data"]["notice"].as_str().unwrap_or("unknown"), id.as_deref(), &event);
                }
            }
        }
        Some(batch)
    }
}
