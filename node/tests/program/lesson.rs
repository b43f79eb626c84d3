//! A lesson from end to end: what the teacher's page says and survives, what an assembly gets, and playing the recording.

#![cfg(feature = "video")]

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
};

use banyan_media::remux::{Event, Kind, Reader};
use banyan_testkit::{LIMIT, has_browser, until};
use serde_json::Value;

use crate::kit::{
    stage::{Source, Stage, ask, read},
    webdriver::Browser,
};

/// A window whose size the test can change, and a microphone. `asked` lists what the page has asked for.
const DEVICES: &str = "window.asked = [];
    navigator.mediaDevices.getDisplayMedia = async () => {
        asked.push('screen');
        window.canvas = Object.assign(document.createElement('canvas'), { width: 160, height: 90 });
        window.painter = setInterval(() => canvas.getContext('2d').fillRect(0, 0, 99, 99), 200);
        const stream = canvas.captureStream();
        stream.getTracks()[0].getSettings = () => ({ displaySurface: 'window' });
        return stream;
    };
    navigator.mediaDevices.getUserMedia = async () => {
        asked.push('microphone');
        return window.microphone = new AudioContext().createMediaStreamDestination().stream;
    };";
const SHARES: &str = "You are sharing.";

pub(crate) fn holds(browser: &mut Browser, condition: &str) {
    until(condition, || browser.run(&format!("return Boolean({condition})")) == true);
}

pub(crate) fn says(browser: &mut Browser, words: &str) {
    holds(browser, &format!("document.body.innerText.includes('{words}')"));
}

fn click(browser: &mut Browser, selector: &str) {
    holds(browser, &format!("document.querySelector('{selector}')?.checkVisibility()"));
    browser.run(&format!("document.querySelector('{selector}').click()"));
}

fn printed(stage: &Stage, words: &[&str]) -> String {
    String::from_utf8(stage.node.run(words).stdout).expect("it is text").trim().to_owned()
}

/// A browser at the page for sharing the track `t`. `script` runs before the page's own.
fn open_teacher(stage: &Stage, script: &str) -> Browser {
    let mut browser = Browser::open(900, 700);
    browser.run_before_pages(&format!("{DEVICES}{script}"));
    browser.go(&printed(stage, &["share", "t", "--print"]));
    holds(&mut browser, "document.getElementById('track').value");
    browser
}

#[test]
fn page_asks_before_the_capture_tells_what_the_class_gets_and_outlives_its_node() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    let mut teacher = open_teacher(&desk, "");
    for (name, words) in [("", "Give the lesson a name"), ("Französisch 7b", "Franzosisch-7b")] {
        teacher.run(&format!("document.getElementById('track').value = '{name}'"));
        click(&mut teacher, "#screen-button");
        says(&mut teacher, words);
    }
    assert_eq!(teacher.run("return asked.join()"), "");
    click(&mut teacher, "#screen-button");
    says(&mut teacher, SHARES);
    says(&mut teacher, "Not recorded");
    assert_eq!(teacher.run("return asked.join()"), "microphone,screen");

    let kept = folder.path().join("kept").display().to_string();
    let peer = desk.node.address();
    let settings =
        ["--bootstrap", &peer, "--record", "Franzosisch-7b", "--record-quota", "9MiB", "--record-dir", &kept];
    let other = Stage::start(folder.path(), "b", &settings);
    let _viewers = [&desk, &other].map(|stage| request(&stage.address("http"), "/live/Franzosisch-7b.ts", ""));
    says(&mut teacher, "2 watching");
    says(&mut teacher, "Recorded");

    click(&mut teacher, "#mute");
    holds(&mut teacher, "!microphone.getTracks()[0].enabled");

    drop(desk);
    says(&mut teacher, "Interrupted");
    // The node has another port now, and may have been killed before it had stored its peer's address.
    let _desk = Stage::start(folder.path(), "a", &["--bootstrap", &other.node.address()]);
    says(&mut teacher, SHARES);
    says(&mut teacher, "s are missing");

    teacher.run("clearInterval(painter)");
    says(&mut teacher, "minimised");
}

