//! A lasting session outlives the crash of its node, of the others, or of all.

use std::sync::Arc;

use banyan_mqtt::{Access, Acl, Limits, Server, Violation};
use banyan_topics::Config;
use banyan_tree::Rules;
use mqtt_proto::{Pid, QoS, v5};

use crate::{
    handover::{DATA, GROUP, roamer},
    mesh::{Mesh, S, Time},
    random::seeds,
};

/// Writes `payload` on `node` with QoS 2, and waits until it is in the copies.
fn write(mesh: &mut Mesh, node: usize, payload: &str) {
    let writer = mesh.add(false, &[]);
    mesh.send_to(writer, Some(node), true);
    mesh.run(5 * S);
    assert!(mesh.publish(writer, "data/a", payload, 2, false));
    mesh.run(5 * S);
    mesh.send_to(writer, None, true);
}

#[test]
fn an_absent_client_gets_every_message_once_after_any_crashes() {
    for seed in seeds(3) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = rng.usize(1..=3);
        let log_age: Time = 40 * S;
        let config = Config { log_age: std::time::Duration::from_millis(log_age), ..Config::default() };
        let mut mesh = Mesh::new(seed, nodes, config);
        let filters = [("data/#", QoS::Level1)];
        let reader = mesh.plug(rng.usize(..nodes), true, &filters);
        mesh.send_to(reader, None, true);
        let mut written = Vec::new();
        for round in 0..rng.u8(1..4) {
            let mut order: Vec<usize> = (0..nodes).collect();
            rng.shuffle(&mut order);
            written.push(format!("before {round}"));
            write(&mut mesh, rng.usize(..nodes), &written[written.len() - 1]);
            let lost = rng.usize(1..=nodes);
            for node in &order[..lost] {
                if rng.bool() { mesh.kill(*node) } else { mesh.crash(*node) }
            }
            if let Some(survivor) = order.get(lost) {
                written.push(format!("during {round}"));
                write(&mut mesh, *survivor, &written[written.len() - 1]);
            }
            mesh.run([0, 5 * S, 2 * log_age][rng.usize(..3)]);
            for node in &order[..lost] {
                mesh.start(*node);
                mesh.run(rng.u64(..8 * S));
            }
            mesh.run(10 * S);
        }
        let home = rng.usize(..nodes);
        if rng.bool() {
            (0..nodes).filter(|node| *node != home).for_each(|node| mesh.kill(node));
        }
        mesh.send_to(reader, Some(home), true);
        mesh.run(20 * S);
        let (device, replay) = (&mesh.devices[reader], format!("BANYAN_SEEDS={seed}"));
        assert_eq!(device.payloads("data/"), written, "{replay}");
        assert_eq!(device.resumed, [false, true], "{replay}");
    }
}

