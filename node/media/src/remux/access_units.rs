//! Splitting a byte stream of H.264 or H.265 (annex B) into access units, regardless of packet boundaries.
//!
//! A timestamp belongs to the first access unit that begins after it (ISO/IEC 13818-1, 2.4.3.7).

use std::collections::VecDeque;

use super::{
    super::nal::{self, Unit},
    SAMPLE_BYTES_MAX,
};

/// Maximum number of timestamps that wait for an access unit. The oldest is evicted first.
const STAMPS_MAX: usize = 16;

/// The presentation and decoding timestamps of a picture, in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) pts: i64,
    pub(super) dts: Option<i64>,
}

/// A picture or field with its preceding NAL units, in annex B format.
#[derive(Debug)]
pub(super) struct AccessUnit {
    pub(super) data: Vec<u8>,
    pub(super) stamp: Option<Stamp>,
    /// The timestamp of the next access unit, if it has arrived.
    pub(super) next: Option<Stamp>,
}

/// Splitter of a byte stream. It holds one access unit, of at most [`SAMPLE_BYTES_MAX`].
#[derive(Debug)]
pub(super) struct Splitter {
    codec: nal::Codec,
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that have been searched for start codes.
    scanned: usize,
    has_slice: bool,
    /// The offset at which the next access unit may begin: the first suitable NAL unit after the last slice. The next
    /// slice shows whether an access unit really begins there.
    boundary: Option<usize>,
    stamp: Option<Stamp>,
    /// Timestamps not yet assigned to an access unit, with their offsets in `buffer`.
    stamps: VecDeque<(usize, Stamp)>,
    last_stamp: Option<Stamp>,
}

impl Splitter {
    pub(super) const fn new(codec: nal::Codec) -> Self {
        Self {
            codec,
            buffer: Vec::new(),
            scanned: 0,
            has_slice: false,
            boundary: None,
            stamp: None,
            stamps: VecDeque::new(),
            last_stamp: None,
        }
    }

    /// Records a timestamp at the current offset. Ignores repeats: some muxers send the timestamp with each part of a
    /// picture.
    pub(super) fn stamp(&mut self, stamp: Stamp) {
        if self.last_stamp.replace(stamp) == Some(stamp) {
            return;
        }
        if self.stamps.len() == STAMPS_MAX {
            self.stamps.pop_front();
        }
        self.stamps.push_back((self.buffer.len(), stamp));
    }

    /// Appends `bytes`. Returns `false` if the access unit has become too large and was dropped.
    pub(super) fn push(&mut self, bytes: &[u8]) -> bool {
        let fits = self.buffer.len() + bytes.len() <= SAMPLE_BYTES_MAX;
        if fits {
            self.buffer.extend_from_slice(bytes);
        } else {
            self.handle_loss();
        }
        fits
    }

    /// Drops the incomplete access unit.
    pub(super) fn handle_loss(&mut self) {
        *self = Self { last_stamp: self.last_stamp, ..Self::new(self.codec) };
    }

    /// The next access unit whose end is known.
    pub(super) fn next(&mut self) -> Option<AccessUnit> {
        loop {
            let Some(head) = nal::units(&self.buffer[self.scanned..]).next().map(|at| at + self.scanned) else {
                self.scanned = self.scanned.max(self.buffer.len().saturating_sub(2));
                return None;
            };
            let begin = head - 3;
            self.scanned = begin;
            let unit = *self.buffer[head..].first_chunk::<3>()?;
            let kind = self.codec.base_unit(&unit);
            let is_slice = matches!(kind, Unit::Slice { .. });
            if self.has_slice && (self.codec.is_delimiter(unit[0]) || is_slice && self.codec.is_first_slice(&unit)) {
                return Some(self.split(self.boundary.unwrap_or(begin), begin));
            }
            self.scanned = head;
            if is_slice {
                if !std::mem::replace(&mut self.has_slice, true) && self.stamp.is_none() {
                    let first = nal::units(&self.buffer).next().map_or(0, |head| head - 3);
                    self.stamp = self.take_stamp(first).or_else(|| self.take_stamp(begin));
                }
                self.boundary = None;
            } else if self.has_slice && kind != Unit::Other {
                self.boundary.get_or_insert(begin);
            }
        }
    }

    /// Returns the buffered access unit. The caller must know that it is complete.
    pub(super) fn end(&mut self) -> Option<AccessUnit> {
        let end = self.boundary.unwrap_or(self.buffer.len());
        self.has_slice.then(|| self.split(end, end))
    }

    /// Ends the access unit at offset `end`. The next access unit may take a timestamp up to offset `stamp_limit`.
    fn split(&mut self, end: usize, stamp_limit: usize) -> AccessUnit {
        let next = self.take_stamp(end).or_else(|| self.take_stamp(stamp_limit));
        let rest = self.buffer.split_off(end);
        self.stamps.iter_mut().for_each(|(at, _)| *at -= end);
        (self.scanned, self.has_slice, self.boundary) = (0, false, None);
        let (data, stamp) = (std::mem::replace(&mut self.buffer, rest), std::mem::replace(&mut self.stamp, next));
        AccessUnit { data, stamp, next }
    }

    /// Removes all timestamps up to `offset`, and returns the last one.
    fn take_stamp(&mut self, offset: usize) -> Option<Stamp> {
        let count = self.stamps.iter().take_while(|(at, _)| *at <= offset).count();
        self.stamps.drain(..count).next_back().map(|(_, stamp)| stamp)
    }
}
