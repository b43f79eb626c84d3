//! The output of a subscription: objects in the chosen framing, and the position that they have reached.
//!
//! A position is a subscriber's offset in its track, and a digest is a running hash of the objects before it.
//!
//! A [`Target`] may block, so an output has a thread of its own, or shares those of a [`Pool`].

mod pool;
mod writer;

use std::{io, sync::Arc, thread, time::Duration};

use banyan_api::framing::{self, Delimiter, Framing};
use banyan_proto::relay::{OBJECT_BYTES_MAX, history::Digest};
use banyan_runtime::logfile::Overlap;
use bytes::{BufMut, Bytes, BytesMut};
use tokio::{
    runtime::Handle,
    sync::{Mutex, mpsc, oneshot, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::pool::{Pool, Work};
use self::writer::Writer;
use super::{Failure, Outcome};
use crate::Position;

/// Objects are gathered into writes of up to this size, in bytes. A larger payload is not copied.
const WRITE_BYTES: usize = 64 * 1024;
const COPY_BYTES_MAX: usize = 8 * 1024;
/// The same limit if a position is saved after each write. A pipe writes this many bytes atomically, so a subscriber that is
/// killed while its reader stalls has written exactly what its position says.
const ATOMIC_WRITE_BYTES: usize = 4 * 1024;
/// The same limit for a regular file. Each write costs a switch of threads, and wakes whoever watches the folder.
const VECTORED_WRITE_BYTES: usize = 512 * 1024;
/// The number of writes that may wait for the thread, and the number if they are vectored.
const QUEUED_MAX: usize = 8;
const VECTORED_QUEUED_MAX: usize = 4;

/// How an output delimits objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// As the user has asked.
    Framed(Framing),
    /// As the publication's source did.
    Source,
    /// The same, but objects that a program has sent one by one become lines.
    Log,
    /// In whole lines: a stream of bytes is split at its newlines, and any other object becomes a line.
    Lines,
}

/// A durable subscriber's position, and how much of the output precedes it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reached {
    pub(crate) position: Position,
    pub(crate) objects: u64,
    /// See [`Batch::records`].
    pub(crate) records: u64,
}

/// One write.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// What precedes `bytes`. Empty unless the writes are [vectored](Writes::Vectored).
    pub(crate) parts: Vec<Bytes>,
    pub(crate) bytes: Bytes,
    /// The number of objects of the output, with those of this batch.
    pub(crate) objects: u64,
    /// The same in the units that a reader sees: lines if objects are written as lines, and otherwise objects. An object's own
    /// newlines count only if the writes are [atomic](Writes::Atomic).
    pub(crate) records: u64,
    /// The durable subscriber's positions within the batch.
    pub(crate) positions: Vec<Reached>,
    /// The durable subscriber's digest at the last of these positions.
    pub(crate) digest: Digest,
}

impl Batch {
    /// The position after the batch, if it has changed.
    pub(crate) fn position(&self) -> Option<Position> {
        self.positions.last().map(|reached| reached.position)
    }
}

/// The signals that a target can send from any thread.
#[derive(Debug, Clone)]
pub(crate) struct Reports {
    /// The number of objects that have reached their destination.
    pub(crate) written: watch::Sender<u64>,
    /// Cancelled when nothing more can be written.
    pub(crate) ended: CancellationToken,
}

/// The size of a target's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    /// Whole objects, as few as a pipe takes at once.
    Atomic,
    /// Whole objects.
    Whole,
    /// An object may be split.
    Any,
    /// As many objects as have arrived, in several buffers. Not for a pipe: a slow reader would lag further behind a live track.
    Vectored,
}

