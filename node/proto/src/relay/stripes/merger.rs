//! The borrower's side: requests each stub's chunk from a lender, and reassembles the stream.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use bytes::Bytes;

use super::Stub;
use crate::relay::{Frame, Integrity, Mode, Terms};

/// Maximum bytes and frames queued behind a missing chunk. At either limit, the parent's stream is not read.
const HELD_BYTES_MAX: usize = 2 * 1024 * 1024;
const HELD_FRAMES_MAX: usize = 8192;
/// Timeout for a lender's chunk. A late lender is not asked again until it has caught up.
const LENDER_TIMEOUT: Duration = Duration::from_millis(750);
/// Retry interval and retry limit for a chunk that no peer has. During an upstream repair, the rings of a signed track drop
/// their unsealed chunks and receive them again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RETRIES_MAX: u8 = 15;

/// Why the parent's stream cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the parent left out a chunk that neither it nor a lender sends")]
#[deprecated(note = "tracks are not striped")]
pub struct MergeError;

/// Puts borrowed chunks into the stream of one parent.
///
/// Pass it the lenders' responses, and also the parent's frames unless it [is full](Merger::is_full). Then send the
/// requests from [`Merger::poll_ask`], and take frames with [`Merger::pop`].
#[deprecated(note = "tracks are not striped")]
#[derive(Debug)]
pub struct Merger {
    parent: PeerId,
    /// Whether a chunk that neither the parent nor a lender can supply may be skipped and reported as a gap.
    may_skip: bool,
    held: VecDeque<QueuedFrame>,
    held_bytes: usize,
    /// The number of frames popped so far, which is the sequence number of the first frame in `held`.
    popped: u64,
    /// Sequence numbers of the stubs that still need a request.
    to_request: VecDeque<u64>,
    /// Earliest time of the next request.
    retry_at: Option<Instant>,
    /// The lenders, including the parent, which is asked last.
    lenders: BTreeMap<PeerId, Lender>,
}

#[derive(Debug)]
struct QueuedFrame {
    frame: Frame,
    bytes: usize,
    /// The peers that were asked for the chunk, if this is a stub.
    asked: Vec<PeerId>,
    retries: u8,
}

#[derive(Debug, Default)]
struct Lender {
    /// Pending requests, in order: each stub's sequence number and the time of the request.
    pending: VecDeque<(u64, Instant)>,
    /// How many more bytes were requested from this lender than from the others, for load balancing.
    extra_bytes: u64,
    /// Whether a request has timed out. Cleared once the lender has answered all pending requests.
    is_late: bool,
}

impl Merger {
    /// A merger without lenders.
    #[must_use]
    pub fn new(parent: PeerId, terms: Terms) -> Self {
        Self {
            parent,
            may_skip: terms.mode == Mode::Live && terms.integrity == Integrity::None,
            held: VecDeque::new(),
            held_bytes: 0,
            popped: 0,
            to_request: VecDeque::new(),
            retry_at: None,
            lenders: BTreeMap::new(),
        }
    }

    /// The number of responsive lenders, to report to the parent. Returns 0 unless the parent also accepts requests for chunks.
    #[must_use]
    pub fn lenders(&self) -> u8 {
        let others = self.lenders.iter().filter(|(peer, lender)| **peer != self.parent && !lender.is_late);
        if self.lenders.contains_key(&self.parent) { others.count() as u8 } else { 0 }
    }

