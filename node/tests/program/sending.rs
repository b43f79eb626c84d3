//! A transfer over time: machines that are off, repeats, interruptions, and what stays private.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs,
    io::{Seek, SeekFrom, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use banyan_testkit::{Process, banyan, signal, until};
use serde_json::Value;
use tempfile::TempDir;

/// A node `desk` without a library, and the folder for all files.
pub(crate) struct Lab {
    pub(crate) desk: Process,
    pub(crate) folder: TempDir,
}

impl Lab {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        Self { desk: Process::start(folder.path(), "desk", &[]), folder }
    }

    pub(crate) fn at(&self, path: &str) -> PathBuf {
        self.folder.path().join(path)
    }

    pub(crate) fn write(&self, path: &str, bytes: impl AsRef<[u8]>) {
        fs::create_dir_all(self.at(path).parent().expect("is in a folder")).expect("makes");
        fs::write(self.at(path), bytes).expect("writes");
    }

    /// Writes a file of 16 MiB that does not compress into holes, and returns its content.
    pub(crate) fn image(&self) -> Vec<u8> {
        let mut bytes = vec![0; 16 << 20];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        self.write("image", &bytes);
        bytes
    }

    /// Starts a node that takes everything into the folder `NAME.lib`, and waits until the desk can send to it.
    pub(crate) fn taker(&self, name: &str) -> Process {
        let node = self.start(name);
        self.write("hello", "hello");
        until("it takes something", || self.send(&["hello", "--to", name]).0 == Some(0));
        node
    }

    pub(crate) fn start(&self, name: &str) -> Process {
        self.start_with(name, &[])
    }

    pub(crate) fn start_with(&self, name: &str, more: &[&str]) -> Process {
        let library = self.at(&format!("{name}.lib"));
        fs::create_dir_all(&library).expect("makes");
        let library = library.to_str().expect("it is text");
        let flags = ["--library", library, "--library-accept", "all", "--bootstrap", &self.desk.address()];
        Process::start(self.folder.path(), name, &[&flags, more].concat())
    }

    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = banyan(&[&["send"], words].concat());
        command.env("BANYAN_SOCKET", &self.desk.socket).current_dir(self.folder.path());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub(crate) fn send(&self, words: &[&str]) -> (Option<i32>, String) {
        ended(self.command(words).spawn().expect("it starts"))
    }

    /// Begins to send the image slowly, and waits until `to` has 2 MiB of it.
    fn begin(&self, to: &Process) -> Child {
        let child = self.command(&["image", "--rate", "2M"]).spawn().expect("it starts");
        until("a part has arrived", || {
            let job = newest_job(to);
            job["name"] == "image" && job["state"] == "running" && job["bytes"].as_u64() >= Some(2 << 20)
        });
        child
    }
}

