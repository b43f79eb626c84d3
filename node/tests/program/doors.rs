//! Cameras in and datagrams out, by the program as people use it. The camera is a small server here that plays a
//! recorded stream.

#![cfg(feature = "video")]

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use banyan_media::remux::{Codec, Event, Kind, Reader, Sample};
use banyan_testkit::{LIMIT, Process, Running, banyan, until};

const RECORDED: &[u8] = include_bytes!("../media/h264-aac.ts");
/// A user and a password, in an address and as HTTP Basic has them.
const LOGIN: (&str, &str) = ("admin:s%40cret", "YWRtaW46c0BjcmV0");

fn read(stream: &[u8]) -> (Option<Codec>, Vec<Sample>) {
    let (mut reader, mut codec, mut samples) = (Reader::default(), None, Vec::new());
    reader.push(stream).expect("it is known");
    while let Some(event) = reader.next() {
        match event {
            Event::Streams(streams) => codec = streams.video.map(|video| video.codec),
            Event::Sample(sample) => samples.push(sample),
        }
    }
    (codec, samples)
}

/// A camera that lets one login in and plays a few seconds; then the connection breaks.
struct Camera {
    address: SocketAddr,
}

impl Camera {
    fn start(encoding: &'static str) -> Self {
        Self::with_transport(encoding, true)
    }

    fn with_transport(encoding: &'static str, takes_tcp: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("it has one");
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                thread::spawn(move || serve(&stream, encoding, takes_tcp));
            }
        });
        Self { address }
    }

    fn url(&self, login: &str) -> String {
        format!("rtsp://{login}@{}/hidden/path", self.address)
    }
}

/// Serves one client. `None` when the client is gone.
fn serve(stream: &TcpStream, encoding: &str, takes_tcp: bool) -> Option<()> {
    let (mut port, socket) = (None::<u16>, UdpSocket::bind("127.0.0.1:0").ok()?);
    let by_udp =
        format!("Transport: RTP/AVP;unicast;server_port={0}-{0}\r\nSession: 1\r\n", socket.local_addr().ok()?.port());
    let (mut requests, mut answers) = (BufReader::new(stream).lines().map_while(Result::ok), stream);
    loop {
        let head: Vec<String> = requests.by_ref().take_while(|line| !line.is_empty()).collect();
        let method = head.first()?.split(' ').next()?;
        let of = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).unwrap_or_default().to_owned();
        let body = format!(
            "v=0\r\no=- 1 1 IN\r\ns=x\r\nt=0 0\r\nm=video 0 RTP/AVP 96\r\na=rtpmap:96 {encoding}/90000\r\n\
             a=fmtp:96 packetization-mode=1\r\na=control:1\r\n"
        );
        let is_in = of("Authorization: ") == format!("Basic {}", LOGIN.1);
        port =
            port.or(of("Transport: RTP/AVP;unicast;client_port=").split('-').next().and_then(|port| port.parse().ok()));
        let (status, more, body) = match method {
            // Like many cameras it has no `GET_PARAMETER`, and closes the connection after a challenge.
            "GET_PARAMETER" => return None,
            _ if !is_in => ("401 Unauthorized", "WWW-Authenticate: Basic realm=\"x\"\r\n", ""),
            "DESCRIBE" if head[0].contains("/path ") => ("302 Moved Temporarily", "Location: /hidden/moved\r\n", ""),
            "DESCRIBE" => ("200 OK", "Content-Type: application/sdp\r\n", &*body),
            "SETUP" if !takes_tcp && port.is_none() => ("461 Unsupported Transport", "", ""),
            "SETUP" if !takes_tcp => ("200 OK", &*by_udp, ""),
            "SETUP" => ("200 OK", "Transport: RTP/AVP/TCP;unicast;interleaved=0-1;ssrc=12345678\r\nSession: 1\r\n", ""),
            _ => ("200 OK", "Session: 1\r\n", ""),
        };
        let length = body.len();
        let answer =
            format!("RTSP/1.0 {status}\r\nCSeq: {}\r\n{more}Content-Length: {length}\r\n\r\n{body}", of("CSeq: "));
        answers.write_all(answer.as_bytes()).ok()?;
        if !is_in {
            return None;
        }
        if method == "PLAY" {
            return play(answers, &socket, port);
        }
    }
}

