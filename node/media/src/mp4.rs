//! MP4 (ISO/IEC 14496-12). The header runs from `ftyp` to `moov`. A fragment is `moof`, `mdat` and the boxes before
//! them.
//!
//! An unfragmented file can only be read from its beginning, so all of it is marked as plain data.

use std::collections::BTreeMap;

use super::{
    Format, HEADER_BYTES_MAX, Kind, Step,
    fields::{u32_at, u64_at},
};

/// The sample flag that marks a sample as not being a sync sample.
pub(super) const NON_SYNC: u32 = 0x0001_0000;
/// The mask of the sample flag `sample_depends_on`, and the flag's value for a sample that depends on others.
const DEPENDS: u32 = 0x0300_0000;
const DEPENDS_YES: u32 = 0x0100_0000;

/// Finds the fragments that begin with a sync sample of the video.
#[derive(Debug, Default)]
pub(super) struct Mp4 {
    /// The number of buffered bytes scanned so far. Only complete boxes count.
    scanned: usize,
    /// The default sample flags of each video track, by track id.
    video: BTreeMap<u32, u32>,
    /// Whether sync was lost.
    is_out_of_sync: bool,
}

/// A box header.
#[derive(Debug, Clone, Copy)]
pub(super) struct Head {
    pub(super) kind: [u8; 4],
    /// The length of the box header, in bytes.
    pub(super) bytes: usize,
    /// The length of the box, in bytes. `u64::MAX` for a last box that extends to the end of the file.
    pub(super) box_bytes: u64,
}

impl Format for Mp4 {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        if self.is_out_of_sync {
            match (0..bytes.len()).find(|at| is_resync_point(&bytes[*at..])) {
                Some(0) if bytes.len() < Head::BYTES_MAX => return Step::More,
                Some(0) => self.is_out_of_sync = false,
                plain => return Step::take(plain.unwrap_or(bytes.len()), Kind::Plain),
            }
        }
        let step = self.scan_boxes(bytes);
        if step != Step::More {
            self.scanned = 0;
        }
        step
    }
}

impl Mp4 {
    /// Skips from box to box until the boxes so far can be classified.
    fn scan_boxes(&mut self, bytes: &[u8]) -> Step {
        let in_header = bytes.get(4..8) == Some(b"ftyp");
        loop {
            let rest = bytes.get(self.scanned..).unwrap_or_default();
            let Some(head) = Head::read(rest) else {
                if rest.len() < Head::BYTES_MAX {
                    return Step::More;
                }
                self.is_out_of_sync = true;
                return Step::take(self.scanned.max(1), Kind::Plain);
            };
            let held = match &head.kind {
                _ if self.scanned == 0 && in_header => true,
                b"ftyp" => false,
                b"moov" | b"free" | b"skip" | b"uuid" | b"pdin" if in_header => true,
                _ if in_header => return Step::PassThrough,
                b"styp" | b"prft" | b"emsg" | b"sidx" | b"ssix" | b"moof" => true,
                _ => false,
            };
            if !held {
                return match self.scanned {
                    0 => Step::Take(head.box_bytes, Kind::Plain),
                    scanned => Step::take(scanned, Kind::Plain),
                };
            }
            if head.box_bytes > HEADER_BYTES_MAX as u64 {
                return Step::PassThrough;
            }
            let Some(payload) = usize::try_from(head.box_bytes).ok().and_then(|end| rest.get(head.bytes..end)) else {
                return Step::More;
            };
            self.scanned += head.bytes + payload.len();
            match &head.kind {
                b"moov" => match video_tracks(payload) {
                    Some(video) => self.video = video,
                    None => return Step::PassThrough,
                },
                b"moof" if self.is_start(payload) => return Step::take(self.scanned, Kind::Start),
                b"moof" => return Step::take(self.scanned, Kind::Plain),
                _ => continue,
            }
            return Step::take(self.scanned, Kind::Header);
        }
    }

    /// Whether a fragment is a start point: its video begins with a sync sample, or the file has no video track.
    fn is_start(&self, moof: &[u8]) -> bool {
        let tracks = || boxes(moof).filter(|(kind, _)| kind == b"traf").map(|(_, traf)| traf);
        let is_sync = |flags: u32| flags & NON_SYNC == 0 && flags & DEPENDS != DEPENDS_YES;
        let first = || tracks().find_map(|traf| self.first_flags(traf));
        self.video.is_empty() || first().is_some_and(is_sync)
    }

