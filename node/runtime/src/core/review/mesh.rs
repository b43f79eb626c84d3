//! Whether the node has its place in the mesh.
//!
//! Machines come and go, so a lost peer is no problem while others remain. A node without any link is harmed only if something
//! shows that it should have one.

use std::{net::IpAddr, path::PathBuf};

use banyan_proto::views::{Unreachable, standing::ListedPeer};
use banyan_system::{
    problems::{Kind, Problems, RESTART, Report},
    text::some_of,
};
use banyan_transport::host::Stranger;

pub(crate) const NOT_LISTENING: Kind = Kind::harm("not_listening").after(RESTART);
pub(crate) const CUT_OFF: Kind = Kind::harm("cut_off").after(RESTART);
pub(crate) const ALONE: Kind = Kind::doubt("cut_off").after(RESTART);
pub(crate) const NOT_ADMITTED: Kind = Kind::harm("not_admitted");
pub(crate) const NODES_REFUSED: Kind = Kind::doubt("not_admitted");
pub(crate) const IDENTITY_COPIED: Kind = Kind::harm("identity_copied");

/// Maximum number of peers that a text names.
pub(crate) const NAMES_MAX: usize = 5;

/// What the node knows of the other nodes.
#[derive(Debug)]
pub(super) struct Company<'a> {
    pub(super) is_listening: bool,
    /// `None` while the node has a link.
    pub(super) solitude: Option<Solitude>,
    /// The reasons for failed greetings, each with its count.
    pub(super) refusals: Vec<(String, u64)>,
    /// The nodes that have failed admission.
    pub(super) strangers: &'a [Stranger],
    /// The peers of the mesh. Needed only if there are strangers.
    pub(super) known: Vec<ListedPeer>,
    /// Whether another node has this node's identity.
    pub(super) is_doubled: bool,
    /// The peers that were seen running as two processes at once.
    pub(super) twins: Vec<String>,
    pub(super) data_dir: Option<PathBuf>,
}

/// What is known of why a node has no link.
#[derive(Debug, Default)]
pub(super) struct Solitude {
    /// The node's address, if its interface is down.
    pub(super) unplugged: Option<IpAddr>,
    /// Live peers that this node cannot connect to.
    pub(super) unreachable: Vec<Unreachable>,
    /// The port on which this node listens.
    pub(super) port: Option<u16>,
    /// Whether the last peer has left in order.
    pub(super) was_left: bool,
    /// The peers that went last, and together.
    pub(super) vanished: Vec<String>,
    pub(super) bootstrap_failure: Option<String>,
    /// The number of peers that the node remembers from earlier runs.
    pub(super) former: usize,
}

impl Company<'_> {
    pub(super) fn judge(&self, problems: &Problems) {
        let refusal = self.refusal();
        let solitude = match (&refusal, &self.solitude) {
            (Some((NOT_ADMITTED, _)), _) | (_, None) => None,
            (_, Some(solitude)) => solitude.problem(),
        };
        let mut found: Vec<(Kind, Report)> = [refusal, solitude].into_iter().flatten().collect();
        if !self.is_listening {
            let remedy = "give an address of this machine: banyan run --listen /ip4/0.0.0.0/tcp/4001";
            found.push((
                NOT_LISTENING,
                Report::new("", "the node is not listening on any address, so no peer can reach it", remedy),
            ));
        }
        found.extend(self.copies().into_iter().map(|report| (IDENTITY_COPIED, report)));
        problems.replace_all(&[NOT_LISTENING, CUT_OFF, ALONE, NOT_ADMITTED, NODES_REFUSED, IDENTITY_COPIED], found);
        let has_cause_here = self.solitude.as_ref().is_some_and(Solitude::has_cause_here);
        problems.set_cause(has_cause_here.then_some(CUT_OFF));
    }

    fn refusal(&self) -> Option<(Kind, Report)> {
        // A node that has lost its peers was admitted once.
        let is_alone = self.solitude.is_some() && self.known.is_empty();
        let mut reasons: Vec<String> =
            self.refusals.iter().map(|(reason, times)| format!("{reason} ({times} times)")).collect();
        let kinds: Vec<Kind> = self.strangers.iter().filter_map(|it| kind_of(it, &self.known, is_alone)).collect();
        match kinds.len() {
            0 if reasons.is_empty() => return None,
            0 => {}
            1 => reasons.push("1 node belongs to another mesh, or has a different key".to_owned()),
            count => reasons.push(format!("{count} nodes belong to another mesh, or have a different key")),
        }
        let (kind, what) = if kinds.contains(&NOT_ADMITTED) {
            (NOT_ADMITTED, "the node has no mesh, because every peer has rejected it")
        } else {
            (NODES_REFUSED, "connections failed during the handshake")
        };
        let remedy =
            "give all nodes the same --mesh, key and version; `banyan key list` shows the fingerprints of the keys";
        Some((kind, Report::new("", format!("{what}: {}", reasons.join("; ")), remedy)))
    }

    fn copies(&self) -> Vec<Report> {
        let mut reports = Vec::new();
        if self.is_doubled {
            let file = match &self.data_dir {
                Some(folder) => folder.join("identity").display().to_string(),
                None => "its identity file".to_owned(),
            };
            let text =
                "another node uses this node's identity: the data directory was copied, which disrupts both nodes";
            let remedy = format!("on the cloned machine, stop the node, delete {file}, and start the node again");
            reports.push(Report::new("", text, remedy));
        }
        for twin in &self.twins {
            let remedy =
                "a data directory was copied: stop one of the two nodes, delete its identity file, and start it again";
            reports.push(Report::new(twin, format!("two running nodes both claim to be {twin}"), remedy));
        }
        reports
    }
}

