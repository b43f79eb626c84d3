//! The UDP ports of a camera that does not interleave its packets in the RTSP connection.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    task::{Context, Poll},
};

use banyan_media::rtsp::{parameter, receiver_report};
use banyan_system::platform::network::{bound_for_group, share_port};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::{io::ReadBuf, net::UdpSocket};

/// Maximum number of attempts to find two consecutive free ports.
const ATTEMPTS: usize = 32;
/// Receive buffer size in bytes, enough for a key frame's burst. The system may grant less.
const BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Largest datagram, in bytes.
const DATAGRAM_BYTES: usize = 64 * 1024;

/// An RTP and an RTCP socket for each stream. A socket's index is its channel.
#[derive(Debug, Default)]
pub(super) struct Ports {
    sockets: Vec<UdpSocket>,
    /// The camera's port for each socket, if it has named one.
    remotes: Vec<Option<SocketAddr>>,
    /// The addresses from which datagrams are taken: the camera's, and those that it names as sources.
    senders: Vec<IpAddr>,
    /// This receiver's SSRC.
    source: u32,
    buffer: Vec<u8>,
    /// The index of the socket polled last. Polling is round-robin, so that a busy socket cannot starve the others.
    last_polled: usize,
}

impl Ports {
    pub(super) const fn is_empty(&self) -> bool {
        self.sockets.is_empty()
    }

    /// Opens an even port and the next one (RFC 3550, 11). Returns the even port.
    pub(super) async fn open_pair(&mut self, local: IpAddr) -> io::Result<u16> {
        for _ in 0..ATTEMPTS {
            let one = UdpSocket::bind((local, 0)).await?;
            let port = one.local_addr()?.port();
            let Ok(other) = UdpSocket::bind((local, port ^ 1)).await else { continue };
            let pair = if port % 2 == 0 { [one, other] } else { [other, one] };
            let _ = SockRef::from(&pair[0]).set_recv_buffer_size(BUFFER_BYTES);
            self.sockets.extend(pair);
            self.buffer.resize(DATAGRAM_BYTES, 0);
            return Ok(port & !1);
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    /// Replaces the newest pair with one in the multicast group that the `Transport` header names. `local` is this machine's
    /// address towards the camera.
    pub(super) fn join(&mut self, local: IpAddr, transport: &str) -> io::Result<()> {
        let group = parameter(transport, "destination").and_then(|ip| ip.parse().ok()).filter(IpAddr::is_multicast);
        let (Some(group), [Some(rtp), Some(rtcp)]) = (group, port_pair(transport, "port")) else {
            return Err(io::Error::other("it names no multicast group and ports"));
        };
        let pair = [member(local, (group, rtp).into())?, member(local, (group, rtcp).into())?];
        self.sockets.truncate(self.remotes.len());
        self.sockets.extend(pair);
        Ok(())
    }

    /// Notes where the newest pair gets its datagrams from, by the `Transport` header of the camera at `camera`.
    pub(super) fn connect(&mut self, camera: IpAddr, transport: &str) {
        let sender = parameter(transport, "source").and_then(|ip| ip.parse().ok()).unwrap_or(camera);
        self.remotes.extend(port_pair(transport, "server_port").map(|port| Some(SocketAddr::new(sender, port?))));
        self.senders.extend([camera, sender]);
        self.source = fastrand::u32(..);
    }

    /// Sends a receiver report to each RTCP port, and with `also_rtp` an empty packet to each RTP port. After that, firewalls and
    /// NAT treat the camera's datagrams as replies (hole punching). Some cameras also end a session that sends no reports.
    pub(super) fn punch_holes(&self, also_rtp: bool) {
        let packets = [[[0x80, 0, 0, 0], [0; 4], self.source.to_be_bytes()].concat(), receiver_report(self.source)];
        for (channel, (socket, remote)) in self.sockets.iter().zip(&self.remotes).enumerate() {
            if let Some(remote) = remote.filter(|_| also_rtp || channel % 2 == 1) {
                // A datagram that is lost is repeated with the next report.
                let _ = SockRef::from(socket).send_to(&packets[channel % 2], &remote.into());
            }
        }
    }

    /// The channel and payload of the camera's next datagram. Datagrams from other hosts are dropped. Cancel-safe.
    pub(super) async fn next(&mut self) -> (u8, Vec<u8>) {
        loop {
            if let Some(datagram) = poll_fn(|context| self.poll(context)).await {
                return datagram;
            }
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<(u8, Vec<u8>)>> {
        for _ in 0..self.sockets.len() {
            self.last_polled = (self.last_polled + 1) % self.sockets.len();
            let mut buffer = ReadBuf::new(&mut self.buffer);
            if let Poll::Ready(from) = self.sockets[self.last_polled].poll_recv_from(context, &mut buffer) {
                let is_camera = from.is_ok_and(|from| self.senders.contains(&from.ip()));
                return Poll::Ready(is_camera.then(|| (self.last_polled as u8, buffer.filled().to_vec())));
            }
        }
        Poll::Pending
    }
}

/// The ports of RTP and RTCP in a parameter such as `port=5000-5001`. The second may be left out.
fn port_pair(transport: &str, name: &str) -> [Option<u16>; 2] {
    let mut ports = parameter(transport, name).unwrap_or_default().split('-').map(|port| port.parse::<u16>().ok());
    let first = ports.next().flatten();
    [first, ports.next().flatten().or(first.and_then(|port| port.checked_add(1)))]
}

/// A socket that receives from `group`, beside other receivers on this machine.
fn member(local: IpAddr, group: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(group), Type::DGRAM, None)?;
    share_port(&socket)?;
    socket.set_nonblocking(true)?;
    let _ = socket.set_recv_buffer_size(BUFFER_BYTES);
    socket.bind(&SocketAddr::new(bound_for_group(group.ip()), group.port()).into())?;
    match (group.ip(), local) {
        (IpAddr::V4(group), IpAddr::V4(local)) => socket.join_multicast_v4(&group, &local)?,
        (IpAddr::V4(group), IpAddr::V6(_)) => socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED)?,
        (IpAddr::V6(group), _) => socket.join_multicast_v6(&group, 0)?,
    }
    UdpSocket::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_multicast_group_with_ports_is_joined() {
        for rest in
            ["", "destination=127.0.0.1;port=5000-5001", "destination=239.0.0.1", "destination=239.0.0.1;port=65535"]
        {
            let joined = Ports::default().join(Ipv4Addr::LOCALHOST.into(), &format!("RTP/AVP;multicast;{rest}"));
            assert!(joined.is_err_and(|error| error.to_string().contains("no multicast group")), "{rest}");
        }
    }
}
