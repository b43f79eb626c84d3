//! The connections on which one peer gets its responses. Each batch of frames goes to the connection that has been idle longest,
//! and is encrypted and written by a task of its own. So a slow connection takes fewer batches.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    piece::PIECE_BYTES,
    serve::{
        BLOCK_UNIT_BYTES,
        connections::{Totals, Tuner},
    },
    wire::{NO_MORE_FRAMES, put_offset},
};
use banyan_proto::streams::Batch;
use banyan_system::{
    activity::Stopwatch,
    logging,
    writing::{WriteError, write_batch},
};
use futures::AsyncWrite;
use tokio::task::JoinSet;

use super::SessionError;
use crate::library::{exchange::Exchange, meters::Stage};

/// A batch is what a connection writes in this time. Data in flight cannot be cancelled, and all later batches wait for it at
/// the peer.
const BATCH_TIME: Duration = Duration::from_millis(25);
/// The time constant of the average by which that is measured. Single writes say little, since buffers take them in bursts.
const RATE_TIME: Duration = Duration::from_millis(200);

/// The writing half of a connection's stream.
pub(super) type Writer = Box<dyn AsyncWrite + Unpin + Send>;

/// The connections of one session.
pub(super) struct Connections {
    exchange: Arc<Exchange>,
    peer: PeerId,
    idle: VecDeque<Connection>,
    /// Each task returns its connection, unless that was given up.
    busy: JoinSet<Result<Option<(Connection, Write)>, SessionError>>,
    /// The number of connections, without those that are being given up.
    count: usize,
    /// The size of all frames so far.
    offset: u64,
    totals: Totals,
    /// Runs while no connection is idle.
    full: Arc<Stopwatch>,
    tuner: Tuner,
    /// The number of connections that the peer was last asked for.
    asked: usize,
    /// The bytes that a connection writes in [`RATE_TIME`].
    rate_bytes: f64,
}

struct Connection {
    writer: Writer,
    /// The offset that the peer assumes for the next frame on this connection.
    offset: u64,
    /// Whether the requests come on it.
    is_first: bool,
}

/// The write of one batch.
#[derive(Debug, Clone, Copy)]
struct Write {
    begun: Instant,
    bytes: usize,
    /// Whether its bytes were waiting here as part of a whole piece.
    was_waiting: bool,
}

impl Connections {
    pub(super) fn new(exchange: Arc<Exchange>, peer: PeerId, first: Writer) -> Self {
        let node_bytes = exchange.cx.meters.sent_bytes.load(Relaxed);
        let totals = Totals { at: Instant::now(), bytes: 0, waiting_bytes: 0, node_bytes, full: Duration::ZERO };
        Self {
            full: exchange.cx.meters.link(peer),
            tuner: Tuner::new(totals),
            exchange,
            peer,
            idle: [Connection { writer: first, offset: 0, is_first: true }].into(),
            busy: JoinSet::new(),
            count: 1,
            offset: 0,
            totals,
            asked: 1,
            rate_bytes: 0.0,
        }
    }

    pub(super) const fn count(&self) -> usize {
        self.count
    }

    pub(super) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// The size that the next batch should have. On a fast connection it is a whole piece.
    pub(super) fn batch_bytes(&self) -> usize {
        let bytes = (self.rate_bytes * BATCH_TIME.div_duration_f64(RATE_TIME)) as usize;
        1 << bytes.clamp(BLOCK_UNIT_BYTES as usize, PIECE_BYTES as usize).ilog2()
    }

    fn wanted(&self) -> usize {
        #[cfg(feature = "fault-injection")]
        if let Some(count) = self.exchange.cx.hooks.connections.get() {
            return count();
        }
        self.tuner.count()
    }

    /// The number of connections that the peer is to be asked for now.
    pub(super) fn poll_missing(&mut self) -> usize {
        let wanted = self.wanted();
        if std::mem::replace(&mut self.asked, wanted) != wanted {
            logging::debug!(peer = %self.peer, wanted, "parallel connections");
            return wanted.saturating_sub(self.count);
        }
        0
    }

    /// Takes a connection that the peer has opened.
    pub(super) fn add(&mut self, writer: Writer) {
        self.count += 1;
        self.idle.push_back(Connection { writer, offset: 0, is_first: false });
        self.on_change();
    }

