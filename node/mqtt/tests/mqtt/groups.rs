//! Shared subscriptions with members on several nodes.

use banyan_topics::Config;
use mqtt_proto::QoS;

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
