//! The UDP ports of a camera that does not interleave its packets in the RTSP connection.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    task::{Context, Poll},
};

use banyan_media::unstable::rtsp::{parameter, receiver_report};
use socket2::SockRef;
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

    /// Notes where the newest pair gets its datagrams from, by the `Transport` header of the camera at `camera`.
    pub(super) fn connect(&mut self, camera: IpAddr, transport: &str) {
        let sender = parameter(transport, "source").and_then(|ip| ip.parse().ok()).unwrap_or(camera);
        let mut ports =
            parameter(transport, "server_port").unwrap_or_default().split('-').map(|port| port.parse::<u16>().ok());
        let first = ports.next().flatten();
        let second = ports.next().flatten().or(first.and_then(|port| port.checked_add(1)));
        self.remotes.extend([first, second].map(|port| Some(SocketAddr::new(sender, port?))));
        self.senders.extend([camera, sender]);
        self.source = fastrand::u32(..);
    }

    /// Sends a receiver report to each RTCP port, and with `also_rtp` an empty packet to each RTP port. After that, firewalls and
    /// NAT take the camera's datagrams for answers. Some cameras also end a session that sends no reports.
    pub(super) fn knock(&self, also_rtp: bool) {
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
