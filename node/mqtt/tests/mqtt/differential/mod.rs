//! The clients of two or three nodes see what those of one real mosquitto see. Each seed draws clients, rights, reloads, wills,
//! sessions, moves, orderly restarts, and kills of one node or all. `BANYAN_SEEDS=0..1000` runs other seeds than the first 8.
//!
//! The differences that `docs/reference/mqtt.md` states are kept out:
//!
//! - Messages of different nodes have no common order, so what a client gets in one step is sorted.
//! - A client's filters do not overlap, for which mosquitto sends copies.
//! - The ACL has no `pattern deny`, and nobody loses the right to write a topic on which it has retained.
//! - No connection with a will is taken over: another node would not send that will.
//! - No connection is killed whose will would be guessed otherwise than mosquitto sends it: one with a topic that another has too,
//!   a retained one, which yields to later values, or one of a client with No Local.
//! - While a node is off, no other stops.
//! - After a kill, a returning client may also get the current retained message of a topic.

mod brokers;

use banyan_testkit::{seeds, skip};
use mqtt_proto::{
    Pid, QoS, QosPid,
    v5::{self, Packet},
};

use self::brokers::{Broker, Mosquitto, Nodes};
use crate::kit::{connect, publish};

/// Seeds that have shown faults.
const KNOWN: [u64; 18] = [
    20,
    21,
    76,
    90,
    92,
    181,
    219,
    283,
    712,
    769,
    853,
    908,
    1045,
    1358,
    415_286_889,
    774_113_219,
    806_890_632,
    806_891_253,
];
/// A wildcard in an id costs the rights of all patterns.
const CLIENT_IDS: [&str; 5] = ["c0", "c1", "c2", "c+3", "c/4"];
const CLIENTS: usize = CLIENT_IDS.len();
/// The client that subscribes with No Local.
const NO_LOCAL: usize = 1;
const USERS: [&str; 3] = ["ann", "bob", "cy"];
const LEVELS: [QoS; 3] = [QoS::Level0, QoS::Level1, QoS::Level2];
/// Topics that all may write, and that may be retained; then those whose rights are drawn.
const OPEN_TOPICS: [&str; 4] = ["home/a", "home/b/c", "up/a", "up/b"];
const GUARDED_TOPICS: [&str; 3] = ["cmd/a", "cmd/b", "own/ann/x"];
/// A client has one of these sets.
const FILTERS: [&[&str]; 3] = [&["#"], &["home/#", "up/+", "cmd/a", "own/+/x"], &["+/a", "+/b/#", "own/#"]];

#[derive(Debug, Clone)]
enum Step {
    /// A client connects to a node. If it is connected, its old connection is taken over.
    Connect(usize, usize, Box<v5::Connect>),
    Send(usize, Box<Packet>),
    /// A connection breaks.
    Break(usize),
    Reload(String),
    /// A node is restarted in good order. To mosquitto that is the break of these clients' connections.
    Restart(usize, Vec<usize>),
    /// Nodes lose their power, and one may stay off. To mosquitto that too is the break of these clients' connections: the
    /// nodes must keep all that it would have saved just before.
    Kill(Vec<usize>, Vec<usize>, Option<usize>),
    SwitchOn(usize),
}

fn draw_acl(rng: &mut fastrand::Rng) -> String {
    let mut acl = String::from("pattern write home/#\npattern own/%u/#\n");
    for user in USERS {
        acl += &format!("user {user}\ntopic write up/#\n");
        if rng.u8(..4) == 0 {
            acl += &format!("topic deny {}\n", GUARDED_TOPICS[rng.usize(..2)]);
        }
        for _ in 0..rng.u8(1..5) {
            let grant = ["read", "read", "readwrite", "write"][rng.usize(..4)];
            acl += &format!("topic {grant} {}\n", ["#", "#", "home/#", "up/+", "cmd/#", "+/a"][rng.usize(..6)]);
        }
    }
    acl
}

fn draw_message(rng: &mut fastrand::Rng, number: usize) -> v5::Publish {
    let retain = rng.u8(..3) == 0;
    let topic = if retain || rng.bool() { OPEN_TOPICS[rng.usize(..4)] } else { GUARDED_TOPICS[rng.usize(..3)] };
    let payload = if rng.u8(..10) == 0 { String::new() } else { number.to_string() };
    v5::Publish { retain, ..publish(topic, &payload, rng.u8(..3), number as u16 + 1) }
}