/// The exit code, and what was printed.
pub(crate) fn ended(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().expect("it ends");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

pub(crate) fn newest_job(node: &Process) -> Value {
    node.json(&["library", "jobs"]).unwrap_or_default()["jobs"][0].clone()
}

pub(crate) fn has_line(text: &str, node: &str, outcome: &str) -> bool {
    text.lines().any(|line| line.starts_with(node) && line.contains(outcome))
}

#[test]
fn machines_that_are_off_get_a_line_and_the_file_when_they_come_on() {
    let mut lab = Lab::new();
    let mut off = lab.taker("pc2");
    off.signal("TERM");
    off.ended();
    // A new start forgets the peer table.
    lab.desk.signal("TERM");
    lab.desk.ended();
    lab.desk = Process::start(lab.folder.path(), "desk", &[]);
    let _on = lab.taker("pc1");
    lab.write("exam", "questions");
    let (code, text) = lab.send(&["exam", "--to", "pc*,pc9"]);
    let lines = [("pc1", "has it"), ("pc2", "is gone"), ("pc9", "is not known")];
    assert!(code == Some(9) && lines.iter().all(|(node, outcome)| has_line(&text, node, outcome)), "{code:?} {text}");
    assert_eq!(lab.send(&["exam", "--to", "pc1", "--expect", "2"]).0, Some(9));
    assert_eq!(lab.send(&["exam", "--to", "pc9"]).0, Some(3));
    assert_eq!(lab.send(&["exam", "--to", "pc2", "--keep-offering", "1h", "--timeout", "200ms"]).0, Some(6));

    assert_eq!(lab.send(&["exam", "--to", "pc1,pc2", "--keep-offering", "1h", "--detach"]).0, Some(0));
    until("it waits for the other", || newest_job(&lab.desk)["state"] == "waiting");
    lab.write("pc1.lib/exam/exam", "answers");
    let _late = lab.start("pc2");
    until("all have it", || newest_job(&lab.desk)["state"] == "done");
    let read = |path| fs::read_to_string(lab.at(path)).expect("reads");
    assert_eq!([read("pc1.lib/exam/exam"), read("pc2.lib/exam/exam")], ["answers", "questions"]);
}

#[test]
fn repeat_resumes_costs_nothing_where_it_has_arrived_and_restores_what_was_changed() {
    let lab = Lab::new();
    let (pc, image) = (lab.taker("pc"), lab.image());
    let fetched = || newest_job(&pc)["sources"][0]["bytes"].as_u64().unwrap_or(0);
    let child = lab.begin(&pc);
    signal(child.id(), "INT");
    let (code, text) = ended(child);
    assert!(code == Some(9) && text.contains("interrupted"), "{code:?} {text}");
    until("it is withdrawn", || newest_job(&pc)["state"] == "cancelled");
    assert!(!lab.at("pc.lib/image").exists());
    assert_eq!(lab.send(&["image"]).0, Some(0));
    assert!((1..15 << 20).contains(&fetched()), "{}", fetched());
    assert!(fs::read(lab.at("pc.lib/image/image")).expect("reads") == image);

    let inode = || lab.at("pc.lib/image/image").metadata().expect("looks").ino();
    let before = inode();
    assert_eq!((lab.send(&["image"]).0, fetched(), inode()), (Some(0), 0, before));
    lab.write("pc.lib/hello/hello", "edited");
    let (code, text) = lab.send(&["hello", "image"]);
    assert!(
        code == Some(0) && text.contains("pc: what was changed there, or in the way, is now hello.old"),
        "{code:?} {text}"
    );
}

#[test]
fn sending_outlives_its_terminal_its_command_and_a_restart_of_the_receiver() {
    let lab = Lab::new();
    let (pc, image) = (lab.taker("pc"), lab.image());
    let mut child = lab.begin(&pc);
    signal(child.id(), "HUP");
    until("more has arrived", || newest_job(&pc)["bytes"].as_u64() >= Some(4 << 20));
    assert!(child.try_wait().expect("it is ours").is_none());
    signal(child.id(), "TERM");
    assert!(ended(child).1.contains("the transfer continues"));
    drop(pc);
    let _pc = lab.start("pc");
    until("it has arrived", || fs::read(lab.at("pc.lib/image/image")).is_ok_and(|found| found == image));
}

#[test]
fn source_that_changes_ends_the_sending_even_if_its_date_stays() {
    let lab = Lab::new();
    let pc = lab.taker("pc");
    for keeps_date in [false, true] {
        lab.image();
        let child = lab.begin(&pc);
        let mut file = fs::File::options().write(true).open(lab.at("image")).expect("opens");
        let date = file.metadata().and_then(|metadata| metadata.modified()).expect("has one");
        // The node must not look between the write and the old date.
        lab.desk.signal("STOP");
        file.seek(SeekFrom::Start(10 << 20)).and_then(|_| file.write_all(&vec![7; 6 << 20])).expect("writes");
        if keeps_date {
            file.set_modified(date).expect("sets it");
        }
        lab.desk.signal("CONT");
        let (code, text) = ended(child);
        assert!(code == Some(9) && text.contains("has changed while it was being sent"), "{code:?} {text}");
    }
}

#[test]
fn what_is_private_or_for_some_stays_so() {
    let lab = Lab::new();
    let (pc1, pc2) = (lab.taker("pc1"), lab.taker("pc2"));
    let set_mode = |path, mode| fs::set_permissions(lab.at(path), fs::Permissions::from_mode(mode)).expect("sets it");
    let is_private = |path| lab.at(path).metadata().expect("looks").mode() & 0o077 == 0;
    lab.write("solutions/inner/sheet", "42");
    set_mode("solutions", 0o700);
    assert_eq!(lab.send(&["solutions", "--to", "pc1"]).0, Some(0));
    assert!(is_private("pc1.lib/solutions"));
    // The content, and so the id, stays the same.
    set_mode("solutions/inner", 0o700);
    set_mode("solutions/inner/sheet", 0o600);
    assert_eq!(lab.send(&["solutions", "--to", "pc1"]).0, Some(0));
    assert!(is_private("pc1.lib/solutions/inner") && is_private("pc1.lib/solutions/inner/sheet"));

    lab.write("notice", "for all");
    assert_eq!(lab.send(&["notice"]).0, Some(0));
    let peers = |node: &Process, name| Some(node.json(&["library", "show", name])?["peers"].as_array()?.len());
    until("the other's catalog is known", || peers(&pc2, "notice") == Some(1) && peers(&pc1, "notice") == Some(1));
    assert_eq!((peers(&pc1, "solutions"), peers(&pc2, "solutions")), (Some(0), None));

    set_mode("pc2.lib/notice", 0o700);
    lab.write("notice", "changed");
    assert!(lab.send(&["notice"]).0 == Some(0) && is_private("pc2.lib/notice"));
}

#[test]
fn all_that_cannot_be_sent_is_named_at_once_and_a_link_is_sent_under_its_own_name() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let names = ["aux.c", "Smith, J.", "a\\b"];
    names.iter().for_each(|name| lab.write(&format!("odd/{name}"), ""));
    let (code, text) = lab.send(&["hello", "odd", "--copy-links"]);
    assert!(code == Some(2) && names.iter().all(|name| text.contains(name)) && !text.contains("has it"), "{text}");
    symlink("hello", lab.at("latest")).expect("links");
    assert_eq!(lab.send(&["latest"]).0, Some(0));
    assert_eq!(fs::read_to_string(lab.at("pc.lib/latest/latest")).expect("reads"), "hello");
}

