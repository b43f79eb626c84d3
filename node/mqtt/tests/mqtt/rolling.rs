//! Changes that must cost no message, while clients write and read: a rolling update, cuts, and members that move.

use std::collections::BTreeSet;

use banyan_mqtt::Violation;
use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::{
    handover::{DATA, GROUP, roamer},
    mesh::{Mesh, S},
    races::{self, Moment},
    random::usual_seeds,
};

/// A mesh under load. All its devices have lasting sessions.
struct Loaded {
    mesh: Mesh,
    rng: fastrand::Rng,
    readers: Vec<usize>,
    /// The members of one group.
    workers: Vec<usize>,
    was_cut: bool,
    /// Whether the group may get a message of QoS 2 twice, unreported.
    may_repeat: bool,
    /// Whether faults come on top of a partition, so that the group may meet the [`races`].
    has_overlaps: bool,
}

impl Loaded {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
        let nodes = rng.usize(2..=4);
        let mut mesh = Mesh::new(seed, nodes, Config::default());
        let skew = [1, 20_000][rng.usize(..2)];
        mesh.nodes.iter_mut().for_each(|node| node.skew = rng.u64(..skew));
        let qos = if seed.is_multiple_of(4) { QoS::Level1 } else { QoS::Level2 };
        let mut add = |most: usize, filters: &[(&'static str, QoS)]| -> Vec<usize> {
            (0..rng.usize(1..=most)).map(|_| roamer(&mut mesh, rng.usize(..nodes), filters)).collect()
        };
        let readers = add(2, &[DATA[0], ("up/#", QoS::Level1)]);
        let workers = add(4, &[(GROUP[0].0, qos)]);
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
        mesh.moments.push(Moment::of(&mesh));
        Self { mesh, rng, readers, workers, was_cut: false, may_repeat: false, has_overlaps: false }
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

    /// Cuts some nodes off, twice. Meanwhile workers move within their side.
    fn cut(&mut self) {
        self.was_cut = true;
        let Self { mesh, rng, workers, may_repeat, .. } = self;
        let nodes = mesh.nodes.len();
        for _ in 0..2 {
            let apart: Vec<usize> = (0..rng.usize(1..=2)).map(|_| rng.usize(..nodes)).collect();
            for island in [1, 0] {
                apart.iter().for_each(|node| mesh.isolate(*node, island));
                let changed = mesh.now;
                // A member that joins before a cut is noticed may get messages twice.
                mesh.run(if island == 1 { 4500 } else { rng.u64(..6 * S) });
                for _ in 0..rng.usize(..4) {
                    let (worker, to) = (workers[rng.usize(..workers.len())], rng.usize(..nodes));
                    let from = mesh.devices[worker].home.expect("it is on");
                    if mesh.devices[worker].is_connected && mesh.nodes[from].island == mesh.nodes[to].island {
                        // Its node divides the backlog before it has heard from all that are back.
                        *may_repeat |= mesh.now < changed + S / 4;
                        mesh.send_to(worker, Some(to), true);
                    }
                    mesh.run(rng.u64(..3 * S));
                }
                mesh.run(3 * S);
            }
        }
    }

    /// Moves nodes between three islands, so that one cut begins before another has ended. Meanwhile workers join and move, and
    /// in half of the cases nodes restart.
    fn overlap(&mut self) {
        self.was_cut = true;
        self.may_repeat = true;
        self.has_overlaps = true;
        let Self { mesh, rng, workers, .. } = self;
        let restarts = rng.bool();
        let nodes = mesh.nodes.len();
        for _ in 0..3 {
            for _ in 0..rng.usize(1..=2) {
                mesh.isolate(rng.usize(..nodes), rng.usize(..3));
            }
            mesh.run(4500);
            for _ in 0..rng.usize(..3) {
                let (worker, node) = (workers[rng.usize(..workers.len())], rng.usize(..nodes));
                let from = mesh.devices[worker].home.expect("it is on");
                if restarts && rng.bool() {
                    mesh.leave(node);
                    mesh.run(rng.u64(..2 * S));
                    mesh.start(node);
                } else if mesh.devices[worker].is_connected && mesh.nodes[from].island == mesh.nodes[node].island {
                    mesh.send_to(worker, Some(node), true);
                } else {
                    workers.push(mesh.add(true, &mesh.devices[worker].filters.clone()));
                    mesh.send_to(mesh.devices.len() - 1, Some(node), true);
                }
                mesh.run(rng.u64(..3 * S));
            }
            mesh.run(3 * S);
        }
        (0..nodes).for_each(|node| mesh.isolate(node, 0));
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
///
/// After a cut, wills may have been guessed. And a client may lack messages if a node has reported that.
fn check(Loaded { mesh, readers, workers, was_cut, may_repeat, has_overlaps, .. }: &Loaded) -> Result<(), String> {
    if mesh.loaded < 100 {
        return Err(format!("only {} messages were written", mesh.loaded));
    }
    let is_reported = |device: &usize| {
        // A copy lacks what waits for a group.
        let adoption = format!("the session of client \"d{device}\" resumes from its replica");
        let is_copied_member =
            workers.contains(device) && mesh.nodes.iter().any(|node| node.events.contains(&adoption));
        *was_cut
            && mesh.violations(*device).contains(&if is_copied_member { Violation::MaybeLost } else { Violation::Lost })
    };
    for audience in readers.chunks(1).chain([&workers[..]]) {
        let is_named = |violation: &Violation| matches!(violation, Violation::MaybeRepeated | Violation::Forked);
        // A client that cannot reach its session goes on from the copy.
        let is_failover = *was_cut && audience.iter().any(|device| mesh.violations(*device).iter().any(is_named));
        let may_repeat = is_failover || (*may_repeat && audience == workers);
        let mut got = BTreeSet::new();
        for payload in audience.iter().flat_map(|device| mesh.devices[*device].payloads("data/")) {
            let number: u32 = payload.parse().expect("a number");
            let has_qos_2 = number % 2 == 1 && mesh.devices[audience[0]].filters[0].1 == QoS::Level2;
            if !got.insert(number) && has_qos_2 && !may_repeat {
                return Err(format!("devices {audience:?} got {number} twice"));
            }
        }
        let given_up = mesh.devices.iter().flat_map(|device| &device.given_up);
        got.extend(given_up.filter_map(|payload| payload.parse::<u32>().ok()));
        if *has_overlaps && audience == workers {
            got.extend(races::may_be_lost(&mesh.moments, workers).into_iter().flatten());
        }
        if let Some(first) = (0..mesh.loaded).find(|number| !got.contains(number))
            && !audience.iter().any(is_reported)
        {
            return Err(format!("devices {audience:?} lack {first}, and have {} of {}", got.len(), mesh.loaded));
        }
    }
    for (number, device) in mesh.devices.iter().enumerate() {
        if device.was_forgotten || (device.began.len() > 1 && !*was_cut) {
            return Err(format!("device {number} has lost its session"));
        }
        if device.payloads("up/").contains(&"offline") && !was_cut {
            return Err(format!("device {number} has got a will"));
        }
    }
    Ok(())
}

fn assert_lossless(change: fn(&mut Loaded)) {
    let mut failed = Vec::new();
    // Each seed simulates minutes of load. The long CI run has thousands.
    for seed in banyan_testkit::seeds(usual_seeds(40).filter(|seed| seed.is_multiple_of(2))) {
        let mut loaded = Loaded::new(seed);
        change(&mut loaded);
        loaded.mesh.run(3 * S);
        loaded.mesh.load.clear();
        for worker in &loaded.workers {
            loaded.mesh.devices[*worker].pace = 1;
        }
        loaded.mesh.run(100 * S);
        if let Err(why) = check(&loaded) {
            failed.push(format!("BANYAN_SEEDS={seed}: {why}"));
        }
    }
    assert!(failed.is_empty(), "{} seeds fail:\n{}", failed.len(), failed.join("\n"));
}

#[test]
fn a_rolling_update_under_load_loses_nothing_and_sends_no_will() {
    assert_lossless(Loaded::update);
}

#[test]
fn cuts_cost_a_group_nothing_unless_a_loss_is_reported() {
    assert_lossless(Loaded::cut);
}

#[test]
fn overlapping_cuts_and_restarts_cost_a_group_nothing_unless_a_loss_is_reported() {
    assert_lossless(Loaded::overlap);
}

#[test]
fn members_of_a_group_that_move_at_random_get_each_message_once() {
    assert_lossless(Loaded::move_workers);
}
