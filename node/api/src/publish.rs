//! `PUT /v1/tracks/{track}/publish`: a request body becomes a track.
//!
//! The body is read no faster than the track accepts it, which gives the client backpressure. The track ends with the
//! body. If the body was live video or audio, as from a camera, the track is only paused, because the source may restart.
//!
//! Unless the client names a mode, a body of bytes is live if it is audio or video. Its publication begins with its first bytes.
//!
//! The publication is interrupted if the body is aborted or cannot be cut into objects. Subscribers are then told that the rest
//! is missing. The trailer `banyan-end: interrupted` has the same effect, except that live video or audio is paused. With
//! `banyan-end: paused` the client says that its source was stopped gracefully. An unfinished line is dropped in all cases.
//!
//! The node's shutdown interrupts a publication too. A live one with the header `banyan-show` is paused instead.
//!
//! With `reconnect`, the response begins as soon as the publication has, and names its epoch (the publication's number). The
//! node's shutdown then leaves the publication open, and the client continues it on the next node with `resume`. With `stored`
//! the client has its objects on disk, so its own end leaves the publication open too, unless the body is complete. If another
//! publisher takes over, or nodes hold different objects under the same ids, the error says from which object on to
//! publish again.
//!
//! With `parts`, the body comes as an [upload](super::uploads), and the response says in lines what happens.

use std::time::{Duration, Instant};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, Uri},
    response::{IntoResponse, Response},
};
use banyan_gossip::TrackName;
use banyan_media::Piece;
use banyan_proto::{
    relay::{Mark, Mode, Terms},
    views::{Published, delivery::Delivery, uploads::Accepted},
};
use banyan_runtime::{
    Node, NodeError, Publisher,
    resumable::{Publishing, Resumption},
    video::Show,
};
use banyan_system::logging;
use banyan_video::ingest::live_track::CountingPublisher;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use http_body_util::BodyExt;

use super::{
    Shared,
    cutter::Cutter,
    error::ApiError,
    json_view, query,
    receivers::Report,
    store::{self, STORE_HEADER},
    streaming::{self, Heartbeat},
    subscribe::{END_TRAILER, INTERRUPTED, PAUSED},
    topics::{JSON_LINES, json_line},
    uploads::UPLOAD_HEADER,
};

/// The response header with the epoch of a publication that its client may resume.
pub const EPOCH_HEADER: HeaderName = HeaderName::from_static("banyan-epoch");

/// The request header with the position in an earlier publication that a stored publication's first object had.
pub const REPEATS_HEADER: HeaderName = HeaderName::from_static("banyan-repeats");

/// The request header which says that a live publication, such as a film, is to end gracefully when the node stops.
pub const SHOW_HEADER: HeaderName = HeaderName::from_static("banyan-show");

/// The trailer which says that an interrupted source has not failed, but was stopped by its user.
pub const STOPPED_TRAILER: HeaderName = HeaderName::from_static("banyan-stopped");

/// How long the body of a rejected request is drained, so that the client can read the error response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A client with a store always gets spaces as a heartbeat before its response. While its body is not read, only a write detects
/// a disconnect.
const STORED_HEARTBEAT: Heartbeat = Heartbeat::SPACE.every(Duration::from_millis(500));
/// A stream shorter than this does not count as live.
const LIVE_DURATION_MIN: Duration = Duration::from_secs(2);

/// A publication that the node has accepted.
struct Begun {
    epoch: u64,
    /// Publishes the rest of the body. Dropping it interrupts the publication.
    rest: BoxFuture<'static, Result<Published, ApiError>>,
}

/// Publishes a request body, or adds it to an upload.
pub(super) async fn publish(shared: &Shared, track: TrackName, uri: &Uri, headers: &HeaderMap, body: Body) -> Response {
    if store::is_asked(uri) {
        return store::serve(&shared.node, &track, uri, body, shared.stopping.clone()).await.into_response();
    }
    let arguments = match query::part(uri) {
        Ok(Some(part)) => return shared.uploads.add(track, part, body).await.map(json_view).into_response(),
        Ok(None) => parse_arguments(uri, headers),
        Err(error) => Err(error),
    };
    match arguments {
        Ok(arguments) if arguments.in_parts => {
            publish_parts(shared, track, arguments, headers, body).await.into_response()
        }
        Ok(arguments) => publish_body(&shared.node, track, &arguments, headers, body).await.into_response(),
        Err(error) => refuse(body, error).into_response(),
    }
}

