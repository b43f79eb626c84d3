//! Nodes that stop in good order.

use banyan_mqtt::Violation;
use banyan_topics::Config;
use mqtt_proto::{Pid, QoS, v5};

use crate::{
    kit::{Bench, connect, payloads, publish},
    mesh::{Mesh, S},
    random::seeds,
};

pub(crate) const DATA: [(&str, QoS); 1] = [("data/#", QoS::Level2)];
pub(crate) const GROUP: [(&str, QoS); 1] = [("$share/g/data/#", QoS::Level2)];

/// Adds a device with a lasting session and a will delay of 20 s, which knows the addresses of all nodes.
pub(crate) fn roamer(mesh: &mut Mesh, node: usize, filters: &[(&'static str, QoS)]) -> usize {
    let device = mesh.add(true, filters);
    let own = &mut mesh.devices[device];
    own.roams = true;
    own.hello.last_will.as_mut().expect("it has a will").properties.delay_interval = Some(20);
    mesh.send_to(device, Some(node), true);
    device
}

#[test]
fn a_stopping_server_completes_the_exchanges_of_qos_2_and_begins_no_other() {
    let mut bench = Bench::plain();
    let (reader, writer) = (bench.client("reader"), bench.client("writer"));
    bench.subscribe(reader, "a", QoS::Level0);
    bench.send(writer, publish("a", "begun", 2, 1));
    assert!(!bench.server.wind_down());
    bench.send(writer, publish("a", "for the next server", 2, 2));
    bench.send(writer, publish("a", "QoS 1", 1, 3));
    assert!(matches!(bench.read(writer)[..], [v5::Packet::Pubrec(_), v5::Packet::Puback(_)]));
    bench.send(writer, v5::Pubrel::new_success(Pid::default()));
    assert!(bench.server.wind_down());
    assert!(matches!(bench.read(writer)[..], [v5::Packet::Pubcomp(_)]));
    assert_eq!(payloads(&bench.read(reader)), ["begun", "QoS 1"]);
}

#[test]
fn a_delayed_will_goes_with_its_session_and_comes_once() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let device = roamer(&mut mesh, 0, &[]);
    let watcher = mesh.plug(1, false, &[("up/0", QoS::Level1)]);
    mesh.send_to(device, None, false);
    mesh.leave(0);
    mesh.run(10 * S);
    assert_eq!(mesh.devices[watcher].payloads("up/"), ["online"]);
    mesh.start(0);
    mesh.run(30 * S);
    assert_eq!(mesh.devices[watcher].payloads("up/"), ["online", "offline"]);
}

#[test]
fn a_delayed_will_comes_although_the_node_that_took_its_session_stays_off() {
    for retain in [true, false] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let device = roamer(&mut mesh, 0, &[]);
        mesh.devices[device].hello.last_will.as_mut().expect("it has a will").retain = retain;
        mesh.run(S);
        mesh.send_to(device, None, false);
        mesh.leave(0);
        mesh.leave(1);
        mesh.start(0);
        let watcher = mesh.add(false, &[("up/0", QoS::Level1)]);
        mesh.send_to(watcher, Some(0), true);
        mesh.run(30 * S);
        assert_eq!(mesh.devices[watcher].payloads("up/").last(), Some(&"offline"), "{retain}");
    }
}

#[test]
fn the_delay_of_a_will_does_not_begin_anew_when_its_session_moves() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let device = roamer(&mut mesh, 0, &[]);
    let watcher = mesh.plug(1, false, &[("up/0", QoS::Level1)]);
    mesh.send_to(device, None, true);
    let due = mesh.now + 20 * S;
    mesh.run(12 * S);
    mesh.leave(0);
    mesh.run(due - mesh.now - S / 2);
    assert_eq!(mesh.devices[watcher].payloads("up/"), ["online"]);
    mesh.run(2 * S);
    assert_eq!(mesh.devices[watcher].payloads("up/"), ["online", "offline"]);
}

