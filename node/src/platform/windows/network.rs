//! Options of sockets, and what the system says of its names and interfaces.

use std::{
    env, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use socket2::Socket;

/// The name of this machine.
pub(crate) fn host_name() -> Option<String> {
    env::var("COMPUTERNAME").ok()
}

/// A file with lines of an address and its names.
pub(crate) fn hosts_file() -> PathBuf {
    let system = env::var_os("SystemRoot").map_or_else(|| r"C:\Windows".into(), PathBuf::from);
    system.join(r"System32\drivers\etc\hosts")
}

/// A file in which lines that begin with `search` or `domain` name the domains that are searched: there is none.
pub(crate) fn resolver_file() -> PathBuf {
    PathBuf::new()
}

/// Lets a UDP socket share its port with all others that ask for the same.
pub(crate) fn share_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)
}

/// Lets a TCP listener have a port that connections which have just ended still hold, and no other: so it is anyway, while
/// the option that other systems have for this would let two programs have the same port.
pub(crate) const fn take_port_of_ended(_: &Socket) -> io::Result<()> {
    Ok(())
}

/// What a socket is bound to that listens to a multicast group: the system refuses the group's own address.
pub(crate) const fn bound_for_group(group: IpAddr) -> IpAddr {
    match group {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

/// The address to bind a socket to that both hears an mDNS group and sends to it.
pub(crate) const fn bound_for_mdns(group: SocketAddr) -> SocketAddr {
    SocketAddr::new(bound_for_group(group.ip()), group.port())
}

/// Leaves out what comes in for groups that only other sockets have joined: so it is anyway.
pub(crate) const fn hear_joined_groups_only(_: &Socket) -> io::Result<()> {
    Ok(())
}

/// Lets no more bytes wait in the system, where it can be told so: here it cannot.
pub(crate) const fn limit_unsent(_: &tokio::net::TcpStream, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Whether an interface is a port of a bridge or a bond, which speaks for it: those have no addresses here.
pub(crate) const fn is_port_of_another(_interface: &str) -> bool {
    false
}

/// Whether an interface is a network card, and not a switch of Hyper-V or of the Linux subsystem.
pub(crate) fn is_card(interface: &str) -> bool {
    !interface.starts_with("vEthernet")
}

/// The interfaces that are up, and the size of their packets: not known here.
pub(crate) const fn mtus() -> Option<Vec<(String, u64)>> {
    None
}

/// Largest buffers that a UDP socket may ask for, to receive and to send, in bytes: not known here.
pub(crate) const fn udp_buffers_max() -> Option<(u64, u64)> {
    None
}
