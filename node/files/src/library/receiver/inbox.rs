//! The *inbox*: the folder in which this node's user wants single files that were sent, under their own names.
//!
//! The file stays in the library, so that a repeat costs nothing. The inbox gets a hard link to it, or a copy if it is on
//! another disk or the file has another hard link already. A file there is replaced only if the same sender has sent it,
//! and it has not changed since.

use std::{
    fs::{self, File, Metadata},
    io::{self, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use banyan_library::{
    ReceivedFolder, data_ranges,
    manifest::FileEntry,
    old_name,
    path::{PART_BYTES_MAX, PackagePath},
    piece::{Hash, PIECE_BYTES},
    store::{Access, Store, StoreError},
};
use banyan_system::{
    lock,
    platform::files::{identity, open_plain, private},
};
use serde::{Deserialize, Serialize};

use super::Receiver;
use crate::library::{
    error::LibraryError,
    jobs::Job,
    packages::{ListFile, Opened, Root},
};

/// The file in a library that lists what it has put into an inbox.
const DELIVERIES: ListFile = ListFile { path: ".banyan/delivered", bytes_max: 32 * 1024 * 1024 };
/// Maximum number of deliveries in it. The file of one that is forgotten counts as the user's.
const DELIVERIES_MAX: usize = 4096;
/// The name of a file in the inbox until it is complete.
const UNFINISHED: &str = ".banyan-arriving";
/// An ending of more bytes counts as a part of the name when a number is added.
const ENDING_BYTES_MAX: usize = 16;

/// The inbox. Its lock is held during a delivery.
#[derive(Debug)]
pub(crate) struct Inbox(Mutex<PathBuf>);

/// A file that was put into an inbox.
#[derive(Debug, Serialize, Deserialize)]
struct Delivery {
    /// The name and the version of the transfer. The version names its sender.
    title: (String, String),
    place: PathBuf,
    hash: Hash,
    /// The ctime at which the file last had that hash; 0 if it is unknown.
    #[serde(default)]
    changed_ns: i64,
}

/// The result of a delivery.
pub(crate) struct Delivered {
    pub(crate) place: PathBuf,
    /// The new path of a changed file that was kept as an old copy.
    pub(super) set_aside: Option<PathBuf>,
    /// Whether the inbox lacked the file.
    pub(crate) is_new: bool,
}

impl Delivered {
    /// Adds this to the outcome of `job`. `verb` stands between a changed file and the name of its old copy.
    pub(crate) fn tell(&self, job: &Job, verb: &str) {
        if let Some(name) = self.set_aside.as_deref().and_then(Path::file_name) {
            job.add_remark(format!("what was changed in its inbox {verb} {}", name.display()));
        }
        if let Some(outcome) = &mut job.findings().outcome {
            outcome.path = self.place.display().to_string();
            if self.is_new && !outcome.changes.is_any() {
                outcome.changes.added = 1;
            }
        }
    }
}

/// The file of a transfer in the library.
struct Sent<'a> {
    root: &'a Arc<Root>,
    /// The path in the root's store.
    path: String,
    entry: &'a FileEntry,
    /// The name and the version of the transfer.
    title: (String, String),
}

/// The callbacks of a delivery: one before it changes the inbox, and one to ask whether it is still wanted.
type Hooks<'a> = (&'a dyn Fn() -> Result<(), LibraryError>, &'a dyn Fn() -> bool);

/// The index in the manifest and the path in the store of the file of `received`, if that is one for the inbox: a single
/// file whose sender has named no folder.
fn single_file(received: &ReceivedFolder) -> Option<(usize, String)> {
    if !received.location.inner.is_empty() || !received.receipt.attributes.as_ref().is_some_and(|it| it.single_file) {
        return None;
    }
    (0..received.receipt.manifest.files().len()).find_map(|file| Some((file, received.place_of(file)?)))
}

/// Whether `received` is a file for the inbox, and has a hard link there or wherever the user has moved it. Blocks.
pub(super) fn has_other_names(root: &Root, received: &ReceivedFolder) -> bool {
    single_file(received).is_some_and(|(_, path)| is_shared(&root.path.join(path)))
}

/// Records the new ctime of the file at `top`, which has just been linked into the inbox, so that the next transfer need
/// not read it. Blocks.
pub(super) fn note_link_in_inbox(root: &Root, top: &str) {
    if let Some(received) = root.received(top)
        && has_other_names(root, &received)
        && let Ok(noted) = root.library.note_linked(&received)
    {
        root.set_received(Arc::new(noted), true);
    }
}

fn changed_ns(file: &Path) -> i64 {
    file.symlink_metadata().map_or(0, |found| identity(&found).changed_ns)
}

fn is_shared(file: &Path) -> bool {
    file.symlink_metadata().is_ok_and(|found| found.is_file() && identity(&found).names > 1)
}

impl Receiver {
    /// Puts the received folder at `top` into the inbox, if there is one and the received folder is a single file. A file
    /// that was changed there is kept as an old copy, unless `overwrite` is set. Blocks.
    pub(super) fn deliver(
        &self,
        (root, top): (&Arc<Root>, &str),
        overwrite: bool,
        hooks: Hooks<'_>,
    ) -> Result<Option<Delivered>, LibraryError> {
        let Some(inbox) = &self.inbox else { return Ok(None) };
        let Some(received) = root.received(top) else { return Ok(None) };
        let Some(sent) = Sent::of(root, &received) else { return Ok(None) };
        inbox.deliver(&sent, overwrite, hooks).map(Some)
    }

    /// What [`Receiver::deliver`] would do once `received` is in place. `is_change` says that the library's file would
    /// change. Blocks.
    pub(super) fn forecast_delivery(
        &self,
        (root, received): (&Arc<Root>, &ReceivedFolder),
        is_change: bool,
        overwrite: bool,
    ) -> Result<Option<Delivered>, LibraryError> {
        let (Some(inbox), Some(sent)) = (&self.inbox, Sent::of(root, received)) else { return Ok(None) };
        let inbox = lock(&inbox.0);
        let (_, earlier) = sent.deliveries_in(&inbox)?;
        if let Some(earlier) = &earlier
            && !is_change
            && sent.is_at(earlier)
        {
            return Ok(Some(Delivered { place: earlier.place.clone(), set_aside: None, is_new: false }));
        }
        Ok(Some(sent.place_in(&inbox, earlier, overwrite)))
    }

    /// The place in the inbox of the received folder at `top`. Delivers it if a restart came between its commit and that. Blocks.
    pub(super) fn make_up_delivery(
        &self,
        (root, top): (&Arc<Root>, &str),
        keep_going: &dyn Fn() -> bool,
    ) -> Result<Option<PathBuf>, LibraryError> {
        let (Some(_), Some(received)) = (&self.inbox, root.received(top)) else { return Ok(None) };
        let Some(sent) = Sent::of(root, &received) else { return Ok(None) };
        let done = deliveries(root)?.into_iter().find(|it| it.title == sent.title && it.hash == sent.entry.root);
        match done.filter(|it| it.place.symlink_metadata().is_ok()) {
            Some(Delivery { place, .. }) => Ok(Some(place)),
            None if root.library.audit_received(&received)?.is_intact() => {
                Ok(self.deliver((root, top), false, (&|| Ok(()), keep_going))?.map(|delivered| delivered.place))
            }
            None => Err(LibraryError::Damaged(format!("{top} is no longer what was sent"))),
        }
    }
}

/// Blocks.
fn deliveries(root: &Root) -> Result<Vec<Delivery>, LibraryError> {
    DELIVERIES.load(&root.library, &root.path)
}

impl Inbox {
    pub(crate) const fn new(folder: PathBuf) -> Self {
        Self(Mutex::new(folder))
    }

    /// Puts the file into the inbox, unless it is there already. Blocks.
    fn deliver(
        &self,
        sent: &Sent<'_>,
        overwrite: bool,
        (before_change, keep_going): Hooks<'_>,
    ) -> Result<Delivered, LibraryError> {
        let inbox = lock(&self.0);
        let (mut deliveries, earlier) = sent.deliveries_in(&inbox)?;
        let delivered = match earlier {
            Some(earlier) if sent.is_at(&earlier) => {
                let is_recorded = earlier.changed_ns == changed_ns(&earlier.place);
                let delivered = Delivered { place: earlier.place, set_aside: None, is_new: false };
                if is_recorded {
                    return Ok(delivered);
                }
                delivered
            }
            earlier => {
                before_change()?;
                match sent.put_into(&inbox, earlier, overwrite, keep_going) {
                    Ok(delivered) => delivered,
                    Err(error) if keep_going() => return Err(sent.fault(&inbox, error)),
                    Err(_) => return Err(LibraryError::Cancelled),
                }
            }
        };
        deliveries.push(Delivery {
            title: sent.title.clone(),
            place: delivered.place.clone(),
            hash: sent.entry.root,
            changed_ns: changed_ns(&delivered.place),
        });
        let mut bytes = Vec::new();
        ciborium::into_writer(&deliveries[deliveries.len().saturating_sub(DELIVERIES_MAX)..], &mut bytes)
            .map_err(|_| LibraryError::BadRoot(format!("{}: its path is not UTF-8", inbox.display())))?;
        DELIVERIES.replace(&sent.root.library, &bytes)?;
        Ok(delivered)
    }
}

impl<'a> Sent<'a> {
    /// The file of `received`, if that is one for the inbox.
    fn of(root: &'a Arc<Root>, received: &'a ReceivedFolder) -> Option<Self> {
        let (file, path) = single_file(received)?;
        let title = received.receipt.title.clone()?;
        Some(Self { root, path, entry: &received.receipt.manifest.files()[file], title: (title.name, title.version) })
    }

    fn place(&self) -> PathBuf {
        self.root.path.join(&self.path)
    }

    fn fault(&self, inbox: &Path, error: io::Error) -> LibraryError {
        StoreError::from_io(&inbox.join(&self.title.0).display().to_string(), error).into()
    }

    /// The deliveries that are still in `inbox`: those of other transfers, and the earlier one of this.
    fn deliveries_in(&self, inbox: &Path) -> Result<(Vec<Delivery>, Option<Delivery>), LibraryError> {
        if !is_file_name(&self.title.0) {
            return Err(LibraryError::BadPackage(format!("its inbox cannot hold the name {}", self.title.0)));
        }
        let mut all = deliveries(self.root)?;
        all.retain(|it| it.place.parent() == Some(inbox) && it.place.symlink_metadata().is_ok());
        let earlier = all.iter().position(|it| it.title == self.title).map(|at| all.remove(at));
        Ok((all, earlier))
    }

    /// Whether the `earlier` delivery is this file. It is read only if something has touched it since.
    fn is_at(&self, earlier: &Delivery) -> bool {
        earlier.hash == self.entry.root
            && self.is_like(&earlier.place)
            && (earlier.changed_ns == changed_ns(&earlier.place) || has_content(&earlier.place, &earlier.hash))
    }

    /// Chooses the file's place in `inbox`, and that of an old copy of the `earlier` delivery.
    fn place_in(&self, inbox: &Path, earlier: Option<Delivery>, overwrite: bool) -> Delivered {
        let Some(Delivery { place, hash, .. }) = earlier else {
            let place = free_place(inbox, |number| numbered(&self.title.0, number));
            return Delivered { place, set_aside: None, is_new: true };
        };
        if (overwrite && !place.is_dir()) || has_content(&place, &hash) {
            return Delivered { place, set_aside: None, is_new: true };
        }
        let taken = place.file_name().unwrap_or_default().to_string_lossy();
        let aside = free_place(inbox, |number| old_name(&taken, number));
        Delivered { place, set_aside: Some(aside), is_new: true }
    }

    /// Puts the file into `inbox`, in place of the `earlier` delivery.
    fn put_into(
        &self,
        inbox: &Path,
        earlier: Option<Delivery>,
        overwrite: bool,
        keep_going: &dyn Fn() -> bool,
    ) -> io::Result<Delivered> {
        let unfinished = inbox.join(UNFINISHED);
        let put = self.put_at(&unfinished, keep_going).and_then(|()| {
            let delivered = self.place_in(inbox, earlier, overwrite);
            if let Some(aside) = &delivered.set_aside {
                fs::rename(&delivered.place, aside)?;
            }
            fs::rename(&unfinished, &delivered.place)?;
            Ok(delivered)
        });
        // The temporary file remains after a failure, and after a rename onto another hard link to the same file.
        let _ = fs::remove_file(&unfinished);
        // Not every system can sync a folder. A repeat restores a name that was lost.
        let _ = File::open(inbox).and_then(|folder| folder.sync_all());
        put
    }

    /// Whether the file at `other` has this one's size, date and mode.
    fn is_like(&self, other: &Path) -> bool {
        let outline = |found: Metadata| (found.is_file(), found.len(), found.modified().ok(), found.permissions());
        let [own, other] = [&self.place(), other].map(|place| place.symlink_metadata().ok().map(outline));
        own.is_some() && own == other
    }

    /// Makes `to` a hard link to the file, or else a durable copy with its holes, date and mode.
    fn put_at(&self, to: &Path, keep_going: &dyn Fn() -> bool) -> io::Result<()> {
        // A crash may have left it.
        let _ = fs::remove_file(to);
        // The store follows no link on the way to the file.
        let opened = self.root.library.store().open(&self.path, Access::Read)?;
        // A write in the inbox must not change a file that the user has moved out of it.
        if !is_shared(&self.place()) && fs::hard_link(self.place(), to).is_ok() {
            return Ok(());
        }
        let (from, mut copy) = (Opened::Stored(Arc::clone(self.root), opened), private().create_new(true).open(to)?);
        let mut buffer = vec![0; PIECE_BYTES as usize];
        for offset in (0..self.entry.size).step_by(buffer.len()) {
            let piece = &mut buffer[..(self.entry.size - offset).min(PIECE_BYTES.into()) as usize];
            from.read(offset, piece).filter(|()| keep_going()).ok_or(io::ErrorKind::UnexpectedEof)?;
            for range in data_ranges(piece) {
                copy.seek(SeekFrom::Start(offset + range.start as u64))?;
                copy.write_all(&piece[range])?;
            }
        }
        copy.set_len(self.entry.size)?;
        let original = self.place().symlink_metadata()?;
        // Disks of Windows have no modes.
        let _ = copy.set_permissions(original.permissions());
        copy.set_modified(original.modified()?)?;
        copy.sync_all()
    }
}

/// Whether `name` is that of a file in a folder, and nothing else, on this system.
fn is_file_name(name: &str) -> bool {
    let suits_windows = PackagePath::new(name).is_ok_and(|path| !path.is_foreign_to_windows());
    Path::new(name).file_name() == Some(name.as_ref())
        && !name.eq_ignore_ascii_case(UNFINISHED)
        && (cfg!(unix) || suits_windows)
}

/// Whether a plain file with the content `hash` is at `place`.
fn has_content(place: &Path, hash: &Hash) -> bool {
    let mut hasher = blake3::Hasher::new();
    place.symlink_metadata().is_ok_and(|found| found.is_file())
        && open_plain(place).and_then(|file| hasher.update_reader(file).map(drop)).is_ok()
        && hasher.finalize() == *hash
}

/// The first place in `inbox` at which nothing is, among the names for the numbers from 1.
fn free_place(inbox: &Path, name: impl Fn(u64) -> String) -> PathBuf {
    let mut places = (1..).map(|number| inbox.join(name(number)));
    places.find(|place| place.symlink_metadata().is_err()).expect("there is always another one")
}

/// `name` for 1, and otherwise with the `number` before its ending: `notes (2).pdf`.
fn numbered(name: &str, number: u64) -> String {
    let dot = name.rfind('.').filter(|at| *at > 0 && name.len() - at <= ENDING_BYTES_MAX);
    let (stem, ending) = name.split_at(dot.unwrap_or(name.len()));
    if number == 1 { name.to_owned() } else { fitted(stem, &format!(" ({number}){ending}")) }
}

/// `ending` after as much of `stem` as a name has room for.
fn fitted(stem: &str, ending: &str) -> String {
    let end = stem.floor_char_boundary(PART_BYTES_MAX.saturating_sub(ending.len()));
    format!("{}{ending}", &stem[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_in_the_inbox_and_keep_their_endings() {
        assert!(["", ".", "..", "../a", "a/b", "/a", "a/", "a/.", UNFINISHED].iter().all(|name| !is_file_name(name)));
        assert!(is_file_name("notes.pdf"));
        assert_eq!(
            ["notes.pdf", ".profile", "a"].map(|name| numbered(name, 2)),
            ["notes (2).pdf", ".profile (2)", "a (2)"]
        );
        let long = numbered(&("é".repeat(125) + ".txt"), 10);
        assert!(long.len() <= PART_BYTES_MAX && long.ends_with("é (10).txt"), "{long}");
    }
}
