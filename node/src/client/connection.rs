//! A client of a node's socket.

use std::{io, path::PathBuf, time::Duration};

use banyan_api::{records, socket, subscribe::DIGEST_HEADER};
use banyan_gossip::TrackName;
use banyan_proto::relay::history::{Digest, Step};
use banyan_system::platform::local;
use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request,
    body::{Frame, Incoming},
    client::conn::http1,
    header::{self, HeaderMap, HeaderValue},
};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Exit, Failure, Outcome};
use crate::views::{Envelope, ErrorView, Status, View};

/// The maximum size of a JSON response, in bytes: enough to list 4,096 peers with the most tags and addresses.
const VIEW_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The timeout for a node's response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the response to a request that needs no work. Peers declare a node dead after such a silence.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for sending the acknowledgement of a received stream.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum time between two reports of a subscriber's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum size of a connection's read buffer, in bytes.
const READ_BYTES_MAX: usize = 1024 * 1024;

pub(super) type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// A client of one node. Each request has a connection of its own.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    socket: PathBuf,
}

/// A streaming response. Dropping it closes its connection.
#[derive(Debug)]
pub(crate) struct Streamed {
    pub(super) client: Client,
    pub(super) headers: HeaderMap,
    pub(super) body: Incoming,
    /// Empty until [`Streamed::chunk`] has reached the end of the body.
    pub(crate) trailers: HeaderMap,
    connection: AbortOnDropHandle<()>,
}

impl Streamed {
    /// The next bytes of the body; `None` at its end. Cancel-safe.
    pub(crate) async fn chunk(&mut self) -> Outcome<Option<Bytes>> {
        let Some(frame) = self.body.frame().await else { return Ok(None) };
        match frame.map_err(|error| self.client.connection_lost(&error))?.into_data() {
            Ok(chunk) => Ok(Some(chunk)),
            Err(frame) => {
                self.trailers = frame.into_trailers().unwrap_or_default();
                Ok(None)
            }
        }
    }

    /// Waits until the rest of the request is sent and the connection closes, for at most `CONFIRM_TIMEOUT`.
    pub(crate) async fn closed(&mut self) {
        let _ = timeout(CONFIRM_TIMEOUT, &mut self.connection).await;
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

impl Client {
    pub(crate) fn new(socket: PathBuf) -> Outcome<Self> {
        socket::check_length(&socket)?;
        Ok(Self { socket })
    }

    /// Sends a GET request for `path`, and parses the response as the view `T`.
    pub(crate) async fn view<T: View + DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        self.call(Method::GET, path).await
    }

    /// As [`Client::view`], but the view of something that does not exist is empty.
    pub(crate) async fn view_or_default<T: View + DeserializeOwned + Default>(&self, path: &str) -> Outcome<T> {
        match self.view(path).await {
            Err(failure) if failure.exit == Exit::NotFound => Ok(T::default()),
            answer => answer,
        }
    }

    /// Fetches the tracks that the node already knows. This sends no query to the mesh, so many machines can call it at once.
    pub(crate) async fn known_tracks(&self) -> Outcome<crate::views::Tracks> {
        self.known("/v1/tracks").await
    }

    /// Waits until the node knows of no publisher of `track`, or does not answer.
    pub(crate) async fn wait_until_unpublished(&self, track: &TrackName) {
        while let Ok(known) = self.known_tracks().await
            && known.tracks.iter().any(|known| known.track == track.as_str() && known.state == "live")
        {
            tokio::time::sleep(Step::StandBy.pause()).await;
        }
    }

    /// As [`Client::view`], but the node answers from what it knows already.
    pub(crate) async fn known<T: View + DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        let mut request = request(Method::GET, path, full(Bytes::new()));
        request.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
        self.within(ANSWER_TIMEOUT, self.fetch_view(request)).await
    }

    /// Requests a document and returns it unparsed.
    pub(crate) async fn document(&self, path: &str) -> Outcome<serde_json::Value> {
        let bytes = self.within(ANSWER_TIMEOUT, self.fetch(request(Method::GET, path, full(Bytes::new())))).await?;
        serde_json::from_slice(&bytes).map_err(|_| self.not_understood())
    }

    /// Sends a request without a body, and parses the response as the view `T`.
    pub(crate) async fn call<T: View + DeserializeOwned>(&self, method: Method, path: &str) -> Outcome<T> {
        self.within(ANSWER_TIMEOUT, self.fetch_view(request(method, path, full(Bytes::new())))).await
    }

