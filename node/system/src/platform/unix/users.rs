//! The users of this machine, and the owner of a local TCP connection.

use std::{
    io::Read,
    net::{IpAddr, SocketAddr},
};

use socket2::{Domain, Protocol, Socket, Type};

/// Whether [`of_connection`] works on this system.
pub const IDENTIFIES_CONNECTIONS: bool = cfg!(target_os = "linux");

// From Linux's `netlink.h`, `sock_diag.h` and `inet_diag.h`.
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
/// The size of an `nlmsghdr` with an `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The size of an `nlmsghdr` with an `inet_diag_msg`, and the offsets of the fields that are read.
const REPLY_BYTES: usize = 88;
const TYPE_AT: usize = 4;
const REMOTE_PORT_AT: usize = 22;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// The effective uid of this process.
pub fn own() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// The id of the group that `name` gives by its number, or by its name in `/etc/group`.
pub fn group(name: &str) -> Option<u32> {
    if let Ok(id) = name.parse() {
        // The greatest id tells `chown` to change nothing.
        return if id == u32::MAX { None } else { Some(id) };
    }
    let groups = std::fs::read_to_string("/etc/group").ok()?;
    let line = groups.lines().find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(2)?.parse().ok()
}

/// The uid of the process that connected from `client` to `server`. `None` if the system cannot tell, as when that
/// process has closed its socket.
///
/// This is one lookup in the kernel's hash table of connections (`sock_diag(7)`), however many sockets the machine has.
pub fn of_connection(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    if !IDENTIFIES_CONNECTIONS {
        return None;
    }
    let mut kernel = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into())).ok()?;
    // The kernel has queued its reply when `send` returns.
    kernel.set_nonblocking(true).ok()?;
    kernel.send(&request(client, server)).ok()?;
    let mut reply = [0; REPLY_BYTES];
    kernel.read_exact(&mut reply).ok()?;

    let is_found = reply[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    // If the connection is gone, the kernel describes a listener on the client's port instead.
    let is_connected = reply[REMOTE_PORT_AT..].starts_with(&server.port().to_be_bytes());
    // A socket that its process has closed has no inode. Sooner or later, it is reported with the uid of root.
    let is_open = reply[INODE_AT..] != [0; 4];
    let uid = u32::from_ne_bytes(*reply[UID_AT..].first_chunk()?);
    (is_found && is_connected && (is_open || uid != 0)).then_some(uid)
}

/// The netlink request for the TCP socket that is connected from `local` to `remote`.
fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let ips = [local, remote].map(|address| address.ip().to_canonical());
    let family = if ips[0].is_ipv4() { Domain::IPV4 } else { Domain::IPV6 };
    let mut bytes = Vec::new();
    bytes.extend(REQUEST_BYTES.to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST.to_ne_bytes());
    bytes.extend([0; 8]); // No sequence number or sender.
    bytes.extend([i32::from(family) as u8, i32::from(Protocol::TCP) as u8, 0, 0]);
    bytes.extend([0xFF; 4]); // Any state.
    bytes.extend(local.port().to_be_bytes());
    bytes.extend(remote.port().to_be_bytes());
    for ip in ips {
        match ip {
            IpAddr::V4(ip) => bytes.extend(ip.octets().into_iter().chain([0; 12])),
            IpAddr::V6(ip) => bytes.extend(ip.octets()),
        }
    }
    bytes.extend([0; 4]); // No interface.
    bytes.extend([0xFF; 8]); // No cookie.
    bytes
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn user_is_known_while_the_client_has_its_socket() {
        for (bound, dialled) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("127.0.0.1:0", "::ffff:127.0.0.1"),
            ("[::1]:0", "::1"),
            ("[::ffff:127.0.0.1]:0", "127.0.0.1"),
        ] {
            let connected = TcpListener::bind(bound).and_then(|listener| {
                let client = TcpStream::connect((dialled, listener.local_addr()?.port()))?;
                Ok((client, listener.accept()?, listener))
            });
            let Ok((client, (stream, from), _listener)) = connected else {
                assert!(bound.contains("::") || dialled.contains("::"), "only IPv6 may be missing");
                continue;
            };
            let to = stream.local_addr().expect("it is bound");
            assert_eq!(of_connection(from, to), Some(own()), "{dialled} to {bound}");
            assert_eq!(of_connection(to, SocketAddr::new(to.ip(), 1)), None, "a listener is no client");
            drop(client);
            assert_eq!((&stream).read(&mut [0]).expect("it is closed in order"), 0);
            assert_ne!(of_connection(from, to), Some(0), "a closed socket is not root's");
        }
    }
}
