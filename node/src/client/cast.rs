//! Sends a track as MPEG-TS over UDP, for receivers that support nothing else.
//!
//! The node converts the track to MPEG-TS, as it does for players. This module forwards that stream without delay.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use banyan_gossip::TrackName;
use tokio::{
    net::UdpSocket,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Client, Exit, Failure, Outcome, Streamed,
    trailers::{nothing_came, subscription_outcome},
};

const PACKET_BYTES: usize = 188;
const SYNC: u8 = 0x47;
/// The datagram size: seven MPEG-TS packets. Receivers expect this size, and it fits into an Ethernet frame.
const DATAGRAM_BYTES: usize = 7 * PACKET_BYTES;
/// The longest wait for more packets to fill a datagram.
const FILL_TIMEOUT: Duration = Duration::from_millis(20);
/// Number of datagrams sent back to back before a short pause. This limits the rate to 170 Mbit/s.
const BURST_DATAGRAMS: u32 = 32;
const BURST_PAUSE: Duration = Duration::from_millis(2);
/// The interval between requests for a track that has no publisher yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The destination of the datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    address: SocketAddr,
    /// The IP time to live. For multicast the default is 1.
    ttl: Option<u8>,
}

impl Target {
    pub(crate) fn new(text: &str) -> Result<Self, &'static str> {
        let hint = "write udp://239.0.0.1:5000 or udp://10.0.0.7:5000; append ?ttl=4 to set the TTL";
        let rest = text.strip_prefix("udp://").ok_or(hint)?;
        let (address, ttl) = match rest.split_once("?ttl=") {
            Some((address, ttl)) => (address, Some(ttl.parse().map_err(|_| hint)?)),
            None => (rest, None),
        };
        let address: SocketAddr = address.trim_start_matches('@').parse().map_err(|_| hint)?;
        if address.ip().is_unspecified() || address.port() == 0 || ttl == Some(0) {
            Err(hint)
        } else {
            Ok(Self { address, ttl })
        }
    }

    async fn open(self) -> io::Result<UdpSocket> {
        let all: IpAddr = match self.address {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((all, 0)).await?;
        let about = socket2::SockRef::from(&socket);
        match (self.address.ip(), self.ttl.map(u32::from)) {
            (IpAddr::V4(ip), ttl) if ip.is_multicast() => about.set_multicast_ttl_v4(ttl.unwrap_or(1))?,
            (IpAddr::V6(ip), ttl) if ip.is_multicast() => about.set_multicast_hops_v6(ttl.unwrap_or(1))?,
            (IpAddr::V4(_), Some(ttl)) => about.set_ttl_v4(ttl)?,
            (IpAddr::V6(_), Some(ttl)) => about.set_unicast_hops_v6(ttl)?,
            (_, None) => {}
        }
        Ok(socket)
    }
}

/// Sends `track` to `target` until the track ends. Fails if no data arrives for the duration `limit`. `meanwhile` runs
/// until the track is published.
pub(crate) async fn cast(
    client: &Client,
    track: &TrackName,
    limit: Option<Duration>,
    target: &Target,
    meanwhile: impl Future<Output = ()> + Send + 'static,
) -> Outcome {
    let unsent = |error: io::Error| {
        let hint = "check that there is a route to it; for multicast: ip route add 239.0.0.0/8 dev eth0";
        Failure::new(Exit::Unreachable, format!("cannot send to {}: {error}", target.address), hint)
    };
    let socket = target.open().await.map_err(unsent)?;
    let waiting = AbortOnDropHandle::new(banyan_system::spawn(meanwhile));
    let stream = request_stream(client, track, limit).await?;
    waiting.abort();
    let send_one = async |datagram: Vec<u8>| socket.send_to(&datagram, target.address).await.map_err(unsent);
    forward(stream, limit, send_one).await
}

/// Requests the track, retrying until it is published or `limit` expires.
async fn request_stream(client: &Client, track: &TrackName, limit: Option<Duration>) -> Outcome<Streamed> {
    let (begun, path) = (Instant::now(), format!("/live/{track}.ts"));
    loop {
        let asked = client.stream(&path);
        let answer = match limit {
            Some(limit) => timeout(limit.saturating_sub(begun.elapsed()), asked).await.map_err(|_| nothing_came())?,
            None => asked.await,
        };
        match answer {
            Err(failure) if failure.view.code == "unknown_track" => sleep(RETRY_INTERVAL).await,
            answer => return answer,
        }
    }
}

