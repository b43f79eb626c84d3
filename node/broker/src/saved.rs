//! The file of lasting sessions in the data directory. It exists only between an orderly stop and the next start: sessions that
//! were restored from an old file after a crash would deliver their messages again.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use banyan_runtime::topics::Hub;
use banyan_system::{logging, platform::files::write_private};
use tokio::task::spawn_blocking;

use super::port::Port;

/// No more of the file is read than this many bytes; a longer one counts as damaged.
const FILE_BYTES_MAX: u64 = 4 << 30;

pub(super) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("sessions")
}

/// Restores the sessions in `file`, if it exists. A file that cannot be read to its end is kept under another name.
pub(super) async fn restore(port: &Port, file: &Path) {
    let (from, aside) = (file.to_owned(), file.with_extension("damaged"));
    let taken = file.with_extension("taken");
    let to = taken.clone();
    let take = spawn_blocking(move || {
        fs::rename(&from, &to)?;
        // Not all systems can sync a folder.
        let _ = from.parent().map(|folder| File::open(folder).and_then(|folder| folder.sync_all()));
        let mut bytes = Vec::new();
        File::open(&to)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
    });
    let restored = take.await.map_err(io::Error::other).flatten().and_then(|bytes| {
        port.with(|server, topics, now| server.restore(topics, now, &bytes)).map_err(io::Error::other)
    });
    match restored {
        Ok(()) => drop(tokio::fs::remove_file(taken).await),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            let _ = tokio::fs::rename(taken, &aside).await;
            logging::warn!(%error, copy = %aside.display(), "MQTT: saved sessions cannot be read, and are lost");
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
            return logging::warn!("MQTT: {count} lasting sessions end, because there is no data directory for them");
        }
    };
    let write = spawn_blocking(move || {
        write_private(&file, &sessions).map_err(|error| {
            let _ = fs::remove_file(file.with_extension("tmp"));
            format!("{count} lasting MQTT sessions and their queues are lost: {}: {error}", file.display())
        })
    });
    match write.await.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(()) if count == 0 => {}
        Err(error) if count == 0 => logging::warn!("MQTT: the log is not saved; {error}"),
        Ok(()) => logging::info!("MQTT: {count} lasting sessions are saved"),
        Err(error) => {
            logging::warn!("{error}");
            hub.lost_at_stop.get_or_init(|| error);
        }
    }
}
