//! A sent folder is files in a folder: where it goes, what is left out, what is read, and what its receiver owes.

use std::{
    fs,
    io::Read,
    os::unix::{
        fs::{FileExt, MetadataExt, PermissionsExt, symlink},
        net::UnixListener,
    },
};

use banyan_testkit::{Process, banyan, has_tool, skip, until};
use serde_json::json;

use crate::sending::{Lab, ended, has_line, newest_job};

impl Lab {
    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.at(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    pub(crate) fn names(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.at(dir)).expect("lists");
        let mut names: Vec<String> =
            entries.map(|it| it.expect("lists").file_name().to_string_lossy().into()).collect();
        names.sort();
        names
    }

    /// Writes `text` over the start of a file, and sets its date back.
    pub(crate) fn edit_in_secret(&self, path: &str, text: &str) {
        let file = fs::File::options().write(true).open(self.at(path)).expect("opens");
        let date = file.metadata().and_then(|found| found.modified()).expect("looks");
        file.write_all_at(text.as_bytes(), 0).and_then(|()| file.set_modified(date)).expect("writes");
    }

    pub(crate) fn inode(&self, path: &str) -> u64 {
        self.at(path).metadata().expect("looks").ino()
    }
}

#[cfg(target_os = "linux")]
fn read_bytes(node: &Process) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/io", node.child.id())).expect("reads");
    text.split_whitespace().nth(1).and_then(|bytes| bytes.parse().ok()).expect("a number")
}

#[test]
fn folder_stays_under_its_name_and_holds_nothing_of_the_librarys() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    lab.fill(".llama3:8b", &["data/shard", "local/x", "aux.c"]);
    lab.expect(&[".llama3:8b"], 0, "3 added");
    let inodes = || ["", "/data", "/data/shard", "/aux.c"].map(|path| lab.inode(&format!("pc.lib/.llama3:8b{path}")));
    let before = inodes();
    lab.fill(".llama3:8b", &["README"]);
    lab.expect(&[".llama3:8b"], 0, "1 added, 0 changed");
    assert_eq!((inodes(), lab.names("pc.lib/.llama3:8b").join(" ")), (before, "README aux.c data local".to_owned()));

    lab.write("pc.lib/.llama3:8b/data/shard", "mine");
    assert_eq!(pc.run(&["library", "verify", ".llama3:8b"]).status.code(), Some(8));
    assert!(pc.run(&["library", "remove", ".llama3:8b"]).status.success());
    assert_eq!([lab.names("pc.lib/.llama3:8b"), lab.names("pc.lib/.llama3:8b/data")], [["data"], ["shard"]]);
}

#[test]
fn sender_names_a_place_within_the_library_and_adopts_only_when_asked() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    let image = lab.image();
    for dir in ["course", "pc.lib/term/course"] {
        lab.write(&format!("{dir}/video"), &image);
        lab.write(&format!("{dir}/sheet"), dir);
    }
    lab.write("pc.lib/term/course/mine", "mine");
    lab.expect(&["course", "--into", "term"], 9, "--adopt");
    lab.expect(
        &["course", "--into", "term", "--adopt", "--dry-run"],
        0,
        "0 added, 1 changed, 0 removed\n  restore sheet\n",
    );
    assert_eq!(lab.names("pc.lib/term/course"), ["mine", "sheet", "video"]);
    let video = lab.inode("pc.lib/term/course/video");
    lab.expect(&["course", "--into", "term", "--adopt"], 0, "is now sheet.old");
    assert!(
        newest_job(&pc)["sources"][0]["bytes"].as_u64() < Some(1000) && lab.inode("pc.lib/term/course/video") == video
    );

    let absolute = lab.at("pc.lib/term").canonicalize().expect("is there");
    let report = lab.report(&["hello", "--into", absolute.to_str().expect("it is text")]);
    assert_eq!(report["receivers"][0]["path"], absolute.join("hello").to_str().expect("it is text"));
    assert_eq!(lab.read("pc.lib/term/hello"), "hello");
    fs::create_dir(lab.at("outside")).expect("makes");
    symlink(lab.at("outside"), lab.at("pc.lib/door")).expect("links");
    lab.write("pc.lib/game/version.ini", "version=1");
    for into in ["../outside", "door", ".banyan", "game", lab.at("outside").to_str().expect("it is text")] {
        lab.expect(&["hello", "--adopt", "--into", into], 9, "0 of 1");
    }
    assert!(lab.names("outside").is_empty());
}

