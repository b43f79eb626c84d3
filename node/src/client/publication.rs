//! One streaming HTTP request that publishes a track. Its body has the data, and a trailer says if the source stopped early.
//!
//! The node gives each publication of a track a number, its epoch, by which a later request can resume it.

use std::{io, time::Duration};

use banyan_api::{
    publish::{EPOCH_HEADER, SHOW_HEADER, STOPPED_TRAILER},
    receivers::{PREFER, PREFER_RECEIVERS},
    subscribe::{END_TRAILER, INTERRUPTED, PAUSED},
};
use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    Method,
    body::Frame,
    header::{self, HeaderMap, HeaderValue},
};
use tokio::{
    sync::mpsc,
    task::{JoinHandle, yield_now},
};
use tokio_util::sync::CancellationToken;

use super::{Client, Failure, Outcome, Streamed, connection::request};
use crate::views::Published;

/// The chunks of a request body.
pub(crate) type BodySender = mpsc::Sender<io::Result<Frame<Bytes>>>;

/// A publication that is under way.
#[derive(Debug)]
pub(crate) struct Publication {
    /// Used as a signal: the token is cancelled as soon as the node has accepted the publication.
    accepted: CancellationToken,
    ends: Ends,
    answer: JoinHandle<Outcome<Published>>,
}

/// The signals that say how the body of a [`Publication`] ends after its last chunk.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ends {
    pub(crate) interrupted: CancellationToken,
    pub(crate) failed: CancellationToken,
    pub(crate) paused: CancellationToken,
    /// Whether the command ends, so that no further node is waited for.
    pub(crate) stopped: CancellationToken,
}

impl Ends {
    /// The last frame of a body that is neither complete nor aborted.
    pub(crate) fn trailer(&self) -> Option<Frame<Bytes>> {
        if self.paused.is_cancelled() {
            Some(end_trailer(PAUSED))
        } else if self.failed.is_cancelled() && self.stopped.is_cancelled() {
            let trailers = [(END_TRAILER, INTERRUPTED), (STOPPED_TRAILER, "true")];
            Some(Frame::trailers(
                trailers.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect(),
            ))
        } else if self.failed.is_cancelled() {
            Some(end_trailer(INTERRUPTED))
        } else {
            None
        }
    }
}

impl Publication {
    /// A publication that `run` carries out by itself.
    pub(crate) fn spawn<F>(run: impl FnOnce(Ends) -> F) -> Self
    where
        F: Future<Output = Outcome<Published>> + Send + 'static,
    {
        let ends = Ends::default();
        Self { accepted: CancellationToken::new(), answer: banyan_system::spawn(run(ends.clone())), ends }
    }

    /// Makes the request abort after the last chunk, so that the node does not end the track normally. Call this method
    /// before dropping the sender of the chunks.
    pub(crate) fn interrupt(&self) {
        self.ends.interrupted.cancel();
    }

    /// Makes the request end with a trailer that reports a failed source. The node then treats live video or audio as
    /// paused, not as lost. Call this method before dropping the sender of the chunks.
    pub(crate) fn fail(&self) {
        self.ends.failed.cancel();
    }

    /// Makes the request end with a trailer that reports a graceful stop. Call this method before dropping the sender of the
    /// chunks.
    pub(crate) fn pause(&self) {
        self.ends.paused.cancel();
    }

    /// Says that the command ends, even if the node is away.
    pub(crate) fn stop(&self) {
        self.ends.stopped.cancel();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.ends.stopped.is_cancelled()
    }

    /// Waits until the node has accepted the publication.
    pub(crate) async fn accepted(&mut self) -> Outcome {
        let accepted = self.accepted.clone();
        tokio::select! {
            () = accepted.cancelled() => Ok(()),
            failure = self.failure() => Err(failure),
        }
    }

    /// Waits for a response while chunks are still to come, when any response is a failure. Cancel-safe.
    pub(crate) async fn failure(&mut self) -> Failure {
        self.answer().await.err().unwrap_or_else(|| Failure::bug("the publication ended before the stream did"))
    }

    /// Waits for the node's response, which arrives when the chunks have ended or the node rejects them. Cancel-safe.
    pub(crate) async fn answer(&mut self) -> Outcome<Published> {
        (&mut self.answer).await.unwrap_or_else(|error| Err(Failure::bug(format!("the publication failed: {error}"))))
    }
}

