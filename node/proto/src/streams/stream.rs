//! The sending and the receiving half of one multiplexed stream, with credit-based flow control.

use std::{collections::VecDeque, time::Instant};

use bytes::{Bytes, BytesMut};

use super::{
    CloseBehavior, LinkError, Message, Reliability, StreamConfig, StreamId, StreamStats, TrySendError, WINDOW_BYTES,
    credit::{ReceiveWindow, SendCredit},
    frame::{CHUNK_BYTES_MAX, Channel, DATA_HEADER_BYTES, Frame, message_bytes},
};

/// Small unread messages share memory blocks of this size.
const BLOCK_BYTES: usize = 16 * 1024;

/// One generation of a stream.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) id: StreamId,
    pub(super) state: State,
    /// Whether the application has opened or accepted the stream, and so has a handle.
    pub(super) accepted: bool,
    /// A reader waits for a message.
    pub(super) reader_waits: bool,
    pub(super) tx: Tx,
    pub(super) rx: Option<Rx>,
    pub(super) last_activity: Instant,
}

/// The state of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Open,
    /// Closed locally; queued messages are still being sent.
    Draining,
    /// Closed locally; the other end has not acknowledged the close yet.
    Closing,
    /// Closed by the other end. Received messages can still be read.
    Ended,
}

impl Stream {
    pub(super) fn new(now: Instant, id: StreamId, config: StreamConfig) -> Self {
        Self {
            id,
            state: State::Open,
            accepted: false,
            reader_waits: false,
            tx: Tx::new(config),
            rx: None,
            last_activity: now,
        }
    }

    /// Closes the stream locally. Further incoming data is ignored.
    pub(super) fn close(&mut self, behavior: CloseBehavior) {
        if behavior == CloseBehavior::DropAndClose {
            self.tx.queue.clear();
        }
        if let Some(rx) = &mut self.rx {
            rx.clear();
        }
        self.state = if self.tx.queue.is_empty() { State::Closing } else { State::Draining };
    }

    /// Handles a close by the other end. Queued outgoing data is dropped.
    pub(super) fn end(&mut self, behavior: CloseBehavior) {
        self.tx.queue.clear();
        if behavior == CloseBehavior::DropAndClose
            && let Some(rx) = &mut self.rx
        {
            rx.clear();
        }
        self.state = State::Ended;
    }

    /// Whether there is nothing to read.
    pub(super) fn has_nothing_to_read(&self) -> bool {
        self.rx.as_ref().is_none_or(Rx::is_empty)
    }

    pub(super) fn stats(&self) -> StreamStats {
        let (tx, rx) = (&self.tx, self.rx.as_ref());
        StreamStats {
            tx_seq: tx.seq,
            rx_seq: rx.map_or(0, |rx| rx.seq),
            rx_pending: rx.map_or(0, |rx| rx.queue.len()),
            rx_pending_bytes: rx.map_or(0, |rx| rx.pending_bytes),
            rx_missed: rx.map_or(0, |rx| rx.missed),
            last_activity: self.last_activity,
            backpressure_events: tx.backpressure_events,
            credit_left: tx.credit.left(),
            window: tx.config.window,
            rx_window: rx.map_or(0, |rx| rx.window.window()),
            grants_sent: rx.map_or(0, |rx| rx.grants_sent),
            grants_received: tx.grants_received,
        }
    }
}

/// The sending half. Only messages that have credit are queued, so the queue never exceeds the window.
#[derive(Debug)]
pub(super) struct Tx {
    pub(super) config: StreamConfig,
    pub(super) credit: SendCredit,
    queue: VecDeque<Message>,
    /// The bytes already sent of the first queued message.
    sent: usize,
    seq: u64,
    /// Whether the stream is in the scheduler.
    pub(super) scheduled: bool,
    /// The credit limit that the last blocked message needs. Cleared by the next grant.
    wanted: Option<u64>,
    /// The value of `wanted` last sent in a `Blocked` frame. Reset when a message is enqueued.
    wanted_sent: Option<u64>,
    /// Whether a `Blocked` frame is queued.
    blocked_queued: bool,
    /// A sender waits for credit.
    pub(super) sender_waits: bool,
    backpressure_events: u64,
    grants_received: u64,
}

