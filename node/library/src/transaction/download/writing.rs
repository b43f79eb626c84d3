//! Writes the pieces of a download, and makes them durable.
//!
//! Verifying, writing and syncing take long, so each is a value of its own that can run on any thread, beside others. Only
//! their bookkeeping needs the [`Download`]. A checkpoint covers the writes that had ended when it began.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use super::Download;
use crate::{
    journal,
    manifest::{MODE_PROGRAM, Manifest, PackageId},
    piece::{self, Location, PIECE_BYTES, Piece, PieceError},
    store::{Access, Kind, SYNC_BATCH, Store, StoreError, data_ranges, parent},
    transaction::{Library, TransactionError},
};

/// Files up to this size are always left in the system's cache.
const CACHED_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The bytes of a piece, which have matched its hash. Nothing else can be written.
#[derive(Debug)]
pub struct Verified<B> {
    package: PackageId,
    piece: Piece,
    at: Location,
    parts: Vec<B>,
}

/// The write of one piece. Its download must outlive it.
#[derive(Debug)]
pub struct PieceWrite<S: Store, B> {
    library: Arc<Library<S>>,
    path: String,
    verified: Verified<B>,
    /// The mode of the file, if that is [made late](super::is_made_late).
    new_mode: Option<u32>,
}

/// The proof that a piece was written.
#[derive(Debug)]
pub struct Written {
    piece: Piece,
    at: Location,
}

/// The work of a checkpoint: syncs files and folders, and then records their pieces in the journal. Its download must outlive it.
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
    /// Verifies that the bytes of all `parts`, in order, are `piece`.
    ///
    /// # Errors
    /// They are not.
    pub fn new(manifest: &Manifest, piece: Piece, parts: Vec<B>) -> Result<Self, PieceError> {
        let at = piece::verify_parts(manifest, piece, &parts)?;
        Ok(Self { package: manifest.id(), piece, at, parts })
    }

    /// The bytes.
    pub fn parts(&self) -> &[B] {
        &self.parts
    }
}

impl<S: Store, B: AsRef<[u8]>> PieceWrite<S, B> {
    /// Where the piece goes.
    pub const fn location(&self) -> Location {
        self.verified.at
    }

    /// Writes the piece. Pass the result to [`Download::end_write`].
    ///
    /// # Errors
    /// The disk is full or fails. The piece then remains missing.
    pub fn run(self) -> Result<Written, TransactionError> {
        let (store, Verified { piece, at, parts, .. }) = (&self.library.store, &self.verified);
        let file = match self.new_mode {
            Some(mode) => self.create(mode)?,
            None => store.open(&self.path, Access::Write)?,
        };
        let (mut offset, mut written_to) = (at.offset, at.offset);
        for part in parts.iter().map(AsRef::as_ref) {
            // Files start out sparse and only this piece is written to this range, so zeros need not be written.
            for range in data_ranges(part) {
                written_to = offset + range.end as u64;
                store.write_at(&file, offset + range.start as u64, &part[range])?;
            }
            offset += part.len() as u64;
        }
        if self.new_mode.is_some() && written_to < offset {
            store.set_len(&file, offset)?;
        }
        if at.bytes == PIECE_BYTES && written_to > at.offset {
            store.begin_sync(&file, at.offset, at.bytes.into());
        }
        Ok(Written { piece: *piece, at: *at })
    }

    fn create(&self, mode: u32) -> Result<S::File, StoreError> {
        let (store, path) = (&self.library.store, &self.path);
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
        for batch in self.files.chunks(SYNC_BATCH) {
            store.sync_all(batch)?;
        }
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
    /// Verifies a piece against the manifest and writes it. Returns whether the piece is new.
    ///
    /// # Errors
    /// The bytes fail verification, or the disk is full or fails. The piece then remains missing.
    pub fn write_piece(&mut self, now: Instant, piece: Piece, bytes: &[u8]) -> Result<bool, TransactionError> {
        let Some(write) = self.begin_write(Verified::new(&self.manifest, piece, vec![bytes])?)? else {
            return Ok(false);
        };
        self.end_write(now, write.run()?);
        Ok(true)
    }

    /// Prepares the write of a piece that no other write is under way for. `None` if the piece is here already.
    ///
    /// # Errors
    /// A checkpoint has failed, or the piece is of another package.
    pub fn begin_write<B>(&mut self, verified: Verified<B>) -> Result<Option<PieceWrite<S, B>>, TransactionError> {
        if self.broken {
            return Err(TransactionError::Broken);
        }
        if verified.package != self.manifest.id() {
            return Err(PieceError::Hash(verified.piece.0).into());
        }
        if self.have.contains(verified.piece) {
            return Ok(None);
        }
        let file = verified.at.file;
        let new_mode = self.unmade.contains(&file).then(|| self.manifest.files()[file].mode);
        Ok(Some(PieceWrite { library: Arc::clone(&self.claim.library), path: self.staged(file), verified, new_mode }))
    }

    /// Records a finished write. The piece can be read now, and is durable after the next checkpoint.
    pub fn end_write(&mut self, now: Instant, Written { piece, at }: Written) {
        if self.unmade.remove(&at.file) {
            self.unnamed.push(at.file);
        }
        self.unsynced.insert(at.file);
        self.written.insert(at.file);
        self.unsaved.insert(piece);
        self.have.insert(piece);
        self.checkpoint.on_written(now, at.bytes.into());
    }

    /// Syncs the written pieces, then records them in the journal.
    ///
    /// # Errors
    /// The disk is full or fails. The download must then be opened again,
    /// since the pieces written after the last checkpoint may be lost.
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
        for file in std::mem::take(&mut self.written) {
            self.unsynced.remove(&file);
            files.push((self.staged(file), Kind::File));
            if !stay_cached && self.manifest.files()[file].size > CACHED_BYTES_MAX {
                uncached.push(self.staged(file));
            }
        }
        let made: Vec<String> = std::mem::take(&mut self.unnamed).into_iter().map(|file| self.staged(file)).collect();
        let folders: BTreeSet<&str> = made.iter().map(|path| parent(path)).collect();
        let folders = folders.into_iter().map(|folder| (folder.to_owned(), Kind::Dir)).collect();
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
