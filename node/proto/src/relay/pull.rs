//! The child's side of a data stream (a *pull*): writes a parent's frames into the track's ring buffer, and schedules
//! acknowledgements.
//!
//! On a signed track, frames stay *unsealed* until a *seal* arrives: the origin's signature over a batch of them. An *epoch* is
//! the number of a publication.

use std::time::{Duration, Instant};

use banyan_gossip::Keys;

use super::{
    Frame, Integrity, Mode, Track, TrackConfig,
    epochs::Late,
    ring::{Position, Push},
    seal::{Forged, Scope, Seal, Unsealed},
    track::ReaderKind,
};

/// Delay for coalescing acknowledgements.
const COALESCE_DELAY: Duration = Duration::from_millis(10);
/// An acknowledgement is sent without delay once this many consumed bytes are unacknowledged.
const COALESCE_BYTES: usize = 1024 * 1024;
/// The coalescing delay on a slow track. One acknowledgement per object would cost as much as the objects themselves: 30 %
/// of the CPU time at 200 objects/s.
const COALESCE_SLOW: Duration = Duration::from_millis(50);
/// A track is slow if its publisher does not wait for acknowledgements and fewer bytes than this arrive in `COALESCE_SLOW`.
const SLOW_BYTES: usize = 320 * 1024;

/// A fatal error of a stream. The offending frame has changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// The parent skipped objects without reporting a gap.
    #[error("the parent skipped objects without saying so")]
    Skipped,
    /// The first frame is not a start frame of the expected epoch. The parent is at fault, or follows another epoch.
    #[error("the parent does not begin with a start frame of the right epoch")]
    BadStart,
    /// The parent sent a second start frame, or another frame that is not valid here.
    #[error("the parent sent what only a child sends, or started twice")]
    Unexpected,
    /// The parent sent a forged seal or forged objects.
    #[error(transparent)]
    Forged(#[from] Forged),
    /// The parent sent more unsealed data than an honest parent does.
    #[error("the parent sends objects without the origin's seals")]
    Unsealed,
    /// No seal arrived in time. The parent withholds the seals, or does not receive them itself.
    #[error("no seal came in time for what the parent has sent")]
    Late,
    /// The parent cut this node off, because this node stalled a reliable track for too long.
    #[error("this node was cut off: it held up a reliable track for too long")]
    CutOff,
}

impl PullError {
    /// Whether the error proves that the parent is dishonest. An honest parent forwards only verified seals, and keeps to the
    /// limit on unsealed data.
    #[must_use]
    pub const fn is_lie(&self) -> bool {
        matches!(self, Self::Forged(_) | Self::Unsealed)
    }
}

/// The first frame of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Begin {
    /// The id of the stream's first object.
    pub from: u64,
    /// The id after the newest object that the parent has begun to receive.
    pub newest: u64,
    /// The first object for a late reader: the newest start point (such as a key frame), or the next new object.
    pub late: u64,
    /// How subscribers that cannot keep up are handled.
    pub mode: Mode,
}

impl Begin {
    /// Reads the first frame of a stream of this epoch.
    ///
    /// # Errors
    /// [`PullError`]: close the stream.
    pub fn read(frame: &Frame, epoch: u64) -> Result<Self, PullError> {
        match *frame {
            Frame::Start { from, newest, reliable, epoch: other, late } if other == epoch => {
                let mode = if reliable { Mode::Reliable } else { Mode::Live };
                let newest = newest.max(from);
                Ok(Self { from, newest, late: late.clamp(from, newest), mode })
            }
            Frame::CutOff => Err(PullError::CutOff),
            _ => Err(PullError::BadStart),
        }
    }

    /// The first objects for late readers.
    #[must_use]
    pub fn late(&self) -> Late {
        let newest = if self.late < self.newest { self.late } else { self.newest.saturating_sub(1).max(self.from) };
        Late { latest: self.late, newest }
    }

