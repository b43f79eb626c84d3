//! Transfers that no command waits for are *saved* in the data directory, and resume after a restart of the node.
//!
//! Each has two files, named by a hash of its name: the order (the command's request), and the nodes that have it by now.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::Availability;
use banyan_system::{lock, logging, platform::files::make_private_dir, state_file::StateFile};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::sleep;

use super::{Order, POLL_INTERVAL, Reading, Sender, Transfer};
use crate::library::{error::LibraryError, jobs::TRANSFERS_MAX, packages::now_s};

const FOLDER: &str = "sendings";
/// The ending of the file with the nodes that have a transfer.
const DONE: &str = "done";
/// Size limit of either file; enough for the largest order.
const FILE_BYTES_MAX: u64 = Order::BYTES_MAX + 1024 * 1024;
/// A transfer without `keep_offering` does not resume if it is older than this. Receivers keep its pieces as long.
const AGE_MAX: Duration = Duration::from_hours(24);
/// After a restart, the nodes that were online get this long to reappear.
const RETURN_TIME: Duration = Duration::from_secs(60);

/// The content of a transfer's first file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedOrder {
    pub(crate) order: Order,
    /// The Unix time in seconds from which the order's times count.
    pub(super) begun_s: u64,
    /// The targets that were online.
    pub(super) awaited: Vec<PeerId>,
}

/// The files of one transfer.
#[derive(Debug)]
pub(crate) struct Saved {
    file: PathBuf,
    /// The nodes in the second file.
    done: Mutex<BTreeSet<PeerId>>,
}

impl SavedOrder {
    /// The order with the time that remains of its limits at the Unix time `now_s`. `None` if one of them has expired.
    fn remainder(self, now_s: u64) -> Option<Order> {
        let age = Duration::from_secs(now_s.saturating_sub(self.begun_s));
        let left = |time: Option<Duration>| time.map_or(Some(None), |time| time.checked_sub(age).map(Some));
        let (timeout, keep_offering) = (left(self.order.timeout)?, left(self.order.keep_offering)?);
        (keep_offering.is_some() || age <= AGE_MAX).then_some(Order { timeout, keep_offering, ..self.order })
    }
}

fn state_file(file: &Path) -> StateFile {
    StateFile::new(file.to_owned(), FILE_BYTES_MAX)
}

fn read<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, LibraryError> {
    state_file(file).read(|bytes| ciborium::from_reader(bytes)).map_err(|loss| LibraryError::Io(loss.to_string()))
}

fn write(file: &Path, record: &impl Serialize) -> io::Result<()> {
    let mut bytes = Vec::new();
    ciborium::into_writer(record, &mut bytes).map_err(io::Error::other)?;
    state_file(file).write(&bytes)
}

impl Saved {
    /// The files for a transfer called `name`, which need not exist.
    pub(crate) fn new(data_dir: &Path, name: &str) -> Self {
        Self { file: data_dir.join(FOLDER).join(&*blake3::hash(name.as_bytes()).to_hex()), done: Mutex::default() }
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// Saves `order` in place of an earlier one. Blocks.
    pub(crate) fn write(&self, order: &SavedOrder) -> io::Result<()> {
        self.file.parent().map_or(Ok(()), make_private_dir)?;
        self.remove();
        write(&self.file, order)
    }

    fn is_unreadable(&self) -> bool {
        state_file(&self.file).is_unreadable() || state_file(&self.file.with_extension(DONE)).is_unreadable()
    }

    /// Blocks.
    pub(crate) fn remove(&self) {
        for file in [self.file.clone(), self.file.with_extension(DONE)] {
            if let Some(error) = fs::remove_file(&file).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                logging::warn!(file = %file.display(), %error, "cannot delete the record of a transfer");
            }
        }
    }
}

impl Transfer {
    /// The nodes that are saved as having the transfer. They are not asked again, which would undo their users' changes.
    pub(crate) fn done(&self) -> BTreeSet<PeerId> {
        self.saved.as_ref().map(|saved| lock(&saved.done).clone()).unwrap_or_default()
    }
}

impl Sender {
    /// Saves which nodes have `transfer`, if it is a saved one and they have changed.
    pub(super) async fn save_done(&self, transfer: &Transfer, done: BTreeSet<PeerId>) {
        let Some(saved) = transfer.saved.as_ref().filter(|saved| *lock(&saved.done) != done) else { return };
        lock(&saved.done).clone_from(&done);
        let file = saved.file.with_extension(DONE);
        if let Ok(Err(error)) = self.cx.spawn_blocking(move || write(&file, &done)).await {
            logging::warn!(%error, "cannot record the progress of a transfer");
        }
    }

    /// Removes the files of a transfer that has ended.
    pub(super) async fn forget(&self, saved: Option<Arc<Saved>>) {
        if let Some(saved) = saved {
            // A panic shows in the log.
            let _ = self.cx.spawn_blocking(move || saved.remove()).await;
        }
    }

