//! What a transfer removes at its receivers, what it says of that, and modes after a crash.

#![expect(clippy::disallowed_methods, reason = "it polls with a deadline")]

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    thread::sleep,
    time::{Duration, Instant},
};

use banyan_testkit::{LIMIT, Process, until};
use serde_json::{Value, json};

use crate::sending::{Lab, ended, newest_job};

impl Lab {
    /// Writes files that hold their own names into `dir`.
    pub(crate) fn fill(&self, dir: &str, names: &[&str]) {
        names.iter().for_each(|name| self.write(&format!("{dir}/{name}"), name));
    }

    pub(crate) fn holds(&self, dir: &str, names: &[&str]) -> bool {
        names.iter().all(|name| self.at(dir).join(name).symlink_metadata().is_ok())
    }

    /// Sends, and expects the exit `code` and `part` in the output.
    #[track_caller]
    pub(crate) fn expect(&self, words: &[&str], code: i32, part: &str) {
        let (found, text) = self.send(words);
        assert!(found == Some(code) && text.contains(part), "{found:?} {text}");
    }

    pub(crate) fn report(&self, words: &[&str]) -> Value {
        let output = self.command(&[words, &["--format", "json"]].concat()).output().expect("it runs");
        serde_json::from_slice::<Value>(&output.stdout).expect("it is JSON")["data"].take()
    }
}

#[test]
fn only_delete_removes_files_and_never_for_an_empty_source() {
    let lab = Lab::new();
    let (_pc, names) = (lab.taker("pc"), ["a", "part/b", "part/c", "part/d"]);
    lab.fill("data", &names);
    lab.expect(&["data"], 0, "files at pc: 4 added, 0 changed, 0 removed");
    lab.write("pc.lib/data/part/mine", "mine");

    fs::rename(lab.at("data"), lab.at("share")).expect("renames");
    fs::create_dir_all(lab.at("data/lost+found")).expect("makes");
    for flags in [&["--delete"][..], &["--exact"], &["--delete-excluded"], &["--delete", "--standing"]] {
        lab.expect(&[&["data"], flags].concat(), 2, "has no files");
    }
    assert!(!lab.at("pc.lib/data/lost+found").exists());
    lab.expect(&["data"], 0, "0 removed, 4 kept");
    lab.fill("data", &["a"]);
    lab.expect(&["data", "--exclude", "a", "--delete-excluded"], 2, "has no files");
    lab.expect(&["data"], 0, "0 removed, 3 kept");
    lab.fill("other/data", &["w", "x", "y", "z"]);
    lab.expect(&["other/data"], 0, "4 added, 0 changed, 0 removed, 4 kept");
    assert!(lab.holds("pc.lib/data", &names));

    fs::rename(lab.at("share/part"), lab.at("data/renamed")).expect("renames");
    lab.write("data/a", "new");
    let moved = lab.report(&["data", "--delete"]);
    assert_eq!(moved["receivers"][0]["files"], json!({"added": 3, "changed": 1, "removed": 7, "kept": 0}));
    assert_eq!([&moved["changed"], &lab.report(&["data"])["changed"]], [true, false]);
    fs::set_permissions(lab.at("data/a"), fs::Permissions::from_mode(0o666)).expect("sets it");
    lab.expect(&["data"], 0, "0 added, 1 changed, 0 removed");
    lab.expect(&["other/data", "--delete"], 0, "4 added, 0 changed, 4 removed");
    assert!(lab.holds("pc.lib/data", &["part/mine"]) && !lab.holds("pc.lib/data", &["renamed"]));
    lab.expect(&["data", "--delete", "--no-delete"], 2, "cannot be used with");
}

