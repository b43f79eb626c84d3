//! Checkpoints of how far each track is recorded. They outlive the recordings, so a deleted one is not recorded again. Every call
//! blocks.

use std::{collections::BTreeMap, path::Path, time::Instant};

use banyan_gossip::TrackName;
use banyan_system::{now_ms, state_file::StateFile};
use serde::{Deserialize, Serialize};

use super::{SYNC_INTERVAL, save_json};
use crate::record::{TRACKS_MAX, backlog::ObjectId};

/// Maximum number of positions. A pattern can match ever more names, so the oldest position is forgotten.
const POSITIONS_MAX: usize = 4 * TRACKS_MAX;
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Where the recording of a track has left off.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::record) struct Checkpoint {
    /// The number of the publication.
    pub(in crate::record) epoch: u64,
    /// The object with which recording resumes: the one that has completed the last key frame, since a file must begin with one.
    /// After a graceful end, it is the first id after that end.
    pub(in crate::record) next_id: Option<u64>,
    /// A Unix time.
    pub(in crate::record) at_ms: u64,
    /// Whether the publication has ended there gracefully.
    #[serde(rename = "is_meant")]
    pub(in crate::record) ended_gracefully: bool,
}

#[derive(Debug)]
pub(super) struct Positions {
    file: StateFile,
    by_track: BTreeMap<String, Checkpoint>,
    pub(super) saved: Instant,
    has_unsaved: bool,
}

impl Positions {
    pub(super) fn open(data_dir: &Path) -> Self {
        let file = StateFile::new(data_dir.join("record-positions.json"), FILE_BYTES_MAX);
        // The file reports its own loss.
        let by_track = file.read(|bytes| serde_json::from_slice(bytes)).ok().flatten().unwrap_or_default();
        Self { file, by_track, saved: Instant::now(), has_unsaved: false }
    }

    pub(super) fn of(&self, track: &TrackName) -> Option<Checkpoint> {
        self.by_track.get(track.as_str()).copied()
    }

    /// Notes that all of `track` before `next` is on the disk.
    pub(super) fn advance(&mut self, track: &TrackName, next: ObjectId, ended_gracefully: bool) {
        let checkpoint = Checkpoint { epoch: next.epoch, next_id: Some(next.id), at_ms: now_ms(), ended_gracefully };
        self.by_track.remove(track.as_str());
        if self.by_track.len() >= POSITIONS_MAX
            && let Some((oldest, _)) = self.by_track.iter().min_by_key(|(_, checkpoint)| checkpoint.at_ms)
        {
            self.by_track.remove(&oldest.clone());
        }
        self.by_track.insert(track.to_string(), checkpoint);
        self.has_unsaved = true;
    }

    /// Whether the file is due to be written. One write serves all tracks.
    pub(super) fn is_due(&self) -> bool {
        self.has_unsaved && self.saved.elapsed() >= SYNC_INTERVAL
    }

    /// Writes the file. A failure becomes the `warning`.
    pub(super) fn save(&mut self, warning: &mut Option<String>) {
        self.saved = Instant::now();
        self.has_unsaved = !save_json(&self.file, &self.by_track, warning);
    }
}
