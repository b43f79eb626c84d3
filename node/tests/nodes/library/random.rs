//! An evening at three nodes, randomised by a seed: an author who releases versions, and two guests who play, save, delete,
//! update, push and crash. They also copy and rename folders, and put another package under the game's name.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use banyan_node::{Accept, Targets};
use banyan_testkit::{asynchronous::eventually, fresh_seeds};
use tempfile::TempDir;
use tokio::time::sleep;

use super::nodes::{Mortal, Shared, copy_tree, select, tree};

const STEPS: usize = 80;
/// Paths that the author and the guests both write to.
const PATHS: [&str; 6] = ["game.bin", "keys.cfg", "data/maps.pak", "data/more.pak", "saves/1", "saves/2"];
/// The node that makes the package.
const AUTHOR: usize = 0;

struct Evening {
    seed: u64,
    rng: fastrand::Rng,
    dir: TempDir,
    nodes: BTreeMap<usize, Mortal>,
    version: u32,
    /// Ids and file contents of all versions that the author has shared.
    shared_ids: BTreeSet<String>,
    shared: BTreeSet<String>,
    /// For each node: every file that its user wrote, and those that the user has not deleted.
    written: [BTreeSet<String>; 3],
    kept: [BTreeSet<String>; 3],
    /// The folders that users have copied or renamed, with their files at that time.
    copies: BTreeMap<PathBuf, BTreeMap<PathBuf, Vec<u8>>>,
}

/// The contents of the files below a folder, without the library's records.
fn contents(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("lists"));
    let entries = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with(".banyan"));
    let read =
        |path: PathBuf| if path.is_dir() { contents(&path) } else { [fs::read_to_string(path).expect("reads")].into() };
    entries.flat_map(|entry| read(entry.path())).collect()
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("is in a folder")).expect("makes folders");
    fs::write(path, text).expect("writes");
}

impl Evening {
    fn node(&self, node: usize) -> &Shared {
        &self.nodes[&node].shared
    }

    /// The game's folder at a node: the first with its name that is no copy. It may not exist.
    fn game(&self, node: usize) -> PathBuf {
        let is_other = |dir: &PathBuf| self.copies.contains_key(dir);
        let names = (1..STEPS).map(|number| if number == 1 { "game".to_owned() } else { format!("game ({number})") });
        let dirs: Vec<_> = names.map(|name| self.node(node).folder.join(name)).filter(|dir| !is_other(dir)).collect();
        dirs.iter().find(|dir| dir.exists()).unwrap_or(&dirs[0]).clone()
    }

    /// The user copies or renames the game's folder, to a name that sorts before or after it.
    fn keep_copy(&mut self, node: usize, step: usize) {
        let from = self.game(node);
        if !from.is_dir() {
            return;
        }
        let name = [format!("backup {step}"), format!("game ({})", step + 2), format!("old {step}")];
        let to = from.with_file_name(&name[self.rng.usize(..name.len())]);
        if to.exists() {
            return;
        }
        if self.rng.bool() {
            copy_tree(&from, &to);
        } else {
            fs::rename(&from, &to).expect("renames");
            let moved = contents(&to);
            self.kept[node].retain(|text| !moved.contains(text));
        }
        self.copies.insert(to.clone(), tree(&to));
    }

    /// The user puts another package into the folder `game` if that is free, or takes it away again.
    fn occupy(&mut self, node: usize) {
        let dir = self.node(node).folder.join("game");
        if self.copies.remove(&dir).is_some() {
            fs::remove_dir_all(dir).expect("removes");
        } else if !dir.exists() {
            write(&dir.join("version.ini"), "name=other\nversion=1\n");
            self.copies.insert(dir.clone(), tree(&dir));
        }
    }

    async fn start(&mut self, node: usize) {
        let folder = self.dir.path().join(node.to_string());
        fs::create_dir_all(&folder).expect("makes");
        let builder = Shared::builder(&folder, self.nodes.values().next().map(|other| &other.shared)).await;
        let builder = builder.data_dir(folder.with_extension("state")).library_accept(Accept::All);
        self.nodes.insert(node, Mortal::run(&folder, builder).await);
        // Each start takes a new port. If the bootstrap node crashed before this one has met the third, no address would be left.
        eventually("all nodes know each other's new addresses", async || self.is_one_mesh().await.then_some(())).await;
    }

