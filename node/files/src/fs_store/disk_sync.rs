//! Makes many files durable by one `syncfs` of their whole file system. An `fsync` of each would cost more than writing them.

use std::{os::fd::OwnedFd, sync::Mutex};

use banyan_system::lock;

/// Fewer files than this are synced one by one, which does not wait for the writes of other programs.
const FILES_MIN: usize = 64;

/// The sync of a store's file system, as long as that can be trusted.
#[derive(Debug)]
pub(super) struct DiskSync(Mutex<bool>);

impl DiskSync {
    pub(super) fn new(root: &OwnedFd) -> Self {
        Self(Mutex::new(system::is_trusted(root)))
    }

    /// Tries to make `files` files below `root` durable. After `false`, each has to be synced, and reports its own errors.
    pub(super) fn try_sync(&self, root: &OwnedFd, files: usize) -> bool {
        if files < FILES_MIN {
            return false;
        }
        // The kernel reports a failed write only once, maybe to another download. So after a failure `syncfs` is never
        // used again.
        let mut is_trusted = lock(&self.0);
        *is_trusted = *is_trusted && system::sync(root);
        *is_trusted
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::os::fd::OwnedFd;

    use rustix::fs;

    /// The types of ext4, XFS, Btrfs, F2FS and tmpfs. Network and FUSE file systems may not pass `syncfs` on.
    const LOCAL_TYPES: [u32; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x0102_1994];

    pub(super) fn is_trusted(root: &OwnedFd) -> bool {
        fs::fstatfs(root).is_ok_and(|stat| LOCAL_TYPES.contains(&(stat.f_type as u32)))
            && std::fs::read_to_string("/proc/sys/kernel/osrelease").is_ok_and(|release| reports_errors(&release))
    }

    /// Whether `syncfs` reports all failures in this release of Linux. It has done so since 5.17.
    fn reports_errors(release: &str) -> bool {
        let mut numbers = release.split(|char: char| !char.is_ascii_digit()).map(|number| number.parse::<u32>().ok());
        numbers.next().flatten().zip(numbers.next().flatten()) >= Some((5, 17))
    }

    pub(super) fn sync(root: &OwnedFd) -> bool {
        // Without a journal, ext4 writes its last metadata after it has flushed the disk's cache. `fsync` flushes again.
        fs::syncfs(root).and_then(|()| fs::fsync(root)).is_ok()
    }

    #[test]
    fn old_and_unknown_kernels_are_not_trusted() {
        let releases = ["4.19.0-27-amd64", "5.8.1", "", "x", "5.17-rc1\n", "6.1.0-18-amd64\n"];
        assert_eq!(releases.map(reports_errors), [false, false, false, false, true, true]);
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::os::fd::OwnedFd;

    pub(super) const fn is_trusted(_: &OwnedFd) -> bool {
        false
    }

    pub(super) const fn sync(_: &OwnedFd) -> bool {
        false
    }
}