#[test]
fn node_warns_if_senders_can_write_into_the_home_folder() {
    let lab = Lab::new();
    fs::create_dir_all(lab.at("home/library")).expect("makes");
    for (library, is_warned) in [("home", true), ("home/library", false)] {
        let _pc = Process::spawn(lab.folder.path(), "pc", |command| {
            command.args(["--library-accept", "all", "--library"]).arg(lab.at(library));
            command.env("HOME", lab.at("home")).stderr(fs::File::create(lab.at("log")).expect("makes"));
        });
        if is_warned {
            until("it warns", || lab.read("log").contains("authorized_keys"));
        }
        assert_eq!(lab.read("log").contains("authorized_keys"), is_warned);
    }
}

#[test]
fn what_cannot_be_sent_is_named_and_the_rest_arrives() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    lab.fill("run", &["z.log", "build/out"]);
    lab.expect(&["run"], 0, "2 added");
    let image = lab.image();
    fs::rename(lab.at("image"), lab.at("run/image")).expect("renames");
    let _socket = UnixListener::bind(lab.at("run/socket")).expect("binds");
    lab.write("run/z.log", "more");
    lab.write("skip", "# derived\r\n/build/\r\n");
    let child = lab.command(&["run", "--delete", "--exclude-from", "skip", "--rate", "4M"]).spawn().expect("it starts");
    until("it is on its way", || newest_job(&pc)["state"] == "running");
    // The log may have arrived by now.
    lab.write("run/z.log", "still more");
    let (code, text) = ended(child);
    assert!(code == Some(9) && text.contains("left out socket") && has_line(&text, "pc", "has it"), "{text}");
    assert_eq!(lab.read("pc.lib/run/z.log"), if text.contains("left out z.log") { "z.log" } else { "more" });
    assert!(fs::read(lab.at("pc.lib/run/image")).expect("reads") == image && lab.holds("pc.lib/run", &["build/out"]));

    let mut other = image.clone();
    other.reverse();
    lab.write("run/image", other);
    let child = lab.command(&["run", "--exclude", "socket", "--delete", "--rate", "2M"]).spawn().expect("it starts");
    until("it is on its way", || newest_job(&pc)["state"] == "running");
    fs::remove_file(lab.at("run/image")).expect("removes");
    let (code, text) = ended(child);
    assert!(code == Some(9) && text.contains("left out image: it has changed or vanished"), "{text}");
    assert!(
        fs::read(lab.at("pc.lib/run/image")).expect("reads") == image && lab.read("pc.lib/run/z.log") == "still more"
    );

    lab.write("blobs/5f", "weights");
    fs::create_dir(lab.at("model")).and_then(|()| symlink("../blobs/5f", lab.at("model/weights"))).expect("links");
    lab.expect(&["model"], 9, "lead out of the folder");
    lab.expect(&["model", "--copy-links"], 0, "1 changed");
    assert_eq!(lab.read("pc.lib/model/weights"), "weights");
}

#[test]
#[cfg(target_os = "linux")]
fn small_change_reads_next_to_nothing_also_after_restarts_and_holes_are_not_read() {
    let mut lab = Lab::new();
    let pc = lab.taker("pc");
    lab.write("model/weights", lab.image());
    lab.write("model/README", "first");
    let sparse = fs::File::create(lab.at("model/sparse")).expect("makes");
    sparse.write_all_at(b"end", 100 << 20).expect("writes");
    let before = read_bytes(&lab.desk);
    // Hashes are remembered only for files that have been still for a moment.
    until("the files are still", || {
        sparse
            .metadata()
            .and_then(|it| it.modified())
            .is_ok_and(|it| it.elapsed().is_ok_and(|age| age.as_millis() > 200))
    });
    lab.expect(&["model"], 0, "3 added");
    assert!(read_bytes(&lab.desk) - before < 60 << 20);
    drop(pc);
    lab.desk.signal("KILL");
    lab.desk.ended();
    lab.desk = Process::start(lab.folder.path(), "desk", &[]);
    let pc = lab.taker("pc");
    lab.write("model/README", "second");
    let before = [&lab.desk, &pc].map(read_bytes);
    lab.expect(&["model"], 0, "0 added, 1 changed");
    let read = [read_bytes(&lab.desk) - before[0], read_bytes(&pc) - before[1]];
    assert!(read.iter().all(|bytes| *bytes < (116 << 20) / 100), "{read:?}");
}

