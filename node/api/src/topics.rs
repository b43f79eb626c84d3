//! The routes of topics, and what [writing](super::put), [listening](super::listen) and requests share.

use std::{collections::BTreeMap, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::Response,
    routing::{get, post},
};
use banyan_gossip::PeerId;
use banyan_proto::views::{
    View,
    peers::PeerName,
    topics::{Payload, TopicsView},
};
use banyan_runtime::Node;
use banyan_system::text::{self, percent_decode};
use banyan_topics::{MessageId, TopicError};
use data_encoding::BASE64;
use futures::{Stream, StreamExt, stream};

use super::{
    Shared, clients,
    error::ApiError,
    json_view,
    listen::listen,
    not_allowed,
    put::{write, write_batch},
    query::{self, NoQuery},
    streaming::{self, Heartbeat},
};

/// Maximum number of peer labels that a stream caches.
const LABELS_MAX: usize = 4096;

/// The media type of JSON lines.
pub(super) const JSON_LINES: &str = "application/jsonl";

pub(super) fn routes() -> Router<Shared> {
    let writes = post(write).put(write).delete(write).fallback(async || not_allowed("POST, PUT, DELETE"));
    Router::new()
        .route("/v1/status/topics", get(status))
        .route("/v1/status/clients", get(super::clients::list))
        .route(
            "/v1/clients/{*id}",
            axum::routing::delete(super::clients::remove).fallback(async || not_allowed("DELETE")),
        )
        .route("/v1/topics", get(listen).post(write_batch).fallback(async || not_allowed("GET, POST")))
        .route("/v1/topics/{*topic}", writes)
}

async fn status(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(view(&shared.node)))
}

pub(super) fn view(node: &Node) -> TopicsView {
    let stats = node.hub().with(|topics, _| topics.stats());
    TopicsView {
        written: stats.written,
        received: stats.received,
        recovered: stats.recovered,
        gaps: stats.gaps,
        missed: stats.missed,
        listeners: stats.listeners,
        filters: stats.filters,
        queued_bytes: stats.queued_bytes,
        readers: stats.readers,
        writers: stats.writers,
        log_messages: stats.log_messages,
        log_bytes: stats.log_bytes,
        copies_bytes: stats.copies_bytes,
        stored_values: stats.stored_values,
        cached_values: stats.cached_values,
        asked: stats.asked,
        answered: stats.answered,
        responders: stats.responders,
        mqtt_clients: clients::connected(node),
    }
}

/// Formats message ids. It caches the last writer's peer id, since Base58 takes a third of the time for a small message.
#[derive(Default)]
pub(super) struct Ids {
    writer: Option<PeerId>,
    writer_text: String,
}

impl Ids {
    /// The same as `id.to_string()`.
    pub(super) fn text(&mut self, id: MessageId) -> String {
        if self.writer != Some(id.writer) {
            self.writer = Some(id.writer);
            self.writer_text = id.writer.to_string();
        }
        format!("{}:{}:{}", self.writer_text, id.epoch, id.number)
    }
}

/// A cache of the labels of nodes, by peer id.
#[derive(Default)]
pub(super) struct Labels(BTreeMap<PeerId, Option<String>>);

impl Labels {
    pub(super) async fn name(&mut self, node: &Node, peer: PeerId) -> PeerName {
        if !self.0.contains_key(&peer) {
            if self.0.len() > LABELS_MAX {
                self.0.clear();
            }
            let own = node.status().await.ok().and_then(|status| status.label);
            let peers = node.known_peers().await.unwrap_or_default().into_iter();
            self.0.extend(peers.filter_map(|peer| Some((peer.peer_id.parse().ok()?, peer.label))));
            self.0.insert(node.peer_id(), own);
        }
        let label = self.0.entry(peer).or_insert_with(|| node.hub().names(&peer).label);
        PeerName { peer_id: peer.to_string(), label: label.clone() }
    }

    pub(super) async fn names(&mut self, node: &Node, peers: &[PeerId]) -> Vec<PeerName> {
        let mut names = Vec::new();
        for peer in peers {
            names.push(self.name(node, *peer).await);
        }
        names
    }
}

pub(super) fn payload_view(bytes: &[u8]) -> Payload {
    match str::from_utf8(bytes) {
        Ok(text) => Payload { payload: Some(text.to_owned()), payload_base64: None },
        Err(_) => Payload { payload: None, payload_base64: Some(BASE64.encode(bytes)) },
    }
}

pub(super) fn write_json_line(view: impl View, out: &mut Vec<u8>) {
    serde_json::to_writer(&mut *out, &view.enveloped()).expect("views have text keys and finite numbers");
    out.push(b'\n');
}

pub(super) fn json_line(view: impl View) -> Vec<u8> {
    let mut line = Vec::new();
    write_json_line(view, &mut line);
    line
}

