//! Health checks of the node's machine: its disks, its state files and its open files.

use std::{
    net::UdpSocket,
    path::{Path, PathBuf},
    sync::Mutex,
};

use banyan_files::library::FolderState;
use banyan_library::transaction::OWN_DIR;
use banyan_proto::views::checkup::Finding;
use banyan_system::{
    lock,
    platform::{files, process},
    problems::{Kind, Problems, RESTART, Report},
    state_file::{self, Loss},
};

pub(super) const DISK_FULL: Kind = Kind::error("disk_full");
pub(super) const DISK_LOW: Kind = Kind::warning("disk_full");
/// A disk may be mounted after the node has started.
pub(super) const FOLDER_GONE: Kind = Kind::error("folder_gone").after(RESTART);
pub(super) const STATE_LOST: Kind = Kind::error("file_damaged");
pub(super) const FILE_DAMAGED: Kind = Kind::warning("file_damaged");
pub(super) const FILES_OUT: Kind = Kind::error("files_out");
pub(super) const FILES_LOW: Kind = Kind::warning("files_out");

/// The folders of the data directory that have state files. Others may be the user's.
const STATE_FOLDERS: [&str; 2] = ["sendings", "sent-hashes"];

/// The state files that cannot be made again, by their name or that of their folder, each with what its loss means.
const LOSSES: [(&str, &str); 16] = [
    ("transfers", "standing transfers and offline receivers are known only if a peer still has their records"),
    ("receivers", "`banyan send` no longer remembers the machines that are offline"),
    ("sendings", "an interrupted transfer cannot resume: send it again"),
    ("libraries", "folders from `banyan library add` must be added again"),
    ("values", "retained messages of topics may be missing"),
    ("topics-log", "listeners that were behind will see a gap"),
    ("topics-writers", "the node no longer remembers which topic writers are offline"),
    ("sessions", "MQTT clients have lost their sessions and queues"),
    ("publications", "subscribers are not informed of earlier publications"),
    ("recordings.json", "earlier recordings are never deleted, and do not count towards the quota"),
    ("viewers.secret", "invitations to viewers are revoked"),
    ("sharing.json", "the screen sharing page must be reopened with `banyan share`"),
    ("owed", "pending runs of --library-on-arrival are dropped"),
    ("delivered", "files in the inbox are treated as your own"),
    ("wanted", "the library no longer knows why its downloads were started"),
    ("sources", "the library no longer knows which peers its packages came from"),
];

/// The error number of a process that is out of files, on all Unix systems.
const EMFILE: i32 = 24;
/// With less free space than this, in bytes, a disk is low; and with less than that, full.
const FREE_BYTES_LOW: u64 = 1 << 30;
const FREE_BYTES_FULL: u64 = 16 << 20;

/// Checks the machine of one node.
#[derive(Debug)]
pub(crate) struct Machine {
    data_dir: Option<PathBuf>,
    problems: Problems,
    /// Held during a review, so that an older result does not overwrite a newer one.
    turn: Mutex<()>,
}

/// The results of a review.
#[derive(Default)]
struct Review {
    problems: Vec<(Kind, Report)>,
    passed: Vec<Finding>,
}

impl Machine {
    pub(crate) const fn new(data_dir: Option<PathBuf>, problems: Problems) -> Self {
        Self { data_dir, problems, turn: Mutex::new(()) }
    }

    /// Raises and clears the machine's problems, given the library's `folders`. Returns the checks that passed. It blocks.
    pub(super) fn review(&self, folders: &[(PathBuf, FolderState)]) -> Vec<Finding> {
        let _turn = lock(&self.turn);
        let mut review = Review::default();
        review.open_files();
        if let Some(data_dir) = &self.data_dir {
            review.disk(data_dir);
            review.state_files(data_dir);
            for name in STATE_FOLDERS {
                review.state_files(&data_dir.join(name));
            }
        }
        for (folder, state) in folders {
            match state {
                FolderState::Writable => {
                    review.disk(folder);
                    review.state_files(&folder.join(OWN_DIR));
                }
                // A disc or an image has no free space, and needs none.
                FolderState::ReadOnly => {}
                FolderState::Closed(reason) => {
                    let text = format!("a library folder is not shared: {reason}");
                    let remedy =
                        "mount its disk, or remove the folder from the settings (`banyan library remove-root`)";
                    review.problems.push((FOLDER_GONE, Report::new(folder.display(), text, remedy)));
                }
            }
        }
        let kinds = [DISK_FULL, DISK_LOW, FOLDER_GONE, STATE_LOST, FILE_DAMAGED, FILES_OUT, FILES_LOW];
        self.problems.replace_all(&kinds, review.problems);
        review.passed
    }
}

