//! The file `topics-writers`, in which a node's notes on writers outlive a restart or a crash.
//!
//! Its [body](super::sealed) has the name of the mesh, the time of saving, and the notes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::MeshName;
use banyan_topics::{Now, Packer, Topics, Unpacker};
use tokio::{task::spawn_blocking, time::sleep};

use super::{Hub, sealed::Sealed};

/// The most notes, with the largest sets of levels, take 0.6 MiB.
const FILE: Sealed = Sealed { name: "topics-writers", header: b"banyan-topics-writers 1\n", bytes_max: 1 << 20 };
/// The pause after a save, for each byte of the notes. Those of a large mesh change often.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(10);
/// The pause after a failed save.
const RETRY: Duration = Duration::from_secs(5);

pub(super) fn read(data_dir: &Path) -> Option<Vec<u8>> {
    FILE.read(data_dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "the former writers of topics cannot be read; listeners are not told if one is absent");
        None
    })
}

/// Gives `topics` the notes in `body`, unless they are of another mesh.
pub(super) fn restore(topics: &mut Topics, now: Now, mesh: &MeshName, body: &[u8]) -> Option<()> {
    let mut body = Unpacker::new(body, Duration::ZERO);
    if body.text()? != mesh.as_str() {
        return None;
    }
    let age = Duration::from_micros(now.unix_us.saturating_sub(body.number()?));
    topics.unpack_writers(now, age, body.bytes()?)
}

/// Saves the notes until the node has left: when they change, but at most once in each `interval`.
pub(super) async fn keep_saved(hub: Arc<Hub>, data_dir: PathBuf, mesh: MeshName, interval: Option<Duration>) {
    let mut has_failed = false;
    loop {
        let is_last = hub.stopped.is_cancelled();
        let notes = hub.with(|topics, now| {
            (has_failed || topics.has_unsaved_writers())
                .then(|| (now.unix_us, topics.pack_writers(now, interval.unwrap_or_default())))
        });
        if let Some((unix_us, notes)) = notes {
            let pause = interval.unwrap_or(PAUSE_PER_BYTE * u32::try_from(notes.len()).unwrap_or(u32::MAX));
            let mut body = Packer::default();
            body.bytes(mesh.as_str()).number(unix_us).bytes(notes);
            let (data_dir, body) = (data_dir.clone(), body.finish());
            let Ok(saved) = spawn_blocking(move || FILE.save(&data_dir, &body)).await else { return };
            if let (Err(error), false) = (&saved, has_failed) {
                tracing::warn!(%error, "cannot store the writers of topics; it is tried again");
            }
            has_failed = saved.is_err();
            hub.stopped.run_until_cancelled(sleep(if has_failed { RETRY } else { pause })).await;
        } else {
            hub.stopped.run_until_cancelled(hub.unsaved_writers.notified()).await;
        }
        if is_last {
            return;
        }
    }
}
