//! A cluster whose machines come and go: `admin…` have no library, and `gpu…` have one that accepts all.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Output},
};

use banyan_testkit::{Process, banyan, eventually, until};
use serde_json::Value;
use tempfile::TempDir;

/// The running nodes, and the folder for all files.
pub(crate) struct Cluster {
    // Before the folder, so that they end first.
    pub(crate) nodes: BTreeMap<String, Process>,
    folder: TempDir,
}

impl Cluster {
    /// Starts `names`. Those with a library have the tag `role=gpu`.
    pub(crate) fn of(names: &[&str]) -> Self {
        let mut cluster = Self { nodes: BTreeMap::new(), folder: tempfile::tempdir().expect("a temporary folder") };
        names.iter().for_each(|name| cluster.start(name));
        cluster
    }

    pub(crate) fn start(&mut self, name: &str) {
        let usual = ["--library-accept", "all", "--tag", "role=gpu"];
        self.start_with(name, if name.starts_with("admin") { &[] } else { &usual });
    }

    /// Starts a node with `flags`, and waits until it and the running nodes see each other.
    pub(crate) fn start_with(&mut self, name: &str, flags: &[&str]) {
        let peers: Vec<String> = self.nodes.values().map(Process::address).collect();
        let node = Process::spawn(self.folder.path(), name, |command| {
            command.args(flags).arg("--no-probes").args(peers.iter().flat_map(|peer| ["--bootstrap", peer]));
            if !name.starts_with("admin") {
                fs::create_dir_all(self.library(name)).expect("it is made");
                command.arg("--library").arg(self.library(name));
            }
        });
        let address = node.address();
        let id = node.json(&["status"]).expect("it answers")["peer_id"].clone();
        let peers_of = |node: &Process| node.json(&["peers"]).and_then(|it| it["peers"].as_array().cloned());
        for (label, other) in &self.nodes {
            // The row of an earlier run has another address.
            let port = address.split("/p2p/").next().unwrap_or_default();
            let is_new = |peer: &Value| peer["peer_id"] == id && peer["addresses"].to_string().contains(port);
            until("the others see the node", || peers_of(other).is_some_and(|peers| peers.iter().any(is_new)));
            let is_other = |peer: &Value| peer["label"] == **label && peer["state"] == "alive";
            until("the node sees the others", || peers_of(&node).is_some_and(|peers| peers.iter().any(is_other)));
        }
        self.nodes.insert(name.to_owned(), node);
    }

    /// Shuts a node down gracefully.
    pub(crate) fn stop(&mut self, name: &str) {
        let mut node = self.nodes.remove(name).expect("it runs");
        node.signal("TERM");
        assert_eq!(node.ended(), Some(0));
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn library(&self, node: &str) -> PathBuf {
        self.path(&format!("{node}.library"))
    }

    /// Where the model belongs at `node`.
    pub(crate) fn model(&self, node: &str) -> PathBuf {
        self.library(node).join("hub/model")
    }

    /// Writes the source folder `model` in this `revision`: weights, a link to them, and a private script.
    pub(crate) fn write_model(&self, revision: u32) {
        let model = self.path("model");
        let _ = fs::remove_dir_all(&model);
        fs::create_dir_all(model.join("blobs")).expect("it is made");
        fs::write(model.join("blobs/weights"), weights(revision)).expect("it is written");
        symlink("blobs/weights", model.join("weights")).expect("it is made");
        fs::write(model.join("serve"), format!("#!/bin/sh\necho {revision}\n")).expect("it is written");
        fs::set_permissions(model.join("serve"), fs::Permissions::from_mode(0o750)).expect("it is set");
    }

    /// Whether `node` has the model exactly as it was in this `revision`.
    pub(crate) fn has(&self, node: &str, revision: u32) -> bool {
        let model = self.model(node);
        let mode = fs::metadata(model.join("serve")).map(|found| found.permissions().mode() & 0o7777);
        fs::read(model.join("weights")).is_ok_and(|bytes| bytes == weights(revision))
            && fs::read_to_string(model.join("serve")).is_ok_and(|text| text.ends_with(&format!(" {revision}\n")))
            && model.join("weights").is_symlink()
            && mode.is_ok_and(|mode| mode == 0o750)
    }

    /// The command `line` at `node`, in the folder for all files.
    pub(crate) fn command(&self, node: &str, line: &str) -> Command {
        let mut command = banyan(&line.split(' ').collect::<Vec<_>>());
        command.arg("--socket").arg(&self.nodes[node].socket).current_dir(self.folder.path());
        command
    }

    /// Runs a command, which must end with `code`. Returns all that it has printed.
    #[track_caller]
    pub(crate) fn run(&self, node: &str, line: &str, code: i32) -> String {
        let Output { status, stdout, stderr } = self.command(node, line).output().expect("it runs");
        let said = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        assert_eq!(status.code(), Some(code), "{line}: {said}");
        said
    }

    /// The kinds of the problems that `node` has, each with its text.
    pub(crate) fn problems(&self, node: &str) -> Vec<(String, String)> {
        let status = self.nodes[node].json(&["status"]).expect("it answers");
        let text = |value: &Value| value.as_str().expect("it is text").to_owned();
        let problems = status["problem_list"].as_array().expect("it is a list").iter();
        let about_transfers = problems.filter(|problem| text(&problem["kind"]).starts_with("transfer_"));
        about_transfers.map(|problem| (text(&problem["kind"]), text(&problem["text"]))).collect()
    }

    /// The state of each node with the model, as `node` lists them.
    pub(crate) fn states(&self, node: &str) -> BTreeMap<String, String> {
        let view = eventually("the model is listed", || self.nodes[node].json(&["transfers", "hub/model"]));
        let transfers = view["transfers"].as_array().expect("it is a list");
        let text = |value: &Value| value.as_str().expect("it is text").to_owned();
        let nodes = transfers.iter().flat_map(|transfer| transfer["nodes"].as_array().expect("it is a list"));
        nodes.map(|node| (text(&node["label"]), text(&node["state"]))).collect()
    }
}

fn weights(revision: u32) -> Vec<u8> {
    let mut bytes = vec![0; 1_500_000];
    fastrand::Rng::with_seed(revision.into()).fill(&mut bytes);
    bytes
}

/// Whether any file below `folder` has exactly this `content`.
pub(crate) fn holds(folder: &Path, content: &str) -> bool {
    fs::read_dir(folder).into_iter().flatten().flatten().any(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => holds(&entry.path(), content),
        _ => fs::read(entry.path()).is_ok_and(|bytes| bytes == content.as_bytes()),
    })
}
