//! Debouncing of file system events: tracks the changed folders within a shared folder (the *root*), and schedules
//! their scans. No IO, and time is an argument.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The quiet period: a folder is scanned when nothing in it has changed for this long.
const QUIET: Duration = Duration::from_millis(700);
/// The longer quiet period, used if other files changed after the version file.
/// A copy operation that wrote the version file first may still be running.
pub(super) const QUIET_UNMARKED: Duration = Duration::from_secs(3);
/// The interval between checks of a folder that never becomes quiet.
const BUSY_EVERY: Duration = Duration::from_secs(5);
/// Maximum number of folders tracked individually. Beyond it, the whole root is rescanned.
const FOLDERS_MAX: usize = 16_384;

/// Whether a file change is likely to complete a package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// This may be the last change.
    Final,
    /// More changes are likely to follow.
    Partial,
}

/// Why a folder is scanned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanReason {
    /// No change has been seen for a while.
    Quiet,
    /// The folder keeps changing.
    Busy,
    /// The user has declared the folder complete.
    Requested,
}

/// The folders that have changed since their last scan.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    folders: BTreeMap<String, Pending>,
    /// Whether changes were lost, so that any folder may have changed.
    overflowed: bool,
}

#[derive(Debug, Clone, Copy)]
struct Pending {
    quiet_at: Instant,
    busy_at: Instant,
}

impl Changes {
    pub(super) fn handle_change(&mut self, now: Instant, folder: &str, change: Change) {
        let quiet_at = now + if change == Change::Final { QUIET } else { QUIET_UNMARKED };
        if let Some(pending) = self.folders.get_mut(folder) {
            pending.quiet_at = quiet_at;
        } else if self.folders.len() < FOLDERS_MAX {
            self.folders.insert(folder.to_owned(), Pending { quiet_at, busy_at: now + BUSY_EVERY });
        } else {
            self.overflowed = true;
        }
    }

    pub(super) const fn handle_overflow(&mut self) {
        self.overflowed = true;
    }

    pub(super) fn is_pending(&self, folder: &str) -> bool {
        self.folders.contains_key(folder)
    }

    /// Whether changes were lost in an overflow, so that the whole root must be scanned again. Clears the flag.
    pub(super) fn poll_overflow(&mut self) -> bool {
        std::mem::take(&mut self.overflowed)
    }

    /// Returns the folders that are due for a scan. A folder that is still changing stays pending.
    pub(super) fn poll_due(&mut self, now: Instant) -> Vec<(String, ScanReason)> {
        let mut due = Vec::new();
        self.folders.retain(|folder, pending| {
            if pending.quiet_at <= now {
                due.push((folder.clone(), ScanReason::Quiet));
            } else if pending.busy_at <= now {
                pending.busy_at = now + BUSY_EVERY;
                due.push((folder.clone(), ScanReason::Busy));
            }
            pending.quiet_at > now
        });
        due
    }

    /// When the next folder is due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.folders.values().map(|pending| pending.quiet_at.min(pending.busy_at)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_folder_does_not_hold_up_a_quiet_one() {
        let (mut changes, start) = (Changes::default(), Instant::now());
        changes.handle_change(start, "done", Change::Final);
        let mut due = Vec::new();
        for second in 0..=BUSY_EVERY.as_secs() {
            let now = start + Duration::from_secs(second);
            due.extend(changes.poll_due(now));
            changes.handle_change(now, "copying", Change::Partial);
        }
        assert_eq!(due, [("done".to_owned(), ScanReason::Quiet), ("copying".to_owned(), ScanReason::Busy)]);
        let quiet = changes.poll_timeout().expect("one is pending");
        assert_eq!(quiet, start + BUSY_EVERY + QUIET_UNMARKED);
        assert_eq!(changes.poll_due(quiet), [("copying".to_owned(), ScanReason::Quiet)]);
        assert_eq!(changes.poll_timeout(), None);
    }

    #[test]
    fn too_many_changed_folders_ask_for_the_whole_root() {
        let (mut changes, now) = (Changes::default(), Instant::now());
        (0..FOLDERS_MAX).for_each(|folder| changes.handle_change(now, &folder.to_string(), Change::Final));
        assert!(!changes.poll_overflow());
        changes.handle_change(now, "one more", Change::Final);
        assert!(changes.poll_overflow() && !changes.poll_overflow());
    }
}
