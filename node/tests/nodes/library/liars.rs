//! Real nodes, of which one answers wrongly about a package that others have, too.

use std::{fs, path::Path};

use banyan_files::library::fault_injection::{has_seen_wrong_manifest, knows_misstated_size, misstate_sizes};
use banyan_library::piece::PIECE_BYTES;
use banyan_node::{Library, Node, views::library::JobView};
use banyan_testkit::{asynchronous::eventually, listen_address};
use tempfile::TempDir;

use super::liar::{Liar, Lie, PIECES, Told, content};

/// More than fits into all buffers between two nodes, and far less than goes over a link until it is idle.
const REPEATED_BYTES_MAX: u64 = 96 << 20;
/// A block of a file that is being downloaded, before anything is written to it.
const UNWRITTEN: &[u8] = &[0; 1 << 12];

struct Peer {
    node: Node,
    folder: TempDir,
}

impl Peer {
    async fn start(bootstrap: Option<&Self>, package: Option<&[u8]>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        if let Some(bytes) = package {
            fs::create_dir(folder.path().join("set")).expect("makes a folder");
            fs::write(folder.path().join("set/large.bin"), bytes).expect("writes");
            fs::write(folder.path().join("set/version.ini"), "name=set\nversion=1\n").expect("writes");
        }
        let mut builder = Node::builder().mdns(false).listen(listen_address()).library(folder.path());
        if let Some(other) = bootstrap {
            let address = async || other.node.status().await.expect("it runs").addresses.into_iter().next();
            builder = builder.bootstrap(eventually("it listens", address).await);
        }
        Self { node: builder.start().await.expect("it starts"), folder }
    }

    /// Waits until so many others are known to have the package.
    async fn sees(&self, peers: usize) {
        eventually("the sources are known", async || {
            let titles = self.library().view().await.expect("it runs").titles;
            titles.iter().any(|title| title.name == "set" && title.peers == peers).then_some(())
        })
        .await;
    }

    fn library(&self) -> Library {
        self.node.library().expect("it shares a folder")
    }
}

/// One that lies and two that do not, all with the same package.
struct World {
    original: Vec<u8>,
    honest: [Peer; 2],
    liar: Peer,
}

/// What became of a job beside a liar.
struct Outcome {
    /// What is said of the liar.
    state: String,
    told: Told,
}

impl World {
    async fn start() -> Self {
        let original = content((PIECES * PIECE_BYTES) as usize);
        let first = Peer::start(None, Some(&original)).await;
        let second = Peer::start(Some(&first), Some(&original)).await;
        let liar = Peer::start(Some(&first), Some(&original)).await;
        for peer in [&first, &second, &liar] {
            peer.sees(2).await;
        }
        Self { original, honest: [first, second], liar }
    }

    /// A node that knows all three.
    async fn target(&self) -> Peer {
        let target = Peer::start(Some(&self.honest[0]), None).await;
        target.sees(3).await;
        target
    }

    /// Fetches the package while one source lies; the others wait until that is `seen` in what is said of the liar, so
    /// that it has its turn.
    async fn fetch(&self, target: &Peer, lie: Lie, waiting: Lie, seen: impl Fn(&str, Told) -> bool) -> Outcome {
        self.honest.iter().for_each(|honest| Liar::of(&honest.library()).set(waiting));
        let lying = self.liar.library();
        let liar = Liar::of(&lying);
        liar.set(lie);
        let library = target.library();
        let job = library.get(&"set".into(), false).await.expect("it begins");
        let look = async || {
            let view = library.job(job.id).await.expect("it is known");
            self.assert_unspoilt(target.folder.path());
            view
        };
        let name = self.liar.node.peer_id().to_string();
        let state = |view: &JobView| {
            let source = view.sources.iter().find(|source| source.peer_id == name);
            source.map_or_else(String::new, |source| source.state.clone())
        };
        eventually(&format!("the liar is seen: {lie:?}"), async || {
            let view = look().await;
            let is_seen = seen(&state(&view), liar.told());
            assert!(is_seen || view.state != "done", "{lie:?}: the liar was not asked");
            is_seen.then_some(())
        })
        .await;
        self.honest.iter().for_each(|honest| Liar::of(&honest.library()).set(Lie::Nothing));
        let view = eventually("the job ends", async || {
            let view = look().await;
            (!matches!(&*view.state, "running" | "waiting")).then_some(view)
        })
        .await;
        assert_eq!(view.state, "done", "{lie:?}: {:?}", view.error);
        let found = fs::read(target.folder.path().join("set/large.bin")).expect("it is there");
        assert!(found == self.original, "{lie:?}");
        for source in &view.sources {
            let is_liar = source.peer_id == name;
            assert!(if is_liar { source.bytes == 0 } else { !is_left_out(&source.state) }, "{lie:?}: {view:?}");
        }
        let told = liar.told();
        liar.end();
        Outcome { state: state(&view), told }
    }

