//! Packets of multicast DNS, which any host of the LAN may send.

use std::time::{Duration, Instant};

use banyan_proto::mdns::{Mdns, Message, Offer, Output, PORT, READ_BYTES_MAX, SEND_BYTES_MAX};

/// A packet from the mDNS port and from another one. Whatever the node sends in return must be well-formed and small.
pub fn mdns(data: &[u8]) {
    let data = &data[..data.len().min(READ_BYTES_MAX)];
    let Some(message) = Message::decode(data) else { return };
    assert_eq!(Message::decode(&message.encode()), Some(message));

    let mut now = Instant::now();
    let mut mdns = Mdns::new(now, "a", fastrand::Rng::with_seed(0));
    mdns.set_offer(now, &Offer { texts: vec!["dnsaddr=x".to_owned()], port: 1, ips: vec![[10, 0, 0, 1].into()] });
    for port in [PORT, PORT, PORT + 1] {
        mdns.handle_packet(now, ([10, 0, 0, 2], port).into(), data);
        for _ in 0..4 {
            now = now.max(mdns.poll_timeout()) + Duration::from_millis(1);
            mdns.handle_timeout(now);
            assert!(mdns.poll_timeout() > now, "a timer does not spin");
        }
        while let Some(output) = mdns.poll_output() {
            if let Output::Multicast(packet) | Output::Unicast(_, packet) = output {
                assert!(packet.len() <= SEND_BYTES_MAX && Message::decode(&packet).is_some());
            }
        }
    }
}