#[test]
fn nodes_fail_one_after_the_other_and_return_in_any_order() {
    let mut failed = Vec::new();
    for seed in seeds(2) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let log_age: Time = 40 * S;
        let config = Config { log_age: std::time::Duration::from_millis(log_age), ..Config::default() };
        let mut mesh = Mesh::new(seed, 2, config);
        let reader = mesh.plug(rng.usize(..2), true, &[("data/#", QoS::Level1)]);
        mesh.send_to(reader, None, true);
        let mut written = Vec::new();
        for round in 0..rng.u8(1..3) {
            let first = rng.usize(..2);
            let (back, mut visited) = (rng.usize(..2), None);
            for (step, node) in [first, 1 - first, back, 1 - back].into_iter().enumerate() {
                if step >= 2 {
                    mesh.start(node);
                }
                written.push(format!("{round}.{step}"));
                write(&mut mesh, node, &written[written.len() - 1]);
                if step == 1 {
                    mesh.run([0, 2 * log_age][rng.usize(..2)]);
                }
                // A client that visits both nodes before they have met has two sessions, and gets messages twice.
                if rng.u8(..4) == 0 && !(step == 2 && visited == Some((1, 1 - node))) {
                    visited = Some((step, node));
                    mesh.send_to(reader, Some(node), true);
                    mesh.run(12 * S);
                    mesh.send_to(reader, None, true);
                    mesh.run(2 * S);
                }
                match rng.u8(..3) {
                    _ if step >= 2 => {}
                    0 => mesh.leave(node),
                    _ => mesh.kill(node),
                }
            }
            mesh.run(10 * S);
        }
        mesh.send_to(reader, Some(rng.usize(..2)), true);
        mesh.run(20 * S);
        let device = &mesh.devices[reader];
        let mut got = device.payloads("data/");
        got.sort_unstable();
        if got != written || device.resumed[1..].contains(&false) {
            failed.push(format!("BANYAN_SEEDS={seed}: {got:?}, resumed: {:?}", device.resumed));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn unacknowledged_messages_follow_a_client_that_has_resumed_from_an_older_replica() {
    for seed in seeds(2) {
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let reader = mesh.plug(0, true, &[("data/#", QoS::Level1)]);
        mesh.run(2 * S);
        mesh.kill(1);
        write(&mut mesh, 0, "acknowledged");
        mesh.devices[reader].hangs = true;
        write(&mut mesh, 0, "in flight");
        mesh.send_to(reader, None, true);
        mesh.devices[reader].hangs = false;
        write(&mut mesh, 0, "queued");
        mesh.kill(0);

        mesh.start(1);
        mesh.send_to(reader, Some(1), true);
        mesh.run(20 * S);
        mesh.start(0);
        mesh.run(20 * S);
        assert_eq!(mesh.devices[reader].payloads("data/"), ["acknowledged", "in flight", "queued"]);
    }
}

#[test]
fn a_crash_that_the_client_has_come_back_from_costs_nothing_in_the_next() {
    for returns_before_node in [false, true] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let reader = mesh.plug(0, true, &DATA);
        mesh.run(2 * S);
        mesh.kill(0);
        mesh.send_to(reader, returns_before_node.then_some(1), true);
        mesh.run(20 * S);
        mesh.start(0);
        mesh.run(10 * S);
        for home in [Some(0), None] {
            mesh.send_to(reader, home, true);
            mesh.run(10 * S);
        }
        write(&mut mesh, 0, "kept");
        mesh.kill(0);
        mesh.run(10 * S);
        mesh.send_to(reader, Some(1), true);
        mesh.run(20 * S);
        assert_eq!(mesh.devices[reader].payloads("data/"), ["kept"], "{returns_before_node}");
    }
}

#[test]
fn clients_under_load_keep_their_sessions_through_power_cuts_of_either_node() {
    for seed in seeds(8) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let devices = [&DATA[..], &[("data/#", QoS::Level1)], &GROUP, &[]]
            .map(|filters| roamer(&mut mesh, rng.usize(..2), filters));
        mesh.run(3 * S);
        // From now on only their sessions know their subscriptions.
        devices.iter().for_each(|device| mesh.devices[*device].filters.clear());
        for round in 0..4 {
            let node = rng.usize(..2);
            mesh.load = vec![devices[3]];
            mesh.run(rng.u64(S..2 * S));
            mesh.kill(node);
            mesh.load.clear();
            mesh.run(rng.u64(..12 * S));
            mesh.start(node);
            mesh.run(15 * S);
            write(&mut mesh, node, &format!("round {round}"));
        }
        for device in devices {
            let own = &mesh.devices[device];
            let rounds = own.payloads("data/").into_iter().filter(|payload| payload.starts_with("round")).count();
            let expected = if device == devices[3] { 0 } else { 4 };
            assert_eq!((own.began.len(), rounds), (1, expected), "BANYAN_SEEDS={seed}: device {device}");
        }
    }
}

#[test]
fn a_message_of_qos_2_that_is_resent_after_a_power_cut_is_published_and_reported() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let (writer, reader) = (roamer(&mut mesh, 0, &[]), mesh.plug(1, false, &DATA));
    mesh.run(3 * S);
    mesh.kill(0);
    mesh.publish(writer, "data/a", "resent", 2, false);
    mesh.run(15 * S);
    assert_eq!(mesh.devices[reader].payloads("data/"), ["resent"]);
    assert_eq!(mesh.devices[writer].resumed, [false, true]);
    assert_eq!((mesh.violations(writer), mesh.violations(reader)), (vec![Violation::MaybeRepublished], vec![]));
}