#[test]
fn receivers_program_runs_once_for_each_arrival_and_its_failure_fails_the_sender() {
    let lab = Lab::new();
    lab.write("arrived", "#!/bin/sh\necho $BANYAN_NAME $(cat \"$1\"/note) >>\"$0.log\"\ngrep -q good \"$1\"/note\n");
    fs::set_permissions(lab.at("arrived"), fs::Permissions::from_mode(0o755)).expect("sets it");
    let _pc = lab.start_with("pc", &["--library-on-arrival", lab.at("arrived").to_str().expect("it is text")]);
    lab.write("note", "good");
    until("it takes something", || lab.send(&["note"]).0 == Some(0));
    assert!(!lab.send(&["note"]).1.contains("program"));
    lab.write("note", "bad");
    let (code, text) = lab.send(&["note"]);
    assert!(
        code == Some(9) && has_line(&text, "pc", "its --library-on-arrival program has ended with"),
        "{code:?} {text}"
    );
    assert_eq!(fs::read_to_string(lab.at("arrived.log")).expect("reads"), "note good\nnote bad\n");

    let author = lab.start("author");
    lab.write("author.lib/app/note", "bad");
    lab.write("author.lib/app/version.ini", "version=1");
    for _ in 0..2 {
        until("the push fails", || {
            let output = author.run(&["library", "push", "app", "--to", "label=pc"]);
            assert!(!output.status.success(), "{output:?}");
            output.status.code() == Some(9) && String::from_utf8_lossy(&output.stderr).contains("on-arrival")
        });
    }
}

#[test]
fn receivers_program_runs_when_a_repeat_makes_up_for_a_failed_delivery() {
    let lab = Lab::new();
    lab.write("arrived", "#!/bin/sh\ncat \"$BANYAN_FILE\" >>\"$0.log\"\n");
    fs::set_permissions(lab.at("arrived"), fs::Permissions::from_mode(0o755)).expect("sets it");
    let [program, inbox] = ["arrived", "inbox"].map(|name| lab.at(name).to_str().expect("it is text").to_owned());
    fs::create_dir(&inbox).expect("makes");
    let _pc = lab.start_with("pc", &["--library-on-arrival", &program, "--library-inbox", &inbox]);
    fs::remove_dir(&inbox).expect("removes");
    lab.write("note", "good");
    until("the delivery fails", || lab.send(&["note"]).0 != Some(0) && lab.at("pc.lib/note/note").is_file());
    assert!(!lab.at("arrived.log").exists());
    fs::create_dir(&inbox).expect("makes");
    for _ in 0..2 {
        let (code, text) = lab.send(&["note"]);
        assert_eq!(code, Some(0), "{text}");
        assert_eq!(fs::read_to_string(lab.at("arrived.log")).expect("reads"), "good");
    }
}