    /// Creates the track for this stream, for an epoch that this node does not store yet.
    #[must_use]
    pub fn track(&self, config: TrackConfig, integrity: Integrity) -> Track {
        let mut track = match integrity {
            Integrity::Signed => Track::new_signed(config, self.mode, self.from),
            Integrity::None => Track::new(config, self.mode, self.from),
        };
        if self.late < self.newest {
            track.announce_start(self.late);
        }
        track
    }
}

/// The stream from one parent, after its first frame. Pass the same [`Track`] to every call.
#[derive(Debug)]
pub struct Pull {
    ticket: u64,
    /// The position of the stream's last chunk, or batch of small objects.
    position: Option<Position>,
    /// The chunks that wait for a seal, on a signed track.
    unsealed: Option<Unsealed>,
    /// The last verified seal, until it is passed to `take`.
    verified: Option<Seal>,
}

impl Pull {
    /// Creates the state for a stream from the parent that issued `ticket` when it accepted this node.
    #[must_use]
    pub const fn new(ticket: u64) -> Self {
        Self { ticket, position: None, unsealed: None, verified: None }
    }

    /// As [`Pull::new`], for a signed track.
    #[must_use]
    pub fn new_signed(ticket: u64) -> Self {
        Self { unsealed: Some(Unsealed::default()), ..Self::new(ticket) }
    }

    /// Whether any received chunks are still unsealed.
    #[must_use]
    pub fn waits_for_seal(&self) -> bool {
        self.unsealed.as_ref().is_some_and(|unsealed| !unsealed.is_empty())
    }

    /// Verifies a seal; pass it to `take` afterwards. This is the expensive step, and needs no access to the track.
    ///
    /// # Errors
    /// [`PullError`]: close the stream.
    pub fn verify(&mut self, scope: &Scope, keys: &dyn Keys, seal: &Seal) -> Result<(), PullError> {
        let unsealed = self.unsealed.as_ref().ok_or(PullError::Unexpected)?;
        unsealed.verify(scope, keys, seal)?;
        self.verified = Some(*seal);
        Ok(())
    }

    /// Applies the next frame to `track`; a seal must have passed [`Pull::verify`]. Returns the range `from..to` of objects
    /// that the frame reports as missing, if any.
    ///
    /// # Errors
    /// [`PullError`]: close the stream.
    pub fn take(&mut self, now: Instant, track: &mut Track, frame: Frame) -> Result<Option<(u64, u64)>, PullError> {
        match frame {
            Frame::Chunk(chunk) => {
                let position = match self.position {
                    Some(position) if !chunk.first => Position { id: chunk.id, chunk: position.chunk + 1 },
                    _ => Position { id: chunk.id, chunk: 0 },
                };
                self.position = Some(position);
                if let Some(unsealed) = &mut self.unsealed {
                    unsealed.push(position, &chunk)?;
                }
                let pushed = match (track.push(now, self.ticket, position, chunk), &self.unsealed) {
                    // The ring may have dropped this stream's unsealed chunks because of another stream. Push them again.
                    (Push::Skipped, Some(unsealed)) => unsealed.push_to(track, now, self.ticket),
                    (pushed, _) => pushed,
                };
                if pushed == Push::Skipped {
                    return Err(PullError::Skipped);
                }
            }
            Frame::Gap { from, to } => {
                if let Some(unsealed) = &mut self.unsealed {
                    unsealed.clear();
                    track.drop_tail();
                }
                return track.push_gap(now, from, to).map_err(|_| PullError::Skipped);
            }
            Frame::Stable(id) => track.set_stable(id),
            // The last seal has already marked this end.
            Frame::End(id) if self.unsealed.is_some() && track.end() == Some(id) => {}
            Frame::End(_) if self.unsealed.is_some() => return Err(PullError::Unsealed),
            Frame::End(id) => track.set_end(id),
            Frame::Seal(seal) => {
                let unsealed = self.unsealed.as_mut().ok_or(PullError::Unexpected)?;
                if self.verified.take() != Some(seal) {
                    return Err(PullError::Unexpected);
                }
                track.seal(now, seal, unsealed.group(&seal)).map_err(|_| PullError::Skipped)?;
                unsealed.sealed(&seal);
            }
            Frame::Retract(place) => {
                let unsealed = self.unsealed.as_mut().ok_or(PullError::Unexpected)?;
                unsealed.retract(place)?;
                track.drop_from(place);
                self.position = place.chunk.checked_sub(1).map(|chunk| Position { id: place.id, chunk });
            }
            Frame::Header(chunk) => track.take_header(&chunk),
            Frame::Mark(start) => track.take_start(start),
            Frame::Pause(_) => track.set_paused(),
            Frame::CutOff => return Err(PullError::CutOff),
            Frame::Start { .. } | Frame::Ack(_) | Frame::Moved(_) | Frame::Leave => return Err(PullError::Unexpected),
        }
        Ok(None)
    }
}

