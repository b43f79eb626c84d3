//! The parent's side of a data stream (a *feed*): sends frames from the track's ring buffer to a child, and receives its
//! acknowledgements.
//!
//! A *start point* is an object at which a late viewer can begin, such as a key frame; the *header* is what a player needs
//! first.

use std::time::Instant;

use super::{
    Frame, Integrity, Mode, Opening, Start, Track,
    frame::Chunk,
    track::{Read, ReaderId, ReaderKind},
};

/// The stream to one child. Pass the same [`Track`] to every call.
///
/// 1. Call [`Feed::fill`] at once and whenever the track has something new, and send the frames;
/// 2. hand frames from the child to [`take_ack`];
/// 3. when the stream is gone, close the reader: [`Track::close_reader`] of [`Feed::reader`].
#[derive(Debug)]
pub struct Feed {
    reader: ReaderId,
    /// The start frame, until it is sent.
    start: Option<Frame>,
    /// The unsent chunks of the header, the last one first.
    header: Vec<Chunk>,
    sent_stable: u64,
    /// The last start point sent to the child.
    sent_start: Option<u64>,
    /// Whether `Frame::End` or `Frame::CutOff` has been sent.
    ended: bool,
    /// Whether the child was told that the publication is suspended.
    sent_suspension: bool,
}

/// The result of [`Feed::fill`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Filled {
    /// The child was cut off for stalling the track, and was notified. Close the stream once `fill` yields no frames.
    pub cut_off: bool,
    /// The track's acknowledged id has advanced, because the child had acknowledged the objects before they were sent. Wake the
    /// publisher, or notify the parent.
    pub acked: bool,
}

/// A child broke the protocol; close its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the child sent something other than an acknowledgement")]
pub struct NotAnAck;

impl Feed {
    /// Opens a reader at `start`. `known_header` is the id after the last header object that the child already has, or 0.
    pub fn new(now: Instant, track: &mut Track, epoch: u64, start: Start, known_header: u64) -> Self {
        let (start, late) = track.late_start(start);
        let (reader, from) = track.open_reader(now, ReaderKind::Child, start);
        let (newest, reliable) = (track.ring().newest(), track.mode() == Mode::Reliable);
        let start = Some(Frame::Start { from, newest, reliable, epoch, late });
        // Send the header even if the stream also carries its objects. The child's readers need the header at the start point,
        // before the `Mark` frame arrives.
        let header = match track.marks().header_at(late) {
            Some(header) if header.ids().1 != known_header && track.integrity() == Integrity::None => {
                header.chunks().iter().rev().cloned().collect()
            }
            _ => Vec::new(),
        };
        Self { reader, start, header, sent_stable: 0, sent_start: None, ended: false, sent_suspension: false }
    }

    /// Opens a reader at the start that the child's `opening` requests.
    pub fn answer(now: Instant, track: &mut Track, opening: &Opening) -> Self {
        Self::new(now, track, opening.epoch, opening.from.into(), opening.header)
    }

    /// The id of the child's reader.
    #[must_use]
    pub const fn reader(&self) -> ReaderId {
        self.reader
    }

    /// The budget for the next [`Feed::fill`], if `usual` is the driver's. The start frame goes alone: in a batch it can take
    /// seconds to cross a shared link, and the child would give up on this parent.
    #[must_use]
    pub const fn batch_bytes(&self, usual: usize) -> usize {
        if self.start.is_some() { 0 } else { usual }
    }

