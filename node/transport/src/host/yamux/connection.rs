//! A connection, and the tasks that drive it.
//!
//! libp2p polls each connection in a task of its own, which would add two task switches to every hop. To avoid them, a
//! stream *drives* its connection: its reads and writes do the socket I/O themselves. If a stream is read through
//! [`driving`], the socket wakes its reader instead of the connection's task. That stream's data passes between the
//! socket and the caller without an intermediate buffer.
//!
//! Reading never waits for writing: responses go into a bounded queue. So two ends with full sockets cannot deadlock.

use std::{
    cell::Cell,
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
    time::Instant,
};

use banyan_system::{lock, logging};
use futures::{
    io::{AsyncRead, AsyncWrite},
    task::AtomicWaker,
};

use super::{
    header::HEADER_BYTES,
    keepalive::{Keepalive, Periods, Step},
    session::{Body, Session, StreamId},
};
use crate::host::low_water::{lacking, lacking_bytes};

/// The size of one read from the socket for a stream that nobody is reading at the moment. Such data is buffered.
const BUFFERED_READ_BYTES: usize = 64 * 1024;
/// The size of one read from the socket for a stream that was dropped. Such data is discarded.
const DISCARDED_READ_BYTES: usize = 4 * 1024;
/// Maximum frames read before yielding to other tasks.
const FRAMES_MAX: usize = 64;

thread_local! {
    static DRIVING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `read` so that incoming data wakes the stream's reader directly. Until the stream is dropped, the reader must
/// poll the stream promptly when woken, or announce a pause by reading into an empty buffer.
pub(in super::super) fn driving<T>(read: impl FnOnce() -> T) -> T {
    DRIVING.set(true);
    let result = read();
    DRIVING.set(false);
    result
}

/// Whether this is the first call within [`driving`]. A stream in a circuit (a relayed connection) must not drive the
/// connection that carries the circuit.
pub(super) fn is_driving() -> bool {
    DRIVING.take()
}

/// The waker for a readable socket.
#[derive(Debug)]
struct Readable {
    task: Arc<AtomicWaker>,
    /// The waker of the stream that drives the connection, if any. It is woken instead of the connection's task.
    driver: Mutex<Option<Waker>>,
}

/// The wakers for a writable socket.
#[derive(Debug)]
struct Writable {
    task: Arc<AtomicWaker>,
    /// Whether queued frames wait for the socket. If so, the connection's task is woken to send them.
    has_unsent_frames: AtomicBool,
    writers: Mutex<Vec<Waker>>,
}

impl Wake for Readable {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        match &*lock(&self.driver) {
            Some(driver) => driver.wake_by_ref(),
            None => self.task.wake(),
        }
    }
}

impl Wake for Writable {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let writers = std::mem::take(&mut *lock(&self.writers));
        if writers.is_empty() || self.has_unsent_frames.swap(false, Ordering::Relaxed) {
            self.task.wake();
        }
        writers.into_iter().for_each(Waker::wake);
    }
}

/// A connection, shared by its muxer and its streams.
#[derive(Debug)]
pub(super) struct Shared<C> {
    state: Mutex<Connection<C>>,
    /// The waker of the connection's own task.
    pub(super) task: Arc<AtomicWaker>,
    readable: Arc<Readable>,
    writable: Arc<Writable>,
}

impl<C: AsyncRead + AsyncWrite + Unpin> Shared<C> {
    pub(super) fn new(io: C, dialled: bool, periods: Periods) -> Arc<Self> {
        let task = Arc::new(AtomicWaker::new());
        let readable = Arc::new(Readable { task: Arc::clone(&task), driver: Mutex::default() });
        let writable = Arc::new(Writable {
            task: Arc::clone(&task),
            has_unsent_frames: AtomicBool::new(false),
            writers: Mutex::default(),
        });
        let state = Connection {
            session: Session::new(dialled),
            keepalive: Keepalive::new(Instant::now(), periods),
            io: Some(io),
            on_readable: Waker::from(Arc::clone(&readable)),
            on_writable: Waker::from(Arc::clone(&writable)),
            writable: Arc::clone(&writable),
            header: ([0; HEADER_BYTES], 0),
            body: None,
            rest: Vec::new(),
            flushed: true,
            failed: None,
        };
        Arc::new(Self { state: Mutex::new(state), task, readable, writable })
    }
}