impl Review {
    fn open_files(&mut self) {
        let limit = process::open_files_max();
        let open = match process::open_files() {
            Some(open) => open as u64,
            // Counting the open files needs a file descriptor itself.
            None if is_out_of_files() => limit.unwrap_or_default(),
            None => 0,
        };
        let Some(limit) = limit else {
            return self
                .passed
                .push(Finding::ok("open_files", format!("the node has {open} files open, and no limit")));
        };
        let seen = format!("the node has {open} files open, with a limit of {limit}");
        if open < limit / 4 * 3 {
            return self.passed.push(Finding::ok("open_files", seen));
        }
        let remedy =
            "raise the limit: set LimitNOFILE=65536 in the systemd unit, or run ulimit -n before starting the node";
        self.problems.push((if open >= limit { FILES_OUT } else { FILES_LOW }, Report::new("", seen, remedy)));
    }

    fn disk(&mut self, path: &Path) {
        let shown = path.display();
        let (kind, text, remedy) = match files::free_bytes(path) {
            Err(error) => (
                FOLDER_GONE,
                format!("{shown} cannot be accessed: {error}"),
                "check that the disk is mounted and that the node's user owns the folder",
            ),
            Ok(free) => {
                let seen = format!("{shown} has {} MiB free", free >> 20);
                match free {
                    ..FREE_BYTES_FULL => (DISK_FULL, seen, "free some disk space: the next write may fail"),
                    FREE_BYTES_FULL..FREE_BYTES_LOW => (DISK_LOW, seen, "free some disk space before the disk is full"),
                    _ => return self.passed.push(Finding::ok("disk", seen)),
                }
            }
        };
        self.problems.push((kind, Report::new(shown, text, remedy)));
    }

    fn state_files(&mut self, folder: &Path) {
        self.problems.extend(state_file::losses(folder).iter().map(lost_file));
    }
}

fn is_out_of_files() -> bool {
    UdpSocket::bind(("127.0.0.1", 0)).is_err_and(|error| error.raw_os_error() == Some(EMFILE))
}

fn lost_file(loss: &Loss) -> (Kind, Report) {
    let (Loss::Damaged { copy: path } | Loss::Unreadable { path, .. }) = loss;
    let (kind, text) = match meaning(path) {
        Some(meaning) => (STATE_LOST, format!("{loss}; {meaning}")),
        None => (FILE_DAMAGED, format!("{loss}; the node runs without this file")),
    };
    let remedy = match (loss, kind) {
        (Loss::Unreadable { .. }, _) => {
            "nothing is saved to this file: fix its permissions or the disk and restart the node, or delete the file"
        }
        (_, STATE_LOST) => {
            "stop the node and restore the file from a backup, or accept the loss; then delete the damaged copy"
        }
        _ => "delete the damaged copy; if this happens again, check the disk",
    };
    (kind, Report::new(path.display(), text, remedy))
}

/// The consequence of losing the state file at `path`, or the file that `path` is a copy of. `None` if the loss is harmless.
fn meaning(path: &Path) -> Option<&'static str> {
    let file = path.file_name()?.to_str()?;
    let folder = path.parent()?.file_name().and_then(|name| name.to_str()).filter(|name| STATE_FOLDERS.contains(name));
    let name = folder.unwrap_or(file);
    let is_it = |known: &str| name.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    LOSSES.iter().find(|(known, _)| is_it(known)).map(|(_, meaning)| *meaning)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_harm_only_if_it_cannot_be_made_again() {
        let kind = |path: &str| lost_file(&Loss::Damaged { copy: Path::new("/state").join(path) }).0;
        for path in ["receivers.damaged", "values.2.damaged", "recordings.json.damaged", "sendings/4711.damaged"] {
            assert_eq!(kind(path), STATE_LOST, "{path}");
        }
        for path in ["uplinks.damaged", "incarnation.3.damaged", "sent-hashes/values.damaged"] {
            assert_eq!(kind(path), FILE_DAMAGED, "{path}");
        }
    }
}