/// The timing of acknowledgements to the parent. Poll after any reader has consumed something, and at the time that
/// [`AckStep::At`] names.
#[derive(Debug, Default)]
pub struct Acks {
    /// The id in the last acknowledgement sent.
    last_acked: Option<u64>,
    /// Time of the last acknowledgement.
    last_ack_at: Option<Instant>,
    /// Deadline of the pending acknowledgement.
    deadline: Option<Instant>,
    /// Whether the track's rate is so low that `COALESCE_SLOW` applies.
    is_slow_track: bool,
}

/// The next action for acknowledgements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AckStep {
    /// Send this frame, and poll again.
    Send(Frame),
    /// Poll again at this time, and no sooner.
    At(Instant),
    /// There is nothing to acknowledge.
    Wait,
}

impl Acks {
    /// The action that is due now.
    pub fn poll(&mut self, now: Instant, track: &Track) -> AckStep {
        let acked = track.acked();
        if track.mode() == Mode::Live || self.last_acked.is_some_and(|told| acked <= told) {
            self.deadline = None;
            return AckStep::Wait;
        }
        if let Some(told) = self.last_acked {
            let piled_up = track.ring().bytes_from(told).saturating_sub(track.ring().bytes_from(acked));
            let due = self.deadline.unwrap_or_else(|| self.next_deadline(now, track));
            self.deadline = Some(due);
            if piled_up < COALESCE_BYTES && now < due {
                return AckStep::At(due);
            }
            let elapsed = self.last_ack_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
            self.is_slow_track =
                piled_up as f64 * COALESCE_SLOW.as_secs_f64() < SLOW_BYTES as f64 * elapsed.as_secs_f64();
        }
        (self.last_acked, self.last_ack_at, self.deadline) = (Some(acked), Some(now), None);
        AckStep::Send(Frame::Ack(acked))
    }

    /// The frame that tells a former parent to send no more objects, which would cross a narrow link a second time.
    /// A live track needs none: its child leaves at once.
    #[must_use]
    pub fn moved(&self) -> Option<Frame> {
        self.last_acked.map(Frame::Moved)
    }

