//! The checks of `banyan doctor` on a running node and its mesh.

mod membership;
mod reachable;
mod tracks;

use std::{net::UdpSocket, path::PathBuf};

use banyan_library::transaction::OWN_DIR;
use banyan_proto::views::{
    checkup::{Checkup, Finding, Level},
    peers::PeerName,
    standing::ListedPeer,
};
use banyan_system::{
    platform::{files, network, process},
    state_file,
};
use futures::future::{join, join_all};

use super::{
    node::Node,
    path::{self, Path},
};
use crate::{
    core::{Answer, Request, insight::Facts},
    types::NodeError,
};

/// Maximum number of linked peers that are probed for their clock and version.
const PROBED_PEERS_MAX: usize = 8;

/// Maximum number of probed peers that are asked to dial this node back.
const DIALLING_BACK_MAX: usize = 2;

/// Maximum number of unreachable peers that are dialled again before they are reported.
const REDIALLED_MAX: usize = 16;

/// The folders of the data directory that have state files. Others may be the user's.
const STATE_FOLDERS: [&str; 2] = ["sendings", "sent-hashes"];

/// The error number of a process that is out of files, on all Unix systems.
const EMFILE: i32 = 24;

/// Clock offset above which the check warns, in milliseconds.
const CLOCK_WARN_MS: f64 = 2_000.0;

/// Clock offset above which the check fails, in milliseconds. Such an offset confuses logs and restarts of nodes.
const CLOCK_FAIL_MS: f64 = 60_000.0;

/// Free disk space below which the check warns, in bytes.
const FREE_BYTES_WARN: u64 = 1 << 30;

/// Free disk space below which the check fails, in bytes.
const FREE_BYTES_FAIL: u64 = 16 << 20;

impl Node {
    /// Checks this node and its view of the mesh, asking a few peers. Takes up to 3 s, or 8 s if a peer does not answer.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn checkup(&self) -> Result<Checkup, NodeError> {
        let before = self.facts().await?;
        let asked = before.linked.iter().take(PROBED_PEERS_MAX).enumerate();
        // Ask only peers on other machines to dial back: a dial from this machine passes no firewall and no port mapping.
        let dialling_back = before.remote.min(DIALLING_BACK_MAX);
        let answers = join_all(asked.map(|(index, peer)| self.probe(&peer.peer_id, index < dialling_back)));
        // A failed dial may be minutes old. A dial that succeeds now clears the peer.
        let redials = before.unreachable.iter().take(REDIALLED_MAX).map(|far| self.probe(&far.peer_id, false));
        let (answers, _) = join(answers, join_all(redials)).await;
        let silent = before.linked.iter().zip(&answers).filter(|(_, answer)| answer.is_err());
        let silent: Vec<PeerName> = silent.map(|(peer, _)| peer.clone()).collect();
        let answers: Vec<Answer> = answers.into_iter().flatten().collect();

        let facts = self.facts().await?;
        let known = self.ask(Request::PeerList).await?.peers;
        let mut findings = vec![
            membership::node(&facts.standing),
            membership::peers(&facts, &silent),
            clock(&answers),
            version(&answers),
            reachable::finding(&answers, reachable::is_own),
            Self::packets(&facts, &known).await,
            membership::mesh(&facts, &self.admission().strangers(), &known),
            identity(&facts),
        ];
        findings.extend(tracks::findings(&self.track_standings().await?));
        self.check_lag(&mut findings).await?;
        findings.extend(self.video.findings());
        findings.push(open_files());
        let roots = match self.library() {
            Some(library) => library.view().await.map(|view| view.roots).unwrap_or_default(),
            None => Vec::new(),
        };
        let roots: Vec<PathBuf> = roots.into_iter().map(|root| PathBuf::from(root.path)).collect();
        findings.extend(lost_state(&facts, &roots));
        findings.extend(facts.data_dir.into_iter().chain(roots).map(disk));
        Ok(Checkup::new(findings))
    }

    /// Checks whether large packets reach a sample of the linked peers.
    async fn packets(facts: &Facts, known: &[ListedPeer]) -> Finding {
        let linked = facts.linked.iter().filter_map(|name| {
            let peer = known.iter().map(|listed| &listed.peer).find(|peer| peer.peer_id == name.peer_id)?;
            Some((name, peer.addresses.iter().find_map(|address| path::endpoint(address))?))
        });
        let asked = linked
            .take(PROBED_PEERS_MAX)
            .map(async |(name, at)| (display_name(name), path::probe(at, sends_jumbo()).await));
        packets(&join_all(asked).await)
    }
}

