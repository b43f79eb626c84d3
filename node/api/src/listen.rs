//! `GET /v1/topics`: last values and messages, with gaps and other conditions between them.
//!
//! The stream is JSON lines, or [server-sent events](super::sse) whose ids are [resume tokens](super::resume_token).
//!
//! A *writer* is a node that publishes messages, and its *epoch* grows when it restarts. *Last values* are retained messages.
//! The line `synced` says that they and the replay are complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::{
    Extension,
    extract::State,
    http::{HeaderMap, Uri},
    response::Response,
};
use banyan_gossip::PeerId;
use banyan_proto::views::{View, topics::Heard};
use banyan_runtime::{
    Node,
    topics::{ListenOptions, Listener},
};
use banyan_system::now_ms;
use banyan_topics::{Filter, Gap, GapReason, Item, Message, MessageId, Topic};
use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use super::{
    Shared,
    access::Right,
    error::ApiError,
    query,
    resume_token::{MARGIN_MS, ResumeToken},
    sse,
    topics::{
        Ids, Labels, arguments, invalid, json_line, json_lines_response, parse_duration, parse_flag, payload_view,
        until_stopped, write_json_line,
    },
};

/// Pending lines are batched into one chunk up to this size, in bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// The interval at which the time of a token is advanced.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(2);
/// An older position is clamped to this age, which is the most that any log holds.
const SINCE_MAX: Duration = Duration::from_secs(365 * 86_400);

pub(super) async fn listen(
    State(shared): State<Shared>,
    Extension(right): Extension<Right>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (mut filters, mut since, mut once, mut lost, mut position) = (Vec::new(), Duration::ZERO, false, false, None);
    for (key, value) in arguments(&uri)? {
        match &*key {
            "filter" => {
                right.check_topic(&value)?;
                filters.push(parse_filter(&value)?);
            }
            "since" => since = parse_duration(&key, &value)?,
            "position" => position = Some(value),
            "once" => once = parse_flag(&key, &value)?,
            "lost" => lost = parse_flag(&key, &value)?,
            _ => return Err(query::unknown_parameter(&key, "filter, since, position, once and lost")),
        }
    }
    if filters.is_empty() {
        return Err(ApiError::bad_argument(
            "the argument filter is missing",
            "write ?filter=sensors/%23, where %23 is #",
        ));
    }
    if lost {
        return Ok(lost_writers(&shared, &filters, since).await);
    }
    let mut token = ResumeToken::new(now_ms().saturating_sub(since.as_millis() as u64));
    let mut resumption = None;
    if let Some(text) = sse::last_id(&headers).or(position.as_deref()) {
        token = text.parse().map_err(|()| invalid("position", text, "the id of an event of these topics"))?;
        since = Duration::from_millis(now_ms().saturating_sub(token.since_ms)).min(SINCE_MAX);
        resumption = Some(Resumption::default());
    }
    let has_events = sse::is_wanted(&headers);
    let names: Vec<&str> = filters.iter().map(Filter::as_str).collect();
    let began = Instant::now();
    let listener = match shared.node.listen(&names, ListenOptions::default().since(since)) {
        Ok(listener) => listener,
        Err(error) if has_events => return Ok(sse::refusal(error.into())),
        Err(error) => return Err(error.into()),
    };
    let mut opening = Vec::new();
    sse::write_id(&mut opening, &token.to_string());
    let reading = Listening {
        node: shared.node.clone(),
        listener,
        ids: Ids::default(),
        filters,
        labels: Labels::default(),
        has_events,
        once,
        earlier: token.clone(),
        token,
        resumption,
        began,
        recent_values: BTreeMap::new(),
        missed: Vec::new(),
        newest: None,
        advance_at: None,
        has_ended: false,
        batch: Vec::new(),
    };
    let batches = stream::unfold(reading, async |mut reading| Some((reading.next_batch().await?, reading)));
    if has_events {
        return Ok(sse::response(stream::iter([opening]).chain(until_stopped(&shared, batches))));
    }
    Ok(json_lines_response(&shared, &headers, batches))
}

fn parse_filter(text: &str) -> Result<Filter, ApiError> {
    if text.starts_with("$share/") {
        let hint =
            "connect the workers by MQTT (`banyan run --mqtt`); without $share/GROUP/ each listener gets every message";
        return Err(ApiError::bad_argument("only MQTT clients can share a subscription", hint));
    }
    Ok(Filter::new(text)?)
}