#[test]
fn edits_that_keep_size_and_date_are_seen_at_both_ends_and_in_the_inbox() {
    let lab = Lab::new();
    fs::create_dir(lab.at("inbox")).expect("makes");
    let _pc = lab.start_with("pc", &["--library-inbox", lab.at("inbox").to_str().expect("it is text")]);
    lab.write("note", "note");
    until("it takes something", || lab.send(&["note"]).0 == Some(0));
    lab.fill("course", &["here", "there", "linked"]);
    lab.expect(&["course"], 0, "3 added");
    lab.edit_in_secret("course/here", "HERE");
    lab.edit_in_secret("pc.lib/course/there", "THERE");
    fs::hard_link(lab.at("pc.lib/course/linked"), lab.at("backup")).expect("links");
    lab.expect(&["course"], 0, "0 added, 2 changed");
    let found = ["here", "there", "there.old"].map(|name| lab.read(&format!("pc.lib/course/{name}")));
    assert_eq!(found, ["HERE", "there", "THERE"]);

    lab.edit_in_secret("inbox/note", "NOTE");
    lab.expect(&["note"], 0, "in its inbox is now note.old");
    assert_eq!([lab.read("inbox/note"), lab.read("inbox/note.old")], ["note", "NOTE"]);

    // A file that the user has taken from the inbox keeps the mode that the user gives it.
    fs::rename(lab.at("inbox/note"), lab.at("private")).expect("renames");
    fs::set_permissions(lab.at("private"), fs::Permissions::from_mode(0o600)).expect("sets it");
    fs::set_permissions(lab.at("note"), fs::Permissions::from_mode(0o644)).expect("sets it");
    lab.expect(&["note"], 0, "has it");
    let modes = ["private", "inbox/note"].map(|path| lab.at(path).metadata().expect("looks").mode() & 0o777);
    assert_eq!(modes, [0o600, 0o644]);
}

#[test]
#[cfg(target_os = "linux")]
fn second_write_through_a_memory_mapping_is_seen_at_both_ends() {
    use std::process::{Command, Stdio};
    // It writes each file's first byte anew, and another one when its input ends.
    const MAPPER: &str = "import mmap, sys
maps = [mmap.mmap(file.fileno(), 0) for file in [open(path, 'r+b') for path in sys.argv[1:]]]
for it in maps: it[0] = it[0]
print(flush=True); sys.stdin.read()
for it in maps: it[0] = ord('X')";
    let lab = Lab::new();
    let disk = Command::new("stat").args(["-f", "-c", "%T"]).arg(lab.at("")).output().expect("it runs").stdout;
    if ![&b"ext2/ext3\n"[..], b"xfs\n", b"btrfs\n"].contains(&&disk[..]) {
        return skip("a temporary folder on ext4, XFS or Btrfs, which write mapped pages back");
    }
    if !has_tool("python3") {
        return;
    }
    let _pc = lab.taker("pc");
    lab.fill("db", &["here", "there"]);
    lab.expect(&["db"], 0, "2 added");
    let mut mapper = Command::new("python3");
    mapper.args(["-c", MAPPER]).args([lab.at("db/here"), lab.at("pc.lib/db/there")]);
    let mut mapper = mapper.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    mapper.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("it has written");
    // Hashes are remembered only for files that have been still for a moment.
    let age = || lab.at("db/here").metadata().and_then(|found| found.modified()).expect("looks").elapsed();
    until("the file is still", || age().is_ok_and(|age| age.as_millis() > 200));
    lab.expect(&["db"], 0, "0 changed");
    assert!(mapper.wait().expect("it ends").success());
    lab.expect(&["db"], 0, "2 changed");
    assert_eq!([lab.read("pc.lib/db/here"), lab.read("pc.lib/db/there.old")], ["Xere", "Xhere"]);
}

