//! Replay: reads a log's published lines again from its files.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use super::{
    File, Fingerprint,
    journal::Stretch,
    lines::{self, Next},
};

/// A reader of consecutive lines that were published.
#[derive(Debug)]
pub struct History<F> {
    /// The id of the first line.
    pub first: u64,
    /// The number of lines.
    pub count: u64,
    /// The stretches (runs of lines) to read. Each counts only its unread lines.
    stretches: VecDeque<Stretch>,
    /// The files, by their keys.
    files: BTreeMap<u64, F>,
    /// The place in the first stretch, once that is begun.
    at: Option<Fingerprint>,
    /// The bytes after the last newline of the previous stretch.
    rest: Vec<u8>,
    /// The number of lines that the stretches have before `first`.
    surplus: u64,
}

impl<F: File> History<F> {
    /// Reads the lines of `stretches`, which begin with the id `begins`, from the id `from` on.
    pub(super) fn new(stretches: VecDeque<Stretch>, files: BTreeMap<u64, F>, begins: u64, from: u64) -> Self {
        let end = begins + stretches.iter().map(|stretch| stretch.lines).sum::<u64>();
        // A line that began in a file that is gone is left out.
        let lacks_beginning = stretches.front().is_some_and(|stretch| stretch.joins);
        let first = from.max(begins + u64::from(lacks_beginning)).min(end);
        Self { first, count: end - first, stretches, files, at: None, rest: Vec::new(), surplus: first - begins }
    }

    /// The id after the stretch that is being read. After a failure, later lines may still be readable from there.
    #[must_use]
    pub fn end_of_stretch(&self) -> u64 {
        self.first + self.count
            - self.stretches.iter().skip(1).map(|stretch| stretch.lines).sum::<u64>().min(self.count)
    }

    /// The next lines; `None` after the last. If a file was changed, [`io::ErrorKind::InvalidData`] comes before the last line.
    pub fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        while let Some(stretch) = self.stretches.front_mut() {
            let file = self.files.get_mut(&stretch.file).ok_or_else(changed)?;
            let at = match self.at {
                Some(at) => at,
                None => Fingerprint::of(file, stretch.start)?,
            };
            match lines::read_after(file, at, stretch.end.end(), &mut 0)? {
                Next::Lines(mut lines) if is_plausible(stretch, lines.count, lines.end, file)? => {
                    stretch.lines -= lines.count;
                    self.at = Some(lines.end);
                    let mut bytes = std::mem::take(&mut self.rest);
                    bytes.append(&mut lines.bytes);
                    let skipped = self.surplus.min(lines.count);
                    self.surplus -= skipped;
                    bytes.drain(..lines::length_of(&bytes, skipped));
                    if !bytes.is_empty() {
                        return Ok(Some(bytes));
                    }
                }
                Next::Rest(Some((_, rest))) if stretch.lines == 0 => {
                    self.stretches.pop_front();
                    self.at = None;
                    self.rest = rest;
                }
                _ => return Err(changed()),
            }
        }
        Ok(None)
    }
}

/// Whether `count` lines up to `end` fit what is left of `stretch`: its last line must be the last one before its end.
fn is_plausible(stretch: &Stretch, count: u64, end: Fingerprint, file: &mut impl File) -> io::Result<bool> {
    if count != stretch.lines {
        return Ok(count < stretch.lines);
    }
    Ok(
        matches!(lines::read_after(file, end, stretch.end.end(), &mut 0)?, Next::Rest(Some((end, _))) if end == stretch.end),
    )
}

fn changed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "lines that were published have been changed")
}
