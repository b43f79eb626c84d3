//! Whom the HTTP, RTSP, RTMP and MQTT ports serve.

#![cfg(all(feature = "video", feature = "mqtt", target_os = "linux"))]

use std::{net::SocketAddr, os::unix::fs::fchown, path::Path};

use banyan_testkit::{LIMIT, Process, eventually, has_root, reserve_socket, until};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpSocket,
    time::timeout,
};

use crate::{
    kit::stage::{Stage, ask},
    lesson::Teacher,
    rtmp::greeting,
};

const PROTOCOLS: [&str; 4] = ["http", "rtsp", "rtmp", "mqtt"];
const OWNER: Option<u32> = None;
const OTHER_USER: Option<u32> = Some(65534);
/// What a proxy adds to a request.
const FORWARDED: &str = "x-forwarded-for: 192.0.2.7\r\n";
const CONNECT: &[u8] = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01a";

/// A node with a port for each of [`PROTOCOLS`].
struct Ports {
    _node: Process,
    addresses: [SocketAddr; 4],
}

impl Ports {
    fn start(folder: &Path, flags: &str) -> Self {
        let addresses = PROTOCOLS.map(|_| reserve_socket());
        let node = Process::spawn(folder, "a", |command| {
            for (protocol, address) in PROTOCOLS.iter().zip(addresses) {
                command.arg(format!("--{protocol}={address}"));
            }
            command.args(flags.split_whitespace());
        });
        Self { _node: node, addresses }
    }

    /// The protocols in which `user` is served without a secret.
    async fn served(&self, user: Option<u32>) -> String {
        let [_, rtsp, rtmp, mqtt] = self.addresses;
        // The track's name is not valid, which only an admitted client is told.
        let describe = format!("DESCRIBE rtsp://{rtsp}/a..b RTSP/1.0\r\nCSeq: 1\r\n\r\n");
        let are_served = [
            self.get(user, "/v1/status", "").await == "200",
            exchange(rtsp, user, describe.as_bytes(), |got| got.contains("\r\n")).await.starts_with("RTSP/1.0 404"),
            exchange(rtmp, user, &greeting("a..b"), |_| false).await.contains("not a valid track name"),
            exchange(mqtt, user, CONNECT, |got| got.len() >= 4).await == "\x20\x02\0\0",
        ];
        assert_eq!(self.serves_websocket(user, "").await, are_served[3]);
        let served = PROTOCOLS.into_iter().zip(are_served).filter(|(_, is_served)| *is_served);
        served.map(|(protocol, _)| protocol).collect::<Vec<_>>().join(",")
    }

    /// The status of a request on the HTTP port.
    async fn get(&self, user: Option<u32>, path: &str, headers: &str) -> String {
        let host = if headers.starts_with("host:") { "" } else { "host: localhost\r\n" };
        let request = format!("GET {path} HTTP/1.1\r\n{host}{headers}connection: close\r\n\r\n");
        exchange(self.addresses[0], user, request.as_bytes(), |got| got.contains("\r\n")).await[9..12].to_owned()
    }

    async fn serves_websocket(&self, user: Option<u32>, headers: &str) -> bool {
        let upgrade = "upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==";
        let head = format!("GET / HTTP/1.1\r\nhost: localhost\r\n{upgrade}\r\n{headers}\r\n");
        // One binary frame, with a mask of zeros.
        let request = [head.as_bytes(), &[0x82, 0x80 + CONNECT.len() as u8, 0, 0, 0, 0], CONNECT].concat();
        let has_connack = |got: &str| got.split_once("\x20\x02\0").is_some_and(|(_, code)| !code.is_empty());
        let got = exchange(self.addresses[3], user, &request, has_connack).await;
        assert!(has_connack(&got), "{got:?}");
        got.contains("\x20\x02\0\0")
    }
}

