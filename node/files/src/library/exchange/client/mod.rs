//! Requests to the peers that serve packages. All jobs that fetch from a peer share one stream to that peer.
//!
//! A *blob* is a response that is sent whole, such as a manifest or a catalog. Pieces are requested in ranges, and can be
//! cancelled.

mod connection;
mod parallel;
mod responses;
mod table;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use banyan_gossip::{Backoff, PeerId};
use banyan_library::{
    Query,
    bitfield::PieceSet,
    download::{End, RequestId},
    manifest::Manifest,
    piece::{Piece, Selection},
    wire::{Offer, PushState, Request, WireError},
};
use banyan_system::{lock, logging};
use futures::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::{sleep, timeout},
};

use self::{connection::Incoming, responses::Responses, table::Table};
use super::{
    Exchange,
    cut_through::{CutThrough, Received},
};
use crate::library::{jobs::Traffic, port::LibraryRequest};

/// Capacity of the command queue for one peer.
const COMMANDS_MAX: usize = 4096;
/// Maximum number of queries queued for a peer while there is no stream to it.
const QUERIES_MAX: usize = 64;
/// Capacity of a job's queue of events from its sources.
pub(crate) const EVENT_QUEUE_MAX: usize = 256;
/// Idle timeout: after this time without a request, the stream is closed and the link is released.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum and maximum backoff between attempts to reach a peer that jobs need.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));
/// Timeout for writing requests. A healthy peer reads them at once.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A command to the task that sends requests to one peer.
#[derive(Debug)]
pub(crate) enum Command {
    /// (job id, attachment): subscribes the job to the pieces that the peer has of a package, or starts the job's push.
    Attach(u64, Attachment),
    /// The job with this id no longer needs the peer.
    Detach(u64),
    /// The job with this id has excluded the peer for misbehaving, and does not wait for data in flight.
    LeaveOut(u64),
    /// Requests consecutive pieces, at least one.
    Pieces(u64, RequestId, Vec<Selection>),
    Cancel(u64, RequestId, Piece),
    /// Allows the peer to install the package that the job with this id has pushed, since enough targets have it.
    Install(u64),
    /// Withdraws the push of the job with this id.
    Withdraw(u64),
    Query(OpenQuery),
}

/// A query that waits for its answer.
#[derive(Debug)]
pub(crate) struct OpenQuery {
    pub(crate) what: Query,
    /// Receives the blob, or an error if the peer violated the protocol before the blob was complete.
    pub(crate) answer: oneshot::Sender<Result<Vec<u8>, WireError>>,
    /// Notified with each full chunk of the blob.
    pub(crate) progress: Arc<Notify>,
}

/// An event from a peer to a job.
#[derive(Debug)]
pub(crate) enum SourceEvent {
    /// The peer is ready to serve the package, and has these pieces.
    Up(PieceSet),
    /// The ranges of pieces that the peer has gained, each as (first, exclusive end).
    Has(Vec<(u32, u32)>),
    /// The stream has ended, or the peer no longer serves the package.
    Down,
    /// More bytes of a piece have arrived. With the last ones, `whole` holds the complete piece.
    Block {
        request: RequestId,
        piece: Piece,
        traffic: Traffic,
        whole: Option<Box<Received>>,
        /// The number of connections on which the peer sends.
        connections: usize,
    },
    Ended(RequestId, End),
    /// The peer's progress with the pushed package.
    Push(PushState),
    Misbehaved(String),
}

/// The command queues of the peers that this node sends requests to.
#[derive(Debug, Default)]
pub(crate) struct Clients(Mutex<BTreeMap<PeerId, mpsc::Sender<Command>>>);

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the peer broke the protocol: {0}")]
    Wire(#[from] WireError),
    #[error("the peer does not read")]
    Stuck,
    #[error("nothing more to ask")]
    Idle,
    #[error("the peer was left out")]
    LeftOut,
    #[error("there is a better network path to the peer")]
    Moved,
}

