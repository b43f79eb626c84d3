//! The file `topics-log`, which keeps a node's recent messages across a graceful restart. It is removed once it is read.
//!
//! Its [body](super::checksummed) has the node's id, the time of the stop, and the log of each epoch. An MQTT server saves
//! the logs with its sessions instead.
//!
//! An *epoch* is one run of a writer's node.

use std::{fs, path::Path, time::Duration};

use banyan_system::logging;
use banyan_topics::{Now, Packer, Topics, Unpacker};

use super::checksummed::ChecksummedFile;

/// The logs of eight epochs with the default size take half of `bytes_max`.
const FILE: ChecksummedFile =
    ChecksummedFile { name: "topics-log", header: b"banyan-topics-log 1\n", bytes_max: 512 << 20 };

/// The body of the file; `None` if there is nothing to save.
pub(super) fn pack(topics: &Topics, now: Now) -> Option<Vec<u8>> {
    let me = topics.me().0;
    if topics.has_broker(me) {
        return None;
    }
    let logs = topics.pack_logs();
    if logs.is_empty() {
        return None;
    }
    let mut body = Packer::default();
    body.bytes(me.key_bytes()).number(now.unix_us);
    for log in logs {
        body.bytes(log);
    }
    Some(body.finish())
}

pub(super) fn save(data_dir: &Path, body: &[u8]) {
    if let Err(error) = FILE.save(data_dir, body) {
        logging::warn!(%error, "recent topic messages were not saved; a listener that has not received them will see a gap");
    }
}

pub(super) fn read(data_dir: &Path) -> Option<Vec<u8>> {
    FILE.read(data_dir).unwrap_or_else(|error| {
        logging::warn!(%error, "the saved topic messages cannot be read; a listener that has not received them will see a gap");
        None
    })
}

/// Gives `topics` the logs in `body`, unless they are older than `age_max`, or those of another node. Removes the file.
pub(super) fn restore(topics: &mut Topics, now: Now, age_max: Duration, data_dir: &Path, body: &[u8]) {
    let file = FILE.file(data_dir);
    if unpack(topics, now, age_max, body).is_none() {
        file.set_aside(&"its messages are malformed");
        return;
    }
    // If the file stays, the next start restores the same logs again.
    let _ = fs::remove_file(file.path());
}

fn unpack(topics: &mut Topics, now: Now, age_max: Duration, body: &[u8]) -> Option<()> {
    let mut body = Unpacker::new(body, Duration::ZERO);
    let is_own = body.bytes()? == topics.me().0.key_bytes();
    let age = Duration::from_micros(now.unix_us.saturating_sub(body.number()?));
    while is_own && age <= age_max && !body.is_empty() {
        topics.unpack_log(now, age, body.bytes()?)?;
    }
    Some(())
}
