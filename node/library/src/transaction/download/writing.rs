//! Writes the extents of a download, and makes them durable.
//!
//! Verifying, writing and syncing take long, so each is a value of its own that can run on any thread, beside others. Only
//! their bookkeeping needs the [`Download`]. A checkpoint covers the writes that had ended when it began.

use std::{sync::Arc, time::Instant};

use super::{Download, staged_in};
use crate::{
    attributes::{Attributes, MODE_BITS},
    journal,
    manifest::{MODE_PROGRAM, Manifest, PackageId},
    piece::{self, Extent, ExtentError, Location, PIECE_BYTES},
    store::{Access, Kind, Store, StoreError, data_ranges},
    transaction::{Library, TransactionError},
    write_mode::WriteMode,
};

/// Files up to this size are always left in the system's cache.
const CACHED_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The bytes of some extents, which have matched their hashes. Nothing else can be written.
#[derive(Debug)]
pub struct Verified<B> {
    package: PackageId,
    extents: Vec<(Extent, Location)>,
    parts: Vec<B>,
}

/// The write of extents of one piece. Its download must outlive it.
#[derive(Debug)]
pub struct PieceWrite<S: Store, B> {
    library: Arc<Library<S>>,
    manifest: Arc<Manifest>,
    /// The staging folder.
    new: String,
    /// The attributes, whose dates the files that are made late get at once. That saves opening and syncing them again.
    attributes: Option<Arc<Attributes>>,
    /// Whether they get their exact modes at once too.
    sets_modes: bool,
    verified: Verified<B>,
    /// For each extent, whether its file is [made late](super::is_made_late).
    is_new: Vec<bool>,
}

/// The proof that extents were written.
#[derive(Debug)]
pub struct Written {
    extents: Vec<(Extent, Location)>,
    /// The attributes that the new files were dated by.
    attributes: Option<Arc<Attributes>>,
}

/// The work of a checkpoint: syncs files and folders, and then records their extents in the journal. Its download must outlive it.
#[derive(Debug)]
pub struct SyncStep<S: Store> {
    library: Arc<Library<S>>,
    files: Vec<(String, Kind)>,
    folders: Vec<(String, Kind)>,
    journal: (S::File, u64),
    record: Vec<u8>,
    /// The files to drop from the system's cache afterwards.
    uncached: Vec<String>,
}

/// The proof that a checkpoint is durable. It holds the journal and its length.
#[derive(Debug)]
pub struct Synced<S: Store>((S::File, u64));

impl<B: AsRef<[u8]>> Verified<B> {
    /// Verifies that the bytes of all `parts`, in order, are those of `extents`.
    ///
    /// # Errors
    /// They are not.
    pub fn new(
        manifest: &Manifest,
        extents: impl IntoIterator<Item = Extent>,
        parts: Vec<B>,
    ) -> Result<Self, ExtentError> {
        Ok(Self { package: manifest.id(), extents: piece::verify_parts(manifest, extents, &parts)?, parts })
    }

    /// Each extent with its location and its bytes.
    pub fn extents(&self) -> impl Iterator<Item = (Extent, Location, impl Iterator<Item = &[u8]>)> {
        piece::split(&self.extents, &self.parts)
    }
}

impl<S: Store, B: AsRef<[u8]>> PieceWrite<S, B> {
    /// Where the extents go.
    pub fn locations(&self) -> impl ExactSizeIterator<Item = Location> {
        self.verified.extents.iter().map(|(_, at)| *at)
    }

    /// Writes the extents, those of a whole MiB in `mode`. Pass the result to [`Download::end_write`].
    ///
    /// # Errors
    /// The disk is full or fails. The extents then remain missing.
    pub fn run(self, mode: WriteMode) -> Result<Written, TransactionError> {
        for ((_, at, parts), is_new) in self.verified.extents().zip(&self.is_new) {
            self.write(at, &parts.collect::<Vec<_>>(), *is_new, mode)?;
        }
        Ok(Written { extents: self.verified.extents, attributes: self.attributes })
    }

