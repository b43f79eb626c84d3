//! A dry run says what the transfer will do, and the counts say what it has done: also where the node lacks rights.

use std::{
    fs,
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    process::{Command, Stdio},
};

use banyan_testkit::{Process, has_root, is_root, until};

use crate::sending::Lab;

/// The user and the group `nobody`.
pub(crate) const NOBODY: u32 = 65534;
/// The words of a dry run, and those of the transfer in their place.
const TENSES: [(&str, &str); 5] = [
    ("would have it", "has it"),
    ("nodes would have", "nodes have"),
    ("dry run at", "files at"),
    ("would become", "is now"),
    ("would arrive", "has arrived"),
];

/// What the transfer must print whose dry run has printed `text`.
pub(crate) fn come_true(text: &str) -> String {
    TENSES.iter().fold(summary(text), |text, (would, has)| text.replace(would, has))
}

/// `text` without the paths of a dry run, and without the lines of progress and of the rate.
pub(crate) fn summary(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !["  ", "send ", "sent "].iter().any(|it| line.starts_with(it))).collect()
}

impl Lab {
    /// As [`Lab::expect`], after a dry run that must say the same. Returns the text of that.
    #[track_caller]
    pub(crate) fn foretell(&self, words: &[&str], code: i32, part: &str) -> String {
        let (dry_code, dry) = self.send(&[words, &["--dry-run"]].concat());
        let (found, text) = self.send(words);
        assert!(found == Some(code) && text.contains(part), "{found:?} {text}");
        assert_eq!((dry_code, come_true(&dry)), (found, summary(&text)));
        dry
    }

    pub(crate) fn set_mode(&self, path: &str, mode: u32) {
        fs::set_permissions(self.at(path), fs::Permissions::from_mode(mode)).expect("sets it");
    }

    /// Starts a node that takes everything into `home/lib`, and that modes bind even if the tests run as root.
    pub(crate) fn ordinary_taker(&self) -> Process {
        fs::create_dir_all(self.at("home/lib")).expect("makes");
        self.set_mode("", 0o755);
        let node = Process::spawn(&self.at("home"), "pc", |command| {
            command.args(["--library-accept", "all", "--bootstrap", &self.desk.address(), "--library"]);
            command.arg(self.at("home/lib"));
            if is_root() {
                // The folder of the build may be closed to others.
                let program = self.at("banyan");
                if fs::hard_link(command.get_program(), &program).is_err() {
                    // A file that this process writes stays open in each child that another test forks meanwhile, and
                    // cannot be executed until that child has called `exec`.
                    let copied = Command::new("cp").arg(command.get_program()).arg(&program).status();
                    assert!(copied.is_ok_and(|status| status.success()), "the binary is copied");
                }
                for folder in ["home", "home/lib"] {
                    chown(self.at(folder), Some(NOBODY), Some(NOBODY)).expect("gives it away");
                }
                // Another user's node does not share the key.
                let invitation = self.desk.json(&["invite"]).expect("it invites");
                command.args(["--join", invitation["token"].as_str().expect("a token")]);
                let mut ordinary = Command::new(program);
                ordinary.args(command.get_args()).env_clear().env("HOME", self.at("home")).uid(NOBODY).gid(NOBODY);
                ordinary.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
                *command = ordinary;
            }
        });
        self.write("hello", "hello");
        until("it takes something", || self.send(&["hello"]).0 == Some(0));
        node
    }
}