#[test]
#[cfg(target_os = "linux")]
fn own_links_modes_and_dates_make_the_receiver_read_no_file_again() {
    let lab = Lab::new();
    fs::create_dir(lab.at("inbox")).expect("makes");
    let pc = lab.start_with("pc", &["--library-inbox", lab.at("inbox").to_str().expect("it is text")]);
    lab.write("model/weights", lab.image());
    until("it takes something", || lab.send(&["image"]).0 == Some(0));
    let repeat = |source: &str| {
        let before = read_bytes(&pc);
        lab.expect(&[source], 0, "0 added, 0 changed, 0 removed");
        assert!(read_bytes(&pc) - before < 1 << 20, "{source}");
    };
    repeat("image");
    lab.expect(&["model"], 0, "1 added");
    repeat("model");
    fs::hard_link(lab.at("model/weights"), lab.at("model/x")).expect("links");
    lab.expect(&["model"], 0, "1 added");
    repeat("model");
    fs::remove_file(lab.at("model/x")).expect("removes");
    lab.expect(&["model", "--delete"], 0, "1 removed");
    repeat("model");
    fs::set_permissions(lab.at("model/weights"), fs::Permissions::from_mode(0o640)).expect("sets it");
    lab.expect(&["model"], 0, "1 changed");
    repeat("model");
}

#[test]
fn program_that_outlives_its_node_ends_before_the_next_run_and_the_next_update() {
    let lab = Lab::new();
    let script =
        "#!/bin/sh\ncd \"${0%/*}\"\necho begun >>log\nwhile [ -e hold ]; do sleep 0.1; done\ncat \"$1/note\" >>log\n";
    lab.write("arrived", script);
    fs::set_permissions(lab.at("arrived"), fs::Permissions::from_mode(0o755)).expect("sets it");
    let program = lab.at("arrived");
    let flags = ["--library-on-arrival", program.to_str().expect("it is text")];
    let pc = lab.start_with("pc", &flags);
    lab.write("note", "first\n");
    until("it takes something", || lab.send(&["note"]).0 == Some(0));
    lab.write("log", "");
    lab.write("hold", "");
    lab.write("note", "second\n");
    lab.expect(&["note", "--detach"], 0, "has begun");
    until("it runs", || lab.read("log") == "begun\n");
    drop(pc);

    let _pc = lab.start_with("pc", &flags);
    lab.write("other/file", "");
    until("it is back", || lab.send(&["other", "--dry-run"]).0 == Some(0));
    lab.write("note", "third\n");
    lab.expect(&["note", "--timeout", "2s"], 6, "the time is up");
    assert_eq!([lab.read("log"), lab.read("pc.lib/note/note")], ["begun\n", "second\n"]);
    fs::remove_file(lab.at("hold")).expect("removes");
    lab.expect(&["note"], 0, "has it");
    assert_eq!(lab.read("log"), "begun\nsecond\nbegun\nsecond\nbegun\nthird\n");
}