#[test]
fn a_copy_has_the_message_that_follows_one_which_no_local_drops() {
    for delay in (0..2 * S).step_by(250) {
        let mut mesh = Mesh::new(1, 1, Config::default());
        let (reader, writer) = (mesh.plug(0, true, &[]), mesh.plug(0, false, &[]));
        let options = v5::SubscriptionOptions { no_local: true, ..v5::SubscriptionOptions::new(QoS::Level1) };
        let filters = ["up/0", "data/#"].map(|filter| (filter.try_into().expect("a filter"), options));
        mesh.say(reader, v5::Subscribe::new(Pid::default(), filters.into()));
        mesh.run(S);
        // Its own will waits in its queue until the next copy is written.
        mesh.send_to(reader, None, true);
        mesh.run(delay);
        assert!(mesh.publish(writer, "data/a", "kept", 1, false));
        mesh.run(5 * S);
        mesh.kill(0);
        mesh.start(0);
        mesh.send_to(reader, Some(0), true);
        mesh.run(20 * S);
        assert_eq!(mesh.devices[reader].payloads("data/"), ["kept"], "{delay} ms");
    }
}

#[test]
fn a_session_that_has_ended_does_not_come_back_with_a_node_that_was_off_for_long() {
    let mut mesh = Mesh::new(1, 2, Config { removal_age: std::time::Duration::from_secs(30), ..Config::default() });
    let reader = mesh.plug(0, true, &DATA);
    mesh.send_to(reader, None, true);
    write(&mut mesh, 0, "old command");
    mesh.kill(1);
    mesh.with(0, |own, now| own.server.remove_session(&mut own.topics, now, "d0"));
    mesh.run(200 * S);
    mesh.start(1);
    mesh.run(10 * S);
    mesh.send_to(reader, Some(1), true);
    mesh.run(10 * S);
    assert_eq!((mesh.devices[reader].payloads("data/"), &mesh.devices[reader].resumed[..]), (vec![], &[false; 2][..]));
}

#[test]
fn the_log_supplies_the_end_of_a_queue_that_its_copy_lacks_or_else_the_client_is_reported() {
    let cases = [(20_000_000, 10, None), (1_500_000, 9, Some(Violation::Lost))];
    for (filters, (copies_bytes, delivered, loss)) in
        [DATA, GROUP].into_iter().flat_map(|it| cases.map(|case| (it, case)))
    {
        let log_age = std::time::Duration::from_secs(10);
        let mut mesh = Mesh::new(1, 1, Config { copies_bytes, log_age, ..Config::default() });
        let (reader, writer) = (mesh.plug(0, true, &filters), mesh.plug(0, false, &[]));
        mesh.send_to(reader, None, true);
        for _ in 0..10 {
            mesh.publish(writer, "data/a", &"x".repeat(1_000_000), 1, false);
        }
        mesh.run(100 * S);
        mesh.kill(0);
        mesh.start(0);
        mesh.send_to(reader, Some(0), true);
        mesh.run(15 * S);
        let device = &mesh.devices[reader];
        assert_eq!((device.payloads("data/").len(), device.began.len()), (delivered, 1));
        assert_eq!(mesh.violations(reader).first(), loss.as_ref());
    }
}

/// Publishes the numbers in `range` on `data/a`, each padded to 300 bytes.
fn write_readings(mesh: &mut Mesh, writer: usize, range: std::ops::Range<usize>, pause: Time) {
    for number in range {
        assert!(mesh.publish(writer, "data/a", &format!("{number:0300}"), 1, false));
        mesh.run(pause);
    }
}

fn readings(mesh: &Mesh, device: usize) -> Vec<usize> {
    mesh.devices[device].payloads("data/").iter().map(|payload| payload.parse().expect("a number")).collect()
}

#[test]
fn an_abandoned_queue_costs_few_writes_delays_no_other_copy_and_survives_a_crash() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let [retired, valve] = [&DATA, &[("valve", QoS::Level1)]].map(|filters| mesh.plug(0, true, filters));
    let writer = mesh.plug(0, false, &[]);
    [retired, valve].into_iter().for_each(|device| mesh.send_to(device, None, true));
    write_readings(&mut mesh, writer, 0..10_000, 0);
    mesh.run(60 * S);
    // Five hours have at least one whole copy.
    let (before, hours) = (mesh.nodes[1].written, 5);
    write_readings(&mut mesh, writer, 10_000..10_000 + hours * 240, 15 * S);
    let per_day = (mesh.nodes[1].written - before) * 24 / hours;
    // Compacting the file writes as much again.
    assert!((10_000_000..75_000_000).contains(&per_day), "{per_day}");
    mesh.run(60 * S);
    mesh.publish(writer, "valve", "close", 1, false);
    mesh.run(S);
    mesh.kill(0);
    [retired, valve].into_iter().for_each(|device| mesh.send_to(device, Some(1), true));
    mesh.run(30 * S);
    assert_eq!(mesh.devices[valve].payloads("valve"), ["close"]);
    assert!(readings(&mesh, retired) == Vec::from_iter(0..10_000 + hours * 240));
}