/// Whether this machine sends packets of 9,000 bytes.
fn sends_jumbo() -> bool {
    network::mtus().unwrap_or_default().iter().any(|(_, mtu)| *mtu >= 9_000)
}

fn packets(answers: &[(String, Path)]) -> Finding {
    let narrow = answers.iter().find_map(|(peer, path)| match path {
        Path::Narrow(bytes) => Some((peer, bytes)),
        _ => None,
    });
    if let Some((peer, bytes)) = narrow {
        let seen = format!(
            "packets of {bytes} bytes do not reach {peer}, smaller ones do: links come about, and objects stand still"
        );
        let next = "the network between carries less than this machine sends (jumbo frames, a VPN): ip link set dev NAME mtu 1280";
        return Finding::new("packets", Level::Fail, seen, next);
    }
    match answers.iter().filter(|(_, path)| *path == Path::Wide).count() {
        0 => Finding::new(
            "packets",
            Level::Skipped,
            "no peer was there to try large packets with",
            "look again with peers",
        ),
        reached => Finding::ok("packets", format!("large ones reach {reached} peers")),
    }
}

fn clock(answers: &[Answer]) -> Finding {
    let worst = answers.iter().max_by(|a, b| a.clock_ahead_ms.abs().total_cmp(&b.clock_ahead_ms.abs()));
    let Some(worst) = worst else {
        return Finding::new("clock", Level::Skipped, "no peer was there to compare with", "look again with peers");
    };
    let off = worst.clock_ahead_ms.abs() - worst.rtt.as_secs_f64() * 1e3;
    let way = if worst.clock_ahead_ms > 0.0 { "ahead of" } else { "behind" };
    let seen = format!(
        "of {} clocks the one of {} is the farthest off: {:.1} s {way} this one",
        answers.len(),
        display_name(&worst.peer),
        worst.clock_ahead_ms.abs() / 1e3
    );
    let next = "set the clocks by NTP: timedatectl set-ntp true. They decide between last values that are written at once, and people read logs by them";
    match off {
        off if off > CLOCK_FAIL_MS => Finding::new("clock", Level::Fail, seen, next),
        off if off > CLOCK_WARN_MS => Finding::new("clock", Level::Warn, seen, next),
        _ => Finding::ok(
            "clock",
            format!("{} peers have the same time, within {:.0} ms", answers.len(), {
                worst.clock_ahead_ms.abs().max(worst.rtt.as_secs_f64() * 1e3).ceil()
            }),
        ),
    }
}

fn version(answers: &[Answer]) -> Finding {
    let own = env!("CARGO_PKG_VERSION");
    let other: Vec<String> = answers
        .iter()
        .filter(|answer| answer.version != own)
        .map(|answer| format!("{} {}", display_name(&answer.peer), answer.version.chars().take(32).collect::<String>()))
        .collect();
    if answers.is_empty() {
        return Finding::new("version", Level::Skipped, "no peer was there to compare with", "look again with peers");
    }
    if other.is_empty() {
        return Finding::ok("version", format!("{} peers run {own} as well", answers.len()));
    }
    let seen = format!("this node runs {own}, others do not: {}", other.join(", "));
    Finding::new("version", Level::Warn, seen, "run the same version everywhere")
}

fn identity(facts: &Facts) -> Finding {
    if facts.doubled {
        let file = facts
            .data_dir
            .as_ref()
            .map_or("its identity file".into(), |dir| dir.join("identity").display().to_string());
        let next = format!(
            "on the machine that is the copy: stop the node, remove {file}, start it again; it gets a new identity"
        );
        let seen = "another node has this node's identity: the data directory was copied, and both are hindered";
        return Finding::new("identity", Level::Fail, seen, next);
    }
    if facts.twins.is_empty() {
        return Finding::ok("identity", "no peer was met in two places");
    }
    let twins = facts.twins.iter().map(display_name).collect::<Vec<_>>().join(", ");
    let seen = format!("two nodes at the same time say that they are {twins}");
    let next = "a data directory was copied: stop one of the two, remove its identity file, start it again";
    Finding::new("identity", Level::Fail, seen, next)
}