#[test]
fn what_was_acknowledged_survives_orderly_stops_in_any_order_or_the_client_is_reported() {
    stop_in_any_order(&DATA);
}

#[test]
fn what_was_acknowledged_for_a_group_survives_orderly_stops_in_any_order_or_its_member_is_reported() {
    stop_in_any_order(&GROUP);
}

fn stop_in_any_order(filters: &[(&'static str, QoS)]) {
    let mut whole = 0;
    let seeds: Vec<u64> = seeds(3).collect();
    for &seed in &seeds {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = rng.usize(2..=3);
        let mut mesh = Mesh::new(seed, nodes, Config::default());
        let (reader, writer) = (mesh.plug(0, true, filters), mesh.add(false, &[]));
        mesh.send_to(reader, None, true);
        let mut written = Vec::new();
        for step in 0..rng.usize(3..12) {
            let node = rng.usize(..nodes);
            match rng.u8(..5) {
                _ if !mesh.serves(node) => mesh.start(node),
                0..2 => mesh.leave(node),
                2 => {
                    let running: Vec<usize> = (0..nodes).filter(|node| mesh.serves(*node)).collect();
                    running.iter().for_each(|node| mesh.begin_to_leave(*node));
                    running.iter().for_each(|node| mesh.leave(*node));
                }
                _ => {}
            }
            if let Some(node) = (0..nodes).map(|next| (node + next) % nodes).find(|node| mesh.serves(*node)) {
                mesh.send_to(writer, Some(node), true);
                mesh.run(4 * S);
                assert!(mesh.publish(writer, "data/a", &step.to_string(), 1, false));
                written.push(step.to_string());
                mesh.run(1);
                mesh.send_to(writer, None, true);
            }
        }
        for node in 0..nodes {
            if !mesh.serves(node) {
                mesh.start(node);
            }
            mesh.run(rng.u64(..6 * S));
        }
        mesh.run(S);
        mesh.send_to(reader, Some(rng.usize(..nodes)), true);
        mesh.run(15 * S);
        let device = &mesh.devices[reader];
        let is_whole = written.iter().all(|payload| device.payloads("data/").contains(&payload.as_str()));
        assert_eq!(device.resumed, [false, true], "BANYAN_SEEDS={seed}");
        let is_reported =
            mesh.violations(reader).iter().any(|violation| matches!(violation, Violation::Lost | Violation::MaybeLost));
        assert!(is_whole || is_reported, "BANYAN_SEEDS={seed}: {:?} of {written:?}", device.payloads("data/"));
        whole += usize::from(is_whole && !is_reported);
    }
    // A few seeds, as when one is repeated, say nothing about a share.
    assert!(seeds.len() < 50 || whole * 10 >= seeds.len() * 9, "only {whole} of {} sessions are whole", seeds.len());
}

#[test]
fn a_restart_keeps_messages_for_a_session_of_which_the_writer_has_never_heard() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    mesh.leave(1);
    let reader = mesh.plug(0, true, &DATA);
    mesh.send_to(reader, None, true);
    mesh.leave(0);
    for payload in ["1", "2"] {
        mesh.start(1);
        mesh.run(4 * S);
        let writer = mesh.plug(1, false, &[]);
        mesh.publish(writer, "data/a", payload, 1, false);
        mesh.send_to(writer, None, true);
        mesh.leave(1);
    }
    mesh.start(1);
    mesh.start(0);
    mesh.send_to(reader, Some(0), true);
    mesh.run(10 * S);
    assert_eq!(mesh.devices[reader].payloads("data/"), ["1", "2"]);
    assert_eq!(mesh.devices[reader].resumed, [false, true]);
}

#[test]
fn a_stale_session_that_returns_costs_the_newer_one_nothing() {
    for (reconnects, restarts, home) in [(false, false, 0), (false, false, 1), (true, false, 1), (false, true, 1)] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        mesh.leave(1);
        let reader = mesh.plug(0, true, &DATA);
        mesh.send_to(reader, None, true);
        mesh.leave(0);
        mesh.start(1);
        for _ in 0..=usize::from(reconnects) {
            mesh.send_to(reader, Some(1), true);
            mesh.run(5 * S);
        }
        mesh.send_to(reader, None, true);
        if restarts {
            mesh.leave(1);
            mesh.start(1);
        }
        mesh.start(0);
        mesh.run(8 * S);
        let writer = mesh.plug(1, false, &[]);
        mesh.publish(writer, "data/a", "queued", 1, false);
        mesh.send_to(reader, Some(home), true);
        mesh.run(5 * S);
        let device = &mesh.devices[reader];
        assert_eq!(
            (device.payloads("data/"), device.began.len()),
            (vec!["queued"], 2),
            "{reconnects} {restarts} {home}"
        );
    }
}

