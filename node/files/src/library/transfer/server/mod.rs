//! Serves the library requests of peers: one stream for each peer, with fair scheduling among them.

mod batch;
mod follows;
mod passing_on;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    download::RequestId,
    manifest::{Manifest, PackageId},
    piece::Piece,
    serve::{Output, Refused, Serve},
    unstable::{Question, Request, is_zero},
    wire::{Answer, Ask, Block, HEAD_BYTES, Head, Kind, Offer, WireError},
};
use banyan_system::{lock, logging};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, future::BoxFuture};
use tokio::{
    sync::{Notify, Semaphore, mpsc},
    time::timeout,
};

pub(crate) use self::{batch::Batch, follows::PushReceiver};
use self::{
    follows::{Follows, blob_frames},
    passing_on::Begun,
};
use super::Transfers;
use crate::library::{
    packages::{Held, Opened, Parcel},
    port::Asking,
};

/// Maximum bytes read from disk and written to a peer in one batch. Serving one peer takes three times this much memory.
const BATCH_BYTES: u64 = 512 * 1024;
/// Initial and minimum size of a batch. A block is no larger than a batch, so a peer on a slow link sees steady progress.
const BATCH_BYTES_MIN: u64 = 16 * 1024;
/// Target time for writing a batch. The batch size shrinks if a write takes longer, and grows if a write takes less
/// than a quarter of this time. Batches are kept short because data in flight cannot be cancelled.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// Maximum batches scheduled for a peer but not yet written. Scheduled data is no longer subject to fair sharing.
const QUEUED_BATCHES_MAX: u64 = 2;
/// If a peer's send queue holds more blocks than this, its requests are refused as busy.
const QUEUED_BLOCKS_MAX: usize = 8192;
/// Capacity of the queue of responses to a peer, each of at most 128 KiB.
const ANSWERS_MAX: usize = 16;
/// Maximum number of concurrent disk reads.
const READS_MAX: usize = 4;
/// A peer that accepts no byte for this long is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The rest of the library, as far as peers address it.
pub(crate) trait Handler: Send + Sync {
    /// The answer to a question of `peer`. `None` if this node does not know it, or may not tell.
    fn answer(&self, peer: PeerId, question: Question) -> BoxFuture<'_, Option<Vec<u8>>>;
    /// Accepts or refuses a package that `peer` pushes.
    fn receive(&self, peer: PeerId, offer: Offer) -> Box<dyn PushReceiver>;
}

/// The scheduler and the sessions of all peers that are being served.
#[derive(Debug)]
pub(crate) struct Serving {
    /// The scheduler of the requested pieces. Lock it before `sessions`.
    serve: Mutex<Serve>,
    sessions: Mutex<BTreeMap<PeerId, Arc<PeerSession>>>,
    next: AtomicU64,
    reads: Semaphore,
    /// The bytes of pieces sent to each peer since the last report to the core task.
    served: Mutex<BTreeMap<PeerId, u64>>,
}

impl Serving {
    pub(super) fn take_served(&self) -> BTreeMap<PeerId, u64> {
        std::mem::take(&mut *lock(&self.served))
    }
}

impl Default for Serving {
    fn default() -> Self {
        Self {
            serve: Mutex::default(),
            sessions: Mutex::default(),
            next: AtomicU64::new(0),
            reads: Semaphore::new(READS_MAX),
            served: Mutex::default(),
        }
    }
}

/// The state of the stream on which one peer is served.
#[derive(Debug)]
struct PeerSession {
    peer: PeerId,
    number: u64,
    send_queue: Mutex<SendQueue>,
    /// The requests that were answered with `Gone` after a failed read; their `End` is not sent.
    gone: Mutex<BTreeSet<u64>>,
    wake: Notify,
}

/// The queue of blocks and end markers that are scheduled for a peer.
#[derive(Debug)]
struct SendQueue {
    parts: VecDeque<Part>,
    /// The bytes in `parts`, plus those being read from disk or written to the stream.
    bytes: u64,
    batch_bytes: u64,
}

impl Default for SendQueue {
    fn default() -> Self {
        Self { parts: VecDeque::new(), bytes: 0, batch_bytes: BATCH_BYTES_MIN }
    }
}

impl SendQueue {
    const fn has_room(&self) -> bool {
        self.bytes < QUEUED_BATCHES_MAX * self.batch_bytes
    }

    /// Records that writing `bytes` took `time`, and adapts the batch size.
    fn on_written(&mut self, bytes: u64, time: Duration) {
        self.bytes -= bytes;
        if time > BATCH_TIME {
            self.batch_bytes = (self.batch_bytes / 2).max(BATCH_BYTES_MIN);
        } else if bytes >= self.batch_bytes && time < BATCH_TIME / 4 {
            self.batch_bytes = (self.batch_bytes * 2).min(BATCH_BYTES);
        }
    }

