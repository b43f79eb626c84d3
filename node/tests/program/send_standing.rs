//! Standing transfers, and the other uses of the transfer records: nodes that return, join, are wiped or get a tag.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    process::Stdio,
};

use banyan_testkit::{fresh_seeds, until};

use crate::{
    contract::conforms,
    kit::cluster::{Cluster, holds},
};

const SEND: &str = "send model --into hub --to tag:role=gpu --standing";
const WAIT: &str = "wait transfer=hub/model --timeout 60";

fn states(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(node, state)| ((*node).to_owned(), (*state).to_owned())).collect()
}

#[test]
fn nodes_that_return_join_are_wiped_or_get_the_tag_fetch_it_without_the_sender() {
    let mut cluster = Cluster::of(&["admin", "gpu1", "gpu2"]);
    cluster.write_model(1);
    cluster.run("admin", SEND, 0);
    cluster.stop("gpu2");
    cluster.write_model(2);
    // The flag is needed only once.
    let said = cluster.run("admin", "send model --into hub/ --to tag:role=gpu", 0);
    assert!(said.contains("updated the standing transfer") && said.contains("offline now: gpu2"), "{said}");
    cluster.nodes.remove("admin");

    let program = cluster.path("arrived");
    fs::write(&program, "#!/bin/sh\necho \"$1\" >> \"$0.log\"\n").expect("it is written");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("it is set");
    let flags = ["--library-accept", "all", "--library-on-arrival", program.to_str().expect("it is text")];
    cluster.start("gpu2");
    cluster.start("gpu3");
    cluster.start_with("gpu4", &flags);
    for node in ["gpu2", "gpu3"] {
        cluster.run(node, WAIT, 0);
        assert!(cluster.has(node, 2), "{node}");
    }
    until("gpu4 knows of it", || cluster.run("gpu4", "wait transfer=model --timeout 0.1", 6).contains("not for this"));
    assert!(!cluster.model("gpu4").exists());
    cluster.run("gpu4", "tags set role=gpu", 0);
    cluster.run("gpu4", WAIT, 0);
    let arrived = fs::read_to_string(cluster.path("arrived.log")).expect("the program has run");
    assert!(cluster.has("gpu4", 2) && arrived.ends_with("gpu4.library/hub/model\n"), "{arrived}");

    fs::remove_dir_all(cluster.library("gpu1").join("hub")).expect("it is there");
    fs::remove_file(cluster.model("gpu2").join("blobs/weights")).expect("it is there");
    for node in ["gpu1", "gpu2"] {
        cluster.run(node, WAIT, 0);
        assert!(cluster.has(node, 2) && cluster.problems(node).is_empty(), "{node}");
    }
    cluster.start("admin2");
    assert_eq!(cluster.states("admin2"), states(&[("gpu1", "has"), ("gpu2", "has"), ("gpu3", "has"), ("gpu4", "has")]));
}

#[test]
fn a_node_that_has_just_started_does_not_say_that_nobody_has_a_copy() {
    let mut cluster = Cluster::of(&["admin", "gpu1"]);
    cluster.write_model(1);
    cluster.run("admin", SEND, 0);
    for node in ["gpu2", "gpu3", "gpu4"] {
        cluster.start(node);
        until("it has the model", || {
            let output = cluster.command(node, "transfers model").output().expect("it runs");
            let said = String::from_utf8_lossy(&output.stdout);
            assert!(!said.contains("no node that is online"), "{said}");
            cluster.has(node, 1)
        });
    }
}

#[test]
fn a_revision_deletes_only_with_delete_also_on_a_node_that_was_off() {
    let mut cluster = Cluster::of(&["admin", "gpu1", "gpu2"]);
    for (revision, flag, stays) in [(2, "", true), (4, " --delete", false)] {
        cluster.write_model(revision - 1);
        fs::write(cluster.path("model/draft"), "draft").expect("it is written");
        cluster.run("admin", SEND, 0);
        cluster.stop("gpu2");
        fs::remove_file(cluster.path("model/draft")).expect("it is there");
        cluster.write_model(revision);
        cluster.run("admin", &format!("{SEND}{flag}"), 0);
        cluster.start("gpu2");
        cluster.run("gpu2", WAIT, 0);
        for node in ["gpu1", "gpu2"] {
            assert!(cluster.has(node, revision) && cluster.model(node).join("draft").exists() == stays, "{node}");
        }
    }
}

