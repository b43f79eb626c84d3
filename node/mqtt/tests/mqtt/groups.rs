//! Shared subscriptions with members on several nodes.

use std::time::Duration;

use banyan_topics::Config;
use mqtt_proto::{
    Pid, QoS,
    v5::{Packet, Unsubscribe},
};

use crate::mesh::{Mesh, S};

const GROUP: [(&str, QoS); 1] = [("$share/g/data/#", QoS::Level2)];

/// The numbers that `members` have received, sorted.
fn received(mesh: &Mesh, members: &[usize]) -> Vec<u32> {
    let payloads = members.iter().flat_map(|member| mesh.devices[*member].payloads("data/"));
    let mut all: Vec<u32> = payloads.map(|payload| payload.parse().expect("a number")).collect();
    all.sort_unstable();
    all
}

/// Publishes `numbers`, five in each step of the mesh.
fn write(mesh: &mut Mesh, writer: usize, numbers: std::ops::Range<u32>, qos: u8) {
    for number in numbers {
        mesh.publish(writer, "data/a", &number.to_string(), qos, false);
        mesh.run((number % 5 == 0).into());
    }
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
    for seed in 0..20 {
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
    for seed in 0..10 {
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
    for seed in 0..6 {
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
fn the_share_of_a_node_that_dies_goes_to_the_others_at_qos_1_and_none_of_qos_2_comes_twice() {
    for qos in [1, 2] {
        let mut mesh = Mesh::new(1, 3, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(2, false, &[]);
        write(&mut mesh, writer, 0..100, qos);
        mesh.kill(1);
        write(&mut mesh, writer, 100..1500, qos);
        mesh.run(3 * S);
        let mut all = received(&mesh, &members);
        assert!(qos == 1 || all.windows(2).all(|pair| pair[0] < pair[1]));
        all.dedup();
        assert!(all.ends_with(&Vec::from_iter(if qos == 1 { 0..1500 } else { 1200..1500 })), "QoS {qos}");
    }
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
fn each_message_of_qos_2_goes_to_one_member_across_cuts() {
    for seed in 0..12 {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let members: Vec<usize> = (0..2 + seed as usize % 2).map(|node| mesh.plug(node, false, &GROUP)).collect();
        let writers = [0, 1, 2].map(|node| mesh.plug(node, false, &[]));
        for number in 0..400 {
            match number {
                20 | 250 => mesh.isolate(seed as usize / 2 % 2, 1),
                170 | 330 => mesh.isolate(seed as usize / 2 % 2, 0),
                _ => {}
            }
            mesh.publish(writers[number % 3], "data/a", &number.to_string(), 2, false);
            mesh.run(100);
        }
        mesh.run(10 * S);
        let all = received(&mesh, &members);
        let wrong: Vec<u32> = (0..400).filter(|number| all.iter().filter(|got| *got == number).count() != 1).collect();
        assert_eq!(wrong, [0; 0], "seed {seed}");
    }
}

#[test]
fn members_that_join_or_move_behind_a_cut_get_no_message_of_the_other_side_again() {
    for seed in 0..24 {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let (moves, cut_off) = (seed % 2 == 0, seed as usize / 2 % 2 * 2);
        let (here, there) = (cut_off, (cut_off + 1) % 3);
        let stays = mesh.plug(here, true, &GROUP);
        let other = mesh.add(true, &GROUP);
        mesh.send_to(other, moves.then_some((there + 1) % 3), true);
        let writers = [0, 1, 2].map(|node| mesh.plug(node, false, &[]));
        let joins = mesh.rng.usize(70..150);
        for number in 0..300 {
            match number {
                20 => mesh.isolate(cut_off, 1),
                200 => mesh.isolate(cut_off, 0),
                _ if number == joins => mesh.send_to(other, Some(there), true),
                _ => {}
            }
            mesh.publish(writers[number % 3], "data/a", &number.to_string(), 2, false);
            mesh.run(100);
        }
        mesh.run(10 * S);
        let all = received(&mesh, &[stays, other]);
        let wrong: Vec<u32> = (0..300).filter(|number| all.iter().filter(|got| *got == number).count() != 1).collect();
        assert_eq!(wrong, [0; 0], "seed {seed}");
    }
}

#[test]
fn a_cut_that_outlasts_the_logs_repeats_nothing_also_if_a_member_reconnects_after_it() {
    for (minutes, reconnects) in [(15, false), (1, true)] {
        let mut mesh = Mesh::new(1, 2, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(0, false, &[]);
        mesh.isolate(1, 1);
        mesh.run(5 * S);
        for number in 0..minutes * 6 {
            write(&mut mesh, writer, number..number + 1, 2);
            mesh.run(10 * S);
        }
        mesh.isolate(1, 0);
        mesh.run(7 * S);
        if reconnects {
            mesh.send_to(members[0], Some(0), true);
        }
        mesh.run(10 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..minutes * 6), "{minutes}");
    }
}

#[test]
fn a_member_that_has_moved_gets_its_share_of_an_absent_writer_although_its_former_node_has_crashed() {
    for seed in 0..10 {
        let mut mesh = Mesh::new(seed, 4, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, true, &GROUP));
        mesh.isolate(3, 1);
        mesh.run(5 * S);
        write_on(&mut mesh, 3, 0..40);
        mesh.run(10 * S);
        mesh.send_to(members[0], Some(2), true);
        mesh.run(10 * S);
        mesh.kill(0);
        mesh.run(10 * S);
        mesh.isolate(3, 0);
        mesh.run(15 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..40), "seed {seed}");
    }
}

/// A mesh in which a member on node 0 has a backlog of 100 messages, and a lasting member of node 1 is away.
fn with_backlog() -> (Mesh, [usize; 2]) {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let away = mesh.plug(1, true, &GROUP);
    mesh.send_to(away, None, true);
    let slow = mesh.add(false, &GROUP);
    mesh.devices[slow].hello.properties.receive_max = Some(2);
    mesh.send_to(slow, Some(0), true);
    let writer = mesh.plug(0, false, &[]);
    mesh.devices[slow].pace = 500;
    write(&mut mesh, writer, 0..100, 1);
    mesh.run(200);
    (mesh, [slow, away])
}

#[test]
fn the_backlog_of_a_member_that_leaves_reaches_a_node_that_hangs_or_is_cut_off_meanwhile() {
    for (hang, cut) in [(2 * S, None), (0, Some(0)), (0, Some(5 * S))] {
        let (mut mesh, members) = with_backlog();
        mesh.nodes[1].deaf_until = mesh.now + hang;
        if let Some(before) = cut {
            mesh.isolate(1, 1);
            mesh.run(before);
        }
        mesh.send_to(members[0], None, true);
        mesh.run(30 * S);
        mesh.isolate(1, 0);
        mesh.send_to(members[1], Some(1), true);
        mesh.run(15 * S);
        let mut all = received(&mesh, &members);
        all.dedup();
        assert_eq!(all, Vec::from_iter(0..100), "{hang} {cut:?}");
    }
}

#[test]
fn the_backlog_of_a_group_outlasts_a_broken_session_of_its_only_member() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let member = mesh.add(true, &GROUP);
    mesh.devices[member].hello.properties.receive_max = Some(2);
    mesh.send_to(member, Some(0), true);
    let writer = mesh.plug(0, false, &[]);
    mesh.kill(1);
    mesh.run(5 * S);
    mesh.devices[member].pace = 200;
    write(&mut mesh, writer, 0..100, 2);
    // The messages in flight are dropped, since the client may have had a session on the other node.
    mesh.send_to(member, Some(0), true);
    mesh.run(30 * S);
    assert_eq!(mesh.devices[member].resumed, [false, true, false]);
    assert!(received(&mesh, &[member]).ends_with(&Vec::from_iter(20..100)));
}

#[test]
fn the_only_member_fails_over_and_gets_what_was_written_for_it_meanwhile() {
    for seed in 0..24 {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let (member, writer) = (mesh.plug(1, seed % 2 == 0, &GROUP), mesh.plug(0, false, &[]));
        mesh.isolate(1, 1);
        mesh.run(5 * S);
        write(&mut mesh, writer, 0..50, 2);
        mesh.run(S);
        mesh.send_to(member, Some(seed as usize / 2 % 2 * 2), false);
        let pause = mesh.rng.u64(S..8 * S);
        mesh.run(pause);
        mesh.isolate(1, 0);
        write(&mut mesh, writer, 50..150, 2);
        mesh.run(20 * S);
        assert_eq!(received(&mesh, &[member]), Vec::from_iter(0..150), "seed {seed}");
    }
}

#[test]
fn a_node_stops_with_a_backlog_while_the_node_of_the_other_member_hangs() {
    for seed in 0..12 {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let members = [1, 2].map(|node| {
            let member = mesh.add(true, &GROUP);
            mesh.devices[member].hello.properties.receive_max = Some(2);
            mesh.send_to(member, Some(node), true);
            member
        });
        let writer = mesh.plug(0, false, &[]);
        members.iter().for_each(|member| mesh.devices[*member].pace = 500);
        write(&mut mesh, writer, 0..140, 2);
        // What is on its way to a hanging node is lost with the connection.
        mesh.nodes[2].deaf_until = u64::MAX;
        mesh.begin_to_leave(1);
        mesh.run(2 * S);
        mesh.kill(1);
        let length = Duration::from_secs(2);
        mesh.with(2, |own, now| own.server.handle_stall(&mut own.topics, now, now.at - length));
        // The member has given up meanwhile, so the seat shrinks before the node has heard of the stop.
        mesh.send_to(members[1], None, true);
        mesh.nodes[2].deaf_until = 0;
        mesh.run(seed % 2 * 5 * S);
        mesh.start(1);
        mesh.run(5 * S);
        for (member, node) in members.into_iter().zip([1, 2]) {
            mesh.send_to(member, Some(node), true);
        }
        members.iter().for_each(|member| mesh.devices[*member].pace = 1);
        mesh.run(20 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..140), "seed {seed}");
    }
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
    for seed in 0..10 {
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

/// Publishes `numbers` with QoS 1 on `node`, by a client that leaves again.
fn write_on(mesh: &mut Mesh, node: usize, numbers: std::ops::Range<u32>) {
    let writer = mesh.plug(node, false, &[]);
    write(mesh, writer, numbers, 1);
    mesh.run(S);
    mesh.send_to(writer, None, true);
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
fn a_group_that_moves_gets_what_has_fallen_to_its_former_node_behind_a_cut() {
    let mut mesh = Mesh::new(1, 3, Config::default());
    let member = mesh.plug(1, true, &GROUP);
    mesh.isolate(0, 1);
    mesh.run(5 * S);
    write_on(&mut mesh, 0, 0..4);
    write_on(&mut mesh, 1, 4..8);
    mesh.run(10 * S);
    mesh.send_to(member, Some(2), true);
    mesh.run(10 * S);
    assert_eq!(mesh.devices[member].resumed, [false, true]);
    mesh.isolate(0, 0);
    mesh.run(15 * S);
    assert_eq!(received(&mesh, &[member]), Vec::from_iter(0..8));
}

#[test]
fn a_group_that_overflows_delivers_the_rest_and_then_its_member_is_told() {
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
        assert_eq!(mesh.devices[member].resumed, [false, true, false], "{home}");
    }
}