fn draw_connect(rng: &mut fastrand::Rng, client: usize, number: usize, lasts: bool) -> v5::Connect {
    let mut hello = connect(CLIENT_IDS[client], if lasts { 100_000 } else { 0 });
    hello.clean_start |= rng.u8(..8) == 0;
    hello.username = Some(USERS[client % USERS.len()].into());
    if rng.bool() {
        let will = draw_message(rng, number);
        let plain = v5::LastWill::new(will.qos_pid.qos(), will.topic_name, format!("will {number}").into());
        // At a restart several wills come at once, and mosquitto's order decides which is retained.
        let retain =
            will.retain && *plain.topic_name == *OPEN_TOPICS[client % OPEN_TOPICS.len()] && client < OPEN_TOPICS.len();
        hello.last_will = Some(v5::LastWill { retain, ..plain });
    }
    hello
}

fn draw_subscribe(rng: &mut fastrand::Rng, client: usize) -> Packet {
    let filters = FILTERS[client % FILTERS.len()];
    let filter = filters[rng.usize(..filters.len())].try_into().expect("a filter");
    if rng.u8(..6) == 0 {
        return v5::Unsubscribe::new(Pid::default(), vec![filter]).into();
    }
    let options = v5::SubscriptionOptions {
        no_local: client == NO_LOCAL,
        retain_as_published: client == 2,
        ..v5::SubscriptionOptions::new(LEVELS[rng.usize(..3)])
    };
    v5::Subscribe::new(Pid::default(), vec![(filter, options)]).into()
}

fn draw_steps(rng: &mut fastrand::Rng, nodes: usize) -> Vec<Step> {
    let lasts: [bool; CLIENTS] = std::array::from_fn(|_| rng.u8(..3) > 0);
    let mut homes = [None; CLIENTS];
    let mut wills: [Option<v5::LastWill>; CLIENTS] = Default::default();
    let mut off = None;
    let mut steps = Vec::new();
    for number in 0..60 {
        let (client, node, kind) = (rng.usize(..CLIENTS), rng.usize(..nodes), rng.u8(..105));
        let node = if off == Some(node) { (node + 1) % nodes } else { node };
        let step = match kind {
            0..4 => Step::Reload(draw_acl(rng)),
            4..9 | 100.. if off.is_some() => Step::SwitchOn(off.take().expect("one is off")),
            100.. => {
                let killed: Vec<usize> = if rng.bool() { vec![node] } else { (0..nodes).collect() };
                off = rng.bool().then_some(node);
                let mut there = Vec::new();
                for client in (0..CLIENTS).filter(|client| homes[*client].is_some_and(|home| killed.contains(&home))) {
                    let differs = wills[client].as_ref().is_some_and(|will| {
                        let alike = wills.iter().flatten().filter(|other| other.topic_name == will.topic_name);
                        will.retain || client == NO_LOCAL || alike.count() > 1
                    });
                    if differs {
                        steps.push(Step::Break(client));
                    } else {
                        there.push(client);
                    }
                }
                for home in &mut homes {
                    home.take_if(|home| killed.contains(home));
                }
                Step::Kill(killed, there, off)
            }
            4..9 => {
                let there: Vec<usize> = (0..CLIENTS).filter(|client| homes[*client] == Some(node)).collect();
                for client in &there {
                    homes[*client] = None;
                }
                Step::Restart(node, there)
            }
            _ if homes[client].is_none() || kind < 14 => {
                let hello = draw_connect(rng, client, number, lasts[client]);
                if homes[client].replace(node).is_some() && wills[client].is_some() {
                    steps.push(Step::Break(client));
                }
                wills[client] = hello.last_will.clone();
                Step::Connect(client, node, Box::new(hello))
            }
            14..20 => {
                homes[client] = None;
                Step::Break(client)
            }
            20..25 => {
                homes[client] = None;
                Step::Send(client, Box::new(v5::Disconnect::new_normal().into()))
            }
            25..55 => Step::Send(client, Box::new(draw_subscribe(rng, client))),
            _ => Step::Send(client, Box::new(draw_message(rng, number).into())),
        };
        steps.push(step);
    }
    steps
}

