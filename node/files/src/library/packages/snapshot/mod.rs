//! A *snapshot*: the hashed source of a transfer. It is served as a package whose files are read from their original paths.
//!
//! Two generated files complete that package. The *version file* names the transfer and its sender. The *link list* has the
//! links, and the names that a manifest cannot hold.

mod file_table;
mod generated;
mod hash_cache;
mod hashing;
mod listing;
mod outward;
mod read_ahead;
mod relisting;
mod walk;

use std::{
    collections::BTreeMap,
    fs::File,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};

use banyan_library::{
    INLINE_LINK_LIST_BYTES_MAX, LINK_LIST_BYTES_MAX, LINKS_DIR, Sender, Terms, TransferName, TransferOptions,
    attributes::Attributes,
    manifest::{FileEntry, MODE_FILE, MODE_PROGRAM, Manifest, check_size},
    path::PackagePath,
    version_file::Title,
};
use banyan_system::lock;
use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep_until,
};

use self::{
    file_table::ListedFile,
    generated::Generated,
    hashing::{Hashed, KeepGoing},
    walk::SPECIAL,
};
pub(crate) use self::{hashing::SentHashes, outward::hop_on_disk};
pub use self::{
    listing::{Listing, Unread},
    walk::Links,
};
use super::Opened;
use crate::library::error::LibraryError;

/// A request to the `send` command to read part of a file that the node cannot open.
#[derive(Debug)]
pub struct ReadRequest {
    /// The file's index in the listing.
    pub file: usize,
    /// Where to begin in the file.
    pub offset: u64,
    /// How many bytes to read.
    pub bytes: usize,
    /// The reply channel.
    pub answer: oneshot::Sender<Result<Vec<u8>, Unread>>,
}

/// The files of a listing. Those that the node cannot open are read by the command.
#[derive(Debug, Clone)]
pub(crate) struct Files {
    pub(crate) listing: Listing,
    /// The channel to the `send` command. `None` if that has detached.
    pub(crate) command: Option<mpsc::Sender<ReadRequest>>,
    /// The files that could not be read during an earlier attempt, by index.
    pub(crate) left_out: BTreeMap<usize, Unread>,
}

/// Why a file was not read.
#[derive(Debug, Clone)]
pub(crate) enum ReadFault {
    /// The other files can be sent without this one.
    OfFile(Unread),
    OfTransfer(LibraryError),
}

/// The settings with which a snapshot is sent.
#[derive(Debug, Clone)]
pub(crate) struct SendSettings {
    pub(crate) sender: Sender,
    pub(crate) is_dry_run: bool,
    /// Whether the snapshot is listed for all nodes.
    pub(crate) is_for_all: bool,
    /// The limit of what leaves this node, in bytes a second.
    pub(crate) rate: Option<u64>,
    pub(crate) terms: Terms,
    pub(crate) options: TransferOptions,
}

/// Something that this node is sending.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) transfer_name: TransferName,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) attributes: Attributes,
    pub(crate) terms: Terms,
    pub(crate) options: TransferOptions,
    /// The paths from the source that are not sent, each with the reason.
    pub(crate) skipped: Vec<(String, String)>,
    /// Whether it is only a [placeholder](Self::placeholder) for a source that is missing.
    pub(crate) is_placeholder: bool,
    pub(crate) settings: SendSettings,
    /// The paths and contents of the generated files, which are on no disk: the version file and the link list.
    made: Vec<(&'static str, Bytes)>,
    files: Files,
    /// For each file of the manifest, its index in the listing. `None` for those in `made`, and for empty folders.
    listed: Vec<Option<u32>>,
    /// The first failure to read a file, with its index in the listing. It ends the push of this snapshot.
    fault: OnceLock<(usize, ReadFault)>,
    /// The limit in bytes a second, and the time until which it is used up.
    pace: Option<(u64, Mutex<Instant>)>,
}

impl Files {
    pub(crate) const fn new(listing: Listing, command: Option<mpsc::Sender<ReadRequest>>) -> Self {
        Self { listing, command, left_out: BTreeMap::new() }
    }

