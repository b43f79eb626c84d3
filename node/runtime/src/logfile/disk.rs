//! The implementation of the log file traits on the real file system.

use std::{
    fs::{self, Metadata, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use banyan_system::platform::files::{identity, open_plain, private};
use flate2::read::MultiGzDecoder;

use super::{File, FileId, FileStat, Folder, hash, names};

/// A folder on the disk.
#[derive(Debug, Clone)]
pub struct DiskFolder(PathBuf);

impl DiskFolder {
    /// The folder of the file at `path`, and the file's name.
    pub fn of(path: &Path) -> io::Result<(Self, String)> {
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path does not end in a UTF-8 file name"));
        };
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Ok((Self(folder.to_owned()), name.to_owned()))
    }

    /// The names of the folders in the folder `path`, or of its other entries.
    fn entries(&self, path: &str, are_folders: bool) -> io::Result<Vec<String>> {
        use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let entries = match fs::read_dir(self.0.join(path)) {
            // A log can be followed in a folder that is still to come, or that may not be listed.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) == are_folders {
                names.extend(entry.file_name().into_string());
            }
        }
        Ok(names)
    }

    /// Opens or creates a regular file, and makes sure that its name outlasts a power cut.
    fn open_lasting(&self, name: &str, options: &mut OpenOptions) -> io::Result<DiskFile> {
        let path = self.0.join(name);
        let file = regular(options.read(true).create(true).open(&path)?)?;
        // Not every system can sync a folder.
        let _ = fs::File::open(&self.0).and_then(|folder| folder.sync_all());
        Ok(DiskFile { file, path, is_own: true, gzip: None })
    }
}

impl Folder for DiskFolder {
    type File = DiskFile;

    fn open(&self, name: &str) -> io::Result<Option<DiskFile>> {
        let path = self.0.join(name);
        let file = match open_plain(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => regular(file?)?,
        };
        let gzip = if names::is_gzip(name) { Some(GzipReader::new(&file)?) } else { None };
        Ok(Some(DiskFile { file, path, is_own: false, gzip }))
    }

    fn create(&self, name: &str) -> io::Result<DiskFile> {
        // Windows cannot shorten a file that is open only for appending, so there every write names its offset.
        self.open_lasting(name, private().append(cfg!(unix)))
    }

    fn about(&self, name: &str) -> io::Result<Option<FileStat>> {
        match self.0.join(name).metadata() {
            Ok(metadata) if metadata.is_file() => Ok(Some(about(&metadata))),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(_) | Err(_) => Ok(None),
        }
    }

    fn files(&self, path: &str) -> io::Result<Vec<String>> {
        self.entries(path, false)
    }

    fn folders(&self, path: &str) -> io::Result<Vec<String>> {
        self.entries(path, true)
    }

    fn link_target(&self, name: &str) -> io::Result<Option<String>> {
        let path = self.0.join(name);
        let target = if path.ancestors().any(Path::is_symlink) { path.canonicalize().ok() } else { None };
        Ok(target.and_then(|target| target.into_os_string().into_string().ok()))
    }
}

/// An open file on the disk.
#[derive(Debug)]
pub struct DiskFile {
    file: fs::File,
    path: PathBuf,
    /// Whether the file is open for writing.
    is_own: bool,
    gzip: Option<GzipReader>,
}

impl DiskFile {
    /// Opens or creates a position file, and locks it. Fails with [`io::ErrorKind::WouldBlock`] if another process has it.
    pub fn lock(path: &Path) -> io::Result<Self> {
        let (folder, name) = DiskFolder::of(path)?;
        let opened = folder.open_lasting(&name, private().truncate(false))?;
        // A file system without locks is no reason to refuse.
        if let Err(fs::TryLockError::WouldBlock) = opened.file.try_lock() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(opened)
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        // A child process that another thread is starting shares the lock until it runs its program.
        if self.is_own {
            let _ = self.file.unlock();
        }
    }
}

impl File for DiskFile {
    fn read_at(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if let Some(gzip) = &mut self.gzip {
            return gzip.read_at(&self.file, offset, length);
        }
        // With the buffer reserved, one system call reads everything, so a truncation cannot fall between two partial reads.
        let rest = self.file.metadata()?.len().saturating_sub(offset).min(length as u64);
        let mut bytes = vec![0; rest as usize];
        self.file.seek(SeekFrom::Start(offset))?;
        let count = self.file.read(&mut bytes)?;
        bytes.truncate(count);
        (&mut self.file).take(rest - count as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.write_all(bytes)
    }

    fn cut(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync(&mut self) -> io::Result<()> {
        match self.file.sync_data() {
            // Some systems sync only for a writer, and some file systems not at all.
            Err(error) if !self.is_own || error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    fn about(&self) -> io::Result<FileStat> {
        Ok(about(&self.file.metadata()?))
    }

    fn set_aside(&self, bytes: &[u8]) -> io::Result<String> {
        keep_damaged(&self.path, bytes).map(|copy| copy.display().to_string())
    }
}

/// Keeps `bytes`, the content of the damaged position file at `path`, as `PATH.damaged`: it may be a user's file that was named
/// by mistake. If that name has other content, the copy's name gets a hash. Returns the copy's path.
pub fn keep_damaged(path: &Path, bytes: &[u8]) -> io::Result<PathBuf> {
    let mut copy = path.as_os_str().to_owned();
    copy.push(".damaged");
    let mut held = Vec::new();
    let read = open_plain(Path::new(&copy)).and_then(|file| file.take(bytes.len() as u64 + 1).read_to_end(&mut held));
    if Path::new(&copy).symlink_metadata().is_ok() && (read.is_err() || held != bytes) {
        copy.push(format!("-{:016x}", hash(bytes)));
    }
    private().create(true).truncate(true).open(&copy)?.write_all(bytes)?;
    Ok(copy.into())
}

/// The reader of a gzip file. Going back by more than the last read means decompressing from the start.
#[derive(Debug)]
struct GzipReader {
    decoder: Box<MultiGzDecoder<fs::File>>,
    /// The offset and the bytes that were decompressed last.
    offset: u64,
    bytes: Vec<u8>,
}

impl GzipReader {
    fn new(file: &fs::File) -> io::Result<Self> {
        let mut file = file.try_clone()?;
        file.rewind()?;
        Ok(Self { decoder: Box::new(MultiGzDecoder::new(file)), offset: 0, bytes: Vec::new() })
    }

    fn read_at(&mut self, file: &fs::File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if offset < self.offset {
            *self = Self::new(file)?;
        }
        let passed = (offset - self.offset).min(self.bytes.len() as u64);
        self.bytes.drain(..passed as usize);
        self.offset += passed;
        // A damaged file ends at the damage: an error would stop the feed for as long as the file is there.
        let mut skipped = (&mut self.decoder).take(offset - self.offset);
        let _ = io::copy(&mut skipped, &mut io::sink());
        self.offset = offset - skipped.limit();
        if self.offset < offset {
            return Ok(Vec::new());
        }
        let _ = (&mut self.decoder).take(length.saturating_sub(self.bytes.len()) as u64).read_to_end(&mut self.bytes);
        Ok(self.bytes[..length.min(self.bytes.len())].to_vec())
    }
}

fn regular(file: fs::File) -> io::Result<fs::File> {
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"))
    }
}

fn about(metadata: &Metadata) -> FileStat {
    let nanoseconds = |time: io::Result<SystemTime>| {
        let since = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
    };
    let id = FileId { inode: identity(metadata).inode, born_ns: nanoseconds(metadata.created()) };
    FileStat { id, length: metadata.len(), modified_ns: nanoseconds(metadata.modified()) }
}
