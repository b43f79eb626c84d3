//! A sender that `--to` names is a receiver like any other.

use std::{fs, os::unix::fs::symlink};

use banyan_testkit::{Process, until};

use crate::{
    send_dry_runs::{come_true, summary},
    sending::{Lab, ended, has_line, newest_job},
};

/// Starts the receivers `pc1` and `pc2`, of which the first sends.
fn pair(lab: &Lab) -> (Process, Process) {
    let (first, second) = (lab.taker("pc1"), lab.taker("pc2"));
    until("it can send", || lab.send_from(&first, &["hello", "--to", "pc2"]).0 == Some(0));
    (first, second)
}

#[test]
fn named_sender_gets_a_copy_and_the_updates() {
    let lab = Lab::new();
    let (pc1, _pc2) = pair(&lab);
    lab.fill("data", &["a", "deep/b"]);
    lab.write("data/image", lab.image());
    symlink("a", lab.at("data/link")).expect("links");
    assert_eq!(lab.send_from(&pc1, &["data"]).0, Some(0));
    assert!(!lab.at("pc1.lib/data").exists(), "`all` means the other nodes");
    let send = |words: &[&str], part: &str| {
        let dry = lab.send_from(&pc1, &[words, &["--dry-run"]].concat()).1;
        let (code, text) = lab.send_from(&pc1, words);
        assert!(code == Some(0) && has_line(&text, "pc1", "has it") && text.contains(part), "{code:?} {text}");
        assert_eq!(come_true(&dry), summary(&text));
    };
    send(&["data", "--to", "pc[1-2]"], "files at pc1: 4 added");
    assert!(fs::read(lab.at("pc1.lib/data/image")).ok() == fs::read(lab.at("image")).ok());
    send(&["data", "--to", "pc1"], "0 added, 0 changed, 0 removed");
    lab.write("data/a", "new");
    fs::remove_dir_all(lab.at("data/deep")).expect("removes");
    send(&["data", "--to", "pc*", "--delete"], "files at pc1, pc2: 0 added, 1 changed, 1 removed");
    assert_eq!(lab.read("pc1.lib/data/link"), "new");

    let (code, text) = lab.send(&["hello", "--to", "pc1,desk"]);
    assert!(code == Some(9) && has_line(&text, "desk", "has no library"), "{code:?} {text}");
}

#[test]
fn source_that_is_its_own_destination_is_left_alone() {
    let lab = Lab::new();
    let (pc1, _pc2) = pair(&lab);
    lab.fill("pc1.lib", &["data/a", "data/cache/b", "notes", "outer/inner/c"]);
    for words in [&["pc1.lib/data", "--exclude", "cache", "--delete-excluded", "--exact"][..], &["pc1.lib/notes"]] {
        let (code, text) = lab.send_from(&pc1, &[words, &["--to", "pc*", "--adopt"]].concat());
        assert!(code == Some(0) && has_line(&text, "pc1", words[0]), "{code:?} {text}");
    }
    assert!(lab.holds("pc2.lib", &["data/a", "notes/notes"]));
    let (code, text) = lab.send_from(&pc1, &["pc1.lib/outer/inner", "--as", "outer", "--to", "pc*", "--exact"]);
    assert!(code == Some(2) && text.contains("lies inside its destination"), "{code:?} {text}");
    assert!(lab.holds("pc1.lib", &["data/a", "data/cache/b", "outer/inner/c"]) && lab.read("pc1.lib/notes") == "notes");

    let (code, text) = lab.send_from(&pc1, &["pc1.lib/data", "--to", "pc1", "--standing"]);
    assert!(code == Some(9) && text.contains("no node has a copy to pass on"), "{code:?} {text}");
}

#[test]
fn sender_waits_for_its_own_program_and_resumes_after_a_crash() {
    let lab = Lab::new();
    lab.write("arrived", "#!/bin/sh\ncd \"${0%/*}\"\necho $BANYAN_SENDER_LABEL >>log\ntest -e works\n");
    lab.set_mode("arrived", 0o755);
    let program = lab.at("arrived");
    let flags = ["--library-on-arrival", program.to_str().expect("it is text")];
    let pc = lab.start_with("pc", &flags);
    lab.write("note", "first");
    let (code, text) = lab.send_from(&pc, &["note", "--to", "pc"]);
    assert!(code == Some(9) && has_line(&text, "pc", "--library-on-arrival"), "{code:?} {text}");
    assert_eq!(lab.read("log"), "pc\n");

    lab.write("works", "");
    let (image, words) = (lab.image(), ["image", "--to", "pc"]);
    let mut child = lab.command(&words).env("BANYAN_SOCKET", &pc.socket).spawn().expect("it starts");
    until("the copy has begun", || {
        lab.at("pc.lib/.banyan/get/image/attributes").exists() || child.try_wait().expect("it is ours").is_some()
    });
    drop(pc);
    ended(child);
    let pc = lab.start_with("pc", &flags);
    let (code, text) = lab.send_from(&pc, &words);
    assert!(code == Some(0) && fs::read(lab.at("pc.lib/image/image")).ok() == Some(image), "{code:?} {text}");
    assert_eq!(newest_job(&pc)["state"], "done");
}
