//! A simulated disk in memory, for fault injection: it can stop, fail and lose power at every operation.
//!
//! It holds two images: the live one, which the running program sees, and the durable one with the
//! changes since. [`SimStore::lose_power`] keeps any subset of these changes, as the contract of
//! [`Store`](super::Store) allows.

mod disk;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use self::disk::{Change, Content, Disk, NameChange, Node};

use super::{Access, DirEntry, Kind, Metadata, Status, Store, StoreError};

type Inode = u64;
const ROOT: Inode = 0;

/// The fault injected at operation number `at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) at: u64,
    pub(crate) what: What,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum What {
    /// This operation and all later ones fail without effect.
    StopBefore,
    /// This operation takes effect, but it and all later ones report a failure.
    StopAfter,
    /// This operation fails for lack of space. A write is half done.
    Full,
    /// This operation fails with an I/O error. A write is half done, and a sync loses its data.
    Io,
}

/// The unsynced changes that survive a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keep {
    None,
    All,
    /// The files' content, but no names.
    Content,
    /// The names, but not the files' content.
    Names,
    /// Each change survives at random, given this seed. Writes may survive in part.
    Random(u64),
}

/// A simulated disk. Clones share the disk; [`SimStore::fork`] makes an independent copy.
#[derive(Debug, Clone)]
pub(crate) struct SimStore(Arc<Mutex<Disk>>);

/// An open file.
#[derive(Debug)]
pub(crate) struct SimFile(
    Inode,
    String,
    #[expect(dead_code, reason = "the disk sees by it that the file is open")] Arc<()>,
);

impl SimStore {
    pub(crate) fn new() -> Self {
        let root = Node::Dir { live: BTreeMap::new(), durable: BTreeMap::new() };
        Self(Arc::new(Mutex::new(Disk {
            nodes: BTreeMap::from([(ROOT, root)]),
            names: Vec::new(),
            next: 1,
            operations: 0,
            fault: None,
            stopped: false,
            space: u64::MAX,
            without_modes: false,
            can_exchange: true,
            read_only: false,
            open: Vec::new(),
        })))
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().expect("nothing panics while it is held")
    }

    /// An independent copy of the disk, running and without planned faults.
    pub(crate) fn fork(&self) -> Self {
        let mut disk = self.disk().clone();
        (disk.stopped, disk.fault, disk.open) = (false, None, Vec::new());
        Self(Arc::new(Mutex::new(disk)))
    }

    /// Operations so far; the next one has this number.
    pub(crate) fn operations(&self) -> u64 {
        self.disk().operations
    }

    pub(crate) fn plan(&self, fault: Fault) {
        self.disk().fault = Some(fault);
    }

    /// Limits the bytes that may still be written.
    pub(crate) fn limit_space(&self, bytes: u64) {
        self.disk().space = bytes;
    }

    /// Makes the disk ignore file modes and have no ctimes, like a Windows file system.
    pub(crate) fn forget_modes(&self) {
        self.disk().without_modes = true;
    }

    /// Makes the disk unable to swap two folders atomically, like NFS.
    pub(crate) fn forget_exchange(&self) {
        self.disk().can_exchange = false;
    }

    /// Replaces the content of a file as silent corruption does, or a program that restores the modification time.
    pub(crate) fn write_keeping_time(&self, path: &str, bytes: &[u8]) {
        let mut disk = self.disk();
        let inode = disk.existing(path).expect("it is there");
        if let Some(Node::File { live, durable, .. }) = disk.nodes.get_mut(&inode) {
            (live.bytes, durable.bytes) = (bytes.to_vec(), bytes.to_vec());
        }
    }

    pub(crate) fn make_read_only(&self) {
        self.disk().read_only = true;
    }

    /// The disk as it is after a power loss.
    pub(crate) fn lose_power(&self, keep: Keep) -> Self {
        let mut disk = self.disk().clone();
        disk.lose_power(keep);
        Self(Arc::new(Mutex::new(disk)))
    }