#[test]
fn a_sender_that_matches_has_its_copy_when_the_command_ends_and_passes_it_on() {
    for (revision, to) in [(1, "tag:role=gpu"), (2, "all")] {
        let mut cluster = Cluster::of(&["gpu1"]);
        cluster.write_model(revision);
        cluster.run("gpu1", &format!("send model --into hub --to {to} --standing"), 0);
        assert!(cluster.has("gpu1", revision));
        cluster.start("gpu2");
        cluster.run("gpu2", WAIT, 0);
        assert!(cluster.has("gpu2", revision));
    }
}

#[test]
fn a_withdrawal_reaches_a_node_that_was_off_and_spares_the_users_files() {
    let mut cluster = Cluster::of(&["admin1", "admin2", "gpu1", "gpu2"]);
    cluster.write_model(1);
    cluster.run("admin1", SEND, 0);
    fs::write(cluster.model("gpu2").join("notes"), "mine").expect("it is written");
    cluster.stop("gpu2");
    cluster.stop("admin1");

    cluster.run("admin2", "transfers withdraw other", 3);
    cluster.run("admin2", "transfers withdraw model", 0);
    assert!(cluster.has("gpu1", 1) && cluster.run("gpu1", "transfers", 0).contains("no standing transfers"));
    assert!(cluster.run("gpu1", "wait transfer=model --timeout 0.1", 6).contains("withdrawn"));
    cluster.run("admin2", "transfers withdraw model --delete", 0);
    assert!(!cluster.model("gpu1").exists());
    cluster.nodes.remove("admin2");

    cluster.start("gpu2");
    until("gpu2 has deleted it", || cluster.states("gpu1") == states(&[("gpu1", "deleted"), ("gpu2", "deleted")]));
    let left: Vec<_> =
        fs::read_dir(cluster.model("gpu2")).expect("it is there").flatten().map(|it| it.file_name()).collect();
    assert!(left == ["notes"] && !cluster.model("gpu1").exists(), "{left:?}");
}

#[test]
fn a_withdrawal_ends_a_resumed_download_that_has_no_source() {
    let mut cluster = Cluster::of(&["admin", "gpu1"]);
    cluster.write_model(1);
    cluster.run("admin", SEND, 0);
    fs::write(cluster.model("gpu1").join("notes"), "mine").expect("it is written");
    fs::write(cluster.path("model/large"), (0..4_000_000).map(|_| fastrand::u8(..)).collect::<Vec<u8>>())
        .expect("it is written");
    let mut command = cluster.command("admin", &format!("{SEND} --rate 500K"));
    let mut sending = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
    until("the download is under way", || {
        let jobs = cluster.nodes["gpu1"].json(&["library", "jobs"]).unwrap_or_default();
        jobs["jobs"][0]["state"] == "running" && jobs["jobs"][0]["bytes"].as_u64() > Some(0)
    });
    cluster.nodes.remove("gpu1");
    cluster.nodes.remove("admin");
    sending.wait().expect("it is ours");

    cluster.start("gpu1");
    cluster.nodes["gpu1"].run(&["transfers", "withdraw", "model", "--delete"]);
    until("gpu1 has deleted it", || !cluster.model("gpu1").join("blobs").exists());
    assert!(cluster.model("gpu1").join("notes").exists());
}

#[test]
fn a_node_that_cannot_comply_says_why_and_recovers() {
    let mut cluster = Cluster::of(&["admin", "gpu1"]);
    cluster.write_model(1);
    cluster.run("admin", SEND, 0);
    let program = cluster.path("arrived");
    fs::write(&program, "#!/bin/sh\ntest -e \"$0.works\"\n").expect("it is written");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("it is set");
    let program = program.to_str().expect("it is text");
    cluster.start_with("gpu2", &["--tag", "role=gpu", "--library-accept", "all", "--library-on-arrival", program]);
    cluster.start_with("gpu3", &["--tag", "role=gpu"]);
    let lists = |node, kind: &str, words: &str| {
        cluster.problems(node).iter().any(|(listed, text)| listed == kind && text.contains(words))
    };
    until("gpu2 lists its problem", || lists("gpu2", "transfer_failed", "--library-on-arrival"));
    until("gpu3 lists its problem", || lists("gpu3", "transfer_refused", "--library-accept"));
    let expected = states(&[("gpu1", "has"), ("gpu2", "failed"), ("gpu3", "refused")]);
    until("the sender lists both", || cluster.states("admin") == expected);
    until("wait says why", || cluster.run("gpu2", "wait transfer=model --timeout 0.1", 6).contains("on-arrival"));
    assert!(!cluster.model("gpu3").exists());
    conforms(&cluster.run("gpu1", "transfers model --format json", 0), "banyan.transfers/v1");

    fs::write(cluster.path("arrived.works"), "").expect("it is written");
    cluster.run("gpu2", WAIT, 0);
    assert!(cluster.has("gpu2", 1) && cluster.problems("gpu2").is_empty());
}

