//! Symbolic links in a transfer: those that lead out of the folder, and those that switch to a new version.

use std::{
    fs,
    os::unix::fs::{MetadataExt, chown, symlink},
};

use banyan_testkit::is_root;

use crate::{send_dry_runs::NOBODY, send_room::SmallDisk, sending::Lab};

const MIB: usize = 1 << 20;

impl Lab {
    /// Makes or replaces the link `path`.
    fn link(&self, path: &str, text: &str) {
        fs::create_dir_all(self.at(path).parent().expect("is in a folder")).expect("makes");
        let _ = fs::remove_file(self.at(path));
        symlink(text, self.at(path)).expect("links");
    }

    fn link_text(&self, path: &str) -> Option<String> {
        Some(fs::read_link(self.at(path)).ok()?.display().to_string())
    }

    /// Makes `revision` the only one of a model in a Hugging Face cache. Its weights are in the cache's shared store.
    fn model(&self, revision: &str) {
        let _ = fs::remove_dir_all(self.at("hub/model"));
        self.write("hub/model/refs/main", revision);
        self.write(&format!("hub/blobs/ab/{revision}"), format!("weights of {revision}"));
        self.link(&format!("hub/model/blobs/{revision}"), &format!("../../blobs/ab/{revision}"));
        for name in ["weights", "same"] {
            self.link(&format!("hub/model/snapshots/{revision}/{name}"), &format!("../../blobs/{revision}"));
        }
    }

    /// The weights that a program at the receiver loads.
    fn loaded(&self) -> String {
        self.read(&format!("pc.lib/hub/model/snapshots/{}/weights", self.read("pc.lib/hub/model/refs/main")))
    }
}

#[test]
fn model_arrives_with_its_weights_or_the_transfer_fails_and_the_old_revision_stays() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let (plain, copying) =
        (["hub/model", "--into", "hub", "--delete"], ["hub/model", "--into", "hub", "--delete", "--copy-unsafe-links"]);
    lab.model("r1");
    for _ in 0..2 {
        lab.foretell(&plain, 9, "lead nowhere there (--copy-unsafe-links sends their targets): blobs/r1, snapshots/");
    }
    lab.foretell(&copying, 0, "0 added, 1 changed");
    assert_eq!(lab.loaded(), "weights of r1");
    assert_eq!(lab.link_text("pc.lib/hub/model/snapshots/r1/weights").as_deref(), Some("../../blobs/r1"));
    lab.foretell(&plain, 9, "switch only once everything is there: blobs/r1");
    lab.model("r2");
    lab.foretell(&plain, 9, "switch only once everything is there: refs/main");
    assert_eq!(lab.loaded(), "weights of r1");
    lab.foretell(&copying, 0, "3 removed");
    assert_eq!(lab.loaded(), "weights of r2");

    for (flag, name) in [("--copy-unsafe-links", "one"), ("--copy-links", "other")] {
        lab.expect(&["hub/model/snapshots/r2", "--as", name], 9, "lead nowhere there");
        lab.expect(&["hub/model/snapshots/r2", "--as", name, flag], 0, "2 changed");
        assert_eq!(lab.read(&format!("pc.lib/{name}/same")), "weights of r2");
        assert_eq!(lab.inode(&format!("pc.lib/{name}/same")), lab.inode(&format!("pc.lib/{name}/weights")));
    }
}

#[test]
fn only_links_that_work_at_the_source_and_not_at_the_receiver_fail() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("a", &["file", "cache/file"]);
    lab.fill("b", &["file", "cache/file"]);
    for (path, text) in [("shell", "/bin/sh"), ("chain", "shell"), ("dead", "../nothing"), ("next", "../b/file")] {
        lab.link(&format!("a/{path}"), text);
    }
    lab.link("b/back", "../a/file");
    lab.expect(&["a", "--into", "alone"], 9, "their targets): next");
    lab.foretell(&["a", "b"], 0, "has it");
    lab.expect(&["a"], 0, "has it");

    lab.link("a/cached", "cache/file");
    lab.expect(&["a", "b", "--into", "x", "--exclude", "cache"], 9, "their targets): cached");
    lab.link("a/cached", "../b/cache/file");
    lab.expect(&["b", "a", "--into", "y", "--exclude", "cache"], 9, "their targets): cached");
}

