//! Devices that move at random among nodes that crash, restart and are cut off.
//!
//! `BANYAN_SEEDS=0..10000 cargo test -p banyan-mqtt --test mqtt random::` runs other seeds than the first 150. With
//! `BANYAN_TRACE=1` a run tells its story.

use std::collections::{BTreeMap, BTreeSet};

use banyan_mqtt::Violation;
use banyan_testkit::Seeds;
use banyan_topics::Config;
use mqtt_proto::QoS;

use crate::{
    device::{Device, KEEP_ALIVE},
    mesh::{Mesh, Node, S, TRANSIT, Time},
};

/// Seeds that have shown faults.
const KNOWN: &[u64] = &[
    294,
    344,
    461,
    493,
    1114,
    1153,
    1195,
    1276,
    1456,
    1478,
    1723,
    2137,
    2170,
    2189,
    2265,
    2490,
    9049,
    11342,
    20890,
    24142,
    1_001_326,
    7_005_841,
    7_006_091,
    175_015_102,
    184_606_504,
    312_598_103,
    415_293_247,
    415_296_325,
    423_478_162,
    452_396_998,
    504_162_882,
    522_191_206,
    522_192_898,
    522_194_576,
    522_196_695,
    537_549_447,
    537_550_036,
    537_550_686,
    537_551_157,
    537_551_329,
    537_552_111,
    537_552_547,
    537_554_688,
    537_554_755,
    551_000_455,
    753_245_538,
    753_249_232,
    753_249_732,
    774_117_049,
    774_121_587,
    806_890_890,
    806_890_920,
    806_892_604,
    806_893_130,
    806_894_658,
    806_895_702,
    806_895_861,
    806_897_824,
    841_144_269,
    851_929_266,
    851_930_040,
    851_932_317,
    870_762_708,
    870_763_068,
    870_763_107,
    870_764_378,
    870_764_405,
    870_766_201,
    870_766_297,
    870_766_750,
    870_766_983,
    870_770_036,
    888_876_263,
    895_872_862,
    935_675_837,
    948_409_857,
    985_204_586,
    985_204_788,
];

/// The seeds below `end`, and all that have once failed.
pub(crate) fn usual_seeds(end: u64) -> impl Iterator<Item = u64> + Send {
    (0..end).chain(KNOWN.iter().copied())
}

/// The seeds of a test that usually runs only every `step`th one. `BANYAN_SEEDS` is never thinned out.
pub(crate) fn seeds(step: usize) -> Seeds {
    banyan_testkit::seeds(usual_seeds(150).step_by(step))
}

/// A mesh after random activity, with all partitions healed.
struct Stirred {
    mesh: Mesh,
    /// The messages of QoS 2 that were published, and when.
    written: BTreeMap<String, Time>,
}

fn stir(seed: u64, has_faults: bool) -> Stirred {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
    let (nodes, devices) = (rng.usize(2..=4), rng.usize(2..=6));
    let (mut mesh, mut written) = (Mesh::new(seed, nodes, Config::default()), BTreeMap::new());
    // Some machines have no battery for their clock.
    let skew = [1, 20_000, 3_600_000_000][rng.usize(..3)];
    mesh.nodes.iter_mut().for_each(|node| node.skew = rng.u64(..skew));
    mesh.trace(format_args!("the clocks differ by up to {skew} µs"));
    for _ in 0..devices {
        mesh.plug(rng.usize(..nodes), !has_faults || rng.bool(), &[("data/#", QoS::Level2), ("up/#", QoS::Level1)]);
    }
    let faults = if has_faults { rng.u8(4..30) } else { 0 };
    for step in 0..rng.usize(20..90) {
        let (node, device) = (rng.usize(..nodes), rng.usize(..devices));
        let is_settled = has_faults || mesh.devices[device].is_connected || mesh.devices[device].home.is_none();
        match rng.u8(..100) {
            kind if kind < faults => fault(&mut mesh, node, &mut rng),
            30..38 if mesh.nodes[node].running.is_none() => mesh.start(node),
            38..42 => mesh.isolate(node, 0),
            42..58 if is_settled => mesh.send_to(device, Some(node), rng.bool()),
            58..62 if is_settled => mesh.send_to(device, None, rng.bool()),
            62..66 => _ = mesh.publish(device, &format!("up/{device}"), "online", 1, true),
            66..74 => _ = mesh.publish(device, &format!("state/{}", step % 3), &"x".repeat(step % 5), 1, true),
            _ => {
                for payload in (0..rng.u8(1..4)).map(|burst| format!("{device}:{step}.{burst}")) {
                    written.extend(mesh.publish(device, "data/a", &payload, 2, false).then_some((payload, mesh.now)));
                }
            }
        }
        let longest = [40, 40, 400, 400, 3 * S, 10 * S][rng.usize(..6)];
        mesh.run(rng.u64(1..longest));
    }
    for node in 0..nodes {
        mesh.isolate(node, 0);
        if mesh.nodes[node].running.is_none() && (node == 0 || rng.bool()) {
            mesh.start(node);
        }
    }
    for device in 0..devices {
        if mesh.devices[device].home.map_or(!has_faults, |home| !mesh.serves(home)) {
            mesh.send_to(device, Some(0), true);
        }
    }
    // Copies with a hole are taken after 30 s.
    mesh.run(30 * S + KEEP_ALIVE);
    Stirred { mesh, written }
}

