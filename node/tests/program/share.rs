//! Sharing from a browser: the page in a headless Chromium, and who is admitted to its ports.

#![cfg(feature = "video")]

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
};

use banyan_media::remux::{Codec, Kind};
use banyan_testkit::{LIMIT, banyan, has_browser, has_tool, listen_address, until};

use crate::kit::{
    stage::{Source, Stage, ask, read},
    webdriver::Browser,
};

/// A screen that is painted once and never changes, and a microphone.
const DEVICES: &str = "navigator.mediaDevices.getDisplayMedia = async () => {
        const canvas = Object.assign(document.createElement('canvas'), { width: 161, height: 91 });
        const stream = canvas.captureStream();
        canvas.getContext('2d').fillRect(0, 0, 99, 99);
        return stream;
    };
    navigator.mediaDevices.getUserMedia = async () => new AudioContext().createMediaStreamDestination().stream;";

fn page_of(stage: &Stage) -> String {
    String::from_utf8(stage.node.run(&["share", "room/1", "--print"]).stdout).expect("it is text").trim().to_owned()
}

#[test]
fn still_screen_becomes_a_track_with_key_frames_and_sound() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &[]);
    let mut browser = Browser::open(900, 700);
    browser.run_before_pages(DEVICES);
    browser.go(&page_of(&stage));
    until("the page is ready", || browser.run("return document.getElementById('track').value") == "room/1");
    browser.run("document.getElementById('screen-button').click()");
    until("it shares", || browser.run(SHARES) == true);
    let (mut subscriber, mut output) = stage.node.follow(&["subscribe", "room/1"]);
    let mut stream = Vec::new();
    until("two key frames", || {
        output.by_ref().take(188 * 20).read_to_end(&mut stream).expect("it is read");
        read(&stream, Kind::Video).1.iter().filter(|picture| picture.key).count() >= 2
    });
    let _ = subscriber.kill();
    let _ = subscriber.wait();
    let (streams, sound) = read(&stream, Kind::Sound);
    assert_eq!(streams.video.map(|video| (video.codec, video.size)), Some((Codec::H264, (160, 90))));
    assert!(streams.sound.is_some_and(|sound| sound.codec == Codec::Opus));
    assert!(sound.len() > 10 && sound.windows(2).all(|pair| pair[0].end() == pair[1].time));
    let errors = browser.errors();
    assert!(errors.is_empty(), "{errors:?}");
}

const SHARES: &str = "return document.body.innerText.includes('You are sharing.')";
const SHOWS: &str = "const video = document.querySelector('video'); return Boolean(video?.videoWidth || video?.poster)";

fn click_share(browser: &mut Browser, stage: &Stage) {
    browser.go("about:blank");
    browser.go(&page_of(stage));
    until("the page is ready", || browser.run("return document.getElementById('track').value") == "room/1");
    browser.run("document.getElementById('screen-button').click()");
}

#[test]
fn every_way_to_stop_clears_the_page_of_a_viewer_at_another_node() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    let other = Stage::start(folder.path(), "b", &["--bootstrap", &desk.node.address()]);
    let mut teacher = Browser::open(900, 700);
    teacher.run_before_pages(DEVICES);
    let mut pupil = Browser::open(900, 700);
    pupil.go(&format!("http://{}/watch/room/1", other.address("http")));
    for (stop, is_paused) in [
        ("document.getElementById('stop').click()", false),
        ("document.getElementById('preview').srcObject.getTracks()[0].dispatchEvent(new Event('ended'))", true),
        ("location.href = 'about:blank'", false),
    ] {
        click_share(&mut teacher, &desk);
        until("it shares", || teacher.run(SHARES) == true);
        until(&format!("the pupil sees it before {stop}"), || {
            pupil.run("return document.querySelector('video')?.videoWidth") == 160
        });
        if is_paused {
            pupil.run("document.querySelector('video').pause()");
        }
        teacher.run(stop);
        until(stop, || {
            pupil.run(SHOWS) == false && pupil.run("return document.body.innerText.includes('has ended')") == true
        });
    }
    pupil.shoot("share-stopped");
    let errors = pupil.errors();
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn share_whose_node_is_killed_is_taken_back_by_other_nodes_and_by_pages() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    let other = Stage::start(folder.path(), "b", &["--bootstrap", &desk.node.address()]);
    let mut teacher = Browser::open(900, 700);
    teacher.run_before_pages(DEVICES);
    click_share(&mut teacher, &desk);
    until("it shares", || teacher.run(SHARES) == true);
    let mut pupil = Browser::open(900, 700);
    pupil.go(&format!("http://{}/watch/room/1", desk.address("http")));
    until("the pupil sees it", || pupil.run(SHOWS) == true);
    let address = other.address("http");
    let mut player = open_stream(&address, "/live/room/1.ts");
    let playlist = ask(&address, "GET /live/room/1.m3u8", "", b"").1;
    let segment = playlist.lines().find_map(|line| line.strip_prefix("../..")).expect("it lists a segment");
    assert_eq!(ask(&address, &format!("HEAD {segment}"), "", b"").0, 200);

    drop(desk);
    until("the page is cleared", || pupil.run(SHOWS) == false);
    body_until(&mut player, |body| {
        body.len() > 188 * 4 && read(body, Kind::Video).0.video.is_some_and(|video| video.size == (320, 180))
    });
    until("the segment is gone", || ask(&address, &format!("HEAD {segment}"), "", b"").0 == 404);
    let mut late = Vec::new();
    open_stream(&address, "/live/room/1.mp4?viewer=1").take(8).read_to_end(&mut late).expect("it is read");
    assert_eq!(late, b"\0\0\0\x08skip", "a late page gets nothing but the order to clear its screen");
}