    /// As [`Client::call`], with a JSON body.
    pub(crate) async fn send<T: View + DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        document: &impl Serialize,
    ) -> Outcome<T> {
        let body = serde_json::to_vec(document).expect("documents have text keys");
        self.within(ANSWER_TIMEOUT, self.fetch_view(request(method, path, full(body.into())))).await
    }

    /// Posts `body`, and parses the response as the view `T`. `extra` is added to the usual timeout.
    pub(crate) async fn post<T: View + DeserializeOwned>(
        &self,
        path: &str,
        body: Bytes,
        extra: Duration,
    ) -> Outcome<T> {
        self.within(ANSWER_TIMEOUT + extra, self.fetch_view(request(Method::POST, path, full(body)))).await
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

    /// Awaits `answer`, which is due after `wait`. Fails if the node is unresponsive at that time.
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

    async fn within<T>(&self, limit: Duration, answer: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        timeout(limit, answer).await.unwrap_or_else(|_| {
            let message = format!("the node on {} did not answer within {} s", self.socket.display(), limit.as_secs());
            Err(Failure::new(Exit::Timeout, message, "is its machine overloaded? try again"))
        })
    }

    /// Sends a GET request for `path`, and returns the streaming response.
    pub(crate) async fn stream(&self, path: &str) -> Outcome<Streamed> {
        self.open_stream(request(Method::GET, path, full(Bytes::new()))).await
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

    /// Follows a track after the objects that `digest` covers. Each of the `confirmations` says that a publication was written to
    /// its end.
    pub(crate) async fn stream_with_confirmations(
        &self,
        method: Method,
        path: &str,
        (digest, begins_in_store): (Digest, bool),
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
        if begins_in_store {
            request.headers_mut().insert(banyan_api::store::STORE_HEADER, HeaderValue::from_static("true"));
        }
        self.open_stream(request).await
    }

    /// Reads a body that is the view `T`, or an error that came too late for the response's status.
    pub(crate) async fn read_late_answer<T: View + DeserializeOwned>(&self, mut stream: Streamed) -> Outcome<T> {
        let mut bytes = Vec::new();
        while let Some(chunk) = stream.chunk().await? {
            // Drop the heartbeat spaces, which may precede the response for years.
            bytes.extend_from_slice(if bytes.is_empty() { chunk.trim_ascii_start() } else { &chunk });
            if bytes.len() > VIEW_BYTES_MAX {
                return Err(self.not_understood());
            }
        }
        parse_view(&bytes).ok_or_else(|| self.parse_error(&bytes))
    }

    /// The error for a lost connection to the node.
    pub(crate) fn connection_lost(&self, error: &dyn std::error::Error) -> Failure {
        let message = format!("the node on {} went away: {error}", self.socket.display());
        Failure::new(Exit::Unreachable, message, "start it again with `banyan run`")
    }

    /// Sends `request` on a new connection. An error status becomes the failure that its body describes.
    pub(super) async fn open_stream(&self, request: Request<RequestBody>) -> Outcome<Streamed> {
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
        let (head, body) = response.into_parts();
        if !head.status.is_success() {
            return Err(self.parse_error(&self.read(body).await?));
        }
        Ok(Streamed { client: self.clone(), headers: head.headers, body, trailers: HeaderMap::new(), connection })
    }

    /// Sends `request`, and reads the whole response.
    async fn fetch(&self, request: Request<RequestBody>) -> Outcome<Bytes> {
        let stream = self.open_stream(request).await?;
        self.read(stream.body).await
    }

    pub(super) async fn fetch_view<T: View + DeserializeOwned>(&self, request: Request<RequestBody>) -> Outcome<T> {
        parse_view(&self.fetch(request).await?).ok_or_else(|| self.not_understood())
    }

    fn parse_error(&self, bytes: &[u8]) -> Failure {
        match serde_json::from_slice::<Envelope<ErrorView>>(bytes) {
            Ok(envelope) => envelope.data.into(),
            Err(_) => self.not_understood(),
        }
    }

    async fn read(&self, body: Incoming) -> Outcome<Bytes> {
        match Limited::new(body, VIEW_BYTES_MAX).collect().await {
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
        Failure::incompatible(message)
    }
}

/// The view in a JSON document; `None` if the document has another schema.
pub(super) fn parse_view<T: View + DeserializeOwned>(json: &[u8]) -> Option<T> {
    let envelope: Envelope<T> = serde_json::from_slice(json).ok()?;
    (envelope.schema == T::SCHEMA).then_some(envelope.data)
}

fn full(body: Bytes) -> RequestBody {
    Full::new(body).map_err(|never| match never {}).boxed_unsync()
}

pub(super) fn request(method: Method, path: &str, body: RequestBody) -> Request<RequestBody> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, "banyan")
        .header(header::TE, "trailers")
        .body(body)
        .expect("names and arguments are checked, so that paths need no escapes")
}

/// Percent-encodes `text` as one segment of a URL path.
pub(crate) fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_segments_of_paths() {
        assert_eq!(percent_encode("two words@1.0/é"), "two%20words%401.0%2F%C3%A9");
    }
}