impl<C> Shared<C> {
    pub(super) fn lock(&self) -> MutexGuard<'_, Connection<C>> {
        lock(&self.state)
    }

    /// Sets the waker to wake whenever the socket becomes readable.
    pub(super) fn set_driver(&self, waker: &Waker) {
        let mut driver = lock(&self.readable.driver);
        if driver.as_ref().is_some_and(|driver| driver.will_wake(waker)) {
            return;
        }
        let former = driver.replace(waker.clone());
        // Dropping a waker may run arbitrary code, so release the lock first.
        drop(driver);
        drop(former);
    }

    /// Clears the driving stream's waker, so that a readable socket wakes the connection's task again.
    pub(super) fn clear_driver(&self) {
        let former = lock(&self.readable.driver).take();
        drop(former);
    }

    /// Registers `waker` for a writable socket. The socket may just have become writable, so check again afterwards.
    pub(super) fn wait_to_write(&self, waker: &Waker) {
        let mut writers = lock(&self.writable.writers);
        // Skip a no-op waker. If it were registered, a writable socket would wake it instead of the connection's task.
        let wakes = !waker.will_wake(Waker::noop());
        if wakes && !writers.iter().any(|writer| writer.will_wake(waker)) {
            writers.push(waker.clone());
        }
    }
}

/// A connection's socket, session state, and partly read or written frames.
#[derive(Debug)]
pub(super) struct Connection<C> {
    pub(super) session: Session,
    keepalive: Keepalive,
    /// The socket, until it is closed.
    io: Option<C>,
    on_readable: Waker,
    on_writable: Waker,
    writable: Arc<Writable>,
    /// The buffer for the incoming header, and the number of bytes that have arrived in it.
    header: ([u8; HEADER_BYTES], usize),
    /// The incoming frame's payload.
    body: Option<Body>,
    /// The unsent rest of a partly written frame.
    rest: Vec<u8>,
    flushed: bool,
    failed: Option<io::ErrorKind>,
}

/// A stream whose data is read directly into a buffer.
pub(super) struct Direct<'a> {
    pub(super) stream: StreamId,
    pub(super) buffer: &'a mut [u8],
}

impl<C: AsyncRead + AsyncWrite + Unpin> Connection<C> {
    /// The error that ended the connection, if any.
    pub(super) fn failed(&self) -> Option<io::Error> {
        self.failed.map(io::Error::from)
    }

    fn fail(&mut self, kind: io::ErrorKind) {
        if self.failed.is_none() {
            self.failed = Some(kind);
            self.session.wake_all();
            self.writable.task.wake();
        }
    }

    /// Pings a silent remote, and fails the connection if no answer has come. Returns the time of the next call, or `None`
    /// if the connection has failed.
    pub(super) fn keep_alive(&mut self, now: Instant) -> Option<Instant> {
        loop {
            match self.keepalive.poll(now) {
                Step::Wait(until) => return Some(until),
                Step::Ping => self.session.send_ping(now),
                Step::Close => {
                    logging::debug!("a connection ends: a ping is not answered");
                    self.fail(io::ErrorKind::TimedOut);
                    return None;
                }
            }
        }
    }

    /// Processes incoming frames. Returns the number of bytes that were read into the buffer of the `direct` stream.
    pub(super) fn process_incoming(&mut self, direct: Option<Direct<'_>>) -> usize {
        let opened = self.session.backlog_len();
        let count = self.process_frames(direct);
        if self.session.backlog_len() > opened {
            // Wake the connection's task to accept the new streams, since the caller may be a stream's reader.
            self.writable.task.wake();
        }
        count
    }