/// Sends each NAL unit in a packet, and the parameter sets before key frames. Datagrams go only to a port that has sent one,
/// as through a firewall, and every two change places.
fn play(mut stream: &TcpStream, socket: &UdpSocket, port: Option<u16>) -> Option<()> {
    socket.set_read_timeout(Some(LIMIT)).ok()?;
    while port.is_some() && port != Some(socket.recv_from(&mut [0; 99]).ok()?.1.port()) {}
    let mut held = Vec::new();
    let (mut sequence, mut time) = (0u16, 0u32);
    for _ in 0..6 {
        let units = units(RECORDED);
        for (unit, ends) in &units {
            let mut packet = vec![0x80, 96 | u8::from(*ends) << 7];
            packet.extend(sequence.to_be_bytes());
            packet.extend(time.to_be_bytes());
            packet.extend([0, 0, 0, 7]);
            packet.extend(unit);
            match port {
                Some(_) if sequence % 2 == 0 => held = packet,
                Some(port) => [&packet, &held]
                    .iter()
                    .try_for_each(|one| socket.send_to(one, ("127.0.0.1", port)).map(drop))
                    .ok()?,
                None => {
                    stream.write_all(&[&[0x24, 0], &(packet.len() as u16).to_be_bytes(), &packet[..]].concat()).ok()?
                }
            }
            sequence = sequence.wrapping_add(1);
            if *ends {
                time += 3600;
                thread::park_timeout(Duration::from_millis(20));
            }
        }
    }
    Some(())
}

/// The units of the pictures in MPEG-TS, and whether each is the last one of a picture.
fn units(stream: &[u8]) -> Vec<(Vec<u8>, bool)> {
    let (mut reader, mut units, mut sets) = (Reader::default(), Vec::new(), Vec::new());
    reader.push(stream).expect("it is known");
    while let Some(event) = reader.next() {
        match event {
            Event::Streams(streams) => sets = parameter_sets(&streams.video.expect("it has video").config),
            Event::Sample(sample) if sample.kind == Kind::Video => {
                if sample.key {
                    units.extend(sets.iter().map(|set| (set.clone(), false)));
                }
                let mut rest = &sample.data[..];
                while let Some((length, behind)) = rest.split_first_chunk::<4>() {
                    let (unit, behind) = behind.split_at(u32::from_be_bytes(*length) as usize);
                    units.push((unit.to_vec(), behind.is_empty()));
                    rest = behind;
                }
            }
            Event::Sample(_) => {}
        }
    }
    units
}

/// One sequence and one picture parameter set out of a record.
fn parameter_sets(record: &[u8]) -> Vec<Vec<u8>> {
    let set = |at: usize| {
        let length = usize::from(u16::from_be_bytes([record[at], record[at + 1]]));
        record[at + 2..at + 2 + length].to_vec()
    };
    let first = set(6);
    let second = set(6 + 2 + first.len() + 1);
    vec![first, second]
}

/// Starts a command at a node. Its errors go to the file `said`.
fn start(node: &Process, folder: &std::path::Path, words: &[&str]) -> Running {
    let mut command = banyan(words);
    command.arg("--socket").arg(&node.socket).stdout(Stdio::null());
    let said = fs::File::create(folder.join("said")).expect("it is writable");
    Running(command.stderr(said).spawn().expect("it runs"))
}

/// How many publications of a track there were.
fn epoch(node: &Process, track: &str) -> u64 {
    let tracks = node.json(&["tracks"]).unwrap_or_default();
    let found = tracks["tracks"].as_array().and_then(|all| all.iter().find(|one| one["track"] == track));
    found.and_then(|one| one["epoch"].as_u64()).unwrap_or_default()
}

#[test]
fn camera_is_published_again_whenever_it_comes_back_and_its_login_is_never_shown() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    let camera = Camera::start("H264");
    let running = start(&node, folder.path(), &["publish", "cam/1", &camera.url(LOGIN.0)]);
    until("the camera is published", || epoch(&node, "cam/1") > 0);
    let first = epoch(&node, "cam/1");
    let line = fs::read_to_string(format!("/proc/{}/cmdline", running.0.id())).expect("it runs");
    assert!(line.contains("rtsp://127.0.0.1") && !line.contains("cret") && !line.contains("hidden"), "{line}");
    until("it is published again", || epoch(&node, "cam/1") > first);
    let said = fs::read_to_string(folder.path().join("said")).expect("it is there");
    assert!(said.contains("started again") && !said.contains("cret") && !said.contains("hidden"), "{said}");
}

/// The first `count` pictures of a track, from its oldest object on.
fn pictures(node: &Process, track: &str, count: usize) -> Vec<Sample> {
    let (mut subscriber, mut stream) = node.follow(&["subscribe", track, "--from", "oldest"]);
    let (mut received, mut pictures) = (Vec::new(), Vec::new());
    while pictures.len() < count {
        let length = stream
            .fill_buf()
            .map(|bytes| {
                received.extend_from_slice(bytes);
                bytes.len()
            })
            .expect("it is read");
        assert!(length > 0, "the track has ended after {} pictures", pictures.len());
        stream.consume(length);
        pictures = read(&received).1.into_iter().filter(|sample| sample.kind == Kind::Video).collect();
    }
    let _ = subscriber.kill();
    let _ = subscriber.wait();
    pictures
}

