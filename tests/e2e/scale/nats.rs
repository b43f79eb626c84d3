//! For comparison: a `nats-server` on every host, all in one cluster, without TLS.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Write},
    net::TcpStream,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use super::{
    fleet::inside,
    lines::{Mode, Sink, Source, System},
};
use crate::{
    network::{self, Done, Network},
    node::{eventually, mortal},
};

const PROGRAM: &str = "nats-server";
const CLIENT_PORT: u16 = 4222;
const ROUTE_PORT: u16 = 6222;
/// Longest wait for the cluster to form.
const PATIENCE: Duration = Duration::from_secs(60);

/// The servers. Dropping it ends them and removes the hosts.
#[derive(Debug)]
pub(super) struct Cluster {
    servers: Vec<Child>,
    _network: Network,
}

impl Cluster {
    /// Fails if the server is not installed.
    pub(super) fn check_installed() -> Done {
        let found = Command::new(PROGRAM).arg("--version").output();
        Ok(found.map(drop).map_err(|error| format!("{PROGRAM}: {error}; Debian has a package of that name"))?)
    }

    /// Starts the servers, and waits until each knows all others.
    pub(super) fn start(hosts: usize) -> Done<Self> {
        let mut cluster = Self { servers: Vec::new(), _network: Network::unlimited(hosts)? };
        let route = |host| format!("nats://{}:{ROUTE_PORT}", network::address(host));
        for host in 1..=hosts {
            let mut command = mortal();
            command.args(inside(host)).args([PROGRAM, "--addr", &network::address(host), "--cluster_name", "e2e"]);
            command.args(["--cluster", &route(host), "--routes", &route(1)]);
            cluster.servers.push(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
            // Servers that join at the same moment may never hear of each other.
            wait_for_servers(host, host)?;
        }
        (1..=hosts).try_for_each(|host| wait_for_servers(host, hosts))?;
        Ok(cluster)
    }
}

impl System for Cluster {
    fn hosts(&self) -> usize {
        self.servers.len()
    }

    fn origin(&self, track: usize) -> usize {
        track % self.servers.len() + 1
    }

    fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Child::id).collect()
    }

    fn subscribe(&self, host: usize, track: &str) -> Done<Source> {
        let mut stream = client(host)?;
        stream.write_all(format!("SUB {track} 1\r\n").as_bytes())?;
        Ok(Box::new(stream))
    }

    fn publish(&self, host: usize, track: &str, _: Mode) -> Done<Sink> {
        let (mut stream, track) = (client(host)?, track.to_owned());
        Ok(Box::new(move |line| stream.write_all(format!("PUB {track} {}\r\n{line}\r\n", line.len()).as_bytes())))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

/// Waits until the greeting of a host's server lists `count` servers, itself included.
fn wait_for_servers(host: usize, count: usize) -> Done {
    let listed = || {
        let mut greeting = String::new();
        BufReader::new(connect(host).ok()?).read_line(&mut greeting).ok()?;
        let info: serde_json::Value = serde_json::from_str(greeting.strip_prefix("INFO ")?).ok()?;
        Some(info["connect_urls"].as_array().map_or(1, Vec::len))
    };
    let formed = eventually(PATIENCE, || listed().filter(|listed| *listed >= count));
    Ok(formed.map(drop).ok_or_else(|| format!("the NATS server of host {host} does not know {count} servers"))?)
}

/// A client's connection. It answers no pings, which the server tolerates for four minutes.
fn client(host: usize) -> io::Result<TcpStream> {
    let mut stream = connect(host)?;
    stream.set_nodelay(true)?;
    stream.write_all(b"CONNECT {\"verbose\":false}\r\n")?;
    Ok(stream)
}

/// Connects to the server of a host from that host itself, so that the client's bytes do not count as the server's.
fn connect(host: usize) -> io::Result<TcpStream> {
    let there = move || {
        enter(&File::open(network::namespace_file(host))?)?;
        TcpStream::connect((network::address(host), CLIENT_PORT))
    };
    thread::spawn(there).join().map_err(|_| io::Error::other("the thread that connects has panicked"))?
}

/// Moves this thread into a network namespace.
#[cfg(target_os = "linux")]
fn enter(namespace: &File) -> io::Result<()> {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    Ok(move_into_link_name_space(std::os::fd::AsFd::as_fd(namespace), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn enter(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