    /// Writes `frames` to an idle connection. Their preparation has `begun` at that time, and the first block among them
    /// `was_waiting` as part of a whole piece.
    pub(super) fn send(&mut self, mut frames: Batch, begun: Instant, was_waiting: bool) {
        let Some(mut connection) = self.idle.pop_front() else { unreachable!("the caller has checked for one") };
        let (write, mut batch) = (Write { begun, bytes: frames.len(), was_waiting }, Batch::default());
        if connection.offset != self.offset {
            batch = offset_frame(self.offset);
        }
        frames.take().iter().for_each(|part| batch.push(part));
        self.offset += write.bytes as u64;
        connection.offset = self.offset;
        let exchange = Arc::clone(&self.exchange);
        self.busy.spawn(async move {
            exchange.write(&mut connection.writer, batch).await?;
            Ok(Some((connection, write)))
        });
        self.on_change();
    }

    /// Waits until a write has ended, and returns its size. Cancel-safe.
    pub(super) async fn written(&mut self) -> Result<u64, SessionError> {
        let Some(ended) = self.busy.join_next().await else { return std::future::pending().await };
        let Some((connection, Write { begun, bytes, was_waiting })) = ended.map_err(io::Error::from)?? else {
            return Ok(0);
        };
        let (at, took) = (Instant::now(), begun.elapsed());
        // A smaller batch has only waited for its supply, or for none.
        if bytes >= self.batch_bytes() || took > BATCH_TIME {
            self.rate_bytes = self.rate_bytes * (-took.div_duration_f64(RATE_TIME)).exp() + bytes as f64;
        }
        let bytes = bytes as u64;
        self.totals = Totals {
            at,
            bytes: self.totals.bytes + bytes,
            waiting_bytes: self.totals.waiting_bytes + if was_waiting { bytes } else { 0 },
            node_bytes: self.exchange.cx.meters.sent_bytes.fetch_add(bytes, Relaxed) + bytes,
            full: self.full.total(at),
        };
        let (usual, before) =
            (&self.exchange.sessions.usual_connections, (self.tuner.count(), self.tuner.proven_count()));
        self.tuner.on_written(self.totals, took, self.count, usual.load(Relaxed));
        if self.tuner.count() < before.0 || self.tuner.proven_count() > before.1 {
            usual.store(self.tuner.proven_count(), Relaxed);
        }
        self.idle.push_back(connection);
        self.on_change();
        Ok(bytes)
    }

    /// Goes back to one connection, because no pieces are asked for.
    pub(super) fn rest(&mut self) {
        self.tuner = Tuner::new(self.totals);
        self.on_change();
    }

    /// Gives up the idle connections that are too many, and keeps the stopwatch up to date.
    fn on_change(&mut self) {
        while self.count > self.wanted()
            && let Some(mut spare) = self.idle.iter().position(|it| !it.is_first).and_then(|at| self.idle.remove(at))
        {
            self.count -= 1;
            let exchange = Arc::clone(&self.exchange);
            self.busy.spawn(async move {
                exchange.write(&mut spare.writer, offset_frame(NO_MORE_FRAMES)).await.map(|()| None)
            });
        }
        if self.has_idle() { self.full.stop(Instant::now()) } else { self.full.start(Instant::now()) }
    }
}

fn offset_frame(offset: u64) -> Batch {
    let (mut frame, mut batch) = (Vec::new(), Batch::default());
    put_offset(&mut frame, offset);
    batch.push(&frame.into());
    batch
}

impl Exchange {
    async fn write(&self, writer: &mut Writer, mut batch: Batch) -> Result<(), SessionError> {
        #[cfg(feature = "fault-injection")]
        if let Some(tamper) = self.cx.hooks.tamper.get() {
            let frames = tamper.rewrite(batch.take().concat(), writer).await?;
            batch.push(&frames.into());
        }
        self.cx.meters.time_task(Stage::Send, write_batch(writer, &mut batch)).await.map_err(|error| match error {
            WriteError::Io(error) => error.into(),
            WriteError::TimedOut => SessionError::Stuck,
            WriteError::Closed => io::Error::from(io::ErrorKind::WriteZero).into(),
        })
    }
}
