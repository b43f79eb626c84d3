//! The file of persistent sessions in the data directory. It exists only between a graceful stop and the next start: sessions
//! that were restored from an old file after a crash would deliver their messages again.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use banyan_runtime::topics::Hub;
use banyan_system::{logging, spawn_blocking, state_file::StateFile};

use super::port::Port;

/// Maximum size of the file, in bytes.
const FILE_BYTES_MAX: u64 = 4 << 30;

pub(super) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("sessions")
}

/// Restores the sessions in `file`, if it exists. A file that cannot be read to its end is set aside, even a merely
/// unreadable one: a later start must not restore it.
pub(super) async fn restore(port: &Port, file: &Path) {
    let from = file.to_owned();
    let taken = file.with_extension("taken");
    let to = taken.clone();
    let take = spawn_blocking(move || {
        fs::rename(&from, &to)?;
        // Not all systems can sync a folder.
        let _ = from.parent().map(|folder| File::open(folder).and_then(|folder| folder.sync_all()));
        match StateFile::new(to, FILE_BYTES_MAX).read_in_place()? {
            Some(bytes) if !bytes.is_empty() => Ok(bytes),
            _ => Err(io::Error::other("it is empty")),
        }
    });
    let restored = take.await.map_err(io::Error::other).flatten().and_then(|bytes| {
        port.with(|server, topics, now| server.restore(topics, now, &bytes)).map_err(io::Error::other)
    });
    match restored {
        Ok(()) => drop(tokio::fs::remove_file(taken).await),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            logging::warn!(%error, "MQTT: saved sessions cannot be read, and are lost");
            let file = StateFile::new(file.to_owned(), FILE_BYTES_MAX);
            // A panic shows in the log.
            let _ = spawn_blocking(move || file.set_aside_from(&taken, &error)).await;
        }
    }
}

/// Writes `count` packed sessions, and the log that is packed with them, to `file`.
pub(super) async fn save(hub: &Hub, file: Option<PathBuf>, sessions: Vec<u8>, count: usize) {
    let file = match file {
        _ if sessions.is_empty() => return,
        Some(file) => file,
        None if count == 0 => return,
        None => {
            return logging::warn!(
                "MQTT: {count} persistent sessions are dropped, because there is no data directory for them"
            );
        }
    };
    let write = spawn_blocking(move || {
        StateFile::new(file.clone(), FILE_BYTES_MAX).write(&sessions).map_err(|error| {
            format!("{count} persistent MQTT sessions and their queues are lost: {}: {error}", file.display())
        })
    });
    match write.await.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(()) if count == 0 => {}
        Err(error) if count == 0 => logging::warn!("MQTT: the log is not saved; {error}"),
        Ok(()) => logging::info!("MQTT: {count} persistent sessions are saved"),
        Err(error) => {
            logging::warn!("{error}");
            hub.lost_at_stop.get_or_init(|| error);
        }
    }
}