#[test]
fn page_says_when_the_network_or_its_viewers_are_gone() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    // The page gets the node's answers with the fields of `facts`.
    let change = "window.facts = { has_network: true, addresses: ['http://192.0.2.1:7070'], viewers: 1 };
        const plain = Response.prototype.json;
        Response.prototype.json = async function () {
            const { data } = await plain.call(this);
            for (const name in facts) if (name in data) data[name] = facts[name];
            return { data };
        };";
    let mut teacher = open_teacher(&desk, change);
    click(&mut teacher, "#screen-button");
    says(&mut teacher, "1 watching");
    for (facts, words) in [
        ("has_network: false", "The network is gone"),
        ("has_network: true", SHARES),
        ("viewers: 0, stalled: 1", "reaches none of the viewers"),
        ("stalled: 0, addresses: ['http://192.0.2.2:7070']", "Show the class the new address"),
        ("viewers: 1", SHARES),
    ] {
        teacher.run(&format!("Object.assign(facts, {{ {facts} }})"));
        says(&mut teacher, words);
    }
}

#[test]
fn page_never_says_that_it_shares_video_that_cannot_be_decoded() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    // A spoilt picture looks like a key frame, and is noise behind the beginning of its slice.
    let spoil = "window.spoils = true;
        const plain = EncodedVideoChunk.prototype.copyTo;
        EncodedVideoChunk.prototype.copyTo = function (bytes) {
            if (spoils) bytes.fill(0x80).set([0, 0, (bytes.length - 4) >> 8, bytes.length - 4, 0x65, 0x88, 0x10]);
            else plain.call(this, bytes);
        };
        setInterval(() => { window.hasClaimed ||= document.body.innerText.includes('You are sharing'); }, 20);";
    let mut teacher = open_teacher(&desk, spoil);
    click(&mut teacher, "#screen-button");
    says(&mut teacher, "viewers cannot play");
    assert_eq!(teacher.run("return hasClaimed"), false);

    teacher.run("spoils = false");
    click(&mut teacher, "#screen-button");
    says(&mut teacher, SHARES);
    teacher.run("spoils = true");
    says(&mut teacher, "Viewers cannot play this picture");
}

#[test]
fn encoder_that_holds_pictures_back_is_flushed_as_often_as_the_bit_rate_allows() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    // This encoder gives nothing until it is flushed.
    let hold = "window.VideoEncoder = class extends VideoEncoder {
            constructor({ output, error }) {
                const held = [];
                super({ output: (...parts) => held.push(parts), error });
                this.release = () => held.splice(0).forEach((parts) => output(...parts));
            }
            flush() { return super.flush().then(this.release); }
        };";
    let mut teacher = open_teacher(&desk, hold);
    click(&mut teacher, "#screen-button");
    says(&mut teacher, SHARES);

    // The pictures in the last group, for a budget of 1000 bytes a picture; or 0 if the encoder is never flushed.
    for (key_bytes, holds_back, pictures) in
        [(2000, true, 4), (12_000, true, 12), (999_000, true, 50), (2000, false, 0)]
    {
        let last_group = format!(
            "return import('/share/groups.js').then(({{ Groups }}) => {{
                const groups = new Groups(50);
                let held = [];
                let last = 0;
                for (let timestamp = 0; timestamp < 2000; timestamp++) {{
                    held.push({{ timestamp, type: held.length ? 'delta' : 'key', byteLength: held.length ? 0 : {key_bytes} }});
                    const flushes = groups.enter(timestamp);
                    if (flushes) last = held.length;
                    if (flushes || !{holds_back}) held.splice(0).forEach((chunk) => groups.leave(chunk, 1000));
                }}
                return last;
            }})"
        );
        assert_eq!(teacher.run(&last_group), pictures, "{key_bytes} {holds_back}");
    }
}

