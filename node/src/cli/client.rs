//! A client of a node's socket.

use std::{io, path::PathBuf, time::Duration};

use banyan_api::{
    publish::{EPOCH_HEADER, REPEATS_HEADER, SHOW_HEADER, STOPPED_TRAILER},
    receivers::{PREFER, PREFER_RECEIVERS},
    records, socket,
    subscribe::{DIGEST_HEADER, END_TRAILER, INTERRUPTED, PAUSED},
};
use banyan_proto::unstable::history::{Digest, Position};
use banyan_system::platform::local;
use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, Empty, Full, LengthLimitError, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request, Response,
    body::{Frame, Incoming},
    client::conn::http1,
    header::{self, HeaderMap, HeaderValue},
};
use hyper_util::rt::TokioIo;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{JoinHandle, yield_now},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::exit::{Exit, Failure, Outcome};
use crate::views::{Envelope, ErrorView, Published, Status, View, delivery::Delivered};

/// The maximum size of a JSON response, in bytes: enough to list 4,096 peers with rows of the maximum size.
const VIEW_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The timeout for a node's response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the response to a request that needs no work. Peers give up a node that is silent for so long.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for sending the acknowledgement of a received stream.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between two reports of a subscriber's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum size of a connection's read buffer, in bytes.
const READ_BYTES_MAX: usize = 1024 * 1024;

type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// A client of one node. Each request has a connection of its own.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    socket: PathBuf,
}

/// A streaming response. Dropping it closes its connection.
#[derive(Debug)]
pub(crate) struct Streamed {
    pub(crate) body: Incoming,
    headers: HeaderMap,
    connection: AbortOnDropHandle<()>,
}

impl Streamed {
    /// Whether the body consists of [records]. A node of an earlier version sends none.
    pub(crate) fn has_records(&self) -> bool {
        self.headers.get(header::CONTENT_TYPE).is_some_and(|media_type| media_type == records::MEDIA_TYPE)
    }

    /// Waits until the rest of the request is sent and the connection closes, for at most `CONFIRM_TIMEOUT`.
    pub(crate) async fn closed(self) {
        let _ = timeout(CONFIRM_TIMEOUT, self.connection).await;
    }
}

/// Tells the node how many objects of a response are written, so that they count however the subscriber ends.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The objects that the output had before this response.
    before: u64,
    written: watch::Receiver<u64>,
    next_at: Instant,
}

impl Progress {
    pub(crate) fn new((before, written): (u64, watch::Receiver<u64>)) -> Self {
        Self { before, written, next_at: Instant::now() }
    }

    /// The next frame of the request. Cancel-safe.
    async fn next(&mut self) -> Frame<Bytes> {
        sleep_until(self.next_at).await;
        if self.written.changed().await.is_err() {
            return std::future::pending().await;
        }
        self.next_at = Instant::now() + PROGRESS_INTERVAL;
        let objects = self.written.borrow_and_update().saturating_sub(self.before);
        Frame::data(format!("{objects}\n").into())
    }
}

/// A publication that is under way.
#[derive(Debug)]
pub(crate) struct Publication<T = Published> {
    /// Used as a signal: the token is cancelled as soon as the node has accepted the publication.
    pub(crate) accepted: CancellationToken,
    ends: Ends,
    answer: JoinHandle<Outcome<T>>,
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

impl<T> Publication<T> {
    /// A publication that `run` carries out by itself.
    pub(crate) fn spawn<F>(run: impl FnOnce(Ends) -> F) -> Self
    where
        F: Future<Output = Outcome<T>> + Send + 'static,
        T: Send + 'static,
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

    /// Makes the request end with a trailer that reports an orderly stop. Call this method before dropping the sender of the chunks.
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

    /// Waits for the node's response, which arrives when the chunks have ended or the node rejects them. Cancel-safe.
    pub(crate) async fn answer(&mut self) -> Outcome<T> {
        (&mut self.answer).await.unwrap_or_else(|error| {
            Err(Failure::internal(format!("the publication failed: {error}"), "this is a bug; please report it"))
        })
    }
}

impl Client {
    pub(crate) fn new(socket: PathBuf) -> Outcome<Self> {
        socket::check_length(&socket)?;
        Ok(Self { socket })
    }

    /// Sends a GET request for `path`, and parses the response as the view `T`.
    pub(crate) async fn view<T: View + DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        self.send(Method::GET, path, None::<&()>).await
    }

