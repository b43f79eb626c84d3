//! A node crashes with acknowledged messages that another node has not read. Exactly the clients that lack one are told.

use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::mesh::{Mesh, S};

const DATA: [(&str, QoS); 1] = [("data/a", QoS::Level1)];
/// A member of a group has no copy, in which a message could outlast its writer's crash.
const NO_COPY: (&str, QoS) = ("$share/group/unused", QoS::Level1);

/// Whether a device has been given a new session after its first.
fn is_told(mesh: &Mesh, device: usize) -> bool {
    mesh.devices[device].resumed[1..].contains(&false)
}

#[test]
fn a_crash_behind_a_cut_ends_the_sessions_that_lack_a_message_and_no_others() {
    // With no pause the message is written before the cut is noticed.
    for (pause, is_away) in [(0, false), (0, true), (8 * S, false), (8 * S, true)] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let reader = mesh.plug(0, true, &[DATA[0], NO_COPY]);
        let copied = mesh.plug(0, true, &DATA);
        let spared = [("data/b", QoS::Level1), ("data/a", QoS::Level0)].map(|filter| mesh.plug(0, true, &[filter]));
        let writer = mesh.plug(1, false, &[]);
        for topic in ["data/a", "data/b"] {
            mesh.publish(writer, topic, "first", 1, false);
            mesh.run(S);
        }
        if is_away {
            mesh.send_to(reader, None, true);
        }
        mesh.isolate(0, 1);
        mesh.run(pause);
        mesh.publish(writer, "data/a", "lost", 1, false);
        mesh.run(8 * S - pause + 1);
        mesh.kill(1);
        mesh.isolate(0, 0);
        mesh.start(1);
        mesh.run(5 * S);
        let late = mesh.plug(0, true, &DATA);
        mesh.devices[reader].home = Some(0);
        mesh.run(15 * S);
        assert_eq!(mesh.devices[reader].payloads("data/"), ["first"]);
        assert_eq!(mesh.devices[reader].began.len(), 2, "{pause} {is_away}: it is told once");
        let is_in_copy = pause == 0;
        assert_eq!(mesh.devices[copied].payloads("data/").contains(&"lost"), is_in_copy, "{pause} {is_away}");
        assert_eq!(is_told(&mesh, copied), !is_in_copy, "{pause} {is_away}");
        assert_eq!([spared[0], spared[1], late].map(|device| is_told(&mesh, device)), [false; 3], "{pause} {is_away}");
    }
}

#[test]
fn a_client_is_told_of_an_epoch_that_began_and_ended_while_its_node_was_off() {
    for crashes in [true, false] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let reader = mesh.plug(0, true, &DATA);
        mesh.send_to(reader, None, true);
        mesh.leave(1);
        mesh.leave(0);
        mesh.start(1);
        mesh.run(4 * S);
        let writer = mesh.plug(1, false, &[]);
        mesh.publish(writer, "data/a", "one", 1, false);
        mesh.run(S);
        if crashes {
            mesh.kill(1);
        } else {
            mesh.leave(1);
        }
        mesh.start(1);
        mesh.start(0);
        mesh.run(4 * S);
        mesh.send_to(reader, Some(0), true);
        mesh.run(10 * S);
        assert_eq!((is_told(&mesh, reader), mesh.devices[reader].payloads("data/").is_empty()), (crashes, crashes));
    }
}

#[test]
fn nobody_is_told_who_has_caught_up_from_the_writer_or_from_copies() {
    for has_copies in [true, false] {
        let mut mesh = Mesh::new(1, 3, Config::default());
        let (reader, writer) = (mesh.plug(0, true, &DATA), mesh.plug(1, false, &[]));
        if has_copies {
            mesh.plug(2, false, &DATA);
        }
        mesh.publish(writer, "data/a", "first", 1, false);
        mesh.run(S);
        mesh.isolate(0, 1);
        mesh.run(8 * S);
        mesh.publish(writer, "data/a", "second", 1, false);
        mesh.run(S);
        if !has_copies {
            mesh.isolate(0, 0);
            mesh.run(5 * S);
        }
        mesh.kill(1);
        mesh.isolate(0, 0);
        mesh.start(1);
        mesh.run(15 * S);
        assert_eq!((mesh.devices[reader].payloads("data/"), is_told(&mesh, reader)), (vec!["first", "second"], false));
    }
}

#[test]
fn beyond_the_limit_of_topics_a_client_is_told_by_the_first_level() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let readers = ["data/a", "other/a"].map(|filter| mesh.plug(0, true, &[(filter, QoS::Level1), NO_COPY]));
    let writer = mesh.plug(1, false, &[]);
    mesh.isolate(0, 1);
    mesh.run(8 * S);
    for number in 0..1000 {
        mesh.publish(writer, &format!("many/{number}"), "", 1, false);
    }
    mesh.publish(writer, "data/a", "lost", 1, false);
    mesh.run(S);
    assert_eq!(mesh.with(1, |own, _| own.topics.values_below("$banyan/unread/").count()), Some(257));
    mesh.kill(1);
    mesh.isolate(0, 0);
    mesh.start(1);
    mesh.run(15 * S);
    assert_eq!(readers.map(|reader| is_told(&mesh, reader)), [true, false]);
}

#[test]
fn a_crash_without_a_cut_ends_no_session_elsewhere_and_is_logged_once() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let (readers, writer) = ([(); 2].map(|()| mesh.plug(0, true, &DATA)), mesh.plug(1, false, &[]));
    mesh.publish(writer, "data/a", "first", 1, false);
    mesh.run(S);
    mesh.kill(1);
    mesh.start(1);
    mesh.run(15 * S);
    assert_eq!(readers.map(|reader| is_told(&mesh, reader)), [false; 2]);
    assert_eq!(mesh.nodes[0].events.iter().filter(|line| line.contains("what it wrote last")).count(), 1);
}