    /// A hash of the disk's visible contents.
    pub(crate) fn image(&self) -> [u8; 32] {
        let disk = self.disk();
        let mut hasher = blake3::Hasher::new();
        let mut rest = vec![(String::new(), ROOT)];
        while let Some((path, inode)) = rest.pop() {
            hasher.update(path.as_bytes()).update(&[0]);
            match &disk.nodes[&inode] {
                Node::File { live, .. } => {
                    hasher.update(&[1, live.executable.into()]).update(blake3::hash(&live.bytes).as_bytes());
                }
                Node::Dir { live, .. } => {
                    rest.extend(live.iter().map(|(name, inode)| (format!("{path}/{name}"), *inode)));
                }
            }
        }
        hasher.finalize().into()
    }

    /// Makes all changes durable.
    pub(crate) fn settle(&self) {
        self.disk().lose_power(Keep::All);
    }
}

impl Store for SimStore {
    type File = SimFile;

    fn read_only(&self) -> Option<String> {
        self.disk().read_only.then(|| "it is a test".to_owned())
    }

    fn open(&self, path: &str, access: Access) -> Result<SimFile, StoreError> {
        let effect = |disk: &mut Disk| {
            let inode = if access == Access::Create {
                let (live, durable) = (Content::default(), Content::default());
                let modified = disk.operations;
                disk.create(path, Node::File { live, durable, changes: Vec::new(), modified })?
            } else {
                disk.existing(path)?
            };
            if disk.is_dir(inode) {
                return Err(StoreError::WrongKind(path.to_owned(), "file"));
            }
            let token = Arc::new(());
            disk.open.retain(|(_, token)| token.strong_count() > 0);
            disk.open.push((inode, Arc::downgrade(&token)));
            Ok(SimFile(inode, path.to_owned(), token))
        };
        self.disk().operate(path, effect, |_| {})
    }

    fn read_at(&self, file: &SimFile, offset: u64, buffer: &mut [u8]) -> Result<usize, StoreError> {
        let effect = |disk: &mut Disk| {
            let Node::File { live, .. } = &disk.nodes[&file.0] else { unreachable!("only files are opened") };
            let rest = live.bytes.get(usize::try_from(offset).unwrap_or(usize::MAX)..).unwrap_or_default();
            let len = rest.len().min(buffer.len());
            buffer[..len].copy_from_slice(&rest[..len]);
            Ok(len)
        };
        self.disk().operate(&file.1, effect, |_| {})
    }

    fn write_at(&self, file: &SimFile, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let half = |disk: &mut Disk| {
            let _outcome = disk.write(file, offset, &bytes[..bytes.len() / 2]);
        };
        self.disk().operate(&file.1, |disk| disk.write(file, offset, bytes), half)
    }