#[test]
fn resized_lesson_is_one_recording_that_the_library_plays_from_any_place() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let library = folder.path().join("library");
    fs::create_dir(&library).expect("it is made");
    let shared = library.to_str().expect("it is text");
    let settings = ["--library", shared, "--record-dir", shared, "--record", "t", "--record-quota", "99MiB"];
    let desk = Stage::start(folder.path(), "a", &settings);
    let mut browser = open_teacher(&desk, "");
    click(&mut browser, "#screen-button");
    until("two key frames of the first size", || count_key_frames(&library, 160) >= 2);
    click(&mut browser, "#change");
    holds(&mut browser, "asked.length === 3");
    click(&mut browser, "#hide");
    says(&mut browser, "The class sees black");
    browser.run("canvas.width = 240");
    until("two key frames of the second size", || count_key_frames(&library, 240) >= 2);
    click(&mut browser, "#stop");

    browser.go(&printed(&desk, &["open", "--print"]));
    holds(&mut browser, r"/\d:\d\d.* · \d+ s · /.test(document.querySelector('.facts')?.textContent)");
    assert_eq!(browser.run("return document.querySelectorAll('.title').length"), 1);
    browser.run("MediaSource.isTypeSupported = (type) => !type.includes('opus')");
    click(&mut browser, "[data-action=play]");
    says(&mut browser, "Without sound");
    holds(&mut browser, "(window.film = document.getElementById('film')).duration > 3");
    for (place, width) in [("film.duration - 0.3", 240), ("0.5", 160)] {
        browser.run(&format!("film.pause(); film.currentTime = {place}"));
        holds(&mut browser, &format!("!film.seeking && film.readyState >= 2 && film.videoWidth === {width}"));
        assert_eq!(browser.run("return film.videoHeight"), 90, "the picture is stretched");
    }
    assert_eq!(ask(&desk.address("http"), "GET /v1/library/recordings/t/index", "", b"").0, 403);
}

/// The key frames of that width in the recordings of `library`.
fn count_key_frames(library: &Path, width: u16) -> usize {
    let (mut count, mut is_wanted) = (0, false);
    for name in fs::read_dir(library).expect("it is there").flatten().map(|entry| entry.file_name()) {
        let mut reader = Reader::default();
        let _ = reader.push(&fs::read(library.join(&name).join(&name).with_extension("mp4")).unwrap_or_default());
        while let Some(event) = reader.next() {
            match event {
                Event::Streams(streams) => is_wanted = streams.video.is_some_and(|video| video.size.0 == width),
                Event::Sample(sample) => count += usize::from(is_wanted && sample.kind == Kind::Video && sample.key),
            }
        }
    }
    count
}

/// Sends a request that leaves its connection open, as a browser's does. Returns the connection and the head of the response.
pub(crate) fn request(address: &str, path: &str, headers: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).expect("it is taken");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("it is answered");
        head.push(byte[0].into());
    }
    (stream, head)
}

#[test]
fn idle_connections_of_an_assembly_keep_nobody_from_the_page() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &[]);
    let address = stage.address("http");
    let mut idle = Vec::new();
    for _ in 0..300 * 5 {
        let (stream, head) = request(&address, "/watch/t", "");
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        if !head.contains("connection: close") {
            idle.push(stream);
        }
    }
    assert!(!idle.is_empty());
}

/// The requests of the page for sharing, without a browser.
pub(crate) struct Teacher {
    port: String,
    bearer: String,
    session: u64,
    number: u64,
    track: String,
}

pub(crate) fn data_of(answer: &(u16, String)) -> Value {
    serde_json::from_str::<Value>(answer.1.split_once("\r\n\r\n").expect("a body").1).expect("JSON")["data"].take()
}

impl Teacher {
    pub(crate) fn at(stage: &Stage) -> Self {
        Self::at_page(&printed(stage, &["share", "--print"]))
    }

