//! A *parcel*: something that this node sends, as a package whose files are read where they lie.

use std::{
    collections::HashMap,
    fs::File,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};

use banyan_library::unstable::{LINK_LIST, LINKS_DIR, Sender, Terms};
use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep_until,
};

use super::{
    hashing::{Hashes, KeepGoing},
    listing::{Listing, Unread},
};
use crate::{
    library::{
        attributes::Attributes,
        manifest::{FileEntry, MODE_FILE, MODE_PROGRAM, Manifest},
        path::PackagePath,
        piece::FileHasher,
        sentinel::{SENTINEL, Title},
    },
    net::library::{LibraryError, lock},
};

/// A request to the command, to read for the node.
#[derive(Debug)]
pub(crate) struct Errand {
    /// The file's index in the listing.
    pub(crate) file: usize,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    pub(crate) answer: oneshot::Sender<Result<Vec<u8>, Unread>>,
}

/// The files of a listing. Those that the node cannot open are read by the command.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) listing: Listing,
    /// `None` if the command does not stay.
    pub(super) command: Option<mpsc::Sender<Errand>>,
}

/// An open file of a parcel.
#[derive(Debug)]
pub(in crate::net::library) enum ParcelFile {
    /// The content of the sentinel or of the link list.
    Made(Bytes),
    /// A file's index in the listing, and the file if the node could open it.
    Listed(usize, Option<File>),
}

/// Something that this node is sending.
#[derive(Debug)]
pub(in crate::net::library) struct Parcel {
    pub(in crate::net::library) title: Title,
    pub(in crate::net::library) manifest: Arc<Manifest>,
    pub(in crate::net::library) attributes: Attributes,
    pub(in crate::net::library) terms: Terms,
    /// The paths and contents of the files that lie on no disk: the sentinel, and the link list.
    made: Vec<(&'static str, Bytes)>,
    files: Files,
    /// For each file of the manifest, its index in the listing. `None` for those in `made`, and for empty folders.
    listed: Vec<Option<usize>>,
    /// The first failure to read a file, which ends the sending.
    fault: OnceLock<LibraryError>,
    /// The limit in bytes a second, and the time until which it is used up.
    pace: Option<(u64, Mutex<Instant>)>,
}

impl Files {
    /// Opens the file with the index `file`. `None` if the command has to read it.
    pub(super) fn open(&self, file: usize) -> Result<Option<File>, LibraryError> {
        match self.listing.open(file) {
            Ok(opened) => Ok(Some(opened)),
            // A service may not see the file, or see another one at its path. The command can tell.
            Err(_) if self.command.is_some() => Ok(None),
            Err(Unread::Changed) => Err(self.out_of_reach(file, "it has changed, or is hidden from the node")),
            Err(Unread::Failed(reason)) => Err(self.out_of_reach(file, &reason)),
        }
    }

    fn out_of_reach(&self, file: usize, reason: &str) -> LibraryError {
        LibraryError::BadSource(format!(
            "the node cannot read {}: {reason}; a node that runs as a service or as another user needs the command to stay and read for it",
            self.listing.path_of(file).display()
        ))
    }