    /// Opens the file with the index `file`. `None` if the command has to read it.
    pub(crate) fn open(&self, file: usize) -> Result<Option<File>, ReadFault> {
        match self.listing.open(file) {
            Ok(opened) => Ok(Some(opened)),
            // A service may not see the file, or see another one at its path. The command can tell.
            Err(_) if self.command.is_some() => Ok(None),
            Err(Unread::Changed) if self.listing.source.is_dir() => Err(self.fault(file, Unread::Changed)),
            Err(Unread::Changed) => Err(self.out_of_reach(file, "it has changed, or is hidden from the node")),
            Err(Unread::Failed(reason)) => Err(self.out_of_reach(file, &reason)),
        }
    }

    fn fault(&self, file: usize, unread: Unread) -> ReadFault {
        if self.listing.is_single_file() {
            ReadFault::OfTransfer(self.error(file, unread))
        } else {
            ReadFault::OfFile(unread)
        }
    }

    fn error(&self, file: usize, unread: Unread) -> LibraryError {
        let path = self.listing.path_of(file).display().to_string();
        match unread {
            Unread::Changed => LibraryError::Changed(format!("{path} has changed while it was being sent")),
            Unread::Failed(reason) => LibraryError::BadSource(format!("{path}: {reason}")),
        }
    }

    fn out_of_reach(&self, file: usize, reason: &str) -> ReadFault {
        ReadFault::OfTransfer(LibraryError::BadSource(format!(
            "the node cannot read {}: {reason}; a node that runs as a service or as another user needs the command to stay and read for it",
            self.listing.path_of(file).display()
        )))
    }

    /// Fills `buffer` from `offset` of a file. Blocks.
    pub(crate) fn read(
        &self,
        (file, opened): (usize, Option<&File>),
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<(), ReadFault> {
        let read = match opened {
            Some(opened) => self.listing.read((file, opened), offset, buffer),
            None => {
                let (answer, answered) = oneshot::channel();
                let request = ReadRequest { file, offset, bytes: buffer.len(), answer };
                let asked = self.command.as_ref().and_then(|command| command.blocking_send(request).ok());
                match asked.and_then(|()| answered.blocking_recv().ok()) {
                    Some(Ok(bytes)) if bytes.len() == buffer.len() => {
                        buffer.copy_from_slice(&bytes);
                        Ok(())
                    }
                    Some(Err(unread)) => Err(unread),
                    _ => return Err(self.out_of_reach(file, "it has changed, or the command that read it has ended")),
                }
            }
        };
        read.map_err(|unread| self.fault(file, unread))
    }
}

impl Snapshot {
    /// Hashes `files`, and makes a package of those that can be read. The same content from the same sender has the
    /// same id. Blocks.
    pub(crate) fn pack(
        files: Files,
        settings: SendSettings,
        hashes: &SentHashes,
        keep_going: KeepGoing<'_>,
    ) -> Result<Self, LibraryError> {
        let listing = &files.listing;
        let mut transfer_name = TransferName {
            name: listing.name.clone(),
            sender: settings.sender.clone(),
            is_dry_run: settings.is_dry_run,
        };
        let version_file = transfer_name.version_file();
        // Receivers read the name from the version file, which cannot hold every one. The options have the exact name.
        let title = Title::new(&listing.name, &transfer_name.sender.version())
            .and_then(|_| Title::read(version_file.as_bytes(), ""));
        transfer_name.name = title.map_err(unfit)?.name;
        let mut generated = Generated::new(listing, &version_file, &files.left_out);
        let sent = listing.files.iter().enumerate().filter(|(index, _)| !files.left_out.contains_key(index));
        let sizes = sent.map(|(_, file)| (file.in_package, file.stamp.size));
        check_size(sizes.chain(generated.entries.iter().map(|file| (file.path.as_str(), file.size)))).map_err(unfit)?;
        if generated.link_list.len() > LINK_LIST_BYTES_MAX {
            return Err(unfit(format!("the list of its links takes more than {} MiB", LINK_LIST_BYTES_MAX >> 20)));
        }
        let hashed = hashes.of(&files, keep_going)?;
        if hashed.unread.len() > files.left_out.len() {
            generated = Generated::new(listing, &version_file, &hashed.unread);
        }
        let Generated { entries, made, link_list, skipped } = generated;
        let (manifest, listed) = manifest(listing, hashed, entries)?;
        let has_links = !link_list.is_empty();
        let options = TransferOptions {
            name: listing.name.clone(),
            skipped: skipped.iter().map(|(path, _)| path.clone()).collect(),
            special: skipped.iter().filter(|(_, why)| why == SPECIAL).map(|(path, _)| path.clone()).collect(),
            outward_links: listing.outward_paths(),
            companions: listing.companions.clone(),
            link_list: if transfer_name.is_dry_run || link_list.len() <= INLINE_LINK_LIST_BYTES_MAX {
                link_list.into()
            } else {
                Vec::new()
            },
            ..settings.options.clone()
        };
        Ok(Self {
            transfer_name,
            attributes: attributes(listing, &manifest, &listed, (&settings, has_links)),
            manifest: Arc::new(manifest),
            terms: settings.terms,
            options,
            skipped,
            is_placeholder: false,
            pace: settings.rate.map(|rate| (rate.max(1), Mutex::new(Instant::now()))),
            settings,
            made,
            files,
            listed,
            fault: OnceLock::new(),
        })
    }