    async fn is_one_mesh(&self) -> bool {
        for (one, other) in self.nodes.values().flat_map(|one| self.nodes.values().map(move |other| (one, other))) {
            let (id, address) = (other.shared.node.peer_id().to_string(), other.shared.address().await);
            let peers = one.shared.node.peers().await.expect("it runs").peers;
            let is_known = peers.iter().any(|peer| peer.peer_id == id && peer.addresses.contains(&address));
            if !is_known && !std::ptr::eq(one, other) {
                return false;
            }
        }
        true
    }

    async fn release(&mut self) {
        self.version += 1;
        let draft = self.dir.path().join("draft");
        for path in &PATHS[..4] {
            if self.rng.u8(..4) > 0 {
                write(&draft.join(path), &format!("shared {path} {}", self.rng.u8(..2)));
            }
        }
        write(&draft.join("version.ini"), &format!("version={}", self.version));
        self.shared.extend(contents(&draft));
        if self.version > 1 {
            fs::rename(self.game(AUTHOR), self.dir.path().join(format!("version {}", self.version))).expect("moves");
        }
        fs::rename(draft, self.game(AUTHOR)).expect("moves");
        let id = self.newest(AUTHOR).await;
        self.shared_ids.insert(id);
    }

    /// Waits until a node knows the newest version; returns its id.
    async fn newest(&self, node: usize) -> String {
        let newest = select(&format!("game@{}", self.version));
        eventually("the newest version is known", async || self.node(node).library().package(&newest).await.ok())
            .await
            .version
            .package
    }

    /// The user writes or deletes a file, where the game lies or where it is installed.
    fn play(&mut self, node: usize, step: usize) {
        let (game, local) = (self.game(node), self.game(node).join("local"));
        if !game.is_dir() {
            return;
        }
        let path =
            if local.is_dir() && self.rng.bool() { local } else { game }.join(PATHS[self.rng.usize(..PATHS.len())]);
        if let Ok(before) = fs::read_to_string(&path) {
            self.kept[node].remove(&before);
            fs::remove_file(&path).expect("removes");
        }
        if self.rng.u8(..4) > 0 {
            let text = format!("user {node} step {step}");
            write(&path, &text);
            self.written[node].insert(text.clone());
            self.kept[node].insert(text);
        }
    }

    /// Begins a job that brings the package to a guest, or checks it. It may be refused or fail.
    async fn begin(&mut self, node: usize) {
        self.newest(node).await;
        let (library, game) = (self.node(node).library(), select("game"));
        let _begun = match self.rng.u8(..7) {
            0 => library.get(&game, false).await,
            1 => library.get(&select(&format!("game@{}", self.rng.u32(1..=self.version))), false).await,
            2 => library.install(&game).await,
            3 => library.verify(&game).await,
            4 => {
                let pusher = if self.rng.bool() { AUTHOR } else { 3 - node };
                self.newest(pusher).await;
                let to: Targets = self.node(node).node.peer_id().to_string().parse().expect("a peer");
                let activate_when = self.rng.bool().then_some(100);
                self.node(pusher).library().push(&game, &to, activate_when).await
            }
            _ => library.update("game").await,
        };
    }

    async fn remove(&mut self, node: usize) {
        let (library, whole) = (self.node(node).library(), self.rng.bool());
        let dir = if whole { self.game(node) } else { self.game(node).join("local") };
        let purges = self.rng.bool();
        let doomed = if purges { contents(&dir) } else { BTreeSet::new() };
        let game = select("game");
        self.newest(node).await;
        let begun = match (purges, whole) {
            (true, _) => library.purge(&game, !whole).await,
            (false, true) => library.remove(&game).await,
            (false, false) => library.uninstall(&game).await,
        };
        if let Ok(job) = begun {
            // The node may not have noticed yet that the folder was renamed.
            let was_there = dir.exists();
            let job = self.node(node).ended(job).await;
            assert!(job.state == "done" || !was_there, "BANYAN_SEEDS={}: {:?}", self.seed, job.error);
            self.kept[node].retain(|text| !doomed.contains(text));
        }
    }