#[test]
fn links_in_a_copied_folder_stay_links_only_while_they_stay_in_it() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    for (path, text) in [("outside/lib/real", "real"), ("outside/file", "outside"), ("app/file", "inside")] {
        lab.write(path, text);
    }
    for (path, text) in [("app/lib", "../outside/lib"), ("outside/lib/near", "real"), ("outside/lib/far", "../file")] {
        lab.link(path, text);
    }
    lab.expect(&["app", "--copy-unsafe-links"], 0, "4 added");
    assert_eq!(lab.link_text("pc.lib/app/lib/near").as_deref(), Some("real"));
    assert_eq!(lab.read("pc.lib/app/lib/far"), "outside");
}

#[test]
fn link_switches_only_if_everything_has_arrived() {
    let lab = Lab::new();
    let _pc = lab.ordinary_taker();
    lab.fill("app", &["r1/run", "shared/a"]);
    lab.link("app/current", "r1");
    lab.expect(&["app", "--delete"], 0, "3 added");
    fs::remove_dir_all(lab.at("app/r1")).expect("removes");
    lab.write("app/r2/run", "two");
    lab.link("app/current", "r2");
    // The sender skips a link that it cannot copy.
    lab.link("app/r2/data", "../../unmounted");
    lab.foretell(&["app", "--delete", "--copy-unsafe-links"], 9, "switch only once everything is there: current");
    assert_eq!(lab.read("home/lib/app/current/run"), "r1/run");
    fs::remove_file(lab.at("app/r2/data")).expect("removes");
    if is_root() {
        let give = |user| chown(lab.at("home/lib/app/shared"), Some(user), None).expect("gives it");
        give(0);
        lab.write("app/shared/b", "new");
        lab.expect(&["app", "--delete"], 9, "switch only once everything is there: current");
        assert_eq!(lab.read("home/lib/app/current/run"), "r1/run");
        give(NOBODY);
    }
    lab.link("home/lib/app/current", "mine");
    lab.foretell(&["app", "--delete"], 0, "1 changed, 1 removed");
    assert_eq!(lab.read("home/lib/app/current/run"), "two");
    assert_eq!(lab.link_text("home/lib/app/current.old").as_deref(), Some("mine"));
}

#[test]
fn current_release_is_not_removed_to_make_room() {
    let lab = Lab::new();
    let Some(_disk) = SmallDisk::mount(&lab.at("pc.lib")) else { return };
    let _pc = lab.taker("pc");
    let release = |name: &str, bytes| {
        lab.draw(&format!("app/blobs/{name}"), bytes);
        lab.link(&format!("app/{name}/data"), &format!("../blobs/{name}"));
    };
    let remove = |name: &str| {
        fs::remove_dir_all(lab.at("app").join(name)).expect("removes");
        fs::remove_file(lab.at("app/blobs").join(name)).expect("removes");
    };
    let shards = || ["a", "b", "c"].map(|name| lab.draw(&format!("app/{name}"), 2 * MIB));
    shards();
    release("r1", 3 * MIB);
    release("r2", 3 * MIB);
    lab.link("app/current", "r1");
    lab.write("app/main", "r2\n");
    lab.expect(&["app", "--delete"], 0, "9 added");

    // The link pins one old release, and the pointer file the other.
    remove("r1");
    remove("r2");
    release("r3", 6 * MIB);
    lab.link("app/current", "r3");
    lab.write("app/main", "r3\n");
    lab.foretell(&["app", "--delete"], 9, "MB of room");
    assert!(["current/data", "r2/data"].iter().all(|path| lab.at("pc.lib/app").join(path).exists()));

    // This fits only in batches.
    shards();
    release("r3", MIB);
    lab.foretell(&["app", "--delete"], 0, "2 added, 5 changed, 4 removed");
    assert_eq!([lab.read("pc.lib/app/main"), lab.names("pc.lib/app/blobs").concat()], ["r3\n", "r3"]);
    let changed = |path: &str| {
        let found = lab.at("pc.lib/app").join(path).symlink_metadata().expect("looks");
        (found.ctime(), found.ctime_nsec())
    };
    assert!(["a", "b", "c", "blobs/r3"].iter().all(|path| changed(path) <= changed("main")));
}
