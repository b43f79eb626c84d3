//! A folder belongs to its path: several senders, the order of their transfers, and machines that catch up.

use std::{fs, os::unix::fs::symlink};

use banyan_testkit::{Process, until};

use crate::sending::{Lab, ended, newest_job};

impl Lab {
    /// Starts a second node without a library, and waits until it can send to `pc`.
    pub(crate) fn colleague(&self, pc: &str) -> Process {
        let node = Process::start(self.folder.path(), "colleague", &["--bootstrap", &self.desk.address()]);
        until("the colleague can send", || self.send_from(&node, &["hello", "--to", pc]).0 == Some(0));
        node
    }

    pub(crate) fn send_from(&self, node: &Process, words: &[&str]) -> (Option<i32>, String) {
        ended(self.command(words).env("BANYAN_SOCKET", &node.socket).spawn().expect("it starts"))
    }

    #[track_caller]
    fn expect_from(&self, node: &Process, words: &[&str], code: i32, part: &str) {
        let (found, text) = self.send_from(node, words);
        assert!(found == Some(code) && text.contains(part), "{found:?} {text}");
    }
}

fn stop(node: &mut Process) {
    node.signal("TERM");
    node.ended();
}

/// What `banyan library update` prints.
fn update(node: &Process, name: &str) -> String {
    let output = node.run(&["library", "update", name]);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn two_desks_update_one_folder_and_neither_counts_the_other() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let mut colleague = lab.colleague("pc");
    lab.fill("course", &["a", "b", "c"]);
    lab.expect(&["course"], 0, "3 added");
    lab.fill("copy/course", &["a", "b", "d"]);
    lab.write("copy/course/a", "corrected");
    lab.expect_from(&colleague, &["copy/course"], 0, "1 added, 1 changed, 0 removed, 1 kept");
    lab.expect(&["course", "--dry-run"], 0, "course was last sent by colleague");
    lab.expect(&["course", "--delete"], 0, "0 added, 1 changed, 1 removed");
    lab.expect_from(&colleague, &["copy/course/a", "--into", "course"], 0, "1 changed");
    lab.expect(&["course"], 0, "course was last sent by colleague");

    lab.fill("other/course", &["x", "y"]);
    for flag in ["--delete", "--no-delete"] {
        lab.expect_from(&colleague, &["other/course", flag], 9, "has little in common");
    }
    assert_eq!(lab.names("pc.lib"), [".banyan", "course", "hello"]);
    assert_eq!(lab.names("pc.lib/course"), ["a", "b", "c"]);
    lab.expect_from(
        &colleague,
        &["other/course", "--adopt", "--no-delete"],
        0,
        "2 added, 0 changed, 0 removed, 3 kept",
    );
    lab.expect(&["course", "--as", "a/b"], 2, "one name");

    // While it offers something to all, the colleague's row shows a library.
    let offer = ["other/course", "--as", "physics", "--keep-offering", "1h", "--detach"];
    lab.expect_from(&colleague, &offer, 0, "has begun");
    until("it has arrived", || {
        lab.holds("pc.lib/physics", &["x", "y"]) && newest_job(&colleague)["state"] == "waiting"
    });
    lab.expect(&["hello"], 0, "has it");
    let job = newest_job(&colleague)["id"].to_string();
    assert!(colleague.run(&["library", "cancel", &job]).status.success());
    until("it has ended", || newest_job(&colleague)["state"] == "cancelled");
    stop(&mut colleague);
    lab.expect(&["hello", "--to", "pc,colleague"], 9, "is gone");
}

#[test]
fn folder_without_a_record_is_updated_if_it_is_mostly_the_source() {
    let lab = Lab::new();
    let mut pc = lab.taker("pc");
    lab.fill("course", &["a", "b", "c"]);
    lab.expect(&["course"], 0, "3 added");
    stop(&mut pc);
    for record in lab.names("pc.lib/.banyan/sent") {
        lab.write(&format!("pc.lib/.banyan/sent/{record}"), "damaged");
    }
    lab.write("pc.lib/.banyan/owner", "damaged");
    let _pc = lab.taker("pc");
    lab.write("course/c", "new");
    lab.foretell(&["course"], 0, "is now c.old");

    lab.fill("work", &["a", "b"]);
    lab.write("pc.lib/work/a", "mine");
    lab.foretell(&["work"], 9, "has little in common");
    assert_eq!(lab.names("pc.lib"), [".banyan", "course", "hello", "work"]);
    assert_eq!(lab.names("pc.lib/work"), ["a"]);
}

