//! Tracks as players get them: other containers, HLS, pages for viewers.

use banyan_media::remux::{Codec, Event, Kind, Reader, Streams};
use banyan_node::{Mark, Mode, PublishOptions};
use banyan_testkit::{LIMIT, asynchronous::until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    time::timeout,
};

use crate::kit::served::Served;

const CAMERA: &[u8] = include_bytes!("../media/h264-aac.ts");

struct Answer {
    status: u16,
    head: String,
    body: Vec<u8>,
}

/// By HTTP/1.0, so that the body is not cut into chunks.
async fn ask(served: &Served, line: &str, body: &[u8]) -> Answer {
    let mut stream = UnixStream::connect(&served.path).await.expect("the node listens");
    let head = format!("{line} HTTP/1.0\r\nhost: banyan\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).await.expect("it is taken");
    let mut answer = Vec::new();
    timeout(LIMIT, stream.read_to_end(&mut answer)).await.expect("it ends in time").expect("it is answered");
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n").expect("a head and a body");
    let body = answer.split_off(end + 4);
    let head = String::from_utf8(answer).expect("it is text").to_ascii_lowercase();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    Answer { status, head, body }
}

/// A stream's codecs, its number of pictures, and whether it begins with a key frame.
fn content(bytes: &[u8]) -> (Streams, usize, bool) {
    let mut reader = Reader::default();
    reader.push(bytes).expect("it is known");
    let (mut streams, mut pictures) = (Streams::default(), Vec::new());
    while let Some(event) = reader.next() {
        match event {
            Event::Streams(found) => streams = found,
            Event::Sample(sample) if sample.kind == Kind::Video => pictures.push(sample.key),
            Event::Sample(_) => {}
        }
    }
    (streams, pictures.len(), pictures.first() == Some(&true))
}

fn has_both(streams: &Streams) -> bool {
    let codec = |kind| streams.of(kind).map(|stream| stream.codec);
    (codec(Kind::Video), codec(Kind::Sound)) == (Some(Codec::H264), Some(Codec::Aac))
}

#[tokio::test]
async fn camera_in_mpeg_ts_plays_as_mp4_mpeg_ts_and_hls() {
    let served = Served::start().await;
    assert_eq!(ask(&served, "PUT /v1/tracks/cam/1/publish", CAMERA).await.status, 200);
    for (form, kind) in [("mp4", "video/mp4"), ("ts", "video/mp2t")] {
        let answer = ask(&served, &format!("GET /live/cam/1.{form}"), b"").await;
        assert_eq!(answer.status, 200, "{form}");
        assert!(answer.head.contains(&format!("content-type: {kind}\r\n")), "{}", answer.head);
        let (streams, pictures, is_key) = content(&answer.body);
        assert!(has_both(&streams) && is_key && pictures >= 5, "{form}: {pictures} pictures of {streams:?}");
        let head = ask(&served, &format!("HEAD /live/cam%2F1.{form}"), b"").await;
        assert!(head.status == 200 && head.body.is_empty() && head.head.contains(kind), "{}", head.head);
        assert!(!head.head.contains("content-length"), "it has no end: {}", head.head);
    }
    let playlist = ask(&served, "GET /live/cam/1.m3u8?player=7", b"").await;
    assert!(playlist.head.contains("content-type: application/vnd.apple.mpegurl"), "{}", playlist.head);
    let playlist = String::from_utf8(playlist.body).expect("it is text");
    assert!(playlist.starts_with("#EXTM3U\n") && playlist.ends_with("#EXT-X-ENDLIST\n"), "{playlist}");
    let segments: Vec<&str> = playlist.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(!segments.is_empty(), "{playlist}");
    for segment in segments {
        let path = segment.strip_prefix("../..").expect("it is relative, so that a proxy can add a path");
        let answer = ask(&served, &format!("GET {path}"), b"").await;
        assert_eq!(answer.status, 200, "{segment}");
        let (streams, _, is_key) = content(&answer.body);
        assert!(has_both(&streams) && is_key, "{segment}");
    }
    assert_eq!(ask(&served, "GET /segments/cam/1/999.ts", b"").await.status, 404);
    served.stop().await;
}

#[tokio::test]
async fn new_viewer_gets_the_last_pictures_of_a_stopped_source_and_none_of_a_failed_one() {
    for (has_failed, status) in [(false, 200), (true, 404)] {
        let served = Served::start().await;
        let track = "cam".parse().expect("a name");
        let options = PublishOptions { mode: Mode::Live, ..PublishOptions::default() };
        let mut camera = served.node.publish(track, options).await.expect("it is free");
        camera.send_marked(CAMERA.into(), Mark::Start).await.expect("it is taken");
        if has_failed {
            camera.send(Vec::<u8>::new().into()).await.expect("it is taken");
        }
        camera.pause().await.expect("it pauses");
        until("the node lists the end", async || {
            String::from_utf8_lossy(&ask(&served, "GET /v1/tracks", b"").await.body).contains("\"ended\"")
        })
        .await;
        // The response to a paused source stays open.
        let mut stream = UnixStream::connect(&served.path).await.expect("the node listens");
        stream.write_all(b"GET /live/cam.ts HTTP/1.0\r\nhost: banyan\r\n\r\n").await.expect("it is taken");
        let mut head = [0; 12];
        timeout(LIMIT, stream.read_exact(&mut head)).await.expect("it is in time").expect("it is answered");
        assert_eq!(String::from_utf8_lossy(&head), format!("HTTP/1.0 {status}"));
        drop(stream);
        served.stop().await;
    }
}

#[tokio::test]
async fn what_is_no_video_is_refused_by_its_name() {
    let served = Served::start().await;
    let webm = include_bytes!("../media/vp8-opus.webm");
    assert_eq!(ask(&served, "PUT /v1/tracks/film/publish", webm).await.status, 200);
    for form in ["mp4", "ts", "m3u8"] {
        let answer = ask(&served, &format!("GET /live/film.{form}"), b"").await;
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(answer.status == 415 && text.contains("it is WebM"), "{form}: {} {text}", answer.status);
    }
    for path in ["/live/film", "/live/film.avi", "/live/.mp4", "/live/a..b.mp4", "/segments/film"] {
        let status = ask(&served, &format!("GET {path}"), b"").await.status;
        assert!(status == 404 || status == 400, "{path}: {status}");
    }
    served.stop().await;
}

#[tokio::test]
async fn viewers_of_an_ordinary_mp4_file_are_told_the_command() {
    let served = Served::start().await;
    assert_eq!(ask(&served, "PUT /v1/tracks/film/publish", include_bytes!("../media/film.mp4")).await.status, 200);
    let answer = ask(&served, "GET /live/film.m3u8", b"").await;
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    assert!(answer.status == 415 && text.contains("not in fragments") && text.contains("--play"), "{text}");
    served.stop().await;
}

#[tokio::test]
async fn webm_and_matroska_are_served_as_they_are() {
    let served = Served::start().await;
    for (track, stream, kind) in [
        ("film", &include_bytes!("../media/vp8-opus.webm")[..], "video/webm"),
        ("other", include_bytes!("../media/h264-aac.mkv"), "video/matroska"),
    ] {
        assert_eq!(ask(&served, &format!("PUT /v1/tracks/{track}/publish"), stream).await.status, 200);
        let answer = ask(&served, &format!("GET /live/{track}.webm"), b"").await;
        assert!(answer.status == 200 && answer.head.contains(&format!("content-type: {kind}\r\n")), "{}", answer.head);
        assert!(
            answer.body.starts_with(&stream[..200]) && stream.ends_with(&answer.body[answer.body.len() - 200..]),
            "{track}"
        );
    }
    assert_eq!(ask(&served, "PUT /v1/tracks/cam/publish", CAMERA).await.status, 200);
    assert_eq!(ask(&served, "GET /live/cam.webm", b"").await.status, 415);
    served.stop().await;
}

#[tokio::test]
async fn viewers_get_a_page_for_every_track() {
    let served = Served::start().await;
    for (path, root) in [("/watch", ""), ("/watch/cam/1", "../../"), ("/watch/cam%2F1", "../")] {
        let answer = ask(&served, &format!("GET {path}"), b"").await;
        assert!(answer.status == 200 && answer.head.contains("content-security-policy"), "{}", answer.head);
        assert!(String::from_utf8_lossy(&answer.body).contains(&format!("src=\"{root}page/viewer.js\"")), "{path}");
    }
    served.stop().await;
}
