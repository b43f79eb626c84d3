//! The page for viewers in a headless Chromium, while the stream and the nodes fail; and the passes for other nodes.

#![cfg(feature = "video")]

use banyan_media::remux::Kind;
use banyan_testkit::{eventually, has_browser, until};
use serde_json::Value;

use crate::kit::{
    stage::{Source, Stage, Trouble, ask},
    webdriver::Browser,
};

/// Counts pictures and errors, notes where the video comes from, and leaves only the media source that iPhones have.
const SPY: &str = "window.ManagedMediaSource = MediaSource; delete window.MediaSource;
    Object.assign(window, { pictures: 0, errors: 0, video: null });
    addEventListener('error', () => { errors += 1; }, true);
    addEventListener('loadstart', ({ target }) => {
        const count = () => { pictures += 1; target.requestVideoFrameCallback(count); };
        if (video !== target) (video = target).requestVideoFrameCallback(count);
    }, true);
    const plain = fetch;
    window.fetch = (url, ...more) => {
        if (url.includes('.mp4')) window.from = new URL(url, location).host;
        return plain(url, ...more);
    };";

fn holds(browser: &mut Browser, condition: &str) {
    until(condition, || browser.run(&format!("return Boolean({condition})")) == true);
}

/// Waits for more pictures than the page can have had in reserve.
fn plays_on(browser: &mut Browser) {
    browser.run("pictures = 0");
    holds(browser, "pictures > 15");
}

#[test]
fn page_plays_on_whatever_the_stream_and_its_node_do() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [origin, home] = ["a", "b"].map(|name| Stage::start(folder.path(), name, &["--http-seats", "9"]));
    home.node.json(&["join", &origin.node.address()]).expect("it joins");
    let address = home.address("http");
    until("both offer seats", || ask(&address, "GET /live/t.seats", "", b"").1.contains(&origin.address("http")));
    let source = Source::start(&origin.node, "t");
    let mut browser = Browser::open(390, 700);
    browser.run_before_pages(SPY);
    browser.go(&format!("http://{address}/watch/t"));
    holds(&mut browser, "pictures > 0");

    source.have(Trouble::Damage);
    holds(&mut browser, "errors > 0");
    source.have(Trouble::None);
    plays_on(&mut browser);

    source.have(Trouble::Without(Kind::Sound));
    holds(&mut browser, "video.played.length && video.webkitAudioDecodedByteCount === 0");
    plays_on(&mut browser);
    source.have(Trouble::None);
    holds(&mut browser, "video.played.length && video.webkitAudioDecodedByteCount > 0");

    browser.run("video.pause()");
    holds(&mut browser, "document.body.innerText.includes('Paused')");
    let paused_at = browser.run("return video.currentTime");
    assert_eq!(browser.run("return from"), address);
    drop(home);
    holds(&mut browser, &format!("from === '{}'", origin.address("http")));
    assert_eq!(browser.run("return video.paused && video.currentTime"), paused_at);
    browser.run("video.play().catch(() => {})");
    plays_on(&mut browser);

    source.have(Trouble::Still);
    browser.go(&format!("http://{}/watch/t", origin.address("http")));
    holds(&mut browser, "pictures > 0 && document.body.innerText.includes('No picture at the moment')");
    source.have(Trouble::None);
    plays_on(&mut browser);

    // A browser has six connections to a node, and keeps as many pages that were left.
    for visit in 0..7 {
        browser.go(&format!("http://{}/watch/t?{visit}", origin.address("http")));
        holds(&mut browser, "pictures > 0");
    }
}

#[test]
fn pass_opens_one_track_of_a_node_with_the_same_password() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let start = |name, password| Stage::start(folder.path(), name, &["--http-seats", "9", "--http-password", password]);
    let (home, same, other) = (start("a", "one"), start("b", "one"), start("c", "two"));
    let plain = Stage::start(folder.path(), "d", &[]);
    for stage in [&same, &other, &plain] {
        stage.node.json(&["join", &home.node.address()]).expect("it joins");
    }
    let seats = eventually("three seats", || {
        let (_, answer) = ask(&home.address("http"), "GET /live/t.seats?key=one", "", b"");
        let answer: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        answer["data"]["seats"].as_array().filter(|seats| seats.len() == 3).cloned()
    });
    let pass = |stage: &Stage| {
        let seat = seats.iter().find(|seat| seat["origin"] == format!("http://{}", stage.address("http")));
        seat.and_then(|seat| seat["pass"].as_str()).expect("it is offered").to_owned()
    };
    for (stage, path, pass, status) in [
        (&same, "/live/t.mp4", pass(&same), 200),
        (&same, "/live/u.mp4", pass(&same), 403),
        (&same, "/v1/status", pass(&same), 403),
        (&same, "/live/t.mp4", pass(&home), 403),
        (&other, "/live/t.mp4", pass(&other), 403),
        (&plain, "/live/t.mp4", pass(&same), 403),
    ] {
        let (got, head) =
            ask(&stage.address("http"), &format!("HEAD {path}?pass={pass}"), "origin: http://school:7070\r\n", b"");
        assert_eq!((got, head.contains("access-control-allow-origin")), (status, status == 200), "{path}");
    }
    let (_, page) = ask(&plain.address("http"), "GET /watch/t", "", b"");
    assert!(page.contains("connect-src 'self';"), "{page}");
    let code = |text: &str| ask(&plain.address("http"), &format!("GET /page/qr.svg?{text}"), "", b"").0;
    assert_eq!([512, 513].map(|length| code(&"x".repeat(length))), [200, 400]);
}