    fn process_frames(&mut self, mut direct: Option<Direct<'_>>) -> usize {
        let (now, mut frames, mut count) = (Instant::now(), 0, 0);
        self.session.ping_if_due(now);
        while self.failed.is_none() && frames < FRAMES_MAX {
            let read = match &mut direct {
                Some(direct) if direct.buffer.len() == count => return count,
                Some(Direct { stream, buffer }) if self.is_direct(*stream) => {
                    let read = self.read_body(&mut buffer[count..], lacking_bytes().saturating_sub(count));
                    count += if let Poll::Ready(Ok(read)) = read { read } else { 0 };
                    read
                }
                _ if self.body.is_some() => self.buffer_body(),
                _ => {
                    frames += 1;
                    self.read_header(now)
                }
            };
            match read {
                Poll::Ready(Ok(0)) => self.fail(io::ErrorKind::ConnectionAborted),
                Poll::Ready(Ok(_)) => self.keepalive.hear(now),
                Poll::Ready(Err(error)) => {
                    logging::debug!(%error, "a connection ends");
                    self.fail(error.kind());
                }
                Poll::Pending => return count,
            }
        }
        if self.failed.is_none() && count == 0 {
            // The frame limit was reached: yield to other tasks, and continue afterwards.
            self.on_readable.wake_by_ref();
        }
        count
    }

    /// Whether the incoming payload belongs to `stream`, and no buffered data precedes it.
    fn is_direct(&mut self, stream: StreamId) -> bool {
        self.body.is_some_and(|body| body.stream == stream) && self.session.flow(stream).received.is_empty()
    }