#[test]
fn old_offer_undoes_neither_a_newer_sending_nor_a_newer_part() {
    let mut lab = Lab::new();
    let mut pc = lab.taker("pc");
    let colleague = lab.colleague("pc");
    for name in ["whole", "parted"] {
        lab.fill(name, &["sheet", "week/x"]);
        lab.expect(&[name], 0, "2 added");
    }
    stop(&mut pc);
    for name in ["whole", "parted"] {
        lab.write(&format!("{name}/week/x"), "monday");
        lab.expect(&[name, "--to", "pc", "--keep-offering", "1h", "--detach"], 0, "has begun");
    }
    stop(&mut lab.desk);
    let library = lab.at("pc.lib");
    let flags = [
        "--library",
        library.to_str().expect("it is text"),
        "--library-accept",
        "all",
        "--bootstrap",
        &colleague.address(),
    ];
    let mut pc = Process::start(lab.folder.path(), "pc", &flags);
    // The whole stays as the receiver has it, which must count as newer all the same.
    lab.fill("copy/whole", &["sheet", "week/x"]);
    lab.write("week/x", "corrected");
    for words in [&["copy/whole"][..], &["copy/whole"], &["week", "--into", "parted"]] {
        until("it arrives", || lab.send_from(&colleague, &[words, &["--to", "pc"]].concat()).0 == Some(0));
    }
    stop(&mut pc);
    let _pc = Process::start(lab.folder.path(), "pc", &flags);
    lab.desk = Process::start(lab.folder.path(), "desk", &["--bootstrap", &colleague.address()]);
    for job in ["1", "2"] {
        until("the offer is turned down", || {
            let report = lab.desk.json(&["library", "jobs", job]).unwrap_or_default();
            report["receivers"][0]["reason"].as_str().is_some_and(|reason| reason.contains("a newer sending"))
        });
    }
    assert_eq!([lab.read("pc.lib/whole/week/x"), lab.read("pc.lib/parted/week/x")], ["week/x", "corrected"]);
}

#[test]
fn machine_that_was_off_catches_up_from_a_peer_and_never_falls_back() {
    let mut lab = Lab::new();
    let (on, mut off) = (lab.taker("pc1"), lab.taker("pc2"));
    let colleague = lab.colleague("pc1");
    lab.fill("course", &["a", "b", "c", "lost", "cache/kept"]);
    lab.expect(&["course", "--into", "term"], 0, "5 added");
    until("both know the colleague's files", || {
        lab.send_from(&colleague, &["course", "--into", "term", "--expect", "2"]).0 == Some(0)
    });
    stop(&mut off);
    lab.write("course/a", "tuesday");
    fs::remove_file(lab.at("course/lost")).expect("removes");
    lab.send_from(&colleague, &["course", "--into", "term", "--exclude", "cache", "--delete"]);
    stop(&mut lab.desk);
    drop(colleague);

    let library = lab.at("pc2.lib");
    let flags =
        ["--library", library.to_str().expect("it is text"), "--library-accept", "all", "--bootstrap", &on.address()];
    let late = Process::start(lab.folder.path(), "pc2", &flags);
    until("it has caught up by itself", || newest_job(&late)["state"] == "done");
    for node in [&on, &late] {
        until("it knows that it has the newest", || update(node, "course").contains("is the newest transfer"));
    }
    for pc in ["pc1.lib", "pc2.lib"] {
        assert_eq!(lab.names(&format!("{pc}/term/course")), ["a", "b", "c", "cache"]);
        assert_eq!(lab.read(&format!("{pc}/term/course/a")), "tuesday");
    }
}