impl Tx {
    pub(super) fn new(config: StreamConfig) -> Self {
        Self {
            config,
            credit: SendCredit::new(config.window.min(WINDOW_BYTES), config.window_max),
            queue: VecDeque::new(),
            sent: 0,
            seq: 0,
            scheduled: false,
            wanted: None,
            wanted_sent: None,
            blocked_queued: false,
            sender_waits: false,
            backpressure_events: 0,
            grants_received: 0,
        }
    }

    /// Enqueues a message if there is credit for it. `first_try` is `false` for a retry. `waits` says that the caller will
    /// retry if the message is refused.
    pub(super) fn push(&mut self, payload: &Bytes, first_try: bool, waits: bool) -> Result<(), TrySendError> {
        let (bytes, limit) = (message_bytes(payload.len()), u64::from(self.config.window_max));
        if bytes > limit {
            return Err(TrySendError::TooLarge { bytes, limit });
        }
        if self.credit.take(bytes) {
            self.queue.push_back(Message { seq: self.seq, payload: payload.clone() });
            self.seq += 1;
            self.wanted_sent = None;
            return Ok(());
        }
        self.wanted = Some(self.credit.offset_after(bytes));
        self.sender_waits |= waits;
        self.backpressure_events += u64::from(first_try);
        if !waits && self.config.reliability == Reliability::FireAndForget {
            self.seq += 1;
        }
        Err(TrySendError::Backpressure)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// On-wire bytes of the next frame.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        let length = self.queue.front()?.payload.len() - self.sent;
        Some(length.min(CHUNK_BYTES_MAX) + DATA_HEADER_BYTES)
    }

    /// The next frame with its payload.
    #[expect(clippy::cast_possible_truncation, reason = "the low bits of the number are enough")]
    pub(super) fn pop(&mut self, channel: Channel) -> Option<(Frame, Bytes)> {
        let message = self.queue.front()?;
        let (seq, start) = (message.seq as u32, self.sent);
        let end = message.payload.len().min(start + CHUNK_BYTES_MAX);
        let (first, last) = (start == 0, end == message.payload.len());
        self.sent = if last { 0 } else { end };
        let payload = match (first, last) {
            (true, true) => self.queue.pop_front().map(|message| message.payload)?,
            (false, true) => self.queue.pop_front()?.payload.slice(start..),
            _ => message.payload.slice(start..end),
        };
        Some((Frame::Data { channel, seq, first, last, length: payload.len() }, payload))
    }

    /// Returns whether to queue a `Blocked` frame now, and if so marks the frame as queued. The frame is sent once, after
    /// all earlier messages.
    pub(super) fn mark_blocked_queued(&mut self) -> bool {
        let news = self.wanted.is_some() && self.wanted != self.wanted_sent;
        let starts = news && self.queue.is_empty() && !self.blocked_queued;
        self.blocked_queued |= starts;
        starts
    }

    pub(super) const fn take_blocked_offset(&mut self) -> Option<u64> {
        (self.wanted_sent, self.blocked_queued) = (self.wanted, false);
        self.wanted
    }

    /// Applies a grant. Returns whether the limit rose.
    pub(super) fn on_grant(&mut self, limit: u64) -> bool {
        let granted = self.credit.grant(limit);
        if granted {
            self.grants_received += 1;
            (self.wanted, self.wanted_sent) = (None, None);
        }
        granted
    }
}

