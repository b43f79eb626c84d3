//! Sharing from a browser: the page in a headless Chromium, and who is admitted to its ports.

#![cfg(feature = "video")]

use std::{io::Read, process::Command};

use banyan_node::media::remux::{Codec, Kind};

use crate::kit::{
    fleet::has,
    process::{banyan, until},
    stage::{Stage, ask, read},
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
    if !has("chromedriver") || !has("chromium") {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage::start(folder.path(), "a", &[]);
    let mut browser = Browser::open(900, 700);
    browser.run_before_pages(DEVICES);
    browser.go(&page_of(&stage));
    until("the page is ready", || browser.run("return document.getElementById('track').value") == "room/1");
    browser.run("document.getElementById('screen-button').click()");
    until("it shares", || browser.run("return document.body.innerText.includes('You are sharing.')") == true);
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
    let mut keyless = banyan(&["run", "--no-mdns", "--listen", "/ip4/127.0.0.1/tcp/0", "--share", "127.0.0.1:0"]);
    let refused = keyless.arg("--data-dir").arg(folder.path()).arg("--exit-with-stdin").output().expect("it runs");
    assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains("needs a key"));
    if !has("curl") {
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