/// What the refusal of `stranger` amounts to. Nothing if the node has joined the mesh since, or only shares the network.
fn kind_of(stranger: &Stranger, known: &[ListedPeer], is_alone: bool) -> Option<Kind> {
    let peer_id = stranger.peer.to_string();
    let member = known.iter().find(|listed| listed.peer.peer_id == peer_id);
    let refused_s = stranger.refused.elapsed().as_secs();
    match member {
        Some(member) if member.peer.state == "alive" && member.since_s.is_some_and(|since_s| since_s < refused_s) => {
            None
        }
        _ if is_alone && stranger.was_dialled => Some(NOT_ADMITTED),
        None if stranger.is_neighbour && !is_alone => None,
        _ => Some(NODES_REFUSED),
    }
}

impl Solitude {
    /// Whether the cause is at this node's end, so that its peers and their tracks are not to blame.
    const fn has_cause_here(&self) -> bool {
        self.unplugged.is_some() || !self.was_left && self.vanished.len() > 1
    }

    fn problem(&self) -> Option<(Kind, Report)> {
        const ASK: &str = "check that the other nodes are running and the network is up; see `banyan peers`";
        let names = some_of(&self.vanished, NAMES_MAX, ", ");
        let (kind, text, remedy) = if let Some(ip) = self.unplugged {
            let text = format!("this machine's network is down: the interface of {ip} has no link");
            (CUT_OFF, text, "check this machine's cable or Wi-Fi".to_owned())
        } else if let Some(far) = self.unreachable.first() {
            (CUT_OFF, unreachable(far, self.unreachable.len()), self.firewall_advice())
        } else if self.was_left {
            return None;
        } else if self.vanished.len() > 1 {
            let text = format!("no other node is left: {} were lost at once ({names})", self.vanished.len());
            (CUT_OFF, text, "check the network between this machine and the others".to_owned())
        } else if let Some(failure) = &self.bootstrap_failure {
            // Some machine is the first to be up in the morning. But one that has never joined was told to, and cannot.
            let has_had_peers = self.former > 0 || !self.vanished.is_empty();
            (if has_had_peers { ALONE } else { CUT_OFF }, format!("the node has no mesh: {failure}"), ASK.to_owned())
        } else if !self.vanished.is_empty() {
            (ALONE, format!("no other node is left: {names} is offline, or the network is partitioned"), ASK.to_owned())
        } else if self.former > 0 {
            (ALONE, format!("the node has no mesh: none of its {} former peers answers", self.former), ASK.to_owned())
        } else {
            return None;
        };
        Some((kind, Report::new("", text, remedy)))
    }

    fn firewall_advice(&self) -> String {
        let port = self.port.map_or("the port".to_owned(), |port| format!("port {port}, TCP and UDP,"));
        format!(
            "allow {port} through the firewalls of both machines (ufw allow PORT; firewall-cmd \
             --add-port=PORT/tcp); note that guest Wi-Fi networks isolate their clients"
        )
    }
}

/// The sentence about `count` live peers that cannot be reached, of which `far` is the first.
fn unreachable(far: &Unreachable, count: usize) -> String {
    let name = far.label.as_ref().unwrap_or(&far.peer_id);
    let at = far.addresses.first().map(|address| format!(" at {address}")).unwrap_or_default();
    let others = if count > 1 { format!(", and {} more", count - 1) } else { String::new() };
    format!("{name} was discovered, but cannot be reached{at}: {}{others}", far.reason)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use banyan_gossip::PeerId;

    use super::*;

    #[test]
    fn a_second_mesh_on_the_network_is_no_problem_but_a_node_that_all_refuse_is_harmed() {
        let kind = |is_neighbour, was_dialled, is_alone| {
            let peer = PeerId::from_key_bytes([1; 32]);
            kind_of(&Stranger { peer, refused: Instant::now(), was_dialled, is_neighbour }, &[], is_alone)
        };
        assert_eq!(kind(true, true, false), None);
        assert_eq!(kind(false, false, false), Some(NODES_REFUSED), "somebody was pointed at this node");
        assert_eq!(kind(false, false, true), Some(NODES_REFUSED));
        assert_eq!([kind(true, true, true), kind(false, true, true)], [Some(NOT_ADMITTED); 2]);
    }

    #[test]
    fn being_alone_is_harm_only_with_evidence() {
        let judged = |solitude: Solitude| (solitude.problem().map(|(kind, _)| kind), solitude.has_cause_here());
        let lost = |count| Solitude { vanished: vec!["attic".to_owned(); count], ..Solitude::default() };
        let failure = || Some("it cannot join".to_owned());
        assert_eq!(judged(lost(0)), (None, false));
        assert_eq!(judged(Solitude { former: 3, ..lost(0) }), (Some(ALONE), false));
        assert_eq!(judged(lost(1)), (Some(ALONE), false));
        assert_eq!(judged(lost(2)), (Some(CUT_OFF), true));
        assert_eq!(judged(Solitude { bootstrap_failure: failure(), ..lost(0) }), (Some(CUT_OFF), false));
        assert_eq!(judged(Solitude { bootstrap_failure: failure(), ..lost(1) }), (Some(ALONE), false));
        assert_eq!(judged(Solitude { bootstrap_failure: failure(), former: 3, ..lost(0) }), (Some(ALONE), false));
        assert_eq!(judged(Solitude { unplugged: Some([10, 0, 0, 1].into()), ..lost(1) }), (Some(CUT_OFF), true));
        assert_eq!(judged(Solitude { was_left: true, bootstrap_failure: failure(), ..lost(2) }), (None, false));
    }
}