    /// Fetches the tracks that the node already knows. This sends no query to the mesh, so many machines can call it at once.
    pub(crate) async fn known_tracks(&self) -> Outcome<crate::views::Tracks> {
        self.known("/v1/tracks").await
    }

    /// As [`Client::view`], but the node answers from what it knows already.
    pub(crate) async fn known<T: View + DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        let mut request = request(Method::GET, path, empty());
        request.headers_mut().insert(header::CACHE_CONTROL, header::HeaderValue::from_static("only-if-cached"));
        let answer = async {
            let (response, _connection) = self.request(request).await?;
            self.read_view(response).await
        };
        timeout(ANSWER_TIMEOUT, answer).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Requests a document and returns it unparsed.
    pub(crate) async fn document(&self, path: &str) -> Outcome<serde_json::Value> {
        let answer = async {
            let (response, _connection) = self.request(request(Method::GET, path, empty())).await?;
            if !response.status().is_success() {
                return Err(self.read_error(response).await);
            }
            serde_json::from_slice(&self.read(response).await?).map_err(|_| self.not_understood())
        };
        timeout(ANSWER_TIMEOUT, answer).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Sends a request with an optional JSON body, and parses the response as the view `T`.
    pub(crate) async fn send<T: View + DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        document: Option<&impl Serialize>,
    ) -> Outcome<T> {
        let document = document.map(|document| serde_json::to_vec(document).expect("documents have text keys"));
        let body = full(document.unwrap_or_default().into());
        let answer = async {
            let (response, _connection) = self.request(request(method, path, body)).await?;
            self.read_view(response).await
        };
        timeout(ANSWER_TIMEOUT, answer).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Posts `body`, and parses the response as the view `T`. `patience` is added to the usual timeout.
    pub(crate) async fn post<T: View + DeserializeOwned>(
        &self,
        path: &str,
        body: Bytes,
        patience: Duration,
    ) -> Outcome<T> {
        let answer = async {
            let (response, _connection) = self.request(request(Method::POST, path, full(body))).await?;
            self.read_view(response).await
        };
        timeout(ANSWER_TIMEOUT + patience, answer).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Posts `body`, and returns the streaming response.
    pub(crate) async fn post_for_stream(&self, path: &str, body: Bytes) -> Outcome<Streamed> {
        self.open_stream(request(Method::POST, path, full(body))).await
    }

    /// Posts the chunks of `body` while the response is read.
    pub(crate) async fn converse(&self, path: &str, body: mpsc::Receiver<Bytes>) -> Outcome<Streamed> {
        let frames = stream::unfold(body, async |mut body| Some((Ok(Frame::data(body.recv().await?)), body)));
        self.open_stream(request(Method::POST, path, StreamBody::new(frames).boxed_unsync())).await
    }

    /// Fails unless the node and its main loop respond promptly.
    pub(crate) async fn expect_running(&self) -> Outcome {
        match timeout(PROMPT_TIMEOUT, self.view::<Status>("/v1/status")).await {
            Ok(answer) => answer.map(drop),
            Err(_) => Err(self.frozen(PROMPT_TIMEOUT)),
        }
    }

    /// Awaits `answer`, which the node owes after `wait`. Fails if the node is not prompt then.
    pub(crate) async fn in_time<T>(&self, wait: Duration, answer: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let wait = wait.saturating_add(PROMPT_TIMEOUT);
        timeout(wait, answer).await.unwrap_or_else(|_| Err(self.frozen(wait)))
    }

    /// The error for a node that has a socket, but has not responded within `waited`.
    pub(crate) fn frozen(&self, waited: Duration) -> Failure {
        let message = format!("the node on {} did not answer within {} s", self.socket.display(), waited.as_secs());
        Failure::new(
            Exit::Timeout,
            message,
            "check whether its process is suspended or out of file descriptors, or the machine is overloaded",
        )
    }

    fn timed_out(&self) -> Failure {
        let message = format!("the node on {} did not answer within 30 s", self.socket.display());
        Failure::new(Exit::Timeout, message, "is its machine overloaded? try again")
    }

    /// Sends a GET request for `path`, and returns the streaming response.
    pub(crate) async fn stream(&self, path: &str) -> Outcome<Streamed> {
        self.open_stream(request(Method::GET, path, empty())).await
    }

    /// Subscribes to a track. Delivery is acknowledged to the publisher only after `confirmation` is sent.
    pub(crate) async fn stream_confirmed(
        &self,
        path: &str,
        confirmation: oneshot::Receiver<()>,
        progress: Progress,
    ) -> Outcome<Streamed> {
        let frames = stream::unfold(Some((confirmation, progress)), async |state| {
            let (mut confirmation, mut progress) = state?;
            tokio::select! {
                biased;
                sent = &mut confirmation => Some((Err(io::Error::other(sent.err()?)), None)),
                frame = progress.next() => Some((Ok(frame), Some((confirmation, progress)))),
            }
        });
        let mut request = request(Method::GET, path, StreamBody::new(frames).boxed_unsync());
        request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(records::MEDIA_TYPE));
        self.open_stream(request).await
    }

    /// Follows a track after the objects that `digest` covers. Each of the `confirmations` says that a publication was written to its end.
    pub(crate) async fn stream_with_confirmations(
        &self,
        method: Method,
        path: &str,
        digest: Digest,
        confirmations: mpsc::Receiver<()>,
        progress: Progress,
    ) -> Outcome<Streamed> {
        let frames = stream::unfold((confirmations, progress), async |(mut confirmations, mut progress)| {
            let frame = tokio::select! {
                confirmation = confirmations.recv() => match confirmation {
                    Some(()) => Ok(Frame::data(Bytes::from_static(b"\n"))),
                    // A body that ends would confirm everything.
                    None => Err(io::ErrorKind::Interrupted.into()),
                },
                frame = progress.next() => Ok(frame),
            };
            Some((frame, (confirmations, progress)))
        });
        let mut request = request(method, path, StreamBody::new(frames).boxed_unsync());
        request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        request.headers_mut().insert(DIGEST_HEADER, digest.to_string().parse().expect("it has digits and colons"));
        self.open_stream(request).await
    }

    async fn open_stream(&self, request: Request<RequestBody>) -> Outcome<Streamed> {
        let (response, connection) = self.request(request).await?;
        if !response.status().is_success() {
            return Err(self.read_error(response).await);
        }
        let (head, body) = response.into_parts();
        Ok(Streamed { body, headers: head.headers, connection })
    }

    /// Begins or resumes a publication with `reconnect`. Returns its epoch once the node has accepted it.
    pub(crate) async fn publish_resumable(
        &self,
        path: &str,
        repeats: Option<Position>,
        frames: mpsc::Receiver<io::Result<Frame<Bytes>>>,
    ) -> Outcome<(u64, Streamed)> {
        let frames = stream::unfold(frames, async |mut frames| Some((frames.recv().await?, frames)));
        let mut request = request(Method::PUT, path, StreamBody::new(frames).boxed_unsync());
        request.headers_mut().insert(header::TRAILER, HeaderValue::from_static("banyan-end, banyan-stopped"));
        if let Some(position) = repeats {
            request.headers_mut().insert(REPEATS_HEADER, position.to_string().parse().expect("a position is ASCII"));
        }
        let stream = self.open_stream(request).await?;
        let epoch = stream.headers.get(EPOCH_HEADER).and_then(|epoch| epoch.to_str().ok()?.parse().ok());
        Ok((epoch.ok_or_else(|| self.not_understood())?, stream))
    }

    /// Reads a body that is the view `T`, or an error that came too late for the response's status.
    pub(crate) async fn read_late_answer<T: View + DeserializeOwned>(&self, mut stream: Streamed) -> Outcome<T> {
        let mut bytes = Vec::new();
        while let Some(frame) = stream.body.frame().await {
            let chunk = frame.map_err(|error| self.connection_lost(&error))?.into_data().unwrap_or_default();
            // Spaces may come for years before the answer.
            bytes.extend_from_slice(if bytes.is_empty() { chunk.trim_ascii_start() } else { &chunk });
            if bytes.len() > VIEW_BYTES_MAX {
                return Err(self.not_understood());
            }
        }
        match serde_json::from_slice::<Envelope<T>>(&bytes) {
            Ok(envelope) if envelope.schema == T::SCHEMA => Ok(envelope.data),
            _ => Err(self.parse_error(&bytes)),
        }
    }

    /// Publishes the data from `chunks`. Nothing is read before the node has accepted.
    pub(crate) fn publish(&self, path: String, chunks: mpsc::Receiver<Bytes>) -> Publication {
        self.publish_with(&path, chunks, HeaderMap::new())
    }

    /// Like `publish`, but asks the node to list the receivers in its response. A node may omit the list.
    /// With `is_show`, the node's stop ends the publication in order.
    pub(crate) fn deliver(&self, path: &str, chunks: mpsc::Receiver<Bytes>, is_show: bool) -> Publication<Delivered> {
        let mut headers = HeaderMap::new();
        headers.insert(PREFER, HeaderValue::from_static(PREFER_RECEIVERS));
        if is_show {
            headers.insert(SHOW_HEADER, HeaderValue::from_static("true"));
        }
        self.publish_with(path, chunks, headers)
    }

    fn publish_with<T>(&self, path: &str, chunks: mpsc::Receiver<Bytes>, headers: HeaderMap) -> Publication<T>
    where
        T: View + DeserializeOwned + Send + 'static,
    {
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
        let answer = banyan_system::spawn(async move {
            let (response, _connection) = client.request(request).await?;
            client.read_view(response).await
        });
        Publication { accepted, ends, answer }
    }

    /// The error for a lost connection to the node.
    pub(crate) fn connection_lost(&self, error: &dyn std::error::Error) -> Failure {
        let message = format!("the node on {} went away: {error}", self.socket.display());
        Failure::new(Exit::Unreachable, message, "start it again with `banyan run`")
    }

    async fn request(&self, request: Request<RequestBody>) -> Outcome<(Response<Incoming>, AbortOnDropHandle<()>)> {
        let stream = local::connect(&self.socket).await.map_err(|error| self.unreachable(&error))?;
        let mut http = http1::Builder::new();
        http.max_buf_size(READ_BYTES_MAX);
        let (mut sender, connection) =
            http.handshake(TokioIo::new(stream)).await.map_err(|error| self.connection_lost(&error))?;
        // Ignore the connection's result: any error is also reported by the request or by the response body.
        let connection = AbortOnDropHandle::new(banyan_system::spawn(async move {
            let _ = connection.await;
        }));
        let response = sender.send_request(request).await.map_err(|error| self.connection_lost(&error))?;
        Ok((response, connection))
    }

    async fn read_view<T: View + DeserializeOwned>(&self, response: Response<Incoming>) -> Outcome<T> {
        if !response.status().is_success() {
            return Err(self.read_error(response).await);
        }
        let bytes = self.read(response).await?;
        match serde_json::from_slice::<Envelope<T>>(&bytes) {
            Ok(envelope) if envelope.schema == T::SCHEMA => Ok(envelope.data),
            _ => Err(self.not_understood()),
        }
    }

    async fn read_error(&self, response: Response<Incoming>) -> Failure {
        match self.read(response).await {
            Ok(bytes) => self.parse_error(&bytes),
            Err(failure) => failure,
        }
    }

    fn parse_error(&self, bytes: &[u8]) -> Failure {
        match serde_json::from_slice::<Envelope<ErrorView>>(bytes) {
            Ok(envelope) => envelope.data.into(),
            Err(_) => self.not_understood(),
        }
    }

    async fn read(&self, response: Response<Incoming>) -> Outcome<Bytes> {
        match Limited::new(response.into_body(), VIEW_BYTES_MAX).collect().await {
            Ok(body) => Ok(body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => Err(self.not_understood()),
            Err(error) => Err(self.connection_lost(&*error)),
        }
    }

    fn unreachable(&self, error: &io::Error) -> Failure {
        let path = self.socket.display();
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused | io::ErrorKind::NotADirectory => {
                let hint = "start a node with `banyan run`, or select one with --socket or --mesh";
                Failure::new(Exit::Unreachable, format!("no node answers on {path}"), hint)
            }
            io::ErrorKind::PermissionDenied => {
                let hint = "only the node's user, root and the members of its --socket-group may talk to it";
                Failure::new(Exit::Denied, format!("access to {path} is denied"), hint)
            }
            _ => {
                let hint = "is this the socket of a node? see `banyan run --help`";
                Failure::new(Exit::Unreachable, format!("cannot reach a node on {path}: {error}"), hint)
            }
        }
    }

    pub(crate) fn not_understood(&self) -> Failure {
        let message = format!("the response on {} is not from a compatible Banyan node", self.socket.display());
        Failure::internal(message, "use the same version of banyan for both")
    }
}

/// The last frame of a published body, which says how its source has ended.
pub(crate) fn end_trailer(end: &'static str) -> Frame<Bytes> {
    Frame::trailers(HeaderMap::from_iter([(END_TRAILER, HeaderValue::from_static(end))]))
}

fn full(body: Bytes) -> RequestBody {
    Full::new(body).map_err(|never| match never {}).boxed_unsync()
}

fn empty() -> RequestBody {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

fn request(method: Method, path: &str, body: RequestBody) -> Request<RequestBody> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, "banyan")
        .header(header::TE, "trailers")
        .body(body)
        .expect("names and arguments are checked, so that paths need no escapes")
}
