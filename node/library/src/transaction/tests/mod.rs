//! Operations on a simulated disk.

mod crash;
mod removals;
mod rules;
mod users;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use super::*;
use crate::{
    manifest::{FileEntry, MODE_FILE, MODE_PROGRAM, Manifest},
    path::PackagePath,
    piece::{Extent, FileHasher},
    store::{Access, create_dirs, parent, read_all, sim::SimStore, write_new},
    unpack::{Archives, Limits, Unpacker},
};

const ID: LibraryId = LibraryId([5; 16]);

/// A package to be fetched.
struct Origin {
    manifest: Arc<Manifest>,
    files: BTreeMap<String, Vec<u8>>,
}

impl Origin {
    fn new(version: u64) -> Self {
        let files: BTreeMap<String, Vec<u8>> = [
            ("version.ini", format!("name=P\nversion={version}\n").into_bytes()),
            ("bin/run", vec![version as u8; 50]),
            ("bin/empty", Vec::new()),
            ("data.bin", vec![version as u8; 30 + version as usize]),
            // Only in one of two versions.
            (if version == 1 { "a/b/one" } else { "c/two" }, b"content".to_vec()),
        ]
        .map(|(path, bytes)| (path.to_owned(), bytes))
        .into();
        Self::of(files)
    }

    fn of(files: BTreeMap<String, Vec<u8>>) -> Self {
        let entry = |(path, bytes): (&String, &Vec<u8>)| {
            let mut hasher = FileHasher::new();
            hasher.update(bytes);
            let mode = if path == "bin/run" { MODE_PROGRAM } else { MODE_FILE };
            FileEntry::new(PackagePath::new(path).expect("valid"), mode, hasher.finish())
        };
        let manifest = Manifest::new(files.iter().map(entry).collect()).expect("valid");
        Self { manifest: Arc::new(manifest), files }
    }

    fn id(&self) -> PackageId {
        self.manifest.id()
    }

    fn extent(&self, extent: Extent) -> &[u8] {
        let at = self.manifest.locate(extent).expect("is there");
        &self.files[self.manifest.files()[at.file].path.as_str()][at.offset as usize..][..at.bytes as usize]
    }

    /// Whether `dir` holds the expected files.
    fn is_in(&self, disk: &SimStore, dir: &str) -> bool {
        self.manifest.files().iter().all(|file| {
            let path = format!("{dir}/{}", file.path);
            let mode = disk.metadata(&path).expect("looks").map(|metadata| metadata.executable);
            read_all(disk, &path, 1 << 24).expect("reads").as_ref() == self.files.get(file.path.as_str())
                && mode == Some(file.mode == MODE_PROGRAM)
        })
    }
}

impl Library<SimStore> {
    /// The folder of a package's installation: `local/`, or its temporary location during a reinstall. `None` if
    /// nothing is installed.
    fn installed_place(&self, name: &str) -> Result<Option<String>, TransactionError> {
        let Some(place) = self.place(name)? else { return Ok(None) };
        let local = layout::local(&place);
        if self.store.metadata(&local)?.is_some() {
            return Ok((!self.is_kept(&local)?).then_some(local));
        }
        if let Some(old) = self.old_folder_place(Area::Do, name)? {
            return Ok(Some(old));
        }
        Ok(self.store.metadata(&local)?.map(|_| local))
    }
}

fn open(disk: &SimStore) -> Arc<Library<SimStore>> {
    let (library, recovered) = Library::open(disk.clone(), ID).expect("opens");
    assert!(recovered.failed.is_empty(), "{recovered:?}");
    library
}

/// Fetches the missing extents, with a checkpoint after every second one. The next extent is written while that runs.
fn fetch(
    library: &Arc<Library<SimStore>>,
    origin: &Origin,
    saved: &mut Vec<Extent>,
) -> Result<Download<SimStore>, TransactionError> {
    let mut download = library.download("p", Arc::clone(&origin.manifest))?;
    download.link_unchanged(&library.unchanged("p", &origin.manifest, None)?, &|| true)?;
    let missing: Vec<Extent> = download.have().missing().collect();
    let mut running = None;
    for (count, extent) in missing.into_iter().enumerate() {
        assert!(download.write_extent(Instant::now(), extent, origin.extent(extent))?);
        if count % 2 == 1 {
            running = Some((download.begin_checkpoint(true)?, download.have().iter().collect()));
        }
        if (count % 2 == 0 || download.have().is_full())
            && let Some((step, covered)) = running.take()
        {
            download.end_checkpoint(step.run())?;
            *saved = covered;
        }
    }
    Ok(download)
}

const COPY: Option<(&dyn Unpacker, Limits)> =
    Some((&Archives, Limits { bytes_max: 1 << 20, entries_max: 100, ratio_max: 10 }));

fn install(library: &Arc<Library<SimStore>>, origin: &Origin) -> Result<(), TransactionError> {
    library.install("p", origin.id(), (&Archives, Limits::default()), &Cancel::default()).map(drop)
}

/// A library with the package in place.
fn with_package(origin: &Origin, installed: bool) -> SimStore {
    let disk = SimStore::new();
    let library = open(&disk);
    let download = fetch(&library, origin, &mut Vec::new()).expect("fetches");
    download.commit("p", Vec::new(), None, &Cancel::default()).expect("commits");
    if installed {
        install(&library, origin).expect("installs");
    }
    disk.settle();
    disk
}

/// Replaces the content of a file, or makes it.
fn write(disk: &SimStore, path: &str, bytes: &[u8]) {
    create_dirs(disk, parent(path)).expect("makes");
    if disk.metadata(path).expect("looks").is_some() {
        disk.remove_file(path).expect("removes");
    }
    write_new(disk, path, bytes).expect("writes");
}

fn read(disk: &SimStore, path: &str) -> Option<Vec<u8>> {
    read_all(disk, path, 1 << 20).expect("reads")
}
