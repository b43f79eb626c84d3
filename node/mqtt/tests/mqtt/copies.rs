//! A lasting session outlives the crash of its node, of the others, or of all.

use std::sync::Arc;

use banyan_mqtt::{
    Limits, Server,
    unstable::{Access, Acl},
};
use banyan_topics::Config;
use banyan_tree::Rules;
use mqtt_proto::{Pid, QoS, v5};

use crate::{
    handover::{DATA, GROUP},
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
                // A client that visits both nodes before they have met has two sessions, and is told so.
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
fn a_client_is_told_if_the_copy_lacks_the_end_of_its_queue_or_what_waited_for_its_group() {
    for (filters, delivered) in [(DATA, 4), (GROUP, 0)] {
        let mut mesh = Mesh::new(1, 1, Config::default());
        let (reader, writer) = (mesh.plug(0, true, &filters), mesh.plug(0, false, &[]));
        mesh.send_to(reader, None, true);
        for _ in 0..6 {
            mesh.publish(writer, "data/a", &"x".repeat(1_000_000), 1, false);
        }
        mesh.run(3 * S);
        mesh.kill(0);
        mesh.start(0);
        mesh.send_to(reader, Some(0), true);
        mesh.run(15 * S);
        let device = &mesh.devices[reader];
        assert_eq!((device.payloads("data/").len(), device.began.len()), (delivered, 2));
    }
}

#[test]
fn the_copies_of_a_long_queue_are_spaced() {
    let mut mesh = Mesh::new(1, 1, Config::default());
    let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(0, false, &[]));
    mesh.send_to(reader, None, true);
    mesh.publish(writer, "data/a", &"x".repeat(1_000_000), 1, false);
    let mut stamps = std::collections::BTreeSet::new();
    for _ in 0..200 {
        mesh.publish(writer, "data/a", "more", 1, false);
        mesh.run(S);
        let stamp = mesh.with(0, |own, _| Some(own.topics.values_below("$banyan/sessions/").next()?.unix_us()));
        stamps.extend(stamp.flatten());
    }
    assert!((4..=7).contains(&stamps.len()), "{stamps:?}");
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
    // A member of a group has no copy.
    for (nodes, filters, off, is_lost) in [(1, DATA, 100 * S, false), (2, DATA, 100 * S, false), (1, GROUP, S, true)] {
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
        assert_eq!(warnings.iter().any(|warning| warning.contains("were lost when")), is_lost, "{nodes}: {warnings:?}");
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
    mesh.with(0, |own, _| own.server = Server::new(None, Limits::default()));
    assert_eq!(copies(&mut mesh, 0), 1);
    mesh.send_to(reader, Some(0), true);
    mesh.run(10 * S);
    assert_eq!((mesh.devices[reader].payloads("data/"), &mesh.devices[reader].resumed[..]), (vec![], &[false; 2][..]));
}

#[test]
fn a_delivery_that_a_rule_keeps_out_of_the_copy_breaks_only_a_session_that_goes_on_from_there() {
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
        assert_eq!((device.payloads("data/").len(), device.began.len()), if crashes { (0, 2) } else { (1, 1) });
    }
}
