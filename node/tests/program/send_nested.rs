//! Transfers that lie within each other: each path belongs to the newest one that has reached it.

use std::fs;

use crate::sending::Lab;

const INNER: [&str; 4] = ["week", "--into", "course", "--delete"];

#[test]
fn part_and_whole_take_turns_without_old_copies() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("course", &["a", "b", "c", "d"]);
    lab.fill("course/week", &["x", "y", "z"]);
    lab.expect(&["course"], 0, "7 added");
    lab.fill("week", &["y", "z", "new"]);
    lab.write("week/y", "inner");
    lab.foretell(&INNER, 0, "1 added, 1 changed, 1 removed");
    lab.foretell(&["course", "--delete"], 0, "1 added, 1 changed, 1 removed");
    assert_eq!(lab.names("pc.lib/course/week"), ["x", "y", "z"]);

    lab.expect(&INNER, 0, "1 added, 1 changed, 1 removed");
    fs::remove_dir_all(lab.at("course/week")).expect("removes");
    lab.foretell(&["course", "--delete"], 0, "0 added, 0 changed, 3 removed");
    lab.write("a", "corrected");
    lab.expect(&["a", "--into", "course"], 0, "0 added, 1 changed");
    lab.expect(&["course"], 0, "0 added, 1 changed");
    assert_eq!(lab.names("pc.lib/course"), ["a", "b", "c", "d"]);
}

#[test]
fn corrected_part_is_no_damage_and_is_verified_with_its_whole() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    lab.fill("course", &["a", "b", "week/x", "week/y", "week/z"]);
    lab.expect(&["course"], 0, "5 added");
    lab.fill("course", &["later/x"]);
    lab.expect(&["course/later", "--into", "course"], 0, "1 added");
    assert!(pc.run(&["library", "get", "course"]).status.success(), "a new part is no reason to fail");
    lab.write("course/week/x", "corrected");
    fs::remove_file(lab.at("course/week/z")).expect("removes");
    lab.expect(&["course/week", "--into", "course", "--delete"], 0, "1 changed, 1 removed");
    lab.write("course/a", "corrected");
    lab.expect(&["course/a", "--into", "course"], 0, "1 changed");
    for command in ["verify", "get", "update"] {
        let output = pc.run(&["library", command, "course"]);
        assert!(output.status.success(), "{command}: {output:?}");
    }
    let listed = pc.json(&["library"]).expect("it answers").to_string();
    assert!(listed.contains("complete") && !listed.contains("damaged") && !listed.contains("repairs it"), "{listed}");
    assert_eq!([lab.read("pc.lib/course/a"), lab.read("pc.lib/course/week/x")], ["corrected"; 2]);

    for (path, named) in [("week/x", "in its part week: changed"), ("b", "is changed or damaged: changed")] {
        lab.write(&format!("pc.lib/course/{path}"), "spoilt");
        let output = pc.run(&["library", "verify", "course"]);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(8) && text.contains(named), "{text}");
    }
}

#[test]
fn whole_leaves_a_part_alone_that_it_excludes_and_so_does_its_removal() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    lab.fill("course", &["a", "week/x"]);
    lab.write("week/x", "inner");
    lab.expect(&["course"], 0, "2 added");
    lab.expect(&INNER, 0, "0 added, 1 changed");
    lab.expect(&["course", "--exclude", "/week"], 0, "0 added, 0 changed, 0 removed");
    assert!(pc.run(&["library", "remove", "course"]).status.success());
    assert_eq!(lab.names("pc.lib/course"), ["week"]);
    lab.expect(&INNER, 0, "0 added, 0 changed, 0 removed");
}

#[test]
fn whole_removes_nothing_of_a_sending_that_it_never_had() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("course", &["a"]);
    lab.fill("week", &["x", "y"]);
    lab.expect(&["course"], 0, "1 added");
    lab.expect(&INNER, 0, "2 added");
    lab.expect(&["course", "--delete"], 0, "0 removed");
    lab.write("course/week/x", "outer");
    lab.foretell(&["course"], 0, "0 added, 1 changed, 0 removed");
    assert_eq!(lab.names("pc.lib/course/week"), ["x", "y"]);

    lab.expect(&INNER, 0, "1 changed");
    fs::remove_dir_all(lab.at("pc.lib/course/week")).expect("removes");
    lab.expect(&["course"], 0, "1 added");
    lab.expect(&["course"], 0, "0 added");
}

#[test]
fn part_that_came_from_the_whole_goes_when_the_whole_lacks_it() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.fill("course", &["a", "b"]);
    lab.expect(&["course"], 0, "2 added");
    lab.fill("course", &["week9/x", "c"]);
    lab.expect(&["course/week9", "course/c", "--into", "course"], 0, "1 added");
    lab.expect(&["course/week9/", "--into", "course/week9"], 0, "so this makes: course/week9/week9");
    fs::rename(lab.at("course/week9"), lab.at("course/week09")).expect("renames");
    lab.foretell(&["course", "--delete"], 0, "1 added, 0 changed, 2 removed");
    assert_eq!(lab.names("pc.lib/course"), ["a", "b", "c", "week09"]);
}