/// Passes `stream` to `send` in datagrams, until it ends or is silent for the duration `limit`.
async fn forward(
    mut stream: Streamed,
    limit: Option<Duration>,
    send: impl AsyncFn(Vec<u8>) -> Outcome<usize>,
) -> Outcome {
    let (mut packets, mut since, mut sent) = (Packets::default(), Instant::now(), 0);
    loop {
        let Ok(chunk) = timeout(FILL_TIMEOUT, stream.chunk()).await else {
            if let Some(datagram) = packets.flush_padded() {
                send(datagram).await?;
            }
            if limit.is_some_and(|limit| since.elapsed() >= limit) {
                return Err(nothing_came());
            }
            continue;
        };
        let Some(chunk) = chunk? else { break };
        since = Instant::now();
        packets.push(&chunk);
        while let Some(datagram) = packets.next() {
            send(datagram).await?;
            sent += 1;
            if sent % BURST_DATAGRAMS == 0 {
                sleep(BURST_PAUSE).await;
            }
        }
    }
    if let Some(datagram) = packets.flush_padded() {
        send(datagram).await?;
    }
    subscription_outcome(&stream.trailers)
}

/// A buffer that groups the packets of an MPEG-TS stream into datagrams.
#[derive(Debug, Default)]
struct Packets(Vec<u8>);

impl Packets {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// The next full datagram.
    fn next(&mut self) -> Option<Vec<u8>> {
        self.align();
        (self.0.len() >= DATAGRAM_BYTES).then(|| self.0.drain(..DATAGRAM_BYTES).collect())
    }

    /// The remaining whole packets, padded to a full datagram with null packets.
    fn flush_padded(&mut self) -> Option<Vec<u8>> {
        self.align();
        let whole = self.0.len() / PACKET_BYTES * PACKET_BYTES;
        let mut datagram: Vec<u8> = self.0.drain(..whole).collect();
        while !datagram.is_empty() && datagram.len() < DATAGRAM_BYTES {
            datagram.extend([SYNC, 0x1F, 0xFF, 0x10]);
            datagram.resize(datagram.len() + PACKET_BYTES - 4, 0xFF);
        }
        Some(datagram).filter(|datagram| !datagram.is_empty())
    }

    /// Resynchronises to a packet boundary after lost bytes.
    fn align(&mut self) {
        let begins = |at: usize| self.0[at] == SYNC && self.0.get(at + PACKET_BYTES).is_none_or(|next| *next == SYNC);
        let wrong = (0..self.0.len()).take_while(|at| !begins(*at)).count();
        self.0.drain(..wrong);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &[u8] = include_bytes!("../../tests/media/h264-aac.ts");

    #[test]
    fn targets_are_addresses_with_a_port() {
        let target = |text: &str| Target::new(text).map(|target| (target.address.to_string(), target.ttl));
        assert_eq!(target("udp://239.0.0.1:5000"), Ok(("239.0.0.1:5000".to_owned(), None)));
        assert_eq!(target("udp://@[ff02::1]:5000?ttl=4"), Ok(("[ff02::1]:5000".to_owned(), Some(4))));
        for wrong in [
            "239.0.0.1:5000",
            "udp://239.0.0.1",
            "udp://0.0.0.0:5",
            "udp://1.2.3.4:0",
            "udp://1.2.3.4:5?ttl=0",
            "udp://a:5",
        ] {
            assert!(target(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn datagrams_hold_seven_packets_however_the_stream_is_read() {
        let (mut packets, mut datagrams) = (Packets::default(), Vec::new());
        for read in RECORDED.chunks(1000) {
            packets.push(read);
            datagrams.extend(std::iter::from_fn(|| packets.next()));
        }
        datagrams.extend(packets.flush_padded());
        assert!(datagrams.iter().all(|datagram| datagram.len() == DATAGRAM_BYTES));
        let mut sent = datagrams.concat();
        assert!(
            sent.chunks(PACKET_BYTES)
                .skip(RECORDED.len() / PACKET_BYTES)
                .all(|packet| packet[..3] == [SYNC, 0x1F, 0xFF])
        );
        sent.truncate(RECORDED.len());
        assert!(sent == RECORDED);
        assert_eq!(packets.flush_padded(), None);
    }

    #[test]
    fn packets_are_found_again_where_bytes_are_missing() {
        let mut packets = Packets::default();
        packets.push(&RECORDED[77..77 + 20 * PACKET_BYTES]);
        assert_eq!(packets.next().as_deref(), Some(&RECORDED[PACKET_BYTES..][..DATAGRAM_BYTES]));
    }
}
