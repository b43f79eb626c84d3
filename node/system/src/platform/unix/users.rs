//! The users of this machine, and the owner of a local TCP connection.

use std::{
    fs::File,
    io::Read,
    net::{SocketAddr, SocketAddrV4},
};

/// The kernel's tables of TCP connections. Both are needed, since an IPv6 socket can connect to an IPv4 address.
const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
/// Maximum number of bytes read from a table: about 400,000 connections.
const TABLE_BYTES_MAX: u64 = 64 * 1024 * 1024;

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

/// The uid of the process that connected from `client` to `server`. `None` if the connection is gone or the system has
/// no such tables.
pub fn of_connection(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let (SocketAddr::V4(client), SocketAddr::V4(server)) = (client, server) else { return None };
    TABLES.iter().find_map(|path| {
        let mut table = String::new();
        File::open(path).ok()?.take(TABLE_BYTES_MAX).read_to_string(&mut table).ok()?;
        find(&table, client, server)
    })
}

/// Finds the uid of the client's socket. Columns: number, local and remote address, state, queues, timer, retransmits, uid.
fn find(table: &str, client: SocketAddrV4, server: SocketAddrV4) -> Option<u32> {
    let [client, server] = [client, server].map(written);
    table.lines().skip(1).find_map(|line| {
        let mut words = line.split_ascii_whitespace().skip(1);
        let (local, remote) = (words.next()?, words.next()?);
        if !(local.ends_with(&client) && remote.ends_with(&server)) {
            return None;
        }
        words.nth(4)?.parse().ok()
    })
}

/// Formats `address` as in the kernel's TCP tables: the IP address as a native-endian number, and the port, in hex.
fn written(address: SocketAddrV4) -> String {
    format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_found_at_the_end_of_the_client() {
        let [client, server]: [SocketAddrV4; 2] =
            ["127.0.0.1:40000", "127.0.0.1:7070"].map(|address| address.parse().expect("an address"));
        let [from, to] = [client, server].map(written);
        let row = |local: &str, remote: &str, uid: u32| {
            format!(
                "   1: {local} {remote} 01 00000000:00000000 00:00000000 00000000  {uid}        0 77 1 0 20 4 30 10 -1\n"
            )
        };
        let head = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n";
        let table = head.to_owned() + &row(&to, &from, 7) + &row(&from, "0100007F:0001", 8) + &row(&from, &to, 1000);
        assert_eq!(find(&table, client, server), Some(1000));
        assert_eq!(find(&table, server, client), Some(7));
        let mapped = "0000000000000000FFFF0000";
        let table = head.to_owned() + &row(&format!("{mapped}{from}"), &format!("{mapped}{to}"), 1001);
        assert_eq!(find(&table, client, server), Some(1001));
        for broken in
            ["", "\n\n", "x\ny", &format!("{head}1: {from} {to} 01"), &format!("{head}1: {from} {to} 0 0 0 0 x")]
        {
            assert_eq!(find(broken, client, server), None, "{broken:?}");
        }
    }
}
