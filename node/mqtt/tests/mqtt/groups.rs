//! Shared subscriptions with members on several nodes.

use banyan_mqtt::Violation;
use banyan_topics::Config;
use mqtt_proto::{
    Pid, QoS,
    v5::{Packet, Unsubscribe},
};

use crate::mesh::{Mesh, S};

pub(crate) const GROUP: [(&str, QoS); 1] = [("$share/g/data/#", QoS::Level2)];

/// The numbers that `members` have received, sorted.
pub(crate) fn received(mesh: &Mesh, members: &[usize]) -> Vec<u32> {
    let payloads = members.iter().flat_map(|member| mesh.devices[*member].payloads("data/"));
    let mut all: Vec<u32> = payloads.map(|payload| payload.parse().expect("a number")).collect();
    all.sort_unstable();
    all
}

/// Publishes `numbers`, five in each step of the mesh.
pub(crate) fn write(mesh: &mut Mesh, writer: usize, numbers: std::ops::Range<u32>, qos: u8) {
    for number in numbers {
        mesh.publish(writer, "data/a", &number.to_string(), qos, false);
        mesh.run((number % 5 == 0).into());
    }
}

/// Publishes `numbers` with QoS 1 on `node`, by a client that leaves again.
pub(crate) fn write_on(mesh: &mut Mesh, node: usize, numbers: std::ops::Range<u32>) {
    let writer = mesh.plug(node, false, &[]);
    write(mesh, writer, numbers, 1);
    mesh.run(S);
    mesh.send_to(writer, None, true);
}

#[test]
fn each_member_gets_its_share_whatever_the_clocks_say() {
    for skew in [0, 3_600_000_000] {
        let mut mesh = Mesh::new(1, 3, Config::default());
        mesh.nodes[1].skew = skew;
        let members = [0, 0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(2, false, &[]);
        write(&mut mesh, writer, 0..600, 1);
        mesh.run(3 * S);
        let shares = members.map(|member| received(&mesh, &[member]).len());
        assert!(shares.iter().all(|share| *share > 160), "{shares:?}");
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..600));
    }
}

#[test]
fn a_group_goes_on_when_a_clock_is_set_back() {
    for stays in [true, false] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        mesh.nodes[0].skew = 3_600_000_000;
        let members = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(1, false, &[]);
        write(&mut mesh, writer, 0..20, 2);
        mesh.run(30 * S);
        // The node has a former seat, into whose time the clock falls back.
        mesh.send_to(members[0], Some(0), true);
        mesh.run(S);
        mesh.nodes[0].skew -= 20_000_000;
        write(&mut mesh, writer, 20..40, 2);
        mesh.run(S);
        if !stays {
            mesh.send_to(members[0], None, true);
        }
        write(&mut mesh, writer, 40..60, 2);
        mesh.run(S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..60), "{stays}");
    }
}

#[test]
fn a_member_that_joins_gets_its_share_of_a_writer_whose_clock_has_fallen_behind() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let (first, writer) = (mesh.plug(1, false, &GROUP), mesh.plug(1, false, &[]));
    mesh.nodes[0].skew = 20_000_000;
    for number in 0..3 {
        mesh.publish(writer, "other", &number.to_string(), 1, true);
        mesh.run(S);
    }
    let second = mesh.plug(0, false, &GROUP);
    write(&mut mesh, writer, 0..100, 2);
    mesh.run(S);
    assert_eq!(received(&mesh, &[first, second]), Vec::from_iter(0..100));
}

#[test]
fn members_that_come_and_go_under_load_lose_and_repeat_nothing() {
    for seed in banyan_testkit::seeds(0..20) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let mut members = vec![mesh.plug(0, false, &GROUP)];
        let writer = mesh.plug(seed as usize % 3, false, &[]);
        members.extend([(); 3].map(|()| mesh.add(false, &GROUP)));
        let mut next = 0;
        for _ in 0..12 {
            let (member, node, count) = (members[mesh.rng.usize(1..4)], mesh.rng.usize(1..3), mesh.rng.u32(10..200));
            let home = mesh.devices[member].home.xor(Some(node));
            mesh.send_to(member, home, true);
            write(&mut mesh, writer, next..next + count, 2);
            next += count;
            // Every message in flight is acknowledged in a step.
            mesh.run(1);
        }
        mesh.run(3 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..next), "seed {seed}");
    }
}