#[test]
fn files_links_and_private_folders_stay_until_delete_is_given() {
    let lab = Lab::new();
    let (_pc, old) = (lab.taker("pc"), ["secret/key", "aux.c", "link", "empty"]);
    lab.fill("data", &["secret/key", "aux.c", "turns"]);
    fs::set_permissions(lab.at("data/secret"), fs::Permissions::from_mode(0o700)).expect("sets it");
    symlink("aux.c", lab.at("data/link")).expect("links");
    fs::create_dir(lab.at("data/empty")).expect("makes");
    lab.expect(&["data"], 0, "4 added");
    fs::remove_dir_all(lab.at("data")).expect("removes");
    lab.fill("data", &["turns/folder"]);
    symlink("turns", lab.at("data/latest")).expect("links");
    lab.expect(&["data"], 0, "2 added, 0 changed, 0 removed, 3 kept");
    lab.expect(&["data", "--no-delete"], 0, "0 added, 0 changed, 0 removed, 3 kept");
    lab.fill("data", &["more"]);
    lab.expect(&["data"], 0, "1 added, 0 changed, 0 removed, 3 kept");
    assert!(lab.holds("pc.lib/data", &old) && lab.holds("pc.lib/data", &["turns.old", "turns/folder"]));
    assert_eq!(lab.at("pc.lib/data/secret").metadata().expect("looks").mode() & 0o077, 0);
    lab.expect(&["data", "--delete"], 0, "0 added, 0 changed, 3 removed\n");
    assert!(old.iter().chain(&["secret"]).all(|name| !lab.holds("pc.lib/data", &[name])));
}

#[test]
fn late_receiver_deletes_if_the_sender_has_asked_for_that_also_in_a_resumed_sending() {
    let mut lab = Lab::new();
    let (early, mut late) = (lab.taker("pc1"), lab.taker("pc2"));
    let cases = [("missed", &[][..]), ("offered", &["--keep-offering", "1h", "--detach"])];
    let names = |case: &str| [format!("{case}-keeps"), format!("{case}-deletes")];
    let all: Vec<String> = cases.iter().flat_map(|(case, _)| names(case)).collect();
    for name in &all {
        lab.fill(name, &["a", "b", "c", "d"]);
        lab.expect(&[name], 0, "files at pc1, pc2: 4 added");
    }
    late.signal("TERM");
    late.ended();
    for (case, flags) in cases {
        for (name, delete) in names(case).iter().zip([&[][..], &["--delete"]]) {
            fs::remove_dir_all(lab.at(name)).expect("removes");
            lab.fill(name, &["new"]);
            lab.send(&[&[name, "--to", "pc1,pc2"], flags, delete].concat());
            until("the first has it", || newest_job(&lab.desk)["state"] != "running");
        }
    }
    lab.desk.signal("KILL");
    lab.desk.ended();
    lab.desk = Process::start(lab.folder.path(), "desk", &["--bootstrap", &early.address()]);
    let _late = lab.start("pc2");
    for name in &all {
        let expected = if name.ends_with("keeps") { &["a", "b", "c", "d", "new"][..] } else { &["new"] };
        for pc in ["pc1.lib", "pc2.lib"] {
            until(&format!("{pc} has {name}"), || lab.names(&format!("{pc}/{name}")) == expected);
        }
    }
}

#[test]
fn modes_arrive_although_the_receiver_died_before_it_had_saved_them() {
    let lab = Lab::new();
    let (pc, image) = (lab.taker("pc"), lab.image());
    fs::set_permissions(lab.at("image"), fs::Permissions::from_mode(0o620)).expect("sets it");
    let child = lab.command(&["image", "--to", "pc", "--rate", "2M"]).spawn().expect("it starts");
    let saved = lab.at("pc.lib/.banyan/get/image/attributes");
    until("the download has begun", || saved.exists());
    drop(pc);
    fs::remove_file(saved).expect("removes");
    let _pc = lab.start("pc");
    let (code, text) = ended(child);
    assert!(code == Some(0) && text.contains("1 added"), "{code:?} {text}");
    assert!(fs::read(lab.at("pc.lib/image/image")).expect("reads") == image);
    assert_eq!(lab.at("pc.lib/image/image").metadata().expect("looks").mode() & 0o777, 0o620);
}

#[test]
fn recovery_sets_the_exact_modes_without_the_sender() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    let names: Vec<String> = (0..300).map(|number| format!("{number}/shared")).collect();
    lab.fill("data", &["first"]);
    lab.expect(&["data"], 0, "1 added");
    for name in &names {
        lab.fill("data", &[name]);
        fs::set_permissions(lab.at("data").join(name), fs::Permissions::from_mode(0o666)).expect("sets it");
    }
    lab.expect(&["data", "--detach"], 0, "has begun");
    let deadline = Instant::now() + LIMIT;
    while !lab.at("pc.lib/data/0").exists() {
        assert!(Instant::now() < deadline, "the commit begins");
        sleep(Duration::from_micros(200));
    }
    drop(pc);
    lab.desk.signal("STOP");
    let library = lab.at("pc.lib");
    let _pc = Process::start(lab.folder.path(), "pc", &["--library", library.to_str().expect("it is text")]);
    let mode = |name| library.join("data").join(name).metadata().expect("looks").mode() & 0o777;
    assert!(names.iter().all(|name| mode(name) == 0o666));
}

