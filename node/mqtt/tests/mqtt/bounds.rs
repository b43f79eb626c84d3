//! Who is refused, and what happens at each bound.

use std::sync::Arc;

use banyan_mqtt::{Disk, Limits};
use banyan_topics::{Config, LARGE_PAYLOAD_BYTES_MAX};
use banyan_tree::Rules;
use mqtt_proto::{
    QoS,
    v5::{self, ConnectReasonCode as Code, DisconnectReasonCode as Reason, Packet, SubscribeReasonCode as Granted},
};

use crate::kit::{Bench, LOCAL, REMOTE, connect, payloads, publish};

fn code(packets: &[Packet]) -> Option<Code> {
    if let [Packet::Connack(connack)] = packets { Some(connack.reason_code) } else { None }
}

#[test]
fn a_password_holds_on_this_machine_too_and_a_guess_takes_a_second() {
    for (origin, known, given, expected) in [
        (LOCAL, Some("p"), Some("q"), Code::BadUserNameOrPassword),
        (REMOTE, None, Some("p"), Code::NotAuthorized),
        (REMOTE, Some("p"), Some("p"), Code::Success),
        (REMOTE, Some("p"), Some("q"), Code::BadUserNameOrPassword),
        (REMOTE, Some("p"), None, Code::BadUserNameOrPassword),
    ] {
        let mut bench = Bench::new(known, Limits::default(), Config::default());
        let (owner, id) =
            (bench.open(v5::Connect { password: Some("p".into()), ..connect("a", 0) }).0, bench.accept(origin));
        bench.send(id, v5::Connect { password: given.map(Into::into), ..connect("a", 0) });
        bench.send(id, publish("a", "x", 0, 0));
        if expected == Code::BadUserNameOrPassword {
            assert_eq!(bench.bytes(id), (Vec::new(), true));
            bench.wait(1.0);
        }
        let is_admitted = expected == Code::Success;
        assert_eq!((code(&bench.read(id)), bench.bytes(id).1), (Some(expected), is_admitted));
        assert_eq!((bench.topics.stats().written == 1, bench.reason(owner).is_some()), (is_admitted, is_admitted));
    }
}

#[test]
fn sessions_strangers_and_subscriptions_are_bounded() {
    let mut bench = Bench::new(
        None,
        Limits { sessions: 2, unauthenticated: 2, subscriptions: 1, ..Limits::default() },
        Config::default(),
    );
    let unauthenticated = [(); 3].map(|()| bench.accept(LOCAL));
    assert_eq!(unauthenticated.map(|id| bench.bytes(id).1), [false, true, true]);
    bench.wait(10.0);
    assert_eq!(unauthenticated.map(|id| bench.bytes(id).1), [false; 3]);
    let [a, b] = ["a", "b"].map(|name| bench.open(connect(name, 1000)).0);
    let third = bench.accept(LOCAL);
    bench.send(third, connect("c", 0));
    assert_eq!(code(&bench.read(third)), Some(Code::QuotaExceeded));
    bench.drop_connection(a);
    bench.client("c");
    assert_eq!((bench.server.clients(), bench.topics.stats().listeners), (2, 2));
    let granted = ["x", "x", "y", "$share/g/x"].map(|filter| match &bench.subscribe(b, filter, QoS::Level1)[..] {
        [Packet::Suback(suback)] => suback.topics[0],
        other => panic!("{other:?}"),
    });
    assert_eq!(granted, [Granted::GrantedQoS1, Granted::GrantedQoS1, Granted::QuotaExceeded, Granted::QuotaExceeded]);
}

#[test]
fn packets_beyond_their_bounds_end_the_connection_with_a_reason() {
    let mut bench = Bench::plain();
    let mut aliased = publish("a", "", 0, 0);
    aliased.properties.topic_alias = Some(65);
    for (packets, expected) in [
        (vec![aliased], Some(Reason::TopicAliasInvalid)),
        ((1..=256).map(|id| publish("a", "", 2, id)).collect(), None),
        ((1..=257).map(|id| publish("a", "", 2, id)).collect(), Some(Reason::ReceiveMaximumExceeded)),
    ] {
        let client = bench.client("a");
        packets.into_iter().for_each(|packet| bench.send(client, packet));
        assert_eq!(bench.reason(client), expected);
    }
    let client = bench.client("a");
    bench.raw(client, b"\x30\xff\xff\xff\x7f");
    assert_eq!(bench.reason(client), Some(Reason::PacketTooLarge), "the header is enough");
    for (first, answer) in [
        (&b"GET / HTTP/1.1\r\n"[..], &b""[..]),
        (b"\x10\xff\xff\x09", b""),
        (b"\x10\x07\0\x04MQTT\x06", b"\x20\x02\0\x01"),
    ] {
        let stranger = bench.accept(LOCAL);
        bench.raw(stranger, first);
        assert_eq!(bench.bytes(stranger), (answer.to_vec(), false));
    }
}

