//! Motion JPEG: a sequence of JPEG pictures.
//!
//! A picture ends at the first end marker outside of its segments, which may contain thumbnails. Bytes between pictures
//! are marked as plain data.

use banyan_proto::relay::OBJECT_BYTES_MAX;

use super::{
    Format, Kind, Step,
    fields::{next_of, u16_at},
};

/// The first bytes of a picture: its start marker, and the first byte of the next marker.
const BEGINNING: [u8; 3] = [0xFF, 0xD8, 0xFF];

/// Finds whole pictures.
#[derive(Debug, Default)]
pub(super) struct Jpeg {
    /// The bytes of the picture scanned so far, and whether they end inside entropy-coded data.
    seen: usize,
    in_scan: bool,
}

/// The result of scanning a picture's markers.
enum Next {
    More,
    End,
    Broken,
}

impl Format for Jpeg {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        let beginning = &bytes[..bytes.len().min(BEGINNING.len())];
        if !BEGINNING.starts_with(beginning) {
            return Step::take(next_of(bytes, &[BEGINNING]), Kind::Plain);
        }
        self.seen = self.seen.max(2);
        let step = match self.walk(bytes) {
            Next::End => Step::take(self.seen, Kind::Whole),
            Next::Broken => Step::take(self.seen, Kind::Plain),
            Next::More if bytes.len() >= OBJECT_BYTES_MAX => Step::take(bytes.len(), Kind::Plain),
            Next::More => return Step::More,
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
    fn walk(&mut self, bytes: &[u8]) -> Next {
        loop {
            if self.in_scan {
                let Some(rest) = bytes.get(self.seen..) else { return Next::More };
                let Some(ff) = rest.iter().position(|byte| *byte == 0xFF) else {
                    self.seen = bytes.len();
                    return Next::More;
                };
                self.seen += ff;
            }
            let (Some(ff), Some(marker)) = (bytes.get(self.seen), bytes.get(self.seen + 1)) else { return Next::More };
            match marker {
                _ if *ff != 0xFF => return Next::Broken,
                // An escaped 0xFF byte or a restart marker in the entropy-coded data.
                0x00 | 0xD0..=0xD7 if self.in_scan => self.seen += 2,
                // A marker may be preceded by 0xFF fill bytes.
                0xFF => self.seen += 1,
                0xD9 => {
                    self.seen += 2;
                    return Next::End;
                }
                0x00..=0xBF | 0xD0..=0xD8 => return Next::Broken,
                _ => {
                    let Some(length) = u16_at(bytes, self.seen + 2) else { return Next::More };
                    if length < 2 {
                        return Next::Broken;
                    }
                    self.in_scan = *marker == 0xDA;
                    self.seen += 2 + usize::from(length);
                }
            }
        }
    }
}