#[test]
fn a_client_loses_nothing_if_a_writer_has_crashed_while_its_node_was_down() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(1, false, &[]));
    mesh.publish(writer, "data/a", "first", 1, false);
    mesh.send_to(reader, None, true);
    mesh.run(S);
    mesh.stop_alone(0);
    mesh.publish(writer, "data/a", "acknowledged", 1, false);
    mesh.run(1);
    mesh.kill(1);
    (0..2).for_each(|node| mesh.start(node));
    mesh.send_to(reader, Some(0), true);
    mesh.run(15 * S);
    assert_eq!(mesh.devices[reader].payloads("data/"), ["first", "acknowledged"]);
    assert_eq!(mesh.devices[reader].resumed, [false, true]);
    assert_eq!(mesh.violations(reader), []);
}

#[test]
fn what_a_client_sends_before_connack_is_read_although_it_has_gone() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let reader = mesh.plug(0, false, &DATA);
    for number in 0..6 {
        let packets: [v5::Packet; 3] = [
            connect("script", 100).into(),
            publish("data/a", &number.to_string(), 0, 0).into(),
            v5::Disconnect::new_normal().into(),
        ];
        mesh.with(number / 3, |own, now| {
            let id = own.server.accept(now, true);
            for packet in packets {
                own.server.handle_bytes(&mut own.topics, now, id, packet.encode().expect("it is small").as_ref());
            }
            own.server.handle_closed(&mut own.topics, now, id);
        });
        mesh.run(if number == 2 { S } else { 1 });
    }
    mesh.run(2 * S);
    assert_eq!(mesh.devices[reader].payloads("data/"), ["0", "1", "2", "3", "4", "5"]);
    assert_eq!([0, 1].map(|node| mesh.with(node, |own, _| own.server.clients())), [Some(1), Some(0)]);
}

#[test]
fn a_new_node_delivers_the_values_that_it_learns_late_as_retained() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    mesh.isolate(1, 1);
    let writer = mesh.plug(0, false, &[]);
    mesh.publish(writer, "lamp", "on", 1, true);
    mesh.run(5 * S);
    let reader = mesh.plug(1, false, &[("lamp", QoS::Level1)]);
    mesh.isolate(1, 0);
    mesh.run(5 * S);
    assert_eq!(mesh.devices[reader].got, [("lamp".into(), "on".into(), true)]);
}

#[test]
fn a_client_that_has_connected_between_the_starts_of_two_nodes_keeps_its_queue_of_qos_2() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let reader = mesh.plug(0, true, &DATA);
    mesh.send_to(reader, None, true);
    [1, 0].into_iter().for_each(|node| mesh.leave(node));
    mesh.start(0);
    mesh.run(5 * S);
    let writer = mesh.plug(0, false, &[]);
    mesh.send_to(reader, Some(0), true);
    mesh.run(200);
    mesh.send_to(reader, None, true);
    for number in 0..20 {
        mesh.publish(writer, "data/a", &number.to_string(), 2, false);
        mesh.run(100);
    }
    mesh.start(1);
    mesh.run(5 * S);
    mesh.send_to(reader, Some(0), true);
    mesh.run(5 * S);
    assert_eq!(mesh.devices[reader].payloads("data/").len(), 20);
    assert_eq!(mesh.devices[reader].resumed, [false, true, true]);
}