    /// Opens the `page` that `banyan share --print` has printed.
    pub(crate) fn at_page(page: &str) -> Self {
        let (port, ticket) = page["http://".len()..].split_once("/#").expect("it has a ticket");
        let session = data_of(&ask(port, "POST /session", "", format!(r#"{{"ticket":"{ticket}"}}"#).as_bytes()));
        let bearer = format!("authorization: Bearer {}\r\n", session["token"].as_str().expect("a token"));
        Self { port: port.to_owned(), bearer, session: 0, number: 0, track: String::new() }
    }

    fn ask(&self, method: &str, query: &str, body: &[u8]) -> (u16, String) {
        let Self { port, bearer, session, track, .. } = self;
        ask(port, &format!("{method} /sharing/{track}?session={session}{query}"), bearer, body)
    }

    /// Begins a session with a short film, and returns its invitation.
    pub(crate) fn share(&mut self, track: &str, query: &str) -> String {
        // The file's header and its first tag, which is metadata, are left out.
        let file = &include_bytes!("../media/h264-aac.flv")[13..];
        let tags = &file[15 + usize::from(u16::from_be_bytes([file[2], file[3]]))..];
        (self.session, self.number, self.track) = (self.session + 1, 0, track.to_owned());
        assert_eq!(self.ask("POST", &format!("&number=0{query}"), tags).0, 204);
        self.report()["invitation"].as_str().expect("it has one").to_owned()
    }

    /// Keeps the session alive, and returns who watches and records.
    pub(crate) fn report(&mut self) -> Value {
        self.number += 1;
        assert_eq!(self.ask("POST", &format!("&number={}", self.number), b"").0, 204);
        data_of(&self.ask("GET", "", b""))
    }

    pub(crate) fn stop(&self, query: &str) {
        assert_eq!(self.ask("DELETE", query, b"").0, 204);
    }
}

#[test]
fn guest_gets_no_segment_of_the_video_before_the_lesson() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &["--http-password", "secret"]);
    let address = desk.address("http");
    let status = |path: &str| ask(&address, &format!("HEAD {path}"), "", b"").0;
    let source = Source::start(&desk.node, "t");
    let (_, playlist) = ask(&address, "GET /live/t.m3u8?key=secret", "", b"");
    let newest = playlist.lines().rev().find_map(|line| line.strip_prefix("..")?.strip_suffix("?key=secret"));
    let segment = newest.expect("it has a segment");
    assert_eq!(status(&format!("{segment}?key=secret")), 200);
    drop(source);
    until("the track is free", || desk.node.json(&["tracks"]).unwrap_or_default()["tracks"][0]["state"] != "live");

    let mut teacher = Teacher::at(&desk);
    let code = teacher.share("t", "");
    until("the link opens", || teacher.report().is_object() && status(&format!("/watch/t?only={code}")) == 200);
    assert_eq!(status(&format!("{segment}?only={code}")), 404);
    until("the guest gets the lesson", || {
        teacher.report().is_object() && status(&format!("/live/t.m3u8?only={code}")) == 200
    });
}

#[test]
fn invitation_opens_one_lesson_at_every_node_and_nothing_else() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let server = Stage::start(folder.path(), "a", &["--http-password", "secret", "--http-seats", "9"]);
    let laptop = Stage::start(folder.path(), "b", &["--bootstrap", &server.node.address()]);
    until("the nodes have met", || laptop.node.run(&["wait", "peers=1"]).status.success());
    let address = server.address("http");
    let status = |path: &str, headers: &str| ask(&address, &format!("HEAD {path}"), headers, b"").0;
    let foreign = "origin: http://other.example\r\n";