fn open_files() -> Finding {
    let limit = process::open_files_max();
    let open = match process::open_files() {
        Some(open) => open as u64,
        // Counting the files takes a file.
        None if is_out_of_files() => limit.unwrap_or_default(),
        None => 0,
    };
    let seen = |limit: u64| format!("the node has {open} files open of {limit} that it may open");
    match limit {
        None => Finding::ok("open_files", format!("the node has {open} files open, and no limit")),
        Some(limit) if open < limit / 4 * 3 => Finding::ok("open_files", seen(limit)),
        Some(limit) => {
            let next = "give it more: LimitNOFILE=65536 in the unit, or ulimit -n before the start";
            Finding::new("open_files", Level::Fail, seen(limit), next)
        }
    }
}

fn is_out_of_files() -> bool {
    UdpSocket::bind(("127.0.0.1", 0)).is_err_and(|error| error.raw_os_error() == Some(EMFILE))
}

/// A warning for each file that was set aside or cannot be read, in the data directory and in the libraries at `roots`.
fn lost_state(facts: &Facts, roots: &[PathBuf]) -> Vec<Finding> {
    let mut folders = Vec::new();
    if let Some(data_dir) = &facts.data_dir {
        folders.push(data_dir.clone());
        folders.extend(STATE_FOLDERS.map(|name| data_dir.join(name)));
    }
    folders.extend(roots.iter().map(|root| root.join(OWN_DIR)));
    let losses = folders.iter().flat_map(|folder| state_file::losses(folder));
    losses.map(|loss| Finding::new("disk", Level::Warn, loss.to_string(), loss.remedy())).collect()
}

fn disk(path: PathBuf) -> Finding {
    let shown = path.display();
    match files::free_bytes(&path) {
        Err(error) => {
            let next = "is the disk mounted, and the folder yours?";
            Finding::new("disk", Level::Fail, format!("{shown} cannot be looked at: {error}"), next)
        }
        Ok(free) => {
            let seen = format!("{shown} has {} MiB free", free >> 20);
            match free {
                free if free < FREE_BYTES_FAIL => {
                    Finding::new("disk", Level::Fail, seen, "make room: nothing can be stored")
                }
                free if free < FREE_BYTES_WARN => {
                    Finding::new("disk", Level::Warn, seen, "make room before it is full")
                }
                _ => Finding::ok("disk", seen),
            }
        }
    }
}

fn display_name(peer: &PeerName) -> String {
    peer.label.clone().unwrap_or_else(|| peer.peer_id.clone())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    pub(super) fn answer(ahead_ms: f64, version: &str) -> Answer {
        Answer {
            peer: PeerName { peer_id: "p".to_owned(), label: Some("attic".to_owned()) },
            connect: None,
            rtt: Duration::from_millis(4),
            clock_ahead_ms: ahead_ms,
            version: version.to_owned(),
            reached: Vec::new(),
        }
    }

    #[test]
    fn clocks_that_are_off_are_told_by_how_much() {
        let level = |ahead: f64| clock(&[answer(0.0, "1"), answer(ahead, "1")]).level;
        assert_eq!([1.0, -2_500.0, 2_500.0, -61_000.0].map(level), [Level::Ok, Level::Warn, Level::Warn, Level::Fail]);
        assert_eq!(clock(&[]).level, Level::Skipped);
        let seen = clock(&[answer(-61_000.0, "1")]).seen;
        assert!(seen.contains("attic") && seen.contains("61.0 s behind"), "{seen}");
    }

    #[test]
    fn a_path_for_small_packets_alone_is_a_failure() {
        let level =
            |paths: &[Path]| packets(&paths.iter().map(|path| ("attic".to_owned(), *path)).collect::<Vec<_>>()).level;
        assert_eq!(level(&[Path::Wide, Path::Unknown]), Level::Ok);
        assert_eq!(level(&[Path::Wide, Path::Narrow(1_500)]), Level::Fail);
        assert_eq!([level(&[Path::Unknown]), level(&[])], [Level::Skipped; 2]);
    }

    #[test]
    fn other_versions_are_named() {
        assert_eq!(version(&[answer(0.0, env!("CARGO_PKG_VERSION"))]).level, Level::Ok);
        let finding = version(&[answer(0.0, "0.0.1")]);
        assert!(finding.level == Level::Warn && finding.seen.contains("attic 0.0.1"), "{finding:?}");
    }
}
