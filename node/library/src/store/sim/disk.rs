//! The live and the durable image of the simulated disk.

use std::{collections::BTreeMap, io, sync::Weak};

use super::{Fault, Inode, Keep, ROOT, SimFile, What};
use crate::store::{StoreError, ops, parts};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) bytes: Vec<u8>,
    pub(super) executable: bool,
}

#[derive(Debug, Clone)]
pub(super) enum Change {
    Write(u64, Vec<u8>),
    Len(u64),
    Executable(bool),
}

impl Content {
    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::Write(offset, bytes) => {
                let (start, end) = (*offset as usize, *offset as usize + bytes.len());
                if self.bytes.len() < end {
                    self.bytes.resize(end, 0);
                }
                self.bytes[start..end].copy_from_slice(bytes);
            }
            Change::Len(len) => self.bytes.resize(*len as usize, 0),
            Change::Executable(executable) => self.executable = *executable,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum Node {
    File {
        live: Content,
        durable: Content,
        /// The changes since the last sync, in order.
        changes: Vec<Change>,
        modified: u64,
    },
    Dir {
        live: BTreeMap<String, Inode>,
        /// The durable entries, each with the number of the change that made it.
        durable: BTreeMap<String, (u64, Option<Inode>)>,
    },
}

/// Changes of names that are applied atomically.
#[derive(Debug, Clone)]
pub(super) struct NameChange {
    pub(super) number: u64,
    pub(super) sets: Vec<(Inode, String, Option<Inode>)>,
}

#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub(super) nodes: BTreeMap<Inode, Node>,
    pub(super) names: Vec<NameChange>,
    pub(super) next: u64,
    pub(super) operations: u64,
    pub(super) fault: Option<Fault>,
    pub(super) stopped: bool,
    pub(super) space: u64,
    /// Whether the disk ignores modes and shows all files as executable.
    pub(super) without_modes: bool,
    pub(super) can_exchange: bool,
    pub(super) read_only: bool,
    /// The open files. A file counts as open while its token is alive.
    pub(super) open: Vec<(Inode, Weak<()>)>,
}

impl Disk {
    pub(super) fn lose_power(&mut self, keep: Keep) {
        let mut rng = fastrand::Rng::with_seed(if let Keep::Random(seed) = keep { seed } else { 0 });
        for change in std::mem::take(&mut self.names) {
            let kept = match keep {
                Keep::None | Keep::Content => false,
                Keep::All | Keep::Names => true,
                Keep::Random(_) => rng.bool(),
            };
            if kept {
                self.make_durable(&change);
            }
        }
        for node in self.nodes.values_mut() {
            match node {
                Node::File { live, durable, changes, .. } => {
                    for mut change in changes.drain(..) {
                        let kept = match keep {
                            Keep::None | Keep::Names => false,
                            Keep::All | Keep::Content => true,
                            Keep::Random(_) => rng.bool(),
                        };
                        if let (Keep::Random(_), Change::Write(_, bytes)) = (keep, &mut change)
                            && rng.bool()
                        {
                            bytes.truncate(rng.usize(0..=bytes.len()));
                        }
                        if kept {
                            durable.apply(&change);
                        }
                    }
                    *live = durable.clone();
                }
                Node::Dir { live, durable } => {
                    durable.retain(|_, (_, inode)| inode.is_some());
                    *live = durable.iter().filter_map(|(name, (_, inode))| Some((name.clone(), (*inode)?))).collect();
                }
            }
        }
        (self.stopped, self.fault, self.space, self.open) = (false, None, u64::MAX, Vec::new());
    }

    pub(super) fn make_durable(&mut self, change: &NameChange) {
        for (dir, name, inode) in &change.sets {
            if let Some(Node::Dir { durable, .. }) = self.nodes.get_mut(dir) {
                let entry = durable.entry(name.clone()).or_insert((change.number, *inode));
                if entry.0 <= change.number {
                    *entry = (change.number, *inode);
                }
            }
        }
    }

