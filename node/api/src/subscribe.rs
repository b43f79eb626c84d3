//! `GET /v1/tracks/{track}/subscribe`: a track becomes a response body.
//!
//! Trailers report how the subscription ended, but only to clients that send `TE: trailers`:
//! `banyan-end: complete | origin-lost | timeout | too-slow | shutdown`, `banyan-missing: <objects>` and
//! `banyan-skipped: <objects>`. For other clients, an incomplete response is aborted before its last chunk.
//!
//! A request may have a body. Delivery is acknowledged to the publisher only after that body has ended, so a client can first
//! write the received data to disk. A chunk that is a number and a newline says how many objects it has written so far.
//!
//! A client that accepts records gets each gap as a notice between the objects, when it happens.
//!
//! Without a timeout, the subscription ends with the track, or when it is interrupted. Only a live track waits for its
//! publisher to return. If the source of a live stream stops, the subscription continues provided that the track is published
//! again within a minute.

use std::{convert::Infallible, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Uri, header},
    response::{IntoResponse, Response},
};
use banyan_gossip::TrackName;
use banyan_proto::relay::Rope;
use banyan_runtime::{
    End, Item, Node, Start, SubscribeOptions, Subscriber, Taken,
    delivery::ledger::{Account, Written},
    ending::{end_name, end_without_publisher, republish_deadline, sleep_until_deadline},
};
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame};
use tokio::{sync::oneshot, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    abort,
    batch::Batch,
    error::ApiError,
    framing::{Delimiter, Framing},
    pace::Pace,
    query,
    records::{self, Notice, NoticeKind},
    streaming::{self, Heartbeat},
};

/// The request header with the digest of what a named subscriber has got in earlier requests.
pub const DIGEST_HEADER: HeaderName = HeaderName::from_static("banyan-digest");

/// The trailer that says how a subscription ended.
pub const END_TRAILER: HeaderName = HeaderName::from_static("banyan-end");
/// The value of [`END_TRAILER`] for a published body whose source has failed.
pub const INTERRUPTED: &str = "interrupted";
/// The value of [`END_TRAILER`] for a published body whose source was stopped gracefully.
pub const PAUSED: &str = "paused";
/// The trailer with the number of publications that were interrupted. [`MISSING_TRAILER`] counts each of them as one object.
pub const BROKEN_TRAILER: HeaderName = HeaderName::from_static("banyan-broken");
/// The trailer with the number of missing objects.
pub const MISSING_TRAILER: HeaderName = HeaderName::from_static("banyan-missing");
/// The trailer with the number of objects that a subscription from `latest` or `oldest` skipped at its start.
/// It is sent only if the track may be a file.
pub const SKIPPED_TRAILER: HeaderName = HeaderName::from_static("banyan-skipped");

/// If a new subscription gets the end of the track within this time, assume that the end belongs to an earlier publication.
/// The subscription then waits for the next publication.
const LATE_END_WINDOW: Duration = Duration::from_secs(1);

/// How a client learns of a loss.
#[derive(Debug, Clone, Copy)]
pub(super) struct Form {
    /// Whether the client accepts no trailers, so that an incomplete response must be aborted.
    pub(super) aborts_on_loss: bool,
    /// Whether the client accepts records, which report each gap in-band.
    pub(super) has_records: bool,
    /// Only records have room for it.
    pub(super) heartbeat: Option<Heartbeat>,
}

/// Subscribes to a track.
pub(super) async fn subscribe(
    node: &Node,
    track: TrackName,
    uri: &Uri,
    Form { aborts_on_loss, has_records, heartbeat }: Form,
    request: Body,
    pace: Pace,
) -> Result<Response, ApiError> {
    let query::Subscribe { from, framing, is_passive, timeout } = query::subscribe(uri)?;
    let mut subscriber = node.subscribe(track, SubscribeOptions { from: from.unwrap_or_default() }).await?;
    if is_passive {
        subscriber.set_passive();
    }
    subscriber.need_confirmation();
    let (gone, (account_sender, account)) = (CancellationToken::new(), oneshot::channel());
    banyan_system::spawn(confirm(request, subscriber.written(), account, gone.clone()));
    let output = Output {
        subscriber,
        pace,
        from,
        account_sender,
        framing,
        is_passive,
        epoch: None,
        source_framing: None,
        has_records,
        cut_short: 0,
        interruptions: 0,
        timeout,
        last_object_at: Instant::now(),
        awaits_first_item: from.unwrap_or_default() == Start::Latest,
        batch: Batch::default(),
        publisher_lost_at: None,
        has_reported_loss: false,
        missing: 0,
        end: None,
    };
    let media_type = if has_records { records::MEDIA_TYPE } else { "application/octet-stream" };
    let trailers = [(header::TRAILER, "banyan-end, banyan-missing, banyan-skipped, banyan-broken")];
    let parts = output.into_stream().take_until(gone.cancelled_owned());
    let body =
        if aborts_on_loss { abort::body(parts) } else { Body::new(StreamBody::new(parts.map(Part::into_frame))) };
    Ok((trailers, streaming::response(media_type, heartbeat.filter(|_| has_records), body)).into_response())
}