#[test]
fn a_revision_with_dead_links_leaves_the_earlier_one_in_effect() {
    let mut cluster = Cluster::of(&["admin", "gpu1"]);
    cluster.write_model(1);
    cluster.run("admin", SEND, 0);
    cluster.write_model(2);
    fs::write(cluster.path("tokenizer"), "words").expect("it is written");
    symlink("../tokenizer", cluster.path("model/tokenizer")).expect("it is made");
    assert!(cluster.run("admin", SEND, 9).contains("--copy-unsafe-links"));
    cluster.start("gpu2");
    cluster.run("gpu2", WAIT, 0);
    assert!(cluster.has("gpu1", 1) && cluster.has("gpu2", 1));
    cluster.run("admin", &format!("{SEND} --copy-unsafe-links"), 0);
    assert!(cluster.has("gpu1", 2) && cluster.has("gpu2", 2));
}

#[test]
fn damaged_copies_repair_each_other_and_a_node_keeps_its_own_files() {
    let mut cluster = Cluster::of(&["admin", "gpu1", "gpu2"]);
    cluster.write_model(1);
    cluster.run("admin", SEND, 0);
    for node in ["admin", "gpu1", "gpu2"] {
        cluster.stop(node);
    }
    let script = fs::read(cluster.model("gpu1").join("serve")).expect("it is there");
    fs::write(cluster.model("gpu1").join("serve"), "edited").expect("it is written");
    fs::remove_file(cluster.model("gpu2").join("blobs/weights")).expect("it is there");
    fs::create_dir_all(cluster.model("gpu3")).expect("it is made");
    fs::write(cluster.model("gpu3").join("thesis"), "mine").expect("it is written");

    cluster.start("gpu1");
    let says = |words| cluster.run("gpu1", "wait transfer=model --timeout 0.1", 6).contains(words);
    until("gpu1 names the file", || says("changed serve, and no node"));
    cluster.start("gpu3");
    cluster.start("gpu2");
    for node in ["gpu1", "gpu2", "gpu3"] {
        cluster.run(node, WAIT, 0);
        assert!(cluster.has(node, 1), "{node}");
    }
    assert!(holds(&cluster.model("gpu1"), "edited") && holds(&cluster.model("gpu3"), "mine"));
    let said = cluster.run("gpu1", "send gpu1.library/hub/model --into hub --to tag:role=gpu", 2);
    assert!(said.contains("undoes changes"), "{said}");

    // The last copy is repaired by hand.
    cluster.stop("gpu2");
    cluster.stop("gpu3");
    fs::write(cluster.model("gpu1").join("serve"), "edited").expect("it is written");
    until("gpu1 waits", || cluster.run("gpu1", "wait transfer=model --timeout 0.1", 6).contains("no node"));
    fs::write(cluster.model("gpu1").join("serve"), script).expect("it is written");
    cluster.run("gpu1", WAIT, 0);
}

#[test]
fn copies_that_have_lost_different_small_files_of_one_piece_repair_each_other() {
    let mut cluster = Cluster::of(&["admin", "gpu1", "gpu2"]);
    cluster.write_model(1);
    for node in ["gpu1", "gpu2"] {
        fs::write(cluster.path("model").join(node), node).expect("it is written");
    }
    cluster.run("admin", SEND, 0);
    cluster.stop("admin");
    for node in ["gpu1", "gpu2"] {
        cluster.stop(node);
        fs::remove_file(cluster.model(node).join(node)).expect("it is there");
    }
    cluster.start("gpu1");
    cluster.start("gpu2");
    for node in ["gpu1", "gpu2"] {
        cluster.run(node, WAIT, 0);
        assert_eq!(fs::read_to_string(cluster.model(node).join(node)).ok().as_deref(), Some(node));
    }
}

