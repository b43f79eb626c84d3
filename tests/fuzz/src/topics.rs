//! Frames of topics from a peer, the file of last values, and packets from MQTT clients.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;
use banyan_mqtt::{Access, Acl, Limits, Passwords, Server};
use banyan_topics::{Config, Draft, Now, Output, PeerRow, Presence, Subscription, Tags, Topics, journal};

/// The input in pieces, each with a byte that says what to do with it.
fn pieces(mut data: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[choice, length], rest) = data.split_first_chunk()?;
        let piece;
        (piece, data) = rest.split_at(rest.len().min(length.into()));
        Some((choice, piece))
    })
}

fn node(now: Now) -> Topics {
    let config = Config {
        log_bytes: 2000,
        copies_bytes: 2000,
        index_bytes: 500,
        queue_bytes: 4000,
        values: 8,
        ..Config::default()
    };
    Topics::new(PeerId::from_key_bytes([1; 32]), 1, config, Vec::new(), now)
}

/// Each piece is a frame on one of the two streams between a node and a peer. The whole is also read as a file.
pub fn topics(data: &[u8]) {
    let _ = journal::load(&[journal::HEADER, data].concat());
    let (mut now, peer, tags) = (Now { at: Instant::now(), unix_us: 1 }, PeerId::from_key_bytes([0; 32]), Tags::new());
    let mut node = node(now);
    let (listener, topic) = (node.add_listener(), "a".parse::<banyan_topics::Topic>().expect("a topic"));
    node.subscribe(now, listener, Subscription::new(vec!["#".parse().expect("a filter")])).expect("there is room");
    let responder = node.add_responder(now, topic.clone()).expect("there is room");
    // Epoch 1, and one first level in each of the four sets.
    let advert = Some(&[1, 1, 0, 1, 0, 1, 0, 1, 0][..]);
    let (mut served, mut client) = (node.accept(now, peer, Some(&tags)), None);
    for (choice, piece) in [(3, &[][..]), (0, &[32, 1, 0])].into_iter().chain(pieces(data)) {
        let frame = [&(piece.len() as u32).to_be_bytes()[..], piece].concat();
        match choice % 8 {
            0 | 1 => client.into_iter().for_each(|client| node.handle_bytes(now, client, &frame)),
            2 => node.handle_bytes(now, served, &frame),
            3 => {
                let presence = [Presence::Live, Presence::Dead, Presence::Left][piece.len() % 3];
                node.set_peers(now, &tags, [PeerRow { peer, presence, tags: &tags, advert }].into_iter());
            }
            4 => {
                drop(node.put(now, Draft { retain: choice > 127, ..Draft::new(topic.clone(), piece.to_vec().into()) }))
            }
            5 => served = node.accept(now, peer, Some(&tags)),
            6 => drop(node.ask(now, (topic.clone(), frame.into()), Duration::from_secs(1), &[(peer, true)])),
            _ => now.at += Duration::from_millis(u64::from(choice) << (piece.len() % 14)),
        }
        node.handle_timeout(now);
        while let Some(output) = node.poll_output() {
            if let Output::Open(stream) = output {
                client = Some(stream);
            }
        }
        for stream in client.into_iter().chain([served]) {
            node.poll_bytes(now, stream, &mut Vec::new(), usize::MAX);
        }
        while node.poll_item(now, listener).is_some() {}
        while let Some(question) = node.poll_question(now, responder) {
            let _ = node.reply(now, question.id, Ok(question.payload));
        }
        assert!(node.stats().queued_bytes == 0 || node.is_holding(listener), "the accounts of the queues add up");
    }
}

/// Each piece is a packet from one of two clients, of version 3.1.1 and 5, which connect again when they are thrown out.
pub fn mqtt(data: &[u8]) {
    const CONNECT: [&[u8]; 2] = [b"\x10\x0d\0\x04MQTT\x04\0\0\x09\0\x01a", b"\x10\x0e\0\x04MQTT\x05\0\0\x09\0\0\x01b"];
    let mut now = Now { at: Instant::now(), unix_us: 1 };
    let _ = (Passwords::parse(&String::from_utf8_lossy(data)), Acl::parse(&String::from_utf8_lossy(data)));
    let limits = Limits { sessions: 3, unauthenticated: 2, subscriptions: 8, ..Limits::default() };
    let (mut node, mut server) = (node(now), Server::new(Access::default(), limits, now));
    server.join(&mut node, now, false);
    let mut clients = [None; 2];
    for (choice, piece) in pieces(data) {
        let which = usize::from(choice & 1);
        let id = *clients[which].get_or_insert_with(|| {
            let id = server.accept(now, choice & 2 == 0);
            server.handle_bytes(&mut node, now, id, if choice & 6 == 0 { CONNECT[which] } else { &[] });
            id
        });
        let (first, body) = piece.split_first().unwrap_or((&0xc0, &[]));
        let packet = if choice & 8 == 0 { [&[*first, body.len() as u8][..], body].concat() } else { piece.to_vec() };
        server.handle_bytes(&mut node, now, id, &packet);
        now.at += Duration::from_secs(u64::from(choice >> 5));
        node.handle_timeout(now);
        server.handle_timeout(&mut node, now);
        for client in &mut clients {
            if let Some(id) = client.take_if(|id| !server.poll_bytes(&mut node, now, *id, &mut Vec::new(), usize::MAX))
            {
                server.handle_closed(&mut node, now, id);
            }
        }
        assert!(server.clients() <= 2);
    }
    server.suspend(&mut node, now);
    assert_eq!((node.stats().listeners, node.stats().filters), (0, 0));
}