    /// The flags of the first sample of a video track's run; `None` for other tracks.
    fn first_flags(&self, traf: &[u8]) -> Option<u32> {
        let tfhd = child(traf, b"tfhd")?;
        let default = *self.video.get(&u32_at(tfhd, 4)?)?;
        let options = u32_at(tfhd, 0)?;
        let default = if options & 0x20 == 0 {
            default
        } else {
            let before = [(0x01, 8), (0x02, 4), (0x08, 4), (0x10, 4)];
            u32_at(tfhd, 8 + optional_bytes(options, &before))?
        };
        boxes(traf).filter(|(kind, _)| kind == b"trun").find_map(|(_, trun)| {
            let (options, samples) = (u32_at(trun, 0)?, u32_at(trun, 4)?);
            let first = 8 + optional_bytes(options, &[(0x01, 4)]);
            match () {
                () if samples == 0 => None,
                () if options & 0x04 != 0 => u32_at(trun, first),
                () if options & 0x400 != 0 => u32_at(trun, first + optional_bytes(options, &[(0x100, 4), (0x200, 4)])),
                () => Some(default),
            }
        })
    }
}

impl Head {
    pub(super) const BYTES_MAX: usize = 16;

    /// Parses the box header at the front. `None` if it is incomplete or invalid.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let kind = *bytes.get(4..)?.first_chunk()?;
        let (head_bytes, box_bytes) = match u32_at(bytes, 0)? {
            0 => (8, u64::MAX),
            1 => (16, u64_at(bytes, 8)?),
            length => (8, u64::from(length)),
        };
        let is_box =
            box_bytes >= head_bytes as u64 && kind.iter().all(|byte| *byte == 0xA9 || (0x20..0x7F).contains(byte));
        is_box.then_some(Self { kind, bytes: head_bytes, box_bytes })
    }
}

/// Whether `bytes` may be the beginning of a header or a fragment. The first box of either is small.
pub(super) fn is_resync_point(bytes: &[u8]) -> bool {
    let (length, kind) = bytes.split_at(bytes.len().min(4));
    let kind = &kind[..kind.len().min(4)];
    length.iter().take(2).all(|byte| *byte == 0)
        && [b"ftyp", b"styp", b"moof"].iter().any(|known| known.starts_with(kind))
}

/// The total size of the optional fields that `options` enables. Each entry of `fields` is (flag, size in bytes).
fn optional_bytes(options: u32, fields: &[(u32, usize)]) -> usize {
    fields.iter().filter(|(bit, _)| options & bit != 0).map(|(_, bytes)| bytes).sum()
}

/// The child boxes, as type and body.
pub(super) fn boxes(mut bytes: &[u8]) -> impl Iterator<Item = ([u8; 4], &[u8])> {
    std::iter::from_fn(move || {
        let head = Head::read(bytes)?;
        let end = usize::try_from(head.box_bytes).map_or(bytes.len(), |end| end.min(bytes.len()));
        let payload = bytes.get(head.bytes..end)?;
        bytes = &bytes[end..];
        Some((head.kind, payload))
    })
}

/// The body of the first child box of type `kind`.
pub(super) fn child<'a>(bytes: &'a [u8], kind: &[u8; 4]) -> Option<&'a [u8]> {
    boxes(bytes).find(|(found, _)| found == kind).map(|(_, payload)| payload)
}

/// The default sample flags of the video tracks in `moov`, by track id. `None` if the file is not fragmented.
fn video_tracks(moov: &[u8]) -> Option<BTreeMap<u32, u32>> {
    let mvex = child(moov, b"mvex")?;
    let defaults = boxes(mvex).filter(|(kind, _)| kind == b"trex");
    let defaults: BTreeMap<u32, u32> =
        defaults.filter_map(|(_, trex)| Some((u32_at(trex, 4)?, u32_at(trex, 20)?))).collect();
    let track_ids = boxes(moov).filter(|(kind, _)| kind == b"trak").filter_map(|(_, trak)| video_track_id(trak));
    Some(track_ids.map(|id| (id, defaults.get(&id).copied().unwrap_or_default())).collect())
}

/// The id of a track if it is video.
fn video_track_id(trak: &[u8]) -> Option<u32> {
    let handler = child(child(trak, b"mdia")?, b"hdlr")?;
    let tkhd = child(trak, b"tkhd")?;
    let at = if tkhd.first() == Some(&0) { 12 } else { 20 };
    (handler.get(8..12)? == b"vide").then(|| u32_at(tkhd, at)).flatten()
}
