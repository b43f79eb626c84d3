//! A node crashes with acknowledged messages that another node has not read. Persistent sessions get them when it returns, and
//! exactly the clients that lack one are reported.

use banyan_mqtt::Violation;
use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::mesh::{Mesh, S};

const DATA: [(&str, QoS); 1] = [("data/a", QoS::Level1)];

/// Whether a device, which must have kept its session, is reported to have lost messages.
fn is_reported(mesh: &Mesh, device: usize) -> bool {
    assert_eq!(mesh.devices[device].began.len(), 1);
    mesh.violations(device).contains(&Violation::Lost)
}

/// Adds a device whose session does not last, and so has no copy in which a message could outlast its writer's crash.
fn plug_without_copy(mesh: &mut Mesh, filter: &'static str) -> usize {
    mesh.plug(0, false, &[(filter, QoS::Level1)])
}

#[test]
fn a_crash_behind_a_cut_names_the_clients_that_lack_a_message_and_no_others() {
    // With no pause the message is written before the cut is noticed.
    for (pause, is_away) in [(0, false), (0, true), (8 * S, false), (8 * S, true)] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let reader = plug_without_copy(&mut mesh, "data/c");
        let copied = mesh.plug(0, true, &DATA);
        let spared = [("data/b", QoS::Level1), ("data/a", QoS::Level0)].map(|filter| mesh.plug(0, true, &[filter]));
        let writer = mesh.plug(1, false, &[]);
        for topic in ["data/a", "data/b", "data/c"] {
            mesh.publish(writer, topic, "first", 1, false);
            mesh.run(S);
        }
        if is_away {
            mesh.send_to(copied, None, true);
        }
        mesh.isolate(0, 1);
        mesh.run(pause);
        mesh.publish(writer, "data/a", "kept", 1, false);
        mesh.publish(writer, "data/c", "lost", 1, false);
        mesh.run(8 * S - pause + 1);
        mesh.kill(1);
        mesh.isolate(0, 0);
        mesh.start(1);
        mesh.run(5 * S);
        let late = mesh.plug(0, true, &DATA);
        mesh.devices[copied].home = Some(0);
        mesh.run(15 * S);
        assert_eq!(mesh.devices[reader].payloads("data/"), ["first"]);
        assert!(is_reported(&mesh, reader), "{pause} {is_away}");
        assert_eq!(mesh.devices[copied].payloads("data/"), ["first", "kept"], "{pause} {is_away}");
        assert!(!is_reported(&mesh, copied), "{pause} {is_away}");
        assert_eq!(
            [spared[0], spared[1], late].map(|device| is_reported(&mesh, device)),
            [false; 3],
            "{pause} {is_away}"
        );
    }
}

#[test]
fn a_client_gets_an_epoch_that_began_and_ended_while_its_node_was_off() {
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
        // Long enough for the message to be saved, and too short for a copy.
        mesh.run(1);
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
        assert_eq!((is_reported(&mesh, reader), mesh.devices[reader].payloads("data/")), (false, vec!["one"]));
    }
}

#[test]
fn nobody_is_reported_who_has_caught_up_from_the_writer_or_from_copies() {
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
        assert_eq!(
            (mesh.devices[reader].payloads("data/"), is_reported(&mesh, reader)),
            (vec!["first", "second"], false)
        );
    }
}

#[test]
fn beyond_the_limit_of_topics_a_client_is_reported_by_the_first_level() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let readers = ["data/a", "other/a"].map(|filter| plug_without_copy(&mut mesh, filter));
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
    assert_eq!(readers.map(|reader| is_reported(&mesh, reader)), [true, false]);
}

#[test]
fn a_crash_without_a_cut_is_only_a_doubt_for_the_sessions_elsewhere_and_none_with_a_write_ahead_log() {
    for (qos, violations) in [(0, vec![Violation::MaybeLost]), (1, vec![])] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let (readers, writer) = ([(); 2].map(|()| mesh.plug(0, true, &DATA)), mesh.plug(1, false, &[]));
        mesh.publish(writer, "data/a", "first", qos, false);
        mesh.run(S);
        mesh.kill(1);
        mesh.start(1);
        mesh.run(15 * S);
        assert_eq!(readers.map(|reader| is_reported(&mesh, reader)), [false; 2]);
        assert_eq!(readers.map(|reader| mesh.violations(reader)), [violations.clone(), violations]);
    }
}

#[test]
fn a_resumed_session_waits_for_the_log_of_a_restarting_writer_if_the_copies_begin_late() {
    for seed in banyan_testkit::seeds(0..4) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        // Behind a cut, so that no other node collects messages for the session.
        mesh.isolate(0, 1);
        mesh.run(8 * S);
        let reader = mesh.add(true, &DATA);
        mesh.send_to(reader, Some(0), true);
        mesh.run(8 * S);
        mesh.stop_alone(0);
        mesh.isolate(0, 0);

        let writer = mesh.plug(2, false, &[]);
        mesh.publish(writer, "data/a", "only in the log", 1, false);
        mesh.run(S);
        mesh.plug(1, false, &DATA);
        mesh.publish(writer, "data/a", "also copied", 1, false);
        mesh.run(S);
        mesh.leave(2);

        mesh.start(0);
        mesh.run(S);
        mesh.start(2);
        mesh.run(20 * S);
        assert_eq!(mesh.devices[reader].payloads("data/"), ["only in the log", "also copied"]);
        assert!(!is_reported(&mesh, reader));
    }
}
