//! The routes of topics. Streams are JSON lines, and report gaps and other conditions in-band.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{Method, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use banyan_gossip::PeerId;
use banyan_proto::views::{
    View,
    peers::PeerName,
    topics::{Heard, Payload, TopicsView, Written},
};
use banyan_runtime::{
    Node,
    topics::{ListenOptions, Listener, PutOptions},
    unstable::NodeExt,
};
use banyan_system::text::{self, percent_decode};
use banyan_topics::{Filter, Item, Message, TopicError};
use bytes::Bytes;
use data_encoding::BASE64;
use futures::{Stream, StreamExt, stream};
use tokio::time::timeout;

use super::{Shared, body, clients, error::ApiError, json_view, not_allowed, query};

/// The default timeout for other nodes to acknowledge a written message.
const RECEIPTS_TIMEOUT: Duration = Duration::from_secs(10);
/// Pending lines are batched into one chunk up to this size, in bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// Maximum number of peer labels that a stream caches.
const LABELS_MAX: usize = 4096;

pub(super) fn routes() -> Router<Shared> {
    let writes = post(write).put(write).delete(write).fallback(async || not_allowed("POST, PUT, DELETE"));
    Router::new()
        .route("/v1/status/topics", get(status))
        .route("/v1/status/clients", get(super::clients::list))
        .route(
            "/v1/clients/{*id}",
            axum::routing::delete(super::clients::remove).fallback(async || not_allowed("DELETE")),
        )
        .route("/v1/topics", get(listen))
        .route("/v1/topics/{*topic}", writes)
}

