//! Two or three servers that act as one.

use banyan_mqtt::Violation;
use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::{
    device::KEEP_ALIVE,
    mesh::{Mesh, S},
};

const UP: [(&str, QoS); 1] = [("up/0", QoS::Level1)];
const DATA: [(&str, QoS); 1] = [("data/#", QoS::Level2)];

fn mesh(nodes: usize) -> Mesh {
    Mesh::new(1, nodes, Config::default())
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

#[test]
fn the_old_node_sends_no_will_after_a_move_with_or_without_its_cable() {
    for island in [0, 1] {
        let mut mesh = mesh(2);
        let (device, watcher) = (mesh.plug(0, false, &[]), mesh.plug(1, false, &UP));
        mesh.isolate(0, island);
        mesh.send_to(device, Some(1), false);
        mesh.run(3 * KEEP_ALIVE);
        mesh.isolate(0, 0);
        mesh.run(10 * S);
        assert_eq!(mesh.devices[watcher].payloads("up/"), ["online", "online"]);
        assert_eq!([0, 1].map(|node| mesh.values(node)["up/0"].clone()), ["online", "online"]);
    }
}

#[test]
fn a_takeover_without_a_will_leaves_no_device_online() {
    for (lasts, node) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let mut mesh = mesh(2);
        let (device, watchers) = (mesh.plug(0, lasts, &[]), [0, 1].map(|node| mesh.plug(node, false, &UP)));
        mesh.devices[device].hello.last_will = None;
        mesh.send_to(device, Some(node), false);
        mesh.run(3 * KEEP_ALIVE);
        let seen = watchers.map(|watcher| mesh.devices[watcher].payloads("up/").join(" "));
        assert_eq!(seen, ["online offline"; 2], "{lasts} {node}");
        assert_eq!([0, 1].map(|node| mesh.values(node)["up/0"].clone()), ["offline"; 2]);
    }
}

#[test]
fn the_will_of_a_dead_nodes_client_comes_once_also_when_that_node_is_back() {
    let mut mesh = mesh(3);
    let (device, watchers) = (mesh.plug(0, true, &[]), [1, 2].map(|node| mesh.plug(node, false, &UP)));
    mesh.kill(0);
    mesh.send_to(device, None, false);
    mesh.run(10 * S);
    let seen = |mesh: &Mesh| watchers.map(|watcher| mesh.devices[watcher].payloads("up/").join(" "));
    assert_eq!(seen(&mesh), ["online offline"; 2]);
    mesh.start(0);
    mesh.run(20 * S);
    assert_eq!(seen(&mesh), ["online offline"; 2]);
    assert!(mesh.serial(0, "d0").is_some(), "its session is back too");
}

#[test]
fn a_will_that_both_sides_of_a_partition_have_published_comes_once_on_each() {
    for cut in [0, 1] {
        let mut mesh = mesh(2);
        let (device, watchers) = (mesh.plug(cut, false, &[]), [0, 1].map(|node| mesh.plug(node, false, &UP)));
        mesh.isolate(cut, 1);
        mesh.send_to(device, None, true);
        mesh.run(10 * S);
        mesh.isolate(cut, 0);
        mesh.run(10 * S);
        assert_eq!(watchers.map(|watcher| mesh.devices[watcher].payloads("up/").join(" ")), ["online offline"; 2]);
    }
}

#[test]
fn a_will_is_taken_back_for_a_client_that_was_only_cut_off() {
    for retain in [true, false] {
        let mut mesh = mesh(2);
        let device = mesh.add(false, &[]);
        let watchers = [0, 1].map(|node| mesh.plug(node, false, &UP));
        mesh.devices[device].hello.last_will.iter_mut().for_each(|will| will.retain = retain);
        mesh.send_to(device, Some(0), true);
        mesh.run(S);
        mesh.isolate(0, 1);
        mesh.run(10 * S);
        mesh.isolate(0, 0);
        mesh.run(5 * S);
        let seen = watchers.map(|watcher| mesh.devices[watcher].payloads("up/").join(" "));
        assert_eq!((seen, mesh.devices[device].resumed.len()), (["online".into(), "online offline online".into()], 1));
    }
}

