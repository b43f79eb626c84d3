//! Health checks that query peers: clock offsets, versions, the path MTU, and members that lose objects.

use banyan_proto::views::{
    checkup::{Finding, Level},
    lag::LagState,
    peers::PeerName,
};
use banyan_system::{
    platform::network,
    problems::{Kind, Report},
    text::some_of,
};
use futures::future::{join, join_all};

use super::reachable;
use crate::{
    core::{Answer, diagnostics::Facts, review::mesh::NAMES_MAX, tracks::health::remedy_for},
    handle::{
        node::Node,
        path::{self, Path},
    },
    types::NodeError,
};

pub(super) const PEER_SILENT: Kind = Kind::warning("peer_silent");
pub(super) const CLOCK_OFF: Kind = Kind::warning("clock_off");
pub(super) const OTHER_VERSION: Kind = Kind::warning("other_version");
/// The probe uses UDP, and tracks mostly TCP. If they stall as well, that is a problem of its own.
pub(super) const PACKETS_LOST: Kind = Kind::warning("packets_lost");
pub(super) const MEMBER_LOSES: Kind = Kind::error("member_loses");
pub(super) const KINDS: [Kind; 5] = [PEER_SILENT, CLOCK_OFF, OTHER_VERSION, PACKETS_LOST, MEMBER_LOSES];

/// Maximum number of linked peers that are probed.
const PROBED_PEERS_MAX: usize = 8;
/// Maximum number of probed peers that are asked to dial this node back.
const DIALLING_BACK_MAX: usize = 2;
/// Maximum number of unreachable peers that are dialled again.
const REDIALLED_MAX: usize = 16;
/// Maximum number of publications about which the mesh is asked.
const PUBLICATIONS_MAX: usize = 16;
/// Clock offset above which a clock is off, in milliseconds.
const CLOCK_OFF_MS: f64 = 2_000.0;

/// The outcome of a check: what has passed or could not be tried, or else a problem.
type Checked = Result<Finding, (Kind, Report)>;

impl Node {
    /// Asks a few peers, and raises and clears the problems that their answers show. Returns the checks that passed.
    pub(super) async fn review_by_probes(&self) -> Result<Vec<Finding>, NodeError> {
        let facts = self.facts().await?;
        let asked = facts.linked.iter().take(PROBED_PEERS_MAX).enumerate();
        // Ask only peers on other machines to dial back: a dial from this machine passes no firewall and no port mapping.
        let dialling_back = facts.remote.min(DIALLING_BACK_MAX);
        let answers = join_all(asked.map(|(index, peer)| self.probe(&peer.peer_id, index < dialling_back)));
        // A failed dial may be minutes old. A dial that succeeds now clears the peer.
        let redials = join_all(facts.unreachable.iter().take(REDIALLED_MAX).map(|far| self.probe(&far.peer_id, false)));
        let ((answers, _), (paths, losers)) =
            join(join(answers, redials), join(self.paths(&facts), self.losers())).await;

        let mut found = losers?;
        let still_linked = self.facts().await?.linked;
        for (peer, answer) in facts.linked.iter().zip(&answers) {
            if answer.is_err() && still_linked.contains(peer) {
                let name = display_name(peer);
                let remedy = "check whether that machine is overloaded or its node is frozen; see `banyan peers ping`";
                found.push((PEER_SILENT, Report::new(&name, format!("{name} is linked, but does not answer"), remedy)));
            }
        }
        let answers: Vec<Answer> = answers.into_iter().flatten().collect();
        let mut passed = vec![reachable::finding(&answers, reachable::is_own)];
        for checked in [clock(&answers), version(&answers), packets(&paths?)] {
            match checked {
                Ok(finding) => passed.push(finding),
                Err(problem) => found.push(problem),
            }
        }
        self.problems().replace_all(&KINDS, found);
        Ok(passed)
    }

    /// Whether large packets reach a sample of the linked peers.
    async fn paths(&self, facts: &Facts) -> Result<Vec<(String, Path)>, NodeError> {
        let known = self.core.call(|core| core.peers()).await?.peers;
        let linked = facts.linked.iter().filter_map(|name| {
            let peer = known.iter().find(|peer| peer.peer_id == name.peer_id)?;
            Some((name, peer.addresses.iter().find_map(|address| path::endpoint(address))?))
        });
        let asked = linked
            .take(PROBED_PEERS_MAX)
            .map(async |(name, at)| (display_name(name), path::probe(at, sends_jumbo()).await));
        Ok(join_all(asked).await)
    }

    /// A problem for each publication of this node that does not reach all of its members.
    async fn losers(&self) -> Result<Vec<(Kind, Report)>, NodeError> {
        let tracks = self.core.call(|core| core.running_publications()).await?;
        let me = self.peer_id().to_string();
        let mut found = Vec::new();
        // An error means that the track has gone meanwhile.
        for lag in join_all(tracks.iter().take(PUBLICATIONS_MAX).map(|track| self.lag(track))).await.iter().flatten() {
            // This node's own losses, and the members that hold it up, are listed without a query.
            let others = lag.members.iter().filter(|member| member.peer_id != me && !member.holds_up);
            let mut losers = others.filter(|member| matches!(member.state, LagState::Losing | LagState::Starved));
            let Some(first) = losers.next() else { continue };
            let mut text = first.sentence(&lag.track);
            if let more @ 1.. = losers.count() {
                text += &format!("; {more} more members lose objects");
            }
            found.push((MEMBER_LOSES, Report::new(&lag.track, text, remedy_for(&lag.track, first))));
        }
        Ok(found)
    }
}