#[test]
fn dry_run_names_old_copies_and_folders_that_stay() {
    let lab = Lab::new();
    fs::create_dir(lab.at("inbox")).expect("makes");
    let _pc = lab.start_with("pc", &["--library-inbox", lab.at("inbox").to_str().expect("it is text")]);
    lab.write("note", "note");
    until("it takes something", || lab.send(&["note"]).0 == Some(0));
    lab.fill("run", &["a", "b", "c", "d", "used/x", "kind/x"]);
    lab.foretell(&["run"], 0, "6 added");
    lab.fill("pc.lib/run", &["used/mine", "kind/mine"]);
    for folder in ["run/used", "run/kind"] {
        fs::remove_dir_all(lab.at(folder)).expect("removes");
    }
    lab.fill("run", &["kind", "z/z"]);
    lab.fill("pc.lib/run", &["z"]);
    let dry = lab.foretell(&["run", "--delete"], 0, "is now z.old, kind.old");
    assert!(dry.contains("remove  used/x\n") && !dry.contains("remove  used/\n"), "{dry}");

    lab.fill("pc.lib/run", &["a.old"]);
    lab.write("pc.lib/run/a", "mine");
    lab.write("run/b", "new");
    lab.foretell(&["run"], 0, "is now .banyan/old/run/a.old2");
    assert_eq!([lab.read("pc.lib/run/a.old"), lab.read("pc.lib/.banyan/old/run/a.old2")], ["a.old", "mine"]);

    lab.write("inbox/note", "mine");
    lab.foretell(&["note"], 0, "in its inbox is now note.old");
    fs::remove_file(lab.at("inbox/note")).expect("removes");
    lab.foretell(&["note"], 0, "1 added");
}

#[test]
fn steps_that_the_node_may_not_take_are_foretold_and_not_counted() {
    let lab = Lab::new();
    if !has_root("give files to another user") {
        return;
    }
    let _pc = lab.ordinary_taker();
    lab.fill("run", &["a", "b", "tool", "theirs/changed", "theirs/lost"]);
    lab.foretell(&["run", "--delete"], 0, "5 added");
    for path in ["home/lib/run/theirs", "home/lib/run/tool"] {
        chown(lab.at(path), Some(0), None).expect("takes it");
    }
    fs::remove_file(lab.at("run/theirs/lost")).expect("removes");
    for path in ["run/a", "run/theirs/changed"] {
        lab.write(path, "new");
    }
    // The node may not set the mode of this one, and replaces it.
    lab.set_mode("run/tool", 0o755);
    lab.foretell(&["run", "--delete"], 9, "0 added, 2 changed, 0 removed");
    // A file that has moved to where it cannot arrive stays where it was.
    fs::rename(lab.at("run/b"), lab.at("run/theirs/b")).expect("renames");
    lab.foretell(&["run", "--delete"], 9, "0 added, 0 changed, 0 removed, 2 kept");
    assert!(lab.holds("home/lib/run", &["b"]));
    for path in ["home/lib/run/theirs", "home/lib/run/tool"] {
        chown(lab.at(path), Some(NOBODY), None).expect("gives it back");
    }
    lab.foretell(&["run", "--delete"], 0, "1 added, 1 changed, 2 removed");

    // The node need not be able to list the folders above.
    lab.foretell(&["run", "--into", "drop/box"], 0, "4 added");
    lab.set_mode("home/lib/drop", 0o100);
    lab.fill("run", &["more"]);
    lab.foretell(&["run", "--into", "drop/box"], 0, "1 added");
}

#[test]
fn files_in_a_folder_that_cannot_be_searched_stay_on_record() {
    let lab = Lab::new();
    let _pc = lab.ordinary_taker();
    lab.fill("course", &["a", "week/same", "week/changed", "week/answers"]);
    lab.expect(&["course", "--delete"], 0, "4 added");
    lab.set_mode("home/lib/course/week", 0o600);
    fs::remove_file(lab.at("course/week/answers")).expect("removes");
    lab.write("course/week/changed", "new");
    lab.foretell(&["course", "--delete"], 0, "0 added, 1 changed, 1 removed");
    assert_eq!(lab.names("home/lib/course/week"), ["changed", "same"]);

    // The record also outlasts a transfer that leaves the closed folder out.
    lab.set_mode("home/lib/course/week", 0o600);
    lab.expect(&["course", "--delete", "--exclude", "week"], 0, "0 removed");
    lab.set_mode("home/lib/course/week", 0o755);
    fs::remove_file(lab.at("course/week/same")).expect("removes");
    lab.expect(&["course", "--delete"], 0, "0 added, 0 changed, 1 removed");
}