    /// Fills `buffer` from `offset` of a file. Blocks.
    pub(super) fn read(
        &self,
        (file, opened): (usize, Option<&File>),
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<(), LibraryError> {
        let read = match opened {
            Some(opened) => self.listing.read((file, opened), offset, buffer),
            None => {
                let (answer, answered) = oneshot::channel();
                let errand = Errand { file, offset, bytes: buffer.len(), answer };
                let asked = self.command.as_ref().and_then(|command| command.blocking_send(errand).ok());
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
        let path = || self.listing.path_of(file).display().to_string();
        read.map_err(|unread| match unread {
            Unread::Changed => LibraryError::Changed(format!("{} has changed while it was being sent", path())),
            Unread::Failed(reason) => LibraryError::BadSource(format!("{}: {reason}", path())),
        })
    }
}

impl Parcel {
    /// Hashes `files`, and makes a package of them. The same content from the same `sender` has the same id. The parcel
    /// is listed for all nodes if `is_for_all` is set, and leaves this node at no more than `rate` bytes a second. Blocks.
    pub(super) fn pack(
        files: Files,
        (sender, hashes): (&Sender, &Hashes),
        (is_for_all, rate, terms): (bool, Option<u64>, Terms),
        keep_going: KeepGoing<'_>,
    ) -> Result<Self, LibraryError> {
        let bad = |error: &dyn std::error::Error| LibraryError::BadSource(format!("it cannot be sent: {error}"));
        let listing = &files.listing;
        let sentinel = sender.sentinel(&listing.name);
        let title = Title::new(&listing.name, &sender.version()).and_then(|_| Title::read(sentinel.as_bytes(), ""));
        let title = title.map_err(|error| bad(&error))?;
        let paths = listing.files.iter().map(|file| PackagePath::new(&file.in_package));
        let paths: Vec<PackagePath> = paths.collect::<Result<_, _>>().map_err(|error| bad(&error))?;
        let mut entries = Vec::with_capacity(paths.len() + 2);
        for ((path, file), hashes) in paths.iter().zip(&listing.files).zip(hashes.of(&files, keep_going)?) {
            let mode = if file.mode & 0o100 == 0 { MODE_FILE } else { MODE_PROGRAM };
            entries.push(FileEntry::new(path.clone(), mode, hashes));
        }
        let mut made = vec![(SENTINEL, Bytes::from(sentinel))];
        made.extend(listing.has_links().then(|| (LINK_LIST, listing.links.encode().into())));
        for (path, bytes) in &made {
            let mut hasher = FileHasher::new();
            hasher.update(bytes);
            entries.push(FileEntry::new(
                PackagePath::new(path).map_err(|error| bad(&error))?,
                MODE_FILE,
                hasher.finish(),
            ));
        }
        let empty = listing.folders.iter().filter(|folder| folder.is_plain && folder.is_empty);
        entries.extend(empty.filter_map(|folder| FileEntry::empty_folder(&folder.path)));
        let manifest = Manifest::new(entries).map_err(|error| bad(&error))?;
        let index_of: HashMap<&PackagePath, usize> = paths.iter().zip(0..).collect();
        let listed: Vec<Option<usize>> =
            manifest.files().iter().map(|file| index_of.get(&file.path).copied()).collect();
        let attributes = attributes(listing, &manifest, &listed, (is_for_all, terms));
        let pace = rate.map(|rate| (rate.max(1), Mutex::new(Instant::now())));
        Ok(Self {
            title,
            manifest: Arc::new(manifest),
            attributes,
            terms,
            made,
            files,
            listed,
            fault: OnceLock::new(),
            pace,
        })
    }

    pub(super) const fn listing(&self) -> &Listing {
        &self.files.listing
    }

    /// Whether only receivers that carry out link lists can hold the parcel.
    pub(in crate::net::library) const fn has_links(&self) -> bool {
        self.files.listing.has_links()
    }

    /// Opens the manifest's file with the index `file`. Blocks.
    pub(in crate::net::library) fn open(&self, file: usize) -> Option<ParcelFile> {
        let Some(index) = *self.listed.get(file)? else {
            let path = self.manifest.files().get(file)?.path.as_str();
            return self.made.iter().find(|(made, _)| *made == path).map(|(_, bytes)| ParcelFile::Made(bytes.clone()));
        };
        self.note(self.files.open(index)).map(|opened| ParcelFile::Listed(index, opened))
    }

    /// Fills `buffer` from `offset` of `file`. `None` if that fails. Blocks.
    pub(in crate::net::library) fn read(&self, file: &ParcelFile, offset: u64, buffer: &mut [u8]) -> Option<()> {
        match file {
            ParcelFile::Made(bytes) => {
                buffer.copy_from_slice(bytes.get(usize::try_from(offset).ok()?..)?.get(..buffer.len())?);
                Some(())
            }
            ParcelFile::Listed(index, opened) => self.note(self.files.read((*index, opened.as_ref()), offset, buffer)),
        }
    }

    fn note<T>(&self, result: Result<T, LibraryError>) -> Option<T> {
        result.map_err(|error| self.fault.get_or_init(|| error)).ok()
    }

    /// Fails if a file could not be read as it was hashed.
    pub(in crate::net::library) fn check(&self) -> Result<(), LibraryError> {
        self.fault.get().cloned().map_or(Ok(()), Err)
    }

    /// Waits until the rate limit lets `bytes` more leave this node.
    pub(in crate::net::library) async fn wait_for_rate(&self, bytes: u64) {
        let Some((rate, used_until)) = &self.pace else { return };
        let due = {
            let mut used_until = lock(used_until);
            *used_until = Instant::now().max(*used_until) + Duration::from_secs_f64(bytes as f64 / *rate as f64);
            *used_until
        };
        sleep_until(due.into()).await;
    }
}

/// The dates and modes of what is listed. `listed` has the index in the listing of each file of `manifest`.
fn attributes(
    listing: &Listing,
    manifest: &Manifest,
    listed: &[Option<usize>],
    (is_for_all, terms): (bool, Terms),
) -> Attributes {
    let files = || listed.iter().map(|index| index.and_then(|index| listing.files.get(index)));
    let plain =
        listing.folders.iter().filter(|folder| folder.is_plain).map(|folder| (folder.path.clone(), folder.mode));
    // Files under substitute names may come from private folders.
    let folders = plain.chain(listing.has_links().then(|| (LINKS_DIR.to_owned(), 0o700)));
    let attributes =
        Attributes::of_sending(files().map(|file| file.map(|it| (it.stamp.modified_ns, it.mode))), folders, is_for_all);
    let folders = listing.folders.iter().filter(|it| it.mode != 0).map(|it| (it.path.clone(), it.mode, it.modified_ns));
    let links = listing.link_times.iter().map(|(path, modified_ns)| (path.clone(), 0, *modified_ns));
    let stored_bytes = (listing.hole_bytes > 0).then(|| manifest.bytes().saturating_sub(listing.hole_bytes));
    let attributes = attributes.with_terms(terms);
    attributes.with_single_file(listing.folders.is_empty()).with_stored_bytes(stored_bytes).with_exact(
        manifest,
        files().map(|file| file.map_or(0, |file| file.mode)),
        folders.chain(links).collect(),
    )
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use banyan_gossip::PeerId;

    use super::{super::walk::Links, *};

    #[test]
    fn files_that_the_node_cannot_open_are_read_by_the_command() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::write(dir.path().join("data"), "content").expect("writes");
        let listing = Listing::of(dir.path().to_owned(), "work".to_owned(), Links::Kept).expect("lists");
        let hidden = Listing { source: dir.path().join("elsewhere"), ..listing.clone() };
        let sender = Sender::of_peer(PeerId::from_key_bytes([1; 32]));
        let pack = |listing: &Listing, command| {
            let files = Files { listing: listing.clone(), command };
            let terms = Terms { removal: Default::default(), source: 0, serial: 0 };
            Parcel::pack(files, (&sender, &Hashes::default()), (true, None, terms), &|| true)
        };
        let id = pack(&listing, None).expect("packs").manifest.id();
        assert!(matches!(pack(&hidden, None), Err(LibraryError::BadSource(text)) if text.contains("service")));

        let (command, mut errands) = mpsc::channel(1);
        let reader = thread::spawn(move || {
            for _ in 0..2 {
                let Errand { file, offset, bytes, answer } = errands.blocking_recv().expect("it is asked");
                let (opened, mut buffer) = (listing.open(file).expect("opens"), vec![0; bytes]);
                answer.send(listing.read((file, &opened), offset, &mut buffer).map(|()| buffer)).expect("it waits");
            }
        });
        let parcel = pack(&hidden, Some(command)).expect("packs");
        let (file, mut buffer) = (parcel.open(0).expect("opens"), [0; 4]);
        parcel.read(&file, 3, &mut buffer).expect("reads");
        assert_eq!((parcel.manifest.id(), &buffer, parcel.check()), (id, b"tent", Ok(())));
        reader.join().expect("it does not panic");
        assert!(parcel.read(&file, 0, &mut buffer).is_none() && parcel.check().is_err(), "the command has ended");
    }
}