#[test]
fn a_sender_that_a_node_does_not_accept_changes_nothing_there() {
    let mut cluster = Cluster::of(&["admin1", "admin2", "gpu1"]);
    let trusted = cluster.nodes["admin1"].json(&["status"]).expect("it answers")["peer_id"].clone();
    cluster.start_with("gpu2", &["--tag", "role=gpu", "--library-accept", trusted.as_str().expect("it is text")]);
    cluster.write_model(1);
    cluster.run("admin1", SEND, 0);
    cluster.write_model(2);
    cluster.run("admin2", SEND, 9);
    cluster.run("admin2", "transfers withdraw model --delete", 9);
    assert!(!cluster.model("gpu1").exists() && cluster.has("gpu2", 1));
    cluster.run("gpu2", WAIT, 0);
}

#[test]
fn a_later_transfer_to_one_node_stays_there_until_the_next_revision() {
    let cluster = Cluster::of(&["admin", "gpu1", "gpu2"]);
    cluster.write_model(1);
    cluster.run("admin", SEND, 0);
    cluster.write_model(2);
    cluster.run("admin", "send model --into hub --to gpu2", 0);
    assert_eq!(cluster.states("admin"), states(&[("gpu1", "has"), ("gpu2", "replaced")]));
    assert!(cluster.has("gpu1", 1) && cluster.has("gpu2", 2));
    cluster.write_model(3);
    cluster.run("admin", SEND, 0);
    assert_eq!(cluster.states("admin"), states(&[("gpu1", "has"), ("gpu2", "has")]));
}

#[test]
fn a_missed_ordinary_transfer_arrives_once_in_its_place_and_every_sender_misses_the_node() {
    let mut cluster = Cluster::of(&["admin1", "gpu1", "gpu2"]);
    fs::write(cluster.path("notes"), "hello").expect("it is written");
    cluster.run("admin1", "send notes", 0);
    for node in ["admin1", "gpu2", "gpu1"] {
        cluster.stop(node);
    }
    // This sender has never met gpu2.
    cluster.start("gpu1");
    cluster.start("admin2");
    cluster.write_model(1);
    assert!(cluster.run("admin2", "send model --into hub --to gpu*", 9).contains("gpu2"));
    cluster.nodes.remove("admin2");

    cluster.start("gpu3");
    cluster.start("gpu2");
    until("gpu2 has caught up", || cluster.has("gpu2", 1));
    until("it is removed", || {
        cluster.command("gpu2", "library remove model").output().expect("it runs").status.success()
    });
    cluster.stop("gpu2");
    cluster.start("gpu2");
    // To answer this, the node looks at all its duties.
    cluster.run("gpu2", "wait transfer=none --timeout 2", 6);
    let jobs = cluster.run("gpu2", "library jobs", 0);
    assert!(!jobs.contains("model") && !cluster.model("gpu2").exists() && !cluster.model("gpu3").exists(), "{jobs}");
}

/// What the mesh may have been told last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Told {
    Nothing,
    Revision(u32),
    Withdrawn { deletes: bool },
}

/// A cluster under random events.
struct Trial {
    cluster: Cluster,
    rng: fastrand::Rng,
    /// Several, if a command has failed and may or may not have taken effect.
    possible: BTreeSet<Told>,
    /// What users have written into the model's folder at each node.
    written: BTreeSet<(&'static str, String)>,
    revision: u32,
    history: Vec<String>,
}

const ADMINS: [&str; 2] = ["admin1", "admin2"];
const GPUS: [&str; 3] = ["gpu1", "gpu2", "gpu3"];

impl Trial {
    fn step(&mut self) {
        let (admin, gpu) = (ADMINS[self.rng.usize(..2)], GPUS[self.rng.usize(..3)]);
        let event = self.rng.u8(..12);
        self.history.push(format!("event {event} with {admin} and {gpu}"));
        match event {
            0..3 => {
                self.revision += 1;
                self.cluster.write_model(self.revision);
                let victim = (event == 0).then(|| if self.rng.bool() { admin } else { gpu });
                // A node that has been killed counts as alive for a while, and the sender would wait for it.
                self.command(admin, &format!("{SEND} --timeout 3"), Told::Revision(self.revision), victim);
            }
            3 => {
                let deletes = self.rng.bool();
                let line = if deletes { "transfers withdraw model --delete" } else { "transfers withdraw model" };
                self.command(admin, line, Told::Withdrawn { deletes }, None);
            }
            4 => drop(self.cluster.nodes.remove(admin)),
            5 => drop(self.cluster.nodes.remove(gpu)),
            6 => {
                self.cluster.nodes.remove(gpu);
                let _ = fs::remove_dir_all(self.cluster.library(gpu));
                if self.rng.bool() {
                    let _ = fs::remove_dir_all(self.cluster.path(gpu));
                }
                self.written.retain(|(node, _)| *node != gpu);
            }
            7 => {
                // Like a partition: those that are on now exchange nothing with those that were.
                let was_on: Vec<String> = std::mem::take(&mut self.cluster.nodes).into_keys().collect();
                let others = ADMINS.into_iter().chain(GPUS).filter(|node| !was_on.iter().any(|it| it == node));
                others.for_each(|node| self.cluster.start(node));
            }
            8 => {
                let content = format!("mine {}", self.history.len());
                if fs::write(self.cluster.model(gpu).join(&content), &content).is_ok() {
                    self.written.insert((gpu, content));
                }
            }
            _ => self.ensure_on(gpu),
        }
    }

