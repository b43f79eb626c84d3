//! The arguments of `banyan send`: nothing reaches a node for which it was not meant.

use std::process::Stdio;

use crate::sending::{Lab, ended};

#[test]
fn excludes_apply_to_what_is_named() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("course", &["sheets/1", "sheets/key", "solutions/1", "marks.xlsx"]);
    let named = ["course/sheets", "course/solutions/", "course/marks.xlsx", "--into", "term"];
    let patterns = ["--exclude", "/solutions", "--exclude", "*.xlsx", "--exclude", "sheets/key"];
    lab.write("pc.lib/term/sheets/key", "the receiver's own");
    lab.expect(&[&named[..], &patterns, &["--adopt"]].concat(), 0, "these are excluded");
    assert_eq!(lab.names("pc.lib/term"), ["sheets"]);
    assert_eq!(lab.names("pc.lib/term/sheets"), ["1", "key"]);
    lab.expect(&["course/marks.xlsx", "--exclude", "*"], 2, "every given path is excluded");
    lab.expect(&["course", "--exclude", "course"], 2, "every given path is excluded");
    lab.expect(&["course/", "--exclude", "course"], 0, "4 added");
}

#[test]
fn excludes_apply_in_the_order_of_the_command_line() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("course", &["a.pdf", "a.tex", "key.pdf"]);
    lab.write("wanted", "+ *.pdf\n");
    lab.expect(&["course", "--exclude", "key*", "--exclude-from", "wanted", "--exclude=*"], 0, "1 added");
    assert_eq!(lab.names("pc.lib/course"), ["a.pdf"]);
    let mut twice = lab.command(&["course", "--to", "pc,@-", "--exclude-from", "-"]);
    let (code, text) = ended(twice.stdin(Stdio::null()).spawn().expect("it starts"));
    assert!(code == Some(2) && text.contains("standard input"), "{code:?} {text}");
}

#[test]
fn targets_are_understood_before_anything_is_sent() {
    let lab = Lab::new();
    let _pcs = [lab.taker("pc1"), lab.taker("pc2")];
    lab.write("exam", "questions");
    lab.write("hosts", "[head]\ndesk\n[room]\npc1 slots=8\n;pc2\n");
    lab.expect(&["exam", "--to", "all,!pc2"], 2, "`!pc2` is not understood");
    lab.expect(&["exam", "--to", "@hosts"], 9, "desk  has no library");
    assert!(lab.holds("pc1.lib", &["exam"]) && !lab.holds("pc2.lib", &["exam"]));
    lab.expect(&["exam", "--to", "desk", "--keep-offering", "1s"], 9, "desk");
    lab.expect(&["exam", "--to", "pc[1,2]"], 0, "has it");
    assert!(lab.holds("pc2.lib", &["exam"]));
}