    fn next_deadline(&self, now: Instant, track: &Track) -> Instant {
        let delay = if self.is_slow_track && !track.is_at_full_speed() { COALESCE_SLOW } else { COALESCE_DELAY };
        match self.last_ack_at {
            // Only leaves coalesce, or each level would add the delay again. A relay merely limits the rate of its
            // acknowledgements.
            Some(last) if track.readers(ReaderKind::Child) > 0 => last + delay / 4,
            Some(last) if track.is_at_full_speed() => last + delay,
            _ => now + delay,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::{Start, frame};

    fn push(now: Instant, track: &mut Track, id: u64, length: usize) {
        let mut pull = Pull::new(1);
        for chunk in frame::chunks(id, &vec![0; length]) {
            assert_eq!(pull.take(now, track, Frame::Chunk(chunk)), Ok(None));
        }
    }

    #[test]
    fn acknowledgements_wait_for_more_but_neither_for_long_nor_for_much() {
        let now = Instant::now();
        let (mut acks, mut track) = (Acks::default(), Track::new(TrackConfig::default(), Mode::Reliable, 0));
        assert_eq!(acks.poll(now, &track), AckStep::Send(Frame::Ack(0)), "the first at once");
        assert_eq!(acks.poll(now, &track), AckStep::Wait);
        push(now, &mut track, 0, 10);
        assert_eq!(acks.poll(now, &track), AckStep::At(now + COALESCE_DELAY));
        push(now, &mut track, 1, 10);
        assert_eq!(acks.poll(now + COALESCE_DELAY / 2, &track), AckStep::At(now + COALESCE_DELAY));
        assert_eq!(acks.poll(now + COALESCE_DELAY, &track), AckStep::Send(Frame::Ack(2)));
        push(now, &mut track, 2, COALESCE_BYTES);
        assert_eq!(acks.poll(now + COALESCE_DELAY, &track), AckStep::Send(Frame::Ack(3)));
        assert_eq!(acks.poll(now + COALESCE_DELAY, &track), AckStep::Wait);
    }

    #[test]
    fn of_a_slow_track_several_objects_are_acknowledged_at_once() {
        let mut now = Instant::now();
        let (mut acks, mut track) = (Acks::default(), Track::new(TrackConfig::default(), Mode::Reliable, 0));
        assert_eq!(acks.poll(now, &track), AckStep::Send(Frame::Ack(0)));
        let mut sent = 0;
        // 200 objects of 1 KiB a second, then 10,000 of 64 KiB.
        for id in 0..200 {
            now += Duration::from_millis(5);
            push(now, &mut track, id, 1024);
            sent += u32::from(matches!(acks.poll(now, &track), AckStep::Send(_)));
        }
        assert!((15..=25).contains(&sent), "{sent}");
        let before = sent;
        for id in 200..1200 {
            now += Duration::from_micros(100);
            push(now, &mut track, id, 64 * 1024);
            sent += u32::from(matches!(acks.poll(now, &track), AckStep::Send(_)));
        }
        assert!((sent - before) as usize >= 1000 * 64 * 1024 / COALESCE_BYTES, "{}", sent - before);
    }

    #[test]
    fn a_relay_passes_acknowledgements_on_at_once() {
        for is_at_full_speed in [true, false] {
            let mut now = Instant::now();
            let (mut acks, mut track) = (Acks::default(), Track::new(TrackConfig::default(), Mode::Reliable, 0));
            track.set_at_full_speed(is_at_full_speed);
            let (child, _) = track.open_reader(now, ReaderKind::Child, Start::Oldest);
            acks.poll(now, &track);
            for (id, pause) in (0..).zip([COALESCE_DELAY, COALESCE_SLOW / 2, Duration::ZERO]) {
                now += pause;
                push(now, &mut track, id, 10);
                track.read(child);
                track.ack(now, child, id + 1);
                assert_eq!(acks.poll(now, &track) == AckStep::Send(Frame::Ack(id + 1)), !pause.is_zero());
            }
        }
    }

    #[test]
    fn a_live_track_is_not_acknowledged() {
        let track = Track::new(TrackConfig::default(), Mode::Live, 0);
        assert_eq!(Acks::default().poll(Instant::now(), &track), AckStep::Wait);
    }

    #[test]
    fn a_stream_begins_with_the_start_of_its_epoch_and_has_no_other() {
        let now = Instant::now();
        let start = Frame::Start { from: 4, newest: 2, reliable: true, epoch: 9, late: 2 };
        assert_eq!(Begin::read(&start, 9), Ok(Begin { from: 4, newest: 4, late: 4, mode: Mode::Reliable }));
        assert_eq!(Begin::read(&start, 8), Err(PullError::BadStart));
        assert_eq!(Begin::read(&Frame::CutOff, 9), Err(PullError::CutOff));
        let mut track = Track::new(TrackConfig::default(), Mode::Reliable, 4);
        let mut pull = Pull::new(1);
        assert_eq!(pull.take(now, &mut track, start), Err(PullError::Unexpected));
        assert_eq!(pull.take(now, &mut track, Frame::Gap { from: 6, to: 7 }), Err(PullError::Skipped));
        assert_eq!(pull.take(now, &mut track, Frame::Gap { from: 4, to: 7 }), Ok(Some((4, 7))));
    }
}