    for stage in [&laptop, &server] {
        let mut teacher = Teacher::at(stage);
        assert_eq!(teacher.ask("GET", "", b"").0, 404);
        let code = teacher.share("t", "");
        let link = format!("/watch/t?only={}", code.to_uppercase());
        until("the link opens", || teacher.report().is_object() && status(&link, "") == 200);
        let (_, head) = request(&address, &link, "");
        let cookie = format!("{}\r\n", head.lines().find_map(|line| line.strip_prefix("set-")).expect("a cookie"));
        for (path, wanted) in
            [("/page/viewer.js", 200), ("/live/t.mp4", 200), ("/live/u.mp4", 401), ("/v1/tracks", 401)]
        {
            assert_eq!(status(path, &cookie), wanted, "{path}");
        }
        let seats = data_of(&ask(&address, "GET /live/t.seats", &cookie, b""));
        assert_eq!(seats["seats"][0]["pass"], *code, "another pass would outlast the lesson");
        let pass = format!("/live/t.mp4?pass={code}");
        assert_eq!(status(&pass, foreign), 200);

        teacher.stop("&lost=");
        assert_eq!(teacher.share("t", &format!("&invitation={code}")), code);
        until("the link outlives an interruption", || teacher.report().is_object() && status(&link, "") == 200);
        let (mut player, _) = request(&address, "/live/t.ts", &format!("connection: close\r\n{cookie}"));

        teacher.stop("");
        let next = format!("/watch/t?only={}", teacher.share("t", ""));
        until("the next link opens", || teacher.report().is_object() && status(&next, "") == 200);
        // A response that went on would run into the limit of this read.
        player.read_to_end(&mut Vec::new()).expect("the open response ends with its lesson");
        assert_eq!([status("/live/t.mp4", &cookie), status(&pass, foreign)], [401, 403]);
        let (_, head) = request(&address, &link, "");
        assert!(head.starts_with("HTTP/1.1 403") && !head.contains("authenticate"), "{head}");
        teacher.stop("");
        until("the server knows that the track is free", || {
            let [here, there] =
                [stage, &server].map(|it| it.node.json(&["tracks"]).unwrap_or_default()["tracks"][0].clone());
            there["state"] != "live" && there["epoch"] == here["epoch"]
        });
    }
}

#[test]
fn lessons_of_a_pattern_are_recorded_with_their_titles_and_only_a_lost_source_leaves_a_gap() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let library = folder.path().join("library");
    fs::create_dir(&library).expect("it is made");
    let shared = library.to_str().expect("it is text");
    let settings = ["--library", shared, "--record-dir", shared, "--record", "room/*", "--record-quota", "99MiB"];
    let server = Stage::start(folder.path(), "a", &settings);
    let laptop = Stage::start(folder.path(), "b", &["--bootstrap", &server.node.address()]);
    let _other = Source::start(&laptop.node, "roomy");
    let mut teacher = Teacher::at(&laptop);
    let names = || {
        let library = server.node.json(&["library"]).expect("it answers");
        let titles = library["titles"].as_array().expect("a list").iter();
        titles.map(|title| title["name"].as_str().expect("a name").to_owned()).collect::<Vec<_>>()
    };

    // The ends of the lessons, and the gaps that there are after each.
    for (lesson, (end, gaps)) in [("", 0), ("", 0), ("&lost=", 0), ("", 1), ("", 1)].into_iter().enumerate() {
        teacher.share("room/1", "&title=Br%C3%BCche%20%3B%20%227b%22%0A%23%20x");
        until("it is recorded", || teacher.report()["recording"] == 1);
        if lesson == 0 {
            let (mut pupil, _output) = server.node.follow(&["subscribe", "room/1"]);
            until("a subscriber counts, and the recorder does not", || teacher.report()["viewers"] == 1);
            let _ = (pupil.kill(), pupil.wait());
        }
        teacher.stop(end);
        until("it is a package", || names().len() == lesson + 1);
        let metrics = ask(&server.address("http"), "GET /metrics", "", b"").1;
        assert!(
            metrics.contains(&format!("banyan_recording_gaps_total{{track=\"room/1\"}} {gaps}")),
            "{lesson}: {metrics}"
        );
    }
    let recorded = names();
    assert!(
        recorded.iter().all(|name| name.starts_with("room-1_") && name.ends_with(" Brüche ; ”7b” # x")),
        "{recorded:?}"
    );
    let folders = || fs::read_dir(&library).expect("it is there").flatten().map(|entry| entry.path());
    let files = || folders().filter_map(|path| fs::read(path.join(path.file_name()?).with_extension("mp4")).ok());
    let pictures = read(include_bytes!("../media/h264-aac.flv"), Kind::Video).1.len();
    assert!(files().all(|file| read(&file, Kind::Video).1.len() >= pictures), "a beginning or an end is missing");

    assert!(server.node.run(&["library", "remove", &recorded[0]]).status.success());
    assert_eq!((names(), files().count()), (recorded[1..].to_vec(), 4));
}