#[test]
fn camera_that_refuses_tcp_is_received_by_udp() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    let camera = Camera::with_transport("H264", false);
    let _running = start(&node, folder.path(), &["publish", "cam/1", &camera.url(LOGIN.0)]);
    let sent = read(RECORDED).1;
    let sent = sent.iter().filter(|sample| sample.kind == Kind::Video).map(|picture| &picture.data);
    let (sent, got): (Vec<_>, _) = (sent.cycle().take(60).collect(), pictures(&node, "cam/1", 10));
    assert!(sent.windows(10).any(|run| run.iter().zip(&got).all(|(known, picture)| **known == picture.data)));
}

#[test]
fn ordinary_film_is_played_in_a_loop_and_without_play_the_flag_is_named() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    let film = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/media/film.mp4");
    let begun = Instant::now();
    let _running = start(&node, folder.path(), &["publish", "film", film, "--play", "--loop"]);
    let pictures = pictures(&node, "film", 32);
    let lasts = Duration::from_millis((pictures[31].time - pictures[0].time) as u64 / 90);
    assert!(begun.elapsed() >= lasts && pictures.is_sorted_by_key(|picture| picture.time), "{lasts:?}");
    let readme = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/media/README.md");
    for (words, code, note) in
        [(&[film][..], 0, "--play"), (&[readme, "--play"], 2, "cannot play"), (&[film, "--loop"], 2, "--play")]
    {
        let output = node.run(&[&["publish", "file"], words].concat());
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(code) && said.contains(note), "{words:?}: {said}");
    }
}

/// A failed program is restarted, and subscribers continue with its new output.
#[test]
fn a_program_that_fails_has_not_come_to_the_end_of_its_track() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    // A stream that breaks off sooner counts as interrupted anyway.
    let socket = node.socket.to_str().expect("is text");
    let program = "echo one; sleep 3.2; exit 1";
    let words =
        ["publish", "log", "--socket", socket, "--framing", "lines", "--mode", "live", "--", "sh", "-c", program];
    let _running = start(&node, folder.path(), &words);
    let (mut subscriber, lines) = node.follow(&["subscribe", "log", "--framing", "lines", "--from", "oldest"]);
    let lines: Vec<String> = lines.lines().map_while(Result::ok).take(2).collect();
    let _ = subscriber.kill();
    let _ = subscriber.wait();
    assert_eq!(lines, ["one", "one"]);
}

#[test]
fn cameras_that_cannot_be_published_are_refused_with_a_sentence() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    let (camera, foreign) = (Camera::start("H264"), Camera::start("VP8"));
    for (url, code, words) in [
        (camera.url("admin:wrong"), 5, "wants another user or password"),
        (foreign.url(LOGIN.0), 2, "has VP8, which cannot be carried"),
        ("rtsp://admin:s@cret#@camera/1".to_owned(), 2, "write %40 for @"),
    ] {
        let output = node.run(&["publish", "cam/1", &url]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{said}");
        assert!(said.contains(words) && !said.contains("wrong") && !said.contains("cret"), "{said}");
    }
}

#[test]
fn node_publishes_its_own_sources_and_sends_a_track_as_datagrams() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let camera = Camera::start("H264");
    let (device, receiver) = (UdpSocket::bind("127.0.0.1:0"), UdpSocket::bind("127.0.0.1:0").expect("a port is free"));
    let yard = device.and_then(|socket| socket.local_addr()).expect("a port was free");
    let log = fs::File::create(folder.path().join("log")).expect("it is writable");
    let node = Process::spawn(folder.path(), "a", |command| {
        command.arg("--source").arg(format!("cam/door = {}", camera.url(LOGIN.0)));
        command.arg("--source").arg(format!("cam/yard=udp://{yard}")).stderr(log);
    });
    let address = receiver.local_addr().expect("it has one");
    let _running = start(&node, folder.path(), &["subscribe", "cam/door", &format!("udp://{address}")]);
    receiver.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    let (mut received, mut datagram) = (Vec::new(), [0; 2000]);
    while received.len() < RECORDED.len() / 2 {
        let length = receiver.recv(&mut datagram).expect("it comes in time");
        assert_eq!(length, 7 * 188);
        received.extend_from_slice(&datagram[..length]);
    }
    let (codec, samples) = read(&received);
    assert!(codec == Some(Codec::H264) && samples.first().is_some_and(|first| first.key), "{codec:?}");
    let sender = UdpSocket::bind("127.0.0.1:0").expect("a port is free");
    until("the datagrams are published", || {
        for packets in RECORDED.chunks(7 * 188) {
            sender.send_to(packets, yard).expect("it is sent");
        }
        epoch(&node, "cam/yard") > 0
    });
    let written = || fs::read_to_string(folder.path().join("log")).expect("it is there");
    until("the log has a line when it goes", || written().contains("the source has gone"));
    let shown = String::from_utf8(node.run(&["config", "show"]).stdout).expect("it is text");
    assert!(shown.contains("cam/door = rtsp://127.0.0.1"), "{shown}");
    for text in [shown, written()] {
        assert!(!text.contains("cret") && !text.contains("hidden"), "{text}");
    }
}
