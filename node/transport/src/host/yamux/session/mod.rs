//! The state of a connection's streams, without I/O: flow control, queued control frames, closed streams.
//!
//! Specification: <https://github.com/hashicorp/yamux/blob/master/spec.md>. As in QUIC, a receive window doubles when
//! half of it was consumed within two round trips.

use std::{
    collections::{BTreeMap, VecDeque},
    io::IoSlice,
    task::Waker,
    time::{Duration, Instant},
};

use banyan_system::logging;
use bytes::{Buf, BytesMut};

use super::header::{ACK, BadHeader, FIN, HEADER_BYTES, Header, Kind, RST, SYN};

/// Maximum number of streams of a connection: the data streams of both directions, one per track, and some for libp2p.
pub(super) const STREAMS_MAX: usize = banyan_proto::mesh::TRACKS_MAX + 64;
/// Maximum number of inbound streams that are not yet accepted; more are reset.
pub(super) const BACKLOG_MAX: usize = 1024;
/// The initial window of a stream, in each direction.
pub(super) const WINDOW_BYTES: u32 = 256 * 1024;
/// The limit on the sum of a connection's receive windows. The initial windows of all streams take 2,064 MiB, and the rest
/// is for growth. This is a connection's worst-case memory, reached only if no stream is read.
pub(super) const WINDOWS_BYTES: usize = STREAMS_MAX * WINDOW_BYTES as usize + 16 * 1024 * 1024;
/// The limit on queued control frames, in bytes. It is reached only if the remote triggers responses and does not read them.
const OUT_BYTES_MAX: usize = 64 * 1024;
/// The round trip is measured this often.
const PING_EVERY: Duration = Duration::from_secs(10);
/// A window grows if half of it is consumed within this time, even if the round trip is much shorter. This allows for a
/// reader that is briefly busy, and for window updates that wait in the queue of a full uplink.
const GROWTH_TIME_MIN: Duration = Duration::from_millis(50);

/// The id of a stream within its connection.
pub(super) type StreamId = u32;

/// A protocol violation by the remote, after which the connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("the remote does not speak Yamux")]
    Header,
    #[error("the remote opened a stream under a wrong id")]
    StreamId,
    #[error("the remote opened more than {STREAMS_MAX} streams")]
    TooManyStreams,
    #[error("the remote sent more than it may on a stream")]
    Window,
    #[error("the remote asks for more than it reads")]
    Flood,
}

/// The data that follows a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Body {
    /// The stream that the data belongs to, if it still exists.
    pub(super) stream: StreamId,
    pub(super) left: usize,
    /// Whether this is the remote's last data on the stream.
    fin: bool,
}

/// The flow-control state and receive buffer of one stream.
#[derive(Debug)]
pub(super) struct Flow {
    /// Received data that was not read yet.
    pub(super) received: BytesMut,
    /// Whether the remote has closed or reset the stream.
    pub(super) read_closed: bool,
    /// Whether the sending half is closed.
    pub(super) write_closed: bool,
    /// Bytes that may still be sent.
    pub(super) credit: u32,
    /// Flags that the next frame has to carry.
    flags: u16,
    /// Bytes that the remote may still send.
    granted: u32,
    /// The size of the receive window.
    window: u32,
    /// The bytes read since the last window update.
    consumed: u32,
    updated: Instant,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl Flow {
    fn new(now: Instant, flags: u16, credit: u32) -> Self {
        Self {
            received: BytesMut::new(),
            read_closed: false,
            write_closed: false,
            credit,
            flags,
            granted: WINDOW_BYTES,
            window: WINDOW_BYTES,
            consumed: 0,
            updated: now,
            reader: None,
            writer: None,
        }
    }

    fn wake(&mut self) {
        wake(&mut self.reader);
        wake(&mut self.writer);
    }

    /// Moves buffered data into `buffer`, as much as fits.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> usize {
        let count = self.received.len().min(buffer.len());
        self.received.copy_to_slice(&mut buffer[..count]);
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
        count
    }
}

fn wake(waiting: &mut Option<Waker>) {
    if let Some(waker) = waiting.take() {
        waker.wake();
    }
}

/// The state of all streams of one connection.
#[derive(Debug)]
pub(super) struct Session {
    next_id: StreamId,
    streams: BTreeMap<StreamId, Flow>,
    /// Inbound streams that are not yet accepted.
    backlog: VecDeque<StreamId>,
    /// Encoded frames that are queued for sending, in order: control frames and small data frames.
    pub(super) out: Vec<u8>,
    /// The bytes by which the receive windows of all streams together may still grow.
    spare: usize,
    /// Whether the remote has sent `GoAway`.
    pub(super) remote_went_away: bool,
    rtt: Option<Duration>,
    /// `(sequence number, send time)` of the last ping.
    ping: (u32, Option<Instant>),
}

