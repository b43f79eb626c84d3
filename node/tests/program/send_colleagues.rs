//! Several senders in one folder: only `--delete` removes files, whoever has sent them.

use std::fs;

use banyan_testkit::{Process, until};

use crate::{
    send_dry_runs::{come_true, summary},
    sending::Lab,
};

/// Sends from `node` after a dry run that must say the same, and expects success with `part` in the output, which it returns.
#[track_caller]
fn send(lab: &Lab, node: &Process, words: &[&str], part: &str) -> String {
    let (dry_code, dry) = lab.send_from(node, &[words, &["--dry-run"]].concat());
    let (code, text) = lab.send_from(node, words);
    assert!(code == Some(0) && text.contains(part), "{code:?} {text}");
    assert_eq!((dry_code, come_true(&dry)), (code, summary(&text)));
    text
}

fn await_receiver(lab: &Lab, sender: &Process) {
    until("it can send", || lab.send_from(sender, &["hello", "--to", "pc"]).0 == Some(0));
}

#[test]
fn parts_of_colleagues_stay_until_delete_is_given() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    let (ann, bob) = (&lab.desk, lab.colleague("pc"));
    let eve = Process::start(lab.folder.path(), "eve", &["--bootstrap", &ann.address()]);
    await_receiver(&lab, &eve);
    lab.fill("ann/hub", &["chat/a", "chat/b", "chat/c", "code/a"]);
    lab.fill("bob/hub", &["speech/a", "speech/b", "speech/c", "notes"]);
    lab.fill("eve/hub", &["speech/voices/x", "code/extra"]);
    send(&lab, ann, &["ann/hub"], "4 added");
    send(&lab, &bob, &["bob/hub/speech", "--into", "hub"], "3 added");
    send(&lab, &bob, &["bob/hub/notes", "--into", "hub"], "1 added");
    send(&lab, &eve, &["eve/hub/speech/voices", "--into", "hub/speech"], "1 added");
    send(&lab, &eve, &["eve/hub/code/extra", "--into", "hub/code"], "1 added");
    send(&lab, ann, &["ann/hub"], "0 added, 0 changed, 0 removed");
    assert!(pc.run(&["library", "verify", "speech"]).status.success(), "it is still a transfer of its own");

    drop(pc);
    let _pc = lab.start("pc");
    for sender in [ann, &bob] {
        await_receiver(&lab, sender);
    }
    fs::remove_dir_all(lab.at("ann/hub/code")).expect("removes");
    let text = send(&lab, ann, &["ann/hub"], "0 added, 0 changed, 0 removed, 1 kept");
    assert!(!text.contains("last sent by"), "nothing of a colleague has changed: {text}");
    fs::remove_file(lab.at("bob/hub/speech/c")).expect("removes");
    send(&lab, &bob, &["bob/hub/speech", "--into", "hub"], "0 added, 0 changed, 0 removed, 1 kept");
    assert!(lab.holds("pc.lib/hub", &["speech/a", "speech/b", "speech/voices/x", "code/extra", "notes"]));

    send(&lab, ann, &["ann/hub", "--delete"], "7 removed");
    assert_eq!(lab.names("pc.lib/hub"), ["chat"]);
}

#[test]
fn file_that_a_colleague_adds_to_a_part_of_the_whole_stays() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let (ann, bob) = (&lab.desk, lab.colleague("pc"));
    lab.fill("ann/course", &["a", "b", "c", "week/x"]);
    lab.fill("bob/week", &["x", "y", "z"]);
    send(&lab, ann, &["ann/course"], "4 added");
    send(&lab, &bob, &["bob/week", "--into", "course"], "2 added");
    send(&lab, ann, &["ann/course"], "0 removed, 2 kept");
    send(&lab, ann, &["ann/course/week", "--into", "course"], "0 removed, 2 kept");
    fs::remove_dir_all(lab.at("ann/course/week")).expect("removes");
    send(&lab, ann, &["ann/course"], "0 removed, 3 kept");
    assert_eq!(lab.names("pc.lib/course/week"), ["x", "y", "z"]);
    fs::remove_file(lab.at("bob/week/z")).expect("removes");
    send(&lab, &bob, &["bob/week", "--into", "course", "--delete"], "0 added, 1 changed, 1 removed");
    assert_eq!(lab.names("pc.lib/course/week"), ["x", "y"]);
}

#[test]
fn two_sources_of_one_name_share_a_folder_once_it_is_adopted() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let (ann, bob) = (&lab.desk, lab.colleague("pc"));
    lab.fill("ann/hub", &["chat/a"]);
    lab.fill("bob/hub", &["speech/a", "speech/b", "speech/c"]);
    send(&lab, ann, &["ann/hub"], "1 added");
    send(&lab, &bob, &["bob/hub", "--adopt"], "3 added, 0 changed, 0 removed, 1 kept");
    send(&lab, ann, &["ann/hub"], "0 removed, 3 kept");
    fs::remove_file(lab.at("bob/hub/speech/c")).expect("removes");
    send(&lab, &bob, &["bob/hub"], "0 removed, 2 kept");
    assert!(lab.holds("pc.lib/hub", &["chat/a", "speech/a", "speech/b", "speech/c"]));
}

#[test]
fn administrators_take_turns_however_many_files_have_stayed() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let (ann, bob) = (&lab.desk, lab.colleague("pc"));
    lab.fill("course", &["a", "old/b", "old/c", "old/d"]);
    send(&lab, ann, &["course"], "4 added");
    fs::remove_dir_all(lab.at("course/old")).expect("removes");
    for (sender, text) in [(&bob, "a"), (ann, "second"), (&bob, "third")] {
        lab.write("course/a", text);
        send(&lab, sender, &["course"], "0 removed, 3 kept");
    }
    send(&lab, &bob, &["course", "--delete"], "3 removed");
    assert_eq!(lab.names("pc.lib/course"), ["a"]);
}
