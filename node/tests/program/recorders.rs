//! Video for recorders: the node's own recordings, RTSP out, and SRT through ffmpeg.

#![cfg(feature = "video")]

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use banyan_media::remux::{Kind, Sample, TICKS_PER_S, TsWriter};
use banyan_testkit::{LIMIT, Process, banyan, has_tool, reserve_socket, signal, skip, until};

use crate::kit::stage::{Source, Stage, Trouble, ask, read};

/// The folders of the recordings in `library`, each with its file.
fn recordings(library: &Path) -> Vec<PathBuf> {
    let names = fs::read_dir(library).expect("it is there").map(|entry| entry.expect("it is read").file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned()).filter(|name| name.starts_with("cam-1_"));
    let mut files: Vec<PathBuf> = names.map(|name| library.join(format!("{name}/{name}.mp4"))).collect();
    files.sort();
    files
}

/// Asserts that `stream` begins with a key frame and has only pictures of the source, and at least `count` of them.
fn assert_is_of_the_source(stream: &[u8], count: usize) {
    let (sent, got) = (read(Source::RECORDED, Kind::Video).1, read(stream, Kind::Video).1);
    assert!(got.len() >= count && got[0].key, "{} pictures", got.len());
    assert!(got.iter().all(|picture| sent.iter().any(|known| known.data == picture.data)));
}

#[test]
fn recordings_outlive_a_kill_and_are_fetched_as_packages() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [library, fetched] = ["library", "fetched"].map(|name| folder.path().join(name));
    [&library, &fetched].into_iter().for_each(|path| fs::create_dir(path).expect("it is made"));
    let origin = Process::start(folder.path(), "a", &["--library", fetched.to_str().expect("it is text")]);
    let _source = Source::start(&origin, "cam/1");
    let start = |more: &[&str]| {
        let shared = library.to_str().expect("it is text");
        let node = Process::start(folder.path(), "b", &[&["--library", shared, "--record-dir", shared], more].concat());
        node.json(&["join", &origin.address()]).expect("it joins");
        node
    };
    let recorder = start(&["--record", "cam/1", "--record-quota", "1MiB", "--record-length", "1h"]);
    until("a file grows", || {
        recordings(&library).first().is_some_and(|file| fs::metadata(file).is_ok_and(|file| file.len() > 8_000))
    });
    drop(recorder);
    let killed = recordings(&library).remove(0);
    assert!(!killed.with_file_name("version.ini").exists());
    let _recorder = start(&["--record", "cam/1", "--record-quota", "1MiB", "--record-length", "1s"]);
    until("files are cut by time", || recordings(&library).len() >= 3);
    for file in &recordings(&library)[..2] {
        assert_is_of_the_source(&fs::read(file).expect("it is there"), 5);
    }
    let name = killed.file_stem().and_then(|name| name.to_str()).expect("it is text");
    assert!(name.contains("Z-"), "{name} could also be the name of the publisher's own recording");
    until("it is fetched", || origin.run(&["library", "get", name]).status.success());
    assert_eq!(fs::read(&recordings(&fetched)[0]).ok(), fs::read(&killed).ok());
}

#[test]
fn double_lesson_is_one_file_unless_a_length_is_set() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (streams, pictures) = read(Source::RECORDED, Kind::Video);
    let mut writer = TsWriter::new(streams);
    let mut lesson = Vec::new();
    for second in 0..90 * 60 {
        let picture = &pictures[usize::from(second % 60 != 0)];
        writer.write(&mut lesson, &Sample { time: second * TICKS_PER_S, ..picture.clone() });
    }
    let path = folder.path().join("lesson.ts");
    fs::write(&path, lesson).expect("it is written");

    for (name, length, files) in [("a", &[][..], 1), ("b", &["--record-length", "50m"], 2)] {
        let disk = folder.path().join(format!("disk-{name}"));
        let settings =
            ["--record", "cam/1", "--record-quota", "1GiB", "--record-dir", disk.to_str().expect("it is text")];
        let node = Process::start(folder.path(), name, &[&settings, length].concat());
        until("the recorder waits", || String::from_utf8_lossy(&node.run(&["status"]).stdout).contains("cam/1"));
        assert!(node.run(&["publish", "cam/1", path.to_str().expect("it is text")]).status.success());
        until("every picture is in a package", || {
            let mut complete = recordings(&disk);
            complete.retain(|file| file.with_file_name("version.ini").exists());
            let counts = complete.iter().map(|file| read(&fs::read(file).expect("it is there"), Kind::Video).1.len());
            counts.sum::<usize>() == 90 * 60
        });
        assert_eq!(recordings(&disk).len(), files);
        assert!(recordings(&disk).iter().any(|file| file.to_string_lossy().ends_with("Z.mp4")));
    }
}

