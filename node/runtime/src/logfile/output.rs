//! A durable subscriber's output file, with exactly-once appends by checkpointing and deduplication.
//!
//! A checkpoint in the position file ties a position in the track to a length of the output, and is written only when
//! that much is on the disk. After a restart the output may be longer, and the feed delivers these lines again. They are compared
//! instead of written.
//!
//! A *feed* is a track that outlives restarts, such as the lines of a log.

use std::io;

use banyan_gossip::TrackName;
use banyan_proto::relay::history::{Digest, Position};
use serde::{Deserialize, Serialize};

use super::{
    File, Fingerprint, Folder, Overlap,
    checkpoint_file::{CheckpointFile, Found},
    dedup::TailDedup,
    rotated,
};

/// A checkpoint is written at the latest after this many bytes, which the feed's history must still hold after a crash.
const CHECKPOINT_AFTER_BYTES: u64 = 2 * 1024 * 1024;
/// Maximum number of bytes that are compared. If the output exceeds its checkpoint by more than this plus one object, another
/// program wrote to it.
const AHEAD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The content of the position file.
#[derive(Debug, Serialize, Deserialize)]
struct Checkpoint {
    /// `None` until the feed has reported a position.
    position: Option<String>,
    /// The digest of the objects before the position. `None` if it is unknown, as in [legacy](crate::legacy) files.
    digest: Option<Digest>,
    inode: u64,
    end: Fingerprint,
}

/// A file that has each object of a track once.
#[derive(Debug)]
pub struct OutputFile<D: Folder> {
    folder: D,
    name: String,
    file: D::File,
    length: u64,
    checkpoints: CheckpointFile<D::File>,
    position: Option<Position>,
    digest: Option<Digest>,
    /// The output's length at the last checkpoint; `None` if the checkpoint is up to date.
    checkpoint_length: Option<u64>,
    /// The output's bytes beyond the checkpoint.
    ahead: Vec<u8>,
    /// Set if there are lines and no position, until the feed has passed them.
    dedup: Option<TailDedup>,
    damaged_copy: Option<String>,
}

impl<D: Folder> OutputFile<D> {
    /// Opens the output `name` with its `position` file, and removes a torn end. Set `has_lines` if objects may be lines.
    /// Unless the output `may_be_rotated`, its folder, which may be large, is listed only if the output has content.
    pub fn open(
        folder: D,
        name: &str,
        position: D::File,
        track: &TrackName,
        has_lines: bool,
        may_be_rotated: bool,
    ) -> io::Result<Self> {
        let (checkpoints, found) = CheckpointFile::open::<Checkpoint>(position, track)?;
        let file = folder.create(name)?;
        let length = file.about()?.length;
        let name = name.to_owned();
        let mut output = Self {
            folder,
            name,
            file,
            length,
            checkpoints,
            position: None,
            digest: None,
            checkpoint_length: None,
            ahead: Vec::new(),
            dedup: None,
            damaged_copy: None,
        };
        let mut is_at_checkpoint = false;
        match found {
            Found::Checkpoint(checkpoint) => {
                output.position = checkpoint.position.as_ref().and_then(|position| position.parse().ok());
                output.digest = checkpoint.digest;
                output.recover(&checkpoint, has_lines)?;
                is_at_checkpoint = output.length == checkpoint.end.end() && checkpoint.end.is_in(&mut output.file);
            }
            Found::Plain(position) => output.position = Some(position),
            Found::Nothing | Found::Damage(_) => {
                if has_lines && (may_be_rotated || length > 0) {
                    output.dedup = TailDedup::read(&output.folder, &output.name)?;
                }
                if let Found::Damage(copy) = found {
                    output.damaged_copy = Some(copy);
                }
            }
        }
        // Keep another program's unfinished line, but do not append to that line. A track of bytes may stop anywhere.
        if has_lines && !is_at_checkpoint && output.length > 0 && output.file.read_at(output.length - 1, 1)? != b"\n" {
            output.write(b"\n")?;
        }
        output.save_checkpoint()?;
        Ok(output)
    }