#[test]
fn lesson_that_ends_with_its_node_leaves_no_doubt_and_no_gap_in_the_next() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let kept = folder.path().join("kept").display().to_string();
    let server = Stage::start(folder.path(), "a", &["--record", "t", "--record-quota", "99MiB", "--record-dir", &kept]);
    for title in ["&title=Fractions", "&title=Verbs"] {
        let mut laptop = Stage::start(folder.path(), "b", &["--bootstrap", &server.node.address()]);
        until("the nodes have met", || laptop.node.run(&["wait", "peers=1"]).status.success());
        let mut teacher = Teacher::at(&laptop);
        teacher.share("t", title);
        until("it is recorded", || teacher.report()["recording"] == 1);
        laptop.node.signal("TERM");
        laptop.node.ended();
        until("the file ends", || printed(&server, &["status"]).contains("t is recorded when it is on"));
        let status = printed(&server, &["status"]);
        assert!(!status.contains("recording_gap"), "{status}");
    }
}

#[test]
fn viewers_page_says_that_it_waits_and_tries_a_black_screen_again_without_sound() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &[]);
    let mut browser = Browser::open(390, 700);
    // This browser takes video with sound, reports no error, and shows nothing.
    browser.run_before_pages(
        "const plain = MediaSource.prototype.addSourceBuffer;
        MediaSource.prototype.addSourceBuffer = function (type) {
            return type.includes('mp4a') ? { addEventListener() {}, appendBuffer() {} } : plain.call(this, type);
        };",
    );
    browser.go(&format!("http://{}/watch/t?only", stage.address("http")));
    holds(&mut browser, "document.getElementById('notice').textContent.includes('Waiting')");
    assert_eq!(browser.run("return document.getElementById('back').hidden"), true);
    let _source = Source::start(&stage.node, "t");
    holds(
        &mut browser,
        "document.querySelector('video')?.played.length && !document.getElementById('notice').textContent",
    );
    says(&mut browser, "Without sound");

    // The jitter buffer in virtual time. Each burst has the media since the last one; the result is the time spent without data.
    let standing = |bursts: &str| {
        format!(
            "return import('/page/reserve.js').then(({{ Reserve }}) => {{
                const reserve = new Reserve();
                let [now, end, position, standing] = [0, 0, 0, 0];
                for (const burst of {bursts}) {{
                    if (end) standing += Math.max(0, position + burst - end);
                    [now, position] = [now + burst, Math.min(position + burst, end)];
                    reserve.arrive(now, end, false);
                    end += burst;
                    position = Math.max(position, reserve.position(now, end) ?? 0);
                }}
                return standing;
            }})"
        )
    };
    for bursts in ["[10, 10, 10, 10]", "[10, 10, 2, 1, 10, 3, 10]"] {
        assert_eq!(browser.run(&standing(bursts)), 0, "{bursts}");
    }
    let jumps_in_a_slow_first_burst = "return import('/page/reserve.js').then(({ Reserve }) => {
        const reserve = new Reserve();
        for (const [now, before] of [[10, 0], [10.3, 4], [10.6, 9]]) reserve.arrive(now, before, false);
        return reserve.position(10.6, 10) !== null;
    })";
    assert_eq!(browser.run(jumps_in_a_slow_first_burst), false);
}
