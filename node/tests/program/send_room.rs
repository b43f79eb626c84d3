//! Transfers to a disk with little room, and into a folder that gives its files a group and an ACL.

use std::{
    fs,
    io::Write,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::Command,
};

use banyan_testkit::{has_root, skip};

use crate::{send_dry_runs::NOBODY, sending::Lab};

const MIB: usize = 1 << 20;
/// A group that the receiver's node is not in.
pub(crate) const STUDENTS: u32 = 4100;

/// A disk of 16 MiB in memory.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts one at `path`. `None` without the right to.
    pub(crate) fn mount(path: &Path) -> Option<Self> {
        fs::create_dir_all(path).expect("makes");
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", "size=16m,mode=755", "none"]).arg(path).output();
        if !mount.is_ok_and(|output| output.status.success()) {
            skip("the right to mount, for a small disk");
            return None;
        }
        Some(Self(path.to_owned()))
    }

    /// Fills the disk until at most `room` bytes are free.
    pub(crate) fn fill(&self, room: u64) {
        let mut filler = fs::File::create(self.0.join(".filler")).expect("makes");
        while filler.write_all(&[1; 4096]).is_ok() {}
        filler.set_len(filler.metadata().expect("looks").len().saturating_sub(room)).expect("shortens");
    }

    pub(crate) fn empty(&self) {
        // There may be none.
        let _ = fs::remove_file(self.0.join(".filler"));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

impl Lab {
    pub(crate) fn draw(&self, path: &str, bytes: usize) {
        let mut content = vec![0; bytes];
        fastrand::fill(&mut content);
        self.write(path, content);
    }

    fn has_arrived(&self, pc: &str, path: &str) -> bool {
        fs::read(self.at(pc).join(path)).ok() == Some(fs::read(self.at(path)).expect("reads"))
    }
}

#[test]
fn files_move_and_are_replaced_on_small_disks_and_a_sending_frees_a_full_one() {
    let lab = Lab::new();
    let [Some(first), Some(second)] = ["pc1.lib", "pc2.lib"].map(|path| SmallDisk::mount(&lab.at(path))) else {
        return;
    };
    let _pcs = (lab.taker("pc1"), lab.taker("pc2"));
    let shards = ["1", "2", "3", "4"].map(|name| format!("data/train/{name}"));
    for name in ["1", "2", "3", "4"] {
        lab.draw(&format!("data/flat/{name}"), 3 * MIB);
    }
    lab.expect(&["data"], 0, "4 added");
    lab.write("pc1.lib/data/mine", "mine");
    let inode = lab.inode("pc1.lib/data/flat/1");
    fs::rename(lab.at("data/flat"), lab.at("data/train")).expect("renames");
    lab.foretell(&["data", "--delete"], 0, "pc1, pc2: 4 added, 0 changed, 4 removed");
    assert_eq!(lab.inode("pc1.lib/data/train/1"), inode);

    for shard in &shards {
        lab.draw(shard, 3 * MIB);
    }
    lab.foretell(&["data", "--delete"], 0, "pc1, pc2: 0 added, 4 changed, 0 removed");
    assert!(shards.iter().all(|shard| lab.has_arrived("pc1.lib", shard) && lab.has_arrived("pc2.lib", shard)));

    // What cannot fit in any order removes nothing.
    fs::remove_file(lab.at(&shards[3])).expect("removes");
    lab.draw("data/next", 9 * MIB);
    lab.foretell(&["data", "--delete"], 9, "MB of room");
    assert!(lab.holds("pc1.lib", &[&shards[3]]));

    lab.draw("data/next", 2 * MIB);
    first.fill(0);
    second.fill(0);
    lab.foretell(&["data", "--delete"], 0, "pc1, pc2: 1 added, 0 changed, 1 removed");
    assert!(lab.has_arrived("pc2.lib", "data/next") && lab.read("pc1.lib/data/mine") == "mine");
}

#[test]
#[cfg(target_os = "linux")]
fn new_files_get_the_group_and_the_acl_of_their_folder() {
    // The default ACL lets the user 4300 read.
    const ACL: &str = "import os, struct, sys
entry = lambda tag, rights, id=0xffffffff: struct.pack('<HHI', tag, rights, id)
acl = struct.pack('<I', 2) + entry(1, 7) + entry(2, 5, 4300) + entry(4, 5) + entry(16, 5) + entry(32, 0)
if sys.argv[1] == 'set': os.setxattr(sys.argv[2], 'system.posix_acl_default', acl)
else: assert entry(2, 5, 4300) in os.getxattr(sys.argv[2], 'system.posix_acl_access')";
    let lab = Lab::new();
    if !has_root("give a folder to any group") {
        return;
    }
    let _pc = lab.ordinary_taker();
    let acl = |verb: &str, path: &str| {
        Command::new("python3").args(["-c", ACL, verb]).arg(lab.at(path)).status().is_ok_and(|it| it.success())
    };
    let group = |path: &str| lab.at("home/lib").join(path).metadata().expect("looks").gid();
    let give = |path: &str| {
        fs::create_dir_all(lab.at(path))
            .and_then(|()| chown(lab.at(path), Some(NOBODY), Some(STUDENTS)))
            .expect("gives it");
        lab.set_mode(path, 0o2755);
    };
    give("home/lib/teaching");
    let has_acls = acl("set", "home/lib/teaching");
    if !has_acls {
        skip("python3, and a temporary folder with access control lists");
    }
    lab.fill("course", &["sheet", "week/x"]);
    lab.set_mode("course/week", 0o750);
    lab.expect(&["course", "--into", "teaching"], 0, "2 added");
    for path in ["teaching/course", "teaching/course/sheet", "teaching/course/week/x"] {
        assert!(group(path) == STUDENTS && (!has_acls || acl("has", &format!("home/lib/{path}"))), "{path}");
    }

    // Only one subfolder has the group, and a file moves there.
    lab.expect(&["course"], 0, "2 added");
    give("home/lib/course/week");
    fs::rename(lab.at("course/sheet"), lab.at("course/week/sheet")).expect("renames");
    lab.fill("course", &["plain", "week/deep/y"]);
    lab.expect(&["course"], 0, "3 added");
    let groups = ["plain", "week/sheet", "week/deep/y"].map(|path| group(&format!("course/{path}")));
    assert_eq!(groups, [NOBODY, STUDENTS, STUDENTS]);
    assert_eq!(lab.names("home/lib/course/week"), ["deep", "sheet", "x"]);
}

#[test]
fn groups_at_the_receiver_stay_without_the_set_group_id_bit_or_the_sender_is_told() {
    let lab = Lab::new();
    if !has_root("give a folder to any group") {
        return;
    }
    let (_ordinary, _root) = (lab.ordinary_taker(), lab.taker("root"));
    lab.fill("course", &["sheet", "week/x"]);
    lab.expect(&["course"], 0, "2 added");
    for library in ["home/lib", "root.lib"] {
        for path in ["course/sheet", "course/week"] {
            chown(lab.at(library).join(path), None, Some(STUDENTS)).expect("gives it");
        }
    }
    lab.write("course/sheet", "corrected");
    lab.set_mode("course/sheet", 0o640);
    lab.fill("course", &["plain", "week/deep/y"]);
    lab.foretell(
        &["course"],
        0,
        "pc: its node is not in the group of the folder or the old file, which so cannot read sheet\n",
    );
    let groups = ["sheet", "week/deep", "week/deep/y", "plain"]
        .map(|path| lab.at("root.lib/course").join(path).metadata().expect("looks").gid());
    assert_eq!(groups, [STUDENTS, STUDENTS, STUDENTS, 0]);
}
