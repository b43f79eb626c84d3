//! The file `transfers` in the data directory, which stores the transfer records, and its [predecessor](legacy).

use std::{collections::BTreeSet, fs, io, path::Path};

use banyan_library::{Signer, TABLE_BYTES_MAX, Table, cbor};
use banyan_system::state_file::{Loss, StateFile};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::State;
use crate::library::legacy::{self, RECEIVERS_FILE};

const FILE: &str = "transfers";

/// The two files; none if the node has no data directory.
#[derive(Debug)]
pub(super) struct Files(Option<[StateFile; 2]>);

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    records: Vec<ByteBuf>,
    settled: BTreeSet<u64>,
    #[serde(default)]
    moved_at: u64,
}

/// Renames the files in `data_dir` by the suffix `.replaced`, so that the node's next start is that of a new member.
///
/// # Errors
/// The disk fails.
pub fn set_records_aside(data_dir: &Path) -> io::Result<()> {
    let files = [FILE, RECEIVERS_FILE].map(|name| data_dir.join(name));
    let files: Vec<_> = files.iter().filter(|file| file.exists()).collect();
    for file in &files {
        fs::rename(file, file.with_extension("replaced"))?;
    }
    if files.is_empty() { Ok(()) } else { Files::new(Some(data_dir)).save(&State::after_move()) }
}

impl Files {
    pub(super) fn new(data_dir: Option<&Path>) -> Self {
        Self(
            data_dir
                .map(|dir| [FILE, RECEIVERS_FILE].map(|name| StateFile::new(dir.join(name), TABLE_BYTES_MAX as u64))),
        )
    }

    /// Reads both files. One that is lost counts as empty. Blocks.
    pub(super) fn load(&self, signer: &Signer) -> State {
        let Some([file, former]) = &self.0 else { return State::default() };
        let stored: Stored = file.read(|bytes| ciborium::from_reader(bytes)).unwrap_or_default().unwrap_or_default();
        let mut state = State { table: Table::default(), settled: stored.settled, moved_at: stored.moved_at };
        state.table.merge(stored.records.iter().filter_map(|bytes| signer.verify(bytes)));
        state.table.merge(legacy::receivers(former, signer));
        state
    }

    /// Blocks.
    pub(super) fn save(&self, state: &State) -> io::Result<()> {
        let Some([file, _]) = &self.0 else { return Ok(()) };
        let records = state.table.iter().map(|record| ByteBuf::from(record.bytes())).collect();
        file.write(&cbor::encode(&Stored { records, settled: state.settled.clone(), moved_at: state.moved_at }))
    }

    /// Blocks briefly.
    pub(super) fn loss(&self) -> Option<Loss> {
        self.0.iter().flatten().find_map(StateFile::loss)
    }
}