#[test]
fn nothing_is_removed_while_a_changed_file_or_the_successor_of_another_kind_fails() {
    let lab = Lab::new();
    if !has_root("give files to another user") {
        return;
    }
    let _pc = lab.ordinary_taker();
    lab.fill("run", &["a", "b", "c", "next", "file", "folder/x", "theirs/model"]);
    lab.foretell(&["run", "--delete"], 0, "7 added");
    chown(lab.at("home/lib/run/theirs"), Some(0), None).expect("takes it");
    fs::rename(lab.at("run/next"), lab.at("run/theirs/model")).expect("renames");
    lab.foretell(&["run", "--delete"], 9, "0 removed, 1 kept");
    assert!(lab.holds("home/lib/run", &["next"]));

    fs::remove_file(lab.at("run/file")).and_then(|()| fs::remove_dir_all(lab.at("run/folder"))).expect("removes");
    lab.fill("run", &["file/x", "folder"]);
    lab.foretell(&["run", "--delete"], 9, "is now file.old, folder.old");
    assert_eq!([lab.read("home/lib/run/file.old"), lab.read("home/lib/run/folder.old/x")], ["file", "folder/x"]);
    chown(lab.at("home/lib/run/theirs"), Some(NOBODY), None).expect("gives it back");
    lab.foretell(&["run", "--delete"], 0, "0 added, 1 changed, 1 removed");
}

#[test]
fn removals_that_the_node_cannot_judge_stay_owed_and_untouched_files_get_no_old_copy() {
    let lab = Lab::new();
    if !has_root("give files to another user") {
        return;
    }
    let _pc = lab.ordinary_taker();
    lab.fill("run", &["a", "b", "c", "closed/x", "open/y", "stays/z"]);
    lab.set_mode("run/stays", 0o700);
    lab.foretell(&["run", "--delete"], 0, "6 added");
    let give = |path: &str, owner, mode| {
        let path = format!("home/lib/run/{path}");
        chown(lab.at(&path), Some(owner), None).expect("gives it");
        lab.set_mode(&path, mode);
    };
    for (closed, lost) in [("closed", "closed"), ("open/y", "open")] {
        give(closed, 0, 0o700);
        fs::remove_dir_all(lab.at(&format!("run/{lost}"))).expect("removes");
        for _ in 0..2 {
            lab.foretell(&["run", "--delete"], 9, closed);
        }
        give(closed, NOBODY, 0o755);
        lab.foretell(&["run", "--delete"], 0, "0 added, 0 changed, 1 removed");
    }
    for (closed, file) in [("stays", "run/stays/z"), ("a", "run/a")] {
        give(closed, 0, 0o700);
        lab.foretell(&["run", "--delete"], 9, closed);
        give(closed, NOBODY, 0o755);
        lab.write(file, "new");
        lab.foretell(&["run", "--delete"], 0, "0 added, 1 changed");
    }
    assert_eq!(lab.names("home/lib/run"), ["a", "b", "c", "stays"]);
    assert_eq!(lab.names("home/lib/run/stays"), ["z"]);
}

#[test]
fn nothing_is_removed_while_the_sender_cannot_read_a_file_that_was_sent_before() {
    let lab = Lab::new();
    if !has_root("run the command as another user") {
        return;
    }
    // The node `pc` sends, since modes bind it.
    let pc = lab.ordinary_taker();
    let _far = lab.taker("far");
    lab.fill("run", &["a", "b", "c", "model", "next"]);
    let send = || {
        let mut command = Command::new(lab.at("banyan"));
        command.args(["send", "--to", "far", "--delete", "--socket"]).arg(&pc.socket).arg(lab.at("run"));
        command.env_clear().env("HOME", lab.at("home")).uid(NOBODY).gid(NOBODY).output().expect("runs").status.code()
    };
    until("it has arrived", || send() == Some(0));
    fs::rename(lab.at("run/next"), lab.at("run/model")).expect("renames");
    lab.set_mode("run/model", 0o600);
    assert!(send() == Some(9) && lab.holds("far.lib/run", &["next"]));
    lab.set_mode("run/model", 0o644);
    assert!(send() == Some(0) && !lab.at("far.lib/run/next").exists());
}
