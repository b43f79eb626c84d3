//! Detects membership problems: partitions, isolation, refused nodes and duplicate identities.
//!
//! Machines come and go, so a lost peer is no problem while most others remain. A node reports an error only if there is evidence
//! that it should reach more of its mesh than it does. The texts say what the node has observed, and leave the causes to the
//! remedy.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use banyan_proto::views::Unreachable;
use banyan_system::{
    problems::{Kind, Problems, RESTART, Report},
    text::some_of,
};

pub(crate) const NOT_LISTENING: Kind = Kind::error("not_listening").after(RESTART);
pub(crate) const CUT_OFF: Kind = Kind::error("cut_off").after(RESTART);
pub(crate) const ALONE: Kind = Kind::warning("cut_off").after(RESTART);
/// Detecting the dead peers has already taken up to 15 s, so this delay is shorter than the time allowed for a restart.
pub(crate) const PARTITIONED: Kind = Kind::error("partitioned").after(Duration::from_secs(10));
pub(crate) const NEVER_JOINED: Kind = Kind::error("not_joined").after(RESTART);
pub(crate) const NOT_REJOINED: Kind = Kind::warning("not_joined").after(RESTART);
/// A machine's replacement may start before the machine is declared dead.
pub(crate) const LABEL_SHARED: Kind = Kind::warning("label_shared").after(RESTART);
pub(crate) const NOT_ADMITTED: Kind = Kind::error("not_admitted");
/// A new neighbour may dial this node before multicast DNS has announced it.
pub(crate) const NODES_REFUSED: Kind = Kind::warning("not_admitted").after(Duration::from_secs(5));
pub(crate) const IDENTITY_COPIED: Kind = Kind::error("identity_copied");

/// Maximum number of peers that a text names.
pub(crate) const NAMES_MAX: usize = 5;

/// The evidence about other nodes, from which the membership problems are derived.
#[derive(Debug, Default)]
pub(super) struct MembershipEvidence {
    pub(super) is_listening: bool,
    /// `None` while the node has a link.
    pub(super) isolation: Option<Isolation>,
    pub(super) split: Option<Split>,
    /// The reasons for failed greetings, each with its count.
    pub(super) refusals: Vec<(String, u64)>,
    /// The nodes that have failed admission.
    pub(super) refused: Vec<Refused>,
    /// Whether the node at a bootstrap address has failed admission.
    pub(super) is_bootstrap_foreign: bool,
    /// Whether the peer table has another row than this node's.
    pub(super) has_met_peers: bool,
    /// Whether the node remembers a peer from before its start, also one that has left.
    pub(super) had_peers: bool,
    /// Whether another node has this node's identity.
    pub(super) is_duplicated: bool,
    /// The peers that were seen running as two processes at once.
    pub(super) twins: Vec<String>,
    /// The labels that several running nodes share, each with the short ids of those nodes.
    pub(super) shared_labels: Vec<(String, Vec<String>)>,
    pub(super) data_dir: Option<PathBuf>,
}

/// Evidence that a node is partitioned from much of its mesh.
#[derive(Debug)]
pub(super) enum Split {
    /// These peers were lost together, and `live` others are left.
    Lost { names: Vec<String>, live: usize },
    /// These peers were live before a restart. Since then neither their machines nor a bootstrap address have answered.
    Silent { names: Vec<String>, live: usize },
    /// No bootstrap address has ever led to a member.
    NeverJoined { failure: String },
    /// No bootstrap address has led to a member since the start, and most former peers have not been seen. They may all be
    /// switched off.
    Unseen { count: usize, failure: String },
}

/// A node that has failed admission.
#[derive(Debug, Clone, Copy)]
pub(super) struct Refused {
    pub(super) was_member: bool,
    pub(super) was_dialled: bool,
    /// Whether multicast DNS has found it.
    pub(super) is_neighbour: bool,
}

/// The state of the local network address over which a node had its last links.
#[derive(Debug, Clone, Copy)]
pub(super) enum InterfaceFault {
    NoCarrier(IpAddr),
    NoAddress(IpAddr),
    /// The machine has a new address instead.
    Moved(IpAddr),
}