impl Exchange {
    /// Returns the command queue for `peer`, starting the peer's task if needed.
    pub(crate) fn source(self: &Arc<Self>, peer: PeerId) -> mpsc::Sender<Command> {
        let mut sources = lock(&self.clients.0);
        if let Some(source) = sources.get(&peer).filter(|source| !source.is_closed()) {
            return source.clone();
        }
        let (commands, queue) = mpsc::channel(COMMANDS_MAX);
        sources.insert(peer, commands.clone());
        let exchange = Arc::clone(self);
        let stop = self.cx.stop.clone();
        self.cx.spawn(async move {
            let mut client = PeerClient { exchange, peer, queue, jobs: BTreeMap::new(), queries: VecDeque::new() };
            tokio::select! {
                () = client.run() => {}
                () = stop.cancelled() => {}
            }
        });
        commands
    }
}

struct PeerClient {
    exchange: Arc<Exchange>,
    peer: PeerId,
    queue: mpsc::Receiver<Command>,
    jobs: BTreeMap<u64, Attachment>,
    /// The blob requests that have not been sent yet.
    queries: VecDeque<OpenQuery>,
}

/// A job's registration with the task of one peer.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) events: mpsc::Sender<(PeerId, SourceEvent)>,
    /// Set if the job pushes the package to the peer instead of fetching it.
    pub(crate) offer: Option<Arc<Offer>>,
    /// Some of the pieces that the job does not want whole.
    pub(crate) partial: Arc<[Selection]>,
    /// Set if the job may forward pieces while they arrive.
    pub(crate) cut_through: Option<Arc<CutThrough>>,
}

impl PeerClient {
    async fn run(&mut self) {
        let mut backoff = Backoff::new(BACKOFF);
        loop {
            while self.jobs.is_empty() && self.queries.is_empty() {
                match timeout(IDLE_TIMEOUT, self.queue.recv()).await {
                    Ok(Some(command)) => self.handle_while_disconnected(command),
                    _ => {
                        let mut sources = lock(&self.exchange.clients.0);
                        if self.queue.is_empty() {
                            self.queue.close();
                            sources.remove(&self.peer);
                            return;
                        }
                    }
                }
            }
            let error = match self.run_stream().await {
                Err(error) => error,
                Ok(asked) => {
                    backoff.reset();
                    asked
                }
            };
            self.exchange.cx.port.send(LibraryRequest::ReleaseLink(self.peer)).await;
            logging::debug!(peer = %self.peer, error, "asked for packages");
            // Dropping the pending blob requests makes their callers try another peer.
            self.queries.clear();
            self.pause(backoff.wait()).await;
            backoff.fail();
        }
    }

    /// Sleeps for `time`, while still accepting commands.
    async fn pause(&mut self, time: Duration) {
        let mut over = std::pin::pin!(sleep(time));
        loop {
            tokio::select! {
                () = &mut over => return,
                Some(command) = self.queue.recv() => self.handle_while_disconnected(command),
            }
        }
    }

    /// Handles a command while there is no stream.
    fn handle_while_disconnected(&mut self, command: Command) {
        match command {
            Command::Attach(job, attached) => drop(self.jobs.insert(job, attached)),
            Command::Detach(job) | Command::LeaveOut(job) => drop(self.jobs.remove(&job)),
            Command::Query(query) if self.queries.len() < QUERIES_MAX => self.queries.push_back(query),
            // The job has been told that there is no stream, or will be.
            Command::Query(_)
            | Command::Pieces(..)
            | Command::Cancel(..)
            | Command::Install(_)
            | Command::Withdraw(_) => {}
        }
    }

