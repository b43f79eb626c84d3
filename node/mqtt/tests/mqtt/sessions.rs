//! Delivery over broken connections, wills, and properties.

use std::collections::BTreeSet;

use banyan_mqtt::{Limits, Violation};
use banyan_topics::Config;
use mqtt_proto::{
    QoS, QosPid,
    v5::{self, DisconnectReasonCode as Reason, Packet},
};

use crate::kit::{Bench, LOCAL, connect, payloads, publish};

/// The subscriber's connection breaks at random, and with it the packets in either direction. The publisher repeats at random.
#[test]
fn qos_2_delivers_each_message_once_and_in_order_over_breaking_connections() {
    for seed in banyan_testkit::seeds(0..100) {
        let (mut rng, mut bench) = (fastrand::Rng::with_seed(seed), Bench::plain());
        let window = rng.u16(1..6);
        let mut hello = connect("reader", 1000);
        hello.properties.receive_max = Some(window);
        let (writer, mut reader) = (bench.client("writer"), bench.open(hello.clone()).0);
        bench.subscribe(reader, "a/#", QoS::Level2);
        let (mut got, mut unreleased) = (Vec::new(), BTreeSet::new());
        for step in 0..400_u16 {
            if step < 60 {
                (0..rng.u8(1..3)).for_each(|_| bench.send(writer, publish("a/b", &step.to_string(), 2, step + 1)));
                bench.send(writer, v5::Pubrel::new_success((step + 1).try_into().expect("not 0")));
            }
            let mut packets = bench.read(reader).into_iter();
            while let Some(packet) = packets.next() {
                let answer: Packet = match packet {
                    Packet::Publish(v5::Publish { qos_pid: QosPid::Level2(pid), payload, .. }) => {
                        got.extend(unreleased.insert(pid).then(|| String::from_utf8_lossy(&payload).into_owned()));
                        v5::Pubrec::new_success(pid).into()
                    }
                    Packet::Pubrel(release) => {
                        unreleased.remove(&release.pid);
                        v5::Pubcomp::new_success(release.pid).into()
                    }
                    other => panic!("seed {seed}: {other:?}"),
                };
                assert!(unreleased.len() <= window.into(), "seed {seed}");
                if rng.u8(..5) > 0 {
                    bench.send(reader, answer);
                    continue;
                }
                // Without this the next connection takes the session over.
                if rng.bool() {
                    bench.drop_connection(reader);
                }
                let (id, is_resumed, resent) = bench.open(hello.clone());
                assert!(is_resumed, "seed {seed}");
                (reader, packets) = (id, resent.into_iter());
            }
        }
        assert_eq!(got, (0..60).map(|step| step.to_string()).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn a_session_that_has_lost_messages_of_qos_1_is_reported_and_goes_on() {
    let mut bench = Bench::new(None, Limits::default(), Config { queue_bytes: 20_000, ..Config::default() });
    let [away, stalled, lossy] =
        [("away", QoS::Level1), ("stalled", QoS::Level1), ("lossy", QoS::Level0)].map(|(name, qos)| {
            let (id, ..) = bench.open(connect(name, 1000));
            bench.subscribe(id, "a", qos);
            id
        });
    bench.drop_connection(away);
    let writer = bench.client("writer");
    (0..200).for_each(|number| bench.send(writer, publish("a", &number.to_string(), 1, 1)));
    let back = bench.open(connect("away", 1000));
    for (id, rest) in [(stalled, bench.read(stalled)), (back.0, back.2)] {
        assert_eq!(payloads(&rest).last().map(String::as_str), Some("199"));
        (1..=rest.len() as u16).for_each(|pid| bench.send(id, v5::Puback::new_success(pid.try_into().expect("not 0"))));
        assert_eq!(bench.reason(id), None);
    }
    assert_eq!(payloads(&bench.read(lossy)).last().map(String::as_str), Some("199"));
    assert_eq!(["away", "stalled", "lossy"].map(|name| bench.open(connect(name, 1000)).1), [true; 3]);
    let reported = Vec::from_iter(std::iter::from_fn(|| bench.server.poll_violation()));
    assert_eq!(reported, ["away", "stalled"].map(|client| (client.into(), Violation::Lost)));
}

#[test]
fn a_will_is_published_after_silence_and_its_delay_unless_the_client_returns_or_says_goodbye() {
    let mut bench = Bench::plain();
    let watcher = bench.client("watcher");
    bench.subscribe(watcher, "gone", QoS::Level0);
    let hello = |name: &str| {
        let mut will =
            v5::LastWill::new(QoS::Level0, "gone".try_into().expect("a topic"), name.as_bytes().to_vec().into());
        will.properties.delay_interval = Some(10);
        v5::Connect { keep_alive: 2, last_will: Some(will), ..connect(name, 100) }
    };
    let [silent, back, polite] = ["silent", "back", "polite"].map(|name| bench.open(hello(name)).0);
    bench.send(polite, v5::Disconnect::new_normal());
    bench.wait(2.9);
    assert_eq!(bench.reason(silent), None);
    bench.wait(0.2);
    assert_eq!([silent, back].map(|id| bench.reason(id)), [Some(Reason::KeepAliveTimeout); 2]);
    bench.wait(9.0);
    bench.open(connect("back", 100));
    assert!(bench.read(watcher).is_empty());
    bench.wait(1.1);
    assert_eq!(payloads(&bench.read(watcher)), ["silent"]);
    bench.wait(100.0);
    assert_eq!((bench.read(watcher).len(), bench.topics.stats().listeners), (0, 2), "the other sessions have expired");
}

#[test]
fn a_retained_message_keeps_its_properties_ages_and_expires() {
    let mut bench = Bench::plain();
    let (client, mut message) = (bench.client("a"), v5::Publish { retain: true, ..publish("a/b", "x", 0, 0) });
    message.properties.message_expiry_interval = Some(10);
    message.properties.correlation_data = Some("7".into());
    message.properties.user_properties = vec![v5::UserProperty { name: "n".into(), value: "v".repeat(300).into() }];
    bench.send(client, message.clone());
    bench.wait(4.5);
    message.properties.message_expiry_interval = Some(6);
    assert_eq!(bench.subscribe(client, "a/+", QoS::Level1)[1..], [message.into()]);
    bench.wait(6.0);
    assert_eq!(bench.subscribe(client, "a/+", QoS::Level1).len(), 1);
}

#[test]
fn version_3_reads_what_version_5_writes_one_byte_at_a_time() {
    let mut bench = Bench::plain();
    let (new, old) = (bench.client("new"), bench.accept(LOCAL));
    let packets = b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01o\x82\x13\0\x07\0\x01a\x01\0\x0a$banyan/+/\x01";
    packets.iter().for_each(|byte| bench.raw(old, &[*byte]));
    let mut message = publish("a", "hi", 2, 1);
    message.properties.content_type = Some("text/plain".into());
    bench.send(new, message);
    assert_eq!(bench.bytes(old), (b"\x20\x02\0\0\x90\x04\0\x07\x01\x80\x32\x07\0\x01a\0\x01hi".to_vec(), true));
}

#[test]
fn a_queue_that_overflows_with_qos_0_keeps_its_other_messages() {
    let mut bench = Bench::new(None, Limits::default(), Config { queue_bytes: 20_000, ..Config::default() });
    let (reader, writer) = (bench.client("reader"), bench.client("writer"));
    bench.subscribe(reader, "a", QoS::Level1);
    bench.send(writer, publish("a", "kept", 1, 1));
    (0..500).for_each(|_| bench.send(writer, publish("a", "x", 0, 0)));
    let got = payloads(&bench.read(reader));
    assert!(got[0] == "kept" && got.len() < 100 && bench.bytes(reader).1);
}

#[test]
fn a_bridge_gets_the_retain_flag_and_not_its_own_messages() {
    let mut bench = Bench::plain();
    let (client, bridge) = (bench.client("a"), bench.accept(LOCAL));
    bench.raw(bridge, b"\x10\x0d\0\x04MQTT\x84\x02\0\0\0\x01o\x82\x06\0\x07\0\x01#\0");
    assert_eq!(bench.bytes(bridge).0, b"\x20\x02\0\0\x90\x03\0\x07\0");
    bench.raw(bridge, b"\x30\x04\0\x01ax");
    bench.send(client, v5::Publish { retain: true, ..publish("b", "y", 0, 0) });
    assert_eq!(bench.bytes(bridge).0, b"\x31\x04\0\x01by");
}

#[test]
fn sys_topics_come_at_once_and_again_and_not_for_a_leading_wildcard() {
    let mut bench = Bench::plain();
    let (client, other) = (bench.client("a"), bench.client("b"));
    assert_eq!(payloads(&bench.subscribe(client, "$SYS/broker/clients/connected", QoS::Level1)), ["2"]);
    assert!(payloads(&bench.subscribe(other, "#", QoS::Level0)).is_empty());
    bench.drop_connection(other);
    bench.wait(10.0);
    assert_eq!(payloads(&bench.read(client)), ["1"]);
}

#[test]
fn saved_sessions_are_restored_whole_or_not_at_all() {
    let mut bench = Bench::plain();
    let client = bench.open(connect("a", 1000)).0;
    bench.subscribe(client, "a", QoS::Level1);
    bench.send(client, publish("a", "unacknowledged", 1, 1));
    bench.read(client);
    bench.send(client, publish("a", "queued", 1, 2));
    let (saved, count) = bench.server.suspend(&mut bench.topics, bench.now);
    let mut next = Bench::plain();
    for at in 0..saved.len() {
        let mut changed = saved.clone();
        changed[at] ^= 1;
        assert!(next.server.restore(&mut next.topics, next.now, &changed).is_err());
    }
    next.server.restore(&mut next.topics, next.now, &saved).expect("it is whole");
    let (_, is_resumed, packets) = next.open(connect("a", 1000));
    assert_eq!((count, is_resumed, payloads(&packets)), (1, true, vec!["unacknowledged".into(), "queued".into()]));
}