/// A streaming response of JSON lines. When the server stops, the response ends after the batches that are ready.
pub(super) fn json_lines_response(
    shared: &Shared,
    request: &HeaderMap,
    batches: impl Stream<Item = Vec<u8>> + Send + 'static,
) -> Response {
    let body = streaming::body(until_stopped(shared, batches));
    streaming::response(JSON_LINES, Heartbeat::EMPTY_LINE.if_preferred(request), body)
}

/// `batches`, up to those that are ready when the server stops.
pub(super) fn until_stopped<S>(shared: &Shared, batches: S) -> impl Stream<Item = Vec<u8>> + use<S>
where
    S: Stream<Item = Vec<u8>>,
{
    let state = (Box::pin(batches), shared.stopping.clone());
    stream::unfold(state, |(mut batches, stopping)| async move {
        let batch = tokio::select! {
            biased;
            batch = batches.next() => batch?,
            () = stopping.cancelled() => return None,
        };
        Some((batch, (batches, stopping)))
    })
}

/// The rest of the path after `prefix`.
pub(super) fn name_in(uri: &Uri, prefix: &str) -> Result<String, ApiError> {
    query::decode(uri.path().strip_prefix(prefix).unwrap_or_default())
}

/// The decoded query parameters. As in form encoding `+` is a space, except where it can be the wildcard: as a whole level.
pub(super) fn arguments(uri: &Uri) -> Result<Vec<(String, String)>, ApiError> {
    let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let decode = |pair: &str| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        percent_decode(key).zip(percent_decode(&with_spaces(value))).ok_or_else(|| ApiError::bad_encoding(pair))
    };
    pairs.map(decode).collect()
}

/// Replaces each `+` within a level of `value`, which is still encoded.
fn with_spaces(value: &str) -> String {
    let value = value.replace("%2F", "/").replace("%2f", "/");
    let mut levels = Vec::new();
    for level in value.split('/') {
        // At the edge of a level it is more likely a misplaced wildcard, which gets an error that explains it.
        let is_inner = !level.starts_with('+') && !level.ends_with('+');
        levels.push(if is_inner { level.replace('+', "%20") } else { level.to_owned() });
    }
    levels.join("/")
}

pub(super) fn parse_flag(key: &str, value: &str) -> Result<bool, ApiError> {
    match &*value.to_ascii_lowercase() {
        "" | "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(invalid(key, value, &format!("{key}=true"))),
    }
}

pub(super) fn parse_duration(key: &str, value: &str) -> Result<Duration, ApiError> {
    let year = Duration::from_secs(365 * 86_400);
    text::duration(value)
        .map(|time| time.min(year))
        .ok_or_else(|| invalid(key, value, &format!("{key}=30s or {key}=10m")))
}

pub(super) fn invalid(key: &str, value: &str, example: &str) -> ApiError {
    ApiError::bad_argument(format!("{} is not a valid {key}", query::quoted(value)), &format!("write {example}"))
}

impl From<TopicError> for ApiError {
    fn from(error: TopicError) -> Self {
        let (status, code, hint) = match error {
            TopicError::InvalidName { .. } => (
                StatusCode::BAD_REQUEST,
                "invalid_name",
                "write to sensors/kitchen/temperature, and listen to sensors/+/temperature or sensors/#",
            ),
            TopicError::TooLarge => (
                StatusCode::PAYLOAD_TOO_LARGE,
                "object_too_large",
                "use `banyan send` for files, and a track for streams",
            ),
            TopicError::Forbidden { .. } => {
                (StatusCode::FORBIDDEN, "forbidden", "see the rules of this node with `banyan config show`")
            }
            TopicError::Full(_) => (StatusCode::CONFLICT, "busy", "see what is in use with `banyan topics`"),
            TopicError::TooManyNodes { .. } => {
                (StatusCode::CONFLICT, "busy", "name fewer nodes, or see `banyan publish --help`")
            }
            TopicError::UnknownQuestion => {
                (StatusCode::NOT_FOUND, "not_found", "answer each request once, within its timeout_ms")
            }
            TopicError::NoTarget(_) => (StatusCode::NOT_FOUND, "unknown_peer", "list the peers with `banyan peers`"),
            TopicError::NotSaved(_) => {
                (StatusCode::INSUFFICIENT_STORAGE, "disk_full", "free some space in the node's data directory")
            }
            _ => (StatusCode::SERVICE_UNAVAILABLE, "shutting_down", "start it again with `banyan run`"),
        };
        Self::new(status, code, error.to_string(), hint)
    }
}

#[cfg(test)]
mod tests {
    use banyan_topics::{Draft, Message, Topic};

    use super::*;

    #[test]
    fn the_text_of_an_id_does_not_depend_on_the_ids_before() {
        let mut id = Message::unlogged(Draft::new(Topic::new("a").expect("valid"), "".into())).id();
        let mut ids = Ids::default();
        for (number, writer) in (0..).zip([1, 1, 2, 1]) {
            id.writer = PeerId::from_key_bytes([writer; 32]);
            id.number = number;
            assert_eq!(ids.text(id), id.to_string());
        }
    }
}