#[test]
fn a_sensor_with_a_lasting_session_causes_no_writes_by_publishing() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let sensor = mesh.plug(0, true, &[]);
    mesh.run(10 * S);
    let before = mesh.nodes[1].written;
    write_readings(&mut mesh, sensor, 0..100, S);
    assert_eq!(mesh.nodes[1].written, before);
}

#[test]
fn long_queues_leave_room_for_the_copy_of_a_short_one() {
    let mut mesh = Mesh::new(1, 1, Config::default());
    let mut devices = Vec::from_iter((0..40).map(|_| mesh.plug(0, true, &DATA)));
    let (valve, writer) = (mesh.plug(0, true, &[("valve", QoS::Level1)]), mesh.plug(0, false, &[]));
    devices.push(valve);
    devices.into_iter().for_each(|device| mesh.send_to(device, None, true));
    for _ in 0..100 {
        mesh.publish(writer, "data/a", &"x".repeat(10_000), 1, false);
        mesh.run(5 * S);
    }
    mesh.publish(writer, "valve", &"x".repeat(50_000), 1, false);
    mesh.run(S);
    mesh.kill(0);
    mesh.start(0);
    mesh.send_to(valve, Some(0), true);
    mesh.run(15 * S);
    assert_eq!(mesh.devices[valve].payloads("valve").len(), 1);
}

#[test]
fn a_queue_that_is_copied_in_increments_survives_nodes_that_fail_and_return_in_any_order() {
    let mut increments = 0;
    for seed in seeds(12) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let config = Config { log_age: std::time::Duration::from_secs(40), ..Config::default() };
        let mut mesh = Mesh::new(seed, 2, config);
        let reader = mesh.plug(rng.usize(..2), true, &[("data/#", QoS::Level1)]);
        let writer = mesh.add(false, &[]);
        mesh.send_to(reader, None, true);
        let (first, back) = (rng.usize(..2), rng.usize(..2));
        for (step, node) in [first, 1 - first, back, 1 - back].into_iter().enumerate() {
            if step >= 2 {
                mesh.start(node);
            }
            mesh.send_to(writer, Some(node), true);
            mesh.run(8 * S);
            write_readings(&mut mesh, writer, step * 300..(step + 1) * 300, 100);
            mesh.send_to(writer, None, true);
            mesh.run([10 * S, 80 * S][rng.usize(..2)]);
            increments += copies(&mut mesh, node) - 1;
            if step < 2 {
                mesh.kill(node);
            }
        }
        mesh.send_to(reader, Some(rng.usize(..2)), true);
        mesh.run(20 * S);
        let mut got = readings(&mesh, reader);
        got.sort_unstable();
        assert!(got == Vec::from_iter(0..1200), "BANYAN_SEEDS={seed}: {} messages", got.len());
        assert_eq!([0, 1].map(|node| copies(&mut mesh, node)), [1, 1], "BANYAN_SEEDS={seed}");
    }
    assert!(increments > 0);
}

/// The number of copies that `node` stores.
fn copies(mesh: &mut Mesh, node: usize) -> usize {
    let count = mesh.with(node, |own, _| {
        own.topics.values_below("$banyan/sessions/").filter(|copy| !copy.payload().is_empty()).count()
    });
    count.expect("it runs")
}

#[test]
fn the_copy_of_a_session_whose_node_is_gone_for_good_is_removed_when_the_session_expires() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let reader = mesh.add(true, &DATA);
    mesh.devices[reader].hello.properties.session_expiry_interval = Some(60);
    mesh.send_to(reader, Some(0), true);
    mesh.run(3 * S);
    mesh.kill(0);
    mesh.run(40 * S);
    assert_eq!(copies(&mut mesh, 1), 1);
    mesh.run(40 * S);
    assert_eq!(copies(&mut mesh, 1), 0);
}

