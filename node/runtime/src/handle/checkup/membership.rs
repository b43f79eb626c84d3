//! The checks `node`, `peers` and `mesh`: whether the node runs, has its peers, and is admitted.

use banyan_proto::views::{
    Unreachable,
    checkup::{Finding, Level},
    peers::PeerName,
    standing::ListedPeer,
};
use banyan_transport::host::Stranger;

use super::display_name;
use crate::core::{insight::Facts, standing::Standing};

/// Maximum number of peers that a finding names.
const NAMES_MAX: usize = 5;

pub(super) fn node(standing: &Standing) -> Finding {
    let status = &standing.status;
    if standing.is_leaving {
        return Finding::new("node", Level::Fail, "it is leaving the mesh", "start it again when it has ended");
    }
    let addresses = match status.addresses.len() {
        0 => {
            let next = "name an address of this machine: banyan run --listen /ip4/0.0.0.0/tcp/4001";
            return Finding::new("node", Level::Fail, "it listens nowhere, so that nobody can reach it", next);
        }
        1 => "1 address".to_owned(),
        count => format!("{count} addresses"),
    };
    Finding::ok(
        "node",
        format!("runs in mesh {}, listens on {addresses}, offers {} slots", status.mesh, status.capacity),
    )
}

/// `silent` are the linked peers that have not answered a probe.
///
/// Lost peers are named, but are no warning while others remain: the mesh works without them, and machines come and go.
pub(super) fn peers(facts: &Facts, silent: &[PeerName]) -> Finding {
    let standing = &facts.standing;
    if let Some(far) = facts.unreachable.first() {
        return unreachable(facts, far);
    }
    let lost = names(&standing.lost);
    if let Some(isolation) = &standing.isolation {
        let seen = if lost.is_empty() { isolation.clone() } else { format!("{isolation} ({lost})") };
        let next = "do the other nodes run, and is the network up? see `banyan peers` and `banyan peers show PEER`";
        return Finding::new("peers", Level::Fail, seen, next);
    }
    if standing.status.peers == 0 {
        let next = "start another node of the same --mesh; where multicast does not pass, with --bootstrap HOST:PORT";
        return Finding::new("peers", Level::Warn, "no other node is known", next);
    }
    let mut seen = format!("{} other nodes are known, {} linked", standing.status.peers, facts.linked.len());
    if standing.suspect > 0 {
        seen += &format!("; {} suspected of being gone", standing.suspect);
    }
    if !lost.is_empty() {
        seen += &format!("; {} lost: {lost}", standing.lost.len());
    }
    let silent: Vec<PeerName> = silent.iter().filter(|peer| facts.linked.contains(peer)).cloned().collect();
    if silent.is_empty() {
        return Finding::ok("peers", seen);
    }
    let level = if silent.len() == facts.linked.len() { Level::Fail } else { Level::Warn };
    let next = "is that machine overloaded, or its node stopped? see `banyan peers ping PEER`";
    Finding::new("peers", level, format!("{seen}; no answer from {}", names(&silent)), next)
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

/// `strangers` are the nodes that have failed admission, and `known` the peers of the mesh.
pub(super) fn mesh(facts: &Facts, strangers: &[Stranger], known: &[ListedPeer]) -> Finding {
    // A node that has lost its peers was admitted once. The check of the peers reports that loss.
    let is_alone = facts.linked.is_empty() && known.is_empty();
    let mut level = if facts.refusals.is_empty() { Level::Ok } else { Level::Warn };
    let mut reasons: Vec<String> =
        facts.refusals.iter().map(|(reason, times)| format!("{reason} ({times} times)")).collect();
    let levels: Vec<Level> = strangers.iter().filter_map(|stranger| severity(stranger, known, is_alone)).collect();
    if let Some(worst) = levels.iter().max() {
        level = level.max(*worst);
        reasons.push(match levels.len() {
            1 => "1 node is of another mesh, or has another key".to_owned(),
            count => format!("{count} nodes are of another mesh, or have another key"),
        });
    }
    let reasons = reasons.join("; ");
    let next = "give all nodes the same --mesh, key and version; `banyan key list` shows the fingerprints of the keys";
    match level {
        Level::Fail => Finding::new("mesh", level, format!("this node is admitted nowhere: {reasons}"), next),
        Level::Warn => Finding::new("mesh", level, format!("connections did not become links: {reasons}"), next),
        _ if reasons.is_empty() => {
            Finding::ok("mesh", format!("no connection from outside {} was refused", facts.standing.status.mesh))
        }
        _ => Finding::ok("mesh", format!("the network is shared: {reasons}")),
    }
}

/// How bad the refusal of `stranger` is. `None` if the node has joined the mesh since.
fn severity(stranger: &Stranger, known: &[ListedPeer], is_alone: bool) -> Option<Level> {
    let peer_id = stranger.peer.to_string();
    let member = known.iter().find(|listed| listed.peer.peer_id == peer_id);
    let refused_s = stranger.refused.elapsed().as_secs();
    match member {
        Some(member) if member.peer.state == "alive" && member.since_s.is_some_and(|since_s| since_s < refused_s) => {
            None
        }
        _ if is_alone && stranger.was_dialled => Some(Level::Fail),
        None if stranger.is_neighbour && !is_alone => Some(Level::Ok),
        _ => Some(Level::Warn),
    }
}

/// The first few of `peers`, separated by commas.
fn names(peers: &[PeerName]) -> String {
    let mut names: Vec<String> = peers.iter().take(NAMES_MAX).map(display_name).collect();
    if peers.len() > NAMES_MAX {
        names.push("…".to_owned());
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use banyan_gossip::PeerId;

    use super::*;

    #[test]
    fn a_second_mesh_on_the_network_is_no_warning_but_a_node_that_all_refuse_fails() {
        let level = |is_neighbour, was_dialled, is_alone| {
            let peer = PeerId::from_key_bytes([1; 32]);
            severity(&Stranger { peer, refused: Instant::now(), was_dialled, is_neighbour }, &[], is_alone)
        };
        assert_eq!(level(true, true, false), Some(Level::Ok));
        assert_eq!(level(false, false, false), Some(Level::Warn), "somebody was pointed at this node");
        assert_eq!(level(false, false, true), Some(Level::Warn));
        assert_eq!([level(true, true, true), level(false, true, true)], [Some(Level::Fail); 2]);
    }
}
