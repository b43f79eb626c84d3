//! Socket options, and the system's host names and interfaces.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

use rustix::system::uname;
use socket2::Socket;

use crate::platform::Medium;

/// The name of this machine.
pub fn host_name() -> Option<String> {
    uname().nodename().to_str().ok().map(str::to_owned)
}

/// The path of the hosts file.
pub fn hosts_file() -> PathBuf {
    "/etc/hosts".into()
}

/// The path of the resolver's configuration, which lists the search domains.
pub fn resolver_file() -> PathBuf {
    "/etc/resolv.conf".into()
}

/// Lets a UDP socket share its port with other sockets that set the same options.
pub fn share_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)
}

/// Sets `SO_REUSEADDR`, so that a TCP listener can bind a port that only closed connections still hold.
pub fn reuse_closed_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)
}

/// The bind address for a socket that receives from a multicast `group`.
pub const fn bound_for_group(group: IpAddr) -> IpAddr {
    group
}

/// The bind address for a socket that both receives from and sends to an mDNS `group`.
///
/// On Linux this is the group's address. Unicast packets then still reach the system's own responder (RFC 6762, 15.1), and
/// an IPv6 socket receives only on its own interface. Other systems get the wildcard address, because the BSDs would use
/// the group's address as the source address.
pub fn bound_for_mdns(group: SocketAddr) -> SocketAddr {
    match group {
        _ if cfg!(any(target_os = "android", target_os = "linux")) => group,
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, group.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, group.port()).into(),
    }
}

/// Restricts an IPv4 socket to the multicast groups that it has joined itself, on the interfaces where it joined them.
pub fn hear_joined_groups_only(socket: &Socket) -> io::Result<()> {
    #[cfg(any(target_os = "android", target_os = "linux"))]
    socket.set_multicast_all_v4(false)?;
    let _ = socket;
    Ok(())
}

/// Limits the socket's unsent bytes in the kernel, on systems that support it.
pub fn limit_unsent(socket: &tokio::net::TcpStream, bytes: u32) -> io::Result<()> {
    #[cfg(any(target_os = "android", target_os = "linux"))]
    socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes)?;
    let _ = (socket, bytes);
    Ok(())
}

/// Lets the socket count as readable only from `bytes` bytes on. Only Linux does so, because only it is known to report at once
/// when a lower mark is reached already.
pub fn set_low_water(socket: &tokio::net::TcpStream, bytes: usize) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    low_water::set(socket, bytes)?;
    let _ = (socket, bytes);
    Ok(())
}

/// Neither socket2 nor rustix has this option, but nix lets its users name further ones.
#[cfg(target_os = "linux")]
mod low_water {
    use nix::{libc, setsockopt_impl, sockopt_impl, sys::socket::setsockopt};

    sockopt_impl!(LowWater, SetOnly, libc::SOL_SOCKET, libc::SO_RCVLOWAT, usize);

    pub(super) fn set(socket: &tokio::net::TcpStream, bytes: usize) -> nix::Result<()> {
        setsockopt(socket, LowWater, &bytes)
    }
}

/// Whether an interface is a member of a bridge or a bond.
pub fn is_bridge_member(interface: &str) -> bool {
    has(interface, "master")
}

/// Whether an interface is a network card.
pub fn is_card(interface: &str) -> bool {
    has(interface, "device")
}

/// Whether an interface is wired, wireless or a tunnel, judging by sysfs and by common interface names.
pub fn medium(interface: &str) -> Medium {
    /// The sysfs interface types of Ethernet and `InfiniBand`.
    const WIRED: [u64; 2] = [1, 32];
    let is_named = |prefixes: &[&str]| prefixes.iter().any(|prefix| interface.starts_with(prefix));
    let kind = read_number(&Path::new("/sys/class/net").join(interface).join("type"));
    if has(interface, "wireless") || has(interface, "phy80211") || is_named(&["wl", "ww"]) {
        Medium::Wireless
    } else if has(interface, "tun_flags") || kind.is_some_and(|kind| !WIRED.contains(&kind)) || is_named(&["utun"]) {
        Medium::Tunnel
    } else {
        Medium::Wired
    }
}

/// The interfaces with a default route for IPv4. Empty on other systems than Linux.
pub fn default_interfaces() -> Vec<String> {
    let table = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let routes = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    // Column 7 is the mask of the destination.
    routes.filter(|route| route.get(7) == Some(&"00000000")).map(|route| route[0].to_owned()).collect()
}

/// The speed of a network card or a bond in Mbit/s, if it reports one.
pub fn speed_mbit(interface: &str) -> Option<u64> {
    let is_real = is_card(interface) || has(interface, "bonding");
    is_real.then(|| read_number(&Path::new("/sys/class/net").join(interface).join("speed")))?
}

/// Whether the interface's folder in sysfs has the entry `what`.
fn has(interface: &str, what: &str) -> bool {
    Path::new("/sys/class/net").join(interface).join(what).exists()
}

/// The name and MTU of each interface that is up, except loopback. `None` if the system does not report them.
pub fn mtus() -> Option<Vec<(String, u64)>> {
    let is_up = |interface: &Path| {
        let state = fs::read_to_string(interface.join("operstate")).unwrap_or_default();
        matches!(state.trim(), "up" | "unknown")
    };
    let mut mtus: Vec<(String, u64)> = fs::read_dir("/sys/class/net")
        .ok()?
        .flatten()
        .filter(|entry| is_up(&entry.path()))
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, read_number(&entry.path().join("mtu"))?)))
        .filter(|(name, _)| name != "lo")
        .collect();
    mtus.sort();
    Some(mtus)
}

/// The maximum receive and send buffer sizes of a UDP socket, in bytes. `None` if the system does not report them.
pub fn udp_buffers_max() -> Option<(u64, u64)> {
    let read = |name: &str| read_number(&Path::new("/proc/sys/net/core").join(name));
    Some((read("rmem_max")?, read("wmem_max")?))
}

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}