#[test]
fn a_session_that_has_expired_while_its_node_was_off_is_not_called_lost() {
    for (nodes, filters, off) in [(1, DATA, 100 * S), (2, DATA, 100 * S), (1, GROUP, S)] {
        let mut mesh = Mesh::new(1, nodes, Config::default());
        let reader = mesh.add(true, &filters);
        mesh.devices[reader].hello.properties.session_expiry_interval = Some(60);
        for node in [Some(0), None] {
            mesh.send_to(reader, node, true);
            mesh.run(3 * S);
        }
        mesh.kill(0);
        mesh.run(off);
        mesh.start(0);
        mesh.run(30 * S);
        let warnings = &mesh.nodes[0].warnings;
        assert!(!warnings.iter().any(|warning| warning.contains("were lost when")), "{nodes}: {warnings:?}");
    }
}

#[test]
fn the_copy_of_a_session_that_has_ended_behind_a_cut_is_removed_at_the_return() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let reader = mesh.plug(0, true, &DATA);
    mesh.run(2 * S);
    mesh.isolate(0, 1);
    mesh.devices[reader].hello = crate::kit::connect("d0", 0);
    mesh.send_to(reader, Some(1), true);
    mesh.run(10 * S);
    mesh.send_to(reader, None, true);
    write(&mut mesh, 0, "renews the copy");
    assert_eq!(copies(&mut mesh, 0), 1);
    mesh.isolate(0, 0);
    mesh.run(10 * S);
    assert_eq!([0, 1].map(|node| copies(&mut mesh, node)), [0, 0]);
}

#[test]
fn the_session_of_a_lost_node_is_listed_and_can_be_removed_on_the_node_that_keeps_it() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let reader = mesh.plug(0, true, &DATA);
    mesh.send_to(reader, None, true);
    write(&mut mesh, 0, "old command");
    mesh.kill(0);
    mesh.run(10 * S);
    assert!(mesh.serial(1, "d0").is_some());
    assert_eq!(mesh.with(1, |own, now| own.server.remove_session(&mut own.topics, now, "d0")), Some(true));
    mesh.start(0);
    mesh.run(15 * S);
    assert_eq!([0, 1].map(|node| (mesh.serial(node, "d0"), copies(&mut mesh, node))), [(None, 0); 2]);
}

#[test]
fn a_spare_collects_by_the_rights_of_the_moment() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let reader = mesh.plug(0, true, &DATA);
    mesh.send_to(reader, None, true);
    mesh.run(2 * S);
    mesh.kill(0);
    for (acl, payload) in [("topic #", "first"), ("topic write #", "withheld"), ("topic #", "last")] {
        let access = Access { acl: Acl::parse(acl).ok(), ..Access::default() };
        mesh.with(1, |own, now| own.server.set_access(&mut own.topics, now, access));
        write(&mut mesh, 1, payload);
    }
    mesh.send_to(reader, Some(1), true);
    mesh.run(10 * S);
    assert_eq!(mesh.devices[reader].payloads("data/"), ["first", "last"]);
}

#[test]
fn a_server_without_failover_takes_no_copy() {
    let mut mesh = Mesh::new(1, 1, Config::default());
    let reader = mesh.plug(0, true, &DATA);
    mesh.send_to(reader, None, true);
    write(&mut mesh, 0, "old command");
    mesh.kill(0);
    mesh.start(0);
    mesh.with(0, |own, now| own.server = Server::new(Access::default(), Limits::default(), now));
    assert_eq!(copies(&mut mesh, 0), 1);
    mesh.send_to(reader, Some(0), true);
    mesh.run(10 * S);
    assert_eq!((mesh.devices[reader].payloads("data/"), &mesh.devices[reader].resumed[..]), (vec![], &[false; 2][..]));
}

#[test]
fn a_delivery_that_a_rule_keeps_out_of_the_copy_is_lost_only_for_a_session_that_goes_on_from_there() {
    for crashes in [false, true] {
        let mut mesh = Mesh::new(1, 1, Config::default());
        mesh.with(0, |own, _| {
            let rule = format!("data/*: subscribe={}", own.topics.me().0).parse().expect("a rule");
            own.topics.set_rules(Arc::new(Rules::new(vec![rule]).expect("few")));
        });
        let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(0, false, &[]));
        mesh.devices[reader].hangs = true;
        mesh.publish(writer, "data/a", "secret", 1, false);
        mesh.run(2 * S);
        if crashes {
            mesh.kill(0);
            mesh.start(0);
        }
        mesh.devices[reader].hangs = false;
        mesh.run(15 * S);
        let device = &mesh.devices[reader];
        assert_eq!((device.payloads("data/").len(), device.began.len()), (usize::from(!crashes), 1));
        assert_eq!(mesh.violations(reader).contains(&Violation::Lost), crashes);
    }
}
