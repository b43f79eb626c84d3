//! Reading whole lines from a file that may be truncated at any moment.

use std::io;

use banyan_proto::relay::OBJECT_BYTES_MAX;

use super::{FINGERPRINT_BYTES, File, Fingerprint, covered};

/// The most that is read at once, in bytes, unless one line is longer.
const BATCH_BYTES: usize = 1024 * 1024;
/// A line that is too long for an object is truncated to this many bytes, followed by [`CUT_MARK`].
pub const CUT_LINE_BYTES: usize = 64 * 1024;
/// The end of a line that was cut.
pub const CUT_MARK: &[u8] = b" [cut: the line was longer than 16 MiB]";

/// Whole lines of a file.
#[derive(Debug)]
pub(super) struct Lines {
    /// The lines, each with its newline.
    pub(super) bytes: Vec<u8>,
    pub(super) count: u64,
    /// The fingerprint after the last line.
    pub(super) end: Fingerprint,
    pub(super) is_cut: bool,
}

/// The result of reading from an offset in a file.
#[derive(Debug)]
pub(super) enum Next {
    Lines(Lines),
    /// No whole line. Holds the fingerprint at the end of the file, and the remaining bytes; `None` if they are more than a
    /// batch.
    Rest(Option<(Fingerprint, Vec<u8>)>),
    /// The content before the offset has changed.
    Changed,
}

/// Reads the lines after `from`, up to the offset `limit`. No newline lies between `from` and `scanned`, which is advanced.
pub(super) fn read_after(file: &mut impl File, from: Fingerprint, limit: u64, scanned: &mut u64) -> io::Result<Next> {
    let (start, overlap) = (from.end(), covered(from.end()));
    let wanted = limit.saturating_sub(start).min(BATCH_BYTES as u64) as usize;
    // The fingerprint comes with the same read as the lines, so it proves that they follow it.
    let mut bytes = file.read_at(start - overlap as u64, overlap + wanted)?;
    if bytes.len() < overlap || Fingerprint::new(start, &bytes[..overlap]) != from {
        return Ok(Next::Changed);
    }
    let whole = bytes[overlap..].iter().rposition(|byte| *byte == b'\n').map(|last| last + 1);
    if whole.is_none() && bytes.len() - overlap == BATCH_BYTES {
        return read_long_line(file, from, limit, scanned);
    }
    let length = whole.unwrap_or(bytes.len() - overlap);
    bytes.truncate(overlap + length);
    let end = Fingerprint::new(start + length as u64, &bytes);
    bytes.drain(..overlap);
    if whole.is_none() {
        return Ok(Next::Rest(Some((end, bytes))));
    }
    let count = bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
    Ok(Next::Lines(Lines { bytes, count, end, is_cut: false }))
}

fn read_long_line(file: &mut impl File, from: Fingerprint, limit: u64, scanned: &mut u64) -> io::Result<Next> {
    *scanned = from.end().max(*scanned);
    let end = loop {
        let block = file.read_at(*scanned, limit.saturating_sub(*scanned).min(BATCH_BYTES as u64) as usize)?;
        match block.iter().position(|byte| *byte == b'\n') {
            Some(newline) => break *scanned + newline as u64 + 1,
            None if block.is_empty() => return Ok(Next::Rest(None)),
            None => *scanned += block.len() as u64,
        }
    };
    let length = end - from.end() - 1;
    let is_cut = length > OBJECT_BYTES_MAX as u64;
    let mut bytes = file.read_at(from.end(), if is_cut { CUT_LINE_BYTES } else { length as usize })?;
    let end = Fingerprint::of(file, end)?;
    if bytes.contains(&b'\n') || !from.is_in(file) {
        *scanned = 0;
        return Ok(Next::Changed);
    }
    if is_cut {
        bytes.extend_from_slice(CUT_MARK);
    }
    bytes.push(b'\n');
    Ok(Next::Lines(Lines { bytes, count: 1, end, is_cut }))
}

/// The offset where the text of a file begins. A writer that does not append leaves zeros before it after a truncation.
fn beginning(file: &mut impl File) -> io::Result<Fingerprint> {
    let mut start = 0;
    loop {
        let block = file.read_at(start, if start == 0 { 1 } else { BATCH_BYTES })?;
        let zeros = block.iter().take_while(|byte| **byte == 0).count();
        start += zeros as u64;
        if zeros == 0 || zeros < block.len() {
            return Fingerprint::of(file, start);
        }
    }
}

/// The fingerprints before and after the first line of a file, or after its first [`FINGERPRINT_BYTES`]; `None` if it has
/// neither yet.
pub(super) fn first(file: &mut impl File) -> io::Result<Option<(Fingerprint, Fingerprint)>> {
    let start = beginning(file)?;
    let bytes = file.read_at(start.end(), FINGERPRINT_BYTES as usize)?;
    let length = length_of(&bytes, 1);
    if !bytes[..length].ends_with(b"\n") && length < FINGERPRINT_BYTES as usize {
        return Ok(None);
    }
    Ok(Some((start, Fingerprint::of(file, start.end() + length as u64)?)))
}

/// The length of the first `count` lines of `bytes`.
pub(super) fn length_of(bytes: &[u8], count: u64) -> usize {
    bytes.split_inclusive(|byte| *byte == b'\n').take(count as usize).map(<[u8]>::len).sum()
}

/// The fingerprint after `count` lines from the offset `start` on.
pub(super) fn after(file: &mut impl File, start: u64, mut count: u64) -> io::Result<Fingerprint> {
    let mut offset = start;
    while count > 0 {
        let block = file.read_at(offset, BATCH_BYTES)?;
        if block.is_empty() {
            break;
        }
        let lines = &block[..length_of(&block, count)];
        offset += lines.len() as u64;
        count -= lines.iter().filter(|byte| **byte == b'\n').count() as u64;
    }
    Fingerprint::of(file, offset)
}

/// The fingerprint after the last whole line of a file that is not compressed; `start` if it has none.
pub(super) fn after_last(file: &mut impl File, start: Fingerprint) -> io::Result<Fingerprint> {
    let mut end = file.about()?.length;
    while end > start.end() {
        let from = end.saturating_sub(BATCH_BYTES as u64 / 16).max(start.end());
        if let Some(newline) = file.read_at(from, (end - from) as usize)?.iter().rposition(|byte| *byte == b'\n') {
            return Fingerprint::of(file, from + newline as u64 + 1);
        }
        end = from;
    }
    Ok(start)
}

/// The fingerprint at the end of a file. A compressed one is read to find it.
pub(super) fn end(file: &mut impl File) -> io::Result<Fingerprint> {
    let mut offset = file.about()?.length.saturating_sub(FINGERPRINT_BYTES);
    // The content of a compressed file may even be shorter than the file.
    if file.read_at(offset, 1)?.is_empty() {
        offset = 0;
    }
    loop {
        let start = offset - covered(offset) as u64;
        let block = file.read_at(start, BATCH_BYTES)?;
        offset = start + block.len() as u64;
        if block.len() < BATCH_BYTES {
            return Ok(Fingerprint::new(offset, &block));
        }
    }
}
