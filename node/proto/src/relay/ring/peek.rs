//! Read-only access to a track's ring buffer, without advancing a reader's cursor.

use bytes::Bytes;

use super::{Content, Cursor, Ring};
use crate::relay::frame::{self, Chunk};

impl Cursor {
    /// Whether the reader verifies seals (the origin's signatures over groups of objects), and so gets whole groups.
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
