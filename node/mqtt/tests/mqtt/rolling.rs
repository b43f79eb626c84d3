//! Changes that must cost no message, while clients write and read: a rolling update, and members of a group that move.

use std::collections::BTreeSet;

use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::{
    handover::{DATA, GROUP, roamer},
    mesh::{Mesh, S},
    random::seeds,
};

/// A mesh under load. All its devices have lasting sessions.
struct Loaded {
    mesh: Mesh,
    rng: fastrand::Rng,
    readers: Vec<usize>,
    /// The members of one group.
    workers: Vec<usize>,
}

impl Loaded {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
        let nodes = rng.usize(2..=4);
        let mut mesh = Mesh::new(seed, nodes, Config::default());
        let skew = [1, 20_000][rng.usize(..2)];
        mesh.nodes.iter_mut().for_each(|node| node.skew = rng.u64(..skew));
        let mut add = |most: usize, filters: &[(&'static str, QoS)]| -> Vec<usize> {
            (0..rng.usize(1..=most)).map(|_| roamer(&mut mesh, rng.usize(..nodes), filters)).collect()
        };
        let readers = add(2, &[DATA[0], ("up/#", QoS::Level1)]);
        let workers = add(4, &GROUP);
        let writers = add(2, &[]);
        // Slow workers leave a backlog.
        if rng.bool() {
            for worker in &workers {
                mesh.devices[*worker].pace = [40, 100, 200][rng.usize(..3)];
                mesh.devices[*worker].hello.properties.receive_max = Some(2);
            }
        }
        mesh.run(2 * S);
        mesh.load = writers;
        Self { mesh, rng, readers, workers }
    }

    /// Restarts the nodes one after the other. Now and then a worker moves just before.
    fn update(&mut self) {
        let Self { mesh, rng, workers, .. } = self;
        let mut order: Vec<usize> = (0..mesh.nodes.len()).collect();
        rng.shuffle(&mut order);
        for node in order {
            mesh.run(rng.u64(2 * S..5 * S));
            let worker = workers[rng.usize(..workers.len())];
            if rng.bool() && mesh.devices[worker].is_connected {
                mesh.send_to(worker, Some(rng.usize(..mesh.nodes.len())), true);
                mesh.run(rng.u64(..S));
            }
            mesh.leave(node);
            // A service manager starts the node again at once, and a reboot takes longer.
            let longest = if rng.bool() { S / 4 } else { 5 * S };
            mesh.run(rng.u64(..longest));
            mesh.start(node);
        }
    }

    /// Sends workers to other nodes, often several at the same moment, while streams break.
    fn move_workers(&mut self) {
        let Self { mesh, rng, workers, .. } = self;
        // A stream that breaks more often is reopened so late that it counts as a cut.
        let breaks = [(); 4].map(|()| rng.usize(..30));
        for step in 0..30 {
            let worker = workers[rng.usize(..workers.len())];
            if mesh.devices[worker].is_connected {
                mesh.send_to(worker, Some(rng.usize(..mesh.nodes.len())), rng.bool());
            }
            if breaks.contains(&step) {
                mesh.break_a_stream();
            }
            let longest = [1, 100, 400, 2 * S][rng.usize(..4)];
            mesh.run(rng.u64(..longest));
        }
    }
}

/// Each reader and the group have got every message, and none of QoS 2 twice. No session has ended, and no will was sent.
fn check(Loaded { mesh, readers, workers, .. }: &Loaded) -> Result<(), String> {
    if mesh.loaded < 100 {
        return Err(format!("only {} messages were written", mesh.loaded));
    }
    for audience in readers.chunks(1).chain([&workers[..]]) {
        let mut got = BTreeSet::new();
        for payload in audience.iter().flat_map(|device| mesh.devices[*device].payloads("data/")) {
            let number: u32 = payload.parse().expect("a number");
            let has_qos_2 = number % 2 == 1;
            if !got.insert(number) && has_qos_2 {
                return Err(format!("devices {audience:?} got {number} twice"));
            }
        }
        if let Some(first) = (0..mesh.loaded).find(|number| !got.contains(number)) {
            return Err(format!("devices {audience:?} lack {first}, and have {} of {}", got.len(), mesh.loaded));
        }
    }
    for (number, device) in mesh.devices.iter().enumerate() {
        if device.resumed[1..].contains(&false) {
            return Err(format!("device {number} has lost its session"));
        }
        if device.payloads("up/").contains(&"offline") {
            return Err(format!("device {number} has got a will"));
        }
    }
    Ok(())
}

fn assert_lossless(change: fn(&mut Loaded)) {
    let mut failed = Vec::new();
    for seed in seeds().into_iter().step_by(2) {
        let mut loaded = Loaded::new(seed);
        change(&mut loaded);
        loaded.mesh.run(3 * S);
        loaded.mesh.load.clear();
        for worker in &loaded.workers {
            loaded.mesh.devices[*worker].pace = 1;
        }
        loaded.mesh.run(60 * S);
        if let Err(why) = check(&loaded) {
            failed.push(format!("BANYAN_SEEDS={seed}..{}: {why}", seed + 1));
        }
    }
    assert!(failed.is_empty(), "{} seeds fail:\n{}", failed.len(), failed.join("\n"));
}

#[test]
fn a_rolling_update_under_load_loses_nothing_and_sends_no_will() {
    assert_lossless(Loaded::update);
}

#[test]
fn members_of_a_group_that_move_at_random_get_each_message_once() {
    assert_lossless(Loaded::move_workers);
}