impl Session {
    /// Creates a session. `dialled` is `true` at the end that dialled the connection.
    pub(super) fn new(dialled: bool) -> Self {
        Self {
            next_id: if dialled { 1 } else { 2 },
            streams: BTreeMap::new(),
            backlog: VecDeque::new(),
            out: Vec::new(),
            spare: WINDOWS_BYTES - STREAMS_MAX * WINDOW_BYTES as usize,
            remote_went_away: false,
            rtt: None,
            ping: (0, None),
        }
    }

    /// The state of stream `id`. Panics if the stream was [dropped](Session::drop_stream).
    pub(super) fn flow(&mut self, id: StreamId) -> &mut Flow {
        self.streams.get_mut(&id).expect("a stream exists as long as its handle")
    }

    /// Opens a stream; nothing is sent until its first write. Returns `None` if there are too many streams.
    pub(super) fn open(&mut self, now: Instant) -> Option<StreamId> {
        let id = self.next_id;
        if self.streams.len() >= STREAMS_MAX {
            return None;
        }
        self.next_id = id.checked_add(2)?;
        self.streams.insert(id, Flow::new(now, SYN, WINDOW_BYTES));
        Some(id)
    }

    /// The number of inbound streams that are not yet accepted.
    pub(super) fn backlog_len(&self) -> usize {
        self.backlog.len()
    }

    /// The next stream that the remote opened.
    pub(super) fn accept(&mut self) -> Option<StreamId> {
        self.backlog.pop_front()
    }

    /// Handles a received header. Returns the payload that follows.
    ///
    /// # Errors
    /// [`Violation`].
    pub(super) fn on_header(&mut self, now: Instant, bytes: &[u8; HEADER_BYTES]) -> Result<Option<Body>, Violation> {
        let header = Header::decode(bytes).map_err(|BadHeader| Violation::Header)?;
        let body = match header.kind {
            Kind::Data | Kind::WindowUpdate => self.on_stream_header(now, header)?,
            Kind::Ping if header.has(ACK) => {
                self.on_pong(now, header.length);
                None
            }
            Kind::Ping => {
                self.send(Header { flags: ACK, ..header });
                None
            }
            Kind::GoAway => {
                self.remote_went_away = true;
                None
            }
        };
        if self.out.len() > OUT_BYTES_MAX { Err(Violation::Flood) } else { Ok(body) }
    }

    fn on_stream_header(&mut self, now: Instant, header: Header) -> Result<Option<Body>, Violation> {
        let id = header.stream;
        if header.has(SYN) && !header.has(RST) {
            self.on_opened(now, id)?;
        }
        let length = match header.kind {
            Kind::Data => header.length as usize,
            _ => 0,
        };
        let Some(flow) = self.streams.get_mut(&id) else {
            // The stream was dropped locally; the remote may not know yet.
            return Ok((length > 0).then_some(Body { stream: id, left: length, fin: false }));
        };
        if header.has(RST) {
            (flow.read_closed, flow.write_closed) = (true, true);
            flow.wake();
        }
        if header.kind == Kind::WindowUpdate {
            flow.credit = flow.credit.checked_add(header.length).ok_or(Violation::Window)?;
            wake(&mut flow.writer);
        } else {
            flow.granted = flow.granted.checked_sub(header.length).ok_or(Violation::Window)?;
        }
        let body = Body { stream: id, left: length, fin: header.has(FIN) };
        if length == 0 {
            self.on_body_end(&body);
        }
        Ok((length > 0).then_some(body))
    }

    fn on_opened(&mut self, now: Instant, id: StreamId) -> Result<(), Violation> {
        if id == 0 || id % 2 == self.next_id % 2 || self.streams.contains_key(&id) {
            return Err(Violation::StreamId);
        }
        if self.streams.len() >= STREAMS_MAX {
            return Err(Violation::TooManyStreams);
        }
        if self.backlog.len() >= BACKLOG_MAX {
            logging::debug!("too many streams wait to be accepted: one is reset");
            self.send(Header { kind: Kind::Data, flags: RST, stream: id, length: 0 });
            return Ok(());
        }
        self.streams.insert(id, Flow::new(now, ACK, WINDOW_BYTES));
        self.backlog.push_back(id);
        Ok(())
    }

    /// Handles the end of a frame's payload.
    pub(super) fn on_body_end(&mut self, body: &Body) {
        if let Some(flow) = self.streams.get_mut(&body.stream).filter(|_| body.fin) {
            flow.read_closed = true;
            wake(&mut flow.reader);
        }
    }

    /// Takes out the stream's unread data, so that the caller can append to it.
    pub(super) fn take_received(&mut self, id: StreamId) -> Option<BytesMut> {
        self.streams.get_mut(&id).map(|flow| std::mem::take(&mut flow.received))
    }

