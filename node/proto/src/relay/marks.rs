//! Start points (random access points): the objects at which a reader may begin, and the header that must precede them.
//!
//! Most tracks can be read from any object on. A late viewer of a video needs the header of its container and a key frame. The
//! publisher marks these objects ([`Mark`]). Every node keeps the header after its ring buffer has evicted it, and tells its
//! children of start points with [`Frame::Start`](super::Frame::Start), [`Frame::Header`](super::Frame::Header) and
//! [`Frame::Mark`](super::Frame::Mark).

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;

use super::{frame::Chunk, ring::Ring};

/// Maximum size of a header in bytes; a larger one is dropped.
pub const HEADER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of stored start points; the oldest is evicted first. A ring of video never holds this many.
const STARTS_MAX: usize = 256;

/// The role of an object for a late reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mark {
    /// An ordinary object.
    #[default]
    Plain,
    /// A start point: a reader that has the header can begin with this object.
    Start,
    /// A part of the header. Consecutive parts form one header, which applies to the start points after it.
    Header,
}

/// The half-open range of a header's object ids. An empty range means no header.
pub type HeaderIds = (u64, u64);

/// A start point as a parent announces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartPoint {
    /// The object.
    pub id: u64,
    /// The start point's header.
    pub header: HeaderIds,
}

/// The objects that a reader needs before a start point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    ids: HeaderIds,
    chunks: Vec<Chunk>,
    bytes: usize,
}

impl Header {
    const fn new(id: u64) -> Self {
        Self { ids: (id, id), chunks: Vec::new(), bytes: 0 }
    }

    /// The ids of the header's objects.
    #[must_use]
    pub const fn ids(&self) -> HeaderIds {
        self.ids
    }

    /// The header's chunks, in wire format.
    #[must_use]
    pub fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    /// Appends a chunk. Returns `false` if the header would be too large.
    fn push(&mut self, chunk: &Chunk) -> bool {
        self.bytes += chunk.payload_bytes();
        if self.bytes > HEADER_BYTES_MAX {
            return false;
        }
        // Copy, so that the header does not keep the whole receive buffer alive.
        self.chunks.push(Chunk { wire: Bytes::copy_from_slice(&chunk.wire), ..chunk.clone() });
        if chunk.last {
            self.ids.1 = chunk.end();
        }
        true
    }
}

/// The start points of one publication, and their headers.
#[derive(Debug, Default)]
pub struct Marks {
    /// Start points with their headers, the oldest first.
    starts: VecDeque<(u64, Option<Arc<Header>>)>,
    /// The header that is being collected, until a start point uses it.
    pending_header: Option<Header>,
    /// The latest complete header, which applies to the next start point.
    header: Option<Arc<Header>>,
    /// The start point that the first parent announced before it sent any object.
    announced: Option<u64>,
}

impl Marks {
    /// Whether there is a start point.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Whether the publisher has sent a header, and no start point yet.
    pub(super) fn awaits_first_start(&self) -> bool {
        self.pending_header.is_some() && self.starts.is_empty()
    }

    /// Records the publisher's `mark` for object `id`, which is already in `ring`.
    pub fn published(&mut self, mark: Mark, id: u64, ring: &Ring) {
        match mark {
            Mark::Plain => {}
            Mark::Header => {
                let follows = self.pending_header.as_ref().is_some_and(|pending_header| pending_header.ids.1 == id);
                let mut header = self.pending_header.take().filter(|_| follows).unwrap_or_else(|| Header::new(id));
                let fits = ring.objects(id, id + 1).is_some_and(|chunks| chunks.iter().all(|chunk| header.push(chunk)));
                self.pending_header = fits.then_some(header);
                self.header = None;
            }
            Mark::Start => {
                self.header = self.pending_header.take().map(Arc::new).or_else(|| self.header.take());
                self.add_start(id, self.header.clone(), ring);
            }
        }
    }

