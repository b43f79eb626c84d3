//! The users of this machine. On Windows they have no uids, and cannot read each other's command lines.

use std::net::SocketAddr;

/// Whether [`of_connection`] works on this system.
pub const IDENTIFIES_CONNECTIONS: bool = false;

/// The uid of this process. Always 0 on Windows.
pub const fn own() -> u32 {
    0
}

/// The id of a group. Always `None` on Windows.
pub const fn group(_name: &str) -> Option<u32> {
    None
}

/// The uid of the process that connected from `client` to `server`. Always `None` on Windows.
pub const fn of_connection(_client: SocketAddr, _server: SocketAddr) -> Option<u32> {
    None
}
