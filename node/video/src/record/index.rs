//! The seek index of a recording: its length, and where a player can begin. The file may come from any node, so nothing is
//! trusted.

use std::io::{self, Read, Seek, SeekFrom};

use banyan_proto::views::View;
use serde::Serialize;

/// The largest `moov` or `moof` box that is read, in bytes.
const BOX_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of start points. They are at least a second apart, and a recording lasts at most a day.
const STARTS_MAX: usize = 100_000;
/// The flag of a sample that is no key frame.
const NON_SYNC: u64 = 0x1_0000;

/// What is known of a file of fragmented MP4. Times are those of its first track.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct Index {
    /// The length of the file up to the end of its last whole fragment.
    pub bytes: u64,
    pub(crate) length_s: f64,
    /// The time in seconds and the offset of fragments that begin with a key frame. The header lies before the first.
    pub(crate) starts: Vec<(f64, u64)>,
}

impl View for Index {
    const SCHEMA: &'static str = "banyan.recording_index/v1";
}

/// The samples of one track in a fragment. Times are in the track's time scale.
struct Run {
    begin: u64,
    end: u64,
    is_key: bool,
}

impl Index {
    /// Walks the boxes of `file`, and skips the fragments before the offset `from`. The error is of the kind `InvalidData` if
    /// the file has samples outside fragments.
    pub fn read(file: &mut (impl Read + Seek), from: u64) -> io::Result<Self> {
        let length = file.seek(SeekFrom::End(0))?;
        let mut index = Self::default();
        let mut track = None;
        let mut fragment = None;
        let mut at = 0;
        while at < length.saturating_sub(7) {
            let mut head = [0; 8];
            file.seek(SeekFrom::Start(at))?;
            file.read_exact(&mut head)?;
            if head.ends_with(b"mdat") && fragment.is_none() {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is not a fragmented MP4"));
            }
            let size = number(&head, 0, 4).unwrap_or(0);
            if size < 8 || at + size > length {
                break;
            }
            match &head[4..] {
                b"moov" => track = first_track(&read_content(file, size)?),
                b"moof" => fragment = Some((at, read_content(file, size)?)),
                b"mdat" => {
                    index.bytes = at + size;
                    if let (Some((id, scale)), Some((offset, moof))) = (track, &fragment)
                        && let Some(run) = run_of(moof, id)
                    {
                        index.add(&run, scale, *offset);
                    }
                }
                _ => {}
            }
            at += size;
            if track.is_some() {
                at = at.max(from);
            }
        }
        Ok(index)
    }

    fn add(&mut self, run: &Run, scale: u64, offset: u64) {
        let seconds = |time: u64| time as f64 / scale.max(1) as f64;
        self.length_s = self.length_s.max(seconds(run.end));
        let is_due = self.starts.last().is_none_or(|(last, _)| seconds(run.begin) >= last + 1.0);
        if run.is_key && is_due && self.starts.len() < STARTS_MAX {
            self.starts.push((seconds(run.begin), offset));
        }
    }
}

/// The content of a box of `size` whose header has just been read; empty if the box is too large.
fn read_content(file: &mut impl Read, size: u64) -> io::Result<Vec<u8>> {
    let mut content = vec![0; if size <= BOX_BYTES_MAX { size as usize - 8 } else { 0 }];
    file.read_exact(&mut content)?;
    Ok(content)
}

/// The id and the time scale of the first track.
fn first_track(moov: &[u8]) -> Option<(u64, u64)> {
    let trak = child(moov, b"trak")?;
    Some((number(child(trak, b"tkhd")?, 12, 4)?, number(child(child(trak, b"mdia")?, b"mdhd")?, 12, 4)?))
}

/// The run of track `id`. The node writes it first, and with four fields for each sample: duration, size, flags and delay.
fn run_of(moof: &[u8], id: u64) -> Option<Run> {
    let traf = child(moof, b"traf")?;
    if number(child(traf, b"tfhd")?, 4, 4)? != id {
        return None;
    }
    let begin = number(child(traf, b"tfdt")?, 4, 8)?;
    let samples = child(traf, b"trun")?.get(12..)?;
    let duration: u64 = samples.as_chunks::<16>().0.iter().filter_map(|sample| number(sample, 0, 4)).sum();
    Some(Run { begin, end: begin.checked_add(duration)?, is_key: number(samples, 8, 4)? & NON_SYNC == 0 })
}

/// The content of the first box called `name` among `boxes`.
fn child<'a>(mut boxes: &'a [u8], name: &[u8; 4]) -> Option<&'a [u8]> {
    loop {
        let (first, rest) = boxes.split_at_checked(number(boxes, 0, 4)? as usize)?;
        if first.get(4..8)? == name {
            return Some(&first[8..]);
        }
        boxes = rest;
    }
}

fn number(bytes: &[u8], at: usize, length: usize) -> Option<u64> {
    Some(bytes.get(at..at + length)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use banyan_media::Converter;

    use super::*;

    fn recording() -> Vec<u8> {
        let (mut converter, mut file) = (Converter::to_mp4(), Vec::new());
        converter.push(&mut file, include_bytes!("../../tests/media/h264-aac.ts")).expect("it is known");
        converter.flush(&mut file).expect("it is known");
        file
    }

    #[test]
    fn index_has_the_length_and_a_start_for_each_key_frame() {
        let file = recording();
        let index = Index::read(&mut Cursor::new(&file), 0).expect("it is read");
        assert_eq!((index.bytes, index.length_s.round(), index.starts.len()), (file.len() as u64, 3.0, 3));
        for (second, (time, offset)) in (0..).zip(index.starts) {
            assert_eq!((time.round(), &file[offset as usize + 4..][..4]), (f64::from(second), &b"moof"[..]));
        }
    }

    #[test]
    fn index_goes_on_from_any_start_and_takes_any_offset() {
        let file = recording();
        let read = |from| Index::read(&mut Cursor::new(&file), from);
        let whole = read(0).expect("it is read");
        for (at, (_, offset)) in whole.starts.iter().enumerate() {
            assert_eq!(read(*offset).ok(), Some(Index { starts: whole.starts[at..].to_vec(), ..whole }));
        }
        for from in (0..file.len() as u64).chain([u64::MAX]) {
            assert!(read(from).map_or(0, |index| index.bytes) <= whole.bytes);
        }
    }

    #[test]
    fn damaged_files_cause_no_panic() {
        let (whole, mut random) = (recording(), fastrand::Rng::with_seed(1));
        for _ in 0..2000 {
            let mut file = whole[..random.usize(1..4000)].to_vec();
            for _ in 0..8 {
                let at = random.usize(..file.len());
                file[at] = [0, 0xFF, random.u8(..)][random.usize(..3)];
            }
            assert!(Index::read(&mut Cursor::new(&file), 0).map_or(0, |index| index.bytes) <= file.len() as u64);
        }
    }
}
