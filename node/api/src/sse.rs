//! Tracks and topics as server-sent events.
//!
//! The `id` of an event is the position after it. A browser's `EventSource` sends the last one when it connects again, and so
//! goes on where it was. Objects and messages are events of the default type; every notice has its own name.

use std::io::Write;

use axum::{
    body::Body,
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use banyan_gossip::TrackName;
use banyan_proto::{
    relay::{Rope, history::Position},
    views::{
        View,
        topics::{ObjectView, Payload},
    },
};
use banyan_runtime::Node;
use bytes::{BufMut, Bytes};
use futures::{Stream, StreamExt, stream};
use serde::Serialize;
use serde_json::json;

use super::{
    batch::{Batch, COPY_BYTES_MAX},
    error::ApiError,
    follow::{self, Format, Naming},
    json_string,
    pace::Pace,
    records::{Notice, NoticeKind},
    streaming::{self, Heartbeat},
    topics::{arguments, invalid, payload_view},
};

pub(super) const MEDIA_TYPE: &str = "text/event-stream";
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
pub(super) fn write(out: &mut impl Write, name: &str, id: Option<&str>, data: &impl Serialize) {
    let _ = writeln!(out, "event: {name}");
    if let Some(id) = id {
        let _ = writeln!(out, "id: {id}");
    }
    let _ = out.write_all(b"data: ");
    serde_json::to_writer(&mut *out, data).expect("views have text keys and finite numbers");
    let _ = out.write_all(b"\n\n");
}

/// Appends a position without an event.
pub(super) fn write_id(out: &mut Vec<u8>, id: &str) {
    let _ = writeln!(out, "id: {id}\n");
}

/// A response of `batches` of events, with heartbeats between them.
pub(super) fn response(batches: impl Stream<Item: Into<Bytes> + 'static> + Send + 'static) -> Response {
    let chunks = stream::iter([Bytes::from_static(OPENING)]).chain(batches.map(Into::into));
    streaming::response(MEDIA_TYPE, Some(Heartbeat::COMMENT), streaming::body(chunks))
}

/// The answer to a request for events that has failed. An `EventSource` gives up for good at any status but 200, so a node that
/// is only stopping or busy says so in a stream that ends at once.
pub(super) fn refusal(error: ApiError) -> Response {
    if error.status != StatusCode::SERVICE_UNAVAILABLE {
        return error.into_response();
    }
    let mut event = Vec::new();
    write(&mut event, "unavailable", None, &error.view.enveloped());
    response(stream::iter([event]))
}

/// `GET /v1/tracks/{track}/follow` as events: the content of its [records](super::records) in another form.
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
        // If the query has two positions, the last one counts.
        let query = uri.query().map(|query| format!("{query}&")).unwrap_or_default();
        uri = format!("{}?{query}position={position}", uri.path())
            .parse()
            .map_err(|_| invalid("query", &query, "a shorter one"))?;
    }
    let arguments = arguments(&uri)?;
    let awaits_oldest = arguments.iter().any(|(key, value)| key == "from" && value == "oldest")
        && !arguments.iter().any(|(key, _)| key == "position");
    let events = Events { position: Position::FIRST, awaits_oldest };
    let chunks = follow::chunks(node, track, &uri, Body::empty(), pace, Naming::Nameless, events).await;
    Ok(chunks.map_or_else(refusal, response))
}

/// The objects and notices of a durable subscriber as events.
struct Events {
    position: Position,
    /// Whether the client wants the oldest object, and has got none. A position at a publication's beginning would turn the
    /// objects that nobody keeps any more into a gap.
    awaits_oldest: bool,
}

impl Format for Events {
    const IS_FOR_BROWSERS: bool = true;

    fn put_object(&mut self, batch: &mut Batch, id: u64, payload: Rope) {
        // The header of a video has smaller ids than the position.
        self.position = self.position.max(Position::new(self.position.epoch(), id.saturating_add(1)));
        self.awaits_oldest = false;
        let mut put = |content| {
            let object = ObjectView { id, content }.enveloped();
            write(&mut (&mut batch.bytes).writer(), "message", Some(&self.position.to_string()), &object);
        };
        if payload.bytes() <= COPY_BYTES_MAX {
            return put(payload_view(&payload.join()));
        }
        // The event is written with an empty payload, which is its last string, and the real payload is then spliced in there.
        let is_text = json_string::is_text(&payload);
        put(Payload { payload: is_text.then(String::new), payload_base64: (!is_text).then(String::new) });
        let quote = batch.bytes.iter().rposition(|byte| *byte == b'"').expect("the payload has quotes");
        let end = batch.bytes.split_off(quote).freeze();
        batch.end_with(json_string::encode(payload, is_text).chain([end]));
    }

    fn put_notice(&mut self, batch: &mut Batch, kind: NoticeKind, position: Position) {
        self.position = position;
        let is_withheld = self.awaits_oldest && position.epoch() != Position::FIRST.epoch();
        let id = if is_withheld { None } else { Some(position.to_string()) };
        let notice = Notice { kind, position: Some(position.to_string()) };
        let mut event = json!({ "schema": "banyan.notice/v1", "data": notice });
        if let Some(severity) = kind.severity() {
            event["data"]["severity"] = json!(severity);
        }
        let name = event["data"]["notice"].as_str().unwrap_or("unknown");
        write(&mut (&mut batch.bytes).writer(), name, id.as_deref(), &event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_object_makes_the_event_that_it_would_make_in_one_piece() {
        let text = "a\"\n\u{1}é€😀".repeat(4000).into_bytes();
        let (unfinished, invalid) = (&text[..text.len() - 1], [&text[..], b"\xff", &text[..]].concat());
        for payload in [&text[..], unfinished, &invalid[..], &invalid[1..], &invalid[2..]] {
            for piece_bytes in [1, 1000, 65_536] {
                let mut batch = Batch::default();
                let mut events = Events { position: Position::new(7, 0), awaits_oldest: false };
                events.put_object(&mut batch, 3, payload.chunks(piece_bytes).map(Bytes::copy_from_slice).collect());
                let mut whole = Vec::new();
                let object = ObjectView { id: 3, content: payload_view(payload) };
                write(&mut whole, "message", Some("7:4"), &object.enveloped());
                assert!(batch.flatten().eq(whole), "{} bytes in pieces of {piece_bytes}", payload.len());
            }
        }
    }
}