async fn publish_body(
    node: &Node,
    track: TrackName,
    arguments: &query::Publish,
    headers: &HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let Begun { epoch, rest } = accept(node, track, arguments, headers, body).await?;
    let answer = rest.map(|delivered| delivered.map(json_view).into_response());
    if !arguments.reconnect {
        return Ok(answer.await);
    }
    let is_stored = arguments.keep.is_some_and(|keep| keep.is_stored());
    let heartbeat = if is_stored { Some(STORED_HEARTBEAT) } else { Heartbeat::SPACE.if_preferred(headers) };
    Ok(([(EPOCH_HEADER, epoch)], streaming::late_document(heartbeat, answer)).into_response())
}

/// Opens an upload, and publishes it for as long as the client reads the response.
async fn publish_parts(
    shared: &Shared,
    track: TrackName,
    arguments: query::Publish,
    headers: &HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let has_body =
        || ApiError::bad_argument("with parts=true the request has no body", "send it with upload=ID&offset=0");
    super::body::collect(body, 0, has_body).await?;
    let (registration, body) = shared.uploads.open(&track)?;
    let id = [(UPLOAD_HEADER, registration.id().to_owned())];
    let (node, headers) = (shared.node.clone(), headers.clone());
    let lines = async move {
        let name = track.to_string();
        let Begun { epoch, rest } = match accept(&node, track, &arguments, &headers, body).await {
            Ok(begun) => begun,
            Err(error) => return stream::iter([json_line(error.view)]).boxed(),
        };
        let last = async move {
            let delivered = rest.await;
            drop(registration);
            delivered.map_or_else(|error| json_line(error.view), json_line)
        };
        stream::iter([json_line(Accepted { track: name, epoch })]).chain(last.into_stream()).boxed()
    };
    let body = streaming::body(lines.flatten_stream());
    Ok((id, streaming::response(JSON_LINES, Some(Heartbeat::EMPTY_LINE), body)).into_response())
}

/// Reads the replay at the start of `body`, if there is one, and begins or resumes the publication.
async fn accept(
    node: &Node,
    track: TrackName,
    arguments: &query::Publish,
    headers: &HeaderMap,
    body: Body,
) -> Result<Begun, ApiError> {
    let mut arguments = arguments.clone();
    let mut source = Source::new(&arguments, body);
    if arguments.detects_mode && source.begins_with_media().await? {
        arguments.mode = Mode::Live;
        source.live = true;
    }
    let report = Report::new(&arguments, headers);
    let publisher = match begin(node, &track, &arguments, report, &mut source).await {
        // Interrupt the track even if this task is dropped because the client disconnected during a blocked send.
        Ok(publisher) => publisher.interrupt_on_drop(),
        Err(mut error) => {
            if let Some(resume) = &arguments.resume
                && source.must_begin_again(&error)
            {
                error = error.with_objects(first_to_repeat(node, &track, resume.epoch, resume.end()).await);
            }
            return Err(refuse(source.body, error));
        }
    };
    let epoch = publisher.epoch();
    let objects = arguments.resume.as_ref().map_or(0, query::Resume::end);
    let published = Published { track: track.to_string(), epoch, objects, bytes: 0, receivers: None, paused: false };
    let is_show = source.live && headers.get(SHOW_HEADER).is_some_and(|value| value == "true");
    let show = if is_show { Some(node.video().add_show()) } else { None };
    let node = node.clone();
    let rest = async move {
        let delivered = deliver((&node, &track), publisher, report, &mut source, published, show).await;
        delivered.map_err(|error| refuse(source.body, error))
    };
    Ok(Begun { epoch, rest: rest.boxed() })
}

fn parse_arguments(uri: &Uri, headers: &HeaderMap) -> Result<query::Publish, ApiError> {
    let mut arguments = query::publish(uri)?;
    if let (Some(keep), Some(position)) = (arguments.keep, query::header(headers, &REPEATS_HEADER)?) {
        arguments.keep = Some(keep.repeating(position));
    }
    if headers.contains_key(STORE_HEADER) && arguments.mode == Mode::Reliable {
        arguments.keep = arguments.keep.map(|keep| if keep.is_stored() { keep.served() } else { keep });
    }
    Ok(arguments)
}

/// The first object of the publication `epoch` that a named subscriber may lack. The node has taken those below `taken`.
async fn first_to_repeat(node: &Node, track: &TrackName, epoch: u64, taken: u64) -> u64 {
    match node.confirmed_objects(track, epoch).await {
        Ok(confirmed) => confirmed.unwrap_or(taken).min(taken),
        // The node has stopped. A repeated object is better than a lost one.
        Err(_) => 0,
    }
}