/// Acknowledges delivery once the subscription and the body `request` have ended. Cancels `gone` if reading the body fails.
async fn confirm(mut request: Body, written: Written, account: oneshot::Receiver<Account>, gone: CancellationToken) {
    while !request.is_end_stream() {
        match request.frame().await {
            Some(Ok(frame)) => {
                if let Some(objects) = written_objects(&frame) {
                    written.set(objects);
                }
            }
            Some(Err(_)) => return gone.cancel(),
            None => break,
        }
    }
    if let Ok(account) = account.await {
        account.confirm();
    }
}

/// The number in a frame by which a client says how many objects it has written.
pub(super) fn written_objects(frame: &Frame<Bytes>) -> Option<u64> {
    str::from_utf8(frame.data_ref()?).ok()?.strip_suffix('\n')?.parse().ok()
}

/// A part of the response: a chunk of data, or the end with its trailers.
pub(super) enum Part {
    Data(Bytes),
    End { trailers: HeaderMap, is_whole: bool },
}

impl Part {
    fn into_frame(self) -> Result<Frame<Bytes>, Infallible> {
        Ok(match self {
            Self::Data(chunk) => Frame::data(chunk),
            Self::End { trailers, .. } => Frame::trailers(trailers),
        })
    }
}

/// A subscription that fills a response body.
struct Output {
    subscriber: Subscriber,
    pace: Pace,
    /// The start, if the client has named one.
    from: Option<Start>,
    /// When the subscription ends, this sends the subscriber's delivery record to the task that runs `confirm`.
    account_sender: oneshot::Sender<Account>,
    /// The framing of the client's output, if it has named one. With `has_records` the client applies it.
    framing: Option<Framing>,
    /// Whether the client has agreed to skip objects.
    is_passive: bool,
    /// The publication of the last object, and the framing of its source.
    epoch: Option<u64>,
    source_framing: Option<Framing>,
    has_records: bool,
    /// The number of publications that were left before their end, as far as the client was told.
    cut_short: u64,
    /// The number of interrupted publications that were read to their end.
    interruptions: u64,
    timeout: Option<Duration>,
    /// When the last object arrived; initially, when the subscription started.
    last_object_at: Instant,
    /// Whether the subscription started at `Start::Latest` and has received nothing yet.
    awaits_first_item: bool,
    /// Output that is ready to be sent.
    batch: Batch,
    /// When the publisher was lost; reset by each later object or gap. `None` while the track has a publisher.
    publisher_lost_at: Option<Instant>,
    /// Whether the client's last notice about the publisher was that it is gone.
    has_reported_loss: bool,
    missing: u64,
    end: Option<&'static str>,
}

impl Output {
    fn into_stream(self) -> impl Stream<Item = Part> {
        stream::unfold(Some(self), |output| async move {
            let mut output = output?;
            match output.next_chunk().await {
                Some(chunk) => Some((Part::Data(chunk), Some(output))),
                None => Some((output.finish(), None)),
            }
        })
    }