    fn write(&self, at: Location, parts: &[&[u8]], is_new: bool, mode: WriteMode) -> Result<(), StoreError> {
        let (store, entry) = (&self.library.store, &self.manifest.files()[at.file]);
        let path = staged_in(&self.new, entry);
        let file = if is_new { self.create(&path, entry.mode)? } else { store.open(&path, Access::Write)? };
        let (mut offset, mut written_to) = (at.offset, at.offset);
        let is_dense = |part: &&[u8]| matches!(&data_ranges(part)[..], [range] if range.len() == part.len());
        if at.bytes == PIECE_BYTES && parts.iter().all(is_dense) {
            store.write_parts(&file, offset, parts, mode)?;
            written_to += u64::from(at.bytes);
        } else {
            for part in parts {
                // Files start out sparse and only this extent is written to this range, so zeros need not be written.
                for range in data_ranges(part) {
                    written_to = offset + range.end as u64;
                    store.write_at(&file, offset + range.start as u64, &part[range])?;
                }
                offset += part.len() as u64;
            }
        }
        if is_new && written_to < offset {
            store.set_len(&file, offset)?;
        }
        if is_new && let Some(attributes) = &self.attributes {
            // A file that is made has the manifest's mode, and must stay open to its owner in case the download resumes.
            if let Some(mode) = attributes.exact_mode(at.file).map(|mode| mode & MODE_BITS)
                && self.sets_modes
                && mode != entry.mode
                && mode & 0o600 == 0o600
            {
                store.set_file_mode(&file, mode)?;
            }
            if let Some(modified_ns) = attributes.modified_ns(at.file) {
                store.set_modified(&file, modified_ns);
            }
        }
        if at.bytes == PIECE_BYTES && written_to > at.offset {
            store.begin_sync(&file, at.offset, at.bytes.into());
        }
        Ok(())
    }

    fn create(&self, path: &str, mode: u32) -> Result<S::File, StoreError> {
        let store = &self.library.store;
        let file = match store.open(path, Access::Create) {
            // An earlier attempt has failed half way.
            Err(StoreError::Exists(_)) => store.remove_file(path).and_then(|()| store.open(path, Access::Create)),
            made => made,
        }?;
        if mode == MODE_PROGRAM {
            store.set_executable(&file, true)?;
        }
        Ok(file)
    }
}

impl<S: Store> SyncStep<S> {
    /// Carries the checkpoint out. Pass the result to [`Download::end_checkpoint`], also if it is an error.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub fn run(self) -> Result<Synced<S>, TransactionError> {
        let (store, (journal, length)) = (&self.library.store, self.journal);
        store.sync_all(&self.files)?;
        store.sync_all(&self.folders)?;
        if !self.record.is_empty() {
            store.write_at(&journal, length, &self.record)?;
            store.sync(&journal)?;
        }
        for file in self.uncached.iter().filter_map(|path| store.open(path, Access::Read).ok()) {
            store.uncache(&file);
        }
        Ok(Synced((journal, length + self.record.len() as u64)))
    }
}

impl<S: Store> Download<S> {
    /// Verifies an extent against the manifest and writes it. Returns whether the extent is new.
    ///
    /// # Errors
    /// The bytes fail verification, or the disk is full or fails. The extent then remains missing.
    pub fn write_extent(&mut self, now: Instant, extent: Extent, bytes: &[u8]) -> Result<bool, TransactionError> {
        let verified = Verified::new(&self.manifest, [extent], vec![bytes])?;
        if self.have.contains(extent) && !self.broken {
            return Ok(false);
        }
        let write = self.begin_write(verified)?;
        self.end_write(now, write.run(WriteMode::Cached)?);
        Ok(true)
    }

