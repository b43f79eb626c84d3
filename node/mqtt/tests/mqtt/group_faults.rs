//! Shared subscriptions while nodes crash, hang or are cut off.

use std::time::Duration;

use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::{
    groups::{GROUP, received, write, write_on},
    mesh::{Mesh, S},
};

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
fn each_message_of_qos_2_goes_to_one_member_across_cuts() {
    for seed in banyan_testkit::seeds(0..12) {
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
    for seed in banyan_testkit::seeds(0..24) {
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
    for seed in banyan_testkit::seeds(0..10) {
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
fn the_backlog_of_a_group_outlasts_a_reconnection_of_its_only_member_while_a_node_is_off() {
    let mut mesh = Mesh::new(1, 2, Config::default());
    let member = mesh.add(true, &GROUP);
    mesh.devices[member].hello.properties.receive_max = Some(2);
    mesh.send_to(member, Some(0), true);
    let writer = mesh.plug(0, false, &[]);
    mesh.kill(1);
    mesh.run(5 * S);
    mesh.devices[member].pace = 200;
    write(&mut mesh, writer, 0..100, 2);
    mesh.send_to(member, Some(0), true);
    mesh.run(30 * S);
    assert_eq!(mesh.devices[member].resumed, [false, true]);
    assert_eq!(received(&mesh, &[member]), Vec::from_iter(0..100));
}

#[test]
fn the_only_member_fails_over_and_gets_what_was_written_for_it_meanwhile() {
    for seed in banyan_testkit::seeds(0..24) {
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
    for seed in banyan_testkit::seeds(0..12) {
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

/// Publishes `numbers` with QoS 2, ten in a second.
fn write_slowly(mesh: &mut Mesh, writer: usize, numbers: std::ops::Range<u32>) {
    for number in numbers {
        mesh.publish(writer, "data/a", &number.to_string(), 2, false);
        mesh.run(100);
    }
}

#[test]
fn two_nodes_that_are_cut_off_in_turn_repeat_nothing() {
    for seed in banyan_testkit::seeds(0..12) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let (first, writer) = (mesh.plug(1, true, &GROUP), mesh.plug(0, false, &[]));
        mesh.isolate(1, 1);
        write_slowly(&mut mesh, writer, 0..60);
        let second = mesh.plug(2, true, &GROUP);
        write_slowly(&mut mesh, writer, 60..80);
        mesh.isolate(2, 2);
        mesh.isolate(1, 0);
        write_slowly(&mut mesh, writer, 80..200);
        mesh.isolate(2, 0);
        mesh.run(15 * S);
        assert_eq!(received(&mesh, &[first, second]), Vec::from_iter(0..200), "seed {seed}");
    }
}

#[test]
fn a_node_that_returns_gets_what_was_written_after_the_other_members_node_has_crashed() {
    for seed in banyan_testkit::seeds(0..12) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let members = [1, 2].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(0, false, &[]);
        mesh.isolate(1, 1);
        write_slowly(&mut mesh, writer, 0..100);
        mesh.run(S);
        mesh.send_to(members[1], None, false);
        mesh.kill(2);
        mesh.run(5 * S);
        write_slowly(&mut mesh, writer, 100..300);
        let restarts = seed % 3 > 0;
        if restarts {
            mesh.start(2);
            mesh.send_to(members[1], (seed % 3 == 1).then_some(2), false);
            mesh.run(5 * S);
        }
        mesh.isolate(1, 0);
        mesh.run(15 * S);
        let mut all = received(&mesh, &members);
        if restarts {
            // The node has forgotten what it has taken over.
            all.dedup();
        }
        assert_eq!(all, Vec::from_iter(0..300), "seed {seed}");
    }
}

#[test]
fn what_falls_to_a_node_that_stops_behind_a_cut_goes_to_the_other_side() {
    for seed in banyan_testkit::seeds(0..12) {
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(0, false, &[]);
        mesh.isolate(1, 1);
        write_slowly(&mut mesh, writer, 0..60);
        mesh.send_to(members[1], None, true);
        mesh.leave(1);
        mesh.run(seed % 2 * 100 * S);
        mesh.isolate(1, 0);
        mesh.start(1);
        mesh.run(15 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..60), "seed {seed}");
    }
}

#[test]
fn a_node_that_restarts_behind_a_cut_repeats_nothing() {
    for seed in banyan_testkit::seeds(0..12) {
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writers = [0, 1].map(|node| mesh.plug(node, false, &[]));
        mesh.leave(1);
        mesh.run(S);
        mesh.isolate(1, 1);
        mesh.start(1);
        mesh.run(10 * S);
        write_slowly(&mut mesh, writers[0], 0..50);
        write_slowly(&mut mesh, writers[1], 50..100);
        mesh.isolate(1, 0);
        mesh.run(15 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..100), "seed {seed}");
    }
}

#[test]
fn a_node_that_is_off_does_not_pause_a_group_when_another_one_returns() {
    for crashes in [false, true] {
        let mut mesh = Mesh::new(1, 3, Config::default());
        let (member, writer) = (mesh.plug(0, false, &GROUP), mesh.plug(0, false, &[]));
        if crashes {
            mesh.kill(2)
        } else {
            mesh.leave(2)
        }
        mesh.run(60 * S);
        mesh.isolate(1, 1);
        mesh.run(8 * S);
        mesh.isolate(1, 0);
        mesh.run(S);
        write_slowly(&mut mesh, writer, 0..5);
        assert_eq!(received(&mesh, &[member]), Vec::from_iter(0..5), "{crashes}");
    }
}

#[test]
fn a_node_that_wakes_when_another_one_hangs_repeats_nothing() {
    for seed in banyan_testkit::seeds(0..12) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let (first, writer) = (mesh.plug(1, true, &GROUP), mesh.plug(0, false, &[]));
        mesh.hang(1);
        write_slowly(&mut mesh, writer, 0..60);
        let second = mesh.plug(2, true, &GROUP);
        write_slowly(&mut mesh, writer, 60..80);
        mesh.hang(2);
        mesh.wake(1);
        write_slowly(&mut mesh, writer, 80..300);
        mesh.wake(2);
        mesh.run(20 * S);
        assert_eq!(received(&mesh, &[first, second]), Vec::from_iter(0..300), "seed {seed}");
    }
}

#[test]
fn a_crash_costs_members_with_qos_1_no_recent_message_whether_they_are_connected_or_away() {
    for seed in banyan_testkit::seeds(0..12) {
        let mut mesh = Mesh::new(seed, 2, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, true, &[(GROUP[0].0, QoS::Level1)]));
        let writer = mesh.plug(1, false, &[]);
        if seed % 2 == 0 {
            members.iter().for_each(|member| mesh.send_to(*member, None, true));
        }
        write_slowly(&mut mesh, writer, 0..30);
        mesh.kill(0);
        write_slowly(&mut mesh, writer, 30..100);
        mesh.send_to(members[1], Some(1), true);
        mesh.run(10 * S);
        let mut all = received(&mesh, &members);
        all.dedup();
        assert_eq!(all, Vec::from_iter(0..100), "seed {seed}");
        assert!(mesh.nodes[1].warnings.iter().any(|warning| warning.contains("has members on the lost node")));
    }
}

#[test]
fn a_crash_costs_no_message_of_qos_2_that_is_written_after_the_nodes_stream_has_ended() {
    for seed in banyan_testkit::seeds(0..12) {
        let mut mesh = Mesh::new(seed, 3, Config::default());
        let members = [0, 1].map(|node| mesh.plug(node, false, &GROUP));
        let writer = mesh.plug(1 + seed as usize % 2, false, &[]);
        mesh.crash(0);
        mesh.run(100);
        write_slowly(&mut mesh, writer, 0..60);
        mesh.run(5 * S);
        assert_eq!(received(&mesh, &members), Vec::from_iter(0..60), "seed {seed}");
    }
}