    /// Resumes the saved transfers. Blocks briefly.
    pub(crate) fn resume_transfers(self: &Arc<Self>) {
        let entries = self.cx.data_dir.iter().filter_map(|dir| fs::read_dir(dir.join(FOLDER)).ok()).flatten();
        let files = entries.flatten().map(|entry| entry.path()).filter(|file| file.extension().is_none());
        for file in files.take(TRANSFERS_MAX) {
            lock(&self.transfers).resumable.insert(file.clone());
            let sender = Arc::clone(self);
            self.cx.spawn(async move {
                let saved = Arc::new(Saved { file, done: Mutex::default() });
                let resumed = sender.cx.stop.run_until_cancelled(sender.resume_transfer(Arc::clone(&saved))).await;
                if let Some(Err(error)) = resumed.filter(|_| !sender.cx.stop.is_cancelled()) {
                    logging::warn!(%error, "cannot resume a transfer");
                    if saved.is_unreadable() {
                        // It waits for the next start, unless a newer transfer replaces it.
                        return;
                    }
                    // A newer transfer of that name may have taken over the files.
                    let is_ours = lock(&sender.transfers).resumable.remove(&saved.file);
                    sender.forget(is_ours.then_some(saved)).await;
                }
            });
        }
    }

    async fn resume_transfer(self: &Arc<Self>, saved: Arc<Saved>) -> Result<(), LibraryError> {
        let loading = Arc::clone(&saved);
        let load = move || {
            // Without the second file the transfer does not go on: it would undo changes at the nodes that have it.
            *lock(&loading.done) = read(&loading.file.with_extension(DONE))?.unwrap_or_default();
            read(&loading.file)?.ok_or_else(|| LibraryError::NotFound(format!("{} is gone", loading.file.display())))
        };
        let mut order: SavedOrder = self.cx.blocking(load).await?;
        self.cx.activate();
        let until = Instant::now() + RETURN_TIME;
        order.awaited.retain(|peer| !lock(&saved.done).contains(peer) && order.order.keep_offering.is_none());
        while !order.awaited.is_empty() && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
            let known = self.known_nodes().await?;
            order.awaited.retain(|peer| known.get(peer).is_none_or(|(_, it)| *it != Availability::Able));
        }
        let late = LibraryError::TimedOut(format!("the time for {} is up", order.order.listing.name));
        // Some saved orders have only the seconds: see `legacy`.
        order.order.options.begun_ms.get_or_insert((order.begun_s as i64).saturating_mul(1000));
        let mut order = order.remainder(now_s()).ok_or(late)?;
        let relist = move || {
            // Only a transfer that is kept on offer is listed again. Any other sends what the user has seen listed.
            if order.keep_offering.is_some() {
                match order.listing.again(&order.options.excludes) {
                    Ok(listing) => order.listing = listing,
                    // Its disk may be mounted later. That is a problem only once a node needs the transfer.
                    Err(error) => {
                        logging::info!(%error, "an offer waits for its source");
                        return Ok((order, Reading::Missing));
                    }
                }
            }
            Ok((order, Reading::Listed(None)))
        };
        let (order, reading) = self.cx.blocking(relist).await?;
        let transfer = Arc::new(self.prepare(order, reading, Some(saved)).await?);
        let job = self.begin_transfer(&transfer, true).await?;
        logging::info!(job = job.id, name = job.name, "resuming a transfer");
        self.launch(job, transfer);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::library::{Links, Listing};

    #[test]
    fn times_go_on_while_the_node_is_off() {
        let dir = tempfile::tempdir().expect("a folder");
        let listing =
            Listing::of(dir.path().to_owned(), "work".to_owned(), (Links::Kept, &Default::default())).expect("lists");
        let left = |timeout: Option<u64>, offered: Option<u64>, age_s: u64| {
            let [timeout, keep_offering] = [timeout, offered].map(|time| time.map(Duration::from_secs));
            let (listing, to) = (listing.clone(), Vec::new());
            let order = Order {
                listing,
                to,
                timeout,
                keep_offering,
                rate: None,
                detach: true,
                can_copy_links: false,
                removal: Default::default(),
                serial: 0,
                options: Default::default(),
                dry_run: false,
                expect: None,
                standing: false,
                declaration: None,
            };
            let order = SavedOrder { order, begun_s: 7, awaited: Vec::new() }.remainder(7 + age_s)?;
            Some([order.timeout, order.keep_offering].map(|time| time.map(|time| time.as_secs())))
        };
        let old = AGE_MAX.as_secs() + 1;
        assert_eq!(left(Some(30), Some(20), 5), Some([Some(25), Some(15)]));
        assert_eq!(left(None, Some(old + 1), old), Some([None, Some(1)]));
        assert_eq!([left(Some(4), None, 5), left(None, Some(4), 5), left(None, None, old)], [None; 3]);
    }
}