#[test]
fn nothing_is_removed_while_its_successor_may_be_left_out() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("model", &["a", "b", "v1"]);
    lab.expect(&["model", "--copy-links"], 0, "3 added");
    fs::remove_file(lab.at("model/v1")).expect("removes");
    symlink("../unmounted/v2", lab.at("model/v2")).expect("links");
    lab.foretell(&["model", "--copy-links", "--delete"], 9, "0 removed, 1 kept");
    assert!(lab.holds("pc.lib/model", &["v1"]));

    // A file that the receiver has already may be a successor too, but a socket is none.
    lab.write("unmounted/v2", "weights");
    let _socket = std::os::unix::net::UnixListener::bind(lab.at("model/socket")).expect("binds");
    fs::remove_file(lab.at("model/b")).and_then(|()| symlink("nowhere", lab.at("model/b"))).expect("links");
    lab.expect(&["model", "--copy-links", "--delete"], 9, "1 added, 0 changed, 0 removed, 1 kept");
    lab.expect(&["model", "--copy-links", "--delete", "--exclude", "b"], 9, "0 added, 0 changed, 1 removed");
}

#[test]
fn bookkeeping_of_a_repository_relates_no_folders() {
    let lab = Lab::new();
    let (_pc, colleague) = (lab.taker("pc"), lab.colleague("pc"));
    let records = [".git/HEAD", ".git/index", ".git/hooks/a", ".git/hooks/b", ".git/refs/heads/index"];
    lab.fill("code", &["a", "b", "c"]);
    lab.fill("code", &records);
    lab.expect(&["code"], 0, "8 added");
    lab.fill("other/code", &["x"]);
    lab.fill("other/code", &records);
    let (code, text) = lab.send_from(&colleague, &["other/code"]);
    assert!(code == Some(9) && text.contains("has little in common"), "{code:?} {text}");

    lab.write("pc.lib/code/.git/index", "after git status");
    lab.write("pc.lib/code/.git/refs/heads/index", "a commit");
    lab.foretell(&["code"], 0, "is now .git/refs/heads/index.old\n");
    fs::remove_dir_all(lab.at("code/.git")).expect("removes");
    lab.fill("code", &[".git/pack"]);
    lab.expect(&["code", "--delete"], 0, "1 added, 0 changed, 5 removed");
}

#[test]
fn what_was_sent_before_it_was_excluded_is_named_once_and_can_be_taken_back() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("course", &["a", "b", "solutions/a"]);
    lab.expect(&["course"], 0, "3 added");
    lab.fill("pc.lib/course", &["solutions/mine"]);
    let words = ["course", "--exclude", "solutions", "--delete-excluded"];
    lab.foretell(&words[..3], 0, "it keeps what it got earlier: solutions/a");
    assert!(!lab.send(&words[..3]).1.contains("earlier"));
    lab.foretell(&words, 0, "0 added, 0 changed, 1 removed");
    assert_eq!(lab.names("pc.lib/course/solutions"), ["mine"]);
}

#[test]
fn sender_is_told_of_a_folder_that_stays_and_an_exact_copy_removes_it() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("env", &["a", "b", "c", "gone/deep/code"]);
    lab.expect(&["env"], 0, "4 added");
    lab.fill("tools", &["x"]);
    lab.expect(&["tools", "--into", "env"], 0, "1 added");
    lab.fill("pc.lib/env", &["gone/deep/__pycache__/code", "logs/today", "mine"]);
    fs::remove_dir_all(lab.at("env/gone")).expect("removes");
    lab.foretell(&["env", "--delete", "--overwrite"], 0, "unless excluded): gone/\n");
    assert!(lab.holds("pc.lib/env", &["gone/deep/__pycache__/code", "mine", "tools/x"]));
    lab.write("pc.lib/env/a", "edited");
    lab.foretell(&["env", "--exact", "--exclude", "logs"], 0, "0 added, 1 changed, 3 removed");
    assert_eq!(lab.names("pc.lib/env"), ["a", "b", "c", "logs"]);
    lab.fill("pc.lib/env", &["mine"]);
    lab.expect(&["env"], 0, "0 removed");
    lab.expect(&["env", "--exact", "--no-delete"], 2, "cannot be used with");
}
