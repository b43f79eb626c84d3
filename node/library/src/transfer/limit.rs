//! Finds what has limited a transfer: of all resources of its nodes, the one that was busy for the longest time.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

/// A resource that was busy for less than this share of the transfer has not limited it. A rate limit may have.
const BUSY_SHARE_MIN: f64 = 0.5;
/// Busy processors make disks and links seem busy too. So they are the limit if they reach this share of the longest time.
const PROCESSORS_SHARE: f64 = 0.85;

/// For how long the resources of one node were busy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// The time for which its threads have run or waited to run, divided by the number of its processors.
    pub processors: Duration,
    /// The time in which a read, a write or a sync was under way.
    pub disk: Duration,
    /// For each peer, the time for which all connections to it were full.
    pub network: Vec<(PeerId, Duration)>,
}

/// A resource of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// All of its processors.
    Processors,
    /// The disk that it reads or writes.
    Disk,
    /// The path to this peer.
    Network(PeerId),
}

impl Usage {
    /// The node and the resource that have limited a transfer which `took` so long.
    #[must_use]
    pub fn limit(
        took: Duration,
        (sender, own): (PeerId, &Self),
        receivers: &BTreeMap<PeerId, Self>,
    ) -> Option<(PeerId, Resource)> {
        let resources = receivers.iter().chain([(&sender, own)]).flat_map(|(node, usage)| {
            let own = [(Resource::Processors, usage.processors), (Resource::Disk, usage.disk)];
            // The links to other nodes have carried other transfers.
            let links = usage.network.iter().filter(|(to, _)| receivers.contains_key(to));
            let network = links.map(|(to, time)| (Resource::Network(*to), *time));
            own.into_iter().chain(network).map(|(resource, time)| (*node, resource, time.as_secs_f64()))
        });
        let weighted = |(_, resource, seconds): &(_, _, f64)| match resource {
            Resource::Processors => seconds / PROCESSORS_SHARE,
            Resource::Disk | Resource::Network(_) => *seconds,
        };
        let busy = resources.filter(|(.., seconds)| *seconds >= BUSY_SHARE_MIN * took.as_secs_f64());
        busy.max_by(|one, other| weighted(one).total_cmp(&weighted(other))).map(|(node, resource, _)| (node, resource))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_resource_on_the_path_is_the_limit_and_busy_processors_explain_the_others() {
        let [a, b, other] = [1, 2, 3].map(|byte| PeerId::from_key_bytes([byte; 32]));
        let usage = |[processors, disk, network]: [u64; 3], to| Usage {
            processors: Duration::from_secs(processors),
            disk: Duration::from_secs(disk),
            network: vec![(to, Duration::from_secs(network)), (other, Duration::from_secs(100))],
        };
        for (at_a, at_b, expected) in [
            ([10, 20, 95], [10, 70, 0], Some((a, Resource::Network(b)))),
            ([10, 20, 30], [10, 90, 0], Some((b, Resource::Disk))),
            ([10, 20, 95], [90, 80, 0], Some((b, Resource::Processors))),
            ([60, 20, 95], [10, 10, 0], Some((a, Resource::Network(b)))),
            ([10, 20, 30], [10, 40, 100], None),
        ] {
            let limit = Usage::limit(Duration::from_secs(100), (a, &usage(at_a, b)), &[(b, usage(at_b, a))].into());
            assert_eq!(limit, expected, "{at_a:?} {at_b:?}");
        }
    }
}