fn fault(mesh: &mut Mesh, node: usize, rng: &mut fastrand::Rng) {
    match rng.u8(..6) {
        0..2 => mesh.isolate(node, rng.usize(1..3)),
        _ if mesh.nodes[node].running.is_none() => mesh.start(node),
        kind => {
            if kind < 4 {
                mesh.leave(node)
            } else {
                mesh.kill(node)
            }
            if kind % 2 == 0 {
                mesh.start(node);
            }
        }
    }
}

/// Whether `device` has its last message on `topic` from a node that has failed, and its session has gone on from a copy. The
/// others cannot know that the message needs a correction while that node is off, or if it had not learnt of a later value,
/// or has failed before it could correct it. Nor can they tell the age of the copy if the clocks are minutes apart.
fn is_left_by_failed_node(mesh: &Mesh, device: &Device, topic: &str) -> bool {
    let Some(last) = device.got.iter().rposition(|(of, ..)| of == topic) else { return false };
    let (_, Some((node, epoch)), arrived) = device.arrivals[last] else { return false };
    let values = mesh.nodes[node].final_values.get(&epoch);
    let was_correction_due = mesh.nodes[node].ended.get(&epoch).is_some_and(|ended| *ended <= arrived + S / 4);
    let is_unknown = !mesh.serves(node) || is_skewed(mesh, &mesh.nodes[node]) || was_correction_due;
    values.is_some_and(|values| is_unknown || values.get(topic) == Some(&device.got[last].1))
        && mesh.nodes.iter().any(|node| has_adopted(node, device))
}

/// Whether `device` has met the last two of these races without a failure of its node: it has left before a correction on `topic`
/// was due, or a restarted node with a skewed clock has gone on from its copy.
fn has_resumed_uncorrected(mesh: &Mesh, device: &Device, topic: &str) -> bool {
    let Some(last) = device.got.iter().rposition(|(of, ..)| of == topic) else { return false };
    let (.., arrived) = device.arrivals[last];
    let was_correction_due = device.moved.iter().any(|moved| (arrived..=arrived + S / 4).contains(moved));
    let mut adopters = mesh.nodes.iter().filter(|node| has_adopted(node, device));
    adopters.any(|node| was_correction_due || (node.epoch > 1 && is_skewed(mesh, node)))
}

/// Whether the session of `device` has ever gone on from a copy on `node`.
fn has_adopted(node: &Node, device: &Device) -> bool {
    node.events.contains(&format!("the session of client {:?} resumes from its replica", device.hello.client_id))
}

/// Whether the clock of `node` is minutes away from that of another.
fn is_skewed(mesh: &Mesh, node: &Node) -> bool {
    mesh.nodes.iter().any(|other| other.skew.abs_diff(node.skew) > 120_000_000)
}

/// Whether only nodes that are off know the will of `device`. A running node has its last message on `topic`, but failed before
/// it got the record of that connection.
fn is_will_unknown(mesh: &Mesh, device: &Device, topic: &str) -> bool {
    let Some(own) = &mesh.nodes[0].running else { return false };
    let value = |topic: &str| own.topics.value(&topic.parse().expect("a topic"));
    let record = format!("$banyan/clients/{}", &blake3::hash(device.hello.client_id.as_bytes()).to_hex()[..32]);
    let (Some(birth), Some(record)) = (value(topic), value(&record)) else { return false };
    let server = usize::from(birth.id().writer.key_bytes()[0] - 1);
    let running = mesh.nodes.iter().filter(|node| node.running.is_some());
    let has_failed_since =
        running.flat_map(|node| node.ended.values()).any(|ended| Some(ended) > device.greeted.last());
    !mesh.serves(server)
        && has_failed_since
        && record.id().writer != birth.id().writer
        && record.unix_us() < birth.unix_us()
}

/// Checks the mesh as it is, and again when the nodes that have stayed off are back.
fn check_until_whole(stirred: &mut Stirred) -> Result<(), String> {
    check(stirred)?;
    let mesh = &mut stirred.mesh;
    let absent: Vec<usize> = (0..mesh.nodes.len()).filter(|node| !mesh.serves(*node)).collect();
    if absent.is_empty() {
        return Ok(());
    }
    for node in absent {
        mesh.start(node);
    }
    mesh.run(30 * S + KEEP_ALIVE);
    check(stirred).map_err(|why| format!("with all nodes back, {why}"))
}

