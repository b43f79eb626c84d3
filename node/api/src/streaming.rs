//! Streaming responses. [`response`] builds all of them, so that each gets through a proxy.
//!
//! A proxy holds a response back until its buffer is full, unless a header forbids that. It also closes a connection that is
//! silent for too long, so a quiet stream gets heartbeats. Those also show a client that its node is not frozen.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use hyper::body::Frame;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::{header_contains, receivers::PREFER, records};

/// The response header with the seconds of silence after which a heartbeat comes.
const HEARTBEAT_HEADER: HeaderName = HeaderName::from_static("banyan-heartbeat");
/// Some HTTP libraries give up after 5 s of silence.
const INTERVAL: Duration = Duration::from_secs(3);

/// Bytes that mean nothing in the format of a stream, and the silence after which they are sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Heartbeat {
    bytes: &'static [u8],
    interval: Duration,
}

impl Heartbeat {
    /// For server-sent events.
    pub(super) const COMMENT: Self = Self { bytes: b":\n\n", interval: INTERVAL };
    /// For JSON lines.
    pub(super) const EMPTY_LINE: Self = Self { bytes: b"\n", interval: INTERVAL };
    /// For records.
    pub(super) const NOTICE: Self = Self { bytes: records::HEARTBEAT, interval: INTERVAL };
    /// For one JSON document.
    pub(super) const SPACE: Self = Self { bytes: b" ", interval: INTERVAL };

    pub(super) const fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// This heartbeat if the request has `Prefer: heartbeat`. Other clients may not expect it.
    pub(super) fn if_preferred(self, request: &HeaderMap) -> Option<Self> {
        header_contains(request, PREFER, "heartbeat").then_some(self)
    }
}

/// A response that streams `body`. With a `heartbeat`, the body must not wait in the middle of a line, record or event.
pub(super) fn response(media_type: &'static str, heartbeat: Option<Heartbeat>, body: Body) -> Response {
    let mut headers = HeaderMap::from_iter([
        (header::CONTENT_TYPE, HeaderValue::from_static(media_type)),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no")),
    ]);
    let Some(heartbeat) = heartbeat else { return (headers, body).into_response() };
    let seconds = heartbeat.interval.as_secs_f64().to_string();
    headers.insert(HEARTBEAT_HEADER, seconds.parse().expect("a number is ASCII"));
    let body = HeartbeatBody { body, heartbeat, due: Box::pin(sleep(heartbeat.interval)), is_quiet: false };
    (headers, Body::new(body)).into_response()
}

/// A body of `chunks`.
pub(super) fn body(chunks: impl Stream<Item: Into<Bytes> + 'static> + Send + 'static) -> Body {
    Body::from_stream(chunks.map(Ok::<_, Infallible>))
}

/// The JSON document of `answer`, which may take long. If the client wants heartbeats and the first one is due, the response
/// begins with the status 200, and only the document's schema tells a result from an error.
pub(super) fn with_heartbeats<A>(request: &HeaderMap, answer: A) -> impl Future<Output = Response> + use<A>
where
    A: Future<Output: IntoResponse> + Send + 'static,
{
    let heartbeat = Heartbeat::SPACE.if_preferred(request);
    let mut answer = answer.map(IntoResponse::into_response).boxed();
    async move {
        let Some(heartbeat) = heartbeat else { return answer.await };
        match timeout(heartbeat.interval, &mut answer).await {
            Ok(answer) => answer,
            Err(_) => late_document(Some(heartbeat), answer),
        }
    }
}

/// A response with the status 200 that begins at once, and ends with the JSON document of `answer`.
pub(super) fn late_document(
    heartbeat: Option<Heartbeat>,
    answer: impl Future<Output = Response> + Send + 'static,
) -> Response {
    let chunks = answer.map(|answer| answer.into_body().into_data_stream()).flatten_stream();
    response("application/json", heartbeat, Body::from_stream(chunks))
}

/// A body with heartbeats in its pauses.
struct HeartbeatBody {
    body: Body,
    heartbeat: Heartbeat,
    due: Pin<Box<Sleep>>,
    /// Whether `due` is set for the current pause. A busy stream never touches the timer.
    is_quiet: bool,
}

impl hyper::body::Body for HeartbeatBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.is_quiet = false;
            return Poll::Ready(frame);
        }
        let Heartbeat { bytes, interval } = self.heartbeat;
        if !std::mem::replace(&mut self.is_quiet, true) {
            self.due.as_mut().reset(Instant::now() + interval);
        }
        ready!(self.due.as_mut().poll(cx));
        self.is_quiet = false;
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(bytes)))))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use futures::stream;
    use http_body_util::BodyExt;

    use super::*;

    async fn text(response: Response) -> Bytes {
        response.into_body().collect().await.expect("it is whole").to_bytes()
    }

    #[tokio::test]
    async fn heartbeats_come_only_in_pauses() {
        let (chunks, mut queue) = tokio::sync::mpsc::channel(2);
        let heartbeat = Heartbeat::SPACE.every(Duration::ZERO);
        let source = body(stream::poll_fn(move |cx| queue.poll_recv(cx)));
        let mut beating = response("text/plain", Some(heartbeat), source).into_body().into_data_stream();
        for _ in 0..2 {
            for chunk in ["a", "b"] {
                chunks.try_send(chunk).expect("it is read");
            }
            for expected in ["a", "b", " ", " "] {
                assert_eq!(beating.next().await.expect("it goes on").expect("it is whole"), expected);
            }
        }
        drop(chunks);
        assert!(beating.next().await.is_none());
    }

    #[tokio::test]
    async fn only_a_late_answer_loses_its_status() {
        let request = HeaderMap::from_iter([(PREFER, HeaderValue::from_static("receivers, heartbeat"))]);
        let prompt = with_heartbeats(&request, async { (StatusCode::CONFLICT, "{}") }).await;
        assert_eq!(prompt.status(), StatusCode::CONFLICT);
        let (answer, answered) = tokio::sync::oneshot::channel();
        let late = with_heartbeats(&request, async { answered.await.expect("it is sent") }).await;
        answer.send((StatusCode::CONFLICT, "{}")).expect("it is awaited");
        assert_eq!(late.status(), StatusCode::OK);
        assert_eq!(text(late).await, "{}");
    }
}