#[test]
fn open_file_that_is_replaced_or_emptied_is_told_and_followed_by_another() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = folder.path().join("disk");
    let settings = ["--record", "cam/1", "--record-quota", "99MiB", "--record-dir", disk.to_str().expect("it is text")];
    let node = Process::start(folder.path(), "a", &settings);
    let _source = Source::start(&node, "cam/1");
    let has_grown = |file: &PathBuf| fs::metadata(file).is_ok_and(|file| file.len() > 8_000);
    for is_replaced in [true, false] {
        until("a file grows", || recordings(&disk).last().is_some_and(has_grown));
        let file = recordings(&disk).pop().expect("it has grown");
        if is_replaced {
            let copy = folder.path().join("copy");
            fs::copy(&file, &copy).and_then(|_| fs::rename(&copy, &file)).expect("it is replaced");
        } else {
            fs::write(&file, "").expect("it is emptied");
        }
        until("another file grows", || recordings(&disk).last().is_some_and(|last| *last > file && has_grown(last)));
        until("the status tells", || {
            String::from_utf8_lossy(&node.run(&["status"]).stdout).contains("another program")
        });
    }
}

#[test]
fn status_doctor_and_metrics_tell_of_a_folder_that_is_away_and_of_its_return() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [disk, away] = ["disk", "away"].map(|name| folder.path().join(name));
    let settings = ["--record", "cam/1", "--record-quota", "9MiB", "--record-dir", disk.to_str().expect("it is text")];
    let stage = Stage::start(folder.path(), "a", &settings);
    let _source = Source::start(&stage.node, "cam/1");
    let says = |command, words| String::from_utf8_lossy(&stage.node.run(&[command]).stdout).contains(words);
    let has_metric = |line| ask(&stage.address("http"), "GET /metrics", "", b"").1.contains(line);
    until("it records", || says("status", "cam/1 goes into cam-1_"));
    assert!(has_metric("banyan_recording_active{track=\"cam/1\"} 1"));

    fs::rename(&disk, &away).expect("it is moved");
    until("the status tells", || says("status", "cam/1 is not being recorded: the folder"));
    assert!(says("doctor", "FAIL recording") && has_metric("banyan_recording_failing{track=\"cam/1\"} 1"));

    fs::rename(&away, &disk).expect("it is back");
    until("the gap is told", || says("status", "are missing in the recording"));
    assert!(says("doctor", "FAIL recording") && has_metric("banyan_recording_gaps_total{track=\"cam/1\"} 1"));
    assert!(recordings(&disk)[0].with_file_name("version.ini").exists());
}

fn copy_by_ffmpeg(url: &str) -> Output {
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.args([
        "-v",
        "error",
        "-nostdin",
        "-analyzeduration",
        "1",
        "-i",
        url,
        "-map",
        "0",
        "-c",
        "copy",
        "-t",
        "2",
        "-f",
        "mpegts",
        "-",
    ]);
    ffmpeg.output().expect("it runs")
}

#[test]
fn rtsp_plays_a_track_to_those_with_the_password() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &["--rtsp", "127.0.0.1:0", "--http-password", "secret"]);
    let _source = Source::start(&stage.node, "cam/1");
    let url = |login| format!("rtsp://{login}{}/cam/1", stage.address("rtsp"));
    for login in ["", "any:wrong@"] {
        assert_eq!(stage.node.run(&["publish", "copy", &url(login)]).status.code(), Some(5), "{login}");
    }
    if has_tool("ffmpeg") {
        let copied = copy_by_ffmpeg(&url("any:secret@"));
        assert!(copied.status.success(), "{}", String::from_utf8_lossy(&copied.stderr));
        assert_is_of_the_source(&copied.stdout, 10);
        assert!(read(&copied.stdout, Kind::Sound).1.len() > 10);
    }
}