/// What a client notes of a packet, and its answer.
fn react(packet: &Packet) -> (Option<String>, Option<Packet>) {
    match packet {
        Packet::Connack(ack) => (Some(format!("CONNACK {:?} {}", ack.reason_code, ack.session_present)), None),
        Packet::Disconnect(end) => (Some(format!("DISCONNECT {:?}", end.reason_code)), None),
        Packet::Suback(ack) => (Some(format!("SUBACK {:?}", ack.topics)), None),
        Packet::Unsuback(ack) => (Some(format!("UNSUBACK {:?}", ack.topics)), None),
        Packet::Publish(message) => {
            let answer = match message.qos_pid {
                QosPid::Level0 => None,
                QosPid::Level1(pid) => Some(v5::Puback::new_success(pid).into()),
                QosPid::Level2(pid) => Some(v5::Pubrec::new_success(pid).into()),
            };
            let v5::Publish { topic_name, payload, qos_pid, retain, .. } = message;
            (Some(format!("PUBLISH {topic_name} {payload:?} {:?} retain: {retain}", qos_pid.qos())), answer)
        }
        // "No matching subscribers" is optional, and a success too.
        Packet::Puback(ack) => (Some(format!("accepted: {}", (ack.reason_code as u8) < 0x80)), None),
        Packet::Pubrec(ack) if (ack.reason_code as u8) < 0x80 => {
            (Some("accepted: true".into()), Some(v5::Pubrel::new_success(ack.pid).into()))
        }
        Packet::Pubrec(_) => (Some("accepted: false".into()), None),
        Packet::Pubrel(release) => (None, Some(v5::Pubcomp::new_success(release.pid).into())),
        _ => (None, None),
    }
}

/// Takes a step, and returns what each client has seen until all is quiet.
fn take(broker: &mut impl Broker, step: &Step) -> Vec<(usize, String)> {
    match step {
        Step::Connect(client, node, hello) => {
            broker.open(*client, *node);
            broker.send(*client, &(**hello).clone().into());
        }
        Step::Send(client, packet) => {
            broker.send(*client, packet);
            if matches!(**packet, Packet::Disconnect(_)) {
                broker.close(*client);
            }
        }
        Step::Break(client) => broker.close(*client),
        Step::Reload(acl) => broker.reload(acl),
        Step::Restart(node, clients) => broker.restart(*node, clients),
        Step::Kill(nodes, clients, off) => broker.kill(nodes, clients, *off),
        Step::SwitchOn(node) => broker.switch_on(*node),
    }
    let mut seen = Vec::new();
    loop {
        let packets = broker.receive();
        if packets.is_empty() {
            seen.sort();
            return seen;
        }
        for (client, packet) in packets {
            let (note, answer) = react(&packet);
            seen.extend(note.map(|note| (client, note)));
            if let Some(answer) = answer {
                broker.send(client, &answer);
            }
        }
    }
}

/// Returns the number of messages that the clients have got. Both sides must deliver the same, no fewer and no more.
fn compare(seed: u64) -> Result<usize, String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let (count, acl) = (rng.usize(2..=3), draw_acl(&mut rng));
    let (mut nodes, mut mosquitto) = (Nodes::start(seed, count, &acl), Mosquitto::start(seed, &acl));
    let (mut messages, mut was_killed) = (0, false);
    for step in draw_steps(&mut rng, count) {
        let (mut here, there) = (take(&mut nodes, &step), take(&mut mosquitto, &step));
        was_killed |= matches!(step, Step::Kill(..));
        if let (true, Step::Connect(returning, node, _)) = (was_killed, &step) {
            let values = nodes.mesh.values(*node);
            let is_current =
                |note: &str| values.iter().any(|(topic, it)| note.starts_with(&format!("PUBLISH {topic} b{it:?} ")));
            here.retain(|seen| there.contains(seen) || seen.0 != *returning || !is_current(&seen.1));
        }
        nodes.mesh.trace(format_args!("STEP {step:?}\n{there:?}"));
        if here != there {
            return Err(format!("BANYAN_SEEDS={seed}: after {step:?}\n  nodes:     {here:?}\n  mosquitto: {there:?}"));
        }
        messages += here.iter().filter(|(_, note)| note.starts_with("PUBLISH")).count();
    }
    Ok(messages)
}

#[test]
fn the_clients_of_several_nodes_see_what_those_of_one_mosquitto_see() {
    if !Mosquitto::is_installed() {
        return skip("mosquitto");
    }
    let (mut messages, mut failed) = (0, Vec::new());
    for seed in seeds((0..8).chain(KNOWN)) {
        match compare(seed) {
            Ok(agreed) => messages += agreed,
            Err(difference) => failed.push(difference),
        }
    }
    println!("{messages} messages");
    assert!(failed.is_empty(), "{} seeds differ:\n{}", failed.len(), failed[..failed.len().min(20)].join("\n"));
    assert!(messages > 0);
}