/// Drains the rest of `body` in the background, and returns `error`.
fn refuse(mut body: Body, error: ApiError) -> ApiError {
    banyan_system::spawn(tokio::time::timeout(
        DRAIN_TIMEOUT,
        async move { while let Some(Ok(_)) = body.frame().await {} },
    ));
    error
}

async fn begin(
    node: &Node,
    track: &TrackName,
    arguments: &query::Publish,
    report: Report,
    source: &mut Source,
) -> Result<Publisher, ApiError> {
    let mut publishing = Publishing {
        terms: Terms { mode: arguments.mode, integrity: arguments.integrity, framing: arguments.source_framing },
        keep: arguments.keep,
        is_resumable: arguments.reconnect,
        resumption: None,
    };
    if let Some(resume) = &arguments.resume {
        let mut ring = node.resumed_track(arguments.mode, arguments.keep, resume.first()).await?;
        for &(first, count) in &resume.ranges {
            for id in first..first + count {
                let Some(Piece { payload, mark }) = source.next_object().await? else {
                    return Err(ApiError::bad_argument("the body ends within the replay", "send what `replay` names"));
                };
                ring.replay(Instant::now(), id, &payload, mark);
            }
        }
        publishing.resumption = Some(Box::new(Resumption { epoch: resume.epoch, age: resume.age, track: ring }));
    }
    report.begin(node, track, arguments, publishing).await
}

/// Publishes the rest of the body, and ends the publication.
async fn deliver(
    (node, track): (&Node, &TrackName),
    publisher: Publisher,
    report: Report,
    source: &mut Source,
    mut published: Published,
    show: Option<Show>,
) -> Result<Published, ApiError> {
    let taken_over = publisher.taken_over();
    let mut output = CountingPublisher::new(publisher);
    let sent = match &show {
        Some(show) => show.stopping.run_until_cancelled(source.publish(&mut output)).await,
        // The store has objects for the next publication, so report a takeover without waiting for another object.
        None if source.is_stored => tokio::select! {
            sent = source.publish(&mut output) => Some(sent),
            error = taken_over => Some(Err(error.into())),
        },
        None => Some(source.publish(&mut output).await),
    };
    let Some(mut sent) = sent else {
        let objects = published.objects + output.objects;
        output.publisher.pause().await?;
        return Err(ApiError::from(NodeError::Shutdown).with_objects(objects));
    };
    // The node's stop need not wait for the receivers' answers.
    drop(show);
    if sent.is_ok() && source.end == Some(BodyEnd::Failed) && source.may_come_back() {
        sent = output.mark_source_lost().await.map_err(ApiError::from);
    }
    published.objects += output.objects;
    published.bytes += output.bytes;
    let pauses = source.end == Some(BodyEnd::Paused) || source.may_come_back();
    let ended = match sent {
        // The store has what the receivers lack, so nothing is waited for.
        Ok(()) if pauses && source.is_stored => end(output.publisher, report, true, true).await,
        Ok(()) => {
            end(output.publisher, report, matches!(source.end, Some(BodyEnd::Failed | BodyEnd::Stopped)), pauses).await
        }
        Err(error) => Err(error),
    };
    let delivery = match ended {
        Ok(delivery) => delivery,
        Err(error) if source.must_begin_again(&error) => {
            return Err(error.with_objects(first_to_repeat(node, track, published.epoch, published.objects).await));
        }
        Err(error) => return Err(error.with_objects(published.objects)),
    };
    Ok(Published { receivers: delivery.map(|delivery| delivery.receivers), paused: pauses, ..published })
}

/// Ends the publication as its source has ended. With `pauses` the source may come back.
async fn end(
    publisher: Publisher,
    report: Report,
    has_failed: bool,
    pauses: bool,
) -> Result<Option<Delivery>, ApiError> {
    if !has_failed {
        return report.end(publisher, pauses).await;
    }
    if pauses {
        publisher.pause().await?;
    } else {
        publisher.interrupt();
    }
    Ok(None)
}

/// What the trailer of a body says of its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyEnd {
    Failed,
    /// The user has stopped the source, which may have had more.
    Stopped,
    Paused,
}