#[test]
fn page_that_finds_its_name_taken_gives_up_its_capture() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &[]);
    let first = Source::start(&stage.node, "room/1");
    until("the name is taken", || {
        stage.node.json(&["tracks"]).is_some_and(|view| view["tracks"][0]["state"] == "live")
    });
    let mut browser = Browser::open(900, 700);
    browser.run_before_pages(DEVICES);
    click_share(&mut browser, &stage);
    until("it is told", || browser.run("return document.body.innerText.includes('Somebody else')") == true);
    assert_eq!(browser.run("return document.getElementById('preview').srcObject === null"), true);
    drop(first);
    until("the name is free", || stage.node.json(&["tracks"]).is_some_and(|view| view["tracks"][0]["state"] != "live"));
    browser.run("document.getElementById('screen-button').click()");
    until("it shares when it is asked again", || browser.run(SHARES) == true);
}

/// Reads a response until `is_enough` holds for what has come.
fn body_until(stream: &mut TcpStream, is_enough: impl Fn(&[u8]) -> bool) {
    let mut body = Vec::new();
    let mut buffer = [0; 4096];
    while !is_enough(&body) {
        let length = stream.read(&mut buffer).expect("more comes");
        assert!(length > 0, "the response has ended");
        body.extend_from_slice(&buffer[..length]);
    }
}

/// Requests an endless response, and reads its head.
fn open_stream(address: &str, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    write!(stream, "GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n").expect("it is taken");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(0);
        stream.read_exact(head.last_mut().map(std::slice::from_mut).expect("it has a byte")).expect("it is answered");
    }
    assert_eq!(&head[9..12], b"200", "{path}");
    stream
}

