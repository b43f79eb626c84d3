//! The file `topics-writers`, which keeps a node's records of writers (its *notes*) across a restart or a crash.
//!
//! Its [body](super::checksummed) has the name of the mesh, the time of saving, the notes, the length of the file `values`
//! at an orderly stop (else 0), and the [names](super::names).
//!
//! A writer's *epoch* is one run of its node.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::MeshName;
use banyan_system::{logging, spawn_blocking};
use banyan_topics::{Now, Packer, Topics, Unpacker};
use tokio::{task::JoinSet, time::sleep};

use super::{Hub, State, checksummed::ChecksummedFile, names::Directory};

/// The maximum number of notes, with the largest sets of levels and tags, take half of `bytes_max`.
pub(super) const FILE: ChecksummedFile =
    ChecksummedFile { name: "topics-writers", header: b"banyan-topics-writers 1\n", bytes_max: 16 << 20 };
/// The pause after a save, for each byte of the file. The notes of a large mesh change often.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(10);
/// The longest time for which a slow disk delays a message that is not a last value.
const NOTE_WAIT: Duration = Duration::from_millis(100);
/// Maximum number of concurrent syncs. A later save does not wait for them, since a message may be waiting for that save.
const SYNCS_MAX: usize = 4;
/// The pause after a failed save.
const RETRY: Duration = Duration::from_secs(5);

/// Gives `topics` the notes in `body`, unless they are of another mesh. Returns the names, and the least length of `values`.
pub(super) fn restore(topics: &mut Topics, now: Now, mesh: &MeshName, body: &[u8]) -> Option<(Directory, u64)> {
    let mut body = Unpacker::new(body, Duration::ZERO);
    if body.text()? != mesh.as_str() {
        return None;
    }
    let age = Duration::from_micros(now.unix_us.saturating_sub(body.number()?));
    topics.unpack_writers(now, age, body.bytes()?)?;
    let values_bytes = body.number()?;
    Some((Directory::unpack(&mut body)?, values_bytes))
}

/// The body of the file.
fn pack(state: &mut State, now: Now, mesh: &MeshName, values_bytes: u64) -> Vec<u8> {
    let mut body = Packer::default();
    body.bytes(mesh.as_str()).number(now.unix_us).bytes(state.topics.pack_writers(now)).number(values_bytes);
    state.names.pack(&mut body);
    body.finish()
}

/// Saves the notes before a start writes any value.
pub(super) fn save_first(state: &mut State, now: Now, mesh: &MeshName, data_dir: &Path) {
    // `keep_saved` repeats a save that has failed, and reports it.
    state.names.is_unsaved = FILE.save(data_dir, &pack(state, now, mesh, 0)).is_err();
}

/// Saves the notes until the node has left: when they change, but those on other nodes at most once in each `interval`.
pub(super) async fn keep_saved(hub: Arc<Hub>, data_dir: PathBuf, mesh: MeshName, interval: Option<Duration>) {
    let mut has_failed = false;
    let mut saved_mark = 0;
    let mut syncs = JoinSet::new();
    loop {
        let is_last = hub.stopped.is_cancelled();
        let values_bytes = if is_last { hub.final_values_bytes().await } else { 0 };
        let news = hub.with_state(|state, now| {
            let is_due = has_failed || values_bytes > 0 || state.has_unsaved_writers();
            is_due.then(|| (pack(state, now, &mesh, values_bytes), state.topics.epoch_mark()))
        });
        if let Some((body, mark)) = news {
            let pause = interval.unwrap_or(PAUSE_PER_BYTE * u32::try_from(body.len()).unwrap_or(u32::MAX));
            let data_dir = data_dir.clone();
            let Ok(replaced) = spawn_blocking(move || FILE.replace(&data_dir, &body)).await else { return };
            // Nobody waits for a disk that fails.
            hub.noted.send_replace(if replaced.is_ok() { mark } else { u64::MAX });
            let saved = replaced.map(|file| syncs.spawn_blocking(move || file.sync_all()));
            if syncs.len() > SYNCS_MAX {
                syncs.join_next().await;
            }
            if let (Err(error), false) = (&saved, has_failed) {
                logging::warn!(%error, "cannot store the list of topic writers; retrying");
            }
            has_failed = saved.is_err();
            match saved {
                Ok(_) => saved_mark = mark,
                Err(error) if is_last && saved_mark < mark => {
                    hub.lost_at_stop.get_or_init(|| {
                        format!("listeners may miss messages without being notified: {}: {error}", FILE.name)
                    });
                }
                Err(_) => {}
            }
            tokio::select! {
                () = hub.stopped.cancelled() => {}
                () = sleep(if has_failed { RETRY } else { pause }) => {}
                () = until_epoch_is_unsaved(&hub), if !has_failed => {}
            }
        } else {
            hub.stopped.run_until_cancelled(hub.unsaved_writers.notified()).await;
        }
        if is_last {
            syncs.join_all().await;
            return;
        }
    }
}

impl Hub {
    /// Waits until the file covers this node's messages up to [`Topics::epoch_mark`], so that their loss by a crash is reported.
    pub(super) async fn noted(&self, mark: u64) {
        if self.data_dir.is_none() || *self.noted.borrow() >= mark {
            return;
        }
        // The timer is a task, because the caller may run outside the runtime.
        let noted = self.noted.clone();
        self.spawn(async move {
            sleep(NOTE_WAIT).await;
            noted.send_modify(|noted| *noted = mark.max(*noted));
        });
        self.stopped.run_until_cancelled(self.noted.subscribe().wait_for(|noted| *noted >= mark)).await;
    }
}

async fn until_epoch_is_unsaved(hub: &Arc<Hub>) {
    while !hub.with(|topics, _| topics.has_unsaved_epoch()) {
        hub.unsaved_epoch.notified().await;
    }
}