#[test]
fn hundreds_of_members_that_come_and_go_get_no_finished_work_again() {
    for pause in [1, 400] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let mut members = [0, 1].map(|node| mesh.plug(node, false, &GROUP)).to_vec();
        let writer = mesh.plug(1, false, &[]);
        write(&mut mesh, writer, 0..100, 2);
        members.extend((0..200).map(|_| mesh.add(false, &GROUP)));
        for home in [Some(0), None] {
            for member in &members[2..] {
                mesh.send_to(*member, home, true);
                mesh.run(pause);
            }
        }
        mesh.run(3 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..100), "{pause}");
    }
}

#[test]
fn a_backlog_outlasts_hundreds_of_reconnections() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let members = [0, 1].map(|node| mesh.plug(node, true, &GROUP));
    let (slow, writer) = (members[0], mesh.plug(1, false, &[]));
    mesh.devices[slow].pace = 200;
    mesh.devices[slow].hello.properties.receive_max = Some(1);
    mesh.send_to(slow, Some(0), true);
    mesh.run(2 * S);
    write(&mut mesh, writer, 0..3000, 2);
    let restless = mesh.add(false, &[("$share/g/data/#", QoS::Level1)]);
    mesh.devices[restless].pace = 200;
    mesh.devices[restless].hello.properties.receive_max = Some(1);
    for turn in 0..400 {
        mesh.send_to(restless, (turn % 2 == 0).then_some(0), true);
        mesh.run(if turn % 2 == 0 { 800 } else { 100 });
    }
    mesh.devices[slow].pace = 1;
    mesh.run(90 * S);
    let mut all = received(&mesh, &[slow, members[1], restless]);
    all.dedup();
    assert_eq!(all, Vec::from_iter(0..3000));
}

#[test]
fn the_first_members_of_two_nodes_subscribe_at_the_same_moment_and_no_message_comes_twice() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        mesh.load = [0, 1, 2].map(|node| mesh.plug(node, false, &[])).to_vec();
        mesh.run(S);
        let members = [0, 1].map(|_| mesh.add(false, &GROUP));
        for (node, member) in members.into_iter().enumerate() {
            mesh.send_to(member, Some(node), true);
        }
        while !members.iter().all(|member| mesh.devices[*member].is_connected) {
            mesh.run(1);
        }
        let subscribed = mesh.loaded;
        mesh.run(2 * S);
        mesh.load.clear();
        mesh.run(S);
        let all = received(&mesh, &members);
        assert!(all.windows(2).all(|pair| pair[0] < pair[1]), "seed {seed}");
        assert!(all.ends_with(&Vec::from_iter(subscribed..mesh.loaded)), "seed {seed}");
    }
}

#[test]
fn what_is_in_transit_to_a_node_whose_last_member_leaves_goes_to_another() {
    for seed in banyan_testkit::seeds(0..6) {
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, seed % 2 == 0, &GROUP));
        mesh.load = [0, 1, 1].map(|node| mesh.plug(node, false, &[])).to_vec();
        mesh.run(S);
        let filter = GROUP[0].0.try_into().expect("a filter");
        mesh.say(members[0], Unsubscribe::new(Pid::default(), vec![filter]));
        mesh.run(S);
        mesh.load.clear();
        mesh.run(3 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..mesh.loaded), "seed {seed}");
    }
}

#[test]
fn what_a_member_holds_when_it_unsubscribes_goes_to_another_node_when_its_session_ends() {
    for pause in [1, 10 * S] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let [leaving, staying] = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(1, false, &[]);
        mesh.devices[leaving].hangs = true;
        write(&mut mesh, writer, 0..10, 1);
        mesh.run(S / 2);
        assert!(received(&mesh, &[staying]).len() < 10);
        mesh.say(leaving, Unsubscribe::new(Pid::default(), vec![GROUP[0].0.try_into().expect("a filter")]));
        mesh.run(pause);
        mesh.send_to(leaving, None, true);
        mesh.run(3 * S);
        assert_eq!(received(&mesh, &[staying]), Vec::from_iter(0..10), "{pause}");
    }
}

#[test]
fn the_messages_of_qos_2_that_a_member_leaves_unacknowledged_are_counted_in_the_log() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let [leaving, staying] = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
    let writer = mesh.plug(1, false, &[]);
    mesh.devices[leaving].hangs = true;
    write(&mut mesh, writer, 0..20, 2);
    mesh.run(S / 2);
    mesh.send_to(leaving, None, true);
    mesh.run(3 * S);
    let count = format!("has left {} messages", 20 - received(&mesh, &[staying]).len());
    assert!(mesh.nodes[0].warnings.iter().any(|warning| warning.contains(&count)), "{:?}", mesh.nodes[0].warnings);
}