/// Whether this machine sends packets of 9,000 bytes on every interface, and so on the one that leads to a peer.
fn sends_jumbo() -> bool {
    let mtus = network::mtus().unwrap_or_default();
    let mut cards = mtus.iter().filter(|(name, _)| network::is_card(name)).peekable();
    if cards.peek().is_some() {
        return cards.all(|(_, mtu)| *mtu >= 9_000);
    }
    !mtus.is_empty() && mtus.iter().all(|(_, mtu)| *mtu >= 9_000)
}

fn no_peer(check: &str) -> Finding {
    Finding::new(
        check,
        Level::Skipped,
        "there is no peer to test with",
        "run this check again when the node has peers on other machines",
    )
}

fn packets(answers: &[(String, Path)]) -> Checked {
    for (peer, path) in answers {
        if let Path::Narrow(bytes) = path {
            let text = format!("packets of {bytes} bytes do not reach {peer}, but smaller ones do: tracks may stall");
            let remedy = "the path MTU is lower than this machine's MTU (jumbo frames, a VPN); try: ip link set dev NAME mtu \
                 1280";
            return Err((PACKETS_LOST, Report::new(peer, text, remedy)));
        }
    }
    Ok(match answers.iter().filter(|(_, path)| *path == Path::Wide).count() {
        0 => no_peer("packets"),
        reached => Finding::ok("packets", format!("large packets reach {reached} peers")),
    })
}

fn clock(answers: &[Answer]) -> Checked {
    let worst = answers.iter().max_by(|a, b| a.clock_ahead_ms.abs().total_cmp(&b.clock_ahead_ms.abs()));
    let Some(worst) = worst else { return Ok(no_peer("clock")) };
    let (off_ms, rtt_ms) = (worst.clock_ahead_ms.abs(), worst.rtt.as_secs_f64() * 1e3);
    if off_ms - rtt_ms <= CLOCK_OFF_MS {
        let seen = format!("{} peers have the same time, within {:.0} ms", answers.len(), off_ms.max(rtt_ms).ceil());
        return Ok(Finding::ok("clock", seen));
    }
    let name = display_name(&worst.peer);
    let way = if worst.clock_ahead_ms > 0.0 { "ahead of" } else { "behind" };
    let text = format!("the clock of {name} is {:.1} s {way} this one", off_ms / 1e3);
    let remedy = "synchronise the clocks with NTP: timedatectl set-ntp true. Timestamps decide between concurrent retained \
         messages, and appear in logs";
    Err((CLOCK_OFF, Report::new("", text, remedy)))
}

fn version(answers: &[Answer]) -> Checked {
    let own = env!("CARGO_PKG_VERSION");
    let other: Vec<String> = answers
        .iter()
        .filter(|answer| answer.version != own)
        .map(|answer| format!("{} {}", display_name(&answer.peer), answer.version.chars().take(32).collect::<String>()))
        .collect();
    if answers.is_empty() {
        return Ok(no_peer("version"));
    }
    if other.is_empty() {
        return Ok(Finding::ok("version", format!("{} peers run {own} as well", answers.len())));
    }
    let text = format!("this node runs {own}, others do not: {}", some_of(&other, NAMES_MAX, ", "));
    Err((OTHER_VERSION, Report::new("", text, "run the same version everywhere")))
}

pub(super) fn display_name(peer: &PeerName) -> String {
    peer.label.clone().unwrap_or_else(|| peer.peer_id.clone())
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;

    pub(in crate::handle::checkup) fn answer(ahead_ms: f64, version: &str) -> Answer {
        Answer {
            peer: PeerName { peer_id: "p".to_owned(), label: Some("attic".to_owned()) },
            connect: None,
            rtt: Duration::from_millis(4),
            clock_ahead_ms: ahead_ms,
            version: version.to_owned(),
            reached: Vec::new(),
        }
    }

    fn outcome(checked: Checked) -> Result<Level, Kind> {
        checked.map(|finding| finding.level).map_err(|(kind, _)| kind)
    }

    #[test]
    fn clocks_that_are_off_are_told_by_how_much() {
        let checked = |ahead: f64| clock(&[answer(0.0, "1"), answer(ahead, "1")]);
        assert_eq!([1.0, -2_500.0, 2_500.0].map(checked).map(outcome), [Ok(Level::Ok), Err(CLOCK_OFF), Err(CLOCK_OFF)]);
        assert_eq!(outcome(clock(&[])), Ok(Level::Skipped));
        assert!(format!("{:?}", checked(-61_000.0)).contains("attic is 61.0 s behind"));
    }

    #[test]
    fn a_path_for_small_packets_alone_is_a_problem() {
        let checked = |paths: &[Path]| {
            outcome(packets(&paths.iter().map(|path| ("attic".to_owned(), *path)).collect::<Vec<_>>()))
        };
        assert_eq!(checked(&[Path::Wide, Path::Unknown]), Ok(Level::Ok));
        assert_eq!(checked(&[Path::Wide, Path::Narrow(1_500)]), Err(PACKETS_LOST));
        assert_eq!([checked(&[Path::Unknown]), checked(&[])], [Ok(Level::Skipped); 2]);
    }

    #[test]
    fn other_versions_are_named() {
        assert_eq!(outcome(version(&[answer(0.0, env!("CARGO_PKG_VERSION"))])), Ok(Level::Ok));
        assert!(format!("{:?}", version(&[answer(0.0, "0.0.1")]).expect_err("it differs")).contains("attic 0.0.1"));
    }
}