    /// Removes the scheduled blocks of the piece `cancelled` that belong to the request with the id `of`.
    fn cancel(&mut self, of: u64, cancelled: Piece) {
        self.parts.retain(|part| match part {
            Part::Block { request, piece, bytes, .. } if *request == of && *piece == cancelled => {
                self.bytes -= u64::from(*bytes);
                false
            }
            _ => true,
        });
    }
}

#[derive(Debug)]
enum Part {
    Block { request: u64, manifest: Arc<Manifest>, piece: Piece, offset: u32, bytes: u32 },
    End(u64),
}

/// A batch of blocks that were read.
struct Blocks {
    batch: Batch,
    /// The size of the blocks, with the zeros that are not sent.
    bytes: u64,
    /// The parcel of this node that the first block belongs to, whose rate limit applies.
    parcel: Option<Arc<Parcel>>,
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
    #[error("it asks on another stream")]
    Replaced,
}

impl Transfers {
    /// Serves a peer until its stream ends. Any earlier stream of that peer is closed.
    pub(crate) fn serve_peer(self: &Arc<Self>, asking: Asking, handler: Arc<dyn Handler>) {
        let Asking { peer, stream, activity } = asking;
        let number = self.serving.next.fetch_add(1, Ordering::Relaxed);
        let session = Arc::new(PeerSession {
            peer,
            number,
            send_queue: Mutex::default(),
            gone: Mutex::default(),
            wake: Notify::new(),
        });
        {
            let mut serve = lock(&self.serving.serve);
            serve.handle_down(peer);
            if let Some(before) = lock(&self.serving.sessions).insert(peer, Arc::clone(&session)) {
                before.wake.notify_one();
            }
        }
        let (transfers, stop) = (Arc::clone(self), self.cx.stop.clone());
        self.cx.spawn(async move {
            let (from_peer, to_peer) = stream.split();
            let (answers, queue) = mpsc::channel(ANSWERS_MAX);
            let (blocks, read) = mpsc::channel(1);
            let follows = Mutex::new(Follows::new(Arc::clone(&transfers), peer));
            let error = tokio::select! {
                () = stop.cancelled() => None,
                Err(error) = transfers.read_requests(&session, from_peer, &answers, (&follows, &*handler), &activity) => Some(error),
                Err(error) = transfers.read_blocks(&session, &blocks) => Some(error),
                Err(error) = transfers.write_answers(&session, to_peer, queue, read) => Some(error),
                () = follows::notify(&follows, transfers.news.subscribe(), &answers) => None,
                else => None,
            };
            if let Some(error) = error {
                logging::debug!(%peer, %error, "no longer serving a peer");
            }
            let (mut serve, mut sessions) = (lock(&transfers.serving.serve), lock(&transfers.serving.sessions));
            if sessions.get(&peer).is_some_and(|current| current.number == number) {
                sessions.remove(&peer);
                serve.handle_down(peer);
            }
        });
    }