    fn set_len(&self, file: &SimFile, len: u64) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            disk.change(file.0, Change::Len(len));
            Ok(())
        };
        self.disk().operate(&file.1, effect, |_| {})
    }

    fn set_executable(&self, file: &SimFile, executable: bool) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            disk.change(file.0, Change::Executable(executable));
            Ok(())
        };
        self.disk().operate(&file.1, effect, |_| {})
    }

    fn sync(&self, file: &SimFile) -> Result<(), StoreError> {
        let sync = |disk: &mut Disk, works: bool| {
            if let Some(Node::File { durable, changes, .. }) = disk.nodes.get_mut(&file.0) {
                for change in changes.drain(..).filter(|_| works) {
                    durable.apply(&change);
                }
            }
        };
        let effect = |disk: &mut Disk| {
            sync(disk, true);
            Ok(())
        };
        self.disk().operate(&file.1, effect, |disk| sync(disk, false))
    }

    fn metadata(&self, path: &str) -> Result<Option<Metadata>, StoreError> {
        let effect = |disk: &mut Disk| {
            let Some(inode) = disk.find(path)? else { return Ok(None) };
            let metadata = match &disk.nodes[&inode] {
                Node::File { live, modified, .. } => Metadata {
                    kind: Kind::File,
                    size: live.bytes.len() as u64,
                    executable: live.executable || disk.without_modes,
                    modified_ns: i128::from(*modified),
                    inode,
                },
                Node::Dir { .. } => Metadata { kind: Kind::Dir, size: 0, executable: false, modified_ns: 0, inode },
            };
            Ok(Some(metadata))
        };
        self.disk().operate(path, effect, |_| {})
    }

    /// A hash of the content and the mode stands in for the time of the last change.
    fn status(&self, path: &str) -> Result<Option<Status>, StoreError> {
        let Some(found) = self.metadata(path)? else { return Ok(None) };
        let disk = self.disk();
        let changed_ns = match &disk.nodes[&found.inode] {
            _ if disk.without_modes => 0,
            Node::File { live, .. } => {
                let hash = blake3::hash(&live.bytes);
                i64::from_le_bytes(*hash.as_bytes().first_chunk().expect("is longer")) ^ i64::from(live.executable)
            }
            Node::Dir { .. } => 0,
        };
        Ok(Some(Status {
            found,
            mode: None,
            changed_ns,
            stored_bytes: found.size,
            is_linked: false,
            is_own: true,
            group: None,
        }))
    }

    /// Always false for a work folder, so that the crash tests also cover staging through the received folder.
    fn inherits_alike(&self, one: &str, other: &str) -> bool {
        !one.starts_with(".banyan") && !other.starts_with(".banyan")
    }

    fn list(&self, dir: &str) -> Result<Vec<DirEntry>, StoreError> {
        let effect = |disk: &mut Disk| {
            let names = disk.entries(dir, disk.existing(dir)?)?.keys();
            Ok(names.map(|name| DirEntry { name: name.clone(), nameable: true }).collect())
        };
        self.disk().operate(dir, effect, |_| {})
    }

    fn create_dir(&self, path: &str) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            disk.create(path, Node::Dir { live: BTreeMap::new(), durable: BTreeMap::new() }).map(|_| ())
        };
        self.disk().operate(path, effect, |_| {})
    }

    fn sync_dir(&self, path: &str) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            let dir = disk.existing(path)?;
            disk.entries(path, dir)?;
            let (synced, rest) = std::mem::take(&mut disk.names)
                .into_iter()
                .partition(|change: &NameChange| change.sets.iter().any(|(touched, ..)| *touched == dir));
            disk.names = rest;
            synced.iter().for_each(|change| disk.make_durable(change));
            Ok(())
        };
        self.disk().operate(path, effect, |_| {})
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            let inode = disk.existing(from)?;
            let ((old_dir, old_name), (new_dir, new_name)) = (disk.place(from)?, disk.place(to)?);
            if to.starts_with(&format!("{from}/")) {
                return Err(StoreError::BadPath(to.to_owned()));
            }
            if let Some(taken) = disk.find(to)?
                && (disk.is_dir(inode) || disk.is_dir(taken))
            {
                return Err(StoreError::Exists(to.to_owned()));
            }
            // Like Windows, refuse to rename a folder with an open file in it.
            if disk.is_dir(inode) && disk.is_in_use(inode) {
                let source = io::Error::other("a file in it is open");
                return Err(StoreError::Io { path: from.to_owned(), source });
            }
            disk.set_names(vec![(old_dir, old_name, None), (new_dir, new_name, Some(inode))]);
            Ok(())
        };
        self.disk().operate(from, effect, |_| {})
    }

    fn exchange(&self, one: &str, other: &str) -> Result<bool, StoreError> {
        let effect = |disk: &mut Disk| {
            if !disk.can_exchange {
                return Ok(false);
            }
            let (one_inode, other_inode) = (disk.existing(one)?, disk.existing(other)?);
            let ((one_dir, one_name), (other_dir, other_name)) = (disk.place(one)?, disk.place(other)?);
            disk.set_names(vec![(one_dir, one_name, Some(other_inode)), (other_dir, other_name, Some(one_inode))]);
            Ok(true)
        };
        self.disk().operate(one, effect, |_| {})
    }

    fn hard_link(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            let (inode, (dir, name)) = (disk.existing(from)?, disk.place(to)?);
            if disk.find(to)?.is_some() {
                return Err(StoreError::Exists(to.to_owned()));
            }
            disk.set_names(vec![(dir, name, Some(inode))]);
            Ok(())
        };
        self.disk().operate(to, effect, |_| {})
    }

    fn remove_file(&self, path: &str) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            if disk.is_dir(disk.existing(path)?) {
                return Err(StoreError::WrongKind(path.to_owned(), "file"));
            }
            let (dir, name) = disk.place(path)?;
            disk.set_names(vec![(dir, name, None)]);
            Ok(())
        };
        self.disk().operate(path, effect, |_| {})
    }

    fn remove_dir(&self, path: &str) -> Result<(), StoreError> {
        let effect = |disk: &mut Disk| {
            let inode = disk.existing(path)?;
            if !disk.entries(path, inode)?.is_empty() {
                return Err(StoreError::NotEmpty(path.to_owned()));
            }
            let (dir, name) = disk.place(path)?;
            disk.set_names(vec![(dir, name, None)]);
            Ok(())
        };
        self.disk().operate(path, effect, |_| {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{read_all, replace_file, write_new};

    #[test]
    fn simulated_disk_keeps_the_contract() {
        super::super::conformance::check(&SimStore::new());
    }

    #[test]
    fn nothing_unsynced_is_sure_to_outlive_a_loss_of_power() {
        let disk = SimStore::new();
        write_new(&disk, "a", b"first").expect("writes");
        assert!(disk.lose_power(Keep::None).metadata("a").expect("looks").is_none());
        disk.sync_dir("").expect("syncs");
        let file = disk.open("a", Access::Write).expect("opens");
        disk.write_at(&file, 0, b"FIRST").expect("writes");
        disk.rename("a", "b").expect("renames");
        let read = |keep, path| read_all(&disk.lose_power(keep), path, 99).expect("reads");
        assert_eq!(read(Keep::None, "a").as_deref(), Some(&b"first"[..]));
        assert_eq!(read(Keep::All, "b").as_deref(), Some(&b"FIRST"[..]));
        assert_eq!(read(Keep::Content, "a").as_deref(), Some(&b"FIRST"[..]));
        assert_eq!(read(Keep::Names, "b").as_deref(), Some(&b"first"[..]));
        assert_eq!(read(Keep::Names, "a"), None);
    }

    #[test]
    fn failed_sync_loses_what_it_should_have_kept() {
        let disk = SimStore::new();
        let file = disk.open("a", Access::Create).expect("opens");
        disk.sync_dir("").expect("syncs");
        disk.write_at(&file, 0, b"x").expect("writes");
        disk.plan(Fault { at: disk.operations(), what: What::Io });
        assert!(disk.sync(&file).is_err());
        disk.sync(&file).expect("succeeds, and lies");
        assert_eq!(read_all(&disk.lose_power(Keep::All), "a", 9).expect("reads"), Some(Vec::new()));
    }

    #[test]
    fn replaced_file_is_old_or_new_after_every_crash() {
        let mut points = 0;
        for what in [What::StopBefore, What::StopAfter] {
            for at in 0.. {
                let disk = SimStore::new();
                replace_file(&disk, "a", b"old").expect("writes");
                let first = disk.operations();
                disk.plan(Fault { at: first + at, what });
                let done = replace_file(&disk, "a", b"new").is_ok();
                for keep in (0..8).map(Keep::Random).chain([Keep::None, Keep::All, Keep::Content, Keep::Names]) {
                    let after = read_all(&disk.lose_power(keep), "a", 9).expect("reads").expect("is there");
                    assert!(after == b"new" || !done && after == b"old", "{what:?} {at} {keep:?}: {after:?}");
                    points += 1;
                }
                if done {
                    break;
                }
            }
        }
        assert!(points > 100, "{points}");
    }
}