    /// Counts an operation and runs `effect`, unless a fault is planned for it. `broken` is the effect of a failed
    /// operation.
    pub(super) fn operate<T>(
        &mut self,
        path: &str,
        effect: impl FnOnce(&mut Self) -> Result<T, StoreError>,
        broken: impl FnOnce(&mut Self),
    ) -> Result<T, StoreError> {
        let failed = |what: &'static str| Err(StoreError::Io { path: path.to_owned(), source: io::Error::other(what) });
        let number = self.operations;
        self.operations += 1;
        if self.stopped {
            return failed("stopped");
        }
        match self.fault.filter(|fault| fault.at == number).map(|fault| fault.what) {
            None => effect(self),
            Some(What::StopBefore) => {
                self.stopped = true;
                failed("stopped")
            }
            Some(What::StopAfter) => {
                let _outcome = effect(self);
                self.stopped = true;
                failed("stopped")
            }
            Some(What::Full) => {
                broken(self);
                Err(StoreError::Full(path.to_owned()))
            }
            Some(What::Io) => {
                broken(self);
                failed("broken")
            }
        }
    }

    /// Looks up a path. `None` if it does not exist; an error if one of its parents is no folder.
    pub(super) fn find(&self, path: &str) -> Result<Option<Inode>, StoreError> {
        let mut inode = ROOT;
        for part in parts(path)? {
            let Node::Dir { live, .. } = &self.nodes[&inode] else {
                return Err(StoreError::WrongKind(path.to_owned(), "folder"));
            };
            match live.get(part) {
                Some(found) => inode = *found,
                None => return Ok(None),
            }
        }
        Ok(Some(inode))
    }

    pub(super) fn existing(&self, path: &str) -> Result<Inode, StoreError> {
        self.find(path)?.ok_or_else(|| StoreError::NotFound(path.to_owned()))
    }

    /// The folder that a path is in, and the last part of the path.
    pub(super) fn place(&self, path: &str) -> Result<(Inode, String), StoreError> {
        let name = parts(path)?.pop().ok_or_else(|| StoreError::BadPath(path.to_owned()))?.to_owned();
        let dir = self.existing(ops::parent(path))?;
        match &self.nodes[&dir] {
            Node::Dir { .. } => Ok((dir, name)),
            Node::File { .. } => Err(StoreError::WrongKind(path.to_owned(), "folder")),
        }
    }

    pub(super) fn entries(&self, path: &str, inode: Inode) -> Result<&BTreeMap<String, Inode>, StoreError> {
        match &self.nodes[&inode] {
            Node::Dir { live, .. } => Ok(live),
            Node::File { .. } => Err(StoreError::WrongKind(path.to_owned(), "folder")),
        }
    }

    pub(super) fn is_dir(&self, inode: Inode) -> bool {
        matches!(self.nodes[&inode], Node::Dir { .. })
    }

    /// Whether a file in a folder is open.
    pub(super) fn is_in_use(&self, dir: Inode) -> bool {
        let Node::Dir { live, .. } = &self.nodes[&dir] else {
            return self.open.iter().any(|(open, token)| *open == dir && token.strong_count() > 0);
        };
        live.values().any(|inode| self.is_in_use(*inode))
    }

    pub(super) fn set_names(&mut self, sets: Vec<(Inode, String, Option<Inode>)>) {
        for (dir, name, inode) in &sets {
            if let Some(Node::Dir { live, .. }) = self.nodes.get_mut(dir) {
                match inode {
                    Some(inode) => live.insert(name.clone(), *inode),
                    None => live.remove(name),
                };
            }
        }
        self.next += 1;
        self.names.push(NameChange { number: self.next, sets });
    }

    pub(super) fn create(&mut self, path: &str, node: Node) -> Result<Inode, StoreError> {
        let (dir, name) = self.place(path)?;
        if self.find(path)?.is_some() {
            return Err(StoreError::Exists(path.to_owned()));
        }
        self.next += 1;
        let inode = self.next;
        self.nodes.insert(inode, node);
        self.set_names(vec![(dir, name, Some(inode))]);
        Ok(inode)
    }

    pub(super) fn change(&mut self, inode: Inode, change: Change) {
        let now = self.operations;
        if let Some(Node::File { live, changes, modified, .. }) = self.nodes.get_mut(&inode) {
            live.apply(&change);
            *modified = now;
            changes.push(change);
        }
    }

    pub(super) fn write(&mut self, file: &SimFile, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let fits = bytes.len().min(usize::try_from(self.space).unwrap_or(usize::MAX));
        self.space -= fits as u64;
        self.change(file.0, Change::Write(offset, bytes[..fits].to_vec()));
        if fits < bytes.len() { Err(StoreError::Full(file.1.clone())) } else { Ok(()) }
    }
}