/// The possible causes of a node's isolation (having no link).
#[derive(Debug, Default)]
pub(super) struct Isolation {
    pub(super) interface_fault: Option<InterfaceFault>,
    /// Live peers that this node cannot connect to.
    pub(super) unreachable: Vec<Unreachable>,
    /// The port on which this node listens.
    pub(super) port: Option<u16>,
    /// Whether the last peer has left gracefully.
    pub(super) was_left: bool,
    /// The most recent group of peers that disappeared together.
    pub(super) vanished: Vec<String>,
    /// Whether that group has several peers, some not yet declared dead, and this machine was not asleep when they disappeared.
    pub(super) is_losing_several: bool,
    pub(super) bootstrap_failure: Option<String>,
    /// The number of peers that the node remembers from earlier runs.
    pub(super) former: usize,
}

impl MembershipEvidence {
    pub(super) fn judge(&self, problems: &Problems) {
        let refusal = self.refusal();
        let separation = if matches!(refusal, Some((NOT_ADMITTED, _))) { None } else { self.separation() };
        let mut found: Vec<(Kind, Report)> = [refusal, separation].into_iter().flatten().collect();
        if !self.is_listening {
            let remedy = "give an address of this machine: banyan run --listen /ip4/0.0.0.0/tcp/4001";
            found.push((
                NOT_LISTENING,
                Report::new("", "the node is not listening on any address, so no peer can reach it", remedy),
            ));
        }
        found.extend(self.copies().into_iter().map(|report| (IDENTITY_COPIED, report)));
        for (label, ids) in &self.shared_labels {
            let text = format!("{} nodes have the label {label}: {}", ids.len(), some_of(ids, NAMES_MAX, ", "));
            let remedy = "give each its own --label or host name, since commands and logs tell nodes apart by it";
            found.push((LABEL_SHARED, Report::new(label, text, remedy)));
        }
        let kinds = [
            NOT_LISTENING,
            CUT_OFF,
            ALONE,
            PARTITIONED,
            NEVER_JOINED,
            NOT_REJOINED,
            NOT_ADMITTED,
            NODES_REFUSED,
            IDENTITY_COPIED,
            LABEL_SHARED,
        ];
        problems.replace_all(&kinds, found);
        problems.set_cause(self.has_cause_here().then_some(CUT_OFF));
    }

    /// Whether this node has never had a peer, and has found nodes of another mesh that its user may have meant to join.
    pub(super) fn is_alone_among_strangers(&self) -> bool {
        self.isolation.is_some()
            && !self.has_met_peers
            && !self.had_peers
            && self.refused.iter().any(|it| it.is_neighbour)
    }

    /// Whether the cause is at this node's end, so that its peers and their tracks are not to blame.
    fn has_cause_here(&self) -> bool {
        let Some(isolation) = &self.isolation else { return false };
        matches!(isolation.interface_fault, Some(InterfaceFault::NoCarrier(_) | InterfaceFault::NoAddress(_)))
            || isolation.is_losing_several
            || matches!(self.split, Some(Split::Lost { .. }))
    }

    /// The problem of a node that reaches none of its mesh, or too little.
    fn separation(&self) -> Option<(Kind, Report)> {
        match &self.isolation {
            Some(isolation) => isolation.problem(self.split.as_ref()),
            None => self.split.as_ref().map(Split::problem),
        }
    }

    fn refusal(&self) -> Option<(Kind, Report)> {
        // A node that has lost its peers was admitted once.
        let is_outside = self.isolation.is_some() && !self.has_met_peers;
        let is_rejected =
            is_outside && self.refused.iter().any(|it| it.was_dialled && (it.was_member || self.is_bootstrap_foreign));
        let mut reasons: Vec<String> =
            self.refusals.iter().map(|(reason, times)| format!("{reason} ({times} times)")).collect();
        // Nodes dial all their neighbours, also those of unrelated meshes.
        match self.refused.iter().filter(|it| it.was_member || !it.is_neighbour || is_rejected).count() {
            0 if reasons.is_empty() => return None,
            0 => {}
            1 => reasons.push("1 node belongs to another mesh, or has a different key".to_owned()),
            count => reasons.push(format!("{count} nodes belong to another mesh, or have a different key")),
        }
        let (kind, what) = if is_rejected {
            (NOT_ADMITTED, "the node has no mesh, because every peer has rejected it")
        } else {
            (NODES_REFUSED, "connections failed during the handshake")
        };
        let remedy = "nodes of one mesh need the same --mesh, key and version; `banyan status` shows the key's \
                      fingerprint, and `banyan join` takes the key from an invitation";
        Some((kind, Report::new("", format!("{what}: {}", reasons.join("; ")), remedy)))
    }

