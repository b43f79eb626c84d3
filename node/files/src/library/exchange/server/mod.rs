//! Serves the library requests of peers. Each peer has one stream, and one task that owns the state of that *session*.

mod outgoing;
mod sessions;
mod subscriptions;
mod upload;

use std::{
    io,
    sync::{Arc, Mutex},
};

use banyan_gossip::PeerId;
use banyan_library::{
    Query,
    wire::{HEAD_BYTES, Head, Kind, Offer, Request, Response, WireError},
};
use banyan_system::{activity::Activity, lock, logging};
use futures::{AsyncRead, AsyncReadExt, future::BoxFuture};
use tokio::sync::mpsc;

pub(crate) use self::{sessions::Sessions, subscriptions::PushReceiver};
use self::{
    subscriptions::{Subscriptions, blob_frames},
    upload::Upload,
};
use super::Exchange;
use crate::library::port::IncomingStream;

/// Capacity of the queue of responses to a peer, each of at most 256 KiB.
const ANSWERS_MAX: usize = 16;
/// Capacity of the queue of a peer's requests for pieces, and of their cancellations.
const ASKS_MAX: usize = 4096;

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
    /// Serves a peer until its stream ends. Any earlier stream of that peer is closed.
    pub(crate) fn serve_peer(
        self: &Arc<Self>,
        IncomingStream { peer, stream, activity }: IncomingStream,
        handler: Arc<dyn Handler>,
    ) {
        let (exchange, (session, ended)) = (Arc::clone(self), self.sessions.open(peer, &self.cx.stop));
        self.cx.spawn(async move {
            let (from_peer, to_peer) = stream.split();
            let ((answers, answered), (uploads, asked)) = (mpsc::channel(ANSWERS_MAX), mpsc::channel(ASKS_MAX));
            let subscriptions = Mutex::new(Subscriptions::new(Arc::clone(&exchange), peer));
            let requests = Requests {
                exchange: &exchange,
                peer,
                handler: &*handler,
                subscriptions: &subscriptions,
                answers: &answers,
                uploads,
            };
            let upload = Upload::new(Arc::clone(&exchange), session);
            let result = tokio::select! {
                () = ended.cancelled() => Ok(()),
                result = requests.read(from_peer, &activity) => result,
                result = upload.run(to_peer, asked, answered) => result,
                () = subscriptions::notify(&subscriptions, exchange.news.subscribe(), &answers) => Ok(()),
            };
            if let Err(error) = result {
                logging::debug!(%peer, %error, "no longer serving a peer");
            }
            exchange.sessions.close(session);
        });
    }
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
    /// Reads and dispatches requests until the stream fails.
    async fn read(self, mut stream: impl AsyncRead + Unpin, activity: &Activity) -> Result<(), SessionError> {
        let mut frame = Vec::new();
        loop {
            let mut head = [0; HEAD_BYTES];
            stream.read_exact(&mut head).await?;
            let Head { kind, bytes } = Head::decode(head)?;
            if kind != Kind::Control {
                return Err(WireError::Unasked("bytes from who asks").into());
            }
            frame.resize(bytes as usize, 0);
            stream.read_exact(&mut frame).await?;
            activity.note();
            // A failed send means that the session is ending.
            match Request::decode(&frame)? {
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
        }
    }
}
