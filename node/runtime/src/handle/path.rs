//! Detecting a path MTU black hole. If a network silently drops large packets, connections are established and then
//! stall: greetings arrive, objects do not.
//!
//! A QUIC endpoint answers any packet with an unknown version, whatever the packet's size. So the probe sends such a
//! packet in each size that it tests. No connection is opened.

use std::{net::SocketAddr, time::Duration};

use tokio::{net::UdpSocket, time::timeout};

/// UDP payload sizes. Any usable network carries `SMALL`. `FULL` and `JUMBO` fill packets of 1,500 and 9,000 bytes.
const SMALL: usize = 1_200;
const FULL: usize = 1_500 - 28;
const JUMBO: usize = 9_000 - 28;
/// The number of attempts for each size, and the timeout of each attempt.
const TRIES: u32 = 3;
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);

/// The result of probing the path to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    /// Packets of all sizes arrive.
    Wide,
    /// Only small packets arrive. Packets of this many bytes are lost.
    Narrow(usize),
    /// Even small packets get no response.
    Unknown,
}

/// Probes the path to the QUIC endpoint at `to`. `jumbo` means that this machine sends packets of 9,000 bytes.
pub(crate) async fn probe(to: SocketAddr, jumbo: bool) -> Path {
    if !answers(to, SMALL).await {
        return Path::Unknown;
    }
    for size in [FULL, JUMBO].into_iter().take(if jumbo { 2 } else { 1 }) {
        if answers(to, size).await {
            continue;
        }
        // A busy peer or a short outage swallows packets of any size. So small ones must pass between two losses of large ones.
        if !answers(to, SMALL).await {
            return Path::Unknown;
        }
        if !answers(to, size).await {
            return if answers(to, SMALL).await { Path::Narrow(size + 28) } else { Path::Unknown };
        }
    }
    Path::Wide
}

async fn answers(to: SocketAddr, size: usize) -> bool {
    let from: SocketAddr = if to.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
    let Ok(socket) = UdpSocket::bind(from).await else { return false };
    if socket.connect(to).await.is_err() {
        return false;
    }
    for _ in 0..TRIES {
        // Sending fails if the packet is too large for the local interface.
        if socket.send(&hello(size)).await.is_err() {
            return false;
        }
        let mut answer = [0; 256];
        if matches!(timeout(RESPONSE_TIMEOUT, socket.recv(&mut answer)).await, Ok(Ok(1..))) {
            return true;
        }
    }
    false
}

/// A QUIC packet of `size` bytes with a reserved version, which triggers version negotiation (RFC 9000, 15 and 17.2).
fn hello(size: usize) -> Vec<u8> {
    let mut packet = vec![0; size];
    packet[0] = 0xC0;
    packet[1..5].copy_from_slice(&0x1A2A_3A4A_u32.to_be_bytes());
    // The lengths of the destination and source connection ids.
    packet[5] = 8;
    packet[14] = 8;
    packet
}

/// The address of a peer's QUIC endpoint.
pub(crate) fn endpoint(address: &str) -> Option<SocketAddr> {
    let mut parts = address.split('/').skip(1);
    let ip = match (parts.next()?, parts.next()?) {
        ("ip4" | "ip6", ip) => ip.parse().ok()?,
        _ => return None,
    };
    let port = (parts.next()? == "udp").then(|| parts.next()).flatten()?.parse().ok()?;
    (parts.next()? == "quic-v1").then_some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A responder behind a path that carries packets of up to `largest` bytes.
    async fn path(largest: usize) -> SocketAddr {
        responder(move |_, length| length <= largest).await
    }

    /// A responder that answers the packets for whose number and length `passes` holds.
    async fn responder(passes: impl Fn(u32, usize) -> bool + Send + 'static) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port is free");
        let address = socket.local_addr().expect("it is bound");
        tokio::spawn(async move {
            let mut packet = [0; 10_000];
            let mut number = 0;
            while let Ok((length, from)) = socket.recv_from(&mut packet).await {
                number += 1;
                if passes(number, length) {
                    let _ = socket.send_to(b"version", from).await;
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn a_path_that_carries_small_packets_alone_is_found() {
        assert_eq!(probe(path(FULL).await, false).await, Path::Wide);
        assert_eq!(probe(path(FULL).await, true).await, Path::Narrow(9_000));
        assert_eq!(probe(path(1_300).await, true).await, Path::Narrow(1_500));
        assert_eq!(probe(path(0).await, true).await, Path::Unknown);
    }

    #[tokio::test]
    async fn an_outage_during_the_probe_is_no_narrow_path() {
        assert_eq!(probe(responder(|number, _| number == 1 || number > 1 + TRIES).await, false).await, Path::Wide);
        assert_eq!(probe(responder(|number, _| number == 1).await, false).await, Path::Unknown);
    }

    #[test]
    fn only_quic_addresses_are_asked() {
        assert_eq!(endpoint("/ip4/10.0.0.1/udp/22692/quic-v1"), Some(([10, 0, 0, 1], 22692).into()));
        assert_eq!(endpoint("/ip6/::1/udp/7/quic-v1").map(|at| at.port()), Some(7));
        for other in ["/ip4/10.0.0.1/tcp/22692", "/dns4/a/udp/1/quic-v1", "/ip4/10.0.0.1/udp/1", "", "x"] {
            assert_eq!(endpoint(other), None, "{other}");
        }
    }
}
