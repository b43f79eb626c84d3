//! What is acknowledged survives the crash of any one node, at any moment.

use std::collections::BTreeSet;

use banyan_mqtt::{Disk, Violation};
use banyan_topics::Config;
use mqtt_proto::{QoS, v5::Packet};

use crate::{
    handover::{DATA, GROUP, roamer},
    kit::{Bench, connect, publish},
    mesh::{Mesh, S, STEP},
    random::seeds,
};

/// Crashes nodes one at a time under load. Each reader with these `filters` is connected or away in each round.
/// Returns the mesh, the writers and the readers.
fn crash_under_load(seed: u64, filters: &[(&'static str, QoS)]) -> (Mesh, Vec<usize>, Vec<usize>) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let nodes = rng.usize(1..=3);
    let mut mesh = Mesh::new(seed, nodes, Config::default());
    let readers = Vec::from_iter((0..rng.u8(1..=2)).map(|_| roamer(&mut mesh, rng.usize(..nodes), filters)));
    let writers = Vec::from_iter((0..rng.u8(1..=2)).map(|_| roamer(&mut mesh, rng.usize(..nodes), &[])));
    mesh.run(3 * S);
    // From now on only their sessions know their subscriptions.
    readers.iter().for_each(|reader| mesh.devices[*reader].filters.clear());
    for _ in 0..rng.u8(1..=3) {
        for reader in &readers {
            let home = rng.bool().then(|| rng.usize(..nodes));
            mesh.send_to(*reader, home, true);
            mesh.devices[*reader].roams = rng.bool();
        }
        mesh.run(4 * S);
        mesh.load.clone_from(&writers);
        let longest = [100, 2 * S, 12 * S][rng.usize(..3)];
        mesh.run(rng.u64(STEP..longest));
        let node = rng.usize(..nodes);
        if rng.bool() {
            mesh.kill(node)
        } else {
            mesh.crash(node)
        }
        mesh.run([0, S, 6 * S][rng.usize(..3)]);
        mesh.load.clear();
        if rng.u8(..8) == 0 {
            // Longer than a log keeps its messages.
            mesh.run(1300 * S);
        }
        mesh.start(node);
        mesh.run(20 * S);
    }
    for reader in &readers {
        mesh.send_to(*reader, Some(rng.usize(..nodes)), true);
    }
    mesh.run(40 * S);
    (mesh, writers, readers)
}

/// Checks that `readers` together have every acknowledged message, and that none is said to have lost one.
fn check(mesh: &Mesh, writers: &[usize], readers: &[usize]) -> Result<(), String> {
    let got = BTreeSet::from_iter(readers.iter().flat_map(|reader| mesh.devices[*reader].payloads("data/")));
    let acknowledged = writers.iter().flat_map(|writer| &mesh.devices[*writer].acknowledged);
    let lost = Vec::from_iter(acknowledged.filter(|payload| *payload != "online" && !got.contains(payload.as_str())));
    if let (Some(first), Some(last)) = (lost.first(), lost.last()) {
        return Err(format!("{readers:?} lack {} of {} messages, from {first} to {last}", lost.len(), mesh.loaded));
    }
    for reader in readers {
        if mesh.devices[*reader].began.len() != 1 || mesh.violations(*reader).contains(&Violation::Lost) {
            return Err(format!("{reader} has lost its session, or is reported: {:?}", mesh.violations(*reader)));
        }
    }
    Ok(())
}

#[test]
fn a_persistent_session_gets_every_acknowledged_message_whichever_node_crashes() {
    let mut failed = Vec::new();
    for seed in seeds(4) {
        let (mesh, writers, readers) = crash_under_load(seed, &DATA);
        let errors = readers.iter().filter_map(|reader| check(&mesh, &writers, &[*reader]).err());
        failed.extend(errors.map(|why| format!("BANYAN_SEEDS={seed}: {why}")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn a_group_with_persistent_members_gets_every_acknowledged_message_whichever_node_crashes() {
    let mut failed = Vec::new();
    for seed in seeds(4) {
        let qos = if seed % 3 == 0 { QoS::Level1 } else { QoS::Level2 };
        let (mesh, writers, members) = crash_under_load(seed, &[(GROUP[0].0, qos)]);
        failed.extend(check(&mesh, &writers, &members).err().map(|why| format!("BANYAN_SEEDS={seed}: {why}")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn nothing_acknowledged_is_lost_if_the_next_crash_follows_right_after_a_restart() {
    let mut failed = Vec::new();
    for seed in seeds(4) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let qos = if seed % 3 == 0 { QoS::Level2 } else { QoS::Level1 };
        let members = [0, 1].map(|node| roamer(&mut mesh, node, &[(GROUP[0].0, qos)]));
        let reader = roamer(&mut mesh, 0, &DATA);
        let writers = [0, 1].map(|node| roamer(&mut mesh, node, &[]));
        mesh.run(3 * S);
        for device in 0..mesh.devices.len() {
            mesh.devices[device].filters.clear();
        }
        mesh.load = writers.into();
        for _ in 0..4 {
            let node = rng.usize(..2);
            mesh.crash(node);
            mesh.run([STEP, S, 4 * S][rng.usize(..3)]);
            mesh.start(node);
            mesh.send_to(writers[node], Some(node), true);
            mesh.run(rng.u64(S..3 * S));
        }
        mesh.load.clear();
        mesh.run(40 * S);
        let errors = [&members[..], &[reader]].map(|readers| check(&mesh, &writers, readers).err());
        failed.extend(errors.into_iter().flatten().map(|why| format!("BANYAN_SEEDS={seed}: {why}")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn a_long_queue_survives_more_crashes_in_a_row_than_a_log_has_epochs() {
    let mut failed = Vec::new();
    for seed in seeds(75) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let readers = [GROUP, DATA].map(|filters| roamer(&mut mesh, 0, &filters));
        let writers = [0, 1].map(|node| roamer(&mut mesh, node, &[]));
        mesh.run(3 * S);
        for reader in readers {
            mesh.devices[reader].filters.clear();
            mesh.send_to(reader, None, true);
        }
        // The copies of such queues are written seldom.
        for number in 0..120 {
            assert!(mesh.publish(writers[0], "data/a", &format!("{number:060000}"), 1, false));
            mesh.run(5 * STEP);
        }
        mesh.run(60 * S);
        mesh.load = writers.into();
        let looping = seed as usize % 2;
        for node in std::iter::repeat_n(looping, 20).chain([1 - looping]) {
            mesh.crash(node);
            mesh.run([STEP, S][rng.usize(..2)]);
            mesh.start(node);
            mesh.send_to(writers[node], Some(node), true);
            mesh.run(rng.u64(2 * S..4 * S));
        }
        mesh.load.clear();
        readers.iter().for_each(|reader| mesh.send_to(*reader, Some(0), true));
        mesh.run(60 * S);
        let errors = readers.map(|reader| check(&mesh, &writers, &[reader]).err());
        failed.extend(errors.into_iter().flatten().map(|why| format!("BANYAN_SEEDS={seed}: {why:.200}")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn a_subscription_and_its_first_message_survive_a_crash_right_after_their_acknowledgements() {
    for filters in [DATA, GROUP] {
        for (nodes, writes_on, crashes) in [(1, 0, 0), (2, 0, 0), (2, 1, 0), (2, 1, 1)] {
            let mut mesh = Mesh::new(1, nodes, Config::default());
            let writer = roamer(&mut mesh, writes_on, &[]);
            mesh.run(3 * S);
            let reader = roamer(&mut mesh, 0, &filters);
            while mesh.devices[reader].subacks == 0 {
                mesh.run(STEP);
            }
            mesh.devices[reader].filters.clear();
            mesh.send_to(reader, None, true);
            mesh.publish(writer, "data/a", "first", 1, false);
            while !mesh.devices[writer].acknowledged.contains(&"first".into()) {
                mesh.run(STEP);
            }
            mesh.kill(crashes);
            mesh.start(crashes);
            mesh.run(10 * S);
            mesh.send_to(reader, Some(0), true);
            mesh.run(20 * S);
            assert_eq!(check(&mesh, &[writer], &[reader]), Ok(()), "{filters:?} {nodes} {writes_on} {crashes}");
        }
    }
}

#[test]
fn a_partition_that_outlasts_the_age_of_a_log_costs_a_persistent_session_nothing() {
    for filters in [DATA, GROUP] {
        let log_age = std::time::Duration::from_secs(40);
        let mut mesh = Mesh::new(1, 2, Config { log_age, ..Config::default() });
        let (reader, writer) = (roamer(&mut mesh, 0, &filters), roamer(&mut mesh, 1, &[]));
        mesh.run(3 * S);
        mesh.isolate(0, 1);
        for number in 0..20 {
            assert!(mesh.publish(writer, "data/a", &number.to_string(), 1, false));
            mesh.run(10 * S);
        }
        mesh.isolate(0, 0);
        mesh.run(30 * S);
        assert_eq!(check(&mesh, &[writer], &[reader]), Ok(()), "{filters:?}");
    }
}

#[test]
fn only_what_a_persistent_session_needs_waits_for_the_disk_and_acknowledgements_keep_their_order() {
    let mut bench = Bench::plain();
    bench.server.join(&mut bench.topics, bench.now, false);
    let sync = |bench: &mut Bench| {
        bench.server.handle_saved(Disk { saved: bench.server.awaited_mark(), is_failing: false });
    };
    sync(&mut bench);
    let (writer, clean, lasting) = (bench.client("writer"), bench.client("clean"), bench.open(connect("a", 100)).0);
    assert_eq!(bench.subscribe(clean, "#", QoS::Level1).len(), 1);
    for (filter, qos) in [("kept/+", QoS::Level1), ("lossy", QoS::Level0)] {
        assert_eq!(bench.subscribe(lasting, filter, qos), []);
        sync(&mut bench);
        assert!(matches!(bench.read(lasting)[..], [Packet::Suback(_)]));
    }
    let acknowledged = |bench: &mut Bench| {
        let id = |packet: Packet| if let Packet::Puback(ack) = packet { ack.pid.value() } else { 0 };
        Vec::from_iter(bench.read(writer).into_iter().map(id))
    };
    let awaited = bench.server.awaited_mark();
    for (topic, qos, id) in [("kept/a", 0, 0), ("lossy", 1, 1), ("kept/a/b", 1, 2)] {
        bench.send(writer, publish(topic, "x", qos, id));
    }
    assert_eq!((acknowledged(&mut bench), bench.server.awaited_mark()), (vec![1, 2], awaited));
    for (topic, id) in [("kept/a", 3), ("other", 4), ("kept/b", 5)] {
        bench.send(writer, publish(topic, "x", 1, id));
    }
    assert!(acknowledged(&mut bench).is_empty());
    sync(&mut bench);
    assert_eq!(acknowledged(&mut bench), [3, 4, 5]);

    bench.server.remove_session(&mut bench.topics, bench.now, "a");
    bench.send(writer, publish("kept/a", "x", 1, 6));
    assert_eq!(acknowledged(&mut bench), [6]);
}
