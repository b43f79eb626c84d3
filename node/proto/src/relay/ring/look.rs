//! Read-only access to a ring's contents, without advancing a cursor.

use bytes::Bytes;

use super::{Content, Cursor, Position, Ring};
use crate::relay::frame::{self, Chunk};

impl Cursor {
    /// Whether the reader verifies seals, and so gets whole groups.
    #[must_use]
    pub const fn is_verifying(&self) -> bool {
        self.seals.is_some()
    }

    /// Whether the reader has received a seal for every object that it has read. Always `true` if it does not verify seals.
    pub(crate) const fn is_between_groups(&self) -> bool {
        self.seals.is_none() || self.group == self.id
    }
}

impl Ring {
    /// The chunks of the objects `from..to`; `None` unless all of them are completely stored.
    #[must_use]
    pub fn objects(&self, from: u64, to: u64) -> Option<Vec<Chunk>> {
        if from < self.oldest() || to > self.next.id {
            return None;
        }
        let mut found = Vec::new();
        for entry in self.entries.range(self.index_of(from)..) {
            match &entry.content {
                content if content.id() >= to => break,
                Content::Gap { .. } => return None,
                Content::Chunk(chunk) => {
                    found.extend(chunk.singles().filter(|single| (from..to).contains(&single.id)));
                }
                Content::Open(open) => {
                    let wire = Bytes::copy_from_slice(&open.wire[frame::offset_of(&open.wire, from, 0)..]);
                    let id = open.id.max(from);
                    let count = u32::try_from(open.end() - id).ok()?;
                    let rest = Chunk { id, count, first: true, last: true, wire };
                    found.extend(rest.singles().filter(|single| single.id < to));
                }
            }
        }
        Some(found)
    }

    /// The encoded frames of the chunk at `position`, or of `count` whole objects from there on. Returns `None` unless the
    /// frames are stored and total `bytes` bytes. The objects may span several entries, because each node forms its own runs.
    #[must_use]
    pub fn wire_at(&self, position: Position, count: u32, bytes: usize) -> Option<Bytes> {
        let entry = self.entries.get(self.index_of(position.id) + position.chunk as usize)?;
        if let Content::Chunk(chunk) = &entry.content
            && (entry.position(), chunk.count) == (position, count)
        {
            return (chunk.wire.len() == bytes).then(|| chunk.wire.clone());
        }
        let objects = self.objects(position.id, position.id.checked_add(count.into())?)?;
        let frames: Vec<&[u8]> = objects.iter().map(|object| &object.wire[..]).collect();
        (frames.iter().map(|frame| frame.len()).sum::<usize>() == bytes).then(|| frames.concat().into())
    }

    /// Whether entries were evicted before `cursor` read them.
    #[must_use]
    pub fn has_lost(&self, cursor: &Cursor) -> bool {
        self.has_overrun(cursor) || self.oldest() > cursor.id
    }

    /// Whether the entry at which `cursor` stood was evicted. A cursor that was opened before the oldest object is not overrun.
    pub(in crate::relay) const fn has_overrun(&self, cursor: &Cursor) -> bool {
        cursor.entry < self.evicted
    }
}
