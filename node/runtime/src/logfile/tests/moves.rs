//! Files on the real disk that leave the log's folder while the publisher is not running.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::symlink,
    path::Path,
    time::Instant,
};

use super::{drain, read_history, track};
use crate::logfile::{DiskFile, DiskFolder, Start, Tail};

fn append(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("it is in a folder")).expect("it is writable");
    let mut file = OpenOptions::new().append(true).create(true).open(path).expect("it opens");
    file.write_all(text.as_bytes()).expect("it is written");
}

/// Runs a publisher of `log` once. Returns the new lines, and all that it can read again.
fn publish(root: &Path, log: &str) -> [String; 2] {
    let (folder, name) = DiskFolder::of(&root.join(log)).expect("it has a name");
    let position = DiskFile::lock(&root.join("position")).expect("it is free");
    let start = Start { with_rotated: true, ..Start::default() };
    let mut tail = Tail::open(Instant::now(), (folder, &name), position, &track(), 1 << 30, start).expect("it opens");
    let lines = [drain(&mut tail, &mut Instant::now()), read_history(&mut tail).1];
    assert_eq!(tail.take_warnings(), []);
    lines.map(|lines| String::from_utf8(lines.concat()).expect("it is text"))
}

#[test]
fn a_dated_file_is_found_in_an_archive() {
    let root = tempfile::tempdir().expect("a folder");
    let root = root.path();
    append(&root.join("var/log/app-2027-01-01.log"), "1\n2\n");
    assert_eq!(publish(root, "var/log/app.log")[0], "1\n2\n");
    append(&root.join("var/log/app-2027-01-01.log"), "3\n");
    append(&root.join("var/log/app-2027-01-02.log"), "4\n5\n");
    fs::create_dir(root.join("var/log/archive")).expect("it is writable");
    let [from, to] = ["var/log", "var/log/archive"].map(|folder| root.join(folder).join("app-2027-01-01.log"));
    fs::rename(from, to).expect("it moves");
    assert_eq!(publish(root, "var/log/app.log"), ["3\n4\n5\n", "1\n2\n3\n4\n5\n"]);
}

#[test]
fn the_log_of_the_former_release_is_read_to_its_end() {
    let root = tempfile::tempdir().expect("a folder");
    let root = root.path();
    let mut all = String::new();
    // The last deployment is a rollback.
    for (deployment, release) in ["a", "b", "c", "b"].into_iter().enumerate() {
        let mut new = String::new();
        if deployment > 0 {
            new += &format!("{deployment} stopping\n");
            append(&root.join("current/log/app.log"), &new);
            fs::remove_file(root.join("current")).expect("it is there");
        }
        let first = format!("starting\n{deployment} ready\n");
        append(&root.join(format!("releases/{release}/log/app.log")), &first);
        symlink(format!("releases/{release}"), root.join("current")).expect("it is made");
        new += &first;
        let [lines, history] = publish(root, "current/log/app.log");
        assert_eq!(sorted(&lines), sorted(&new), "deployment {deployment}");
        all += &lines;
        assert_eq!(history, all, "deployment {deployment}");
    }
}

fn sorted(text: &str) -> std::collections::BTreeSet<(&str, usize)> {
    text.lines().map(|line| (line, text.matches(line).count())).collect()
}
