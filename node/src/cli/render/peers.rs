//! The table of peers.

use banyan_system::text::is_unprintable;

use super::{milliseconds, peer_name, seconds, short, slots, style::Style, table::table};
use crate::views::{Peer, Peers, Unreachable};

const HEADINGS: [&str; 10] =
    ["LABEL", "PEER", "STATE", "LINKED", "RTT", "SLOTS", "ADDRESS", "SINCE", "VERSION", "TAGS"];

/// The table of peers, in the order of `list`, and a line for each peer that cannot be reached.
pub(crate) fn peers(style: Style, list: &Peers) -> String {
    let unreachable: String = list.unreachable.iter().map(unreachable).collect();
    if list.peers.is_empty() {
        let hint = "to join a mesh, run `banyan invite` on one of its machines, and `banyan join INVITATION` here\n";
        return format!("no other peer is known\n{}", if unreachable.is_empty() { hint } else { &unreachable });
    }
    table(style, &HEADINGS, list.peers.iter().map(row)) + &unreachable
}

fn row(peer: &Peer) -> Vec<String> {
    let address = match peer.addresses.as_slice() {
        [] => "-".to_owned(),
        [one] => one.clone(),
        [first, rest @ ..] => format!("{first} +{}", rest.len()),
    };
    let tags: Vec<String> = peer.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
    vec![
        peer.label.as_deref().unwrap_or("-").to_owned(),
        short(&peer.peer_id).to_owned(),
        peer.state.clone(),
        if peer.linked { "yes" } else { "-" }.to_owned(),
        peer.rtt_ms.map_or("-".to_owned(), milliseconds),
        slots(peer.slots_free, peer.capacity),
        address,
        peer.since_s.map_or("-".to_owned(), seconds),
        peer.version.as_deref().unwrap_or("-").to_owned(),
        if tags.is_empty() { "-".to_owned() } else { tags.join(",") },
    ]
}

fn unreachable(peer: &Unreachable) -> String {
    let name = peer_name(&peer.label, &peer.peer_id);
    let address = peer.addresses.first().map_or("an unknown address", |address| address);
    format!("{name} was discovered, but cannot be reached at {address}: {}; see banyan doctor\n", peer.reason)
        .replace(|letter: char| is_unprintable(letter) && letter != '\n', "?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_a_row_each() {
        let peer = Peer {
            peer_id: "12D3KooWabcdefgh".to_owned(),
            label: None,
            tags: [("rack".to_owned(), "7".to_owned())].into(),
            state: "alive".to_owned(),
            addresses: vec!["/ip4/10.0.0.1/tcp/1".to_owned(), "/ip4/10.0.0.1/udp/1/quic-v1".to_owned()],
            capacity: 8,
            slots_free: 3,
            linked: true,
            rtt_ms: Some(0.25),
            since_s: Some(9),
            version: Some("1.2.3".to_owned()),
        };
        let expected = "\
LABEL  PEER      STATE  LINKED  RTT     SLOTS  ADDRESS                 SINCE  VERSION  TAGS
-      abcdefgh  alive  yes     0.2 ms  5/8    /ip4/10.0.0.1/tcp/1 +1  9 s    1.2.3    rack=7
";
        assert_eq!(peers(Style::PLAIN, &Peers { peers: vec![peer], unreachable: vec![] }), expected);
        let far = Unreachable {
            peer_id: "12D3KooWabcdefgh".to_owned(),
            label: None,
            addresses: vec!["/ip4/10.0.0.1/tcp/1".to_owned()],
            reason: "timed out".to_owned(),
            since_s: 9,
        };
        let expected = "\
no other peer is known
abcdefgh was discovered, but cannot be reached at /ip4/10.0.0.1/tcp/1: timed out; see banyan doctor
";
        assert_eq!(peers(Style::PLAIN, &Peers { peers: vec![], unreachable: vec![far] }), expected);
    }
}