#[test]
fn what_waits_for_a_lasting_member_survives_a_restart_and_a_move() {
    let mut mesh = Mesh::new(1, 3, Config::default());
    let (member, writer) = (mesh.plug(0, true, &GROUP), mesh.plug(2, false, &[]));
    mesh.send_to(member, None, true);
    for third in 0..3 {
        write(&mut mesh, writer, third * 20..third * 20 + 20, 2);
        mesh.run(S);
        match third {
            0 => mesh.leave(0),
            1 => mesh.start(0),
            _ => mesh.send_to(member, Some(1), true),
        }
        mesh.run(5 * S);
    }
    assert_eq!(received(&mesh, &[member]), Vec::from_iter(0..60));
}

#[test]
fn the_share_of_a_member_that_hangs_goes_to_another_node() {
    for lasts in [false, true] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let hanging = mesh.add(lasts, &GROUP);
        mesh.devices[hanging].hello.properties.receive_max = Some(1);
        mesh.devices[hanging].hello.keep_alive = 0;
        mesh.send_to(hanging, Some(0), true);
        let (worker, writer) = (mesh.plug(1, false, &GROUP), mesh.plug(1, false, &[]));
        mesh.devices[hanging].hangs = true;
        write(&mut mesh, writer, 0..1000, 1);
        mesh.run(20 * S);
        assert_eq!(received(&mesh, &[worker]).len(), 1000 - 9, "one is in flight, and eight wait behind it");
        mesh.send_to(hanging, None, true);
        mesh.run(S);
        mesh.devices[hanging].hangs = false;
        if lasts {
            assert_eq!(received(&mesh, &[worker]).len(), 1000 - 1);
            mesh.send_to(hanging, Some(0), true);
            mesh.run(2 * S);
        }
        assert_eq!(received(&mesh, &[hanging, worker]), Vec::from_iter(0..1000));
        if lasts {
            write(&mut mesh, writer, 1000..1100, 1);
            mesh.run(S);
            assert!(received(&mesh, &[hanging]).len() > 20, "it gets its share again");
        }
    }
}

#[test]
fn a_session_that_is_slow_to_move_repeats_nothing_that_another_node_has_taken_meanwhile() {
    let mut mesh = Mesh::new(1, 3, Config::default());
    let members = [mesh.plug(0, true, &[GROUP[0], ("large", QoS::Level1)]), mesh.plug(2, true, &GROUP)];
    let writer = mesh.plug(2, false, &[]);
    mesh.send_to(members[0], None, true);
    for _ in 0..8 {
        mesh.publish(writer, "large", &"x".repeat(2 << 20), 1, false);
    }
    mesh.run(5 * S);
    mesh.send_to(members[1], None, true);
    mesh.load = vec![writer];
    mesh.run(S);
    mesh.send_to(members[0], Some(1), true);
    mesh.run(S);
    assert!(!mesh.devices[members[0]].is_connected && mesh.serial(0, "d0").is_none(), "the session is on its way");
    mesh.run(S / 2);
    mesh.send_to(members[1], Some(2), true);
    mesh.run(10 * S);
    mesh.load.clear();
    mesh.run(5 * S);
    assert_eq!(received(&mesh, &members), Vec::from_iter(0..mesh.loaded));
}

#[test]
fn the_only_member_moves_under_load_and_gets_each_message_once() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let (member, writer) = (mesh.plug(0, true, &GROUP), mesh.plug(seed as usize % 3, false, &[]));
        for turn in 0..4 {
            write(&mut mesh, writer, turn * 500..turn * 500 + 500, 2);
            mesh.send_to(member, Some((turn as usize + 1) % 2), true);
        }
        mesh.run(3 * S);
        assert_eq!(received(&mesh, &[member]), Vec::from_iter(0..2000), "seed {seed}");
    }
}

/// Where the session of a member is taken while it is away.
#[derive(Debug, Clone, Copy)]
enum Journey {
    HandedOver,
    Saved,
    Fetched,
}

