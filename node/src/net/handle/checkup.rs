//! The checks of `banyan doctor` on a running node and its mesh.

use std::path::PathBuf;

use futures::future::join_all;

use super::{
    node::Node,
    path::{self, Path},
};
use crate::{
    net::{
        core::{Answer, insight::Facts},
        types::NodeError,
    },
    platform::{files, network, process},
    views::{
        Unreachable,
        checkup::{Checkup, Finding, Level},
        peers::PeerName,
    },
};

/// Maximum number of linked peers that are probed for their clock and version.
const PROBED_PEERS_MAX: usize = 8;

/// Maximum number of probed peers that are asked to dial this node back.
const DIALLING_BACK_MAX: usize = 2;

/// Clock offset above which the check warns, in milliseconds.
const CLOCK_WARN_MS: f64 = 2_000.0;

/// Clock offset above which the check fails, in milliseconds. Such an offset confuses logs and restarts of nodes.
const CLOCK_FAIL_MS: f64 = 60_000.0;

/// Free disk space below which the check warns, in bytes.
const FREE_BYTES_WARN: u64 = 1 << 30;

/// Free disk space below which the check fails, in bytes.
const FREE_BYTES_FAIL: u64 = 16 << 20;

impl Node {
    /// Checks this node and its view of the mesh, asking a few peers. Takes up to 3 s.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn checkup(&self) -> Result<Checkup, NodeError> {
        let mut facts = self.facts().await?;
        let door = self.admission().view();
        if door.refused > 0 {
            facts.refusals.push(("of another mesh, or without a key of this one".to_owned(), door.refused));
        }
        let asked = facts.linked.iter().take(PROBED_PEERS_MAX).enumerate();
        // Ask only peers on other machines to dial back: a dial from this machine passes no firewall and no port mapping.
        let dialling_back = facts.remote.min(DIALLING_BACK_MAX);
        let answers = join_all(asked.map(|(index, peer)| self.probe(&peer.peer_id, index < dialling_back))).await;
        let answers: Vec<Answer> = answers.into_iter().flatten().collect();
        let mut findings = vec![node(&facts), peers(&facts), clock(&answers), version(&answers), reachable(&answers)];
        findings.push(self.packets(&facts).await);
        findings.extend([mesh(&facts), identity(&facts)]);
        findings.extend(tracks(&facts));
        findings.push(open_files());
        let roots = match self.library() {
            Some(library) => library.view().await.map(|view| view.roots).unwrap_or_default(),
            None => Vec::new(),
        };
        let roots = roots.into_iter().map(|root| PathBuf::from(root.path));
        findings.extend(facts.data_dir.into_iter().chain(roots).map(disk));
        Ok(Checkup::new(findings))
    }

    /// Checks whether large packets reach a sample of the linked peers.
    async fn packets(&self, facts: &Facts) -> Finding {
        let known = self.peers().await.map(|view| view.peers).unwrap_or_default();
        let linked = facts.linked.iter().filter_map(|name| {
            let peer = known.iter().find(|peer| peer.peer_id == name.peer_id)?;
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

fn node(facts: &Facts) -> Finding {
    if facts.listens == 0 {
        let next = "name an address of this machine: banyan run --listen /ip4/0.0.0.0/tcp/4001";
        return Finding::new("node", Level::Fail, "it listens nowhere, so that nobody can reach it", next);
    }
    let addresses = if facts.listens == 1 { "1 address".to_owned() } else { format!("{} addresses", facts.listens) };
    Finding::ok("node", format!("runs in mesh {}, listens on {addresses}, offers {} slots", facts.mesh, facts.capacity))
}

fn peers(facts: &Facts) -> Finding {
    let linked = facts.linked.len();
    if let Some(far) = facts.unreachable.first() {
        return unreachable(facts, far);
    }
    match (facts.peers, linked) {
        (0, _) => {
            let next =
                "start another node of the same --mesh; where multicast does not pass, with --bootstrap HOST:PORT";
            Finding::new("peers", Level::Warn, "no other node is known", next)
        }
        (known, 0) => {
            let next = "is a firewall between them? see `banyan peers show PEER` for what a dial comes to";
            Finding::new("peers", Level::Fail, format!("{known} nodes are known, but none is linked"), next)
        }
        (known, linked) => Finding::ok("peers", format!("{known} other nodes are known, {linked} linked")),
    }
}

/// The finding for live peers that cannot be reached.
fn unreachable(facts: &Facts, far: &Unreachable) -> Finding {
    let name = far.label.as_ref().unwrap_or(&far.peer_id);
    let at = far.addresses.first().map(|address| format!(" at {address}")).unwrap_or_default();
    let others = match facts.unreachable.len() - 1 {
        0 => String::new(),
        others => format!(", and {others} more"),
    };
    let seen = format!("{name} is there, but cannot be reached{at}: {}{others}", far.reason);
    let port = facts.port.map_or("the port".to_owned(), |port| format!("port {port}, TCP and UDP,"));
    let next = format!(
        "let {port} through the firewalls of both machines (ufw allow PORT; firewall-cmd --add-port=PORT/tcp); wireless networks \
         for guests keep their clients apart"
    );
    let level = if facts.linked.is_empty() { Level::Fail } else { Level::Warn };
    Finding::new("peers", level, seen, next)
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

fn reachable(answers: &[Answer]) -> Finding {
    let mut dialled: Vec<(&PeerName, &(String, bool))> =
        answers.iter().flat_map(|answer| answer.reached.iter().map(move |reached| (&answer.peer, reached))).collect();
    // A node with only link-local addresses also advertises its loopback addresses, for peers on the same machine.
    let is_loopback = |address: &str| address.starts_with("/ip4/127.") || address.starts_with("/ip6/::1/");
    if dialled.iter().any(|(_, (address, _))| !is_loopback(address)) {
        dialled.retain(|(_, (address, _))| !is_loopback(address));
    }
    let Some((peer, _)) = dialled.first() else {
        let seen = "no other machine dialled a TCP address of this node back";
        return Finding::new("reachable", Level::Skipped, seen, "look again with peers; UDP is not checked");
    };
    let list = |wanted: bool| {
        let texts = dialled.iter().filter(|(_, (_, reached))| *reached == wanted).map(|(_, (text, _))| text.as_str());
        texts.collect::<std::collections::BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
    };
    if dialled.iter().all(|(_, (_, reached))| *reached) {
        return Finding::ok("reachable", format!("{} could dial {}", display_name(peer), list(true)));
    }
    let next = "open the port in the firewall, or listen on a fixed one: --listen /ip4/0.0.0.0/tcp/4001; behind a port mapping \
                name the outer address: --advertise HOST:PORT";
    if dialled.iter().any(|(_, (_, reached))| *reached) {
        let seen = format!("{} could dial {}, but not {}", display_name(peer), list(true), list(false));
        return Finding::new("reachable", Level::Warn, seen, next);
    }
    Finding::new("reachable", Level::Fail, format!("{} could not dial {}", display_name(peer), list(false)), next)
}

fn mesh(facts: &Facts) -> Finding {
    if facts.refusals.is_empty() {
        return Finding::ok("mesh", format!("no connection from outside {} was refused", facts.mesh));
    }
    let reasons = facts.refusals.iter().map(|(reason, times)| format!("{reason} ({times} times)"));
    let seen = format!("connections did not become links: {}", reasons.collect::<Vec<_>>().join("; "));
    let next = "fine if two meshes share this network; else give all nodes the same --mesh, key and version";
    Finding::new("mesh", Level::Warn, seen, next)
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

fn tracks(facts: &Facts) -> Vec<Finding> {
    if facts.parentless.is_empty() {
        return vec![Finding::ok("tracks", "every track that this node follows comes in")];
    }
    let finding = |(track, state): &(String, String)| {
        Finding::new("tracks", Level::Warn, format!("{track}: {state}"), format!("see banyan why {track}"))
    };
    facts.parentless.iter().take(8).map(finding).collect()
}

fn open_files() -> Finding {
    let (limit, open) = (process::open_files_max(), process::open_files().unwrap_or_default());
    let seen = |limit: u64| format!("the node has {open} files open of {limit} that it may open");
    match limit {
        None => Finding::ok("open_files", format!("the node has {open} files open, and no limit")),
        Some(limit) if (open as u64) < limit / 4 * 3 => Finding::ok("open_files", seen(limit)),
        Some(limit) => {
            let next = "give it more: LimitNOFILE=65536 in the unit, or ulimit -n before the start";
            Finding::new("open_files", Level::Fail, seen(limit), next)
        }
    }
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

    fn answer(ahead_ms: f64, version: &str, reached: &[bool]) -> Answer {
        Answer {
            peer: PeerName { peer_id: "p".to_owned(), label: Some("attic".to_owned()) },
            connect: None,
            rtt: Duration::from_millis(4),
            clock_ahead_ms: ahead_ms,
            version: version.to_owned(),
            reached: reached.iter().map(|reached| ("/ip4/10.0.0.1/tcp/1".to_owned(), *reached)).collect(),
        }
    }

    #[test]
    fn clocks_that_are_off_are_told_by_how_much() {
        let level = |ahead: f64| clock(&[answer(0.0, "1", &[]), answer(ahead, "1", &[])]).level;
        assert_eq!([1.0, -2_500.0, 2_500.0, -61_000.0].map(level), [Level::Ok, Level::Warn, Level::Warn, Level::Fail]);
        assert_eq!(clock(&[]).level, Level::Skipped);
        let seen = clock(&[answer(-61_000.0, "1", &[])]).seen;
        assert!(seen.contains("attic") && seen.contains("61.0 s behind"), "{seen}");
    }

    #[test]
    fn peers_that_cannot_dial_back_are_a_failure_and_some_that_can_a_warning() {
        let level = |reached: &[bool]| reachable(&[answer(0.0, "1", reached)]).level;
        assert_eq!(level(&[true, true]), Level::Ok);
        assert_eq!(level(&[true, false]), Level::Warn);
        assert_eq!(level(&[false]), Level::Fail);
        assert_eq!(level(&[]), Level::Skipped);
        let mut on_a_cable = answer(0.0, "1", &[true]);
        on_a_cable.reached.push(("/ip6/::1/tcp/1".to_owned(), false));
        assert_eq!(reachable(&[on_a_cable]).level, Level::Ok);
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
        assert_eq!(version(&[answer(0.0, env!("CARGO_PKG_VERSION"), &[])]).level, Level::Ok);
        let finding = version(&[answer(0.0, "0.0.1", &[])]);
        assert!(finding.level == Level::Warn && finding.seen.contains("attic 0.0.1"), "{finding:?}");
    }
}
