//! A bounded write-behind buffer between a recorded track and the disk. The track is read at its own pace, however slow the disk
//! is.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The size of the buffer that all recorded tracks share: over four minutes at 4 Mbit/s.
pub(super) const BUFFER_BYTES: usize = 128 * 1024 * 1024;
/// What an object costs beside its payload, in bytes.
const OVERHEAD_BYTES: usize = 256;

/// What happens between two objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Notice {
    /// Objects are missing, for this reason.
    Gap(&'static str),
    Pause,
    /// The publisher was lost before the end of its publication arrived. Nobody knows for how long the publication went on.
    LostEnd,
    /// The publication has ended gracefully, so nothing is missing until the next one begins.
    GracefulEnd,
    /// The next object begins another stream.
    Restart,
    /// The number of the first recording that begins in a second. A name shows every number but 1.
    Numbering(usize),
}

/// An object's place in its track: the number of its publication (epoch), and its id in that.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ObjectId {
    pub(super) epoch: u64,
    pub(super) id: u64,
}

#[derive(Debug)]
pub(super) enum Item {
    /// An object takes room in the buffer until the permit is dropped.
    Object(Bytes, ObjectId, OwnedSemaphorePermit),
    Notice(Notice),
}

/// An item, and the Unix time of its arrival in milliseconds.
pub(super) type Timed = (Item, u64);

/// The sending end of one track's queue. No call blocks.
#[derive(Debug)]
pub(super) struct Backlog {
    room: Arc<Semaphore>,
    /// After an overflow, objects are dropped until this much is free. A disk that is too slow then causes few long gaps.
    resume_bytes: usize,
    is_dropping: bool,
    queue: mpsc::UnboundedSender<Timed>,
    /// The notices since the last object. None is queued twice, so the objects bound their number.
    notices: Vec<Notice>,
}

impl Backlog {
    pub(super) const FULL: &str = "the disk has fallen behind by more than the buffer holds";

    /// A queue whose objects take their bytes from `room`, which has `room_bytes` in all; and its receiving end.
    #[expect(clippy::disallowed_methods, reason = "the permits of `room` bound the queue")]
    pub(super) fn new(room: Arc<Semaphore>, room_bytes: usize) -> (Self, mpsc::UnboundedReceiver<Timed>) {
        let (queue, exit) = mpsc::unbounded_channel();
        (Self { room, resume_bytes: room_bytes / 2, is_dropping: false, queue, notices: Vec::new() }, exit)
    }

    /// Queues an object. If the buffer is full, queues a gap in its place and returns `false`.
    pub(super) fn push(&mut self, payload: &[u8], object: ObjectId, now_ms: u64) -> bool {
        let bytes = u32::try_from(payload.len() + OVERHEAD_BYTES).unwrap_or(u32::MAX);
        self.is_dropping &= self.room.available_permits() < self.resume_bytes;
        let (false, Ok(permit)) = (self.is_dropping, Arc::clone(&self.room).try_acquire_many_owned(bytes)) else {
            self.is_dropping = true;
            self.notify(Notice::Gap(Self::FULL), now_ms);
            return false;
        };
        self.notices.clear();
        // Without the copy, the payload would keep a whole read buffer alive.
        let _ = self.queue.send((Item::Object(Bytes::copy_from_slice(payload), object, permit), now_ms));
        true
    }

    pub(super) fn notify(&mut self, notice: Notice, now_ms: u64) {
        if !self.notices.contains(&notice) {
            self.notices.push(notice);
            let _ = self.queue.send((Item::Notice(notice), now_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_buffer_queues_one_gap_and_takes_objects_again_when_the_disk_catches_up() {
        let room_bytes = 3 * (100 + OVERHEAD_BYTES);
        let (mut backlog, mut exit) = Backlog::new(Arc::new(Semaphore::new(room_bytes)), room_bytes);
        assert_eq!([0; 4].map(|_| backlog.push(&[7; 100], ObjectId::default(), 0)), [true, true, true, false]);
        drop(exit.try_recv());
        assert!(!backlog.push(&[7; 100], ObjectId::default(), 0), "less than half is free");
        (0..1000).for_each(|_| backlog.notify(Notice::Pause, 0));
        let queued = std::iter::from_fn(|| exit.try_recv().ok()).map(|(item, _)| match item {
            Item::Object(..) => None,
            Item::Notice(notice) => Some(notice),
        });
        assert_eq!(queued.collect::<Vec<_>>(), [None, None, Some(Notice::Gap(Backlog::FULL)), Some(Notice::Pause)]);
        assert!(backlog.push(&[7; 100], ObjectId::default(), 0));
    }
}
