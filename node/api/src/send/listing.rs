//! Lists a file or folder that a user wants to send.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use banyan_files::library::{Links, Listing};
use banyan_library::{
    Excludes, Sender,
    path::PART_BYTES_MAX,
    transaction::{HOME, PACKAGE_MARKER},
    version_file::{Title, VERSION_FILE},
};
use banyan_system::platform::files::canonical;

/// Maximum number of bytes read from a package's home record or a transfer's version file, which are shorter.
const RECORD_BYTES_MAX: u64 = 1024;

/// Why a path cannot be sent.
#[derive(Debug)]
pub struct ListError {
    /// Whether nothing is at the path.
    pub is_missing: bool,
    /// What is wrong.
    pub message: String,
    /// What to do.
    pub hint: &'static str,
}

/// The treatment of symbolic links, if all of them are to be copied, or those that lead out of the source.
pub const fn links(copies_all: bool, copies_unsafe: bool) -> Links {
    match (copies_all, copies_unsafe, cfg!(windows)) {
        (true, ..) | (_, true, true) => Links::Followed,
        (false, true, false) => Links::KeptInside,
        (false, false, true) => Links::Copied,
        (false, false, false) => Links::Kept,
    }
}

/// Parses the name under which something is to be sent.
pub fn parse_name(text: &str) -> Result<String, String> {
    if Path::new(text).file_name() != Some(text.as_ref()) || text.len() > PART_BYTES_MAX {
        return Err(format!("expected one name of at most {PART_BYTES_MAX} bytes; use --into for the parent folders"));
    }
    Ok(text.to_owned())
}

/// Lists the file or folder `given`. Without a `new_name` it is sent under the name that it is given by, also if that is a
/// link. Blocks.
pub fn list(given: &Path, new_name: Option<&str>, how: (Links, &Excludes)) -> Result<Listing, ListError> {
    let path = given.display();
    let unfit = |message, hint| ListError { is_missing: false, message, hint };
    let source = canonical(given).map_err(|error| ListError {
        is_missing: error.kind() == io::ErrorKind::NotFound,
        message: format!("{path}: {error}"),
        hint: "give a file or folder that you can read",
    })?;
    if is_fetched_package(&source) {
        let message = format!("{path} is a fetched package, and may hold your own files too");
        return Err(unfit(message, "send the package with `banyan library push`"));
    }
    let name = new_name.or_else(|| given.file_name().or(source.file_name())?.to_str()).map(str::to_owned);
    let name = name.ok_or_else(|| unfit(format!("{path} has no name in UTF-8"), "give it another name"))?;
    Listing::of(source, name, how).map_err(|problems| {
        unfit(format!("{path} cannot be sent: {problems}"), "fix these paths, or send an archive instead")
    })
}

/// Whether `dir` is an author's package that a library has fetched. A copy under another name is the user's, and so is
/// the work in a folder that was sent.
fn is_fetched_package(dir: &Path) -> bool {
    let start = |name| {
        let mut text = String::new();
        File::open(dir.join(name))
            .and_then(|file| file.take(RECORD_BYTES_MAX).read_to_string(&mut text))
            .ok()
            .map(|_| text)
    };
    let was_sent = || Sender::of_version(&Title::read(start(VERSION_FILE)?.as_bytes(), VERSION_FILE).ok()?.version);
    dir.join(PACKAGE_MARKER).exists() && start(HOME).is_none_or(|home| dir.ends_with(home)) && was_sent().is_none()
}
