//! The file `transfers` in the data directory, and the file `receivers` that versions up to 0.4.0 wrote instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use banyan_library::{Body, KnownReceiver, Names, REMEMBERED_S, Signer, TABLE_BYTES_MAX, Table, cbor};
use banyan_system::state_file::{Loss, StateFile};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::State;
use crate::library::packages::now_s;

const FILE: &str = "transfers";
const FORMER_FILE: &str = "receivers";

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

/// The names of each node and the Unix time at which it last took something, by its id.
type FormerStored = BTreeMap<String, (Names, u64)>;

/// Renames the files in `data_dir` by the suffix `.replaced`, so that the node's next start is that of a new member.
///
/// # Errors
/// The disk fails.
pub fn set_records_aside(data_dir: &Path) -> io::Result<()> {
    let files = [FILE, FORMER_FILE].map(|name| data_dir.join(name));
    let files: Vec<_> = files.iter().filter(|file| file.exists()).collect();
    for file in &files {
        fs::rename(file, file.with_extension("replaced"))?;
    }
    if files.is_empty() { Ok(()) } else { Files::new(Some(data_dir)).save(&State::after_move()) }
}

impl Files {
    pub(super) fn new(data_dir: Option<&Path>) -> Self {
        Self(data_dir.map(|dir| [FILE, FORMER_FILE].map(|name| StateFile::new(dir.join(name), TABLE_BYTES_MAX as u64))))
    }

    /// Reads both files. One that is lost counts as empty. Blocks.
    pub(super) fn load(&self, signer: &Signer) -> State {
        let Some([file, former]) = &self.0 else { return State::default() };
        let stored: Stored = file.read(|bytes| ciborium::from_reader(bytes)).unwrap_or_default().unwrap_or_default();
        let mut state = State { table: Table::default(), settled: stored.settled, moved_at: stored.moved_at };
        state.table.merge(stored.records.iter().filter_map(|bytes| signer.verify(bytes)));

        // The former file stays, for a downgrade. Its entries give the same records at each start, until they expire.
        let nodes: FormerStored =
            former.read(|bytes| serde_json::from_slice(bytes)).unwrap_or_default().unwrap_or_default();
        let recent = nodes.into_iter().filter(|(_, (_, noted_s))| now_s().saturating_sub(*noted_s) < REMEMBERED_S);
        state.table.merge(recent.filter_map(|(peer, (names, noted_s))| {
            let receiver = KnownReceiver { peer: peer.parse().ok()?, names, noted_s };
            // A version below all others, so that any later record replaces this one.
            signer.sign(noted_s, Body::Receiver(receiver))
        }));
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