    /// Whether no frame waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Whether the buffer is full, so that reading from the parent must pause.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.held_bytes >= HELD_BYTES_MAX || self.held.len() >= HELD_FRAMES_MAX
    }

    /// Queues the parent's next frame.
    pub fn push(&mut self, frame: Frame) {
        let mut bytes = frame.wire_bytes();
        if let Frame::Stub(stub) = &frame {
            bytes = stub.bytes as usize;
            self.to_request.push_back(self.popped + self.held.len() as u64);
        }
        self.held_bytes += bytes;
        self.held.push_back(QueuedFrame { frame, bytes, asked: Vec::new(), retries: 0 });
    }

    /// Handles a lender's response. A lender's first response is unsolicited, and only confirms that it will serve requests.
    pub fn on_lent(&mut self, from: PeerId, wire: Bytes) {
        let lender = self.lenders.entry(from).or_default();
        let Some((number, _)) = lender.pending.pop_front() else { return };
        lender.is_late &= !lender.pending.is_empty();
        let Some((held, stub)) = self.stub(number) else { return };
        match stub.verify_chunk(wire) {
            Some(chunk) => held.frame = Frame::Chunk(chunk),
            None => self.requeue_stub(from, number),
        }
    }

    /// Removes a lender whose stream has closed, and requeues its pending requests.
    pub fn on_closed(&mut self, peer: PeerId) {
        for (number, _) in self.lenders.remove(&peer).unwrap_or_default().pending {
            self.requeue_stub(peer, number);
        }
    }

    /// The time at which [`Merger::poll_ask`] must be called, even if nothing arrives.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_lender_timeout().map(|(at, _)| at).into_iter().chain(self.retry_at).min()
    }

    /// The next request to send: the lender to ask, and the stub of the wanted chunk.
    ///
    /// # Errors
    /// [`MergeError`]: close the parent's stream.
    pub fn poll_ask(&mut self, now: Instant) -> Result<Option<(PeerId, Stub)>, MergeError> {
        self.time_out_lenders(now);
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.reset_asked_peers();
        }
        while self.retry_at.is_none()
            && let Some(number) = self.to_request.pop_front()
        {
            let Some((asked, stub)) = self.stub(number).map(|(held, stub)| (held.asked.clone(), stub)) else {
                continue;
            };
            let chosen = self.choose_lender(now, number, &stub, &asked);
            let skips = self.may_skip && self.lenders.contains_key(&self.parent);
            let Some((held, _)) = self.stub(number) else { continue };
            match chosen {
                Some(peer) => {
                    held.asked.push(peer);
                    return Ok(Some((peer, stub)));
                }
                None if skips => {
                    held.frame = Frame::Gap { from: stub.position.id, to: stub.position.id + u64::from(stub.count) };
                }
                None if held.retries == RETRIES_MAX => return Err(MergeError),
                None => {
                    held.retries += 1;
                    self.retry_at = Some(now + RETRY_INTERVAL);
                    self.to_request.push_front(number);
                }
            }
        }
        Ok(None)
    }

    /// Removes and returns the next frame. `None` if the queue is empty, or if the next chunk has not been borrowed yet.
    pub fn pop(&mut self) -> Option<Frame> {
        if matches!(self.held.front()?.frame, Frame::Stub(_)) {
            return None;
        }
        let held = self.held.pop_front()?;
        self.popped += 1;
        self.held_bytes -= held.bytes;
        Some(held.frame)
    }

    /// Assigns a stub to the lender that was asked for the fewest bytes, among those not in `asked`.
    fn choose_lender(&mut self, now: Instant, number: u64, stub: &Stub, asked: &[PeerId]) -> Option<PeerId> {
        let parent = self.parent;
        let is_open = |lender: &Lender| !lender.is_late && lender.pending.len() < 2 * HELD_FRAMES_MAX;
        let open = self.lenders.iter_mut().filter(|(peer, lender)| is_open(lender) && !asked.contains(peer));
        let (&peer, lender) = open.min_by_key(|(peer, lender)| (**peer == parent, lender.extra_bytes))?;
        let least = lender.extra_bytes;
        lender.extra_bytes += u64::from(stub.bytes);
        lender.pending.push_back((number, now));
        self.lenders.values_mut().for_each(|lender| lender.extra_bytes = lender.extra_bytes.saturating_sub(least));
        Some(peer)
    }

    /// The frame with sequence number `number`, if it is still a stub.
    fn stub(&mut self, number: u64) -> Option<(&mut QueuedFrame, Stub)> {
        let held = self.held.get_mut(usize::try_from(number.checked_sub(self.popped)?).ok()?)?;
        let Frame::Stub(stub) = held.frame else { return None };
        Some((held, stub))
    }

    /// Requeues a stub that `peer` failed to deliver, unless another peer has been asked since.
    fn requeue_stub(&mut self, peer: PeerId, number: u64) {
        if self.stub(number).is_some_and(|(held, _)| held.asked.last() == Some(&peer)) {
            self.to_request.push_back(number);
        }
    }

    fn reset_asked_peers(&mut self) {
        for number in self.to_request.clone() {
            self.stub(number).into_iter().for_each(|(held, _)| held.asked.clear());
        }
    }

    /// The next lender to time out, and its deadline. The parent has no deadline here, because the tree detects its failure.
    fn next_lender_timeout(&self) -> Option<(Instant, PeerId)> {
        let watched = self.lenders.iter().filter(|(peer, lender)| **peer != self.parent && !lender.is_late);
        watched.filter_map(|(peer, lender)| Some((lender.pending.front()?.1 + LENDER_TIMEOUT, *peer))).min()
    }

    fn time_out_lenders(&mut self, now: Instant) {
        while let Some((_, peer)) = self.next_lender_timeout().filter(|(at, _)| *at <= now) {
            let lender = self.lenders.entry(peer).or_default();
            lender.is_late = true;
            for (number, _) in lender.pending.clone() {
                self.requeue_stub(peer, number);
            }
        }
    }
}