    /// Passes the child's next frames to `send`, until `budget_bytes` is reached or none are left. The last frame, or batch of
    /// small objects, may exceed the budget. If any frames were produced, call again after writing them.
    pub fn fill(&mut self, track: &mut Track, budget_bytes: usize, mut send: impl FnMut(Frame)) -> Filled {
        self.start.take().into_iter().for_each(&mut send);
        let (acked, mut bytes, mut cut_off) = (track.acked(), 0, false);
        while bytes < budget_bytes {
            if let Some(chunk) = self.header.pop() {
                bytes += chunk.wire.len();
                send(Frame::Header(chunk));
                continue;
            }
            let (read, ended) = (track.read(self.reader), self.ended);
            cut_off = read == Read::CutOff;
            self.ended |= matches!(read, Read::Ended | Read::CutOff);
            match read {
                Read::Frame(frame) => {
                    self.sent_suspension = false;
                    bytes += frame.wire_bytes();
                    send(frame);
                    continue;
                }
                Read::Ended if !ended => {
                    let end = track.end().unwrap_or_default();
                    self.send_start_point(track, &mut send);
                    if track.is_paused() {
                        send(Frame::Pause(end));
                    }
                    send(Frame::End(end));
                }
                Read::CutOff if !ended => send(Frame::CutOff),
                Read::Wait if track.is_suspended() && !self.sent_suspension && !self.is_behind(track) => {
                    self.sent_suspension = true;
                    send(Frame::Pause(track.newest()));
                }
                Read::Ended | Read::CutOff | Read::Wait => {}
            }
            break;
        }
        self.send_start_point(track, &mut send);
        // Send the stable mark (the id below which all subscribers have consumed everything) only along with data: while a
        // track is idle, no ring needs to evict.
        if bytes > 0 && track.mode() == Mode::Reliable && track.announced_stable() > self.sent_stable {
            self.sent_stable = track.announced_stable();
            send(Frame::Stable(self.sent_stable));
        }
        Filled { cut_off, acked: track.acked() != acked }
    }

    /// Whether the child waits for objects from the publisher's copy on disk, or for room in its own window.
    fn is_behind(&self, track: &Track) -> bool {
        track.has_store() && track.reader_id(self.reader) < track.newest()
    }

    fn send_start_point(&mut self, track: &Track, send: &mut impl FnMut(Frame)) {
        if let Some(start) = track.start_to_announce(self.reader, self.sent_start) {
            self.sent_start = Some(start.id);
            send(Frame::Mark(start));
        }
    }
}

/// Applies an acknowledgement from the child that is `reader` of `track`.
///
/// # Errors
/// [`NotAnAck`] if `frame` is of any other kind.
pub fn take_ack(now: Instant, track: &mut Track, reader: ReaderId, frame: &Frame) -> Result<(), NotAnAck> {
    match *frame {
        Frame::Ack(id) => track.ack(now, reader, id),
        Frame::Moved(id) => track.ack_and_park(now, reader, id),
        _ => return Err(NotAnAck),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::TrackConfig;

    fn fill(feed: &mut Feed, track: &mut Track, budget_bytes: usize) -> (Vec<Frame>, Filled) {
        let mut frames = Vec::new();
        let filled = feed.fill(track, budget_bytes, |frame| frames.push(frame));
        (frames, filled)
    }

    #[test]
    fn a_child_gets_the_start_what_is_there_and_the_end_each_once() {
        let now = Instant::now();
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
        let large = [0; 10_000];
        track.publish(now, &large);
        track.publish(now, &large);
        track.finish();
        let mut feed = Feed::new(now, &mut track, 9, Start::Oldest, 0);
        let (frames, _) = fill(&mut feed, &mut track, 1);
        assert_eq!(frames[0], Frame::Start { from: 0, newest: 2, reliable: false, epoch: 9, late: 2 });
        assert!(matches!(frames[1..], [Frame::Chunk(_)]), "the budget is used up: {frames:?}");
        let (frames, _) = fill(&mut feed, &mut track, 20_000);
        std::assert_matches!(frames[..], [Frame::Chunk(_), Frame::End(2)]);
        assert_eq!(fill(&mut feed, &mut track, 1_000), (vec![], Filled { cut_off: false, acked: false }));
    }

    #[test]
    fn a_child_that_is_cut_off_is_told_so_once() {
        let (now, config) = (Instant::now(), TrackConfig::default());
        let mut track = Track::new_origin(config, Mode::Reliable);
        let mut feed = Feed::new(now, &mut track, 9, Start::Oldest, 0);
        track.publish(now, b"a");
        fill(&mut feed, &mut track, 1_000);
        track.handle_timeout(now + 3 * config.stall_timeout);
        assert_eq!(fill(&mut feed, &mut track, 1_000), (vec![Frame::CutOff], Filled { cut_off: true, acked: false }));
        assert_eq!(fill(&mut feed, &mut track, 1_000), (vec![], Filled { cut_off: true, acked: false }));
    }
}
