//! A will that another node publishes is a guess, and loses to every fact.

use banyan_topics::{Config, Draft, Will, WillKind};
use mqtt_proto::{QoS, v5};

use crate::{
    mesh::{Mesh, S},
    random::{seeds, usual_seeds},
};

const UP: [(&str, QoS); 1] = [("up/#", QoS::Level1)];

/// Adds a device without a fixed id.
fn nameless(mesh: &mut Mesh, retains: bool, says_online: bool) -> usize {
    let device = mesh.add(false, &[]);
    let own = &mut mesh.devices[device];
    own.hello.client_id = "".into();
    own.hello.last_will.as_mut().expect("it has a will").retain = retains;
    own.says_online = says_online;
    device
}

fn say_goodbye(mesh: &mut Mesh, device: usize) {
    mesh.say(device, v5::Disconnect::new_normal());
    mesh.send_to(device, None, true);
}

#[test]
fn cuts_and_restarts_of_idle_nodes_call_no_healthy_client_offline() {
    let mut guessed = 0;
    // With the last seed, two nodes guess the wills of different connections, and then meet.
    for seed in banyan_testkit::seeds(usual_seeds(150).step_by(3).chain([774_113_410])) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (busy, idle) = (rng.usize(1..=2), rng.usize(1..=2));
        // The order of the ids says which node guesses first.
        let mut nodes: Vec<usize> = (0..busy + idle).collect();
        rng.shuffle(&mut nodes);
        let (busy, idle) = nodes.split_at(busy);
        let mut mesh = Mesh::new(seed, nodes.len(), Config::default());
        let skew = [1, 20_000, 3_600_000_000][rng.usize(..3)];
        for node in &mut mesh.nodes {
            node.skew = rng.u64(..skew);
        }
        let watchers: Vec<usize> = nodes.iter().map(|node| mesh.plug(*node, false, &UP)).collect();
        for watcher in &watchers[busy.len()..] {
            mesh.devices[*watcher].hello.last_will = None;
            mesh.send_to(*watcher, mesh.devices[*watcher].home, true);
        }
        let devices: Vec<usize> = (0..4).map(|_| nameless(&mut mesh, rng.bool(), rng.bool())).collect();
        for _ in 0..30 {
            let (device, node) = (devices[rng.usize(..devices.len())], idle[rng.usize(..idle.len())]);
            match rng.u8(..10) {
                0..3 => mesh.isolate(node, rng.usize(1..3)),
                3..5 => mesh.isolate(node, 0),
                5 => {
                    mesh.kill(node);
                    mesh.start(node);
                }
                _ if mesh.devices[device].home.is_none() => {
                    mesh.send_to(device, Some(busy[rng.usize(..busy.len())]), true)
                }
                _ if mesh.devices[device].is_connected => say_goodbye(&mut mesh, device),
                _ => {}
            }
            let longest = [400, 3 * S, 12 * S][rng.usize(..3)];
            mesh.run(rng.u64(1..longest));
        }
        for node in idle {
            mesh.isolate(*node, 0);
        }
        mesh.run(15 * S);
        for topic in devices.iter().map(|device| format!("up/{device}")) {
            let replay = format!("BANYAN_SEEDS={seed}: {topic}");
            for (node, watcher) in nodes.iter().zip(&watchers) {
                let is_called_offline = mesh.devices[*watcher].payloads(&topic).contains(&"offline");
                assert!(!is_called_offline || idle.contains(node), "{replay} on node {node}");
                guessed += usize::from(is_called_offline);
                let value = mesh.values(*node).remove(&topic);
                assert!(value.as_deref() != Some("offline"), "{replay} is retained on node {node}");
                assert_eq!(value, mesh.values(busy[0]).remove(&topic), "{replay}");
            }
        }
    }
    // A few seeds, as when one is repeated, need not reach that case.
    assert!(guessed > 0 || seeds(3).count() < 50, "no idle node has published a will");
}

#[test]
fn a_client_that_is_back_under_another_id_stays_online() {
    for (nodes, retains) in [(1, true), (1, false), (2, true), (2, false), (3, true), (3, false)] {
        let mut mesh = Mesh::new(1, nodes, Config::default());
        let device = nameless(&mut mesh, retains, true);
        let watcher = mesh.add(false, &[("up/0", QoS::Level1)]);
        mesh.send_to(watcher, Some(nodes - 1), true);
        mesh.send_to(device, Some(0), true);
        mesh.run(2 * S);
        mesh.kill(0);
        if nodes == 1 {
            mesh.start(0);
        }
        mesh.send_to(device, Some(nodes - 1), false);
        mesh.run(15 * S);
        assert!(!mesh.devices[watcher].payloads("up/0").contains(&"offline"), "{nodes} {retains}");
        assert_eq!(mesh.values(nodes - 1).get("up/0").map(String::as_str), retains.then_some("online"));
    }
}

#[test]
fn a_guess_is_taken_back_from_a_subscriber_that_has_changed_sides() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    mesh.plug(1, false, &[]);
    let watcher = mesh.plug(0, true, &UP);
    mesh.run(2 * S);
    mesh.isolate(0, 1);
    mesh.run(10 * S);
    mesh.send_to(watcher, Some(1), true);
    mesh.run(5 * S);
    mesh.isolate(0, 0);
    mesh.run(5 * S);
    assert_eq!(mesh.devices[watcher].resumed, [false, true]);
    assert_eq!(mesh.devices[watcher].payloads("up/0"), ["online", "offline", "online"]);
}