    /// Finds what was written after `checkpoint`, and truncates any incomplete end.
    fn recover(&mut self, checkpoint: &Checkpoint, has_lines: bool) -> io::Result<()> {
        let mut start = checkpoint.end.end();
        let is_same = self.file.about()?.id.inode == checkpoint.inode;
        if !checkpoint.end.is_in(&mut self.file) || start == 0 && !is_same {
            let Some(rest) = self.rest_of_rotated(checkpoint)? else {
                // The writer of this file is unknown, so nothing is truncated.
                self.ahead = self.file.read_at(0, AHEAD_BYTES_MAX)?;
                self.ahead.truncate(if has_lines { whole_lines(&self.ahead) } else { 0 });
                return Ok(());
            };
            if has_lines {
                self.ahead = rest[..whole_lines(&rest)].to_vec();
            }
            start = 0;
        }
        if self.length.saturating_sub(start) > AHEAD_BYTES_MAX as u64 {
            return Ok(());
        }
        let rest = self.file.read_at(start, AHEAD_BYTES_MAX)?;
        // A power cut leaves zeros where blocks had not been written yet.
        let written = rest.iter().position(|byte| *byte == 0).unwrap_or(rest.len());
        let whole = if has_lines { whole_lines(&rest[..written]) } else { 0 };
        self.ahead.extend_from_slice(&rest[..whole]);
        if whole < rest.len() {
            self.length = start + whole as u64;
            self.file.cut(self.length)?;
        }
        Ok(())
    }

    /// The bytes after the checkpoint: the rest of the rotated file that contains it, and all later rotated files.
    fn rest_of_rotated(&self, checkpoint: &Checkpoint) -> io::Result<Option<Vec<u8>>> {
        let mut later = Vec::new();
        for rotated in rotated::list(&self.folder, &self.name)?.iter().rev() {
            let may_have = rotated.about.id.inode == checkpoint.inode || rotated.is_usual && checkpoint.end.end() > 0;
            let Ok(Some(mut file)) = rotated::open(&self.folder, &rotated.name, rotated.about.id) else { continue };
            if may_have && checkpoint.end.is_in(&mut file) {
                let mut rest = file.read_at(checkpoint.end.end(), AHEAD_BYTES_MAX)?;
                for mut file in later.into_iter().rev() {
                    rest.append(&mut File::read_at(&mut file, 0, AHEAD_BYTES_MAX - rest.len())?);
                }
                return Ok(Some(rest));
            }
            if rotated.is_usual && later.len() < LATER_FILES_MAX {
                later.push(file);
            }
        }
        Ok(None)
    }

    /// The position from which to follow; `None` if there is none yet.
    pub const fn position(&self) -> Option<Position> {
        self.position
    }

    /// The digest that belongs to the position, if one is known.
    pub const fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// Sets the digest that belongs to the position of the last [`OutputFile::append`].
    pub const fn set_digest(&mut self, digest: Digest) {
        self.digest = Some(digest);
    }

    /// Prepares for a publication whose first `count` lines correspond to the last lines before the position. Returns what the
    /// output has of them; the caller appends only the others.
    pub fn overlap(&mut self, count: u64) -> io::Result<Option<Overlap>> {
        if self.dedup.is_some() {
            return Ok(None);
        }
        let Some(last) = TailDedup::read(&self.folder, &self.name)? else { return Ok(None) };
        // These lines of the former publication will not come again.
        let ahead = std::mem::take(&mut self.ahead).iter().filter(|byte| **byte == b'\n').count();
        Ok(Some(Overlap::new(last.into_lines(), count.saturating_add(ahead as u64))))
    }

    /// Whether the output has lines and no position. The feed should then begin at its oldest line.
    pub const fn lacks_checkpoint(&self) -> bool {
        self.dedup.is_some()
    }