    fn read_header(&mut self, now: Instant) -> Poll<io::Result<usize>> {
        let Some(io) = &mut self.io else { return Poll::Ready(Ok(0)) };
        let (header, filled) = &mut self.header;
        let mut cx = Context::from_waker(&self.on_readable);
        let read = ready!(lacking(0, || Pin::new(io).poll_read(&mut cx, &mut header[*filled..])))?;
        *filled += read;
        if *filled == HEADER_BYTES {
            *filled = 0;
            match self.session.on_header(now, header) {
                Ok(body) => self.body = body,
                Err(violation) => {
                    self.session.go_away(true);
                    // Best effort: the connection ends anyway.
                    let _ = self.poll_out();
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, violation)));
                }
            }
            if self.session.remote_went_away {
                self.fail(io::ErrorKind::ConnectionAborted);
            }
        }
        Poll::Ready(Ok(read))
    }

    /// Reads part of the incoming payload, for a reader that lacks `wanted` bytes.
    fn read_body(&mut self, buffer: &mut [u8], wanted: usize) -> Poll<io::Result<usize>> {
        let (Some(io), Some(body)) = (&mut self.io, &mut self.body) else { return Poll::Ready(Ok(0)) };
        let most = buffer.len().min(body.left);
        let mut cx = Context::from_waker(&self.on_readable);
        let read = ready!(lacking(wanted.min(body.left), || Pin::new(io).poll_read(&mut cx, &mut buffer[..most])))?;
        body.left -= read;
        if body.left == 0 {
            let body = self.body.take().expect("it was just read");
            self.session.on_body_end(&body);
        }
        Poll::Ready(Ok(read))
    }

    /// Buffers part of the incoming payload for a stream that is not being read.
    fn buffer_body(&mut self) -> Poll<io::Result<usize>> {
        let Some(Body { stream, left, .. }) = self.body else { return Poll::Ready(Ok(0)) };
        let Some(mut kept) = self.session.take_received(stream) else {
            return self.read_body(&mut [0; DISCARDED_READ_BYTES], 0);
        };
        let before = kept.len();
        kept.resize(before + left.min(BUFFERED_READ_BYTES), 0);
        let read = self.read_body(&mut kept[before..], 0);
        kept.truncate(before + if let Poll::Ready(Ok(read)) = read { read } else { 0 });
        self.session.restore_received(stream, kept);
        read
    }

    /// Ready when all written data is in the socket, and the socket accepts more.
    pub(super) fn poll_drained(&mut self) -> Poll<io::Result<()>> {
        let Some(io) = &mut self.io else { return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())) };
        let mut cx = Context::from_waker(&self.on_writable);
        while !self.rest.is_empty() {
            let written = ready!(Pin::new(&mut *io).poll_write(&mut cx, &self.rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.rest.drain(..written);
        }
        if !self.flushed {
            ready!(Pin::new(io).poll_flush(&mut cx))?;
            self.flushed = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the pending frames, then the first `length` bytes of `parts` as data of stream `id`. All earlier writes must
    /// have been [drained](Self::poll_drained).
    pub(super) fn send_data(&mut self, id: StreamId, parts: &[IoSlice<'_>], length: usize) -> io::Result<()> {
        self.session.begin_data(id, length);
        self.write(parts, length)
    }

    /// Sends the pending frames. Ready once all are written and flushed.
    pub(super) fn poll_out(&mut self) -> Poll<io::Result<()>> {
        let owed = !self.session.out.is_empty();
        if owed {
            // A woken writer might not send these frames. So until they are sent, the connection's task must also be woken.
            self.writable.has_unsent_frames.store(true, Ordering::Relaxed);
            ready!(self.poll_drained())?;
            self.write(&[], 0)?;
        }
        ready!(self.poll_drained())?;
        if owed {
            self.writable.has_unsent_frames.store(false, Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the pending frames and the first `length` bytes of `parts`. Bytes that the socket does not accept are
    /// buffered.
    fn write(&mut self, parts: &[IoSlice<'_>], length: usize) -> io::Result<()> {
        let Some(io) = &mut self.io else { return Err(io::ErrorKind::ConnectionAborted.into()) };
        let out = &mut self.session.out;
        let (mut slices, mut left) = (Vec::with_capacity(1 + parts.len()), length);
        slices.push(IoSlice::new(out));
        for part in parts {
            let taken = part.len().min(left);
            left -= taken;
            slices.push(IoSlice::new(&part[..taken]));
        }
        let total = out.len() + length;
        let mut written = match Pin::new(io).poll_write_vectored(&mut Context::from_waker(&self.on_writable), &slices) {
            Poll::Ready(result) => result?,
            Poll::Pending => 0,
        };
        let whole = written == total;
        if !whole {
            for slice in slices {
                let skipped = written.min(slice.len());
                written -= skipped;
                self.rest.extend_from_slice(&slice[skipped..]);
            }
        }
        out.clear();
        self.flushed = false;
        // Keep writing until the socket blocks. Only a blocked write registers the waker, which is needed to send the rest.
        if !whole && let Poll::Ready(result) = self.poll_drained() {
            return result;
        }
        Ok(())
    }

    /// Sends pending frames without blocking. The connection's task sends any rest.
    pub(super) fn send_out(&mut self) {
        if self.session.out.is_empty() {
            return;
        }
        if let Poll::Ready(Err(error)) = self.poll_out() {
            self.fail(error.kind());
        }
    }

    /// Sends `GoAway` and closes the connection.
    pub(super) fn poll_close(&mut self) -> Poll<io::Result<()>> {
        if self.failed.is_none() {
            self.session.go_away(false);
        }
        self.fail(io::ErrorKind::ConnectionAborted);
        ready!(self.poll_out())?;
        let Some(io) = &mut self.io else { return Poll::Ready(Ok(())) };
        Pin::new(io).poll_close(&mut Context::from_waker(&self.on_writable))
    }

    /// Fails the connection and takes its socket, even if streams are still held.
    pub(super) fn shut(&mut self) -> Option<C> {
        self.fail(io::ErrorKind::ConnectionAborted);
        self.io.take()
    }
}