#[test]
fn only_a_machine_that_was_meant_catches_up_and_update_claims_no_more_than_it_knows() {
    let lab = Lab::new();
    let (_on, mut meant, other) = (lab.taker("pc1"), lab.taker("pc2"), lab.taker("other"));
    lab.fill("course", &["a", "b"]);
    lab.expect(&["course", "--to", "pc*,other"], 0, "2 added");
    stop(&mut meant);
    lab.write("course/a", "exam");
    lab.expect(&["course", "--to", "pc*"], 9, "1 changed");
    lab.fill("course", &["week/x", "c"]);
    lab.expect(&["course/week", "course/c", "--into", "course", "--to", "pc*"], 9, "1 added");
    let meant = lab.start("pc2");
    until("it has caught up on the whole and both parts", || {
        let jobs = meant.json(&["library", "jobs"]).unwrap_or_default()["jobs"].take();
        let is_over = jobs.as_array().is_some_and(|jobs| jobs.iter().all(|job| job["state"] == "done"));
        is_over && ["week", "c"].iter().all(|part| jobs.as_array().into_iter().flatten().any(|it| it["name"] == *part))
    });
    assert_eq!(["a", "c", "week/x"].map(|file| lab.read(&format!("pc2.lib/course/{file}"))), ["exam", "c", "week/x"]);

    assert!(update(&other, "course").contains("cannot tell whether course is the newest"));
    assert_eq!(other.run(&["library", "get", "week"]).status.code(), Some(3));
    assert!(lab.names("other.lib/course") == ["a", "b"] && lab.read("other.lib/course/a") == "a");

    fs::remove_dir_all(lab.at("pc2.lib/course")).expect("removes");
    let text = update(&meant, "course");
    assert!(text.contains("nothing of course is here to update; `banyan library get` fetches it"), "{text}");
    assert!(meant.run(&["library", "get", "course"]).status.success());
    assert_eq!(lab.read("pc2.lib/course/a"), "exam");
    let text = update(&meant, "course");
    assert!(lab.holds("pc2.lib/course", &["week/x", "c"]), "{text}");
}

#[test]
fn catch_up_fails_visibly_if_a_part_has_changed_the_whole_at_every_peer() {
    let lab = Lab::new();
    let (on, mut off) = (lab.taker("pc1"), lab.taker("pc2"));
    lab.fill("course", &["a", "b", "week/x"]);
    lab.expect(&["course"], 0, "3 added");
    stop(&mut off);
    lab.write("course/a", "tuesday");
    lab.expect(&["course"], 9, "1 changed");
    lab.write("course/week/x", "corrected");
    lab.expect(&["course/week", "--into", "course"], 9, "1 changed");
    assert!(on.run(&["library", "verify", "course"]).status.success());

    let late = lab.start("pc2");
    until("it has the part, and tells that it lacks the whole", || {
        let jobs = late.json(&["library", "jobs"]).unwrap_or_default().to_string();
        lab.read("pc2.lib/course/week/x") == "corrected" && jobs.contains("an unchanged copy of the newest course")
    });
    lab.expect(&["course"], 0, "1 changed");
    assert_eq!(lab.read("pc2.lib/course/a"), "tuesday");
}

#[test]
fn offer_waits_for_a_source_that_is_gone_and_does_not_end_unsaid() {
    let lab = Lab::new();
    let mut late = lab.taker("pc");
    stop(&mut late);
    lab.fill("course", &["a"]);
    lab.expect(&["course", "--keep-offering", "1h", "--detach"], 0, "has begun");
    until("it waits", || newest_job(&lab.desk)["state"] == "waiting");
    fs::rename(lab.at("course"), lab.at("share")).and_then(|()| fs::create_dir(lab.at("course"))).expect("unmounts");
    let _late = lab.start("pc");
    let is_stalled = || lab.desk.json(&["status"]).unwrap_or_default().to_string().contains("waits for its source");
    until("it is a problem", is_stalled);
    fs::rename(lab.at("share"), lab.at("course")).expect("mounts");
    until("it has arrived", || lab.holds("pc.lib/course", &["a"]) && !is_stalled());
    lab.expect(&["course", "--to", "pc"], 7, "is kept on offer");
    lab.expect(&["course"], 0, "this has ended the offer of job");
}

