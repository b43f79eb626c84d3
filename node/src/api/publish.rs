//! `PUT /v1/tracks/{track}/publish`: a request body becomes a track.
//!
//! The body is read no faster than the track accepts it, which gives the client backpressure. The track ends with the
//! body. If the body was live video or audio, as from a camera, the track is only paused, because the source may restart.
//!
//! The publication is interrupted if the body breaks off or cannot be cut into objects. Subscribers are then told that the
//! rest is missing. The trailer `banyan-end: interrupted` has the same effect, except that live video or audio is paused.

use std::time::{Duration, Instant};

use axum::{
    Json,
    body::Body,
    http::{HeaderMap, Uri},
    response::{IntoResponse, Response},
};
use banyan_gossip::TrackName;
use bytes::Bytes;
use http_body_util::BodyExt;

use super::{
    error::ApiError,
    framing::{self, Framing, FramingError, OBJECT_BYTES_DEFAULT},
    query,
    receivers::Report,
    subscribe::{END_TRAILER, INTERRUPTED},
};
use crate::{
    Node, Publisher, media,
    relay::{Mark, Mode},
    views::{Published, View, delivery::Delivered},
};

/// How long the body of a rejected request is drained, so that the client can read the error response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Publishes a request body.
pub(super) async fn publish(node: &Node, track: TrackName, uri: &Uri, headers: &HeaderMap, mut body: Body) -> Response {
    match run(node, track, uri, headers, &mut body).await {
        Ok(published) => Json(published.enveloped()).into_response(),
        Err(error) => {
            tokio::spawn(tokio::time::timeout(
                DRAIN_TIMEOUT,
                async move { while let Some(Ok(_)) = body.frame().await {} },
            ));
            error.into_response()
        }
    }
}

async fn run(
    node: &Node,
    track: TrackName,
    uri: &Uri,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<Delivered, ApiError> {
    let arguments = query::publish(uri)?;
    let report = Report::new(&arguments, headers);
    // Interrupt the track even if this task is dropped because the client disconnected during a blocked send.
    let mut publisher = report.begin(node, &track, &arguments).await?.interrupt_on_drop();
    let mut published = Published { track: track.to_string(), epoch: publisher.epoch(), objects: 0, bytes: 0 };
    let mut source = Source::new(&arguments);
    let sent = async {
        send_body(&mut publisher, &mut source, body, &mut published).await?;
        let pauses = source.may_come_back();
        if !source.failed {
            return report.end(publisher, pauses).await;
        }
        if pauses {
            publisher.pause().await?;
        } else {
            publisher.interrupt();
        }
        Ok(None)
    };
    let sent = sent.await;
    let delivery = sent.map_err(|error| error.with_objects(published.objects))?;
    Ok(Delivered::new(published, delivery))
}

/// A body that is cut into objects.
struct Source {
    cutter: Cutter,
    live: bool,
    /// Whether the client reported that its source failed.
    failed: bool,
    started_at: Instant,
    /// The total time spent waiting for the body.
    waited: Duration,
}

enum Cutter {
    Framed(framing::Cutter),
    /// A cutter for unframed bytes that may be video or audio.
    Media(media::Cutter),
    /// The body has ended, and all its objects have been returned.
    Ended,
}

/// A stream shorter than this does not count as live.
const LIVE_DURATION_MIN: Duration = Duration::from_secs(2);

impl Source {
    fn new(arguments: &query::Publish) -> Self {
        let cutter = match (arguments.framing, arguments.object_bytes) {
            (Framing::Bytes, None) => Cutter::Media(media::Cutter::new(OBJECT_BYTES_DEFAULT)),
            (framing, bytes) => Cutter::Framed(framing::Cutter::new(framing, bytes.unwrap_or(OBJECT_BYTES_DEFAULT))),
        };
        Self {
            cutter,
            live: arguments.mode == Mode::Live,
            failed: false,
            started_at: Instant::now(),
            waited: Duration::ZERO,
        }
    }

    async fn wait_for<T>(&mut self, body: impl Future<Output = T>) -> T {
        let since = Instant::now();
        let result = body.await;
        self.waited += since.elapsed();
        result
    }

    /// Whether the body was live video or audio, whose source may restart. A body counts as live if the node spent at least
    /// half of the time waiting for data.
    fn may_come_back(&self) -> bool {
        let lasted = self.started_at.elapsed();
        let media = matches!(&self.cutter, Cutter::Media(cutter) if cutter.container().is_some());
        self.live && media && lasted >= LIVE_DURATION_MIN && 2 * self.waited >= lasted
    }

    fn push(&mut self, chunk: Bytes) {
        match &mut self.cutter {
            Cutter::Framed(cutter) => cutter.push(chunk),
            Cutter::Media(cutter) => cutter.push(chunk),
            Cutter::Ended => {}
        }
    }

    fn next_object(&mut self) -> Result<Option<(Bytes, Mark)>, FramingError> {
        Ok(match &mut self.cutter {
            Cutter::Framed(cutter) => cutter.next_object()?.map(|object| (object, cutter.mark())),
            Cutter::Media(cutter) => cutter.next_piece().map(|piece| (piece.payload, piece.mark)),
            Cutter::Ended => None,
        })
    }

    /// Returns the next remaining object after the body has ended. Call it until it returns `None`.
    fn finish(&mut self) -> Result<Option<(Bytes, Mark)>, FramingError> {
        if let Cutter::Media(cutter) = &mut self.cutter {
            return Ok(cutter.finish().map(|piece| (piece.payload, piece.mark)));
        }
        let Cutter::Framed(cutter) = std::mem::replace(&mut self.cutter, Cutter::Ended) else { return Ok(None) };
        Ok(cutter.finish()?.map(|object| (object, Mark::Plain)))
    }
}

async fn send_body(
    publisher: &mut Publisher,
    source: &mut Source,
    body: &mut Body,
    published: &mut Published,
) -> Result<(), ApiError> {
    while let Some(frame) = source.wait_for(body.frame()).await {
        let Ok(chunk) = frame else {
            tracing::info!(track = published.track, "a publishing client is gone without ending its stream");
            return Err(ApiError::bad_argument("the stream broke off", "end it cleanly"));
        };
        match chunk.into_data() {
            Ok(chunk) => source.push(chunk),
            Err(last) => {
                let end = last.trailers_ref().and_then(|trailers| trailers.get(END_TRAILER));
                source.failed = end.is_some_and(|end| end == INTERRUPTED);
            }
        }
        while let Some(object) = source.next_object()? {
            send(publisher, object, published).await?;
        }
    }
    while let Some(object) = source.finish()? {
        send(publisher, object, published).await?;
    }
    Ok(())
}

async fn send(
    publisher: &mut Publisher,
    (object, mark): (Bytes, Mark),
    published: &mut Published,
) -> Result<(), ApiError> {
    let length = object.len();
    publisher.send_marked(object, mark).await?;
    published.objects += 1;
    published.bytes += length as u64;
    Ok(())
}