    fn ensure_on(&mut self, node: &str) {
        if !self.cluster.nodes.contains_key(node) {
            self.cluster.start(node);
        }
    }

    /// Runs the command `line` that tells the mesh something. Kills `victim` once the transfer has begun.
    fn command(&mut self, admin: &str, line: &str, told: Told, victim: Option<&str>) {
        self.ensure_on(admin);
        let jobs =
            |cluster: &Cluster| cluster.nodes[admin].json(&["library", "jobs"]).map(|it| it["jobs"][0]["id"].clone());
        let before = jobs(&self.cluster);
        let mut command = self.cluster.command(admin, line);
        let mut running = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        if let Some(victim) = victim {
            until("it begins", || running.try_wait().expect("it is ours").is_some() || jobs(&self.cluster) != before);
            self.cluster.nodes.remove(victim);
        }
        let code = running.wait().expect("it is ours").code();
        self.history.push(format!("{line}: {code:?}, {told:?}"));
        if code == Some(0) {
            self.possible.clear();
        }
        self.possible.insert(told);
    }

    /// Whether all nodes, which are on, agree with `told`.
    fn agrees_with(&self, told: Told) -> bool {
        let cluster = &self.cluster;
        let listed = |node: &str| cluster.nodes[node].json(&["transfers", "model"]).map(|it| it["transfers"].clone());
        let views: Vec<_> = ADMINS.into_iter().chain(GPUS).map(listed).collect();
        if views.iter().any(|view| *view != views[0]) {
            return false;
        }
        let Some(view) = &views[0] else { return told == Told::Nothing };
        let all_are = |state: &str| GPUS.iter().all(|gpu| cluster.states(gpu).get(*gpu).is_some_and(|it| it == state));
        let is_quiet = GPUS.iter().all(|gpu| cluster.problems(gpu).is_empty());
        match told {
            Told::Nothing => false,
            Told::Withdrawn { deletes } => {
                let is_gone = |gpu: &&str| !cluster.model(gpu).join("blobs/weights").exists();
                view[0]["state"] == "withdrawn"
                    && view[0]["deletes"] == deletes
                    && is_quiet
                    && (!deletes || GPUS.iter().all(is_gone))
            }
            Told::Revision(revision) => match GPUS.iter().filter(|gpu| cluster.has(gpu, revision)).count() {
                // Every copy has been wiped.
                0 => all_are("lacks"),
                count => count == GPUS.len() && all_are("has") && is_quiet,
            },
        }
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\nexpected one of {:?}", self.history.join("\n"), self.possible);
            for (name, node) in &self.cluster.nodes {
                eprintln!("{name}: {}", String::from_utf8_lossy(&node.run(&["transfers", "model"]).stdout));
            }
        }
    }
}

#[test]
fn all_nodes_converge_after_any_order_of_events() {
    for seed in fresh_seeds(2) {
        let (cluster, rng) = (Cluster::of(&["gpu1", "gpu2"]), fastrand::Rng::with_seed(seed));
        let (possible, written) = (BTreeSet::from([Told::Nothing]), BTreeSet::new());
        let mut trial = Trial { cluster, rng, possible, written, revision: 1, history: Vec::new() };
        trial.cluster.write_model(1);
        trial.command("admin1", SEND, Told::Revision(1), None);
        (0..10).for_each(|_| trial.step());
        ADMINS.into_iter().chain(GPUS).for_each(|node| trial.ensure_on(node));
        until("all nodes agree", || trial.possible.iter().any(|told| trial.agrees_with(*told)));
        for (node, content) in &trial.written {
            assert!(holds(&trial.cluster.library(node), content), "{node} has lost {content:?}");
        }
    }
}
