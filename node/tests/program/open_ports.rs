//! Who sees a camera: nobody without the password, where the guides were followed.

#![cfg(feature = "video")]

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use banyan_testkit::{LIMIT, Process, eventually, until};

use crate::{
    contract::manual,
    kit::stage::{Source, ask},
    lesson::{Teacher, request},
};

/// A node with a home folder of its own, whose output is kept.
struct Machine {
    node: Process,
    home: PathBuf,
}

impl Machine {
    fn start(home: PathBuf, name: &str, flags: &[&str]) -> Self {
        fs::create_dir_all(&home).expect("it is made");
        let log = fs::File::create(home.join("log")).expect("it is writable");
        let node = Process::spawn(&home, name, |command| {
            command.args(flags).env("HOME", &home).env("XDG_CONFIG_HOME", home.join(".config"));
            // All nodes of the test share their user's key.
            command.envs(banyan_system::platform::folders::state().map(|state| ("XDG_STATE_HOME", state)));
            command.stdout(log.try_clone().expect("it is open")).stderr(log);
        });
        Self { node, home }
    }

    /// Runs the commands that `guide` shows for the machine `name`, up to its `banyan run`, which also gets `more`.
    /// Ports are moved to loopback.
    fn follow(folder: &Path, guide: &str, name: &str, more: &[&str]) -> Self {
        let home = folder.join(name);
        fs::create_dir(&home).expect("it is made");
        let page = manual(guide).replace("0.0.0.0:7070", "127.0.0.1:0");
        for line in page.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix("$ ")) {
            if let Some(flags) = line.strip_prefix("banyan run") {
                let flags = flags.replace('~', home.to_str().expect("it is text"));
                let flags = flags.split_whitespace().take_while(|word| *word != "#");
                return Self::start(home, name, &flags.chain(more.iter().copied()).collect::<Vec<_>>());
            }
            let mut shell = Command::new("sh");
            shell.args(["-c", line]).env("HOME", &home).stdout(Stdio::null());
            assert!(shell.status().expect("it runs").success(), "{line}");
        }
        panic!("{guide} starts no node on {name}");
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).expect("it is there")
    }

    /// The address of the node's port for `scheme`, as the node names it.
    fn address(&self, scheme: &str) -> String {
        eventually(scheme, || {
            Some(self.log().split_once(&format!("{scheme}://"))?.1.split_once(['/', '\n'])?.0.to_owned())
        })
    }

    fn password(&self) -> String {
        let settings = fs::read_to_string(self.home.join(".config/banyan/default.toml")).expect("it has settings");
        let line = settings.lines().find(|line| line.starts_with("http-password")).expect("it has a password");
        line.split('\'').nth(1).expect("it is quoted").to_owned()
    }

    fn await_track(&self, track: &str) {
        until("it knows the track", || self.node.json(&["tracks"]).is_some_and(|it| it.to_string().contains(track)));
    }
}

#[test]
fn pupil_sees_the_lesson_and_no_camera_where_both_guides_were_followed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (folder, [camera, lesson]) = (folder.path(), ["guides/camera.md", "guides/lesson.md"]);
    let gate = Machine::follow(folder, camera, "gate", &[]);
    let join = ["--bootstrap", &gate.node.address()];
    let office = Machine::follow(folder, camera, "office", &[&join[..], &["--rtsp", "127.0.0.1:0"]].concat());
    let desk = Machine::follow(folder, lesson, "teacher", &[&join[..], &["--http-seats", "40"]].concat());
    let records = ["--record", "cam/front", "--record-length", "1s"];
    let server = Machine::follow(folder, lesson, "server", &[&join[..], &records].concat());
    let _camera = Source::start(&gate.node, "cam/front");
    let recording = eventually("the camera is recorded", || {
        Some(server.node.json(&["library"])?["titles"][0]["name"].as_str()?.to_owned())
    });
    assert_ne!(office.password(), desk.password(), "a guide must not choose the password");

    let page = String::from_utf8(desk.node.run(&["share", "--print"]).stdout).expect("it is text");
    let mut teacher = Teacher::at_page(page.trim());
    let code = teacher.share("room/12", "");
    let paths = format!(
        "/ /watch /watch/cam/front /live/cam/front.ts /live/cam/front.mp4 /live/cam/front.m3u8 /live/cam/front.seats
        /segments/cam/front/1.ts /v1/tracks /v1/tracks/cam/front/subscribe /v1/tracks/cam/front/follow /v1/events /metrics
        /v1/status /v1/status/topics /v1/topics /v1/library /v1/library/packages/{recording}
        /v1/library/recordings/{recording}/bytes /recordings /live/cam/front.recordings"
    );
    for machine in [&office, &desk, &server] {
        let address = machine.address("http");
        let status = |path: &str, headers: &str| ask(&address, &format!("HEAD {path}"), headers, b"").0;
        machine.await_track("cam/front");
        let (_staff, head) = request(&address, &format!("/live/cam/front.ts?key={}", machine.password()), "");
        assert!(head.starts_with("HTTP/1.1 200"), "the password opens the camera: {head}");

        let link = format!("/watch/room/12?only={code}");
        until("the invitation opens", || teacher.report().is_object() && status(&link, "") == 200);
        let (_, head) = request(&address, &link, "");
        let cookie = format!("{}\r\n", head.lines().find_map(|line| line.strip_prefix("set-")).expect("a cookie"));
        for path in paths.split_whitespace() {
            for (query, headers) in [("", ""), ("?only", ""), ("", &cookie), (&format!("?pass={code}"), &cookie)] {
                let found = status(&format!("{path}{query}"), headers);
                assert!([401, 403].contains(&found), "{path}{query} {headers}: {found}");
            }
            teacher.report();
        }
        assert_eq!(status(&format!("/live/cam/front.ts?only={code}"), &cookie), 403);
        for track in ["cam/front", "room/12"] {
            let part = format!("/live/{track}.recordings?name={recording}&from=0&to=8");
            for proof in [String::new(), format!("&only={code}"), format!("&pass={code}")] {
                assert!([401, 403, 404].contains(&status(&format!("{part}{proof}"), &cookie)), "{part}{proof}");
                teacher.report();
            }
            let opens = status(&format!("{part}&key={}", machine.password()), "") == 200;
            assert_eq!(opens, track == "cam/front" && machine.home == server.home, "{part}");
        }
        assert_eq!(status("/live/room/12.mp4", &cookie), 200, "the invitation was valid all along");
    }

    let address = office.address("rtsp");
    let mut player = TcpStream::connect(&address).expect("it listens");
    player.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    write!(player, "DESCRIBE rtsp://{address}/cam/front RTSP/1.0\r\nCSeq: 1\r\n\r\n").expect("it is taken");
    let answer = BufReader::new(player).lines().next().expect("it is answered").expect("it is text");
    assert!(answer.starts_with("RTSP/1.0 401"), "{answer}");
}

#[test]
fn port_for_other_machines_says_that_it_needs_a_password() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (name, flags, hints) in [
        ("local", "--http 127.0.0.1:0 --rtsp 127.0.0.1:0", 0),
        ("wide", "--http 0.0.0.0:0 --rtsp 0.0.0.0:0", 2),
        ("closed", "--http 0.0.0.0:0 --rtsp 0.0.0.0:0 --http-password secret", 0),
    ] {
        let machine = Machine::start(folder.path().join(name), name, &flags.split(' ').collect::<Vec<_>>());
        until("the log has its hints", || machine.log().matches("set http-password").count() == hints);
    }
}