#[test]
fn the_messages_of_a_group_stay_the_groups_wherever_a_members_session_goes() {
    const BOTH: [(&str, QoS); 3] = [("data/#", QoS::Level1), ("$share/f/data/#", QoS::Level1), GROUP[0]];
    for journey in [Journey::HandedOver, Journey::Saved, Journey::Fetched] {
        for filters in [&GROUP[..], &BOTH] {
            let mut mesh = Mesh::new(1, 3, Config::default());
            let (member, writer) = (mesh.plug(0, true, filters), mesh.plug(2, false, &[]));
            mesh.devices[member].hangs = true;
            write(&mut mesh, writer, 0..4, 1);
            mesh.run(S);
            mesh.send_to(member, None, true);
            write(&mut mesh, writer, 4..8, 1);
            mesh.run(S);
            let hello = mesh.devices[member].hello.clone();
            match journey {
                Journey::HandedOver => mesh.leave(0),
                Journey::Saved => {
                    mesh.stop_alone(0);
                    mesh.start(0);
                }
                Journey::Fetched => {
                    let id = mesh.with(1, |own, now| {
                        let id = own.server.accept(now, true);
                        let bytes = Packet::from(hello).encode().expect("it is small");
                        own.server.handle_bytes(&mut own.topics, now, id, bytes.as_ref());
                        id
                    });
                    mesh.with(1, |own, now| own.server.handle_closed(&mut own.topics, now, id.expect("it runs")));
                }
            }
            mesh.run(5 * S);
            let other = mesh.plug(2, false, &GROUP);
            mesh.run(3 * S);
            assert_eq!(received(&mesh, &[other]), [4, 5, 6, 7], "{journey:?} {filters:?}: these have waited");
            mesh.devices[member].hangs = false;
            mesh.devices[member].hello.clean_start = true;
            mesh.send_to(member, Some(1), true);
            mesh.run(3 * S);
            let mut all = received(&mesh, &[other, member]);
            all.dedup();
            assert_eq!(all, Vec::from_iter(0..8), "{journey:?} {filters:?}: four were in flight");
        }
    }
}

#[test]
fn a_group_gets_what_a_stopped_writer_has_for_it_wherever_its_members_have_gone_meanwhile() {
    for journey in [Journey::HandedOver, Journey::Saved, Journey::Fetched] {
        for count in [1, 2] {
            let mut mesh = Mesh::new(1, 3, Config::default());
            let members: Vec<usize> = (0..count).map(|_| mesh.plug(1, true, &GROUP)).collect();
            write_on(&mut mesh, 0, 0..2);
            members.iter().for_each(|member| mesh.send_to(*member, None, true));
            [2, 0, 1].into_iter().for_each(|node| mesh.leave(node));
            mesh.start(0);
            mesh.run(4 * S);
            write_on(&mut mesh, 0, 2..4);
            mesh.leave(0);
            [1, 2].into_iter().for_each(|node| mesh.start(node));
            mesh.run(5 * S);
            match journey {
                Journey::HandedOver => mesh.leave(1),
                Journey::Saved => {
                    mesh.stop_alone(1);
                    mesh.start(1);
                }
                Journey::Fetched => {}
            }
            let home = if matches!(journey, Journey::Saved) { 1 } else { 2 };
            for member in &members {
                mesh.send_to(*member, Some(home), true);
                mesh.run(5 * S);
            }
            mesh.start(0);
            mesh.run(4 * S);
            write_on(&mut mesh, 0, 4..6);
            mesh.run(10 * S);
            assert_eq!(received(&mesh, &members), Vec::from_iter(0..6), "{journey:?} {count}");
            for member in members {
                assert_eq!(mesh.devices[member].resumed, [false, true], "{journey:?} {count}");
            }
        }
    }
}

#[test]
fn a_group_that_overflows_delivers_the_rest_and_its_member_is_reported() {
    for home in [0, 1] {
        let config = Config { queue_bytes: 64 << 10, ..Config::default() };
        let mut mesh = Mesh::new(1, 2, config);
        let member = mesh.plug(0, true, &GROUP);
        mesh.send_to(member, None, true);
        write_on(&mut mesh, 0, 0..1000);
        mesh.run(2 * S);
        mesh.send_to(member, Some(home), true);
        mesh.run(15 * S);
        let count = received(&mesh, &[member]).len();
        assert!((20..1000).contains(&count), "{home}: {count}");
        assert_eq!(mesh.devices[member].resumed, [false, true], "{home}");
        assert_eq!(mesh.violations(member), [Violation::Lost], "{home}");
    }
}
