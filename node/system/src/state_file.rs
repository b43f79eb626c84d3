//! A node's state files: atomic replacement, and one rule for files that are missing, damaged or unreadable.
//!
//! | a file that | is |
//! |---|---|
//! | is missing | empty |
//! | cannot be decoded, or is above its bound | *damaged*: it is set aside as `NAME.damaged`, and a new one may take its place |
//! | cannot be read now, or cannot be set aside | *unreadable*: it stays, and is not replaced until it has been read or removed |
//!
//! Either is a [`Loss`], which is logged and returned. [`losses`] finds it again, until the user has removed the file.
//! Every call blocks.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Mutex,
};

use banyan_gossip::sort;

use crate::{
    lock, logging,
    platform::files::{private, write_private},
};

/// The extension of a file that was set aside.
const DAMAGED: &str = "damaged";
/// Maximum number of damaged copies of one file. Further ones replace the last, since the first has the longest history.
const COPIES_MAX: usize = 4;

/// The unreadable files, each with the reason. A file's reader and its writers are often different tasks, and `doctor` is
/// yet another, so this is known by path and not kept in a [`StateFile`].
static UNREADABLE: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// A file that is read whole and replaced whole. Only its owner can read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateFile {
    path: PathBuf,
    bytes_max: u64,
}

/// State that a node has stored and now lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// The file was damaged.
    #[error("a damaged file was set aside as {}", copy.display())]
    Damaged {
        /// Where it is now.
        copy: PathBuf,
    },
    /// The file may be whole, and is left as it is.
    #[error("{} cannot be read: {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        reason: String,
    },
}

impl StateFile {
    /// The file at `path`, which need not exist. It is neither read nor written with more than `bytes_max`.
    pub const fn new(path: PathBuf, bytes_max: u64) -> Self {
        Self { path, bytes_max }
    }

    /// Where the file is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads and decodes the file; `None` if it is missing.
    ///
    /// # Errors
    /// The file is unreadable, or is damaged and has been set aside. That is logged.
    pub fn read<T, E: Display>(&self, decode: impl FnOnce(&[u8]) -> Result<T, E>) -> Result<Option<T>, Loss> {
        let Some(bytes) = self.read_within_bound()? else { return Ok(None) };
        match decode(&bytes) {
            Ok(state) => Ok(Some(state)),
            Err(reason) => Err(self.set_aside(&reason)),
        }
    }

    fn read_within_bound(&self) -> Result<Option<Vec<u8>>, Loss> {
        lock(&UNREADABLE).remove(&self.path);
        match self.read_in_place() {
            Ok(bytes) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(self.set_aside(&error)),
            Err(error) => Err(self.mark_unreadable(error.to_string())),
        }
    }