    async fn read_requests(
        self: &Arc<Self>,
        session: &Arc<PeerSession>,
        mut stream: impl AsyncRead + Unpin,
        answers: &mpsc::Sender<Vec<u8>>,
        (follows, handler): (&Mutex<Follows>, &dyn Handler),
        activity: &banyan_system::activity::Activity,
    ) -> Result<(), SessionError> {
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
            let mut out = Vec::new();
            let ask = match Request::decode(&frame)? {
                Request::Ask(ask) => ask,
                Request::Question(id, readings) => {
                    answer(handler, session.peer, (id, readings), answers).await;
                    continue;
                }
            };
            match ask {
                Ask::Pieces(id, package, first, count) => {
                    let end = first.checked_add(count).ok_or(SessionError::Invalid)?;
                    self.on_pieces(session, id, package, first..end, &mut out)?;
                }
                Ask::Cancel(id, piece) => {
                    let mut serve = lock(&self.serving.serve);
                    serve.handle_cancel(session.peer, RequestId(id), Piece(piece));
                    let mut send_queue = lock(&session.send_queue);
                    send_queue.cancel(id, Piece(piece));
                    if send_queue.has_room() {
                        serve.handle_ready(session.peer, true);
                    }
                    // The session may be waiting for this piece to arrive.
                    session.wake.notify_one();
                }
                ask => out = lock(follows).handle(ask, handler),
            }
            self.schedule();
            if !out.is_empty() && answers.send(out).await.is_err() {
                return Ok(());
            }
        }
    }

    fn on_pieces(
        &self,
        session: &PeerSession,
        id: u64,
        package: PackageId,
        pieces: Range<u32>,
        out: &mut Vec<u8>,
    ) -> Result<(), SessionError> {
        let Some(held) = self.packages.held(package).filter(|held| self.promises(held, pieces.clone())) else {
            Answer::Gone(id).put(out);
            return Ok(());
        };
        let busy = lock(&session.send_queue).parts.len() > QUEUED_BLOCKS_MAX;
        let refused = if busy {
            Err(Refused::Busy(Duration::from_millis(500)))
        } else {
            let mut serve = lock(&self.serving.serve);
            let result = serve.handle_request(session.peer, RequestId(id), held.manifest(), pieces);
            serve.limit_blocks(session.peer, lock(&session.send_queue).batch_bytes);
            result
        };
        match refused {
            Ok(()) => {}
            Err(Refused::Busy(after)) => Answer::Busy(id, after.as_millis() as u32).put(out),
            Err(Refused::Invalid) => return Err(SessionError::Invalid),
        }
        Ok(())
    }

    /// Moves the scheduler's outputs into the send queues of the peers.
    fn schedule(&self) {
        let mut serve = lock(&self.serving.serve);
        while let Some(output) = serve.poll_output() {
            let (peer, part, bytes) = match output {
                Output::Block { peer, request, manifest, piece, offset, bytes } => {
                    (peer, Part::Block { request: request.0, manifest, piece, offset, bytes }, u64::from(bytes))
                }
                Output::End { peer, request } => (peer, Part::End(request.0), 0),
            };
            let Some(session) = lock(&self.serving.sessions).get(&peer).cloned() else { continue };
            let mut send_queue = lock(&session.send_queue);
            send_queue.parts.push_back(part);
            send_queue.bytes += bytes;
            if !send_queue.has_room() {
                serve.handle_ready(peer, false);
            }
            drop(send_queue);
            session.wake.notify_one();
        }
    }

    /// Reads the scheduled blocks from disk, ahead of the writer.
    async fn read_blocks(
        self: &Arc<Self>,
        session: &Arc<PeerSession>,
        blocks: &mpsc::Sender<Blocks>,
    ) -> Result<(), SessionError> {
        let mut begun: Option<Begun> = None;
        loop {
            if lock(&self.serving.sessions).get(&session.peer).is_none_or(|current| current.number != session.number) {
                return Err(SessionError::Replaced);
            }
            let (parts, bytes) = self.take_batch(session, begun.as_ref());
            if parts.is_empty() {
                if let Some(passed) = self.pass_on(session, &mut begun).await
                    && blocks.send(passed).await.is_err()
                {
                    return Ok(());
                }
                continue;
            }
            let mut parcel = None;
            if let Some(Part::Block { manifest, piece, .. }) =
                parts.iter().find(|part| matches!(part, Part::Block { .. }))
            {
                self.packages.wait_while_moving(manifest.id(), *piece).await;
                parcel = self.packages.parcel(manifest.id());
            }
            let transfers = Arc::clone(self);
            let permit = self.serving.reads.acquire().await.map_err(io::Error::other)?;
            let read = self
                .cx
                .spawn_blocking({
                    let session = Arc::clone(session);
                    move || transfers.read_parts(&session, parts)
                })
                .await
                .map_err(io::Error::other)?;
            drop(permit);
            if blocks.send(Blocks { batch: read, bytes, parcel }).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Dequeues the parts of the next batch, up to the first block that is not to be read from the disk. Returns them with
    /// their size in bytes.
    fn take_batch(&self, session: &PeerSession, begun: Option<&Begun>) -> (Vec<Part>, u64) {
        let mut send_queue = lock(&session.send_queue);
        let (mut parts, mut bytes, mut held) = (Vec::new(), 0, None::<Held>);
        while bytes < send_queue.batch_bytes
            && let Some(part) = send_queue.parts.front()
        {
            if let Part::Block { request, manifest, piece, bytes: block, .. } = part {
                if held.as_ref().is_none_or(|held| held.manifest().id() != manifest.id()) {
                    held = self.packages.held(manifest.id());
                }
                // What is on the disk by now may have come from another source than the piece's beginning.
                let is_begun = begun.is_some_and(|begun| (begun.request, begun.piece) == (*request, *piece));
                if is_begun || held.as_ref().is_some_and(|held| !held.has(piece.0..piece.0 + 1)) {
                    break;
                }
                bytes += u64::from(*block);
            }
            parts.extend(send_queue.parts.pop_front());
        }
        (parts, bytes)
    }

    /// Reads `parts` from disk into a batch, blocking the thread. If a block cannot be read, its request is answered
    /// with `Gone`. This happens when a slow commit moves a download's files; the peer may then send the request again.
    fn read_parts(&self, session: &PeerSession, parts: Vec<Part>) -> Batch {
        let mut gone = lock(&session.gone);
        let mut out = Batch::new(&self.buffers);
        let mut held: Option<Held> = None;
        let mut open: Option<(usize, Opened)> = None;
        for part in parts {
            let (request, manifest, piece, offset, bytes) = match part {
                Part::End(request) => {
                    if !gone.remove(&request) {
                        out.put(|head| Answer::End(request).put(head));
                    }
                    continue;
                }
                Part::Block { request, .. } if gone.contains(&request) => continue,
                Part::Block { request, manifest, piece, offset, bytes } => (request, manifest, piece, offset, bytes),
            };
            if held.as_ref().is_none_or(|held| held.manifest().id() != manifest.id()) {
                (held, open) = (self.packages.held(manifest.id()), None);
            }
            let place = held.as_ref().zip(manifest.locate(piece));
            let Some((held, at)) = place else {
                out.put(|head| Answer::Gone(request).put(head));
                gone.insert(request);
                continue;
            };
            if open.as_ref().is_none_or(|(file, _)| *file != at.file) {
                open = held.open(at.file).map(|file| (at.file, file));
            }
            let start = out.filled;
            out.put(|head| Block { id: request, piece: piece.0, offset }.put(head, bytes));
            let room = out.room(bytes as usize);
            let is_read = open.as_ref().and_then(|(_, file)| file.read(at.offset + u64::from(offset), room)).is_some();
            if is_read && is_zero(room) {
                out.filled = start;
                out.put(|head| Block { id: request, piece: piece.0, offset }.put_zeros(head, bytes));
            } else if !is_read {
                out.filled = start;
                out.put(|head| Answer::Gone(request).put(head));
                gone.insert(request);
            }
        }
        out
    }

    async fn write_answers(
        &self,
        session: &PeerSession,
        mut stream: impl AsyncWrite + Unpin,
        mut answers: mpsc::Receiver<Vec<u8>>,
        mut blocks: mpsc::Receiver<Blocks>,
    ) -> Result<(), SessionError> {
        loop {
            let (out, bytes, parcel) = tokio::select! {
                biased;
                Some(out) = answers.recv() => (Batch::from(out), None, None),
                Some(Blocks { batch, bytes, parcel }) = blocks.recv() => (batch, Some(bytes), parcel),
                else => return Ok(()),
            };
            let begun = Instant::now();
            if let Some(bytes) = bytes {
                self.cx.pace.wait(bytes).await;
            }
            if let Some(parcel) = parcel {
                parcel.wait_for_rate(out.filled as u64).await;
            }
            #[cfg(feature = "liars")]
            let out = self.cx.liar.change(out, &mut stream).await?;
            let mut rest = &out.bytes[..out.filled];
            while !rest.is_empty() {
                match timeout(STALL_TIMEOUT, stream.write(rest)).await.map_err(|_| SessionError::Stuck)?? {
                    0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                    written => rest = &rest[written..],
                }
            }
            timeout(STALL_TIMEOUT, stream.flush()).await.map_err(|_| SessionError::Stuck)??;
            if let Some(bytes) = bytes {
                *lock(&self.serving.served).entry(session.peer).or_default() += out.filled as u64;
                self.buffers.give(out.bytes);
                let mut send_queue = lock(&session.send_queue);
                send_queue.on_written(bytes, begun.elapsed());
                let (room, batch_bytes) = (send_queue.has_room(), send_queue.batch_bytes);
                drop(send_queue);
                if room {
                    let mut serve = lock(&self.serving.serve);
                    serve.limit_blocks(session.peer, batch_bytes);
                    serve.handle_ready(session.peer, true);
                    drop(serve);
                    self.schedule();
                }
            }
        }
    }
}

/// Answers the request `id` of `peer` by the first of its `readings` that `handler` has an answer to, or else by `Gone`.
async fn answer(
    handler: &dyn Handler,
    peer: PeerId,
    (id, readings): (u64, Vec<Question>),
    answers: &mpsc::Sender<Vec<u8>>,
) {
    // A failed send means that the stream has ended.
    for question in readings {
        if let Some(bytes) = handler.answer(peer, question).await {
            for frame in blob_frames(id, &bytes) {
                let _ = answers.send(frame).await;
            }
            return;
        }
    }
    let mut gone = Vec::new();
    Answer::Gone(id).put(&mut gone);
    let _ = answers.send(gone).await;
}