    /// Puts back the buffer taken by `take_received`. If the buffer holds data, wakes the stream's reader.
    pub(super) fn restore_received(&mut self, id: StreamId, received: BytesMut) {
        if let Some(flow) = self.streams.get_mut(&id) {
            if !received.is_empty() {
                wake(&mut flow.reader);
            }
            flow.received = received;
        }
    }

    /// Records that `length` bytes of a stream were read.
    pub(super) fn on_read(&mut self, now: Instant, id: StreamId, length: usize) {
        let Self { streams, spare, rtt, .. } = self;
        let flow = streams.get_mut(&id).expect("a stream exists as long as its handle");
        flow.consumed += u32::try_from(length).expect("no more is granted");
        if flow.consumed < flow.window / 2 || flow.read_closed {
            return;
        }
        let took = now.saturating_duration_since(flow.updated);
        if took < rtt.map_or(GROWTH_TIME_MIN, |rtt| GROWTH_TIME_MIN.max(2 * rtt)) {
            let more = (flow.window as usize).min(*spare);
            let grown = u32::try_from(more).expect("windows are small");
            *spare -= more;
            flow.window += grown;
            flow.consumed += grown;
        }
        let length = std::mem::take(&mut flow.consumed);
        flow.granted += length;
        flow.updated = now;
        let flags = std::mem::take(&mut flow.flags);
        self.send(Header { kind: Kind::WindowUpdate, flags, stream: id, length });
    }

    /// Queues the header of a data frame. The caller must send the frame's `length` bytes of data next.
    pub(super) fn begin_data(&mut self, id: StreamId, length: usize) {
        let length = u32::try_from(length).expect("frames are small");
        let flow = self.flow(id);
        flow.credit -= length;
        let flags = std::mem::take(&mut flow.flags);
        self.send(Header { kind: Kind::Data, flags, stream: id, length });
    }

    /// Queues the first `length` bytes of `parts` as a data frame, to be sent with the other pending frames.
    pub(super) fn gather(&mut self, id: StreamId, parts: &[IoSlice<'_>], length: usize) {
        self.begin_data(id, length);
        let end = self.out.len() + length;
        parts.iter().for_each(|part| self.out.extend_from_slice(part));
        self.out.truncate(end);
    }

    /// Closes the sending half of a stream.
    pub(super) fn close_writing(&mut self, id: StreamId) {
        let flow = self.flow(id);
        if !std::mem::replace(&mut flow.write_closed, true) {
            let flags = FIN | std::mem::take(&mut flow.flags);
            self.send(Header { kind: Kind::Data, flags, stream: id, length: 0 });
        }
    }

    /// Forgets a stream whose local handle was dropped.
    pub(super) fn drop_stream(&mut self, id: StreamId) {
        let Some(flow) = self.streams.remove(&id) else { return };
        self.spare += (flow.window - WINDOW_BYTES) as usize;
        let flags = match (flow.read_closed, flow.write_closed) {
            // The SYN was never sent, so the remote does not know the stream.
            _ if flow.flags & SYN != 0 => return,
            (true, true) => return,
            (true, false) => FIN,
            // Reset the stream, since further data from the remote would not be read.
            (false, _) => RST,
        };
        self.send(Header { kind: Kind::Data, flags: flags | flow.flags, stream: id, length: 0 });
    }

    /// Queues a `GoAway` frame. `at_fault` reports a protocol error of the remote.
    pub(super) fn go_away(&mut self, at_fault: bool) {
        self.send(Header { kind: Kind::GoAway, flags: 0, stream: 0, length: at_fault.into() });
    }

    /// Wakes all waiting readers and writers.
    pub(super) fn wake_all(&mut self) {
        self.streams.values_mut().for_each(Flow::wake);
    }

    /// Queues a ping to measure the round-trip time, if one is due.
    pub(super) fn ping_if_due(&mut self, now: Instant) {
        if self.ping.1.is_none_or(|sent| now.saturating_duration_since(sent) >= PING_EVERY) {
            self.send_ping(now);
        }
    }

    /// Queues a ping.
    pub(super) fn send_ping(&mut self, now: Instant) {
        let number = self.ping.0.wrapping_add(1);
        self.ping = (number, Some(now));
        self.send(Header { kind: Kind::Ping, flags: SYN, stream: 0, length: number });
    }

    fn on_pong(&mut self, now: Instant, number: u32) {
        if let (expected, Some(sent)) = self.ping
            && number == expected
        {
            self.rtt = Some(now.saturating_duration_since(sent));
        }
    }

    fn send(&mut self, header: Header) {
        self.out.extend_from_slice(&header.encode());
    }
}

#[cfg(test)]
mod tests;