/// The receiving half.
#[derive(Debug)]
pub(super) struct Rx {
    pub(super) channel: Channel,
    reliability: Reliability,
    pub(super) window: ReceiveWindow,
    queue: VecDeque<Message>,
    /// The bytes received so far of an incomplete message.
    partial: BytesMut,
    /// The sequence number of the partly received message.
    partial_seq: Option<u64>,
    /// The number of the next message.
    seq: u64,
    pending_bytes: u64,
    missed: u64,
    /// A grant waits to be sent.
    pub(super) grant_queued: bool,
    grants_sent: u64,
}

impl Rx {
    /// The receiving half, for the configuration that the sender asked for.
    pub(super) fn new(channel: Channel, config: StreamConfig) -> Self {
        Self {
            channel,
            reliability: config.reliability,
            window: ReceiveWindow::new(config.window.min(WINDOW_BYTES), config.window_max),
            queue: VecDeque::new(),
            partial: BytesMut::new(),
            partial_seq: None,
            seq: 0,
            pending_bytes: 0,
            missed: 0,
            grant_queued: false,
            grants_sent: 0,
        }
    }

    /// Adds a piece of a message. The bytes are copied, so that unread messages do not pin read buffers that other
    /// streams share.
    pub(super) fn push(&mut self, seq: u32, first: bool, last: bool, piece: &[u8]) -> Result<(), LinkError> {
        let bytes = (piece.len() + DATA_HEADER_BYTES) as u64;
        if !self.window.receive(bytes) {
            return Err(LinkError::Overrun);
        }
        self.pending_bytes += bytes;
        let number = self.expand_seq(seq, first)?;
        if !last && piece.len() != CHUNK_BYTES_MAX {
            return Err(LinkError::OutOfOrder);
        }
        let block = if self.queue.is_empty() { 0 } else { BLOCK_BYTES };
        if self.partial.capacity() - self.partial.len() < piece.len() {
            self.partial.reserve(piece.len().max(block));
        }
        self.partial.extend_from_slice(piece);
        self.partial_seq = Some(number);
        if last {
            self.partial_seq = None;
            self.seq = number + 1;
            self.queue.push_back(Message { seq: number, payload: self.partial.split().freeze() });
        }
        Ok(())
    }

    /// Accounts for a received piece of `length` bytes that is discarded.
    pub(super) fn discard(&mut self, length: usize) -> Result<(), LinkError> {
        let bytes = (length + DATA_HEADER_BYTES) as u64;
        if !self.window.receive(bytes) {
            return Err(LinkError::Overrun);
        }
        self.window.consume(bytes);
        Ok(())
    }

    /// Expands `seq`, the low 32 bits of a sequence number, to the full number, and checks the order.
    #[expect(clippy::cast_possible_truncation, reason = "compared with low bits")]
    fn expand_seq(&mut self, seq: u32, first: bool) -> Result<u64, LinkError> {
        if let Some(open) = self.partial_seq {
            return if !first && seq == open as u32 { Ok(open) } else { Err(LinkError::OutOfOrder) };
        }
        let skipped = seq.wrapping_sub(self.seq as u32);
        let may_skip = self.reliability == Reliability::FireAndForget && skipped < 1 << 31;
        if !first || (skipped > 0 && !may_skip) {
            return Err(LinkError::OutOfOrder);
        }
        self.missed += u64::from(skipped);
        Ok(self.seq + u64::from(skipped))
    }

    pub(super) fn pop(&mut self) -> Option<Message> {
        let message = self.queue.pop_front()?;
        let bytes = message_bytes(message.payload.len());
        self.pending_bytes -= bytes;
        self.window.consume(bytes);
        Some(message)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Drops the unread messages, because the reader is gone.
    pub(super) fn clear(&mut self) {
        self.window.consume(self.pending_bytes);
        (self.queue, self.partial) = (VecDeque::new(), BytesMut::new());
        self.pending_bytes = 0;
    }

    pub(super) fn grant(&mut self) -> Frame {
        (self.grant_queued, self.grants_sent) = (false, self.grants_sent + 1);
        Frame::Grant { channel: self.channel, limit: self.window.grant() }
    }
}