    /// Prepares the write of missing extents that no other write is under way for.
    ///
    /// # Errors
    /// A checkpoint has failed, or an extent is of another package or not missing.
    pub fn begin_write<B>(&mut self, verified: Verified<B>) -> Result<PieceWrite<S, B>, TransactionError> {
        if self.broken {
            return Err(TransactionError::Broken);
        }
        let is_foreign = |extent: Extent| verified.package != self.manifest.id() || self.have.contains(extent);
        if let Some((extent, _)) = verified.extents.iter().find(|(extent, _)| is_foreign(*extent)) {
            return Err(ExtentError::NoSuchExtent(extent.0).into());
        }
        Ok(PieceWrite {
            library: Arc::clone(&self.claim.library),
            manifest: Arc::clone(&self.manifest),
            new: self.work.fresh(),
            attributes: self.attributes.clone(),
            sets_modes: self.is_new_folder && self.attributes.as_ref().is_some_and(|attributes| attributes.pushed),
            is_new: verified.extents.iter().map(|(_, at)| self.unmade.contains(at.file)).collect(),
            verified,
        })
    }

    /// Records a finished write. Its extents can be read now, and are durable after the next checkpoint.
    pub fn end_write(&mut self, now: Instant, Written { extents, attributes }: Written) {
        let is_dated = attributes.is_some() && attributes == self.attributes;
        for (extent, at) in extents {
            if self.unmade.remove(at.file) {
                self.unnamed.push(at.file);
                if is_dated {
                    self.dated.insert(at.file);
                }
            }
            self.unsynced.insert(at.file);
            self.written.insert(at.file);
            self.unsaved.insert(extent);
            self.have.insert(extent);
            self.checkpoint.on_written(now, at.bytes.into());
        }
    }

    /// Syncs the written extents, then records them in the journal.
    ///
    /// # Errors
    /// The disk is full or fails. The download must then be opened again,
    /// since the extents written after the last checkpoint may be lost.
    pub fn checkpoint(&mut self) -> Result<(), TransactionError> {
        let step = self.begin_checkpoint(true)?;
        self.end_checkpoint(step.run())
    }

    /// Prepares a checkpoint. Writes may go on while it runs. Large files then leave the system's cache unless they
    /// `stay_cached` for peers: a disk image would push everything else out.
    ///
    /// # Errors
    /// An earlier checkpoint has failed, or has not ended.
    pub fn begin_checkpoint(&mut self, stay_cached: bool) -> Result<SyncStep<S>, TransactionError> {
        let journal = self.journal.take().ok_or(TransactionError::Broken)?;
        let record = journal::record(self.manifest.id(), journal.1, std::mem::take(&mut self.unsaved));
        let (mut files, mut uncached) = (Vec::new(), Vec::new());
        let new = self.work.fresh();
        for file in std::mem::take(&mut self.written).iter() {
            self.unsynced.remove(file);
            files.push((staged_in(&new, &self.manifest.files()[file]), Kind::File));
            if !stay_cached && self.manifest.files()[file].size > CACHED_BYTES_MAX {
                uncached.push(self.staged(file));
            }
        }
        let made = std::mem::take(&mut self.unnamed);
        let folders = self.staged_folders(made.into_iter()).into_iter().map(|folder| (folder, Kind::Dir)).collect();
        self.checkpoint.on_durable();
        Ok(SyncStep { library: Arc::clone(&self.claim.library), files, folders, journal, record, uncached })
    }

    /// Takes the `result` of a checkpoint.
    ///
    /// # Errors
    /// As [`Download::checkpoint`].
    pub fn end_checkpoint(&mut self, result: Result<Synced<S>, TransactionError>) -> Result<(), TransactionError> {
        // After a failure it is unknown which data is durable, even if a later sync succeeds. So the journal stays closed.
        self.broken = result.is_err();
        self.journal = Some(result?.0);
        Ok(())
    }
}