    fn copies(&self) -> Vec<Report> {
        let mut reports = Vec::new();
        if self.is_duplicated {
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

const CHECK_NETWORK: &str =
    "check those machines and the network to them. If they are gone permanently, run `banyan forget` with their names";

impl Split {
    /// The problem of a node that still has links.
    fn problem(&self) -> (Kind, Report) {
        const CHECK_BOOTSTRAP: &str = "check that node and the network to it, or correct --bootstrap";
        let of = |names: &[String], live: &usize| format!("{} of {} peers", names.len(), names.len() + live);
        let (kind, text, remedy) = match self {
            Self::Lost { names, live } => {
                let text = format!("{} were lost at once: {}", of(names, live), some_of(names, NAMES_MAX, ", "));
                (PARTITIONED, text, CHECK_NETWORK)
            }
            Self::Silent { names, live } => {
                let (share, names) = (of(names, live), some_of(names, NAMES_MAX, ", "));
                (PARTITIONED, format!("{share} have not answered since this node's restart: {names}"), CHECK_NETWORK)
            }
            Self::NeverJoined { failure } => {
                let text = format!("the node has peers, but has never reached one at a bootstrap address; {failure}");
                (NEVER_JOINED, text, CHECK_BOOTSTRAP)
            }
            Self::Unseen { count, failure } => {
                let text = format!("the node has not seen {count} of its former peers since its start, and {failure}");
                (NOT_REJOINED, text, CHECK_BOOTSTRAP)
            }
        };
        (kind, Report::new("", text, remedy))
    }
}

impl Isolation {
    fn problem(&self, split: Option<&Split>) -> Option<(Kind, Report)> {
        const ASK: &str = "check that the other nodes are running and the network is up; see `banyan peers`";
        const CHECK_CABLE: &str = "check this machine's cable or Wi-Fi";
        let lost_at_once = |names: &[String]| {
            format!("no other node is left: {} were lost at once ({})", names.len(), some_of(names, NAMES_MAX, ", "))
        };
        let (kind, text, remedy) = if let Some(interface_fault) = self.interface_fault {
            let (kind, text, remedy) = match interface_fault {
                InterfaceFault::NoCarrier(ip) => {
                    (CUT_OFF, format!("this machine's network is down: the interface of {ip} has no link"), CHECK_CABLE)
                }
                InterfaceFault::NoAddress(ip) => {
                    (CUT_OFF, format!("this machine has lost its address {ip}"), CHECK_CABLE)
                }
                InterfaceFault::Moved(ip) => (
                    ALONE,
                    format!("this machine has a new address instead of {ip}, and reaches no peer from there"),
                    "the node rejoins when the machine is back in its network; from elsewhere, use `banyan join`",
                ),
            };
            (kind, text, remedy.to_owned())
        } else if let Some(far) = self.unreachable.first() {
            (CUT_OFF, unreachable(far, self.unreachable.len()), self.firewall_advice())
        } else if let Some(Split::Lost { names, .. }) = split {
            (CUT_OFF, lost_at_once(names), CHECK_NETWORK.to_owned())
        } else if self.is_losing_several {
            (CUT_OFF, lost_at_once(&self.vanished), CHECK_NETWORK.to_owned())
        } else if let Some(silent @ Split::Silent { .. }) = split {
            return Some((CUT_OFF, silent.problem().1));
        } else if self.was_left {
            return None;
        } else if let Some(failure) = &self.bootstrap_failure {
            // One machine must be the first to start, so being alone can be normal. But a node that has never joined is failing
            // to do what it was configured to do.
            let has_had_peers = self.former > 0 || !self.vanished.is_empty();
            (if has_had_peers { ALONE } else { CUT_OFF }, format!("the node has no mesh: {failure}"), ASK.to_owned())
        } else if !self.vanished.is_empty() {
            let names = some_of(&self.vanished, NAMES_MAX, ", ");
            (ALONE, format!("no other node is left: the connection to {names} was lost"), ASK.to_owned())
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
    use super::*;

    fn names(count: usize) -> Vec<String> {
        vec!["attic".to_owned(); count]
    }

    #[test]
    fn a_second_mesh_on_the_network_is_no_harm_but_a_node_that_its_own_mesh_refuses_is_harmed() {
        let neighbour = Refused { was_member: false, was_dialled: true, is_neighbour: true };
        // `former` is `None` for a node with a link.
        let kind = |refused, former: Option<usize>, is_bootstrap_foreign| {
            let (isolation, had_peers) = (former.map(|_| Isolation::default()), former != Some(0));
            let refused = vec![refused];
            let membership = MembershipEvidence {
                isolation,
                refused,
                is_bootstrap_foreign,
                had_peers,
                ..MembershipEvidence::default()
            };
            membership.refusal().map(|(kind, _)| kind)
        };
        assert_eq!([None, Some(3), Some(0)].map(|it| kind(neighbour, it, false)), [None; 3]);
        assert_eq!(kind(neighbour, Some(0), true), Some(NOT_ADMITTED));
        let member = Refused { was_member: true, ..neighbour };
        assert_eq!([None, Some(3)].map(|it| kind(member, it, false)), [Some(NODES_REFUSED), Some(NOT_ADMITTED)]);
        let caller = Refused { was_member: false, was_dialled: false, is_neighbour: false };
        assert_eq!([None, Some(3)].map(|it| kind(caller, it, false)), [Some(NODES_REFUSED); 2]);
    }

    #[test]
    fn being_alone_is_harm_only_with_evidence() {
        let judged_with = |isolation: Isolation, split| {
            let membership = MembershipEvidence { isolation: Some(isolation), split, ..MembershipEvidence::default() };
            (membership.separation().map(|(kind, _)| kind), membership.has_cause_here())
        };
        let judged = |isolation| judged_with(isolation, None);
        let lost = |count| Isolation { vanished: names(count), ..Isolation::default() };
        let (failure, ip) = (|| Some("it cannot join".to_owned()), [10, 0, 0, 1].into());
        assert_eq!(judged(lost(0)), (None, false));
        assert_eq!(judged(Isolation { former: 3, ..lost(0) }), (Some(ALONE), false));
        assert_eq!(judged(lost(2)), (Some(ALONE), false));
        assert_eq!(judged(Isolation { is_losing_several: true, ..lost(2) }), (Some(CUT_OFF), true));
        assert_eq!(judged(Isolation { bootstrap_failure: failure(), ..lost(0) }), (Some(CUT_OFF), false));
        assert_eq!(judged(Isolation { bootstrap_failure: failure(), ..lost(1) }), (Some(ALONE), false));
        assert_eq!(judged(Isolation { bootstrap_failure: failure(), former: 3, ..lost(0) }), (Some(ALONE), false));
        assert_eq!(
            judged(Isolation { interface_fault: Some(InterfaceFault::NoCarrier(ip)), ..lost(1) }),
            (Some(CUT_OFF), true)
        );
        assert_eq!(
            judged(Isolation { interface_fault: Some(InterfaceFault::Moved(ip)), ..lost(2) }),
            (Some(ALONE), false)
        );
        let left = || Isolation { was_left: true, bootstrap_failure: failure(), ..lost(2) };
        assert_eq!(judged(left()), (None, false));
        assert_eq!(judged_with(left(), Some(Split::Lost { names: names(3), live: 0 })), (Some(CUT_OFF), true));
        assert_eq!(judged_with(lost(0), Some(Split::Silent { names: names(3), live: 0 })), (Some(CUT_OFF), false));
    }
}
