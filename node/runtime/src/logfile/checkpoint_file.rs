//! A double-buffered checkpoint file (position file), which survives torn writes and can be updated on a full disk.
//!
//! The file has two slots of a fixed size, which are overwritten in turn. Each begins with a line `HASH NUMBER TRACK JSON`. The
//! intact line with the greater number is the current checkpoint.
//!
//! A checkpoint may have an *attachment*, for what seldom changes. Its blocks follow the two slots, alternately for the one
//! and the other, and are written only if they differ. The line has the attachment's hash, so a slot is valid only with
//! its attachment.

use std::io;

use banyan_gossip::TrackName;
use banyan_proto::relay::history::Position;
use banyan_system::text::to_utf8;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{File, hash};

/// The size of a slot, in bytes. Only its first line is written.
const SLOT_BYTES: usize = 8 * 1024;
/// Maximum size of a file with attachments, in bytes. It has room for the entries of 10,000 rotated files.
const FILE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The JSON of a slot.
#[derive(Serialize, Deserialize)]
struct Slot<T> {
    /// The length and the hash of the attachment.
    #[serde(skip_serializing_if = "Option::is_none")]
    attached: Option<(usize, u64)>,
    #[serde(flatten)]
    checkpoint: T,
}

/// What a position file held when it was opened.
#[derive(Debug)]
pub(super) enum Found<T> {
    Nothing,
    Checkpoint(T),
    /// The line of a durable subscriber that has written to standard output so far.
    Plain(Position),
    /// No slot is valid. Holds the path of the copy that has the file's content.
    Damage(String),
}

/// An open checkpoint file.
#[derive(Debug)]
pub(super) struct CheckpointFile<F> {
    file: F,
    track: TrackName,
    number: u64,
    /// The attachments that the two slots are known to have.
    attachments: [Vec<u8>; 2],
    /// The length of the file.
    length: usize,
}

impl<F: File> CheckpointFile<F> {
    /// Reads the file, and gives it its full size. Refuses the position of another track, and a file that is too long for one.
    pub(super) fn open<T: DeserializeOwned>(mut file: F, track: &TrackName) -> io::Result<(Self, Found<T>)> {
        let bytes = file.read_at(0, FILE_BYTES_MAX)?;
        if bytes.len() > 2 * SLOT_BYTES && newest_slot(&bytes).is_none() {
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
        let mut attachments = [Vec::new(), Vec::new()];
        let mut whole = Vec::new();
        for (slot, (number, _, json)) in slots(&bytes) {
            if let Ok(Slot { attached, checkpoint }) = serde_json::from_str::<Slot<T>>(json)
                && let Some(attachment) = attachment(&bytes, slot, attached)
            {
                attachments[slot] = attachment;
                whole.push((number, checkpoint));
            }
        }
        let (number, found) = match newest_slot(&bytes) {
            Some((newest, ..)) => match whole.into_iter().max_by_key(|(number, _)| *number) {
                Some((number, checkpoint)) => (number, Found::Checkpoint(checkpoint)),
                None => (newest, Found::Damage(file.set_aside(&bytes)?)),
            },
            None if bytes.trim_ascii().is_empty() => (0, Found::Nothing),
            None => match parse_plain_position(&bytes) {
                Some((_, position)) => (0, Found::Plain(position)),
                None => (0, Found::Damage(file.set_aside(&bytes)?)),
            },
        };
        let mut checkpoints = Self { file, track: track.clone(), number, attachments, length: bytes.len() };
        checkpoints.reserve(0)?;
        Ok((checkpoints, found))
    }

    /// The attachment of the last checkpoint.
    pub(super) fn attachment(&self) -> &[u8] {
        &self.attachments[(self.number % 2) as usize]
    }

    /// Makes room for attachments of this length in both slots, so that the next checkpoint needs no new disk space either.
    fn reserve(&mut self, attached: usize) -> io::Result<()> {
        let needed = 2 * SLOT_BYTES * (1 + attached.div_ceil(SLOT_BYTES));
        if needed > FILE_BYTES_MAX {
            return Err(io::Error::other("the log has too many rotated files"));
        }
        if needed > self.length {
            self.file.write_at(self.length as u64, &vec![b'\n'; needed - self.length])?;
            self.length = needed;
        }
        Ok(())
    }

    /// Writes a checkpoint, and waits until it is on the disk. The first one goes into the second slot, so the file's
    /// previous content stays until that checkpoint is safe.
    pub(super) fn save(&mut self, checkpoint: &impl Serialize) -> io::Result<()> {
        self.save_with(checkpoint, Vec::new())
    }

    /// As [`CheckpointFile::save`], with an attachment.
    pub(super) fn save_with(&mut self, checkpoint: &impl Serialize, attachment: Vec<u8>) -> io::Result<()> {
        let number = self.number.wrapping_add(1);
        let attached = if attachment.is_empty() { None } else { Some((attachment.len(), hash(&attachment))) };
        let text = format!("{number} {} {}", self.track, serde_json::to_string(&Slot { attached, checkpoint })?);
        let line = format!("{:016x} {text}\n", hash(text.as_bytes()));
        if line.len() > SLOT_BYTES {
            return Err(io::Error::other("the position is too long"));
        }
        self.reserve(attachment.len())?;
        let slot = (number % 2) as usize;
        // After a failed write, the slot's content is unknown.
        let former = std::mem::take(&mut self.attachments[slot]);
        for (index, block) in attachment.chunks(SLOT_BYTES).enumerate() {
            if former.chunks(SLOT_BYTES).nth(index) != Some(block) {
                self.file.write_at(((2 + 2 * index + slot) * SLOT_BYTES) as u64, block)?;
            }
        }
        self.file.write_at((slot * SLOT_BYTES) as u64, line.as_bytes())?;
        self.file.sync()?;
        self.attachments[slot] = attachment;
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
    let bytes = to_utf8(bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let line = text.trim_start().lines().next()?;
    let (track, position) = line.trim().split_once(' ')?;
    Some((track.parse().ok()?, position.trim().parse().ok()?))
}

fn newest_slot(bytes: &[u8]) -> Option<(u64, &str, &str)> {
    slots(bytes).map(|(_, parsed)| parsed).max_by_key(|(number, ..)| *number)
}

/// The slots whose line is intact, each with its index.
fn slots(bytes: &[u8]) -> impl Iterator<Item = (usize, (u64, &str, &str))> {
    bytes.chunks(SLOT_BYTES).take(2).enumerate().filter_map(|(slot, bytes)| Some((slot, parse(bytes)?)))
}

/// The attachment of `slot`; `None` if it is not the one that the slot's line names.
fn attachment(bytes: &[u8], slot: usize, attached: Option<(usize, u64)>) -> Option<Vec<u8>> {
    let Some((length, sum)) = attached else { return Some(Vec::new()) };
    let blocks = bytes.chunks(SLOT_BYTES).skip(2 + slot).step_by(2);
    let attachment: Vec<u8> = blocks.flatten().copied().take(length).collect();
    if hash(&attachment) == sum { Some(attachment) } else { None }
}

/// The number, the track and the JSON of a slot, if it is intact.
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