#[test]
fn a_correction_has_no_retain_flag() {
    let mut mesh = mesh(2);
    let writers = [0, 1].map(|node| mesh.plug(node, false, &[]));
    mesh.publish(writers[0], "lamp", "start", 1, true);
    let reader = mesh.plug(1, false, &[("lamp", QoS::Level1)]);
    mesh.isolate(0, 1);
    for (writer, payload) in writers.into_iter().zip(["off", "on"]) {
        mesh.publish(writer, "lamp", payload, 1, true);
        mesh.run(S);
    }
    mesh.isolate(0, 0);
    mesh.run(8 * S);
    let got: Vec<_> = mesh.devices[reader].got.iter().map(|(_, payload, retain)| (&**payload, *retain)).collect();
    assert_eq!(got, [("start", true), ("on", false), ("off", false), ("on", false)]);
}

#[test]
fn a_standby_has_all_values_on_its_disk_and_asks_its_peers_before_it_answers() {
    let mut mesh = mesh(2);
    let writer = mesh.plug(0, false, &[]);
    ["a", "b"].into_iter().for_each(|topic| _ = mesh.publish(writer, &format!("cmnd/{topic}"), topic, 1, true));
    mesh.run(S);
    mesh.kill(1);
    mesh.publish(writer, "cmnd/a", "", 1, true);
    mesh.run(5 * S);
    for is_alone in [false, true] {
        mesh.start(1);
        let reader = mesh.add(false, &[("cmnd/#", QoS::Level1)]);
        mesh.send_to(reader, Some(1), true);
        mesh.run(5 * S);
        assert_eq!(mesh.devices[reader].payloads(""), ["b"], "{is_alone}");
        [0, 1].into_iter().for_each(|node| mesh.kill(node));
    }
}

#[test]
fn a_client_that_returns_from_the_other_side_of_a_partition_keeps_its_session_and_a_repeat_is_reported() {
    for (nodes, writes_on) in [(2, 1), (3, 1), (3, 2)] {
        let mut mesh = mesh(nodes);
        let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(writes_on, false, &[]));
        mesh.isolate(0, 1);
        mesh.send_to(reader, Some(1), true);
        mesh.run(8 * S);
        mesh.publish(writer, "data/a", "0", 2, false);
        mesh.run(S);
        // The node that knows of the second session is lost before it can say so.
        mesh.kill(1);
        mesh.send_to(reader, Some(0), true);
        mesh.run(4 * S);
        assert_eq!(mesh.devices[reader].resumed, [false, true, true]);
        mesh.isolate(0, 0);
        mesh.run(15 * S);
        mesh.start(1);
        mesh.run(15 * S);
        let got = mesh.devices[reader].payloads("");
        let is_reported = mesh.violations(reader).contains(&Violation::Forked);
        assert!(got == ["0"] || (got == ["0"; 2] && is_reported), "{nodes} nodes: {got:?}");
        assert_eq!(mesh.devices[reader].resumed, [false, true, true]);
    }
}

#[test]
fn a_queue_of_qos_2_is_kept_while_another_node_is_down_also_over_a_restart() {
    for (nodes, restarts, is_queued_first) in
        [(2, false, false), (2, true, false), (2, true, true), (3, false, false), (3, false, true)]
    {
        let mut mesh = mesh(nodes);
        let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(nodes % 2 * 2, false, &[]));
        mesh.send_to(reader, None, true);
        for is_first in [true, false] {
            if is_first == is_queued_first {
                numbers(0..5).iter().for_each(|number| _ = mesh.publish(writer, "data/a", number, 2, false));
            } else {
                mesh.kill(1);
            }
            mesh.run(6 * S);
        }
        if restarts {
            mesh.leave(0);
            mesh.start(0);
        }
        mesh.send_to(reader, Some(0), true);
        mesh.run(10 * S);
        let device = &mesh.devices[reader];
        assert_eq!(device.payloads(""), numbers(0..5), "{nodes} {restarts} {is_queued_first}");
        assert_eq!(device.resumed, [false, true]);
    }
}