#[test]
fn a_client_that_does_not_read_or_acknowledge_is_sent_and_read_no_further() {
    let mut bench = Bench::plain();
    let client = bench.client("a");
    bench.subscribe(client, "a", QoS::Level1);
    (0..300).for_each(|_| bench.send(client, publish("a", "x", 1, 1)));
    assert_eq!(payloads(&bench.read(client)).len(), 256);
    let pings = (0..).take_while(|_| {
        bench.send(client, Packet::Pingreq);
        bench.server.wants_bytes(client)
    });
    assert!(pings.take(100_000).count() < 40_000);
}

#[test]
fn rules_refuse_in_the_way_of_each_version() {
    let mut bench = Bench::plain();
    let rule = "a: publish=none subscribe=none".parse().expect("a rule");
    bench.topics.set_rules(Arc::new(Rules::new(vec![rule]).expect("one is few")));
    let (new, old) = (bench.client("new"), bench.accept(LOCAL));
    bench.send(new, publish("a", "x", 1, 1));
    let packets = bench.subscribe(new, "a", QoS::Level0);
    let [Packet::Puback(puback), Packet::Suback(suback)] = &packets[..] else { panic!("{packets:?}") };
    assert_eq!((puback.reason_code, suback.topics[0]), (v5::PubackReasonCode::NotAuthorized, Granted::NotAuthorized));
    bench.raw(old, b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01o\x32\x06\0\x01a\0\x01x");
    assert_eq!((bench.bytes(old), bench.topics.stats().written), ((b"\x20\x02\0\0\x40\x02\0\x01".to_vec(), true), 0));
}

const CONNECT_3: &[u8] = b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01o";

#[test]
fn a_message_beyond_a_bound_is_refused_and_its_client_goes_on() {
    for payload_bytes in [1000, LARGE_PAYLOAD_BYTES_MAX] {
        let mut bench =
            Bench::new(None, Limits { payload_bytes, ..Limits::default() }, Config { values: 1, ..Config::default() });
        let (client, reader) = (bench.client("a"), bench.client("reader"));
        bench.subscribe(reader, "#", QoS::Level0);
        let retained = |topic| v5::Publish { retain: true, ..publish(topic, "x", 1, 1) };
        for (message, code, is_delivered) in [
            (publish(&"t".repeat(1024), &"x".repeat(payload_bytes), 1, 1), 0, true),
            (publish("a", &"x".repeat(payload_bytes + 1), 1, 1), 0x97, false),
            (publish(&"t".repeat(1025), "", 1, 1), 0x90, false),
            (publish("a\nb", "", 1, 1), 0x90, false),
            (publish("$SYS/broker/uptime", "", 1, 1), 0x87, false),
            (publish("$banyan/clients/a", "", 1, 1), 0x87, false),
            (retained("a"), 0, true),
            (retained("b"), 0x97, true),
        ] {
            bench.send(client, message);
            let [Packet::Puback(ack)] = &bench.read(client)[..] else { panic!("PUBACK comes") };
            assert_eq!((ack.reason_code as u8, bench.bytes(reader).0.is_empty()), (code, !is_delivered));
        }
    }
    let mut bench = Bench::new(None, Limits { payload_bytes: 1000, ..Limits::default() }, Config::default());
    let old = bench.accept(LOCAL);
    let talk = [CONNECT_3, b"\x32\x85\x80\x08\0\x01a\0\x07", &[0; 1 << 17], b"\x32\x06\0\x01a\0\x08x"].concat();
    talk.chunks(7).for_each(|piece| bench.raw(old, piece));
    assert_eq!((&bench.bytes(old).0[4..], bench.topics.stats().written), (&b"\x40\x02\0\x07\x40\x02\0\x08"[..], 1));
}

#[test]
fn fifty_thousand_filters_work_when_set_and_one_more_is_refused() {
    let mut bench = Bench::new(
        None,
        Limits { subscriptions: 60_000, ..Limits::default() },
        Config { filters: 50_000, ..Config::default() },
    );
    bench.server.join(&mut bench.topics, bench.now, false);
    let client = bench.client("a");
    for number in 0..=50_000 {
        let [Packet::Suback(suback)] = &bench.subscribe(client, &format!("a/{number}"), QoS::Level0)[..] else {
            panic!("SUBACK comes")
        };
        assert_eq!(suback.topics[0] == Granted::GrantedQoS0, number < 50_000);
    }
    bench.send(client, publish("a/49999", "x", 0, 0));
    assert_eq!(payloads(&bench.read(client)), ["x"]);
}

#[test]
fn only_the_acknowledgement_of_a_value_waits_for_the_disk_and_a_full_disk_is_no_success() {
    let mut bench = Bench::plain();
    bench.server.handle_saved(Disk { saved: 0, is_failing: false });
    let (new, old) = (bench.client("new"), bench.accept(LOCAL));
    bench.send(new, v5::Publish { retain: true, ..publish("a", "x", 1, 1) });
    bench.send(new, Packet::Pingreq);
    bench.raw(old, &[CONNECT_3, b"\x33\x06\0\x01b\0\x01x\x32\x06\0\x01b\0\x02x"].concat());
    assert_eq!((bench.read(new), bench.bytes(old).0.len()), (vec![Packet::Pingresp], 4));
    bench.server.handle_saved(Disk { saved: 0, is_failing: true });
    assert_eq!(bench.read(new), [v5::Puback::new(Default::default(), v5::PubackReasonCode::QuotaExceeded).into()]);
    assert_eq!(bench.bytes(old).0, b"\x40\x02\0\x02");
    bench.server.handle_saved(Disk { saved: bench.topics.value_mark(), is_failing: false });
    assert_eq!(bench.bytes(old).0, b"\x40\x02\0\x01");
}

#[test]
fn a_session_ends_at_the_expiry_that_the_node_allows() {
    let mut bench = Bench::new(None, Limits { expiry_s: 60, ..Limits::default() }, Config::default());
    let mut id = bench.open(connect("a", u32::MAX)).0;
    for (seconds, is_resumed) in [(59.0, true), (61.0, false)] {
        bench.drop_connection(id);
        bench.wait(seconds);
        let opened = bench.open(connect("a", u32::MAX));
        assert_eq!(opened.1, is_resumed);
        id = opened.0;
    }
}

#[test]
fn changed_packets_cause_no_panic_and_leave_nothing_behind() {
    let mut rich = publish("a/b", "payload", 2, 3);
    rich.properties.user_properties = vec![v5::UserProperty { name: "n".into(), value: "v".into() }];
    (rich.retain, rich.properties.topic_alias, rich.properties.message_expiry_interval) = (true, Some(1), Some(9));
    let will = v5::LastWill::new(QoS::Level1, "w".try_into().expect("a topic"), "x".into());
    let mut subscribe = v5::Subscribe::new(
        Default::default(),
        vec![("+/#".try_into().expect("a filter"), v5::SubscriptionOptions::new(QoS::Level2))],
    );
    subscribe.properties.subscription_id = 456_789.try_into().ok();
    let packets: [Packet; 6] = [
        v5::Connect { last_will: Some(will), ..connect("a", 5) }.into(),
        subscribe.into(),
        rich.into(),
        v5::Pubrec::new_success(Default::default()).into(),
        v5::Unsubscribe::new(Default::default(), vec!["+/#".try_into().expect("a filter")]).into(),
        v5::Disconnect::new_normal().into(),
    ];
    let talk: Vec<u8> =
        packets.iter().flat_map(|packet| packet.encode().expect("it is small").as_ref().to_vec()).collect();
    let (mut rng, mut bench) = (fastrand::Rng::with_seed(1), Bench::plain());
    for _ in 0..6000 {
        let (id, mut bytes) = (bench.accept(LOCAL), talk.clone());
        (0..rng.u8(..4)).for_each(|_| bytes[rng.usize(..talk.len())] = [rng.u8(..), rng.u8(..6)][rng.usize(..2)]);
        for piece in bytes.chunks(rng.usize(1..60)) {
            bench.raw(id, piece);
            bench.bytes(id);
        }
        bench.drop_connection(id);
        bench.wait(1.0);
    }
    assert!(bench.topics.stats().written > 1500);
    bench.server.suspend(&mut bench.topics, bench.now);
    let stats = bench.topics.stats();
    assert_eq!((stats.listeners, stats.filters, stats.queued_bytes, bench.server.clients()), (0, 0, 0, 0));
}

#[test]
fn a_message_above_the_packet_size_of_a_subscriber_is_dropped_with_one_warning() {
    let mut bench = Bench::plain();
    let mut small = connect("small", 0);
    small.properties.max_packet_size = Some(100);
    let (reader, writer) = (bench.open(small).0, bench.client("writer"));
    bench.subscribe(reader, "a", QoS::Level1);
    let large = "x".repeat(100);
    for (payload, packet_id) in [&large, "fits", &large].into_iter().zip(1..) {
        bench.send(writer, publish("a", payload, 1, packet_id));
    }
    assert_eq!(payloads(&bench.read(reader)), ["fits"]);
    let warnings: Vec<_> = std::iter::from_fn(|| bench.server.poll_warning()).collect();
    std::assert_matches!(&warnings[..], [warning] if warning.contains("Maximum Packet Size"));
    assert_eq!(payloads(&bench.subscribe(writer, "$SYS/broker/publish/messages/dropped", QoS::Level0)), ["2"]);
}