    /// Adds a header chunk that the parent sends ahead of the objects.
    pub fn take_header(&mut self, chunk: &Chunk) {
        let follows = self.pending_header.as_ref().is_some_and(|pending_header| {
            pending_header.ids.1 == chunk.id && chunk.first
                || !chunk.first && pending_header.chunks.last().is_some_and(|last| last.id == chunk.id)
        });
        let mut header = self.pending_header.take().filter(|_| follows).unwrap_or_else(|| Header::new(chunk.id));
        self.pending_header = header.push(chunk).then_some(header);
    }

    /// Records a start point from the parent. It is ignored if its header is not available.
    pub fn take_start(&mut self, start: StartPoint, ring: &Ring) {
        if start.header.0 == start.header.1 {
            return self.add_start(start.id, None, ring);
        }
        let is = |header: &Header| header.ids == start.header;
        if !self.header.as_deref().is_some_and(is) {
            let came = self.pending_header.take_if(|pending_header| is(pending_header));
            let found = came.or_else(|| {
                let mut header = Header::new(start.header.0);
                let chunks = ring.objects(start.header.0, start.header.1)?;
                chunks.iter().all(|chunk| header.push(chunk)).then_some(header)
            });
            let Some(header) = found.filter(is) else { return };
            self.header = Some(Arc::new(header));
        }
        self.add_start(start.id, self.header.clone(), ring);
    }

    fn add_start(&mut self, id: u64, header: Option<Arc<Header>>, ring: &Ring) {
        if self.starts.back().is_some_and(|(newest, _)| *newest >= id) || id < ring.oldest() {
            return;
        }
        while self.starts.len() == STARTS_MAX || self.starts.front().is_some_and(|(start, _)| *start < ring.oldest()) {
            self.starts.pop_front();
        }
        self.starts.push_back((id, header));
    }

    /// The newest start point that is still in `ring`.
    #[must_use]
    pub fn newest(&self, ring: &Ring) -> Option<u64> {
        self.starts.back().map(|(id, _)| *id).filter(|id| *id >= ring.oldest())
    }

    /// Records a start point that the parent has announced but not yet sent.
    pub(super) const fn announce(&mut self, id: u64) {
        self.announced = Some(id);
    }

    /// The start point for a new reader: the newest stored one, or else the announced one.
    pub(super) fn start_for_new_reader(&self, ring: &Ring) -> Option<u64> {
        self.newest(ring).or(self.announced.filter(|id| *id >= ring.oldest()))
    }

    /// The oldest start point that is still in `ring`.
    #[must_use]
    pub fn oldest(&self, ring: &Ring) -> Option<u64> {
        self.starts.iter().map(|(id, _)| *id).find(|id| *id >= ring.oldest())
    }

    /// The newest start point between `told`, the last one sent to a child, and `id`, the child's read position.
    #[must_use]
    pub fn between(&self, told: Option<u64>, id: u64) -> Option<StartPoint> {
        let (start, header) = self.starts.iter().rev().find(|(start, _)| *start < id)?;
        let header = header.as_ref().map_or((0, 0), |header| header.ids);
        told.is_none_or(|told| told < *start).then_some(StartPoint { id: *start, header })
    }

    /// The header that a reader starting at object `id` needs, if the header ends before that object.
    #[must_use]
    pub fn header_at(&self, id: u64) -> Option<Arc<Header>> {
        let header = match self.starts.iter().rev().find(|(start, _)| *start <= id) {
            Some((_, header)) => header.clone(),
            // The start point may not be known yet, because its `Mark` frame follows the object. Use the latest header.
            None => self.pending_header.clone().map(Arc::new).or_else(|| self.header.clone()),
        };
        header.filter(|header| header.ids.1 <= id)
    }

    /// The id after the current header's last object; 0 if there is no header.
    #[must_use]
    pub fn known_header(&self) -> u64 {
        self.header.as_ref().map_or(0, |header| header.ids.1)
    }
}