    /// A snapshot that keeps a transfer on offer until its source can be listed again. It has no file, and is in no catalog.
    pub(crate) fn placeholder(listing: Listing, settings: SendSettings) -> Result<Self, LibraryError> {
        let unlisted = SendSettings { is_for_all: false, ..settings.clone() };
        let empty = Self::pack(Files::new(listing.emptied(), None), unlisted, &SentHashes::default(), &|| true)?;
        Ok(Self { is_placeholder: true, settings, files: Files::new(listing, None), ..empty })
    }

    /// Whether a file has failed since it was hashed, and the others can be sent without it.
    pub(crate) fn can_go_on(&self) -> bool {
        matches!(self.fault.get(), Some((_, ReadFault::OfFile(_))))
    }

    /// Whether a file was found changed since it was hashed.
    pub(crate) fn has_changed(&self) -> bool {
        matches!(
            self.fault.get(),
            Some((_, ReadFault::OfFile(Unread::Changed) | ReadFault::OfTransfer(LibraryError::Changed(_))))
        )
    }

    /// What to pack in place of this snapshot: its files without the one that has failed, and without all others that have
    /// changed by now. Blocks.
    pub(crate) fn remainder(&self) -> (Files, SendSettings) {
        let mut files = self.files.clone();
        let (mut sees_any, mut changed) = (false, Vec::new());
        for file in 0..files.listing.files.len() {
            match files.listing.open(file) {
                Ok(_) => sees_any = true,
                Err(Unread::Changed) => changed.push(file),
                Err(Unread::Failed(_)) => {}
            }
        }
        // A service may see none of the files.
        if sees_any {
            files.left_out.extend(changed.into_iter().map(|file| (file, Unread::Changed)));
        }
        if let Some((file, ReadFault::OfFile(unread))) = self.fault.get() {
            files.left_out.insert(*file, unread.clone());
        }
        (files, self.settings.clone())
    }

    pub(crate) const fn listing(&self) -> &Listing {
        &self.files.listing
    }

    /// Opens the manifest's file with the index `file`. Blocks.
    pub(crate) fn open(self: &Arc<Self>, file: usize) -> Option<Opened> {
        let Some(index) = self.listed.get(file)?.map(|index| index as usize) else {
            let path = self.manifest.files().get(file)?.path.as_str();
            let (_, bytes) = self.made.iter().find(|(made, _)| *made == path)?;
            return Some(Opened::InMemory(bytes.clone()));
        };
        let opened = self.note(index, self.files.open(index))?;
        Some(Opened::Sent(Arc::clone(self), index, opened))
    }

    /// Fills `buffer` from `offset` of the listing's file with the given index. `None` if that fails. Blocks.
    pub(super) fn read(&self, (index, opened): (usize, Option<&File>), offset: u64, buffer: &mut [u8]) -> Option<()> {
        self.note(index, self.files.read((index, opened), offset, buffer))
    }

    /// Keeps the first failure to read a file, for [`Self::check`].
    fn note<T>(&self, file: usize, result: Result<T, ReadFault>) -> Option<T> {
        result.map_err(|fault| self.fault.get_or_init(|| (file, fault))).ok()
    }

    /// Fails if a file could not be read as it was hashed.
    pub(crate) fn check(&self) -> Result<(), LibraryError> {
        match self.fault.get().cloned() {
            Some((file, ReadFault::OfFile(unread))) => Err(self.files.error(file, unread)),
            Some((_, ReadFault::OfTransfer(error))) => Err(error),
            None => Ok(()),
        }
    }

