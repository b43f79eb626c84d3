//! Socket options, and the system's host names and interfaces.

use std::{
    env, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use socket2::Socket;

use crate::platform::Medium;

/// The name of this machine.
pub fn host_name() -> Option<String> {
    env::var("COMPUTERNAME").ok()
}

/// The path of the hosts file.
pub fn hosts_file() -> PathBuf {
    let system = env::var_os("SystemRoot").map_or_else(|| r"C:\Windows".into(), PathBuf::from);
    system.join(r"System32\drivers\etc\hosts")
}

/// The path of the resolver's configuration. Windows has none.
pub fn resolver_file() -> PathBuf {
    PathBuf::new()
}

/// Lets a UDP socket share its port with other sockets that set the same option.
pub fn share_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)
}

/// Does nothing: Windows already lets a listener bind a port that only closed connections hold. On Windows, `SO_REUSEADDR`
/// would let two programs share a port.
pub const fn reuse_closed_port(_: &Socket) -> io::Result<()> {
    Ok(())
}

/// The bind address for a socket that receives from a multicast `group`. Windows refuses the group's own address.
pub const fn bound_for_group(group: IpAddr) -> IpAddr {
    match group {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

/// The bind address for a socket that both receives from and sends to an mDNS `group`.
pub const fn bound_for_mdns(group: SocketAddr) -> SocketAddr {
    SocketAddr::new(bound_for_group(group.ip()), group.port())
}

/// Does nothing: on Windows a socket receives only the groups that it has joined.
pub const fn hear_joined_groups_only(_: &Socket) -> io::Result<()> {
    Ok(())
}

/// Does nothing: Windows cannot limit a socket's unsent bytes.
pub const fn limit_unsent(_: &tokio::net::TcpStream, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing: Windows has no low-water mark for reading.
pub const fn set_low_water(_: &tokio::net::TcpStream, _bytes: usize) -> io::Result<()> {
    Ok(())
}

/// Whether an interface is a member of a bridge or a bond. On Windows such members have no addresses.
pub const fn is_bridge_member(_interface: &str) -> bool {
    false
}

/// Whether an interface is a network card, and not a switch of Hyper-V or of the Linux subsystem.
pub fn is_card(interface: &str) -> bool {
    !interface.starts_with("vEthernet")
}

/// The interfaces with a default route. They are not looked up on Windows.
pub const fn default_interfaces() -> Vec<String> {
    Vec::new()
}

/// Whether an interface is wired, wireless or a tunnel, judging by the names that Windows and common VPNs use.
pub fn medium(interface: &str) -> Medium {
    let name = interface.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
    if has(&["wi-fi", "wifi", "wlan", "wireless", "bluetooth", "cellular"]) {
        Medium::Wireless
    } else if has(&["vpn", "wireguard", "tailscale", "zerotier", "tunnel"]) {
        Medium::Tunnel
    } else {
        Medium::Wired
    }
}

/// The speed of a network card in Mbit/s. Always `None` on Windows.
pub const fn speed_mbit(_interface: &str) -> Option<u64> {
    None
}

/// The name and MTU of each interface that is up. Always `None` on Windows.
pub const fn mtus() -> Option<Vec<(String, u64)>> {
    None
}

/// The maximum receive and send buffer sizes of a UDP socket, in bytes. Always `None` on Windows.
pub const fn udp_buffers_max() -> Option<(u64, u64)> {
    None
}