/// A body that is cut into objects.
struct Source {
    body: Body,
    cutter: Cutter,
    has_ended: bool,
    live: bool,
    /// Whether the client cuts video itself, as one that reconnects must, and has marked a start point.
    is_cut_video: bool,
    reconnects: bool,
    is_stored: bool,
    end: Option<BodyEnd>,
    /// When the first object was requested.
    started_at: Option<Instant>,
    /// The total time spent waiting for the body.
    waited: Duration,
}

impl Source {
    fn new(arguments: &query::Publish, body: Body) -> Self {
        let cutter = Cutter::new(arguments.framing, arguments.object_bytes);
        Self {
            body,
            cutter: if arguments.keep.is_some() || arguments.reconnect { cutter.for_feed() } else { cutter },
            has_ended: false,
            live: arguments.mode == Mode::Live,
            is_cut_video: false,
            reconnects: arguments.reconnect,
            is_stored: arguments.keep.is_some_and(|keep| keep.is_stored()),
            end: None,
            started_at: None,
            waited: Duration::ZERO,
        }
    }

    /// Reads as much of the body as is needed to tell whether it is audio or video.
    async fn begins_with_media(&mut self) -> Result<bool, ApiError> {
        let mut head = Vec::new();
        let mut is_media = None;
        while is_media.is_none() && !self.has_ended {
            head.extend_from_slice(&self.read_chunk().await?);
            is_media = banyan_media::is_media(&head);
        }
        self.cutter.push(head.into());
        Ok(is_media == Some(true))
    }

    /// Whether the body was live video or audio, whose source may restart. A body counts as live if the node spent at least
    /// half of the time waiting for data.
    fn may_come_back(&self) -> bool {
        let lasted = self.started_at.map(|at| at.elapsed()).unwrap_or_default();
        let is_media = self.cutter.is_media() || self.is_cut_video;
        self.live && is_media && lasted >= LIVE_DURATION_MIN && 2 * self.waited >= lasted
    }

    /// Whether `error` makes the client read its store again, for a new publication.
    fn must_begin_again(&self, error: &ApiError) -> bool {
        self.is_stored && error.view.code == "taken_over"
    }

    /// Publishes the rest of the body.
    async fn publish(&mut self, output: &mut CountingPublisher) -> Result<(), ApiError> {
        while let Some(piece) = self.next_object().await? {
            output.send(piece).await?;
        }
        Ok(())
    }

    /// The next object; `None` after the last one.
    async fn next_object(&mut self) -> Result<Option<Piece>, ApiError> {
        loop {
            let piece = self.next_piece()?;
            if piece.is_some() || self.has_ended {
                return Ok(piece);
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> Result<(), ApiError> {
        let chunk = self.read_chunk().await?;
        self.cutter.push(chunk);
        Ok(())
    }

    /// The data of the body's next frame, which may have none.
    async fn read_chunk(&mut self) -> Result<Bytes, ApiError> {
        let since = Instant::now();
        self.started_at.get_or_insert(since);
        let frame = self.body.frame().await;
        self.waited += since.elapsed();
        match frame.map(|frame| frame.map(hyper::body::Frame::into_data)) {
            None => self.has_ended = true,
            Some(Ok(Ok(chunk))) => return Ok(chunk),
            Some(Ok(Err(last))) => {
                let is_stopped = last.trailers_ref().is_some_and(|trailers| trailers.contains_key(STOPPED_TRAILER));
                self.end = match last.trailers_ref().and_then(|trailers| trailers.get(END_TRAILER)) {
                    Some(end) if end == INTERRUPTED && is_stopped => Some(BodyEnd::Stopped),
                    Some(end) if end == INTERRUPTED => Some(BodyEnd::Failed),
                    Some(end) if end == PAUSED => Some(BodyEnd::Paused),
                    _ => None,
                };
                if self.end.is_some() {
                    self.cutter.break_off();
                }
            }
            Some(Err(_)) => {
                logging::info!("a publishing client disconnected without ending its stream");
                return Err(ApiError::bad_argument("the stream broke off", "end it cleanly"));
            }
        }
        Ok(Bytes::new())
    }

    /// The next whole object of what has arrived. Once the body has ended, the next object of its rest.
    fn next_piece(&mut self) -> Result<Option<Piece>, ApiError> {
        let object = match self.cutter.next_object()? {
            None if self.has_ended => self.cutter.finish()?,
            object => object,
        };
        let Some((payload, mark)) = object else { return Ok(None) };
        self.is_cut_video |= self.reconnects && mark == Mark::Start;
        Ok(Some(Piece { payload, mark }))
    }
}
