//! A publisher, a relay or a subscriber is killed at a random moment. `banyan subscribe` must exit with 0 only if it
//! has written the whole track.

use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    process::{Child, Stdio},
    thread,
    time::{Duration, Instant},
};

use banyan_testkit::{Process, banyan, seeds, signal, until};

/// Bytes written to a publisher at a time.
const PIECE_BYTES: usize = 64 * 1024;
/// The nodes that follow the track. The last one is checked; the other is its parent if it joined first.
const NODES: [&str; 3] = ["origin", "relay", "sink"];

/// The process to kill, and the signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Nobody,
    /// `banyan publish`, by this signal.
    Publisher(&'static str),
    /// The node of this number, by this signal.
    Node(usize, &'static str),
}

const VICTIMS: [Victim; 9] = [
    Victim::Nobody,
    Victim::Publisher("KILL"),
    Victim::Publisher("INT"),
    Victim::Publisher("TERM"),
    Victim::Node(0, "KILL"),
    Victim::Node(0, "TERM"),
    Victim::Node(1, "KILL"),
    Victim::Node(1, "TERM"),
    Victim::Node(2, "KILL"),
];

fn start(folder: &Path, at: usize, others: &[Option<Process>]) -> Process {
    let known = others.iter().flatten().map(Process::address).next();
    let mut words = vec!["--capacity", "1", "--root-slots", "1"];
    words.extend(known.iter().flat_map(|address| ["--bootstrap", address]));
    Process::start(folder, NODES[at], &words)
}

fn subscribe(node: &Process, track: &str, from: &str, output: Stdio) -> Child {
    let mut command = banyan(&["subscribe", track, "--from", from, "--timeout", "3"]);
    let child = command.arg("--socket").arg(&node.socket).stdout(output).stderr(Stdio::null()).spawn();
    let follows = || {
        let tracks = node.json(&["tracks"]).unwrap_or_default();
        let tracks = tracks["tracks"].as_array().cloned().unwrap_or_default();
        tracks.iter().any(|found| found["track"] == track && found["here"]["subscribers"] == 1)
    };
    until("it follows", follows);
    child.expect("it runs")
}

/// Publishes `content` piece by piece, spread over about `time`.
fn publish(node: &Process, track: &str, mode: &str, content: &[u8], time: Duration) -> Child {
    let mut command = banyan(&["publish", track, "--mode", mode]);
    command.arg("--socket").arg(&node.socket).stdin(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().expect("it runs");
    let (mut input, content) = (child.stdin.take().expect("it is piped"), content.to_vec());
    thread::spawn(move || {
        let pause = time / u32::try_from(content.len().div_ceil(PIECE_BYTES)).expect("a few").max(1);
        for piece in content.chunks(PIECE_BYTES) {
            if input.write_all(piece).is_err() {
                return;
            }
            thread::park_timeout(pause);
        }
    });
    child
}

#[test]
fn zero_means_that_nothing_is_missing_whoever_goes() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut nodes: [Option<Process>; 3] = [None, None, None];
    let (mut complete, mut told) = (0, 0);
    for seed in seeds(0..VICTIMS.len() as u64) {
        for at in 0..nodes.len() {
            if nodes[at].is_none() {
                nodes[at] = Some(start(folder.path(), at, &nodes));
            }
        }
        let [origin, relay, sink] = nodes.each_ref().map(|node| node.as_ref().expect("it was started"));
        let knows = |node: &Process| node.json(&["status"]).is_some_and(|status| status["peers"] == 2);
        until("everyone knows everyone", || [origin, relay, sink].into_iter().all(knows));

        let mut rng = fastrand::Rng::with_seed(seed);
        let victim = VICTIMS[seed as usize % VICTIMS.len()];
        let (mode, from) = (rng.choice(["live", "reliable"]), rng.choice(["latest", "oldest"]));
        let (mode, from) = (mode.expect("one"), from.expect("one"));
        let content: Vec<u8> = (0..rng.usize(0..6_000_000)).map(|at| (at / 7 + at / 70_000) as u8).collect();
        let time = Duration::from_millis(rng.u64(0..600));
        let moment = Duration::from_millis(rng.u64(0..900));
        let again = rng.bool();
        let case = format!("BANYAN_SEEDS={seed}: {victim:?} after {moment:?}, {mode}, {from}, again: {again}");

        let (track, path) = (format!("model/{seed}"), folder.path().join("output"));
        let mut first = subscribe(relay, &track, "latest", Stdio::null());
        let mut follower = subscribe(sink, &track, from, File::create(&path).expect("it is made").into());
        let begun = Instant::now();
        let mut publisher = publish(origin, &track, mode, &content, time);
        thread::park_timeout(moment.saturating_sub(begun.elapsed()));
        match victim {
            Victim::Nobody => {}
            // It may have ended by itself.
            Victim::Publisher(_) if publisher.try_wait().expect("it is ours").is_some() => {}
            Victim::Publisher(how) => signal(publisher.id(), how),
            Victim::Node(at, how) => nodes[at].as_ref().expect("it runs").signal(how),
        }
        publisher.wait().expect("it ends");
        if again && let (Victim::Publisher(_), Some(origin)) = (victim, &nodes[0]) {
            publish(origin, &track, mode, &content, time).wait().expect("it ends");
        }
        let mut code = None;
        until("the subscriber ends", || {
            code = follower.try_wait().expect("it is ours");
            code.is_some()
        });
        let whole = fs::read(&path).expect("it is there") == content;
        let code = code.and_then(|code| code.code());
        println!("{case}: {code:?}{}", if whole { ", whole" } else { "" });
        assert!(
            code != Some(0) || whole,
            "{case}: it says 0, and has {} of {} bytes",
            fs::metadata(&path).expect("it is there").len(),
            content.len()
        );
        assert!(victim != Victim::Nobody || code == Some(0), "{case}: {code:?}, though nobody went");
        (complete, told) = if code == Some(0) { (complete + 1, told) } else { (complete, told + 1) };
        let _ = first.kill();
        first.wait().expect("it ends");
        if let Victim::Node(at, _) = victim {
            nodes[at] = None;
        }
    }
    println!("{complete} complete, {told} told that they are not");
}