    async fn crash(&mut self, node: usize) {
        sleep(Duration::from_millis(self.rng.u64(..60))).await;
        self.nodes.remove(&node).expect("it runs").kill().await;
        self.start(node).await;
    }

    /// Waits until no job runs. Long-running jobs are waiting for a package that nobody has, and are cancelled.
    async fn settle(&self) {
        let mut rounds = 0;
        eventually("all jobs end", async || {
            rounds += 1;
            let mut running = 0;
            // Twice, since a push that ends at one node may just have begun a job at another.
            for mortal in self.nodes.values().chain(self.nodes.values()) {
                let library = mortal.shared.library();
                let jobs = library.jobs().await.expect("it runs").jobs;
                for job in jobs.iter().filter(|job| matches!(&*job.state, "running" | "waiting")) {
                    running += 1;
                    if rounds > 100 {
                        library.cancel(job.id).await.expect("it is known");
                    }
                }
            }
            (running == 0).then_some(())
        })
        .await;
    }

    async fn check(&self, step: usize) {
        let context = format!("BANYAN_SEEDS={}, step {step}", self.seed);
        for (dir, files) in &self.copies {
            assert!(tree(dir) == *files, "{context}: {} was touched", dir.display());
        }
        for node in 0..3 {
            let found = contents(&self.game(node));
            let lost: Vec<_> = self.kept[node].difference(&found).collect();
            assert!(lost.is_empty(), "{context}: node {node} has lost {lost:?}");
            let foreign: Vec<_> =
                found.iter().filter(|it| !self.shared.contains(*it) && !self.written[node].contains(*it)).collect();
            assert!(foreign.is_empty(), "{context}: node {node} has got {foreign:?}");
            let titles = self.node(node).library().view().await.expect("it runs").titles;
            for version in titles.iter().filter(|title| title.name != "other").flat_map(|title| &title.versions) {
                assert!(self.shared_ids.contains(&version.package), "{context}: node {node} lists {version:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_lose_no_byte_and_get_none_that_the_author_did_not_share() {
    for seed in fresh_seeds(1) {
        live_an_evening(seed).await;
    }
}

async fn live_an_evening(seed: u64) {
    let mut evening = Evening {
        seed,
        rng: fastrand::Rng::with_seed(seed),
        dir: tempfile::tempdir().expect("a folder"),
        nodes: BTreeMap::new(),
        version: 0,
        shared_ids: BTreeSet::new(),
        shared: BTreeSet::new(),
        written: Default::default(),
        kept: Default::default(),
        copies: BTreeMap::new(),
    };
    for node in 0..3 {
        evening.start(node).await;
    }
    evening.release().await;
    for step in 0..STEPS {
        let guest = evening.rng.usize(1..3);
        match evening.rng.u8(..31) {
            0..2 => evening.release().await,
            2 => evening.remove(guest).await,
            3..5 => {
                evening.begin(guest).await;
                let victim = if evening.rng.u8(..4) == 0 { AUTHOR } else { guest };
                evening.crash(victim).await;
            }
            5..13 => evening.begin(guest).await,
            13..16 => evening.keep_copy(guest, step),
            16..19 => evening.occupy(guest),
            19 => evening.remove(guest).await,
            _ => evening.play(guest, step),
        }
        evening.settle().await;
        evening.check(step).await;
    }
    // Whatever has happened, each guest can have the newest version whole.
    for guest in 1..3 {
        let (node, newest) = (evening.node(guest), select(&evening.newest(guest).await));
        let author = evening.node(AUTHOR).node.peer_id().to_string();
        let has_it = async || node.library().package(&newest).await.ok()?.version.peers.contains(&author).then_some(());
        eventually("the author is known to have it", has_it).await;
        // The first may be an update, which leaves changed files in place.
        for _ in 0..2 {
            node.done(node.library().install(&newest).await).await;
        }
        node.done(node.library().verify(&newest).await).await;
        assert!(contents(&evening.game(guest)).is_superset(&contents(&evening.game(AUTHOR))), "BANYAN_SEEDS={seed}");
    }
    evening.check(STEPS).await;
    for mortal in evening.nodes.into_values() {
        mortal.kill().await;
    }
}
