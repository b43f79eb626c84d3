//! An outbox: a temporary library folder with one package, which consists of hard links to the files to send.

use std::{
    fs, io,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use tempfile::TempDir;

use crate::{
    cli::exit::{Exit, Failure, Outcome},
    library::{
        path::PackagePath,
        sentinel::{SENTINEL, SENTINEL_BYTES_MAX, Title, is_called},
        store::TREE_DEPTH_MAX,
        transaction::PACKAGE_MARKER,
    },
    net::library::OUTBOX_MARKER,
    platform::files::canonical,
};

/// The package's folder in the outbox.
const FOLDER: &str = "package";

/// An outbox folder, which is removed on drop.
#[derive(Debug)]
pub(super) struct Outbox {
    dir: TempDir,
    title: Title,
    /// The path components of the sent file or folder within the package. Empty if the sent folder is the package's root.
    place: Vec<String>,
}

impl Outbox {
    /// Creates an outbox for the file or folder `given`. The package gets the name of `given`, and the current time as its
    /// version. A folder becomes the package's root, or a subfolder if it contains a reserved name such as `version.ini`.
    pub(super) fn of(given: &Path) -> Outcome<Self> {
        let failed = |error: io::Error| {
            let exit = if error.kind() == io::ErrorKind::NotFound { Exit::NotFound } else { Exit::Usage };
            Failure::new(exit, format!("{}: {error}", given.display()), "name a file or folder that you can read")
        };
        let source = canonical(given).map_err(failed)?;
        if source.join(PACKAGE_MARKER).exists() {
            let message = format!("{} is a fetched package, and may hold your own files too", given.display());
            return Err(Failure::usage(message, "send the package with `banyan library push`"));
        }
        let name = source.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let sentinel = format!("name=\"{name}\"\nversion={seconds}\nunpack=none\n");
        let title = Title::read(&sentinel.as_bytes()[..sentinel.len().min(SENTINEL_BYTES_MAX)], FOLDER)
            .map_err(|error| Failure::usage(format!("{}: {error}", given.display()), "give it another name"))?;
        let dir = make_dir(&source).map_err(failed)?;
        let place = build_package(&source, name, &dir.path().join(FOLDER), &sentinel).map_err(failed)?;
        fs::write(dir.path().join(OUTBOX_MARKER), "").map_err(failed)?;
        Ok(Self { dir, title, place })
    }

    pub(super) fn root(&self) -> &Path {
        self.dir.path()
    }

    pub(super) const fn title(&self) -> &Title {
        &self.title
    }

    /// The path of the sent file or folder at a receiver that stores the package in `folder`. The path uses the separator
    /// of the receiver's operating system.
    pub(super) fn place_in(&self, folder: &str) -> String {
        let separator = if folder.starts_with('/') { "/" } else { "\\" };
        self.place.iter().fold(folder.to_owned(), |path, name| path + separator + name)
    }

    /// The outbox's package as `NAME@VERSION`.
    pub(super) fn selector(&self) -> String {
        format!("{}@{}", self.title.name, self.title.version)
    }
}

/// Creates the outbox next to `source`, so that hard links work, or else in the system's temporary folder.
fn make_dir(source: &Path) -> io::Result<TempDir> {
    let within = |dir: &Path| tempfile::Builder::new().prefix(".banyan-send-").tempdir_in(dir);
    let beside = source.parent().and_then(|above| within(above).ok());
    beside.map_or_else(|| within(&canonical(&std::env::temp_dir())?), Ok)
}

/// Hard-links `source` into the folder `package`, and writes the text `sentinel` to the package's `version.ini`. Returns the
/// path components of `source` within the package.
fn build_package(source: &Path, name: &str, package: &Path, sentinel: &str) -> io::Result<Vec<String>> {
    let is_taken =
        |name: &str| is_called(name, SENTINEL) || PackagePath::new(name).is_ok_and(|path| path.is_reserved());
    let holds_taken =
        source.is_dir() && fs::read_dir(source)?.flatten().any(|it| it.file_name().to_str().is_some_and(is_taken));
    let names = match (source.is_dir() && !holds_taken, is_taken(name)) {
        (true, _) => vec![],
        (false, false) => vec![name.to_owned()],
        (false, true) => vec!["files".to_owned(), name.to_owned()],
    };
    let place = names.iter().fold(package.to_owned(), |path, name| path.join(name));
    fs::create_dir_all(place.parent().unwrap_or(package))?;
    link(source, &place, 0)?;
    fs::write(package.join(SENTINEL), sentinel)?;
    Ok(names)
}

/// Hard-links the tree `from` to `to`, and copies the files that cannot be linked.
fn link(from: &Path, to: &Path, depth: usize) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", from.display()));
    let metadata = from.symlink_metadata().map_err(named)?;
    if depth > TREE_DEPTH_MAX {
        return Err(named(io::Error::other(format!("more than {TREE_DEPTH_MAX} nested folders"))));
    }
    if metadata.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from).map_err(named)? {
            let name = entry?.file_name();
            link(&from.join(&name), &to.join(&name), depth + 1)?;
        }
        // Do not copy read-only permissions: they would prevent the removal of the outbox.
        let permissions = metadata.permissions();
        return if permissions.readonly() { Ok(()) } else { fs::set_permissions(to, permissions) };
    }
    // Symbolic links and devices are hard-linked like files. The node reports any entry that it cannot share.
    match fs::hard_link(from, to) {
        Err(_) if from.is_file() => {
            fs::copy(from, to).map_err(named)?;
            // Preserving the modification time is best effort.
            let _ = fs::File::options().write(true).open(to).and_then(|copy| copy.set_modified(metadata.modified()?));
            Ok(())
        }
        linked => linked.map_err(named),
    }
}
