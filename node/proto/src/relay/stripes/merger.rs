//! The borrower's side: requests each stub's chunk from a lender, and reassembles the stream.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use bytes::Bytes;

use super::Stub;
use crate::relay::{Frame, Integrity, Mode, Terms};

/// Most bytes and frames that wait for an earlier chunk. Beyond that, the parent's stream is not read.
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
pub struct MergeError;

/// Puts borrowed chunks into the stream of one parent.
///
/// Pass it the parent's frames unless it [is full](Merger::is_full), and the lenders' responses. Then send the requests from
/// [`Merger::poll_ask`], and take frames with [`Merger::pop`].
#[derive(Debug)]
pub struct Merger {
    parent: PeerId,
    /// Whether a chunk that neither the parent nor a lender can supply may be skipped and reported as a gap.
    skips: bool,
    held: VecDeque<Held>,
    held_bytes: usize,
    /// The number of frames popped so far, which is the sequence number of the first frame in `held`.
    taken: u64,
    /// Sequence numbers of the stubs that still need a request.
    unasked: VecDeque<u64>,
    /// Earliest time of the next request.
    retry_at: Option<Instant>,
    /// The lenders, including the parent, which is asked last.
    lenders: BTreeMap<PeerId, Lender>,
}

#[derive(Debug)]
struct Held {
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
    ahead: u64,
    is_late: bool,
}

impl Merger {
    /// A merger without lenders.
    #[must_use]
    pub fn new(parent: PeerId, terms: Terms) -> Self {
        Self {
            parent,
            skips: terms.mode == Mode::Live && terms.integrity == Integrity::None,
            held: VecDeque::new(),
            held_bytes: 0,
            taken: 0,
            unasked: VecDeque::new(),
            retry_at: None,
            lenders: BTreeMap::new(),
        }
    }

    /// The number of lenders that the parent may count on; 0 unless the parent itself can be asked.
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

    /// Takes the parent's next frame.
    pub fn push(&mut self, frame: Frame) {
        let mut bytes = frame.wire_bytes();
        if let Frame::Stub(stub) = &frame {
            bytes = stub.bytes as usize;
            self.unasked.push_back(self.taken + self.held.len() as u64);
        }
        self.held_bytes += bytes;
        self.held.push_back(Held { frame, bytes, asked: Vec::new(), retries: 0 });
    }

    /// Handles a lender's response. Its first response answers no request, and only confirms that it lends.
    pub fn on_lent(&mut self, from: PeerId, wire: Bytes) {
        let lender = self.lenders.entry(from).or_default();
        let Some((number, _)) = lender.pending.pop_front() else { return };
        lender.is_late &= !lender.pending.is_empty();
        let Some((held, stub)) = self.stub(number) else { return };
        match stub.filled(wire) {
            Some(chunk) => held.frame = Frame::Chunk(chunk),
            None => self.ask_another(from, number),
        }
    }

    /// Removes a lender whose stream has closed, and requeues its pending requests.
    pub fn on_closed(&mut self, peer: PeerId) {
        for (number, _) in self.lenders.remove(&peer).unwrap_or_default().pending {
            self.ask_another(peer, number);
        }
    }

    /// The time at which [`Merger::poll_ask`] must be called, even if nothing arrives.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.next_lender_timeout().map(|(at, _)| at).into_iter().chain(self.retry_at).min()
    }

    /// The next stub to send to a lender.
    ///
    /// # Errors
    /// [`MergeError`]: close the parent's stream.
    pub fn poll_ask(&mut self, now: Instant) -> Result<Option<(PeerId, Stub)>, MergeError> {
        self.time_out_lenders(now);
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.reset_asked_peers();
        }
        while self.retry_at.is_none()
            && let Some(number) = self.unasked.pop_front()
        {
            let Some((asked, stub)) = self.stub(number).map(|(held, stub)| (held.asked.clone(), stub)) else {
                continue;
            };
            let chosen = self.choose(now, number, &stub, &asked);
            let skips = self.skips && self.lenders.contains_key(&self.parent);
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
                    self.unasked.push_front(number);
                }
            }
        }
        Ok(None)
    }

    /// The next frame of the stream, unless it is still to be borrowed.
    pub fn pop(&mut self) -> Option<Frame> {
        if matches!(self.held.front()?.frame, Frame::Stub(_)) {
            return None;
        }
        let held = self.held.pop_front()?;
        self.taken += 1;
        self.held_bytes -= held.bytes;
        Some(held.frame)
    }

    /// Assigns a stub to the lender that was asked for the fewest bytes, among those not in `asked`.
    fn choose(&mut self, now: Instant, number: u64, stub: &Stub, asked: &[PeerId]) -> Option<PeerId> {
        let parent = self.parent;
        let is_open = |lender: &Lender| !lender.is_late && lender.pending.len() < 2 * HELD_FRAMES_MAX;
        let open = self.lenders.iter_mut().filter(|(peer, lender)| is_open(lender) && !asked.contains(peer));
        let (&peer, lender) = open.min_by_key(|(peer, lender)| (**peer == parent, lender.ahead))?;
        let least = lender.ahead;
        lender.ahead += u64::from(stub.bytes);
        lender.pending.push_back((number, now));
        self.lenders.values_mut().for_each(|lender| lender.ahead = lender.ahead.saturating_sub(least));
        Some(peer)
    }

    /// The frame with sequence number `number`, if it is still a stub.
    fn stub(&mut self, number: u64) -> Option<(&mut Held, Stub)> {
        let held = self.held.get_mut(usize::try_from(number.checked_sub(self.taken)?).ok()?)?;
        let Frame::Stub(stub) = held.frame else { return None };
        Some((held, stub))
    }

    /// Requeues a stub that `peer` failed to deliver, unless another peer has been asked since.
    fn ask_another(&mut self, peer: PeerId, number: u64) {
        if self.stub(number).is_some_and(|(held, _)| held.asked.last() == Some(&peer)) {
            self.unasked.push_back(number);
        }
    }

    fn reset_asked_peers(&mut self) {
        for number in self.unasked.clone() {
            self.stub(number).into_iter().for_each(|(held, _)| held.asked.clear());
        }
    }

    /// The next lender to time out, and its deadline. The parent has none: the tree watches it.
    fn next_lender_timeout(&self) -> Option<(Instant, PeerId)> {
        let watched = self.lenders.iter().filter(|(peer, lender)| **peer != self.parent && !lender.is_late);
        watched.filter_map(|(peer, lender)| Some((lender.pending.front()?.1 + LENDER_TIMEOUT, *peer))).min()
    }

    fn time_out_lenders(&mut self, now: Instant) {
        while let Some((_, peer)) = self.next_lender_timeout().filter(|(at, _)| *at <= now) {
            let lender = self.lenders.entry(peer).or_default();
            lender.is_late = true;
            for (number, _) in lender.pending.clone() {
                self.ask_another(peer, number);
            }
        }
    }
}
