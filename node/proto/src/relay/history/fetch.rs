//! Range fetch: the two ends of a data stream on which a node gets earlier objects of a track from another node, the *holder*.
//!
//! The stream begins with an [`Opening`], as a child's does. The holder sends the whole objects that it has from the wanted id
//! on, up to [`SLICE_BYTES`], and then [`Frame::End`] with the id at which it has stopped. The holder keeps nothing for the
//! asker, so a fetch blocks no publisher.

use banyan_gossip::{PeerId, TrackName};

use crate::relay::{
    Frame, OBJECT_BYTES_MAX, Opening, OpeningFrom, Track, frame::Chunk, pull::PullError, track::StoredObjects,
};

/// A holder ends a fetch after this many bytes. A durable subscriber reads one slice while the next one arrives.
const SLICE_BYTES: usize = 4 * 1024 * 1024;
/// The most that an honest holder sends: a slice, and a last object with its frame headers.
const FETCH_BYTES_MAX: usize = SLICE_BYTES + 2 * OBJECT_BYTES_MAX;

/// The asker's end of a fetch.
#[derive(Debug)]
pub struct Fetch {
    holder: PeerId,
    pub(crate) epoch: u64,
    pub(crate) from: u64,
    to: u64,
    /// The holder has sent all that it has below this id.
    pub(crate) reached: u64,
    chunks: Vec<Chunk>,
    bytes: usize,
}

impl Fetch {
    pub(crate) const fn new(holder: PeerId, epoch: u64, (from, to): (u64, u64)) -> Self {
        Self { holder, epoch, from, to, reached: from, chunks: Vec::new(), bytes: 0 }
    }

    /// The node to open the stream to.
    #[must_use]
    pub const fn holder(&self) -> PeerId {
        self.holder
    }

    /// The first message of the stream.
    #[must_use]
    pub const fn opening(&self, track: TrackName) -> Opening {
        Opening { track, ticket: None, epoch: self.epoch, from: OpeningFrom::Id(self.from), header: 0 }
    }

    /// Takes the holder's next frame, which a [`Decoder`](crate::relay::Decoder) has checked. Returns whether more are wanted.
    ///
    /// # Errors
    /// [`PullError`]: close the stream. The objects before the frame remain valid.
    pub fn take(&mut self, frame: Frame) -> Result<bool, PullError> {
        match frame {
            Frame::Chunk(chunk) if chunk.id >= self.to => self.reached = self.to,
            Frame::Chunk(chunk) if chunk.id >= self.reached && self.bytes <= FETCH_BYTES_MAX => {
                let chunk = chunk.ending_before(self.to);
                self.bytes += chunk.wire.len();
                if chunk.last {
                    self.reached = chunk.end();
                }
                self.chunks.push(chunk);
            }
            Frame::End(id) => {
                self.drop_partial_object();
                self.reached = id.clamp(self.reached, self.to);
                return Ok(false);
            }
            _ => return Err(PullError::Unexpected),
        }
        Ok(self.reached < self.to)
    }

    fn drop_partial_object(&mut self) {
        while self.chunks.pop_if(|chunk| !chunk.last).is_some() {}
    }

    /// The chunks of the objects that have arrived whole.
    pub(crate) fn into_chunks(mut self) -> Vec<Chunk> {
        self.drop_partial_object();
        self.chunks
    }
}

/// The holder's end of a fetch.
#[derive(Debug)]
pub struct FetchServer {
    next: u64,
    bytes: usize,
}

impl FetchServer {
    /// Begins to answer a fetch's opening.
    #[must_use]
    pub const fn new(opening: &Opening) -> Self {
        let next = match opening.from {
            OpeningFrom::Id(id) => id,
            OpeningFrom::Oldest | OpeningFrom::Stable => 0,
        };
        Self { next, bytes: 0 }
    }

    /// The object that the holder must get from its publisher's *store* (the copy on disk, such as a log file) before it can go
    /// on.
    #[must_use]
    pub fn wants_from_store(&self, track: &Track) -> Option<u64> {
        if track.has_ever_had_store() && track.lacks(self.next) { Some(self.next) } else { None }
    }

    /// As [`FetchServer::fill`], with the store's answer.
    pub fn fill_from_store(&mut self, track: &Track, objects: StoredObjects, send: impl FnMut(Frame)) -> bool {
        // The ring buffer may still have objects whose file is gone.
        if let Some(held) = track.first_held(self.next).filter(|held| *held < objects.first) {
            self.next = held;
            return true;
        }
        self.next = objects.end;
        self.send(objects.chunks, send)
    }

    /// Passes the next frames to `send`, about `budget_bytes` of them. Returns whether more follow.
    pub fn fill(&mut self, track: &mut Track, budget_bytes: usize, mut send: impl FnMut(Frame)) -> bool {
        let chunks = track.kept_from(self.next, budget_bytes.min(SLICE_BYTES));
        let Some(last) = chunks.last() else {
            send(Frame::End(u64::MAX));
            return false;
        };
        self.next = last.end();
        self.send(chunks, send)
    }

    /// Sends `chunks`, and ends the fetch if its slice is complete. Returns whether more follow.
    fn send(&mut self, chunks: Vec<Chunk>, mut send: impl FnMut(Frame)) -> bool {
        for chunk in chunks {
            self.bytes += chunk.wire.len();
            send(Frame::Chunk(chunk));
        }
        if self.bytes >= SLICE_BYTES {
            send(Frame::End(self.next));
        }
        self.bytes < SLICE_BYTES
    }
}
