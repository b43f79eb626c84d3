//! Several senders in one folder: without `--delete`, each removes only what it has sent itself.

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
fn parts_of_colleagues_stay_until_their_senders_remove_them_or_delete_is_given() {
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
    let text = send(&lab, ann, &["ann/hub"], "0 added, 0 changed, 1 removed");
    assert!(!text.contains("last sent by"), "nothing of a colleague has changed: {text}");
    fs::remove_file(lab.at("bob/hub/speech/c")).expect("removes");
    send(&lab, &bob, &["bob/hub/speech", "--into", "hub"], "0 added, 0 changed, 1 removed");
    assert!(lab.holds("pc.lib/hub", &["speech/a", "speech/b", "speech/voices/x", "code/extra", "notes"]));

    send(&lab, ann, &["ann/hub", "--delete"], "5 removed");
    assert_eq!(lab.names("pc.lib/hub"), ["chat"]);
}

#[test]
fn file_that_a_colleague_adds_to_a_part_of_the_whole_stays_theirs() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let (ann, bob) = (&lab.desk, lab.colleague("pc"));
    lab.fill("ann/course", &["a", "b", "c", "week/x"]);
    lab.fill("bob/week", &["x", "y", "z"]);
    send(&lab, ann, &["ann/course"], "4 added");
    send(&lab, &bob, &["bob/week", "--into", "course"], "2 added");
    send(&lab, ann, &["ann/course"], "only other senders have sent: week/y, week/z");
    send(&lab, ann, &["ann/course/week", "--into", "course"], "0 removed, 2 kept");
    fs::remove_dir_all(lab.at("ann/course/week")).expect("removes");
    send(&lab, ann, &["ann/course"], "1 removed, 2 kept");
    assert_eq!(lab.names("pc.lib/course/week"), ["y", "z"]);
    fs::remove_file(lab.at("bob/week/z")).expect("removes");
    send(&lab, &bob, &["bob/week", "--into", "course"], "1 added, 0 changed, 1 removed");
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
    send(&lab, ann, &["ann/hub", "--no-delete"], "0 removed, 3 kept");
    fs::remove_file(lab.at("bob/hub/speech/c")).expect("removes");
    send(&lab, &bob, &["bob/hub"], "1 removed, 1 kept");
    assert!(lab.holds("pc.lib/hub", &["chat/a", "speech/a", "speech/b"]));
}

#[test]
fn administrators_who_take_turns_each_remove_what_they_have_sent() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let (ann, bob) = (&lab.desk, lab.colleague("pc"));
    lab.fill("course", &["a", "b", "c", "d"]);
    send(&lab, ann, &["course"], "4 added");
    send(&lab, &bob, &["course"], "0 added");
    for (sender, lost) in [(&bob, "course/d"), (ann, "course/c")] {
        fs::remove_file(lab.at(lost)).expect("removes");
        send(&lab, sender, &["course"], "0 added, 0 changed, 1 removed");
    }
    lab.write("course/draft", "draft");
    send(&lab, ann, &["course"], "1 added");
    fs::remove_file(lab.at("course/draft")).expect("removes");
    send(&lab, &bob, &["course"], "0 removed, 1 kept");
    send(&lab, ann, &["course"], "1 removed");
    assert_eq!(lab.names("pc.lib/course"), ["a", "b"]);
}
