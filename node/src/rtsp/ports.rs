//! The UDP ports of a camera that does not interleave its packets in the RTSP connection.

use std::{
    future::poll_fn,
    io,
    net::IpAddr,
    task::{Context, Poll},
};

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

    /// The channel and payload of the next datagram from `camera`. Datagrams from other hosts are dropped. Cancel-safe.
    pub(super) async fn next(&mut self, camera: IpAddr) -> (u8, Vec<u8>) {
        loop {
            if let Some(datagram) = poll_fn(|context| self.poll(context, camera)).await {
                return datagram;
            }
        }
    }

    fn poll(&mut self, context: &mut Context<'_>, camera: IpAddr) -> Poll<Option<(u8, Vec<u8>)>> {
        for _ in 0..self.sockets.len() {
            self.last_polled = (self.last_polled + 1) % self.sockets.len();
            let mut buffer = ReadBuf::new(&mut self.buffer);
            if let Poll::Ready(from) = self.sockets[self.last_polled].poll_recv_from(context, &mut buffer) {
                let is_camera = from.is_ok_and(|from| from.ip() == camera);
                return Poll::Ready(is_camera.then(|| (self.last_polled as u8, buffer.filled().to_vec())));
            }
        }
        Poll::Pending
    }
}
