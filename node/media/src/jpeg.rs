//! Motion JPEG: a sequence of JPEG pictures.
//!
//! A picture ends at the first end marker outside of its segments: a segment may hold a thumbnail with its own end marker.
//! Bytes between pictures are marked as plain data.

use banyan_proto::relay::OBJECT_BYTES_MAX;

use super::{
    Format, Kind, Step,
    fields::{next_magic_offset, u16_at},
};

/// The first bytes of a picture: its start marker, and the first byte of the next marker.
const MAGIC: [u8; 3] = [0xFF, 0xD8, 0xFF];

/// Finds whole pictures.
#[derive(Debug, Default)]
pub(super) struct Jpeg {
    /// The bytes of the picture scanned so far, and whether they end inside entropy-coded data.
    scanned: usize,
    in_scan: bool,
}

/// The result of scanning a picture's markers.
enum ScanResult {
    More,
    End,
    Broken,
}

impl Format for Jpeg {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        let beginning = &bytes[..bytes.len().min(MAGIC.len())];
        if !MAGIC.starts_with(beginning) {
            return Step::take(next_magic_offset(bytes, &[MAGIC]), Kind::Plain);
        }
        self.scanned = self.scanned.max(2);
        let step = match self.scan_markers(bytes) {
            ScanResult::End => Step::take(self.scanned, Kind::Whole),
            ScanResult::Broken => Step::take(self.scanned, Kind::Plain),
            ScanResult::More if bytes.len() >= OBJECT_BYTES_MAX => Step::take(bytes.len(), Kind::Plain),
            ScanResult::More => return Step::More,
        };
        *self = Self::default();
        step
    }

    fn held_bytes_max(&self) -> usize {
        OBJECT_BYTES_MAX
    }
}

impl Jpeg {
    /// Skips from marker to marker, up to the end of `bytes`.
    fn scan_markers(&mut self, bytes: &[u8]) -> ScanResult {
        loop {
            if self.in_scan {
                let Some(rest) = bytes.get(self.scanned..) else { return ScanResult::More };
                let Some(ff) = rest.iter().position(|byte| *byte == 0xFF) else {
                    self.scanned = bytes.len();
                    return ScanResult::More;
                };
                self.scanned += ff;
            }
            let (Some(ff), Some(marker)) = (bytes.get(self.scanned), bytes.get(self.scanned + 1)) else {
                return ScanResult::More;
            };
            match marker {
                _ if *ff != 0xFF => return ScanResult::Broken,
                // An escaped 0xFF byte or a restart marker in the entropy-coded data.
                0x00 | 0xD0..=0xD7 if self.in_scan => self.scanned += 2,
                // A marker may be preceded by 0xFF fill bytes.
                0xFF => self.scanned += 1,
                0xD9 => {
                    self.scanned += 2;
                    return ScanResult::End;
                }
                0x00..=0xBF | 0xD0..=0xD8 => return ScanResult::Broken,
                _ => {
                    let Some(length) = u16_at(bytes, self.scanned + 2) else { return ScanResult::More };
                    if length < 2 {
                        return ScanResult::Broken;
                    }
                    self.in_scan = *marker == 0xDA;
                    self.scanned += 2 + usize::from(length);
                }
            }
        }
    }
}
