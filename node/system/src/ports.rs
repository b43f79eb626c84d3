//! Access control for the HTTP, RTSP, RTMP and MQTT ports.
//!
//! A port that has a secret demands it of every client. A port without one serves only the node's *owner*, which is the
//! node's user or root, and only on loopback, unless anonymous access is enabled for it.

use std::net::SocketAddr;

use tokio::net::TcpStream;

use crate::{logging, platform::users};

/// The HTTP headers by which a proxy marks the requests that it forwards. Such a request is not the owner's, whoever runs
/// the proxy.
pub const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// The clients that a port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clients {
    /// Only the node's [owner](is_owner).
    Owner,
    /// Those who have a secret of the port. The owner needs it too, because a tunnel of the owner's may carry others.
    WithSecret,
    /// Everyone who can reach the port.
    Anyone,
}

impl Clients {
    /// The clients of a port with these settings.
    pub const fn of(has_secret: bool, is_anonymous: bool) -> Self {
        match (has_secret, is_anonymous) {
            (true, _) => Self::WithSecret,
            (false, true) => Self::Anyone,
            (false, false) => Self::Owner,
        }
    }

    /// Whether the port serves a client that gives no secret.
    pub const fn need_no_secret(self, is_owner: bool) -> bool {
        match self {
            Self::Owner => is_owner,
            Self::WithSecret => false,
            Self::Anyone => true,
        }
    }

    /// Logs it if the port at `address` serves fewer clients than that address suggests. `protocol` is the port's name in
    /// the setting `anonymous`, and `secret` is the setting for its secret.
    pub fn log_restriction(self, protocol: &str, address: SocketAddr, secret: &str) {
        if self == Self::Owner && !(address.ip().is_loopback() && users::IDENTIFIES_CONNECTIONS) {
            logging::info!(%address, "{}; {}", refusal(protocol), remedy(protocol, secret));
        }
    }
}

/// Whether the other end of `stream` is a program of the node's user or of root, on loopback. `false` if the system cannot
/// tell, or if that program has already closed its socket.
pub fn is_owner(stream: &TcpStream) -> bool {
    const ROOT: u32 = 0;
    let (Ok(client), Ok(server)) = (stream.peer_addr(), stream.local_addr()) else { return false };
    client.ip().to_canonical().is_loopback()
        && users::of_connection(client, server).is_some_and(|user| user == ROOT || user == users::own())
}

/// Says whom a port of [`Clients::Owner`] serves.
pub fn refusal(protocol: &str) -> String {
    let served = if users::IDENTIFIES_CONNECTIONS {
        "only the node's own user, on loopback and without a proxy"
    } else {
        "nobody, because this system cannot identify the node's own user"
    };
    format!("the {} port has no password, so it serves {served}", protocol.to_uppercase())
}

/// Says how such a port can serve more clients.
pub fn remedy(protocol: &str, secret: &str) -> String {
    format!("set {secret} on the node, or admit everyone with --anonymous {protocol}")
}