#[test]
fn a_will_that_another_node_confirms_loses_to_an_orderly_end() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let watcher = mesh.add(false, &UP);
    mesh.devices[watcher].hello.last_will = None;
    mesh.send_to(watcher, Some(0), true);
    mesh.run(S);
    let device = mesh.plug(0, false, &[]);
    let newest = mesh.with(1, |own, _| {
        let records = own.topics.values_below("$banyan/clients/");
        records.map(|record| (record.unix_us(), record.topic().clone())).max()
    });
    let (claim, record) = newest.flatten().expect("the device has a record");
    say_goodbye(&mut mesh, device);
    let will = Draft { retain: true, qos: 1, ..Draft::new("up/1".parse().expect("a topic"), "offline".into()) };
    let mark = Will { record, claim, kind: WillKind::Confirmed };
    mesh.with(1, |own, now| own.topics.put_will(now, will, claim + 1, mark).expect("it is written"));
    mesh.run(3 * S);
    assert_eq!(mesh.devices[watcher].payloads("up/"), ["online"]);
    assert_eq!(mesh.values(1)["up/1"], "online");
}

#[test]
fn a_write_from_before_the_loss_does_not_keep_a_will_back() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let (device, other) = (mesh.plug(0, false, &[]), mesh.plug(1, false, &[]));
    mesh.publish(other, "up/0", "busy", 1, true);
    mesh.run(20 * S);
    mesh.kill(0);
    mesh.send_to(device, None, false);
    mesh.run(10 * S);
    assert_eq!(mesh.values(1)["up/0"], "offline");
}

#[test]
fn a_guess_is_taken_back_also_on_a_node_that_has_restarted_since() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let device = nameless(&mut mesh, false, true);
    let watcher = mesh.plug(1, true, &[("up/0", QoS::Level1)]);
    mesh.send_to(device, Some(0), true);
    mesh.run(S);
    mesh.isolate(0, 1);
    mesh.run(12 * S);
    mesh.leave(1);
    mesh.start(1);
    mesh.run(6 * S);
    mesh.isolate(0, 0);
    mesh.run(10 * S);
    assert_eq!(mesh.devices[watcher].payloads("up/0"), ["online", "offline", "online"]);
}

#[test]
fn a_will_wins_over_earlier_writes_that_its_server_had_not_seen() {
    for seed in seeds(1) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut mesh = Mesh::new(seed, rng.usize(2..=3), Config::default());
        let skew = [1, 20_000, 3_600_000_000][rng.usize(..3)];
        for node in &mut mesh.nodes {
            node.skew = rng.u64(..skew);
        }
        let device = mesh.plug(0, false, &[]);
        let writer = mesh.plug(1, false, &[("up/0", QoS::Level1)]);
        mesh.run(2 * S);
        let is_cut = rng.bool();
        mesh.isolate(1, is_cut.into());
        for number in 0..rng.u8(1..5) {
            mesh.publish(writer, "up/0", &format!("busy {number}"), 1, true);
            mesh.run(rng.u64(60..200));
        }
        mesh.send_to(device, None, true);
        mesh.run(rng.u64(100..S));
        mesh.isolate(1, 0);
        mesh.run(10 * S);
        let replay = format!("BANYAN_SEEDS={seed}");
        assert_eq!(mesh.devices[writer].payloads("up/0").last(), Some(&"offline"), "{replay}");
        for node in 0..mesh.nodes.len() {
            assert_eq!(mesh.values(node)["up/0"], "offline", "{replay}");
        }
        mesh.publish(writer, "up/0", "later", 1, true);
        mesh.run(2 * S);
        assert_eq!(mesh.values(0)["up/0"], "later", "{replay}");
    }
}

#[test]
fn a_retained_guess_is_followed_by_the_clients_last_message_also_if_that_was_not_retained() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let device = nameless(&mut mesh, true, false);
    let watcher = mesh.plug(1, true, &[("up/0", QoS::Level1)]);
    mesh.send_to(device, Some(0), true);
    mesh.run(S);
    mesh.publish(device, "up/0", "online", 1, false);
    mesh.run(S);
    mesh.isolate(0, 1);
    mesh.run(12 * S);
    mesh.isolate(0, 0);
    mesh.run(10 * S);
    let heard = mesh.devices[watcher].payloads("up/0");
    std::assert_matches!(heard[..], ["online", "offline", .., "online"]);
    assert_eq!(mesh.values(1).get("up/0"), None);
}

#[test]
fn no_will_is_guessed_while_a_live_connection_has_its_topic() {
    for (retains, is_back) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        // It never writes on that topic, so only its connection shows that it is there.
        let device = nameless(&mut mesh, retains, false);
        let watcher = mesh.plug(1, false, &[("up/0", QoS::Level1)]);
        mesh.send_to(device, Some(0), true);
        mesh.run(2 * S);
        mesh.kill(0);
        mesh.send_to(device, is_back.then_some(1), false);
        mesh.run(15 * S);
        assert_eq!(mesh.devices[watcher].payloads("up/0").is_empty(), is_back, "{retains}");
    }
}

#[test]
fn a_connection_that_times_out_sends_its_will_unless_its_client_has_come_to_another_node() {
    for (retains, has_moved) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let [old, new] = [(); 2].map(|()| nameless(&mut mesh, retains, true));
        mesh.devices[new].hello = mesh.devices[old].hello.clone();
        let watcher = mesh.plug(1, false, &[("up/0", QoS::Level1)]);
        mesh.send_to(old, Some(0), true);
        mesh.run(3 * S);
        // A client that is heard after the other has come is a second device with the same will.
        if has_moved {
            mesh.send_to(old, None, false);
            mesh.run(100);
        }
        mesh.send_to(new, Some(1), true);
        mesh.run(3 * S);
        mesh.send_to(old, None, false);
        mesh.run(20 * S);
        let last = if has_moved { "online" } else { "offline" };
        assert_eq!(mesh.devices[watcher].payloads("up/0").last(), Some(&last), "{retains}");
    }
}