    /// Waits until the rate limit lets `bytes` more leave this node.
    pub(crate) async fn wait_for_rate(&self, bytes: u64) {
        let Some((rate, used_until)) = &self.pace else { return };
        let due = {
            let mut used_until = lock(used_until);
            *used_until = Instant::now().max(*used_until) + Duration::from_secs_f64(bytes as f64 / *rate as f64);
            *used_until
        };
        sleep_until(due.into()).await;
    }
}

/// The error for a source that makes no valid package.
fn unfit(reason: impl std::fmt::Display) -> LibraryError {
    LibraryError::BadSource(format!("it cannot be sent: {reason}"))
}

/// The manifest of the files of `listing` that were read, and of the sorted `generated` ones. Also returns the index in
/// the listing of each of its files.
fn manifest(
    listing: &Listing,
    hashed: Hashed,
    generated: Vec<FileEntry>,
) -> Result<(Manifest, Vec<Option<u32>>), LibraryError> {
    let file = |index: u32| listing.files.at(index as usize);
    let read = (0..listing.files.len()).filter(|index| !hashed.unread.contains_key(index));
    let mut order: Vec<u32> = read.map(|index| index as u32).collect();
    // The walk has nearly sorted them, of which the stable sort makes use.
    order.sort_by_key(|index| file(*index).in_package);
    let count = order.len() + generated.len();
    let (mut entries, mut listed) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let mut generated = generated.into_iter().peekable();
    for index in order {
        let ListedFile { in_package, stamp, mode, .. } = file(index);
        while let Some(entry) = generated.next_if(|entry| entry.path.as_str() < in_package) {
            entries.push(entry);
            listed.push(None);
        }
        let mode = if mode & 0o100 == 0 { MODE_FILE } else { MODE_PROGRAM };
        let path = PackagePath::new(in_package).map_err(unfit)?;
        entries.push(FileEntry::new(path, mode, hashed.of_file(index as usize, stamp.size)));
        listed.push(Some(index));
    }
    drop(hashed);
    entries.extend(generated);
    listed.resize(count, None);
    Ok((Manifest::new(entries).map_err(unfit)?, listed))
}

/// The dates and modes of what is listed. `listed` has the index in the listing of each file of `manifest`.
fn attributes(
    listing: &Listing,
    manifest: &Manifest,
    listed: &[Option<u32>],
    (SendSettings { is_for_all, terms, .. }, has_links): (&SendSettings, bool),
) -> Attributes {
    let files = || listed.iter().map(|index| index.map(|index| listing.files.at(index as usize)));
    let plain =
        listing.folders.iter().filter(|folder| folder.is_plain).map(|folder| (folder.path.clone(), folder.mode));
    // Files under substitute names may come from private folders.
    let folders = plain.chain(has_links.then(|| (LINKS_DIR.to_owned(), 0o700)));
    let mut attributes = Attributes::of_transfer(
        files().map(|file| file.map(|it| (it.stamp.modified_ns, it.mode))),
        folders,
        *is_for_all,
    );
    let folders = listing.folders.iter().filter(|it| it.mode != 0).map(|it| (it.path.clone(), it.mode, it.modified_ns));
    let links = listing.link_times.iter().map(|(path, modified_ns)| (path.clone(), 0, *modified_ns));
    attributes.stored_bytes = (listing.hole_bytes > 0).then(|| manifest.bytes().saturating_sub(listing.hole_bytes));
    attributes.single_file = listing.is_single_file();
    attributes.nested = !listing.is_single_file() && !listing.place.is_empty();
    attributes.with_terms(*terms).with_exact(
        manifest,
        files().map(|file| file.map_or(0, |file| file.mode)),
        folders.chain(links).collect(),
    )
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use banyan_gossip::PeerId;

    use super::*;

    fn pack(listing: &Listing, command: Option<mpsc::Sender<ReadRequest>>) -> Result<Snapshot, LibraryError> {
        let settings = SendSettings {
            sender: Sender::of_peer(PeerId::from_key_bytes([1; 32])),
            is_dry_run: false,
            is_for_all: true,
            rate: None,
            terms: Terms { removal: Default::default(), source: 0, serial: 0 },
            options: TransferOptions::default(),
        };
        Snapshot::pack(Files::new(listing.clone(), command), settings, &SentHashes::default(), &|| true)
    }

    #[test]
    #[cfg(target_pointer_width = "64")]
    fn sixteen_million_files_with_64_tib_fit_into_a_package() {
        let (path, count) = ("x".repeat(255), 1 << 24);
        let files = std::iter::repeat_n((path.as_str(), (64 << 40) / count as u64), count);
        assert!(check_size(files).is_ok() && 2 * count < banyan_library::manifest::FILES_MAX);
    }

    #[test]
    fn a_source_beyond_the_limits_is_refused_before_a_file_is_read() {
        let mut listing = Listing { name: "work".to_owned(), ..Listing::default() };
        for (path, size) in [("a", 1), ("b", 1 << 50)] {
            let file = ListedFile { path, in_package: path, stamp: (size, 0, 0, 0).into(), mode: 0 };
            listing.files.push(file).expect("it is short");
        }
        // Neither file exists, so an attempt to read one would give another error.
        assert_eq!(pack(&listing, None).err(), Some(unfit(banyan_library::manifest::ManifestError::Large)));
    }

    #[test]
    fn each_file_of_the_manifest_is_read_from_its_own_path() {
        let dir = tempfile::tempdir().expect("a folder");
        // The walk visits `a/x` before `a-b`, and the manifest has them the other way round.
        let paths = ["a/x", "a-b", "gone/x", "z"];
        for folder in ["a", "empty", "gone", "zz"] {
            fs::create_dir(dir.path().join(folder)).expect("makes");
        }
        for path in paths {
            fs::write(dir.path().join(path), path).expect("writes");
        }
        let listing =
            Listing::of(dir.path().to_owned(), "work".to_owned(), (Links::Kept, &Default::default())).expect("lists");
        fs::remove_file(dir.path().join("gone/x")).expect("removes");
        let snapshot = Arc::new(pack(&listing, None).expect("packs"));
        assert_eq!(snapshot.skipped, [("gone/x".to_owned(), Unread::Changed.to_string())]);
        let source = |index: &Option<u32>| index.map_or("", |index| listing.files.at(index as usize).path);
        let found: Vec<_> = snapshot
            .manifest
            .files()
            .iter()
            .map(|file| file.path.as_str())
            .zip(snapshot.listed.iter().map(source))
            .collect();
        let (empty, gone, last) = ("empty/.banyan-folder", "gone/.banyan-folder", "zz/.banyan-folder");
        let expected =
            [("a-b", "a-b"), ("a/x", "a/x"), (empty, ""), (gone, ""), ("version.ini", ""), ("z", "z"), (last, "")];
        assert_eq!(found, expected);
    }

    #[test]
    fn files_that_the_node_cannot_open_are_read_by_the_command() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::write(dir.path().join("data"), "content").expect("writes");
        let listing =
            Listing::of(dir.path().to_owned(), "work".to_owned(), (Links::Kept, &Default::default())).expect("lists");
        let hidden = Listing { source: dir.path().join("elsewhere"), ..listing.clone() };
        let id = pack(&listing, None).expect("packs").manifest.id();
        assert!(matches!(pack(&hidden, None), Err(LibraryError::BadSource(text)) if text.contains("service")));

        let (command, mut requests) = mpsc::channel(1);
        let reader = thread::spawn(move || {
            for _ in 0..2 {
                let ReadRequest { file, offset, bytes, answer } = requests.blocking_recv().expect("it is asked");
                let (opened, mut buffer) = (listing.open(file).expect("opens"), vec![0; bytes]);
                answer.send(listing.read((file, &opened), offset, &mut buffer).map(|()| buffer)).expect("it waits");
            }
        });
        let snapshot = Arc::new(pack(&hidden, Some(command)).expect("packs"));
        let (file, mut buffer) = (snapshot.open(0).expect("opens"), [0; 4]);
        file.read(3, &mut buffer).expect("reads");
        assert_eq!((snapshot.manifest.id(), &buffer, snapshot.check()), (id, b"tent", Ok(())));
        reader.join().expect("it does not panic");
        assert!(file.read(0, &mut buffer).is_none() && snapshot.check().is_err(), "the command has ended");
    }
}