    /// The bytes of the file; `None` if it is missing. Nothing is set aside or logged: this is for a file without which the
    /// node must not start.
    ///
    /// # Errors
    /// Those of the system, and [`io::ErrorKind::FileTooLarge`] above the bound.
    pub fn read_in_place(&self) -> io::Result<Option<Vec<u8>>> {
        let file = match File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        // A folder has a length too, and is refused by the read.
        let about = file.metadata()?;
        if about.is_file() {
            self.check_bound(about.len())?;
        }
        let mut bytes = Vec::new();
        file.take(self.bytes_max).read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    /// Replaces the file. After a crash or a power cut it has either the old content or the new.
    ///
    /// # Errors
    /// `content` is above the bound, the file is unreadable, or the disk fails.
    pub fn write(&self, content: &[u8]) -> io::Result<()> {
        self.check_write(content)?;
        write_private(&self.path, content).inspect_err(|_| self.remove_temporary())
    }

    /// Replaces the file without waiting for the disk, and returns it. A power cut before the caller has synced it may damage it.
    ///
    /// # Errors
    /// As for [`Self::write`].
    pub fn write_unsynced(&self, content: &[u8]) -> io::Result<File> {
        self.check_write(content)?;
        self.replace_unsynced(content).inspect_err(|_| self.remove_temporary())
    }

    fn replace_unsynced(&self, content: &[u8]) -> io::Result<File> {
        let mut file = private().create(true).truncate(true).open(self.temporary())?;
        file.write_all(content)?;
        fs::rename(self.temporary(), &self.path)?;
        Ok(file)
    }

    /// Sets the file aside, for damage that has shown after it was read.
    pub fn set_aside(&self, reason: &dyn Display) -> Loss {
        self.set_aside_from(&self.path, reason)
    }

    /// Sets the file aside, which the caller has moved to `moved`.
    pub fn set_aside_from(&self, moved: &Path, reason: &dyn Display) -> Loss {
        let copy = copy_path(&self.path);
        match fs::rename(moved, &copy) {
            Ok(()) => log_damage(copy, reason),
            Err(error) => self.mark_unreadable(format!("{reason}, and it cannot be set aside: {error}")),
        }
    }

    /// Sets a copy of a damaged log aside. The log stays, so that its readable part is there until a new file has replaced it.
    /// It must not be appended to before that, since the copy may be a link.
    pub fn set_copy_aside(&self, reason: &dyn Display) {
        // An earlier start may have copied the same file already.
        let copy = match copies(&self.path).find(|copy| look_alike(copy, &self.path)) {
            Some(copy) => copy,
            None => copy_path(&self.path),
        };
        let _ = fs::remove_file(&copy);
        // A link needs no room on a full disk.
        match fs::hard_link(&self.path, &copy).or_else(|_| fs::copy(&self.path, &copy).map(drop)) {
            Ok(()) => drop(log_damage(copy, reason)),
            Err(error) => {
                logging::warn!(path = %self.path.display(), %reason, %error, "a file is damaged, and no copy can be kept");
            }
        }
    }

    /// A loss of this file that the user has not dealt with yet, also one of an earlier run.
    pub fn loss(&self) -> Option<Loss> {
        if let Some(loss) = unreadable(&self.path) {
            return Some(loss);
        }
        copies(&self.path).find(|copy| copy.exists()).map(|copy| Loss::Damaged { copy })
    }

    /// Whether the last read has failed, and the file is still there.
    pub fn is_unreadable(&self) -> bool {
        unreadable(&self.path).is_some()
    }

    fn mark_unreadable(&self, reason: String) -> Loss {
        logging::warn!(path = %self.path.display(), reason, "a file cannot be read; it is left as it is");
        lock(&UNREADABLE).insert(self.path.clone(), reason.clone());
        Loss::Unreadable { path: self.path.clone(), reason }
    }

    fn check_write(&self, content: &[u8]) -> io::Result<()> {
        match unreadable(&self.path) {
            Some(loss) => Err(io::Error::other(loss)),
            None => self.check_bound(content.len() as u64),
        }
    }

    fn check_bound(&self, bytes: u64) -> io::Result<()> {
        if bytes <= self.bytes_max {
            return Ok(());
        }
        let text = format!("{bytes} bytes are more than the {} that this file may have", self.bytes_max);
        Err(io::Error::new(io::ErrorKind::FileTooLarge, text))
    }

    /// The name that [`write_private`] uses too.
    fn temporary(&self) -> PathBuf {
        self.path.with_extension("tmp")
    }

    /// Removes what a failed write has left, which would take the last space on the disk.
    fn remove_temporary(&self) {
        let _ = fs::remove_file(self.temporary());
    }
}

/// The losses among the files directly in `folder` that the user has not dealt with yet.
pub fn losses(folder: &Path) -> Vec<Loss> {
    let mut paths: Vec<PathBuf> = fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path()).collect();
    sort::ascending(&mut paths);
    let mut losses = Vec::new();
    for path in paths {
        if path.extension().is_some_and(|extension| extension == DAMAGED) {
            losses.push(Loss::Damaged { copy: path });
        } else {
            losses.extend(unreadable(&path));
        }
    }
    losses
}

/// Where the damaged file at `path` is to be set aside.
pub fn copy_path(path: &Path) -> PathBuf {
    copies(path).find(|copy| !copy.exists()).unwrap_or_else(|| nth_copy(path, COPIES_MAX))
}

/// Logs that a damaged file has been set aside as `copy`.
pub fn log_damage(copy: PathBuf, reason: &dyn Display) -> Loss {
    logging::warn!(copy = %copy.display(), %reason, "a file is damaged, and is set aside");
    Loss::Damaged { copy }
}

fn copies(path: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=COPIES_MAX).map(move |number| nth_copy(path, number))
}