/// Sends `request` from a socket that belongs to `user`. Returns the response when that `is_enough`, or has ended.
async fn exchange(address: SocketAddr, user: Option<u32>, request: &[u8], is_enough: impl Fn(&str) -> bool) -> String {
    let socket = TcpSocket::new_v4().expect("a socket");
    fchown(&socket, user, None).expect("root may give it away");
    let mut stream = socket.connect(address).await.expect("it listens");
    stream.write_all(request).await.expect("it is taken");
    let mut got = Vec::new();
    loop {
        let length = timeout(LIMIT, stream.read_buf(&mut got)).await.expect("it is answered").expect("it is read");
        let text = String::from_utf8_lossy(&got);
        if length == 0 || is_enough(&text) {
            return text.into_owned();
        }
    }
}

#[tokio::test]
async fn another_user_is_served_only_by_the_ports_that_are_anonymous() {
    if !has_root("connect as another user") {
        return;
    }
    for (flags, served) in [
        ("", ""),
        ("--anonymous http,rtmp", "http,rtmp"),
        ("--anonymous rtsp --anonymous mqtt", "rtsp,mqtt"),
        ("--mqtt-anonymous", "mqtt"),
    ] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let ports = Ports::start(folder.path(), flags);
        assert_eq!(ports.served(OTHER_USER).await, served, "{flags}");
        assert_eq!(ports.served(OWNER).await, PROTOCOLS.join(","), "{flags}");
        for path in ["/livez", "/readyz", "/metrics"] {
            assert_eq!(ports.get(OTHER_USER, path, "").await, "200", "{flags}: {path}");
        }
    }
}

#[tokio::test]
async fn a_secret_is_demanded_of_the_owner_too() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let ports =
        Ports::start(folder.path(), "--http-password a --rtmp-key b --mqtt-password c --anonymous http,rtsp,rtmp");
    assert_eq!(ports.served(OWNER).await, "");
    assert!(
        exchange(ports.addresses[2], OWNER, &greeting("a..b?key=b"), |_| false).await.contains("not a valid track")
    );
}

#[tokio::test]
async fn the_clients_of_the_owners_proxy_are_not_the_owner() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let ports = Ports::start(folder.path(), "--http-host school.example");
    assert_eq!(ports.served(OWNER).await, PROTOCOLS.join(","));
    for headers in [FORWARDED, "via: 1.1 proxy\r\n", "host: school.example\r\n"] {
        for path in ["/", "/v1/tracks", "/v1/tracks/a/subscribe", "/live/a.ts", "/recordings"] {
            assert_eq!(ports.get(OWNER, path, headers).await, "403", "{path} {headers}");
        }
        assert_eq!(ports.get(OWNER, "/metrics", headers).await, "200", "{headers}");
    }
    assert!(!ports.serves_websocket(OWNER, FORWARDED).await);
}

#[test]
fn a_port_without_a_password_admits_the_guests_of_a_lesson_and_no_pass_of_an_anonymous_node() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let desk = Stage::start(folder.path(), "a", &["--http-seats", "9"]);
    let join = ["--bootstrap", &desk.node.address()];
    let kiosk = Stage::start(folder.path(), "b", &[&join[..], &["--http-seats", "9", "--anonymous", "http"]].concat());
    let address = desk.address("http");
    let status = |path: &str, headers: &str| ask(&address, &format!("HEAD {path}"), headers, b"").0;

    let pass = eventually("a seat at the desk", || {
        let (_, answer) = ask(&kiosk.address("http"), "GET /live/t.seats", FORWARDED, b"");
        let answer: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        let seat =
            answer["data"]["seats"].as_array()?.iter().find(|seat| seat["origin"] == format!("http://{address}"))?;
        Some(format!("/live/t.mp4?pass={}", seat["pass"].as_str()?))
    });
    assert_eq!([status(&pass, "origin: http://kiosk\r\n"), status(&pass, FORWARDED)], [200, 403]);

    let mut teacher = Teacher::at(&desk);
    let code = teacher.share("t", "");
    until("the link opens", || {
        teacher.report().is_object() && status(&format!("/watch/t?only={code}"), FORWARDED) == 200
    });
    assert_eq!(status(&format!("/live/u.mp4?only={code}"), FORWARDED), 403);
}