    /// Where the content of the position file is kept, if that was damaged.
    pub fn damaged_copy(&self) -> Option<&str> {
        self.damaged_copy.as_deref()
    }

    /// Turns deduplication off, because the feed does not begin at its oldest line.
    pub fn expect_only_new(&mut self) -> io::Result<()> {
        if self.dedup.take().is_some() { self.save_checkpoint() } else { Ok(()) }
    }

    /// Appends whole objects, after which the durable subscriber is at `position`. After an error the call may be repeated.
    pub fn append(&mut self, bytes: &[u8], position: Option<Position>) -> io::Result<()> {
        let (same, next_line) = match &self.dedup {
            Some(dedup) => dedup.compare(bytes),
            None => (bytes.iter().zip(&self.ahead).take_while(|(new, old)| new == old).count(), 0),
        };
        if same < bytes.len() {
            self.reopen_if_moved()?;
            self.write(&bytes[whole_lines(&bytes[..same])..])?;
            self.ahead = Vec::new();
            self.dedup = None;
        } else if self.dedup.is_none() {
            self.ahead.drain(..same);
        } else if same > 0 {
            self.dedup = self.dedup.take().and_then(|dedup| dedup.advance(next_line));
        }
        self.checkpoint_length.get_or_insert(self.length);
        self.position = position.or(self.position);
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checkpoint_length.get_or_insert(self.length);
        if let Err(error) = self.file.write_at(self.length, bytes) {
            if self.file.about()?.length > self.length {
                self.file.cut(self.length)?;
            }
            return Err(error);
        }
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Reopens the output if it was renamed, removed or truncated.
    pub fn reopen_if_moved(&mut self) -> io::Result<()> {
        let own = self.file.about()?;
        if self.folder.about(&self.name)?.is_some_and(|there| there.id == own.id && there.length == self.length) {
            return Ok(());
        }
        self.file.sync()?;
        self.file = self.folder.create(&self.name)?;
        self.length = self.file.about()?.length;
        self.save_checkpoint()
    }

    /// Whether the checkpoint is out of date, so that [`OutputFile::save_checkpoint`] has work to do.
    pub const fn is_checkpoint_outdated(&self) -> bool {
        self.checkpoint_length.is_some() && self.ahead.is_empty() && self.dedup.is_none()
    }

    /// Whether a checkpoint is due now. An empty file has no fingerprint by which a later run could find it after a rotation.
    pub fn is_checkpoint_due(&self) -> bool {
        self.checkpoint_length.is_some() && self.is_checkpoint_due_after(0)
    }

    /// Whether a checkpoint is due after `bytes` more bytes are appended.
    pub fn is_checkpoint_due_after(&self, bytes: usize) -> bool {
        let length = self.length + bytes as u64;
        match self.checkpoint_length.unwrap_or(self.length) {
            0 => length > 0,
            noted => length.saturating_sub(noted) >= CHECKPOINT_AFTER_BYTES,
        }
    }

    /// Writes a checkpoint: syncs the output, and then the position.
    pub fn save_checkpoint(&mut self) -> io::Result<()> {
        // The file's end does not correspond to the position yet, so the previous checkpoint must stay.
        if !self.ahead.is_empty() || self.dedup.is_some() {
            return Ok(());
        }
        self.file.sync()?;
        let about = self.file.about()?;
        let end = Fingerprint::of(&mut self.file, about.length)?;
        let position = self.position.map(|position| position.to_string());
        self.checkpoints.save(&Checkpoint { position, digest: self.digest, inode: about.id.inode, end })?;
        self.checkpoint_length = None;
        Ok(())
    }
}

/// Maximum number of rotations that are searched for what was written after the last checkpoint.
const LATER_FILES_MAX: usize = 16;

/// The length of the whole lines at the beginning of `bytes`.
fn whole_lines(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1)
}