/// The destination of an output. Every call may block.
pub(crate) trait Target: Send + 'static {
    fn writes(&self) -> Writes;

    /// The digest that was stored with the position, if there is one.
    fn digest(&self) -> Option<Digest> {
        None
    }

    /// What the target has of a publication that repeats its last `count` lines; `None` if it cannot tell.
    fn overlap(&mut self, _count: u64) -> Option<Overlap> {
        None
    }

    /// Called once, before the first write.
    fn begin(&mut self, _: &Reports) {}

    /// Waits until a write is likely to be done at once. A signal may end the command meanwhile.
    fn wait_for_room(&mut self) {}

    /// Writes a batch. Returns `false` if nothing was written, and the write is to be repeated later.
    fn write(&mut self, batch: &Batch, reports: &Reports) -> io::Result<bool>;

    /// Whether the write of this batch will also wait until it is durable.
    fn commits_after(&self, _: &Batch) -> bool {
        false
    }

    /// Whether [`Target::commit`] should be called soon.
    fn has_uncommitted(&self) -> bool {
        false
    }

    /// Waits until all that was written is durable.
    fn commit(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Acts on SIGHUP.
    fn reopen(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Ends the output after `result`. Returns `false` if its reader has gone, which is a normal way to stop.
    fn finish(&mut self, result: io::Result<()>) -> Outcome<bool>;
}

#[derive(Debug)]
enum Command {
    Write(Batch),
    Commit(oneshot::Sender<()>),
    Overlap(u64, oneshot::Sender<Option<Overlap>>),
    Reopen,
}

/// A switch that ends an output between two writes. The flag says whether writing may go on, and is locked during a write.
#[derive(Debug, Clone)]
pub(crate) struct WriteGate(Arc<Mutex<bool>>);

impl WriteGate {
    /// Prevents further writes. Returns `false` if a write is still under way after `patience`.
    pub(crate) async fn close(&self, limit: Duration) -> bool {
        let Ok(mut is_open) = timeout(limit, self.0.lock()).await else { return false };
        *is_open = false;
        true
    }
}

/// Makes an output reopen its file.
#[derive(Debug)]
pub(crate) struct Reopener(mpsc::WeakSender<Command>);

impl Reopener {
    pub(crate) fn reopen(&self) {
        // If the queue is full, the next write notices the rotation by itself.
        if let Some(commands) = self.0.upgrade() {
            let _ = commands.try_send(Command::Reopen);
        }
    }
}

/// Writes objects to a target.
#[derive(Debug)]
pub(crate) struct Output {
    commands: mpsc::Sender<Command>,
    outcome: oneshot::Receiver<Outcome<bool>>,
    reports: Reports,
    gate: WriteGate,
    layout: Layout,
    /// The framing of the current publication's source.
    source: Option<Framing>,
    /// The beginning of a line whose end is in a later object.
    open_line: BytesMut,
    writes: Writes,
    /// What precedes each object.
    label: Bytes,
    /// For vectored writes: what precedes `batch`, and its size.
    parts: Vec<Bytes>,
    parts_bytes: usize,
    batch: BytesMut,
    positions: Vec<Reached>,
    digest: Option<Digest>,
    /// The number of objects that were added, and of those that were queued.
    objects: u64,
    queued: u64,
    records: u64,
    has_failed: bool,
}

impl Output {
    /// An output with a thread of its own.
    pub(crate) fn new(layout: Layout, target: impl Target) -> Outcome<Self> {
        Self::start(layout, target, None)
    }

    /// An output that shares the threads of `pool`.
    pub(crate) fn pooled(layout: Layout, target: impl Target, pool: &Pool) -> Outcome<Self> {
        Self::start(layout, target, Some(pool))
    }

    fn start(layout: Layout, target: impl Target, pool: Option<&Pool>) -> Outcome<Self> {
        let writes = target.writes();
        let (commands, queue) =
            mpsc::channel(if writes == Writes::Vectored { VECTORED_QUEUED_MAX } else { QUEUED_MAX });
        let (finished, outcome) = oneshot::channel();
        let reports = Reports { written: watch::Sender::new(0), ended: CancellationToken::new() };
        let gate = WriteGate(Arc::new(Mutex::new(true)));
        let digest = target.digest();
        let writer = Writer::new(target, reports.clone(), gate.clone(), pool.cloned());
        let run = async move { drop(finished.send(writer.run(queue).await)) };
        if pool.is_some() {
            banyan_system::spawn(run);
        } else {
            let runtime = Handle::current();
            thread::Builder::new().spawn(move || runtime.block_on(run)).map_err(|error| no_thread(&error))?;
        }
        Ok(Self {
            commands,
            outcome,
            reports,
            gate,
            layout,
            source: None,
            open_line: BytesMut::new(),
            writes,
            label: Bytes::new(),
            parts: Vec::new(),
            parts_bytes: 0,
            batch: BytesMut::new(),
            positions: Vec::new(),
            digest,
            objects: 0,
            queued: 0,
            records: 0,
            has_failed: false,
        })
    }

    /// The same output with `label` before each object.
    pub(crate) fn labelled(self, label: String) -> Self {
        Self { label: label.into(), ..self }
    }

    /// Sets the framing of the source of the next objects.
    pub(crate) const fn set_source(&mut self, framing: Option<Framing>) {
        self.source = framing;
    }

    const fn delimiter(&self) -> Delimiter {
        match (self.layout, self.source) {
            (Layout::Framed(framing), _) => Delimiter::of(framing),
            (Layout::Lines, _) | (Layout::Log, None) => Delimiter::Newline,
            (Layout::Source | Layout::Log, source) => Delimiter::of_source(source),
        }
    }

    /// Adds an object. It is written by [`Output::flush`] at the latest, apart from a line that it leaves open.
    pub(crate) async fn write(&mut self, id: u64, payload: Bytes) {
        if (self.layout, self.source) == (Layout::Lines, Some(Framing::Bytes)) {
            for part in payload.split_inclusive(|byte| *byte == b'\n') {
                let line = part.strip_suffix(b"\n");
                self.open_line.put_slice(line.unwrap_or(part));
                if line.is_some() || self.open_line.len() >= OBJECT_BYTES_MAX {
                    let line = self.open_line.split().freeze();
                    self.put(id, line).await;
                }
            }
        } else {
            self.put(id, payload).await;
        }
        self.objects += 1;
    }

    /// Ends the open line, whose rest will not come. It counts as a line only if its publication `is_complete`.
    pub(crate) async fn close_line(&mut self, is_complete: bool) {
        let line = self.open_line.split().freeze();
        if is_complete && !line.is_empty() {
            self.put(0, line).await;
        }
    }

    async fn put(&mut self, id: u64, payload: Bytes) {
        let delimiter = self.delimiter();
        let limit = match self.writes {
            Writes::Atomic => ATOMIC_WRITE_BYTES,
            Writes::Whole | Writes::Any => WRITE_BYTES,
            Writes::Vectored => VECTORED_WRITE_BYTES,
        };
        if self.parts_bytes + self.batch.len() + self.label.len() + framing::HEAD_BYTES + payload.len() > limit {
            self.flush().await;
        }
        self.batch.put_slice(&self.label);
        delimiter.put_before(&mut self.batch, id, payload.len());
        self.records += 1;
        if delimiter == Delimiter::Newline && self.writes == Writes::Atomic {
            self.records += payload.iter().filter(|byte| **byte == b'\n').count() as u64;
        }
        if payload.len() > COPY_BYTES_MAX && self.writes == Writes::Vectored {
            self.parts_bytes += self.batch.len() + payload.len();
            if !self.batch.is_empty() {
                self.parts.push(self.batch.split().freeze());
            }
            self.parts.push(payload);
        } else if payload.len() > COPY_BYTES_MAX && self.writes == Writes::Any {
            self.flush().await;
            let batch = Batch { bytes: payload, objects: self.objects, ..Batch::default() };
            self.has_failed |= self.commands.send(Command::Write(batch)).await.is_err();
        } else {
            self.batch.put_slice(&payload);
        }
        self.batch.put_slice(delimiter.after());
    }

    /// Counts an object that the target already has.
    pub(crate) const fn skip(&mut self) {
        self.objects += 1;
    }

    /// Records the position after the objects that were added, and their digest.
    pub(crate) fn set_position(&mut self, position: Position, digest: Digest) {
        // A run that began within a line would mistake its rest for a whole line.
        if !self.open_line.is_empty() {
            return;
        }
        self.positions.push(Reached { position, objects: self.objects, records: self.records });
        self.digest = Some(digest);
    }

    /// The digest of the last position, also if an earlier run has stored it.
    pub(crate) const fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// See [`Target::overlap`]. All that was added is written first.
    pub(crate) async fn overlap(&mut self, count: u64) -> Option<Overlap> {
        let (reply, overlap) = oneshot::channel();
        // Only logs are repeated, and the framing of the new publication is not known yet.
        if matches!(self.layout, Layout::Framed(Framing::Bytes | Framing::Length)) || !self.flush().await {
            return None;
        }
        self.commands.send(Command::Overlap(count, reply)).await.ok()?;
        overlap.await.ok()?
    }

    /// Queues what was added. Returns `false` if writing has failed; [`Output::finish`] then returns the error. Cancel-safe.
    pub(crate) async fn flush(&mut self) -> bool {
        if !self.batch.is_empty() || !self.positions.is_empty() || self.queued < self.objects {
            let Ok(room) = self.commands.reserve().await else {
                self.has_failed = true;
                self.parts.clear();
                self.batch.clear();
                self.positions.clear();
                return false;
            };
            (self.queued, self.parts_bytes) = (self.objects, 0);
            let positions = std::mem::take(&mut self.positions);
            let digest = self.digest.unwrap_or_default();
            room.send(Command::Write(Batch {
                parts: std::mem::take(&mut self.parts),
                bytes: self.batch.split().freeze(),
                objects: self.objects,
                records: self.records,
                positions,
                digest,
            }));
        }
        !self.has_failed
    }

    /// Whether the objects that were added should wait for others that have arrived too, to be written together.
    pub(crate) fn is_gathering(&self) -> bool {
        self.writes == Writes::Vectored && self.queued < self.objects && !self.has_failed
    }

    /// Waits until everything that was added is durable. Returns `false` if writing has failed.
    pub(crate) async fn drain(&mut self) -> bool {
        let (waiter, committed) = oneshot::channel();
        self.flush().await && self.commands.send(Command::Commit(waiter)).await.is_ok() && committed.await.is_ok()
    }

    /// Waits until everything that was queued is written, or writing has failed.
    pub(crate) async fn written(&self) {
        let mut written = self.reports.written.subscribe();
        self.reports.ended.run_until_cancelled(written.wait_for(|objects| *objects >= self.queued)).await;
    }

    /// Waits until writing has failed. Cancel-safe.
    pub(crate) async fn failed(&self) {
        self.reports.ended.cancelled().await;
    }

    /// The number of objects that were added so far, and the number of those that have reached their destination.
    pub(crate) fn progress(&self) -> (u64, watch::Receiver<u64>) {
        (self.objects, self.reports.written.subscribe())
    }

    pub(crate) fn gate(&self) -> WriteGate {
        self.gate.clone()
    }

    pub(crate) fn reopener(&self) -> Reopener {
        Reopener(self.commands.downgrade())
    }

    /// Waits until everything that was queued is written. Returns `false` if the reader has closed the pipe, which is a
    /// normal way to stop.
    pub(crate) async fn finish(self) -> Outcome<bool> {
        drop(self.commands);
        self.outcome.await.unwrap_or_else(|_| Err(Failure::bug("writing has failed")))
    }
}

/// The failure for a thread that cannot be started.
pub(crate) fn no_thread(error: &io::Error) -> Failure {
    Failure::internal(format!("cannot start to write: {error}"), "are there too many processes?")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// Tells of each write, and waits for leave to end it.
    struct Held(mpsc::Sender<Bytes>, Receiver<()>);

    impl Target for Held {
        fn writes(&self) -> Writes {
            Writes::Whole
        }

        fn write(&mut self, batch: &Batch, _: &Reports) -> io::Result<bool> {
            self.0.try_send(batch.bytes.clone()).map_err(io::Error::other)?;
            self.1.recv().map(|()| true).map_err(io::Error::other)
        }

        fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
            Ok(result.is_ok())
        }
    }

    /// Reports each vectored write as one buffer.
    struct Vectored(mpsc::Sender<Vec<u8>>);

    impl Target for Vectored {
        fn writes(&self) -> Writes {
            Writes::Vectored
        }

        fn write(&mut self, batch: &Batch, _: &Reports) -> io::Result<bool> {
            self.0.try_send([&batch.parts.concat()[..], &batch.bytes].concat()).map(|()| true).map_err(io::Error::other)
        }

        fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
            Ok(result.is_ok())
        }
    }

    #[tokio::test]
    async fn vectored_writes_are_large_and_keep_the_order_of_objects_and_their_framing() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let mut rng = fastrand::Rng::with_seed(seed);
            for framing in [Framing::Bytes, Framing::Lines, Framing::Length] {
                let (sender, mut writes) = mpsc::channel(400);
                let mut output = Output::new(Layout::Framed(framing), Vectored(sender)).expect("it starts");
                let mut expected = Vec::new();
                for id in 0..400 {
                    let payload = vec![rng.u8(..); rng.usize(..3 * COPY_BYTES_MAX)];
                    if framing == Framing::Length {
                        expected.extend(framing::head(id, payload.len()));
                    }
                    expected.extend(&payload);
                    if framing == Framing::Lines {
                        expected.push(b'\n');
                    }
                    output.write(id, payload.into()).await;
                }
                assert!(output.is_gathering() && output.flush().await && !output.is_gathering());
                assert_eq!(output.finish().await, Ok(true));
                let writes: Vec<Vec<u8>> = std::iter::from_fn(|| writes.try_recv().ok()).collect();
                assert!(writes.concat() == expected, "seed {seed}: {framing}");
                assert!(writes.iter().all(|write| write.len() <= VECTORED_WRITE_BYTES), "seed {seed}");
                assert!(writes.len() <= 2 + expected.len() / VECTORED_WRITE_BYTES, "seed {seed}");
            }
        }
    }

    /// Tells of each sync, which never ends.
    struct Syncing(mpsc::Sender<()>, Receiver<()>);

    impl Target for Syncing {
        fn writes(&self) -> Writes {
            Writes::Whole
        }

        fn write(&mut self, batch: &Batch, reports: &Reports) -> io::Result<bool> {
            reports.written.send_replace(batch.objects);
            Ok(true)
        }

        fn has_uncommitted(&self) -> bool {
            true
        }

        fn commit(&mut self) -> io::Result<()> {
            self.0.try_send(()).map_err(io::Error::other)?;
            self.1.recv().map_err(io::Error::other)
        }

        fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
            Ok(result.is_ok())
        }
    }

    #[tokio::test]
    async fn writes_go_on_while_other_outputs_take_all_threads_for_syncs() {
        use banyan_testkit::asynchronous::within;
        let pool = Pool::start().expect("it starts");
        let (told, mut syncs) = mpsc::channel(100);
        let start = || {
            let (release, released) = channel();
            (Output::pooled(Layout::Lines, Syncing(told.clone(), released), &pool).expect("it starts"), release)
        };
        let _stuck: Vec<_> = (0..2 * pool::SYNC_THREADS).map(|_| start()).collect();
        for _ in 0..pool::SYNC_THREADS {
            within("a sync begins", syncs.recv()).await;
        }
        let (mut output, _release) = start();
        // Its own sync becomes due meanwhile.
        let end = tokio::time::Instant::now() + writer::COMMIT_DELAY * 3 / 2;
        while tokio::time::Instant::now() < end {
            output.write(0, "line".into()).await;
            output.flush().await;
            within("it is written", output.written()).await;
        }
        assert!(syncs.is_empty() && !output.reports.ended.is_cancelled());
    }

    #[tokio::test]
    async fn gate_closes_only_between_two_writes_and_lets_no_later_one_pass() {
        let (told, mut writes) = mpsc::channel(2);
        let (release, released) = channel();
        let mut output = Output::new(Layout::Lines, Held(told, released)).expect("it starts");
        let gate = output.gate();
        output.write(0, "1".into()).await;
        output.flush().await;
        assert_eq!(writes.recv().await, Some("1\n".into()));
        assert!(!gate.close(Duration::ZERO).await, "the write is under way");
        release.send(()).expect("the writer waits");
        drop(release);
        assert!(gate.close(Duration::MAX).await);
        output.write(1, "2".into()).await;
        output.flush().await;
        assert_eq!(output.finish().await, Ok(true));
        assert_eq!(writes.recv().await, None);
    }
}
