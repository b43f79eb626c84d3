//! This node's replica of the [transfer records](banyan_library::Table): keeps it on the disk, and in sync with the peers
//! (`exchange`).
//!
//! A record is signed. It declares a standing transfer (one that holds also for nodes that come later) or withdraws one,
//! names the nodes that have missed a transfer, or remembers a receiver.

mod exchange;
mod file;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Instant,
};

use banyan_library::{Body, SignedRecord, Signer, Table};
use banyan_system::{lock, logging, state_file::Loss};
use tokio::sync::watch;

pub use self::file::set_records_aside;
use self::{exchange::Compared, file::Files};
use super::{context::Context, error::LibraryError, exchange::Exchange};

/// The owner of the table of transfer records.
#[derive(Debug)]
pub(crate) struct Records {
    cx: Arc<Context>,
    exchange: Arc<Exchange>,
    signer: Signer,
    files: Files,
    state: watch::Sender<Arc<State>>,
    /// Held from reading `state` until the new state is saved.
    changing: Mutex<()>,
    compared: Mutex<Compared>,
    started: Instant,
}

/// The records at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    pub(crate) table: Table,
    /// The versions of the missed transfers that this node has dealt with. It fetches each only once.
    pub(crate) settled: BTreeSet<u64>,
    /// The time, as a version, at which the node has last moved to another mesh. Received folders keep the records that they
    /// came with, and the earlier ones among those belong to the former mesh.
    pub(crate) moved_at: u64,
}

impl State {
    /// The state of a node that moves to another mesh now.
    fn after_move() -> Self {
        Self { moved_at: Table::default().next_version(banyan_system::now_ms(), 0), ..Self::default() }
    }
}

impl Records {
    /// Loads the records from the data directory. Blocks briefly.
    pub(crate) fn new(cx: Arc<Context>, exchange: Arc<Exchange>, signer: Signer) -> Self {
        let files = Files::new(cx.data_dir.as_deref());
        let state = watch::Sender::new(Arc::new(files.load(&signer)));
        let (changing, compared, started) = (Mutex::default(), Mutex::default(), Instant::now());
        Self { cx, exchange, signer, files, state, changing, compared, started }
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// A channel that tells of each change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    /// The version for this node's next record.
    pub(crate) fn next_version(&self) -> u64 {
        self.state().table.next_version(banyan_system::now_ms(), fastrand::u16(..))
    }

    /// Makes a record, without adding it to the table.
    pub(crate) fn sign(&self, version: u64, body: Body) -> Result<SignedRecord, LibraryError> {
        let too_large = || LibraryError::BadSource("--to lists too many names; use a pattern or a tag".to_owned());
        self.signer.sign(version, body).ok_or_else(too_large)
    }

    /// Makes a record of each of `bodies`, and adds them.
    pub(crate) async fn publish(self: &Arc<Self>, bodies: Vec<Body>) -> Result<(), LibraryError> {
        let version = self.next_version();
        self.change(move |records, state| {
            state.table.merge(bodies.into_iter().filter_map(|body| records.signer.sign(version, body)));
        })
        .await
    }

    /// Adds those of the encoded `records` whose signatures are right.
    pub(crate) async fn merge(self: &Arc<Self>, records: Vec<Vec<u8>>) -> Result<(), LibraryError> {
        self.change(move |owner, state| {
            let held: BTreeSet<&[u8]> = state.table.iter().map(|record| record.bytes()).collect();
            let new = records.iter().filter(|bytes| !held.contains(&bytes[..]));
            let new: Vec<SignedRecord> = new.filter_map(|bytes| owner.signer.verify(bytes)).collect();
            state.table.merge(new);
        })
        .await
    }

    /// Notes that this node has dealt with the missed transfer of this `version`.
    pub(crate) async fn settle(self: &Arc<Self>, version: u64) {
        // A failure is logged.
        let _ = self.change(move |_, state| _ = state.settled.insert(version)).await;
    }

    /// Drops all records, so that only those of the node's next peers count.
    pub(crate) async fn clear(self: &Arc<Self>) {
        // A failure is logged.
        let _ = self.change(|_, state| *state = State::after_move()).await;
        *lock(&self.compared) = Compared::default();
    }

    /// Why the table may lack receivers. It outlasts restarts, until the user removes the damaged file. Blocks briefly.
    pub(crate) fn loss(&self) -> Option<Loss> {
        self.files.loss()
    }

    /// Applies `change` and saves the result. If the disk fails, the change still holds until the node stops.
    async fn change(
        self: &Arc<Self>,
        change: impl FnOnce(&Self, &mut State) + Send + 'static,
    ) -> Result<(), LibraryError> {
        let records = Arc::clone(self);
        let apply = move || {
            let _alone = lock(&records.changing);
            let before = records.state();
            let mut state = State::clone(&before);
            change(&records, &mut state);
            if state.table.digest() == before.table.digest()
                && state.settled == before.settled
                && state.moved_at == before.moved_at
            {
                return Ok(());
            }
            let versions: BTreeSet<u64> = state.table.iter().map(|record| record.version).collect();
            state.settled.retain(|version| versions.contains(version));
            let saved = records.files.save(&state);
            records.state.send_replace(Arc::new(state));
            saved.map_err(|error| {
                logging::warn!(%error, "cannot save the transfer records");
                LibraryError::Io(format!("cannot save the transfer records: {error}"))
            })
        };
        self.cx.blocking(apply).await
    }
}
