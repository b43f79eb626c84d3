//! Nodes with libraries, and packages for them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use banyan_node::{
    Accept, Builder, Library, LibraryError, Node, Selector,
    views::library::{JobView, VersionView},
};
use banyan_testkit::{LIMIT, asynchronous::eventually, listen_address};
use tokio::runtime::Runtime;

use super::liar::{Liar, Lie};

pub(crate) struct Shared {
    pub(crate) node: Node,
    pub(crate) folder: PathBuf,
}

/// A node on a runtime of its own, which can be killed.
pub(crate) struct Mortal {
    pub(crate) shared: Shared,
    pub(crate) runtime: Runtime,
}

impl Mortal {
    pub(crate) async fn start(folder: &Path, bootstrap: Option<&Shared>) -> Self {
        Self::run(folder, Shared::builder(folder, bootstrap).await).await
    }

    /// Takes what is pushed.
    pub(crate) async fn accepting(folder: &Path, bootstrap: &Shared) -> Self {
        let builder = Shared::builder(folder, Some(bootstrap)).await;
        Self::run(folder, builder.library_accept(Accept::All)).await
    }

    pub(crate) async fn run(folder: &Path, builder: Builder) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("starts");
        let node = runtime.spawn(builder.start()).await.expect("no panic").expect("it starts");
        Self { shared: Shared { node, folder: folder.to_owned() }, runtime }
    }

    /// Kills the node without telling its peers.
    pub(crate) async fn kill(self) {
        let killed = tokio::task::spawn_blocking(move || self.runtime.shutdown_timeout(LIMIT));
        killed.await.expect("no panic");
    }
}

impl Shared {
    pub(crate) async fn builder(folder: &Path, bootstrap: Option<&Self>) -> Builder {
        let builder = Node::builder().mdns(false).listen(listen_address()).library(folder);
        match bootstrap {
            Some(other) => builder.bootstrap(other.address().await),
            None => builder,
        }
    }

    pub(crate) async fn start(folder: &Path, bootstrap: Option<&Self>) -> Self {
        let node = Self::builder(folder, bootstrap).await.start().await.expect("it starts");
        Self { node, folder: folder.to_owned() }
    }

    /// Serves about `mib` MiB from now on, and then holds all downloads until [`Shared::resume`]. A job reports its
    /// progress only four times a second, so a test that merely watched it could not act before the download ends.
    pub(crate) fn pause_after(&self, mib: u32) {
        Liar::of(&self.library()).set(Lie::WaitsAfter(mib));
    }

    pub(crate) fn resume(&self) {
        Liar::of(&self.library()).set(Lie::Nothing);
    }

    /// Waits until `job` has fetched `mib` MiB. Its source must [pause](Shared::pause_after) a little later.
    pub(crate) async fn fetched(&self, job: &JobView, mib: u64) {
        let view = eventually("enough is fetched", async || {
            let view = self.library().job(job.id).await.expect("it is known");
            (view.bytes >= mib << 20).then_some(view)
        });
        assert_eq!(view.await.state, "running");
    }

    pub(crate) async fn address(&self) -> String {
        eventually("it listens", async || self.node.status().await.expect("it runs").addresses.into_iter().next()).await
    }

    pub(crate) fn library(&self) -> Library {
        self.node.library().expect("it shares a folder")
    }

    /// Waits until `peers` other nodes are known to have this version of a title.
    pub(crate) async fn sees(&self, name: &str, version: &str, peers: usize) -> VersionView {
        eventually(&format!("{peers} peers have {name} {version}"), async || {
            let view = self.library().view().await.expect("it runs");
            let mut versions = view.titles.into_iter().filter(|title| title.name == name).flat_map(|it| it.versions);
            versions.find(|found| found.version == version && found.peers.len() == peers)
        })
        .await
    }

    pub(crate) async fn has(&self, name: &str, version: &str, here: Option<&str>) {
        eventually(&format!("{name} {version} is {here:?} here"), async || {
            let view = self.library().view().await.expect("it runs");
            let mut versions = view.titles.into_iter().filter(|title| title.name == name).flat_map(|it| it.versions);
            let found = versions.find(|found| found.version == version);
            (found.and_then(|found| found.here).as_deref() == here).then_some(())
        })
        .await;
    }

    pub(crate) async fn ended(&self, job: JobView) -> JobView {
        eventually("the job ends", async || {
            let view = self.library().job(job.id).await.expect("it is known");
            (!matches!(view.state.as_str(), "running" | "waiting")).then_some(view)
        })
        .await
    }

    pub(crate) async fn done(&self, job: Result<JobView, LibraryError>) -> JobView {
        let job = self.ended(job.expect("it begins")).await;
        assert_eq!(job.state, "done", "{:?}", job.error);
        job
    }
}

/// Starts a node that shares `game` 1 in `a`, and returns it after another has fetched that into `b` and stopped.
pub(crate) async fn fetched_once(a: &Path, b: &Path) -> Shared {
    package(a, "game", "1", 1000);
    let host = Shared::start(a, None).await;
    let guest = Shared::start(b, Some(&host)).await;
    guest.sees("game", "1", 1).await;
    guest.done(guest.library().get(&select("game"), false).await).await;
    guest.node.shutdown().await;
    host
}

/// Bytes that do not shrink, and of which no two pieces are the same. Longer content begins with shorter content.
pub(crate) fn content(bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes.next_multiple_of(8)];
    fastrand::Rng::with_seed(1).fill(&mut content);
    content.truncate(bytes);
    content
}

/// Writes a package of a large file, a small one in a folder and an empty one.
pub(crate) fn package(library: &Path, name: &str, version: &str, large_bytes: usize) {
    let folder = library.join(name);
    fs::create_dir_all(folder.join("data")).expect("makes folders");
    fs::write(folder.join("large.bin"), content(large_bytes)).expect("writes");
    fs::write(folder.join("data/small"), version).expect("writes");
    fs::write(folder.join("data/empty"), "").expect("writes");
    fs::write(folder.join("version.ini"), format!("name={name}\nversion={version}\n")).expect("writes");
}

pub(crate) fn same(a: &Path, b: &Path) -> bool {
    ["large.bin", "data/small", "data/empty", "version.ini"]
        .iter()
        .all(|file| fs::read(a.join(file)).ok().is_some_and(|bytes| Some(bytes) == fs::read(b.join(file)).ok()))
}

/// The content of every file below `dir`, by its path from there.
pub(crate) fn tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("lists").map(|entry| entry.expect("lists")) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            files.extend(tree(&entry.path()).into_iter().map(|(path, bytes)| (name.join(path), bytes)));
        } else {
            files.insert(name, fs::read(entry.path()).expect("reads"));
        }
    }
    files
}

/// Copies the files of a folder, with the hidden ones.
pub(crate) fn copy_tree(from: &Path, to: &Path) {
    for (path, bytes) in tree(from) {
        fs::create_dir_all(to.join(&path).parent().expect("is in a folder")).expect("makes folders");
        fs::write(to.join(path), bytes).expect("writes");
    }
}

pub(crate) fn folders<const N: usize>() -> [tempfile::TempDir; N] {
    std::array::from_fn(|_| tempfile::tempdir().expect("a folder"))
}

pub(crate) fn select(text: &str) -> Selector {
    text.into()
}