    /// The next bytes; `None` at the end.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.batch.next() {
                return Some(chunk);
            }
            if self.end.is_some() {
                return None;
            }
            self.pace.wait(self.subscriber.max_delay()).await;
            let deadline = self.deadline();
            let item = tokio::select! {
                // Queued items take priority over the timeout, however long the client has stopped reading.
                biased;
                item = self.subscriber.take_next() => item,
                () = sleep_until_deadline(deadline) => {
                    let is_lost = self.publisher_lost_at.is_some();
                    self.end = Some(if is_lost { end_without_publisher(&self.subscriber) } else { "timeout" });
                    continue;
                }
            };
            self.handle_item(item);
            while self.has_room() && self.pace.has_room() {
                let Some(item) = self.subscriber.take_next().now_or_never() else { break };
                self.handle_item(item);
            }
        }
    }

    /// The time at which the subscription ends unless another object arrives.
    fn deadline(&self) -> Option<Instant> {
        self.timeout
            .map(|timeout| self.last_object_at + timeout)
            .or_else(|| republish_deadline(&self.subscriber, self.publisher_lost_at))
    }

    fn has_room(&self) -> bool {
        self.end.is_none() && !self.batch.is_full()
    }

    /// Whether the subscription has just begun, and has missed every object of a publication that has ended. Of an
    /// empty publication it has missed nothing.
    fn has_come_too_late(&self) -> bool {
        self.subscriber.skipped() > 0 && self.last_object_at.elapsed() < LATE_END_WINDOW
    }

    fn handle_item(&mut self, item: Taken<Item>) {
        let awaits_first_item = std::mem::take(&mut self.awaits_first_item);
        let item = match item {
            Taken::Object(id, payload) => return self.handle_object(id, payload),
            Taken::Other(item) => item,
        };
        #[deny(clippy::wildcard_enum_match_arm)]
        match item {
            Item::End(End::Complete) if awaits_first_item && self.has_come_too_late() => self.subscriber.await_next(),
            Item::Gap { from, to } => {
                self.publisher_lost_at = self.publisher_lost_at.map(|_| Instant::now());
                self.missing = self.missing.saturating_add(to.saturating_sub(from));
                let is_interrupted = self.subscriber.is_interrupted_at(to);
                let to = to - u64::from(is_interrupted);
                if from < to {
                    self.notify(NoticeKind::Gap { from, to });
                }
                if is_interrupted {
                    self.interruptions += 1;
                    self.notify(NoticeKind::BrokenOff);
                }
            }
            Item::Epoch { .. } => {
                self.publisher_lost_at = None;
                let cut_short = self.subscriber.cut_short();
                if std::mem::replace(&mut self.cut_short, cut_short) < cut_short {
                    self.notify(NoticeKind::BrokenOff);
                }
            }
            Item::OriginLost(lost) => {
                self.publisher_lost_at = lost.then(Instant::now);
                // A subscription waits without a deadline for a publisher that has left within its publication.
                let is_missed = lost && self.subscriber.lacks_end();
                if std::mem::replace(&mut self.has_reported_loss, is_missed) != is_missed {
                    self.notify(if is_missed { NoticeKind::OriginLost } else { NoticeKind::OriginBack });
                }
            }
            Item::End(end) => self.end = Some(end_name(end)),
            Item::Object { .. } => debug_assert!(false, "an object is taken as a rope"),
            _ => {}
        }
    }

    fn notify(&mut self, kind: NoticeKind) {
        if self.has_records {
            Notice { kind, position: None }.encode(&mut self.batch.bytes);
        }
    }

    fn handle_object(&mut self, id: u64, payload: Rope) {
        self.last_object_at = Instant::now();
        self.publisher_lost_at = self.publisher_lost_at.map(|_| Instant::now());
        self.pace.count();
        let epoch = self.subscriber.epoch();
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            let framing = self.subscriber.framing();
            if std::mem::replace(&mut self.source_framing, framing) != framing {
                self.notify(NoticeKind::Framing { framing });
            }
        }
        let delimiter = match self.framing {
            _ if self.has_records => Delimiter::IdAndLength,
            Some(framing) => Delimiter::of(framing),
            None => Delimiter::of_source(self.source_framing),
        };
        delimiter.put_before(&mut self.batch.bytes, id, payload.bytes());
        self.batch.put_payload(payload, delimiter.after());
    }

    fn finish(self) -> Part {
        let (end, subscriber) = (self.end.unwrap_or("shutdown"), self.subscriber);
        let is_bytes = self.framing.or(subscriber.framing()).unwrap_or_default() == Framing::Bytes;
        let is_reliable = subscriber.is_reliable();
        // A reliable track in `bytes` framing is treated as a file, which is useless without its beginning.
        let is_file = is_bytes && is_reliable && self.from != Some(Start::Newest);
        // A track that has ended was not an endless feed, and the client has not asked for only a part of it.
        let needs_beginning = is_file || is_reliable && self.from.is_none() && !subscriber.is_paused();
        let may_be_file = is_reliable || is_bytes && !subscriber.has_start_points();
        let may_skip = matches!(self.from, None | Some(Start::Latest | Start::Oldest));
        let skipped = if may_skip && end == "complete" && may_be_file { subscriber.skipped() } else { 0 };
        let missing = self.missing.saturating_add(subscriber.cut_short()).saturating_add(if needs_beginning {
            skipped
        } else {
            0
        });
        // The client requested the timeout, so it counts as a normal end, except for a file.
        let is_whole = (missing == 0 || self.is_passive) && (end == "complete" || end == "timeout" && !is_file);
        let mut trailers =
            HeaderMap::from_iter([(END_TRAILER, HeaderValue::from_static(end)), (MISSING_TRAILER, missing.into())]);
        trailers.extend((skipped > 0).then(|| (SKIPPED_TRAILER, HeaderValue::from(skipped))));
        let broken = self.interruptions + subscriber.cut_short();
        if broken > 0 {
            trailers.insert(BROKEN_TRAILER, broken.into());
        }
        // An error means that the client has gone.
        let _ = self.account_sender.send(subscriber.into_account());
        Part::End { trailers, is_whole }
    }
}
