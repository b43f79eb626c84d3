//! The check `reachable`: whether other machines can dial this node.
//!
//! A peer dials all addresses of a node at once, and needs only one to work. Most machines also have addresses that lead
//! nowhere from outside: bridges of containers and virtual machines, VPNs, link-local ones. Their failure means nothing.
//!
//! Nor is it a problem if nobody can dial this node, as behind NAT: the peers that were asked have a link to it all the same.

use std::collections::BTreeSet;

use banyan_proto::views::checkup::{Finding, Level};
use banyan_transport::host::is_this_machine;

use super::probes::display_name;
use crate::core::Answer;

const ADVICE: &str = "no action is needed: this node dials out, and peers forward for it. Behind port forwarding, --advertise \
     HOST:PORT lets them dial it directly";

/// Whether `address` belongs to an interface of this machine.
pub(super) fn is_own(address: &str) -> bool {
    address.parse().is_ok_and(|address| is_this_machine(&address))
}

/// Judges the dial-backs in `answers`. `is_own` tells the addresses of this machine's interfaces.
pub(super) fn finding(answers: &[Answer], is_own: impl Fn(&str) -> bool) -> Finding {
    let dialled = answers.iter().filter(|answer| !answer.reached.is_empty());
    let (succeeded, failed): (Vec<&Answer>, Vec<&Answer>) =
        dialled.partition(|answer| answer.reached.iter().any(|(_, reached)| *reached));
    match (succeeded.first(), failed.first()) {
        (None, None) => {
            let seen = "no other machine tested a TCP connection back to this node";
            Finding::new(
                "reachable",
                Level::Skipped,
                seen,
                "run this check again when the node has peers on other machines; UDP is not checked",
            )
        }
        (None, Some(failed)) => Finding::new("reachable", Level::Skipped, could_not(failed), ADVICE),
        (Some(succeeded), Some(failed)) => {
            let seen = format!("{}, but {}", could(succeeded), could_not(failed));
            Finding::new("reachable", Level::Skipped, seen, ADVICE)
        }
        (Some(succeeded), None) => reached(succeeded, is_own),
    }
}

/// The finding for a node that `answer`'s peer has reached at one address at least.
fn reached(answer: &Answer, is_own: impl Fn(&str) -> bool) -> Finding {
    let unreached = addresses(answer, false);
    if unreached.is_empty() {
        return Finding::ok("reachable", could(answer));
    }
    if answer.reached.iter().any(|(address, reached)| *reached && is_own(address)) {
        return Finding::ok("reachable", format!("{}; it does not need {unreached}", could(answer)));
    }
    // One success proves little here: the address may be that of a load balancer, which leads to this node only by chance.
    let seen = format!("{}, which is not an address of this machine, but not {unreached}", could(answer));
    let next = "this is normal behind port forwarding; to check only the forwarded address, set --advertise HOST:PORT";
    Finding::new("reachable", Level::Skipped, seen, next)
}

fn could(answer: &Answer) -> String {
    format!("{} could dial {}", display_name(&answer.peer), addresses(answer, true))
}

fn could_not(answer: &Answer) -> String {
    format!("{} could not dial {}", display_name(&answer.peer), addresses(answer, false))
}

/// The addresses whose dial-back had the result `wanted`, separated by commas.
fn addresses(answer: &Answer, wanted: bool) -> String {
    let matching = answer.reached.iter().filter(|(_, reached)| *reached == wanted);
    let sorted: BTreeSet<&str> = matching.map(|(address, _)| address.as_str()).collect();
    Vec::from_iter(sorted).join(", ")
}

#[cfg(test)]
mod tests {
    use super::{super::probes::tests::answer, *};

    const LAN: &str = "/ip4/10.0.0.1/tcp/1";
    const BRIDGE: &str = "/ip4/172.17.0.1/tcp/1";
    const MAPPED: &str = "/ip4/192.0.2.1/tcp/1";

    /// The level for the dial-backs of several peers.
    fn level(peers: &[&[(&str, bool)]]) -> Level {
        let mut answers = Vec::new();
        for results in peers {
            let reached = results.iter().map(|(address, reached)| ((*address).to_owned(), *reached)).collect();
            answers.push(Answer { reached, ..answer(0.0, "1") });
        }
        finding(&answers, |address| address != MAPPED).level
    }

    #[test]
    fn one_address_that_works_is_enough_for_a_peer() {
        assert_eq!(level(&[&[(LAN, true)]]), Level::Ok);
        for other in [BRIDGE, "/ip4/100.64.0.1/tcp/1", "/ip4/169.254.0.1/tcp/1", "/ip6/::1/tcp/1"] {
            assert_eq!(level(&[&[(other, false), (LAN, true)], &[]]), Level::Ok, "{other}");
        }
    }

    #[test]
    fn a_node_that_peers_cannot_dial_back_neither_passes_nor_fails() {
        assert_eq!(level(&[&[(LAN, false), (BRIDGE, false)]]), Level::Skipped);
        assert_eq!(level(&[&[(LAN, true)], &[(LAN, false)]]), Level::Skipped);
        assert_eq!(level(&[&[]]), Level::Skipped);
    }

    #[test]
    fn an_outer_address_counts_in_full_only_if_it_is_the_only_one() {
        assert_eq!(level(&[&[(MAPPED, true), (BRIDGE, false)]]), Level::Skipped);
        assert_eq!(level(&[&[(MAPPED, true)]]), Level::Ok);
    }
}
