//! Recordings on the HTTP port: who gets them, how the viewers' page plays them, and what happens to them without `--record`.

#![cfg(feature = "video")]

use std::{fs, path::Path};

use banyan_testkit::{eventually, has_browser, until};
use serde_json::{Value, json};

use crate::{
    kit::{
        stage::{Source, Stage, ask},
        webdriver::Browser,
    },
    lesson::{Teacher, data_of, holds, says},
};

/// A node that records `tracks` into the folder `disk`.
fn start_recorder(folder: &Path, tracks: &str, more: &[&str]) -> Stage {
    let disk = folder.join("disk").display().to_string();
    Stage::start(folder, "a", &[&["--record", tracks, "--record-quota", "99MiB", "--record-dir", &disk], more].concat())
}

fn get(stage: &Stage, path: &str) -> Value {
    data_of(&ask(&stage.address("http"), &format!("GET {path}"), "", b""))
}

fn status(stage: &Stage, path: &str) -> u16 {
    ask(&stage.address("http"), &format!("HEAD {path}"), "", b"").0
}

/// The names in the list of recordings at `path`.
fn names(stage: &Stage, path: &str) -> Vec<String> {
    let listed = get(stage, path)["recordings"].as_array().cloned().unwrap_or_default();
    listed.iter().map(|one| one["name"].as_str().expect("a name").to_owned()).collect()
}

#[test]
fn browser_plays_a_recording_while_it_is_written_and_to_its_end() {
    if !has_browser() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = start_recorder(folder.path(), "cam/1", &["--http-password", "secret"]);
    let source = Source::start(&stage.node, "cam/1");
    let mut browser = Browser::open(900, 600);
    browser.go(&format!("http://{}/watch?key=secret", stage.address("http")));
    let link = eventually("the track is listed", || {
        browser.run("return document.querySelector('#recorded-tracks a')?.href").as_str().map(str::to_owned)
    });
    browser.go(&link);
    holds(&mut browser, "document.querySelector('#recordings :checked')?.text.includes('still recording')");
    holds(&mut browser, "(window.film = document.querySelector('video')).duration > 0");
    // A paused player fetches ten seconds ahead, and must learn of the rest from the index.
    browser.run("film.pause(); window.first = film.duration");
    holds(&mut browser, "film.duration > first + 2");
    browser.run("film.currentTime = first + 1; film.muted = true; film.play().catch(() => {})");
    holds(&mut browser, "film.currentTime > first + 2.5 && film.videoWidth");
    browser.shoot("recording");

    drop(source);
    until("the file ends", || get(&stage, "/live/cam/1.recordings?key=secret")["recordings"][0]["is_open"] == false);
    let length_s = get(&stage, "/live/cam/1.recordings?key=secret")["recordings"][0]["length_s"].clone();
    browser.run(&format!("film.currentTime = {length_s} - 2"));
    holds(&mut browser, &format!("film.ended && film.currentTime > {length_s} - 1"));
    browser.run("film.currentTime = 0.5");
    holds(&mut browser, "!film.seeking && film.readyState >= 2");
    let errors = browser.errors();
    assert!(errors.is_empty(), "{errors:?}");

    browser.go(&format!("http://{}/watch/cam/1?recording=other", stage.address("http")));
    says(&mut browser, "This recording cannot be played");
}

#[test]
fn invitation_opens_the_recording_of_its_own_lesson_while_that_is_on() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = start_recorder(folder.path(), "t*", &["--http-password", "secret"]);
    let mut teacher = Teacher::at(&stage);
    let mut codes = Vec::new();
    for count in [1, 2] {
        codes.push(teacher.share("t", ""));
        until("it is recorded", || {
            teacher.report().is_object() && names(&stage, "/live/t.recordings?key=secret").len() == count
        });
        if count == 1 {
            teacher.stop("");
        }
    }
    let all = names(&stage, "/live/t.recordings?key=secret");
    let invited = format!("/live/t.recordings?only={}", codes[1]);
    until("the invitation opens", || teacher.report().is_object() && names(&stage, &invited) == all[1..]);
    let index = |code: &str, name: &str| status(&stage, &format!("/live/t.recordings?only={code}&name={name}&after=0"));
    assert_eq!([index(&codes[1], &all[1]), index(&codes[1], &all[0])], [200, 404]);
    for wrong in ["from=9&to=0", "from=0&to=99999999", "after=x", ""] {
        assert_eq!(status(&stage, &format!("{invited}&name={}&{wrong}", all[1])), 400, "{wrong}");
        teacher.report();
    }
    assert_eq!(index(&codes[0], &all[0]), 403);
    teacher.stop("");
    until("the invitation has expired", || index(&codes[1], &all[1]) == 403);
}

#[test]
fn recordings_that_have_moved_are_served_by_the_rules_and_aged_without_record() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut stage = start_recorder(folder.path(), "cam/1,cam/2", &[]);
    let tracks = ["cam/1", "cam/2"];
    let sources = tracks.map(|track| Source::start(&stage.node, track));
    for track in tracks {
        let name = eventually("it is recorded", || names(&stage, &format!("/live/{track}.recordings")).pop());
        let index = format!("/live/{track}.recordings?name={name}&after=0");
        until("it has a picture", || get(&stage, &index)["bytes"].as_u64() > Some(0));
    }
    stage.node.signal("TERM");
    stage.node.ended();
    drop((sources, stage));
    let moved = folder.path().join("larger");
    fs::rename(folder.path().join("disk"), &moved).expect("it is moved");
    let place = ["--record-dir", moved.to_str().expect("it is text")];

    let stage = Stage::start(folder.path(), "a", &[&place[..], &["--rule", "cam/2: subscribe=none"]].concat());
    until("it lists what the rules allow", || get(&stage, "/recordings")["tracks"] == json!(["cam/1"]));
    let name = names(&stage, "/live/cam/1.recordings").remove(0);
    let part = ask(&stage.address("http"), &format!("GET /live/cam/1.recordings?name={name}&from=4&to=8"), "", b"");
    assert!(part.1.ends_with("\r\n\r\nftyp"), "{part:?}");
    assert_eq!(status(&stage, "/live/cam/2.recordings"), 403);
    drop(stage);

    let _stage = Stage::start(folder.path(), "a", &[&place[..], &["--record-age", "1s"]].concat());
    until("all are deleted", || fs::read_dir(&moved).expect("it is there").count() == 0);
}