fn check(Stirred { mesh, written }: &Stirred) -> Result<(), String> {
    let values = mesh.values(0);
    if let Some(node) = (1..mesh.nodes.len()).find(|node| mesh.serves(*node) && mesh.values(*node) != values) {
        return Err(format!("node 0 has {values:?}, and node {node} {:?}", mesh.values(node)));
    }
    for (number, device) in mesh.devices.iter().enumerate() {
        let (topic, truth) = (format!("up/{number}"), if device.home.is_some() { "online" } else { "offline" });
        if device.home.is_none() && is_will_unknown(mesh, device, &topic) {
            continue;
        }
        if device.is_connected != device.home.is_some() || values.get(&topic).is_none_or(|value| value != truth) {
            return Err(format!(
                "device {number} is {truth} ({}), and its value is {:?}",
                device.is_connected,
                values.get(&topic)
            ));
        }
        let sees_wrong = |other: &&Device| {
            other.is_connected
                && other.payloads(&topic).last() != Some(&truth)
                && !is_left_by_failed_node(mesh, other, &topic)
                && !has_resumed_uncorrected(mesh, other, &topic)
        };
        if let Some(other) = mesh.devices.iter().find(sees_wrong) {
            return Err(format!(
                "device {number} is {truth}, and {} has seen {:?}",
                other.hello.client_id,
                other.payloads(&topic)
            ));
        }
        if device.was_forgotten {
            return Err(format!("device {number} has lost a session of which its node had a copy"));
        }
        // A node that is off may be the only one that knows of a connection.
        if (0..mesh.nodes.len()).all(|node| mesh.serves(node)) {
            check_repeats(mesh, written, number)?;
        }
    }
    Ok(())
}

/// A message of QoS 2 comes twice only across a reconnection, and then a node names the client that has reconnected.
fn check_repeats(mesh: &Mesh, written: &BTreeMap<String, Time>, number: usize) -> Result<(), String> {
    let device = &mesh.devices[number];
    let is_named = mesh
        .violations(number)
        .iter()
        .any(|violation| matches!(violation, Violation::MaybeRepeated | Violation::Forked));
    let mut seen = BTreeMap::new();
    for ((topic, payload, _), &(connection, link, _)) in device.got.iter().zip(&device.arrivals) {
        let first = seen.insert(payload, (connection, link)).filter(|_| topic.starts_with("data/"));
        let Some((first, first_link)) = first else { continue };
        // The node has failed before the news of the connection could reach another.
        let ended = first_link.and_then(|(node, epoch)| mesh.nodes[node].ended.get(&epoch));
        let is_unwitnessed = ended.is_some_and(|ended| *ended <= device.greeted[first - 1] + TRANSIT);
        let is_republished = mesh.devices.iter().enumerate().any(|(number, writer)| {
            writer.resent.contains(payload) && mesh.violations(number).contains(&Violation::MaybeRepublished)
        });
        // A new subscription reaches back by the time in transit, so that it misses nothing. A copy has made two hops.
        let is_at_start =
            device.began.iter().any(|began| began.checked_sub(written[payload]).is_some_and(|age| age <= 2 * TRANSIT));
        if !(is_republished || (first < connection && (is_named || is_unwitnessed)) || is_at_start) {
            return Err(format!("device {number} got {payload} twice"));
        }
    }
    Ok(())
}

#[test]
fn availability_is_true_nodes_agree_on_values_and_no_message_of_qos_2_comes_twice_unreported() {
    let (mut failed, mut totals) = (Vec::new(), [0; 5]);
    for seed in seeds(1) {
        let mut stirred = stir(seed, true);
        failed.extend(check_until_whole(&mut stirred).err().map(|why| format!("BANYAN_SEEDS={seed}: {why}")));
        for (number, device) in stirred.mesh.devices.iter().enumerate() {
            let resumed = device.resumed.iter().filter(|is_resumed| **is_resumed).count();
            let got = device.payloads("data/");
            let repeats = got.len() - BTreeSet::from_iter(&got).len();
            let counts =
                [1, stirred.mesh.violations(number).contains(&Violation::Forked).into(), resumed, got.len(), repeats];
            totals = std::array::from_fn(|at| totals[at] + counts[at]);
        }
    }
    println!("devices, those served by two nodes, resumptions, deliveries of QoS 2, repeats: {totals:?}");
    assert!(failed.is_empty(), "{} seeds fail:\n{}", failed.len(), failed[..failed.len().min(50)].join("\n"));
}

#[test]
fn devices_that_move_among_healthy_nodes_keep_their_sessions_and_get_every_message_once() {
    for seed in seeds(3) {
        let stirred = stir(seed, false);
        let replay = format!("BANYAN_SEEDS={seed}");
        assert_eq!(check(&stirred), Ok(()), "{replay}");
        let written: BTreeSet<&str> = stirred.written.keys().map(String::as_str).collect();
        for (number, device) in stirred.mesh.devices.iter().enumerate() {
            assert_eq!(stirred.mesh.violations(number), [], "{replay}");
            assert!(device.resumed[1..].iter().all(|is_resumed| *is_resumed), "{replay}");
            assert_eq!(BTreeSet::from_iter(device.payloads("data/")), written, "{replay}");
        }
    }
}