impl Client {
    /// Begins or resumes a publication with `reconnect`. Returns its epoch once the node has accepted it.
    pub(super) async fn publish_resumable(
        &self,
        path: &str,
        headers: HeaderMap,
        frames: mpsc::Receiver<io::Result<Frame<Bytes>>>,
    ) -> Outcome<(u64, Streamed)> {
        let frames = stream::unfold(frames, async |mut frames| Some((frames.recv().await?, frames)));
        let mut request = request(Method::PUT, path, StreamBody::new(frames).boxed_unsync());
        request.headers_mut().insert(header::TRAILER, HeaderValue::from_static("banyan-end, banyan-stopped"));
        request.headers_mut().extend(headers);
        let stream = self.open_stream(request).await?;
        let epoch = stream.headers.get(EPOCH_HEADER).and_then(|epoch| epoch.to_str().ok()?.parse().ok());
        Ok((epoch.ok_or_else(|| self.not_understood())?, stream))
    }

    /// Publishes the data from `chunks`. Nothing is read before the node has accepted.
    pub(crate) fn publish(&self, path: String, chunks: mpsc::Receiver<Bytes>) -> Publication {
        self.publish_with(&path, chunks, HeaderMap::new())
    }

    /// Like `publish`, but asks the node to list the receivers in its response. With `is_show`, the source is a media file
    /// that is played live, so the node's stop ends the publication gracefully.
    pub(crate) fn deliver(&self, path: &str, chunks: mpsc::Receiver<Bytes>, is_show: bool) -> Publication {
        let mut headers = HeaderMap::new();
        headers.insert(PREFER, HeaderValue::from_static(PREFER_RECEIVERS));
        if is_show {
            headers.insert(SHOW_HEADER, HeaderValue::from_static("true"));
        }
        self.publish_with(path, chunks, headers)
    }

    fn publish_with(&self, path: &str, chunks: mpsc::Receiver<Bytes>, headers: HeaderMap) -> Publication {
        let (accepted, ends) = (CancellationToken::new(), Ends::default());
        let frames = stream::unfold(((accepted.clone(), ends.clone()), chunks), |(tokens, mut chunks)| async move {
            let (accepted, ends) = &tokens;
            accepted.cancelled().await;
            let frame = match chunks.recv().await {
                Some(chunk) => Ok(Frame::data(chunk)),
                None if ends.interrupted.is_cancelled() => {
                    // Yield, so that the earlier chunks are written before the request is aborted.
                    yield_now().await;
                    Err(io::ErrorKind::Interrupted.into())
                }
                None => Ok(ends.trailer()?),
            };
            Some((frame, (tokens, chunks)))
        });
        let mut request = request(Method::PUT, path, StreamBody::new(frames).boxed_unsync());
        request.headers_mut().extend(headers);
        request.headers_mut().insert(header::EXPECT, HeaderValue::from_static("100-continue"));
        request.headers_mut().insert(header::TRAILER, HeaderValue::from_static("banyan-end, banyan-stopped"));
        let gate = accepted.clone();
        hyper::ext::on_informational(&mut request, move |_| gate.cancel());
        let client = self.clone();
        let answer = banyan_system::spawn(async move { client.fetch_view(request).await });
        Publication { accepted, ends, answer }
    }
}

/// The part of a query that resumes the publication `epoch`. The body begins with the objects of `stretches`, each of which is a
/// first id and a count.
pub(super) fn resume_query(epoch: u64, age: Duration, stretches: &[(u64, u64)]) -> String {
    let stretches: Vec<String> = stretches.iter().map(|(first, count)| format!("{first}:{count}")).collect();
    // A year is the greatest age that a node takes.
    let age_ms = age.as_millis().clamp(1, 365 * 86_400_000);
    format!("&resume={epoch}&replay={}&age={age_ms}ms", stretches.join(","))
}

/// The last frame of a published body, which says how its source has ended.
pub(crate) fn end_trailer(end: &'static str) -> Frame<Bytes> {
    Frame::trailers(HeaderMap::from_iter([(END_TRAILER, HeaderValue::from_static(end))]))
}