#[test]
fn program_is_owed_until_it_has_succeeded() {
    let lab = Lab::new();
    let script = "#!/bin/sh\ncd \"${0%/*}\"\necho begun >>log\nwhile [ -e hold ]; do sleep 0.1; done\ntest -e works\n";
    lab.write("arrived", script);
    fs::set_permissions(lab.at("arrived"), fs::Permissions::from_mode(0o755)).expect("sets it");
    let program = lab.at("arrived");
    let flags = ["--library-on-arrival", program.to_str().expect("it is text")];
    let runs = || fs::read_to_string(lab.at("log")).unwrap_or_default().lines().count();
    let mut pc = lab.start_with("pc", &flags);
    lab.write("note", "first");
    until("it takes something", || lab.send(&["note"]).1.contains("the files have arrived"));
    assert_eq!(lab.report(&["note"])["receivers"][0]["program_failure"], "has ended with exit status: 1");
    assert_eq!(runs(), 2);

    // A restart runs it without the sender, and a repeat waits for that run.
    pc.signal("TERM");
    pc.ended();
    ["hold", "works"].iter().for_each(|name| lab.write(name, ""));
    let pc = lab.start_with("pc", &flags);
    until("it runs again", || runs() == 3);
    until("a repeat waits", || lab.send(&["note", "--detach"]).0 == Some(0) && newest_job(&pc)["state"] == "running");
    fs::remove_file(lab.at("hold")).expect("removes");
    assert!(lab.report(&["note"])["receivers"][0]["program_failure"].is_null() && runs() == 3);

    for (program, code) in [("arrived", 0), ("works", 2), ("missing", 2)] {
        lab.write("node.toml", format!("library-on-arrival = '{}'\n", lab.at(program).display()));
        let checked = banyan(&["config", "check"]).arg(lab.at("node.toml")).output().expect("it runs");
        assert_eq!(checked.status.code(), Some(code), "{program}");
    }
}

#[test]
fn scripts_get_one_document_and_retire_machines() {
    let lab = Lab::new();
    let (_on, mut off) = (lab.taker("pc1"), lab.taker("pc2"));
    lab.write("room", "PC1.lab.example\r\n");
    lab.write("exam", "questions");
    let parallel = lab.command(&["exam", "--to", "pc2"]).spawn().expect("it starts");
    let report = lab.report(&["hello", "exam", "--to", "@room"]);
    let outcomes =
        [0, 1].map(|job| &report["jobs"][job]).map(|it| json!([it["changed"], it["receivers"][0]["outcome"]]));
    assert_eq!((&report["changed"], outcomes), (&json!(true), [json!([false, "done"]), json!([true, "done"])]));
    assert_eq!(ended(parallel).0, Some(0));
    lab.expect(&["--forget", "pc1"], 3, "no offline node");
    off.signal("TERM");
    off.ended();
    until("it is retired", || lab.send(&["--forget", "pc2"]).0 == Some(0));
    lab.expect(&["exam"], 0, "has it");
}

#[test]
fn folders_that_version_0_2_0_has_delivered_are_listed_removed_and_updated_in_place() {
    // Its node `desk` has sent the sources beside `pc.lib` there. Then the user has changed a file, and added one.
    let (folder, mut plain) = (tempfile::tempdir().expect("a temporary folder"), Vec::new());
    let packed = &include_bytes!("../released/sent.tar.zst")[..];
    zstd::Decoder::new(packed).expect("is zstd").read_to_end(&mut plain).expect("unpacks");
    tar::Archive::new(&plain[..]).unpack(folder.path()).expect("unpacks");
    let lab = Lab { desk: Process::start(folder.path(), "desk", &[]), folder };
    let pc = lab.taker("pc");
    let is_listed = |name| pc.json(&["library", "show", name]).is_some_and(|it| it["path"].is_string());
    until("all are listed", || ["course", "site", ".config", "notes.txt"].into_iter().all(is_listed));
    assert!(pc.run(&["library", "remove", "notes.txt"]).status.success() && !lab.at("pc.lib/notes.txt").exists());

    let inodes =
        || ["course", "course/week1", "course/aux.c", "site/site"].map(|it| lab.inode(&format!("pc.lib/{it}")));
    let before = inodes();
    fs::remove_file(lab.at("course/draft")).expect("removes");
    lab.expect(&["course", "--delete"], 0, "0 added, 1 changed, 1 removed");
    lab.expect(&["site", ".config"], 0, "pc.lib/site/site");
    assert_eq!(lab.names("pc.lib/course"), ["aux.c", "latest", "main.py", "main.py.old", "mine", "week1"]);
    assert_eq!([lab.names("pc.lib/site"), lab.names("pc.lib/config")], [["site"], ["rc"]]);
    assert_eq!(inodes(), before);
    assert!(pc.run(&["library", "remove", "site"]).status.success() && !lab.at("pc.lib/site").exists());
}