#[test]
fn rtsp_answers_as_rfc_2326_says_and_sends_reports_in_a_pause() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &["--rtsp", "127.0.0.1:0"]);
    let source = Source::start(&stage.node, "t");
    let address = stage.address("rtsp");
    let mut stream = TcpStream::connect(&address).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    let mut ask = |method: &str, rest: &str| {
        write!(stream, "{method} rtsp://{address}/t RTSP/1.0\r\nCSeq: 1\r\n{rest}\r\n").expect("it is taken");
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("it is answered");
            head.push(byte[0].into());
        }
        head
    };
    let set_up = ask("SETUP", "Transport: RTP/AVP/TCP;interleaved=0-1\r\n");
    let session = format!("{}\r\n", set_up.lines().find(|line| line.starts_with("Session")).expect("it has one"));
    for (method, rest, answer) in [
        ("SET_PARAMETER", &*session, " 200 "),
        ("SET_PARAMETER", "Content-Length: 6\r\n\r\na: b", " 451 "),
        ("PLAY", "Require: funky\r\n", " 551 Option not supported\r\nCSeq: 1\r\nUnsupported: funky"),
        ("PLAY", "Session: 12345678\r\n", " 454 "),
        ("TEARDOWN", "Session: 12345678\r\n", " 454 "),
        ("PLAY", &session, " 200 "),
    ] {
        assert!(ask(method, rest).contains(answer), "{method} {rest}");
    }
    assert_eq!(stage.node.json(&["status"]).expect("it answers")["viewers"]["t"], 1);
    source.have(Trouble::Still);
    let mut reports = 0;
    while reports < 2 {
        let mut head = [0; 4];
        stream.read_exact(&mut head).expect("a packet comes");
        let mut packet = vec![0; u16::from_be_bytes([head[2], head[3]]).into()];
        stream.read_exact(&mut packet).expect("it is whole");
        reports += usize::from(head[1] == 1 && packet[1] == 201);
    }
}

#[test]
fn srt_comes_in_by_the_command_of_the_manual() {
    let protocols = Command::new("ffmpeg").args(["-v", "quiet", "-protocols"]).output();
    if !protocols.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).lines().any(|line| line.trim() == "srt")) {
        return skip("ffmpeg with SRT");
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &[]);
    let address = reserve_socket().to_string();
    let page = crate::contract::manual("reference/video.md");
    let line = page.lines().find(|line| line.contains("srt://")).expect("it shows SRT");
    let line = line.replace("0.0.0.0:9000", &address).replace('\'', "");
    let words: Vec<&str> = line.split(' ').skip(1).collect();
    let mut publisher =
        banyan(&words[..2]).arg("--socket").arg(&stage.node.socket).args(&words[2..]).spawn().expect("it runs");
    let (film, url) = (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/media/h264-aac.ts"), format!("srt://{address}"));
    let mut sender = Command::new("ffmpeg");
    sender.args(["-v", "quiet", "-nostdin", "-re", "-i", film, "-c", "copy", "-f", "mpegts", &url]);
    let (mut subscriber, mut output) =
        stage.node.follow(&["subscribe", words[1], "--from", "oldest", "--timeout", "30"]);
    until("the film is sent", || sender.status().expect("it runs").success());
    let mut stream = vec![0; 188 * 60];
    let came = output.read_exact(&mut stream);
    // SIGTERM lets the publisher end its ffmpeg.
    signal(publisher.id(), "TERM");
    let _ = (subscriber.kill(), subscriber.wait(), publisher.wait());
    came.expect("it comes");
    assert_is_of_the_source(&stream, 5);
}

