//! The file `topics-log`, in which a node's last messages outlive an orderly restart. The start removes it.
//!
//! After its first line the file has the BLAKE3 hash of the rest: the node's id, the time of the stop, and the log of each epoch.
//! An MQTT server saves the logs with its sessions instead.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
    time::Duration,
};

use banyan_topics::{Now, Packer, Topics, Unpacker};

use crate::platform::files::write_private;

const NAME: &str = "topics-log";
const HEADER: &[u8] = b"banyan-topics-log 1\n";
/// No more of the file is read. The logs of eight epochs with the default size take half of it.
const BYTES_MAX: u64 = 512 << 20;

/// The contents of the file; `None` if there is nothing to save.
pub(super) fn pack(topics: &Topics, now: Now) -> Option<Vec<u8>> {
    let me = topics.me().0;
    if topics.has_keeper(me) {
        return None;
    }
    let logs = topics.pack_logs();
    if logs.len() == 1 && topics.stats().written == 0 {
        return None;
    }
    let mut body = Packer::default();
    body.bytes(me.key_bytes()).number(now.unix_us);
    for log in logs {
        body.bytes(log);
    }
    let body = body.finish();
    Some([HEADER, blake3::hash(&body).as_bytes(), &body].concat())
}

pub(super) fn save(data_dir: &Path, contents: &[u8]) {
    let path = data_dir.join(NAME);
    if let Err(error) = write_private(&path, contents) {
        let _ = fs::remove_file(path.with_extension("tmp"));
        tracing::warn!(%error, "the last messages of topics are not saved; a reader that lacks them gets a gap");
    }
}

/// Returns no bytes if there is no such file.
pub(super) fn read(data_dir: &Path) -> Vec<u8> {
    let mut contents = Vec::new();
    match File::open(data_dir.join(NAME)).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut contents)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%error, "the saved messages of topics cannot be read"),
        // A file of that name may be the user's.
        Ok(_) if !contents.starts_with(HEADER) => contents.clear(),
        Ok(_) => {}
    }
    contents
}

/// Gives `topics` the logs in `contents`, unless they are older than `age_max`, or those of another node. Removes the file.
pub(super) fn restore(topics: &mut Topics, now: Now, age_max: Duration, data_dir: &Path, contents: &[u8]) {
    if contents.is_empty() {
        return;
    }
    if unpack(topics, now, age_max, contents).is_none() {
        tracing::warn!("the saved messages of topics are damaged; a reader that lacks them gets a gap");
    }
    // If the file stays, the next start restores the same logs again.
    let _ = fs::remove_file(data_dir.join(NAME));
}

fn unpack(topics: &mut Topics, now: Now, age_max: Duration, contents: &[u8]) -> Option<()> {
    let (hash, body) = contents.strip_prefix(HEADER)?.split_first_chunk::<{ blake3::OUT_LEN }>()?;
    if blake3::hash(body) != *hash {
        return None;
    }
    let mut body = Unpacker::new(body, Duration::ZERO);
    let is_own = body.bytes()? == topics.me().0.key_bytes();
    let age = Duration::from_micros(now.unix_us.saturating_sub(body.number()?));
    while is_own && age <= age_max && !body.is_empty() {
        topics.unpack_log(now, age, body.bytes()?)?;
    }
    Some(())
}
