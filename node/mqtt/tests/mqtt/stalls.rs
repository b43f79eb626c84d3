//! A node that was stalled finds old packets in its sockets. A cut stands for the stall here, and the packets come at its end.

use std::time::Duration;

use banyan_mqtt::ConnectionId;
use banyan_topics::Config;
use mqtt_proto::{QoS, v5};

use crate::{
    kit::{connect, packets, publish},
    mesh::{Mesh, S, Time},
};

fn open(mesh: &mut Mesh) -> ConnectionId {
    let id = mesh.with(0, |own, now| {
        let id = own.server.accept(now, true);
        own.connections.insert(id, Vec::new());
        id
    });
    id.expect("the node runs")
}

fn send(mesh: &mut Mesh, id: ConnectionId, packet: impl Into<v5::Packet>) {
    let bytes = packet.into().encode().expect("it is small");
    mesh.with(0, |own, now| {
        own.server.handle_bytes(&mut own.topics, now, id, bytes.as_ref());
        own.due.insert(id);
    });
}

fn close(mesh: &mut Mesh, id: ConnectionId) {
    mesh.with(0, |own, now| {
        own.connections.remove(&id);
        own.server.handle_closed(&mut own.topics, now, id);
    });
}

/// Ends a stall of node 0 that has lasted for `length`.
fn wake(mesh: &mut Mesh, length: Time) {
    mesh.isolate(0, 0);
    mesh.with(0, |own, now| own.server.handle_stall(&mut own.topics, now, now.at - Duration::from_millis(length)));
}

#[test]
fn an_old_message_of_a_client_that_has_moved_on_replaces_no_newer_value() {
    for length in [S, 12 * S] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let device = mesh.add(false, &[]);
        let id = open(&mut mesh);
        send(&mut mesh, id, connect("d0", 0));
        mesh.run(S);
        mesh.isolate(0, 1);
        mesh.send_to(device, Some(1), false);
        mesh.run(length);
        assert!(mesh.publish(device, "valve", "new", 1, true));
        mesh.run(1);
        wake(&mut mesh, length);
        send(&mut mesh, id, v5::Publish { retain: true, ..publish("valve", "old", 1, 1) });
        close(&mut mesh, id);
        mesh.run(8 * S);
        assert_eq!([0, 1].map(|node| mesh.values(node)["valve"].clone()), ["new"; 2], "{length}");
        assert_eq!(mesh.with(0, |own, _| own.server.clients()), Some(0));
    }
}

#[test]
fn an_old_connect_ends_no_newer_connection() {
    for is_closed in [true, false] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        mesh.isolate(0, 1);
        let device = mesh.plug(1, true, &[]);
        mesh.run(12 * S);
        wake(&mut mesh, 14 * S);
        let id = open(&mut mesh);
        let hello = v5::Connect { clean_start: true, ..mesh.devices[device].hello.clone() };
        send(&mut mesh, id, hello);
        if is_closed {
            close(&mut mesh, id);
        }
        mesh.run(20 * S);
        assert_eq!((&mesh.values(0)["up/0"][..], mesh.devices[device].resumed.len()), ("online", 1), "{is_closed}");
    }
}

#[test]
fn clients_that_have_waited_go_on_also_if_the_other_node_is_dead() {
    for is_dead in [false, true] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let reader = mesh.plug(0, false, &[("data", QoS::Level1)]);
        let [staying, leaving, coming] = [(); 3].map(|()| open(&mut mesh));
        send(&mut mesh, staying, connect("staying", 0));
        send(&mut mesh, leaving, connect("leaving", 0));
        if is_dead {
            mesh.kill(1);
        }
        wake(&mut mesh, S);
        send(&mut mesh, staying, publish("data", "a", 1, 1));
        send(&mut mesh, leaving, publish("data", "b", 0, 0));
        close(&mut mesh, leaving);
        send(&mut mesh, coming, connect("coming", 0));
        mesh.run(if is_dead { 6 * S } else { S });
        assert_eq!(mesh.devices[reader].payloads("data"), ["a", "b"]);
        assert_eq!(mesh.devices[reader].resumed.len(), 1);
        let answers = mesh.with(0, |own, _| [staying, coming].map(|id| packets(&own.connections[&id]).len()));
        assert_eq!((answers, mesh.with(0, |own, _| own.server.clients())), (Some([2, 1]), Some(3)));
    }
}

/// A mesh in which node 1 has just given the session of a device to node 0, with one message of `bytes`. The device is off.
fn with_session_on_its_way(seed: u64, bytes: usize) -> (Mesh, usize) {
    let mut mesh = Mesh::new(seed, 2, Config::default());
    let (device, writer) = (mesh.plug(1, true, &[("data", QoS::Level1)]), mesh.plug(1, false, &[]));
    mesh.send_to(device, None, true);
    mesh.publish(writer, "data", &"x".repeat(bytes), 1, false);
    mesh.run(S);
    let id = open(&mut mesh);
    let hello = mesh.devices[device].hello.clone();
    send(&mut mesh, id, hello);
    close(&mut mesh, id);
    while mesh.serial(1, "d0").is_some() {
        mesh.run(1);
    }
    (mesh, device)
}

#[test]
fn a_session_that_arrives_late_ends_no_newer_connection() {
    for (seed, bytes) in (0..8).zip([1, 40 << 10].into_iter().cycle()) {
        let (mut mesh, device) = with_session_on_its_way(seed, bytes);
        mesh.devices[device].hello.clean_start = true;
        mesh.send_to(device, Some(1), true);
        mesh.run(10 * S);
        assert_eq!((&mesh.devices[device].resumed[..], mesh.serial(0, "d0")), (&[false; 2][..], None), "seed {seed}");
    }
}

#[test]
fn a_client_that_returns_while_its_session_is_on_its_way_gets_it_back() {
    for bytes in [1, 2 << 20] {
        let (mut mesh, device) = with_session_on_its_way(1, bytes);
        mesh.send_to(device, Some(1), true);
        mesh.run(10 * S);
        let own = &mesh.devices[device];
        assert_eq!((&own.resumed[..], own.payloads("data").len()), (&[false, true][..], 1), "{bytes}");
    }
}

#[test]
fn a_guess_is_taken_back_only_for_a_client_that_is_still_there() {
    for (is_there, seen) in [(true, "online offline online"), (false, "online offline")] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let watcher = mesh.plug(1, false, &[("up/1", QoS::Level1)]);
        let device = mesh.plug(0, false, &[]);
        mesh.isolate(0, 1);
        mesh.run(12 * S);
        wake(&mut mesh, 12 * S);
        if !is_there {
            mesh.send_to(device, None, true);
        }
        mesh.run(8 * S);
        assert_eq!(mesh.devices[watcher].payloads("up/").join(" "), seen);
    }
}