/// The mode, the date, and the content or link text of everything below `dir`.
fn described(dir: &Path) -> BTreeMap<PathBuf, (u32, i64, i64, Vec<u8>)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("lists").map(|entry| entry.expect("lists")) {
        let (name, found) = (PathBuf::from(entry.file_name()), entry.metadata().expect("looks"));
        let text = fs::read_link(entry.path()).map(|text| text.into_os_string().into_encoded_bytes());
        let content = text.or_else(|_| fs::read(entry.path())).unwrap_or_default();
        if found.is_dir() {
            all.extend(described(&entry.path()).into_iter().map(|(path, it)| (name.join(path), it)));
        }
        all.insert(name, (found.mode(), found.mtime(), found.mtime_nsec(), content));
    }
    all
}

#[test]
fn unix_folder_arrives_as_it_is_and_no_link_leads_a_write_out_of_it() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    for path in
        ["lib/main.sh", "aux.c", "Smith, J./a\\b", "Smith, J./deep/line\nbreak", "net/MARK.h", "net/mark.h", "lib/one"]
    {
        lab.write(&format!("app/{path}"), path);
    }
    lab.write("outside/kept", "untouched");
    ["app/bin", "app/empty", "app/nul"].iter().for_each(|dir| fs::create_dir(lab.at(dir)).expect("makes"));
    for (text, path) in
        [("../lib/main.sh".into(), "bin/tool"), ("nowhere".into(), "dangling"), (lab.at("outside"), "out")]
    {
        symlink::<PathBuf, _>(text, lab.at("app").join(path)).expect("links");
    }
    // Some disks hold only names in UTF-8.
    let latin = |path: &[u8]| lab.at("app").join(OsStr::from_bytes(path));
    if fs::create_dir(latin(b"caf\xe9")).is_ok() {
        fs::write(latin(b"caf\xe9/men\xfc"), "tea").expect("writes");
        symlink(OsStr::from_bytes(b"caf\xe9/men\xfc"), latin(b"\xff")).expect("links");
    }
    fs::hard_link(lab.at("app/lib/one"), lab.at("app/two")).expect("links");
    for (path, mode) in [("lib/main.sh", 0o775), ("aux.c", 0o444), ("Smith, J.", 0o700), ("net", 0o775)] {
        fs::set_permissions(lab.at("app").join(path), fs::Permissions::from_mode(mode)).expect("sets it");
    }
    let (here, there, outside) = (lab.at("app"), lab.at("pc.lib/app"), described(&lab.at("outside")));
    let arrives = || {
        let (code, text) = lab.send(&["app", "--delete"]);
        assert_eq!(code, Some(0), "{text}");
        assert_eq!(described(&there), described(&here));
    };
    arrives();
    let inode = |path: &str| there.join(path).metadata().expect("looks").ino();
    assert_eq!(inode("lib/one"), inode("two"));

    // A repeat restores a link and an empty folder, and follows a mode.
    fs::remove_file(there.join("bin/tool")).expect("removes");
    arrives();
    fs::remove_dir(there.join("empty")).expect("removes");
    arrives();
    fs::set_permissions(here.join("lib/one"), fs::Permissions::from_mode(0o664)).expect("sets it");
    arrives();
    // A link makes way for a folder, and others go.
    ["out", "dangling", "two"].iter().for_each(|path| fs::remove_file(here.join(path)).expect("removes"));
    fs::remove_dir_all(here.join("Smith, J.")).expect("removes");
    lab.write("app/out/kept", "inside");
    arrives();
    assert_eq!(described(&lab.at("outside")), outside);

    // Changes by the receiver's user are kept.
    fs::write(there.join("net/mark.h"), "edited").expect("writes");
    fs::remove_file(there.join("bin/tool")).and_then(|()| symlink("mine", there.join("bin/tool"))).expect("links");
    assert_eq!(lab.send(&["app"]).0, Some(0));
    let read = |path: &str| fs::read_to_string(there.join(path)).expect("reads");
    assert_eq!([read("net/mark.h"), read("net/mark.h.old"), read("bin/tool")], ["net/mark.h", "edited", "lib/main.sh"]);
    assert_eq!(fs::read_link(there.join("bin/tool.old")).expect("is a link"), Path::new("mine"));
}