#[test]
fn offer_outlasts_a_start_without_its_source() {
    let mut lab = Lab::new();
    let mut late = lab.taker("pc");
    stop(&mut late);
    lab.fill("course", &["a"]);
    lab.expect(&["course", "--keep-offering", "1h", "--detach"], 0, "has begun");
    stop(&mut lab.desk);
    fs::rename(lab.at("course"), lab.at("share")).expect("unmounts");
    lab.desk = Process::start(lab.folder.path(), "desk", &[]);
    let is_stalled = || lab.desk.json(&["status"]).unwrap_or_default().to_string().contains("waits for its source");
    until("it waits", || newest_job(&lab.desk)["state"] == "waiting");
    assert!(!is_stalled(), "no node is due");
    let _late = lab.start("pc");
    until("it is a problem", is_stalled);
    assert!(!lab.at("pc.lib/course").exists());
    fs::rename(lab.at("share"), lab.at("course")).expect("mounts");
    until("it has arrived", || lab.holds("pc.lib/course", &["a"]) && !is_stalled());
}

#[test]
fn one_update_brings_all_sendings_of_a_name() {
    update_of_two_weeks(["week/algo", "week/stats"]);
}

#[test]
fn one_update_brings_the_same_content_to_each_of_its_folders() {
    update_of_two_weeks(["week/notes", "week/notes"]);
}

/// Sends a folder `week` with one of the `files` into each of two courses, while a machine is off.
fn update_of_two_weeks(files: [&str; 2]) {
    let lab = Lab::new();
    let (_on, mut off) = (lab.taker("pc1"), lab.taker("pc2"));
    for course in ["algo", "stats"] {
        lab.fill(course, &["intro"]);
        lab.expect(&[course], 0, "1 added");
    }
    stop(&mut off);
    for (course, file) in ["algo", "stats"].into_iter().zip(files) {
        lab.fill(course, &[file]);
        lab.expect(&[&format!("{course}/week"), "--into", course], 9, "1 added");
    }
    let late = lab.start("pc2");
    // The node catches up by itself at the same time.
    until("it has both", || {
        let text = update(&late, "week");
        assert!(!text.contains("is running"), "{text}");
        lab.holds("pc2.lib/algo", &[files[0]]) && lab.holds("pc2.lib/stats", &[files[1]])
    });
}

#[test]
fn late_machine_gets_the_source_as_it_is_then() {
    let lab = Lab::new();
    let (_early, mut late) = (lab.taker("pc1"), lab.taker("pc2"));
    stop(&mut late);
    lab.fill("course", &["sheet", "draft"]);
    lab.write("notes", "first");
    for name in ["course", "notes"] {
        lab.expect(&[name, "--to", "pc1,pc2", "--delete", "--keep-offering", "1h", "--detach"], 0, "has begun");
        until("it waits for the other", || newest_job(&lab.desk)["state"] == "waiting");
    }
    lab.write("course/sheet", "saved again");
    lab.write("notes", "second");
    fs::rename(lab.at("course/draft"), lab.at("course/final")).expect("renames");
    let _late = lab.start("pc2");
    until("all have both", || {
        let jobs = lab.desk.json(&["library", "jobs"]).unwrap_or_default()["jobs"].take();
        jobs[0]["state"] == "done" && jobs[1]["state"] == "done"
    });
    let read = ["pc1.lib/course/sheet", "pc2.lib/course/sheet", "pc2.lib/notes/notes"].map(|path| lab.read(path));
    assert_eq!(read, ["sheet", "saved again", "second"]);
    assert_eq!(lab.names("pc2.lib/course"), ["final", "sheet"]);
}

#[test]
fn package_is_made_or_the_command_fails_and_it_can_be_fetched_while_its_author_uses_it() {
    let lab = Lab::new();
    let (host, guest) = (lab.start("host"), lab.start("guest"));
    lab.fill("host.lib/game", &["data", "status"]);
    symlink(lab.at("guest.lib"), lab.at("host.lib/game/system")).expect("links");
    let game = lab.at("host.lib/game");
    let make = || host.run(&["library", "make", game.to_str().expect("it is text")]).status.code();
    assert_eq!(make(), Some(8));
    fs::remove_file(game.join("system")).expect("removes");
    assert_eq!(make(), Some(0));

    let mut moves = 0;
    let mut play = || {
        moves += 1;
        lab.write("host.lib/game/status", moves.to_string());
    };
    until("the guest begins", || {
        play();
        guest.run(&["library", "get", "game", "--detach"]).status.success()
    });
    until("the download ends", || {
        play();
        !matches!(newest_job(&guest)["state"].as_str(), Some("running" | "waiting"))
    });
    assert_eq!(newest_job(&guest)["state"], "done");
}