    /// Below a folder no byte of the package is wrong: what is in place is whole, and what is staged is right or not
    /// written yet.
    fn assert_unspoilt(&self, folder: &Path) {
        let mut folders = vec![folder.to_owned()];
        while let Some(folder) = folders.pop() {
            // What is put in place goes while it is looked at.
            for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    folders.push(entry.path());
                } else if entry.file_name() == "large.bin" {
                    let Ok(found) = fs::read(entry.path()) else { continue };
                    let staged = entry.path().components().any(|part| part.as_os_str() == ".banyan");
                    let right = |(found, right): (&[u8], &[u8])| {
                        // Most blocks are right or unwritten as a whole, which is much quicker to see than byte by byte.
                        let is_partly_written = || found.iter().zip(right).all(|(a, b)| a == b || *a == 0);
                        found == right || (staged && (UNWRITTEN.starts_with(found) || is_partly_written()))
                    };
                    let mut blocks = found.chunks(UNWRITTEN.len()).zip(self.original.chunks(UNWRITTEN.len()));
                    assert!(blocks.all(right), "{} has a wrong byte", entry.path().display());
                    assert!(staged || found.len() == self.original.len(), "{} is not whole", entry.path().display());
                }
            }
        }
    }
}

fn is_left_out(state: &str) -> bool {
    state.starts_with("quarantined: ")
}

#[tokio::test(flavor = "multi_thread")]
async fn who_sends_wrong_pieces_is_left_out_after_two_and_the_others_bring_all() {
    let world = World::start().await;
    for (lie, what) in [
        (Lie::Flips, "it sent pieces that do not match their hash"),
        (Lie::FlipsAndLeaves, "it sent pieces that do not match their hash"),
        (Lie::Expands, "it sent pieces that do not match their hash"),
        (Lie::EndsEarly, "it broke the protocol"),
        (Lie::RunsOver, "it broke the protocol"),
        (Lie::LongBlock, "it broke the protocol"),
        (Lie::OtherPiece, "it "),
        (Lie::NoSuchPiece, "it broke the protocol"),
        (Lie::Repeats, "it "),
    ] {
        let target = world.target().await;
        let outcome = world.fetch(&target, lie, Lie::WaitsWithPieces, |state, _| is_left_out(state)).await;
        let Outcome { state, told } = outcome;
        assert!(state.starts_with(&format!("quarantined: {what}")), "{lie:?}: {state}");
        assert!((1..=2).contains(&told.pieces), "{lie:?}: {told:?}");
        if lie == Lie::Repeats {
            let told = eventually("nobody listens to the liar any more", async || {
                Some(Liar::of(&world.liar.library()).told()).filter(|told| told.stopped)
            })
            .await;
            assert!(told.repeated_bytes < REPEATED_BYTES_MAX, "{told:?}");
        }
        target.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_takes_requests_and_stalls_holds_up_nobody() {
    let world = World::start().await;
    let target = world.target().await;
    let outcome = world.fetch(&target, Lie::Stalls, Lie::WaitsWithPieces, |state, _| state == "stalled").await;
    assert_eq!(outcome.state, "stalled");
    assert!(outcome.told.pieces > 0);
    target.node.shutdown().await;
    // One that answers nothing at all, not even with a manifest.
    let target = world.target().await;
    let outcome = world.fetch(&target, Lie::Waits, Lie::Nothing, |_, _| true).await;
    assert_eq!(outcome.state, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_lies_about_a_manifest_or_a_size_is_left_out_and_the_others_bring_all() {
    let world = World::start().await;
    for lie in [Lie::OtherManifest, Lie::LongManifest] {
        let target = world.target().await;
        let caught = |_: &str, _| has_seen_wrong_manifest(&target.library());
        let outcome = world.fetch(&target, lie, Lie::Waits, caught).await;
        assert!(outcome.told.manifests > 0, "{lie:?}");
        assert_eq!(outcome.state, "quarantined: it broke the protocol", "{lie:?}");
        assert_eq!(outcome.told.pieces, 0, "{lie:?}");
        target.node.shutdown().await;
    }
    let target = world.target().await;
    let manifest = misstate_sizes(&world.liar.library());
    eventually("the wrong size is known", async || knows_misstated_size(&target.library(), &manifest).then_some(()))
        .await;
    let outcome = world.fetch(&target, Lie::Flips, Lie::WaitsWithPieces, |state, _| is_left_out(state)).await;
    assert_eq!((&*outcome.state, outcome.told.pieces), ("quarantined: it broke the protocol", 0));
}