async fn status(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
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

async fn write(State(shared): State<Shared>, method: Method, uri: Uri, body: Body) -> Result<Response, ApiError> {
    let (topic, removes) = (name_in(&uri, "/v1/topics/")?, method == Method::DELETE);
    let (mut retain, mut wait, mut patience) = (removes, 0, RECEIPTS_TIMEOUT);
    for (key, value) in arguments(&uri)? {
        match &*key {
            "retain" if !removes => retain = parse_flag(&key, &value)?,
            "wait" => wait = value.parse().map_err(|_| invalid(&key, &value, "wait=2, for two other nodes"))?,
            "timeout" => patience = parse_duration(&key, &value)?,
            _ => {
                return Err(query::unknown_parameter(
                    &key,
                    if removes { "wait and timeout" } else { "retain, wait and timeout" },
                ));
            }
        }
    }
    let payload = if removes { Bytes::new() } else { body::payload(body).await? };
    let (node, options) = (&shared.node, PutOptions::default().retain(retain));
    if wait == 0 {
        let id = node.put(&topic, payload, options).await?.to_string();
        return Ok(json_view(Written { topic, id, receipts: Vec::new() }));
    }
    let (mut receipts, mut peers) = (node.put_with_receipts(&topic, payload, options).await?, Vec::new());
    let _ = timeout(patience, async {
        while peers.len() < wait {
            let Some(peer) = receipts.next().await else { break };
            peers.push(peer);
        }
    })
    .await;
    let (id, receipts) = (receipts.id().to_string(), Labels::default().names(node, &peers).await);
    if receipts.len() >= wait {
        return Ok(json_view(Written { topic, id, receipts }));
    }
    let names: Vec<&str> = receipts.iter().map(|name| name.label.as_deref().unwrap_or(&name.peer_id)).collect();
    let who = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
    let message =
        format!("the message is written, but only {} of {wait} other nodes have confirmed it{who}", names.len());
    let hint = "only nodes with a matching listener confirm; those that are away get the message when they return";
    let mut error = ApiError::new(StatusCode::BAD_GATEWAY, "partial", message, hint);
    let ids: Vec<String> = peers.iter().map(ToString::to_string).collect();
    error.view.details.extend([("id".to_owned(), id), ("receipts".to_owned(), ids.join(","))]);
    Err(error)
}

async fn listen(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    let (mut filters, mut since, mut once, mut lost) = (Vec::new(), Duration::ZERO, false, false);
    for (key, value) in arguments(&uri)? {
        match &*key {
            "filter" => filters.push(value),
            "since" => since = parse_duration(&key, &value)?,
            "once" => once = parse_flag(&key, &value)?,
            "lost" => lost = parse_flag(&key, &value)?,
            _ => return Err(query::unknown_parameter(&key, "filter, since, once and lost")),
        }
    }
    if filters.is_empty() {
        return Err(ApiError::bad_argument(
            "the argument filter is missing",
            "write ?filter=sensors/%23, where %23 is #",
        ));
    }
    if lost {
        return lost_writers(&shared, &filters, since).await;
    }
    let options = ListenOptions::default().since(since);
    let listener = shared.node.listen(&filters.iter().map(String::as_str).collect::<Vec<_>>(), options)?;
    let reading =
        ListenStream { node: shared.node.clone(), listener, labels: Labels::default(), once, has_ended: false };
    Ok(json_lines_response(
        &shared,
        stream::unfold(reading, async |mut reading| Some((reading.next_batch().await?, reading))),
    ))
}

/// One line `synced`, with the writers for which a listener of the last `time` still waits.
async fn lost_writers(shared: &Shared, filters: &[String], time: Duration) -> Result<Response, ApiError> {
    let filters = filters.iter().map(|filter| Filter::new(filter)).collect::<Result<Vec<_>, _>>()?;
    let lost = shared.node.hub().with(|topics, now| topics.lost_writers(now, &filters, time));
    let mut line = Vec::new();
    write_json_line(Heard::Synced { unreached: Labels::default().names(&shared.node, &lost).await }, &mut line);
    Ok(json_lines_response(shared, stream::iter([line])))
}

/// The state of `GET /v1/topics`.
struct ListenStream {
    node: Node,
    listener: Listener,
    labels: Labels,
    once: bool,
    has_ended: bool,
}

impl ListenStream {
    /// Waits for the next batch of at least one line. Returns `None` at the end of the stream.
    async fn next_batch(&mut self) -> Option<Vec<u8>> {
        let mut batch = Vec::new();
        while !self.has_ended && batch.len() < BATCH_BYTES {
            let item = if batch.is_empty() { self.listener.next().await } else { self.listener.try_next() };
            let heard = match item {
                None if batch.is_empty() => Heard::Shutdown,
                None => break,
                Some(Item::Message(message)) => message_view(&message, false),
                Some(Item::Value(message)) => message_view(&message, true),
                Some(Item::Synced { unreached }) => {
                    Heard::Synced { unreached: self.labels.names(&self.node, &unreached).await }
                }
                Some(Item::Gap(gap)) => {
                    let writer = self.labels.name(&self.node, gap.writer).await;
                    Heard::Gap { writer, count: gap.count, reason: gap.reason.as_str().to_owned() }
                }
                Some(Item::Refused(writer)) => Heard::Refused { writer: self.labels.name(&self.node, writer).await },
                Some(_) => continue,
            };
            self.has_ended = heard == Heard::Shutdown || (self.once && matches!(heard, Heard::Synced { .. }));
            write_json_line(heard, &mut batch);
        }
        (!batch.is_empty()).then_some(batch)
    }
}

fn message_view(message: &Message, last_value: bool) -> Heard {
    Heard::Message {
        topic: message.topic().to_string(),
        id: message.id().to_string(),
        content: payload_view(message.payload()),
        retained: message.is_retained(),
        last_value,
        unix_ms: message.unix_us() / 1000,
    }
}

/// A cache of the labels of nodes, by peer id.
#[derive(Default)]
struct Labels(BTreeMap<PeerId, Option<String>>);

impl Labels {
    async fn name(&mut self, node: &Node, peer: PeerId) -> PeerName {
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

    async fn names(&mut self, node: &Node, peers: &[PeerId]) -> Vec<PeerName> {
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

/// A streaming response of JSON lines. When the server stops, the response ends after the batches that are ready.
pub(super) fn json_lines_response(shared: &Shared, batches: impl Stream<Item = Vec<u8>> + Send + 'static) -> Response {
    let state = (Box::pin(batches), shared.stopping.clone());
    let body = stream::unfold(state, async |(mut batches, stopping)| {
        let batch = tokio::select! {
            biased;
            batch = batches.next() => batch?,
            () = stopping.cancelled() => return None,
        };
        Some((Ok::<_, Infallible>(batch), (batches, stopping)))
    });
    ([(header::CONTENT_TYPE, "application/jsonl")], Body::from_stream(body)).into_response()
}

/// The rest of the path after `prefix`.
pub(super) fn name_in(uri: &Uri, prefix: &str) -> Result<String, ApiError> {
    let name = uri.path().strip_prefix(prefix).unwrap_or_default();
    percent_decode(name).ok_or_else(|| ApiError::bad_encoding(name))
}

/// The decoded query parameters. Unlike in form encoding, `+` is not a space, since it is the topic wildcard.
pub(super) fn arguments(uri: &Uri) -> Result<Vec<(String, String)>, ApiError> {
    let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let decode = |pair: &str| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        percent_decode(key).zip(percent_decode(value)).ok_or_else(|| ApiError::bad_encoding(pair))
    };
    pairs.map(decode).collect()
}

pub(super) fn parse_flag(key: &str, value: &str) -> Result<bool, ApiError> {
    match value {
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
    let value: String = value.chars().take(64).collect();
    ApiError::bad_argument(format!("{value:?} is not a valid {key}"), &format!("write {example}"))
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
                (StatusCode::NOT_FOUND, "not_found", "answer each question once, within its timeout_ms")
            }
            TopicError::NoTarget(_) => (StatusCode::NOT_FOUND, "unknown_peer", "see who there is with `banyan peers`"),
            TopicError::NotSaved(_) => {
                (StatusCode::INSUFFICIENT_STORAGE, "disk_full", "make room in the node's data directory")
            }
            _ => (StatusCode::SERVICE_UNAVAILABLE, "shutting_down", "start it again with `banyan run`"),
        };
        Self::new(status, code, error.to_string(), hint)
    }
}
