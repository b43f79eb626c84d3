//! Read access to the files of a package.

use std::io::{Read, Seek};

use super::UnpackError;
use crate::{
    manifest::{MODE_PROGRAM, Manifest},
    path::PackagePath,
    scan::{self, Contents, Found},
    store::{ReadAt, Store, StoreError, path_of},
    transaction::modified_ns,
};

/// A file of a package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceFile {
    /// The path in the package.
    pub path: PackagePath,
    /// The size in bytes.
    pub size: u64,
    /// Whether the file is executable.
    pub executable: bool,
}

/// A seekable reader.
pub trait ReadSeek: Read + Seek {}

impl<T: Read + Seek> ReadSeek for T {}

/// A package to unpack.
pub trait Source {
    /// The package's files, sorted by path.
    fn files(&self) -> &[SourceFile];

    /// The package's empty folders.
    fn empty_folders(&self) -> &[String] {
        &[]
    }

    /// A file's (permission bits, modification time in nanoseconds since 1970). Each is `None` if it is unknown.
    fn attributes(&self, file: &SourceFile) -> (Option<u32>, Option<i64>) {
        let _ = file;
        (None, None)
    }

    /// The permission bits of a folder, if they are known.
    fn folder_mode(&self, folder: &str) -> Option<u32> {
        let _ = folder;
        None
    }

    /// Opens one of the package's files.
    ///
    /// # Errors
    /// The disk fails.
    fn open<'a>(&'a self, file: &SourceFile) -> Result<Box<dyn ReadSeek + 'a>, UnpackError>;
}

/// A package in a store.
pub(crate) struct StoreSource<'a, S> {
    store: &'a S,
    dir: String,
    files: Vec<SourceFile>,
    /// Where each file is in the store.
    places: Vec<String>,
    empty_folders: Vec<String>,
}

impl<'a, S: Store> StoreSource<'a, S> {
    /// A source with only the files of `manifest` in `dir`; other files there are ignored.
    pub(crate) fn of_manifest(store: &'a S, dir: &str, manifest: &Manifest) -> Self {
        let mut source =
            Self { store, dir: dir.to_owned(), files: Vec::new(), places: Vec::new(), empty_folders: Vec::new() };
        for (index, file) in manifest.files().iter().enumerate() {
            if let Some(folder) = manifest.empty_folder(index) {
                source.empty_folders.push(folder.to_owned());
                continue;
            }
            source.places.push(path_of(dir, file.path.as_str()));
            source.files.push(SourceFile {
                path: file.path.clone(),
                size: file.size,
                executable: file.mode == MODE_PROGRAM,
            });
        }
        source
    }

    /// A source with all files in `dir`.
    pub(crate) fn new(store: &'a S, dir: &str) -> Result<Self, UnpackError> {
        let Contents { files, empty_folders } = scan::contents(store, dir)?;
        let file = |Found { path, place, metadata }| {
            (SourceFile { path, size: metadata.size, executable: metadata.executable }, place)
        };
        let (files, places) = files.into_iter().map(file).unzip();
        Ok(Self { store, dir: dir.to_owned(), files, places, empty_folders })
    }

    fn place(&self, file: &SourceFile) -> Option<&String> {
        self.places.get(self.files.binary_search_by(|other| other.path.cmp(&file.path)).ok()?)
    }
}

impl<S: Store> Source for StoreSource<'_, S> {
    fn files(&self) -> &[SourceFile] {
        &self.files
    }

    fn empty_folders(&self) -> &[String] {
        &self.empty_folders
    }

    fn attributes(&self, file: &SourceFile) -> (Option<u32>, Option<i64>) {
        let Some(place) = self.place(file) else { return (None, None) };
        (self.store.mode(place).ok().flatten(), self.store.metadata(place).ok().flatten().as_ref().map(modified_ns))
    }

    fn folder_mode(&self, folder: &str) -> Option<u32> {
        let place = scan::place(self.store, &self.dir, &folder.parse().ok()?).ok()?;
        self.store.mode(&place).ok().flatten()
    }

    fn open<'a>(&'a self, file: &SourceFile) -> Result<Box<dyn ReadSeek + 'a>, UnpackError> {
        let place = self.place(file).ok_or_else(|| StoreError::NotFound(file.path.to_string()))?;
        Ok(Box::new(ReadAt::open(self.store, place)?))
    }
}
