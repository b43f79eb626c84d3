//! Serves the library requests of peers. Each peer has one stream, and one task that owns the state of that *session*.
//! The peer may open further connections for the responses.

mod connections;
mod outgoing;
mod sessions;
mod subscriptions;
mod upload;

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{
    Query,
    wire::{HEAD_BYTES, Head, Kind, Offer, Request, Response, WireError},
};
use banyan_system::{activity::Activity, lock, logging};
use futures::{AsyncRead, AsyncReadExt, future::BoxFuture};
use tokio::{sync::mpsc, time::timeout};

use self::{
    connections::Connections,
    sessions::SessionId,
    subscriptions::{Subscriptions, blob_frames},
    upload::Upload,
};
pub(crate) use self::{sessions::Sessions, subscriptions::PushReceiver};
use super::Exchange;
use crate::library::{meters::Stage, port::IncomingStream};

/// Capacity of the queue of responses to a peer, each of at most 256 KiB.
const ANSWERS_MAX: usize = 16;
/// Capacity of the queue of a peer's requests for pieces, and of their cancellations.
const ASKS_MAX: usize = 4096;
/// A peer opens a stream only when it has something to ask.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The interface by which the server passes queries and pushes to the rest of the library.
pub(crate) trait Handler: Send + Sync {
    /// The answer to a query of `peer`. `None` if this node does not know it, or may not disclose it.
    fn answer(&self, peer: PeerId, query: Query) -> BoxFuture<'_, Option<Vec<u8>>>;
    /// Accepts or refuses a package that `peer` pushes.
    fn receive(&self, peer: PeerId, offer: Offer) -> Box<dyn PushReceiver>;
}

/// Why a peer is not served any more.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it broke the protocol: {0}")]
    Wire(#[from] WireError),
    #[error("it made an impossible request")]
    Invalid,
    #[error("it does not read")]
    Stuck,
}

impl Exchange {
    /// Serves a peer until its stream ends. Any earlier stream of that peer is closed, unless the new one joins it.
    pub(crate) fn serve_peer(self: &Arc<Self>, mut incoming: IncomingStream, handler: Arc<dyn Handler>) {
        let (exchange, stop) = (Arc::clone(self), self.cx.stop.clone());
        self.cx.spawn(async move {
            let (peer, first) = (incoming.peer, timeout(FIRST_REQUEST_TIMEOUT, read_request(&mut incoming.stream)));
            let result = match stop.run_until_cancelled(first).await {
                Some(Ok(Ok(Request::Join { session }))) => {
                    return exchange.sessions.join(SessionId(session), peer, Box::new(incoming.stream));
                }
                Some(Ok(Ok(first))) => {
                    exchange
                        .cx
                        .meters
                        .time_task(Stage::Schedule, exchange.run_session(incoming, first, &*handler))
                        .await
                }
                Some(Ok(Err(error))) => Err(error),
                Some(Err(_)) | None => Ok(()),
            };
            if let Err(error) = result {
                logging::debug!(%peer, %error, "no longer serving a peer");
            }
        });
    }

    async fn run_session(
        self: &Arc<Self>,
        IncomingStream { peer, stream, activity }: IncomingStream,
        first: Request,
        handler: &dyn Handler,
    ) -> Result<(), SessionError> {
        let (session, ended, joining) = self.sessions.open(peer, &self.cx.stop);
        let (from_peer, to_peer) = stream.split();
        let ((answers, answered), (uploads, asked)) = (mpsc::channel(ANSWERS_MAX), mpsc::channel(ASKS_MAX));
        let subscriptions = Mutex::new(Subscriptions::new(Arc::clone(self), peer));
        let requests =
            Requests { exchange: self, peer, handler, subscriptions: &subscriptions, answers: &answers, uploads };
        let connections = Connections::new(Arc::clone(self), peer, Box::new(to_peer));
        let result = tokio::select! {
            () = ended.cancelled() => Ok(()),
            result = requests.read(first, from_peer, &activity) => result,
            result = Upload::new(Arc::clone(self), session).run((connections, joining), asked, answered) => result,
            () = subscriptions::notify(&subscriptions, self.news.subscribe(), &answers) => Ok(()),
        };
        self.sessions.close(session);
        self.codec.buffers.release();
        result
    }
}

async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> Result<Request, SessionError> {
    let mut head = [0; HEAD_BYTES];
    stream.read_exact(&mut head).await?;
    let Head { kind, bytes } = Head::decode(head)?;
    if kind != Kind::Control {
        return Err(WireError::Unasked("bytes from who asks").into());
    }
    let mut frame = vec![0; bytes as usize];
    stream.read_exact(&mut frame).await?;
    Ok(Request::decode(&frame)?)
}

/// Where the requests of a peer go.
struct Requests<'a> {
    exchange: &'a Arc<Exchange>,
    peer: PeerId,
    handler: &'a dyn Handler,
    subscriptions: &'a Mutex<Subscriptions>,
    answers: &'a mpsc::Sender<Vec<u8>>,
    /// To the session's [`Upload`].
    uploads: mpsc::Sender<Request>,
}

impl Requests<'_> {
    /// Dispatches `request`, and those that follow it until the stream fails.
    async fn read(
        self,
        mut request: Request,
        mut stream: impl AsyncRead + Unpin,
        activity: &Activity,
    ) -> Result<(), SessionError> {
        loop {
            activity.note();
            // A failed send means that the session is ending.
            match request {
                Request::Query { id, query } => {
                    match self.exchange.answer(query, self.handler.answer(self.peer, query)).await {
                        Some(bytes) => {
                            for frame in blob_frames(id, &bytes) {
                                let _ = self.answers.send(frame).await;
                            }
                        }
                        None => {
                            let mut gone = Vec::new();
                            Response::Gone { id }.put(&mut gone);
                            let _ = self.answers.send(gone).await;
                        }
                    }
                }
                request @ (Request::Pieces { .. } | Request::Cancel { .. }) => drop(self.uploads.send(request).await),
                request => {
                    let out = lock(self.subscriptions).handle(request, self.handler);
                    if !out.is_empty() {
                        let _ = self.answers.send(out).await;
                    }
                }
            }
            request = read_request(&mut stream).await?;
        }
    }
}