    /// Opens a stream and sends requests until it ends. Returns why it ended, or `Err` if it could not be opened.
    async fn run_stream(&mut self) -> Result<String, String> {
        let link = self.exchange.cx.port.link(self.peer).await.ok_or("there is no link")?;
        let opening = self.exchange.cx.port.open(self.peer, link.addresses.clone());
        let mut stream = opening.await.map_err(|error| error.to_string())?;
        // Pieces then go from the socket straight into their buffers.
        stream.drive();
        let (from_peer, to_peer) = stream.split();
        let (exchange, table) = (Arc::clone(&self.exchange), Arc::new(Mutex::new(Table::default())));
        let (connect, asked) = mpsc::channel(1);
        let responses = Responses::new(self.peer, Arc::clone(&table), connect, Arc::clone(&exchange.cx.meters));
        let incoming = Arc::new(Incoming::new(responses, exchange.codec.clone(), link.activity));
        let error = tokio::select! {
            result = incoming.read(from_peer) => result.err().unwrap_or(StreamError::Idle),
            error = exchange.read_in_parallel((self.peer, link.addresses), &incoming, asked) => error,
            Err(error) = self.send_requests(to_peer, &table, &link.moved) => error,
        };
        exchange.codec.buffers.release();
        if let StreamError::Wire(error) = &error {
            let queries = std::mem::take(&mut lock(&table).queries).into_values();
            // A failed send means that the caller has moved on to another peer.
            queries.for_each(|(query, _)| drop(query.answer.send(Err(error.clone()))));
        }
        for attached in self.jobs.values() {
            let told = match &error {
                StreamError::Wire(error) => SourceEvent::Misbehaved(error.to_string()),
                _ => SourceEvent::Down,
            };
            let _ = attached.events.send((self.peer, told)).await;
        }
        Ok(error.to_string())
    }

    async fn send_requests(
        &mut self,
        mut stream: impl AsyncWrite + Unpin,
        table: &Mutex<Table>,
        moved: &AtomicBool,
    ) -> Result<(), StreamError> {
        let mut out = Vec::new();
        for (job, attached) in &self.jobs {
            lock(table).attach(*job, attached.clone(), &mut out);
        }
        for query in self.queries.drain(..) {
            lock(table).query(query, &mut out);
        }
        loop {
            if !out.is_empty() {
                let write = async {
                    stream.write_all(&out).await?;
                    stream.flush().await
                };
                timeout(WRITE_TIMEOUT, write).await.map_err(|_| StreamError::Stuck)??;
                out.clear();
            }
            // Switch to the better network path only if no blob request is pending, since such a request would be lost.
            // Jobs request their pieces again.
            if moved.load(Ordering::Relaxed) && !lock(table).has_queries() {
                return Err(StreamError::Moved);
            }
            let command = match timeout(IDLE_TIMEOUT, self.queue.recv()).await {
                Ok(Some(command)) => command,
                Ok(None) => return Err(StreamError::Idle),
                Err(_) if self.jobs.is_empty() && !lock(table).has_queries() => return Err(StreamError::Idle),
                Err(_) => continue,
            };
            let mut leaves_out = matches!(command, Command::LeaveOut(_));
            self.carry_out(command, table, &mut out);
            while out.len() < 64 * 1024 {
                let Ok(command) = self.queue.try_recv() else { break };
                leaves_out |= matches!(command, Command::LeaveOut(_));
                self.carry_out(command, table, &mut out);
            }
            if leaves_out && self.jobs.is_empty() && !lock(table).has_queries() {
                return Err(StreamError::LeftOut);
            }
        }
    }

    fn carry_out(&mut self, command: Command, table: &Mutex<Table>, out: &mut Vec<u8>) {
        let mut table = lock(table);
        match command {
            Command::Attach(job, attached) => {
                self.jobs.insert(job, attached.clone());
                table.attach(job, attached, out);
            }
            Command::Detach(job) | Command::LeaveOut(job) => {
                self.jobs.remove(&job);
                table.detach(job, out);
            }
            Command::Pieces(job, request, pieces) => {
                if let Some(attached) = self.jobs.get(&job) {
                    table.pieces(job, attached, request, pieces, out);
                }
            }
            Command::Cancel(job, request, piece) => table.cancel(job, request, piece, out),
            Command::Install(job) if let Some(id) = table.follow(job) => Request::Install { id }.put(out),
            Command::Withdraw(job) if let Some(id) = table.follow(job) => Request::Withdraw { id }.put(out),
            Command::Install(_) | Command::Withdraw(_) => {}
            Command::Query(query) => table.query(query, out),
        }
    }
}
