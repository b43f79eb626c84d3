//! Transfers of data that shrinks, and of so many small files that their list travels in pieces too.

use std::{collections::BTreeMap, fs, path::Path};

use banyan_testkit::seeds;
use fastrand::Rng;
use serde_json::Value;

use crate::kit::cluster::Cluster;

const RECEIVERS: [&str; 3] = ["gpu1", "gpu2", "gpu3"];
/// With their long names, these make a manifest of about 700 kB.
const FILES: usize = 2500;

/// The content of each file of a folder.
type Files = BTreeMap<String, Vec<u8>>;

fn name(number: usize) -> String {
    format!("{number:05}-{}", "x".repeat(240))
}

fn text(rng: &mut Rng, lines: usize) -> Vec<u8> {
    (0..lines).flat_map(|_| format!("{{\"id\": {}, \"split\": \"train\"}}\n", rng.u16(..)).into_bytes()).collect()
}

fn read(folder: &Path) -> Files {
    let entries = fs::read_dir(folder).expect("lists").map(|entry| entry.expect("lists"));
    entries.map(|it| (it.file_name().into_string().expect("is text"), fs::read(it.path()).expect("reads"))).collect()
}

/// Sends the folder `set` to the nodes `to`, and checks their copies. Returns the bytes that have left the sender, before
/// and after compression.
fn send(cluster: &Cluster, to: &[&str]) -> (usize, usize) {
    let said = cluster.run("admin", &format!("send set --delete --format json --to {}", to.join(",")), 0);
    for node in to {
        assert!(read(&cluster.library(node).join("set")) == read(&cluster.path("set")), "{node} differs");
    }
    let job: Value = serde_json::from_str(&said).expect("is JSON");
    ["plain_bytes", "wire_bytes"].map(|field| job["data"][field].as_u64().expect("is a number") as usize).into()
}

#[test]
fn receivers_with_different_earlier_versions_get_only_what_they_lack_and_compressed() {
    for seed in seeds(0..1) {
        let (cluster, mut rng) = (Cluster::of(&[&["admin"][..], &RECEIVERS].concat()), Rng::with_seed(seed));
        fs::create_dir(cluster.path("set")).expect("makes");
        let write = |name: &str, bytes: &[u8]| {
            fs::write(cluster.path("set").join(name), bytes).expect("writes");
            bytes.len()
        };
        let weights: Vec<u8> = (0..1_200_000).flat_map(|_| [rng.u8(..), 60 + rng.u8(..4)]).collect();
        let mut bytes = write("weights", &weights) + write("rows", &text(&mut rng, 50_000));
        for number in 0..FILES {
            let lines = rng.usize(..60);
            bytes += write(&name(number), &text(&mut rng, lines));
        }
        let (plain, wire) = send(&cluster, &RECEIVERS);
        assert!(plain >= bytes && wire < plain / 2, "seed {seed}: {wire} of {plain} for {bytes}");

        // Each round leaves out one more receiver, so that in the end all three lack other files of the same pieces.
        let mut changed = 0;
        for to in [&RECEIVERS[1..], &RECEIVERS[2..], &RECEIVERS] {
            for _ in 0..20 {
                let (number, lines) = (rng.usize(..FILES + 50), rng.usize(..60));
                changed += write(&name(number), &text(&mut rng, lines));
            }
            let _ = fs::remove_file(cluster.path("set").join(name(rng.usize(..FILES))));
            let (plain, _) = send(&cluster, to);
            assert!(plain <= to.len() * changed, "seed {seed}: {plain} for {changed}");
        }
    }
}