/// One line `synced`, with the writers for which a listener of the last `time` still waits.
async fn lost_writers(shared: &Shared, filters: &[Filter], time: Duration) -> Response {
    let lost = shared.node.hub().with(|topics, now| topics.lost_writers(now, filters, time));

    let unreached = Labels::default().names(&shared.node, &lost).await;
    let line = json_line(Heard::Synced { unreached, missing: Vec::new() });
    json_lines_response(shared, &HeaderMap::new(), stream::iter([line]))
}

/// The state of a reconnected listener until it is synced.
#[derive(Default)]
struct Resumption {
    /// The writers whose logs no longer reach back to the token's time. Their next message shows whether anything is lost.
    expired: BTreeSet<PeerId>,
    /// The topics that have got a retained message on this connection. A value that follows corrects it.
    changed: BTreeSet<Topic>,
}

/// The state of one response.
struct Listening {
    node: Node,
    listener: Listener,
    ids: Ids,
    filters: Vec<Filter>,
    labels: Labels,
    has_events: bool,
    once: bool,
    token: ResumeToken,
    /// What the listener received before this connection.
    earlier: ResumeToken,
    resumption: Option<Resumption>,
    /// A moment just before the subscription was made.
    began: Instant,
    /// Until `synced`: of each writer, the newest last value that the token's time is too inexact to cover.
    recent_values: BTreeMap<PeerId, MessageId>,
    /// The writers that `synced` has named, and that are not back. The token stays before what they may have saved.
    missed: Vec<PeerId>,
    /// The last message since the token's time was advanced, with the time of its delivery.
    newest: Option<(Arc<Message>, Instant)>,
    /// When to advance the token next; `None` for JSON lines, and before the listener is synced.
    advance_at: Option<Instant>,
    has_ended: bool,
    batch: Vec<u8>,
}

impl Listening {
    /// Waits for the next batch of at least one line. Returns `None` at the end of the stream.
    async fn next_batch(&mut self) -> Option<Vec<u8>> {
        while !self.has_ended && self.batch.len() < BATCH_BYTES {
            let mut item = self.listener.try_next();
            if item.is_none() {
                self.advance_token();
                if !self.batch.is_empty() {
                    break;
                }
                item = match self.advance_at {
                    Some(due) => match timeout_at(due, self.listener.next()).await {
                        Ok(item) => item,
                        Err(_) => continue,
                    },
                    None => self.listener.next().await,
                };
            }
            // A long replay that is dropped would otherwise never yield.
            tokio::task::coop::consume_budget().await;
            self.handle(item).await;
        }
        if self.batch.is_empty() { None } else { Some(std::mem::take(&mut self.batch)) }
    }

    async fn handle(&mut self, item: Option<Item>) {
        match item {
            Some(Item::Message(message)) => self.handle_message(message).await,
            Some(Item::Value(value)) if self.has_had(&value) => {}
            Some(Item::Value(value)) => {
                self.note_if_recent(&value);
                self.write_message(&value, true);
            }
            Some(Item::Synced { unreached, missing }) => {
                for writer in self.resumption.take().unwrap_or_default().expired {
                    self.write_gap(writer, None, GapReason::Expired, false).await;
                }
                self.token.has_values |= unreached.is_empty();
                // Recording a message also covers its writer's earlier ones, so that must wait until the replay is complete.
                for id in std::mem::take(&mut self.recent_values).into_values() {
                    if unreached.is_empty() && !self.token.has(id) {
                        self.token.record(id, now_ms());
                    }
                }
                self.missed = unreached.iter().copied().filter(|writer| *writer != self.node.peer_id()).collect();
                self.advance_at = self.has_events.then(Instant::now);
                self.has_ended = self.once;
                let unreached = self.labels.names(&self.node, &unreached).await;
                let missing = self.labels.names(&self.node, &missing).await;
                if self.once {
                    // A listener that stays gets these messages when their writers return.
                    for writer in missing.iter().cloned() {
                        let reason = "unreachable".to_owned();
                        self.write("gap", Heard::Gap { writer, count: None, reason, doubt: false });
                    }
                }
                self.write("synced", Heard::Synced { unreached, missing });
            }
            Some(Item::Gap(gap)) => match &mut self.resumption {
                Some(resumption) if gap.reason == GapReason::Expired && self.token.knows(&gap.writer) => {
                    resumption.expired.insert(gap.writer);
                }
                _ => self.handle_gap(gap).await,
            },
            Some(Item::Refused(writer)) => {
                let writer = self.labels.name(&self.node, writer).await;
                self.write("refused", Heard::Refused { writer });
            }
            Some(_) => {}
            None => {
                self.has_ended = true;
                self.write("shutdown", Heard::Shutdown);
            }
        }
    }