fn nth_copy(path: &Path, number: usize) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if number > 1 {
        name.push(format!(".{number}"));
    }
    name.push(format!(".{DAMAGED}"));
    name.into()
}

/// Whether both files have the same length and time of change, as two links to one file do.
fn look_alike(one: &Path, other: &Path) -> bool {
    match (fs::metadata(one), fs::metadata(other)) {
        (Ok(one), Ok(other)) => one.len() == other.len() && one.modified().ok() == other.modified().ok(),
        _ => false,
    }
}

fn unreadable(path: &Path) -> Option<Loss> {
    let reason = lock(&UNREADABLE).get(path)?.clone();
    if matches!(path.try_exists(), Ok(false)) {
        lock(&UNREADABLE).remove(path);
        return None;
    }
    Some(Loss::Unreadable { path: path.to_owned(), reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(file: &StateFile) -> Result<Option<u32>, Loss> {
        file.read(|bytes| String::from_utf8_lossy(bytes).parse::<u32>())
    }

    #[test]
    fn what_is_written_is_read_and_what_would_be_refused_is_not_written() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = StateFile::new(folder.path().join("count"), 4);
        assert_eq!(number(&file), Ok(None));
        file.write_unsynced(b"1").expect("it is written");
        assert_eq!(number(&file), Ok(Some(1)));
        file.write(b"1234").expect("it is written");
        assert_eq!(file.write(b"12345").map_err(|error| error.kind()), Err(io::ErrorKind::FileTooLarge));
        assert!(file.write_unsynced(b"12345").is_err());
        assert_eq!((number(&file), file.loss()), (Ok(Some(1234)), None));
    }

    #[test]
    fn damaged_files_are_set_aside_within_a_limit_and_told_until_they_are_removed() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = StateFile::new(folder.path().join("count.txt"), 4);
        let copy = |name: &str| folder.path().join(format!("count.txt.{name}"));
        let cases =
            [("a", "damaged"), ("", "2.damaged"), ("12345", "3.damaged"), ("b", "4.damaged"), ("c", "4.damaged")];
        for (content, name) in cases {
            fs::write(file.path(), content).expect("it is written");
            assert_eq!(number(&file), Err(Loss::Damaged { copy: copy(name) }));
            assert_eq!(fs::read_to_string(copy(name)).expect("it is kept"), content);
            assert_eq!(number(&file), Ok(None));
        }
        assert_eq!(fs::read_to_string(copy("damaged")).expect("it is kept"), "a");
        file.write(b"7").expect("it is written");
        assert_eq!(losses(folder.path()).len(), COPIES_MAX);
        for copy in copies(file.path()) {
            assert_eq!(file.loss(), Some(Loss::Damaged { copy: copy.clone() }));
            fs::remove_file(copy).expect("it is there");
        }
        assert_eq!((file.loss(), losses(folder.path())), (None, Vec::new()));
    }

    #[test]
    fn an_unreadable_file_is_not_replaced_until_it_has_been_read_or_removed() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = StateFile::new(folder.path().join("count"), 4);
        for is_mended in [false, true] {
            // Not even root can read a folder as a file.
            fs::create_dir(file.path()).expect("it is made");
            assert!(matches!(number(&file), Err(Loss::Unreadable { .. })));
            assert!(matches!(losses(folder.path())[..], [Loss::Unreadable { .. }]));
            fs::remove_dir(file.path()).expect("it is still there");
            if is_mended {
                fs::write(file.path(), "7").expect("it is written");
                assert!(file.write(b"1").is_err() && file.write_unsynced(b"1").is_err());
                assert_eq!(number(&file), Ok(Some(7)));
            }
            file.write(b"8").expect("it is written");
            assert_eq!(file.loss(), None);
            fs::remove_file(file.path()).expect("it is there");
        }
    }

    #[test]
    fn a_damaged_log_stays_and_is_copied_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = StateFile::new(folder.path().join("log"), 4);
        file.write(b"ab").expect("it is written");
        file.set_copy_aside(&"a record is wrong");
        file.set_copy_aside(&"a record is wrong");
        assert!(file.path().exists());
        file.write(b"a").expect("it is written");
        let copy = folder.path().join("log.damaged");
        assert_eq!(fs::read(&copy).expect("it is kept"), b"ab");
        assert_eq!(losses(folder.path()), [Loss::Damaged { copy }]);
    }
}
