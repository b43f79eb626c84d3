//! A sent folder is files in a folder: where it goes, what is left out, what is read, and what its receiver owes.

use std::{
    fs,
    io::Read,
    os::unix::{
        fs::{FileExt, MetadataExt, PermissionsExt, symlink},
        net::UnixListener,
    },
};

use serde_json::json;

use crate::{
    kit::process::{Process, banyan, until},
    sending::{Lab, ended, has_line, newest_job},
};

impl Lab {
    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.at(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    fn names(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.at(dir)).expect("lists");
        let mut names: Vec<String> =
            entries.map(|it| it.expect("lists").file_name().to_string_lossy().into()).collect();
        names.sort();
        names
    }

    fn inode(&self, path: &str) -> u64 {
        self.at(path).metadata().expect("looks").ino()
    }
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
    let child = lab.command(&["run", "--exclude-from", "skip", "--rate", "4M"]).spawn().expect("it starts");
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
    let child = lab.command(&["run", "--exclude", "socket", "--rate", "2M"]).spawn().expect("it starts");
    until("it is on its way", || newest_job(&pc)["state"] == "running");
    fs::remove_file(lab.at("run/image")).expect("removes");
    let (code, text) = ended(child);
    assert!(code == Some(9) && text.contains("left out image: it has changed or vanished"), "{text}");
    assert!(
        fs::read(lab.at("pc.lib/run/image")).expect("reads") == image && lab.read("pc.lib/run/z.log") == "still more"
    );

    lab.write("blobs/5f", "weights");
    fs::create_dir(lab.at("model")).and_then(|()| symlink("../blobs/5f", lab.at("model/weights"))).expect("links");
    lab.expect(&["model"], 0, "lead out of the folder");
    lab.expect(&["model", "--copy-links"], 0, "1 changed");
    assert_eq!(lab.read("pc.lib/model/weights"), "weights");
}

#[test]
#[cfg(target_os = "linux")]
fn small_change_reads_next_to_nothing_also_after_restarts_and_holes_are_not_read() {
    let read_bytes = |node: &Process| -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/io", node.child.id())).expect("reads");
        text.split_whitespace().nth(1).and_then(|bytes| bytes.parse().ok()).expect("a number")
    };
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
    until("it takes something", || lab.send(&["note"]).0 == Some(0));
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
    lab.expect(&["--forget", "pc1"], 3, "no node that is off");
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
    ruzstd::decoding::StreamingDecoder::new(packed).expect("is zstd").read_to_end(&mut plain).expect("unpacks");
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
    lab.expect(&["course"], 0, "0 added, 1 changed, 1 removed");
    lab.expect(&["site", ".config"], 0, "pc.lib/site/site");
    assert_eq!(lab.names("pc.lib/course"), ["aux.c", "latest", "main.py", "main.py.old", "mine", "week1"]);
    assert_eq!([lab.names("pc.lib/site"), lab.names("pc.lib/config")], [["site"], ["rc"]]);
    assert_eq!(inodes(), before);
    assert!(pc.run(&["library", "remove", "site"]).status.success() && !lab.at("pc.lib/site").exists());
}