#[test]
fn deep_private_folders_keep_their_dates_and_files_their_small_holes() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    let mut deep = "tree".to_owned();
    for _ in 0..12 {
        deep += "/folder";
        fs::DirBuilder::new().recursive(true).mode(0o700).create(lab.at(&deep)).expect("makes");
    }
    // The first is one piece that ends in a hole.
    for (name, size) in [("short", 900_000), ("image", 8 << 20)] {
        let file = fs::File::create(lab.at(&deep).join(name)).expect("makes");
        (0..size).step_by(500_000).for_each(|offset| file.write_all_at(b"data", offset).expect("writes"));
        file.set_len(size).and_then(|()| file.set_permissions(fs::Permissions::from_mode(0o400))).expect("sets them");
    }
    assert_eq!(lab.send(&["tree"]).0, Some(0));
    assert!(described(&lab.at("pc.lib/tree")) == described(&lab.at("tree")));
    let blocks = |top: &str| lab.at(top).join(&deep).join("image").metadata().expect("looks").blocks();
    assert!(blocks("pc.lib") <= 2 * blocks(""), "{} blocks for {}", blocks("pc.lib"), blocks(""));
}

#[test]
fn receiver_that_has_failed_is_still_meant_when_it_is_off() {
    let mut lab = Lab::new();
    let _on = lab.taker("pc1");
    fs::create_dir(lab.at("inbox")).expect("makes");
    let mut failing = lab.start_with("pc2", &["--library-inbox", lab.at("inbox").to_str().expect("it is text")]);
    fs::remove_dir(lab.at("inbox")).expect("removes");
    until("it fails", || has_line(&lab.send(&["hello"]).1, "pc2", "failed"));
    for node in [&mut failing, &mut lab.desk] {
        node.signal("TERM");
        node.ended();
    }
    lab.desk = Process::start(lab.folder.path(), "desk", &[]);
    let (code, text) = lab.send(&["hello", "--to", "pc2"]);
    assert!(code == Some(9) && has_line(&text, "pc2", "is gone"), "{code:?} {text}");
}

#[test]
fn work_in_a_folder_that_was_sent_and_a_renamed_package_can_be_sent_on() {
    let lab = Lab::new();
    let _pc = lab.taker("pc");
    lab.write("pc.lib/hello/answer", "42");
    for (path, text) in [(".banyan-package", "marker"), (".banyan-home", "game"), ("version.ini", "version=1")] {
        ["game", "backup"].iter().for_each(|dir| lab.write(&format!("{dir}/{path}"), text));
    }
    fs::rename(lab.at("pc.lib/hello"), lab.at("work")).expect("renames");
    for (path, text) in [(".banyan-package", "marker"), (".banyan-home", "work"), ("version.ini", "version=sent-by-a")]
    {
        lab.write(&format!("work/{path}"), text);
    }
    assert_eq!(["work", "backup", "game"].map(|dir| lab.send(&[dir]).0), [Some(0), Some(0), Some(2)]);
    assert!(lab.at("pc.lib/work/answer").is_file());
}

#[test]
fn what_is_sent_takes_the_place_of_a_sending_that_was_cut_off() {
    let mut lab = Lab::new();
    let pc = lab.taker("pc");
    lab.write("image", "first");
    assert_eq!(lab.send(&["image"]).0, Some(0));
    lab.image();
    let child = lab.begin(&pc);
    lab.desk.signal("KILL");
    lab.desk.ended();
    ended(child);
    lab.desk = Process::start(lab.folder.path(), "desk", &["--bootstrap", &pc.address()]);
    lab.write("image", "first");
    until("it has the first again", || lab.send(&["image"]).0 == Some(0));
    let jobs = pc.json(&["library", "jobs"]).expect("it answers")["jobs"].take();
    // The new transfer cancels the old job, unless gossip has told the receiver first that the file was replaced.
    let is_replaced = |job: &Value| job["state"] == "cancelled" || job["error"]["code"] == "changed";
    let is_over = |job: &Value| job["state"] == "done" || is_replaced(job);
    assert!(jobs.as_array().expect("is a list").iter().all(is_over), "{jobs}");
}

