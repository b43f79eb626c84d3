//! A position file that a power cut cannot tear, and that a full disk cannot stop.
//!
//! The file has two slots of a fixed size, which are overwritten in turn. Each begins with a line `HASH NUMBER TRACK JSON`.
//! The whole line with the greater number counts.

use std::io;

use banyan_gossip::TrackName;
use banyan_proto::unstable::history::Position;
use serde::{Serialize, de::DeserializeOwned};

use super::{File, hash};

/// The size of a slot, in bytes. Only its first line is written.
const SLOT_BYTES: usize = 8 * 1024;

/// What a position file held when it was opened.
#[derive(Debug)]
pub(super) enum Found<T> {
    Nothing,
    Note(T),
    /// The line of a follower that has written to standard output so far.
    Plain(Position),
    /// No slot is whole. Holds the path of the copy that has the file's content.
    Damage(String),
}

/// An open position file.
#[derive(Debug)]
pub(super) struct Notes<F> {
    file: F,
    track: TrackName,
    number: u64,
}

impl<F: File> Notes<F> {
    /// Reads the file, and gives it its full size. Refuses the position of another track, and a file that is too long for one.
    pub(super) fn open<T: DeserializeOwned>(mut file: F, track: &TrackName) -> io::Result<(Self, Found<T>)> {
        let bytes = file.read_at(0, 2 * SLOT_BYTES + 1)?;
        if bytes.len() > 2 * SLOT_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "it is not a position file, and was left unchanged",
            ));
        }
        if let Some(of) = track_of_position(&bytes)
            && of != *track
        {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("it has the position of track {of}")));
        }
        let (number, found) = match newest_slot(&bytes) {
            Some((number, _, json)) => match serde_json::from_str(json) {
                Ok(note) => (number, Found::Note(note)),
                Err(_) => (number, Found::Damage(file.set_aside(&bytes)?)),
            },
            None if bytes.trim_ascii().is_empty() => (0, Found::Nothing),
            None => match parse_plain_position(&bytes) {
                Some((_, position)) => (0, Found::Plain(position)),
                None => (0, Found::Damage(file.set_aside(&bytes)?)),
            },
        };
        file.write_at(bytes.len() as u64, &vec![b'\n'; 2 * SLOT_BYTES - bytes.len()])?;
        Ok((Self { file, track: track.clone(), number }, found))
    }

    /// Writes a note, and waits until it is on the disk. The first one goes into the second slot, so what else the file has held
    /// stays until that note is safe.
    pub(super) fn save(&mut self, note: &impl Serialize) -> io::Result<()> {
        let number = self.number.wrapping_add(1);
        let text = format!("{number} {} {}", self.track, serde_json::to_string(note)?);
        let line = format!("{:016x} {text}\n", hash(text.as_bytes()));
        if line.len() > SLOT_BYTES {
            return Err(io::Error::other("the position is too long"));
        }
        self.file.write_at(number % 2 * SLOT_BYTES as u64, line.as_bytes())?;
        self.file.sync()?;
        self.number = number;
        Ok(())
    }
}

/// The track whose position is in a file with these `bytes`, in either form.
pub fn track_of_position(bytes: &[u8]) -> Option<TrackName> {
    match newest_slot(bytes) {
        Some((_, track, _)) => track.parse().ok(),
        None => Some(parse_plain_position(bytes)?.0),
    }
}

/// Reads the plain form of a position file: the line `TRACK POSITION`. The end of a longer line may follow it, if its writer was
/// killed before it cut the file.
pub fn parse_plain_position(bytes: &[u8]) -> Option<(TrackName, Position)> {
    let text = String::from_utf8_lossy(bytes);
    let line = text.trim_start_matches('\u{feff}').trim_start().lines().next()?;
    let (track, position) = line.trim().split_once(' ')?;
    Some((track.parse().ok()?, position.trim().parse().ok()?))
}

fn newest_slot(bytes: &[u8]) -> Option<(u64, &str, &str)> {
    bytes.chunks(SLOT_BYTES).filter_map(parse).max_by_key(|(number, ..)| *number)
}

/// The number, the track and the JSON of a slot, if it is whole.
fn parse(slot: &[u8]) -> Option<(u64, &str, &str)> {
    let line = slot.split(|byte| *byte == b'\n').next()?;
    let (sum, text) = str::from_utf8(line).ok()?.split_once(' ')?;
    if u64::from_str_radix(sum, 16).ok()? != hash(text.as_bytes()) {
        return None;
    }
    let (number, rest) = text.split_once(' ')?;
    let (track, json) = rest.split_once(' ')?;
    Some((number.parse().ok()?, track, json))
}