#[test]
fn a_lasting_session_keeps_a_large_queue_over_a_restart_and_a_move() {
    let mut mesh = mesh(3);
    let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(2, false, &[]));
    mesh.send_to(reader, None, true);
    let payloads: Vec<String> = (0..60).map(|number| format!("{number:30000}")).collect();
    for (third, payloads) in payloads.chunks(20).enumerate() {
        payloads.iter().for_each(|payload| _ = mesh.publish(writer, "data/a", payload, 2, false));
        mesh.run(S);
        match third {
            0 => mesh.leave(0),
            1 => mesh.start(0),
            _ => mesh.send_to(reader, Some(1), true),
        }
        mesh.run(5 * S);
    }
    assert_eq!(mesh.devices[reader].resumed, [false, true]);
    assert!(mesh.devices[reader].payloads("data/") == payloads);
}

#[test]
fn a_session_that_is_resumed_behind_a_cut_is_reported_when_a_later_one_becomes_known() {
    let mut mesh = mesh(2);
    let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(1, false, &[]));
    mesh.isolate(0, 1);
    mesh.send_to(reader, Some(1), true);
    mesh.run(5 * S);
    mesh.publish(writer, "data/a", "once", 2, false);
    mesh.run(S);
    mesh.send_to(reader, Some(0), true);
    mesh.run(S);
    mesh.isolate(0, 0);
    mesh.run(10 * S);
    assert_eq!(
        (mesh.devices[reader].payloads("data/"), &mesh.devices[reader].resumed[..]),
        (vec!["once"; 2], &[false, true, true][..])
    );
    assert!(mesh.violations(reader).contains(&Violation::Forked));
}

#[test]
fn a_flood_of_qos_0_behind_a_cut_costs_no_other_message_and_old_commands_do_not_come() {
    for index_bytes in [1 << 20, 2000] {
        let mut mesh = Mesh::new(1, 2, Config { log_bytes: 40_000, index_bytes, ..Config::default() });
        let (reader, writer) = (mesh.plug(1, true, &DATA), mesh.plug(0, false, &[]));
        mesh.publish(writer, "data/first", "", 0, false);
        mesh.run(S);
        mesh.isolate(0, 1);
        for number in 0..400 {
            mesh.publish(writer, &format!("data/camera/{}", number % 2), &"x".repeat(500), 0, false);
            (number % 20 == 0).then(|| mesh.publish(writer, "data/meter", &(number / 20).to_string(), 1, false));
        }
        mesh.run(15 * S);
        mesh.isolate(0, 0);
        mesh.run(5 * S);
        let device = &mesh.devices[reader];
        assert_eq!(device.payloads("data/meter"), numbers(0..20));
        assert_eq!((device.payloads("data/camera").len(), device.resumed.len()), (0, 1));
    }
}

#[test]
fn copies_for_two_filters_come_in_the_order_of_their_writer() {
    let mut mesh = mesh(3);
    let (writer, reader) =
        (mesh.plug(0, false, &[]), mesh.plug(1, false, &[("data/0", QoS::Level1), ("data/1", QoS::Level1)]));
    mesh.plug(2, false, &DATA);
    for number in 0..7 {
        mesh.publish(writer, &format!("data/{}", number % 2), &number.to_string(), 1, false);
        mesh.run(S);
        mesh.isolate(1, 1);
    }
    mesh.kill(0);
    mesh.run(5 * S);
    mesh.isolate(1, 0);
    mesh.run(10 * S);
    assert_eq!(mesh.devices[reader].payloads("data/"), numbers(0..7));
}