#[test]
fn single_files_land_in_the_inbox_and_replace_only_their_own_earlier_selves() {
    // The second place is another disk, if there is one.
    for above in [std::env::temp_dir(), "/dev/shm".into()] {
        let (lab, Ok(inbox)) = (Lab::new(), tempfile::tempdir_in(above)) else { continue };
        let _pc = lab.start_with("pc", &["--library-inbox", inbox.path().to_str().expect("it is text")]);
        let at = |name: &str| inbox.path().join(name);
        let read = |name| fs::read_to_string(at(name)).expect("reads");
        let send = |name: &str, text: &str| {
            lab.write(name, text);
            let (code, said) = lab.send(&[name]);
            assert_eq!(code, Some(0), "{said}");
            said
        };
        lab.write("folder/folder", "no single file");
        until("it takes something", || lab.send(&["folder"]).0 == Some(0));
        fs::write(at("own.txt"), "mine").expect("writes");
        assert!(send("own.txt", "first").lines().any(|line| line.trim_end().ends_with("/own (2).txt")));
        send("own.txt", "second");
        assert_eq!([read("own.txt"), read("own (2).txt")], ["mine", "second"]);

        send("proxy.conf", "on");
        fs::write(at("proxy.conf"), "edited").expect("writes");
        assert!(lab.send(&["proxy.conf"]).1.contains("inbox is now proxy.conf.old"));
        assert_eq!([read("proxy.conf"), read("proxy.conf.old")], ["on", "edited"]);
        fs::remove_file(at("proxy.conf")).expect("removes");
        fs::set_permissions(lab.at("proxy.conf"), fs::Permissions::from_mode(0o600)).expect("sets it");
        assert_eq!((lab.send(&["proxy.conf"]).0, &*read("proxy.conf")), (Some(0), "on"));
        assert_eq!(at("proxy.conf").metadata().expect("looks").mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(inbox.path()).expect("lists").count(), 4);
        assert_eq!(fs::read_dir(lab.at("pc.lib/proxy.conf")).expect("lists").count(), 1, "no hidden old copy");

        fs::rename(at("proxy.conf"), at("archive")).expect("renames");
        assert_eq!(lab.send(&["proxy.conf"]).0, Some(0));
        fs::write(at("proxy.conf"), "used").expect("writes");
        assert_eq!(read("archive"), "on");
    }
}

#[test]
fn detached_sending_goes_on_after_a_restart_for_those_who_lack_it() {
    let mut lab = Lab::new();
    let early = lab.taker("pc1");
    lab.write("exam", "questions");
    assert_eq!(lab.send(&["exam", "--to", "pc1,pc2", "--keep-offering", "1h", "--detach"]).0, Some(0));
    until("it waits for the other", || newest_job(&lab.desk)["state"] == "waiting");
    lab.write("pc1.lib/exam/exam", "answers");
    lab.desk.signal("KILL");
    lab.desk.ended();
    lab.desk = Process::start(lab.folder.path(), "desk", &["--bootstrap", &early.address()]);
    let _late = lab.start("pc2");
    until("all have it", || newest_job(&lab.desk)["state"] == "done");
    let read = |path| fs::read_to_string(lab.at(path)).expect("reads");
    assert_eq!([read("pc1.lib/exam/exam"), read("pc2.lib/exam/exam")], ["answers", "questions"]);
}

#[test]
fn inserted_bytes_cost_one_piece() {
    let lab = Lab::new();
    let (pc, mut image) = (lab.taker("pc"), lab.image());
    assert_eq!(lab.send(&["image"]).0, Some(0));
    image.splice(3_000_000..3_000_000, [7; 100]);
    lab.write("image", &image);
    assert_eq!(lab.send(&["image"]).0, Some(0));
    assert_eq!(newest_job(&pc)["sources"][0]["bytes"], 1 << 20);
    assert!(fs::read(lab.at("pc.lib/image/image")).expect("reads") == image);
}
