//! The port for metrics and probes.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
};

use banyan_testkit::{Process, eventually};

/// The status of the answer to `request`, which is a method and a path.
fn status(address: &str, request: &str, host: &str) -> u16 {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    write!(stream, "{request} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n").expect("it is taken");
    let mut start = [0; 12];
    stream.read_exact(&mut start).expect("it is answered");
    String::from_utf8_lossy(&start[9..]).parse().expect("a status")
}

#[test]
fn metrics_and_probes_need_no_password_and_their_port_serves_nothing_else() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let banner = folder.path().join("banner");
    let _node = Process::spawn(folder.path(), "a", |command| {
        command.args(["--metrics", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-password", "secret"]);
        command.stdout(File::create(&banner).expect("it is writable"));
    });
    let address = eventually("the banner", || {
        let text = fs::read_to_string(&banner).ok()?;
        Some(
            text.lines().find_map(|line| line.strip_prefix("metrics    http://")?.strip_suffix("/metrics"))?.to_owned(),
        )
    });
    for request in ["GET /metrics", "GET /livez", "HEAD /readyz"] {
        assert_eq!(status(&address, request, &address), 200, "{request}");
    }
    assert_eq!(status(&address, "GET /readyz?min_peers=1", &address), 503);
    for request in ["GET /", "GET /v1/status", "GET /v1/tracks/a/subscribe", "GET /live/a.ts", "POST /v1/leave"] {
        assert_eq!(status(&address, request, &address), 404, "{request}");
    }
    assert_eq!(status(&address, "GET /livez", "balancer.example"), 200);
    assert_eq!(status(&address, "GET /metrics", "balancer.example"), 403);
}