#[test]
fn recorder_that_loses_the_publisher_warns_that_the_end_may_be_missing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = folder.path().join("disk");
    let origin = Process::start(folder.path(), "a", &[]);
    let _source = Source::start(&origin, "cam/1");
    let settings = ["--record", "cam/1", "--record-quota", "9MiB", "--record-dir", disk.to_str().expect("it is text")];
    let recorder = Process::start(folder.path(), "b", &settings);
    recorder.json(&["join", &origin.address()]).expect("it joins");
    let says = |words| String::from_utf8_lossy(&recorder.run(&["status"]).stdout).contains(words);
    until("it records", || says("cam/1 goes into cam-1_"));
    assert!(!says("may end early"));
    drop(origin);
    until("the status tells", || says("may end early"));
}

#[test]
fn film_that_ends_with_its_node_leaves_no_doubt_and_no_gap() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = folder.path().join("disk");
    let settings = ["--record", "cam/1", "--record-quota", "9MiB", "--record-dir", disk.to_str().expect("it is text")];
    let recorder = Process::start(folder.path(), "b", &settings);
    let status = || String::from_utf8_lossy(&recorder.run(&["status"]).stdout).into_owned();
    let film = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/media/h264-aac.ts");
    for _ in 0..2 {
        let mut origin = Process::start(folder.path(), "a", &["--bootstrap", &recorder.address()]);
        until("the nodes have met", || origin.run(&["wait", "peers=1"]).status.success());
        let (mut player, _output) = origin.follow(&["publish", "cam/1", film, "--play", "--loop"]);
        until("it records", || status().contains("cam/1 goes into cam-1_"));
        origin.signal("TERM");
        origin.ended();
        assert!(!player.wait().expect("it is ours").success(), "the film was not played to its end");
        until("the file ends", || status().contains("cam/1 is recorded when it is on"));
        let text = status();
        assert!(!text.contains("recording_gap"), "{text}");
    }
}

#[test]
fn killed_recorder_doubts_each_track_until_that_goes_on_without_a_gap() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = folder.path().join("disk");
    let origin = Process::start(folder.path(), "a", &[]);
    let _sources = ["cam/1", "cam/2"].map(|track| Source::start(&origin, track));
    let start = |tracks| {
        let settings =
            ["--record", tracks, "--record-quota", "9MiB", "--record-dir", disk.to_str().expect("it is text")];
        let recorder = Process::start(folder.path(), "b", &settings);
        recorder.json(&["join", &origin.address()]).expect("it joins");
        recorder
    };
    let status = |node: &Process| String::from_utf8_lossy(&node.run(&["status"]).stdout).into_owned();
    let has = |number: usize, pictures: usize| {
        let file = recordings(&disk).get(number).and_then(|file| fs::read(file).ok());
        file.is_some_and(|file| read(&file, Kind::Video).1.len() > pictures)
    };
    let recorder = start("cam/*");
    until("both are recorded", || status(&recorder).contains("cam/2 goes into") && has(0, 20));
    drop(recorder);

    let recorder = start("cam/1");
    until("it has gone on for long enough to tell a gap", || has(1, 80));
    let text = status(&recorder);
    assert!(text.contains("cam/2: cam-2_") && !text.contains("cam/1: "), "{text}");
}

#[test]
fn recordings_are_private_unless_their_folder_is_a_library() {
    use banyan_system::platform::files::testing::{has_mode, is_private};

    let folder = tempfile::tempdir().expect("a temporary folder");
    let (library, kept) = (folder.path().join("library"), folder.path().join("a/recordings"));
    fs::create_dir(&library).expect("it is made");
    let settings = ["--library", library.to_str().expect("it is text"), "--record", "cam/1", "--record-quota", "9MiB"];
    let stage = Stage::start(folder.path(), "a", &settings);
    let _source = Source::start(&stage.node, "cam/1");
    until("it records", || recordings(&kept).first().is_some_and(|file| file.exists()));
    let file = recordings(&kept).remove(0);
    assert!(is_private(&file) && file.ancestors().skip(1).take(2).all(|folder| has_mode(folder, 0o700)));
    assert!(recordings(&library).is_empty());
}