    /// A listener that reconnects replays the past, and so sees the gaps from writers' crashes again.
    async fn handle_gap(&mut self, gap: Gap) {
        let mut is_certain = gap.is_certain;
        if let Some(epoch) = gap.ended_epoch {
            if self.earlier.has_reported_gap(&gap.writer, epoch) {
                return;
            }
            // The writer knows that it has written since the token's time, but the listener may have received all of that.
            if gap.is_of_past && self.earlier.has_read(&gap.writer, epoch) {
                is_certain = false;
            }
            self.token.record_gap(&gap.writer, epoch, now_ms());
        }
        self.write_gap(gap.writer, gap.count, gap.reason, is_certain).await;
    }

    async fn handle_message(&mut self, message: Arc<Message>) {
        let id = message.id();
        let had_expired = self.resumption.as_mut().is_some_and(|resumption| resumption.expired.remove(&id.writer));
        if had_expired && !self.token.reaches(id) {
            // The gap's count includes what the listener had on its earlier connection.
            self.write_gap(id.writer, None, GapReason::Expired, false).await;
        }
        if self.token.has(id) {
            return;
        }
        if let Some(resumption) = &mut self.resumption
            && message.is_retained()
        {
            resumption.changed.insert(message.topic().clone());
        }
        if self.has_events {
            self.token.record(id, now_ms());
        }
        self.write_message(&message, false);
        if self.has_events {
            self.newest = Some((message, Instant::now()));
        }
    }

    /// Remembers a last value that was written within the margin of the token's time. One that is newer than this connection
    /// is left out: it also comes as a message, and its writer's earlier messages may follow `synced`.
    fn note_if_recent(&mut self, value: &Message) {
        let is_syncing = self.has_events && self.advance_at.is_none();
        if !is_syncing || self.written_ms(value) + MARGIN_MS <= self.token.since_ms {
            return;
        }
        if self.node.hub().with(|topics, _| topics.age(value)) >= self.began.elapsed() {
            let id = value.id();
            let newest = self.recent_values.entry(id.writer).or_insert(id);
            *newest = id.max(*newest);
        }
    }

    /// Whether a reconnected listener has already received this last value.
    fn has_had(&self, value: &Message) -> bool {
        let Some(resumption) = &self.resumption else { return false };
        let is_old = self.token.has(value.id()) || self.written_ms(value) < self.token.since_ms;
        self.token.has_values && is_old && !resumption.changed.contains(value.topic())
    }

    /// Advances the token's time if that is due. The listener's queue must be empty.
    fn advance_token(&mut self) {
        if self.advance_at.is_none_or(|due| Instant::now() < due) {
            return;
        }
        self.advance_at = Some(Instant::now() + ADVANCE_INTERVAL);
        let before = self.token.since_ms;
        let time = Duration::from_millis(now_ms().saturating_sub(before));
        let newest = self.newest.take();
        let is_in_sync = self.node.hub().with(|topics, now| {
            let delay = newest.map(|(message, at)| topics.age(&message).saturating_sub(at.elapsed()));
            self.missed.retain(|writer| !topics.has_live_row(writer));
            self.missed.is_empty()
                && topics.lost_writers(now, &self.filters, time).is_empty()
                && delay < Some(Duration::from_millis(MARGIN_MS / 3))
        });
        self.token.advance(now_ms(), is_in_sync);
        if self.token.since_ms != before {
            sse::write_id(&mut self.batch, &self.token.to_string());
        }
    }

    /// When `message` was written, on this node's clock.
    fn written_ms(&self, message: &Message) -> u64 {
        now_ms().saturating_sub(self.node.hub().with(|topics, _| topics.age(message)).as_millis() as u64)
    }

    fn write_message(&mut self, message: &Message, last_value: bool) {
        let line = Heard::Message {
            topic: message.topic().to_string(),
            id: self.ids.text(message.id()),
            content: payload_view(message.payload()),
            retained: message.is_retained(),
            last_value,
            // The timestamp of an MQTT last will only orders it among other values: it is the time at which its client connected.
            unix_ms: if message.is_will() { self.written_ms(message) } else { message.unix_us() / 1000 },
        };
        self.write("message", line);
    }

    async fn write_gap(&mut self, writer: PeerId, count: Option<u64>, reason: GapReason, is_certain: bool) {
        let writer = self.labels.name(&self.node, writer).await;
        self.write("gap", Heard::Gap { writer, count, reason: reason.as_str().to_owned(), doubt: !is_certain });
    }

    fn write(&mut self, name: &str, line: Heard) {
        if self.has_events {
            sse::write(&mut self.batch, name, Some(&self.token.to_string()), &line.enveloped());
        } else {
            write_json_line(line, &mut self.batch);
        }
    }
}