/// The port for sharing, and the header that admits to it.
fn enter(desk: &Stage) -> (String, String) {
    let page = page_of(desk);
    let (port, ticket) = page["http://".len()..].split_once("/?track=room/1#").expect("it has a track and a ticket");
    let redeemed = ask(port, "POST /session", "", format!(r#"{{"ticket":"{ticket}"}}"#).as_bytes()).1;
    let token = redeemed.split("\"token\":\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a token");
    (port.to_owned(), format!("authorization: Bearer {token}\r\n"))
}

/// A film as a page sends it: without the file's header and its first tag, which is metadata.
fn tags() -> &'static [u8] {
    let file = &include_bytes!("../media/h264-aac.flv")[13..];
    &file[15 + usize::from(u16::from_be_bytes([file[2], file[3]]))..]
}

#[test]
fn lesson_clears_the_segments_of_what_its_name_has_shown_before() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    let address = desk.address("http");
    let (port, bearer) = enter(&desk);
    let camera = Source::start(&desk.node, "t");
    let playlist = ask(&address, "GET /live/t.m3u8", "", b"").1;
    let segment = playlist.lines().rev().find_map(|line| line.strip_prefix("..")).expect("it lists a segment");
    let is_there = || ask(&address, &format!("HEAD {segment}"), "", b"").0 == 200;
    drop(camera);
    until("the name is free", || ask(&port, "GET /sharing?track=t", &bearer, b"").1.contains(r#""is_taken":false"#));
    assert!(is_there());
    // The lesson must go on meanwhile, since its end would clear the segments too.
    until("the segment is gone", || {
        assert_eq!(ask(&port, "POST /sharing/t?session=1&number=0", &bearer, tags()).0, 204);
        !is_there()
    });
}

#[test]
fn stopped_share_leaves_players_black_and_no_node_a_picture() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &[]);
    let other = Stage::start(folder.path(), "b", &["--bootstrap", &desk.node.address()]);
    until("the nodes have met", || other.node.run(&["wait", "peers=1"]).status.success());
    let (port, bearer) = enter(&desk);
    let port = port.as_str();
    assert_eq!(ask(port, "POST /sharing/t?session=1&number=0", &bearer, tags()).0, 204);

    let addresses = [desk.address("http"), other.address("http")];
    let mut watching = Vec::new();
    for (address, number) in addresses.iter().zip(1..) {
        let playlist = ask(address, "GET /live/t.m3u8", "", b"").1;
        let segment = playlist.lines().find_map(|line| line.strip_prefix("..")).expect("it lists a segment").to_owned();
        watching.push((address, open_stream(address, "/live/t.ts"), segment));
        assert_eq!(ask(port, &format!("POST /sharing/t?session=1&number={number}"), &bearer, b"").0, 204);
    }
    assert_eq!(ask(port, "DELETE /sharing/t?session=1", &bearer, b"").0, 204);
    let place = ask(port, "GET /sharing?track=t", &bearer, b"").1;
    assert!(place.contains(r#""is_taken":false"#), "the page may share again at once: {place}");

    for (address, mut player, segment) in watching {
        body_until(&mut player, |body| {
            body.len() > 188 * 4 && read(body, Kind::Video).0.video.is_some_and(|video| video.size == (320, 180))
        });
        until("the segment is gone", || ask(address, &format!("HEAD {segment}"), "", b"").0 == 404);
        assert_eq!(ask(address, "GET /live/t.m3u8", "", b"").1.matches("#EXTINF").count(), 1);
        // A late subscriber gets object 0, which is empty. A node may have cleared its players before that object came.
        until("the node has no picture", || {
            let mut late = open_stream(address, "/v1/tracks/t/subscribe?from=oldest&framing=length");
            let mut head = [1; 12];
            late.read_exact(&mut head).expect("an object comes");
            head == [0; 12]
        });
    }
    assert_eq!(ask(port, "POST /sharing/t?session=2&number=0", &bearer, b"").0, 204);
}

#[test]
fn loopback_port_takes_numbered_tags_from_the_holder_of_the_ticket_and_nothing_else() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &[]);
    let page = page_of(&stage);
    let (address, ticket) = page["http://".len()..].split_once("/?track=room/1#").expect("it has a track and a ticket");
    let redeem = || ask(address, "POST /session", "", format!(r#"{{"ticket":"{ticket}"}}"#).as_bytes());
    let token =
        redeem().1.split("\"token\":\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a token").to_owned();
    assert_eq!(redeem().0, 401);
    let bearer = format!("authorization: Bearer {token}\r\n");
    for (line, headers, body, status) in [
        ("POST /sharing/t?session=1&number=0", "", &b""[..], 401),
        ("POST /sharing/t?session=1&number=1", &bearer, b"", 404),
        ("POST /sharing/t?session=1&number=0", &bearer, b"", 204),
        ("POST /sharing/t?session=1&number=0", &bearer, b"a repeat is not read", 204),
        ("POST /sharing/t?session=2&number=0", &bearer, b"", 409),
        ("POST /sharing/t?session=1&number=1", &bearer, b"\x09\0\0\x05\0\0\0\0\0\0\0cut", 400),
        ("POST /sharing/a..b?session=3&number=0", &bearer, b"", 400),
        ("POST /sharing/u?number=0", &bearer, b"", 400),
        ("GET /v1/status", &bearer, b"", 404),
        ("POST /v1/tracks/u/publish", &bearer, b"", 404),
    ] {
        assert_eq!(ask(address, line, headers, body).0, status, "{line}");
    }
    assert_eq!(ask(&stage.address("http"), "POST /v1/share", "", b"{}").0, 405);
}

#[test]
fn https_port_needs_its_key() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut keyless = banyan(&["run", "--no-mdns", "--listen", &listen_address(), "--share", "127.0.0.1:0"]);
    let refused = keyless.arg("--data-dir").arg(folder.path()).arg("--exit-with-stdin").output().expect("it runs");
    assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains("needs a key"));
    if !has_tool("curl") {
        return;
    }
    let stage = Stage::start(folder.path(), "a", &["--share", "127.0.0.1:0", "--share-key", "chalk dust"]);
    let status = |key: &str, path: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-d", "", "--oauth2-bearer", key]);
        curl.arg("--cacert")
            .arg(folder.path().join("a/share.pem"))
            .arg(format!("https://{}{path}", stage.address("https")));
        String::from_utf8(curl.output().expect("it runs").stdout).expect("it is text")
    };
    let begin = "/sharing/t?session=1&number=0";
    assert_eq!(
        [status("chalk", begin), status("chalk%20dust", begin), status("chalk%20dust", "/v1/leave")],
        ["401", "204", "404"]
    );
    assert!(!String::from_utf8_lossy(&stage.node.run(&["config", "show"]).stdout).contains("chalk"));
}
