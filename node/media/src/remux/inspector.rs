//! Inspecting the beginning of a stream, to warn its publisher of anything that viewers will not get.

use super::{
    super::{
        mp4::{boxes, child},
        psi,
    },
    Reader,
};

/// The number of bytes inspected.
const BYTES_MAX: usize = 256 * 1024;

/// A reason why viewers cannot play all of a published stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlaybackWarning {
    /// An unfragmented MP4 file. Late viewers cannot join it, and most such files cannot be streamed at all.
    WholeMp4,
    /// The names of streams that browsers and HLS do not get.
    LeftOut(Vec<String>),
}

/// Inspects one stream.
#[derive(Debug, Default)]
pub struct Inspector {
    first_bytes: Vec<u8>,
    reader: Reader,
    is_done: bool,
}

impl Inspector {
    /// Adds the next bytes. Reports at most one warning for each stream.
    pub fn push(&mut self, bytes: &[u8]) -> Option<PlaybackWarning> {
        if self.is_done {
            return None;
        }
        let bytes = &bytes[..bytes.len().min(BYTES_MAX - self.first_bytes.len())];
        self.first_bytes.extend_from_slice(bytes);
        let is_read = self.reader.push(bytes).is_ok();
        // Streams that were dropped before this MPEG-TS was written have been reported already.
        let names = self.reader.left_out().iter().filter(|name| !name.ends_with(psi::SOURCE_SUFFIX));
        let warning = match &names.cloned().collect::<Vec<_>>()[..] {
            _ if is_whole_mp4(&self.first_bytes) => Some(PlaybackWarning::WholeMp4),
            [] => None,
            names => Some(PlaybackWarning::LeftOut(names.to_vec())),
        };
        if warning.is_some() || !is_read || self.first_bytes.len() == BYTES_MAX {
            *self = Self { is_done: true, ..Self::default() };
        }
        warning
    }
}

/// Whether `first_bytes` starts an unfragmented MP4 file: it has data without an `mvex` box, or a very large `moov`.
fn is_whole_mp4(first_bytes: &[u8]) -> bool {
    let before_data = || boxes(first_bytes).take_while(|(kind, _)| kind != b"mdat");
    let has_data = boxes(first_bytes).any(|(kind, _)| kind == *b"mdat") || first_bytes.len() == BYTES_MAX;
    first_bytes.get(4..8) == Some(b"ftyp")
        && has_data
        && !before_data().any(|(_, content)| child(content, b"mvex").is_some())
}
