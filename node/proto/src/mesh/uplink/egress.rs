//! Detects that the outgoing link of this node's site is the bottleneck of a track.
//!
//! Many links are slower outbound than inbound. A chain that passes through such a site runs at the outward rate. So the relay
//! at the site's exit publishes that rate in its row (gossiped peer-table entry), as the *egress limit*, and trees put the site
//! last.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{
    Context, Flow, Traffic,
    backlog::{BACKLOG_FOR, BacklogMeter},
};

/// Lifetime of a limit. A site that is last sends nothing, so only expiry tests its link again.
const LIMIT_LIFETIME: Duration = Duration::from_secs(600);

/// The egress limit that this node has found, and the backlog that may lead to one.
#[derive(Debug, Default)]
pub(super) struct Egress {
    backlog: BacklogMeter,
    /// Bytes a second, and the time of the measurement.
    limit: Option<(u64, Instant)>,
}

impl Egress {
    pub(super) fn limit(&self) -> Option<u64> {
        self.limit.map(|(rate, _)| rate)
    }

    /// Whether the limit is missing, or older than one measurement.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.limit.is_none_or(|(_, at)| now >= at + BACKLOG_FOR)
    }

    /// Records a sample. `exit` is the flow of an unpaced (full-speed) track to a far child, if there is one.
    /// Returns the rate to that child each time a backlog has lasted for [`BACKLOG_FOR`].
    fn measure(&mut self, now: Instant, exit: Option<&Flow>) -> Option<u64> {
        self.limit.take_if(|(_, at)| now >= *at + LIMIT_LIFETIME);
        self.backlog.note(now, exit.map(|flow| (flow.bytes, !flow.behind.is_zero())))
    }

    /// Sets or renews the limit. Competing traffic only lowers a measurement, so only a clearly higher rate replaces the limit.
    fn confirm(&mut self, now: Instant, rate: u64) {
        let kept = self.limit().filter(|known| rate <= known.saturating_add(known / 4));
        self.limit = Some((kept.unwrap_or(rate), now));
    }

    /// Updates the limit from a traffic sample.
    pub(super) fn watch(&mut self, now: Instant, cx: &Context<'_>, traffic: &Traffic) {
        let exits = cx.unpaced_flows(traffic).filter(|flow| cx.table.is_far(&cx.me, &flow.child));
        let exit = exits.max_by_key(|flow| (!flow.behind.is_zero(), flow.bytes));
        if let Some((rate, flow)) = self.measure(now, exit).zip(exit) {
            self.suspect(now, cx, &flow.child, rate);
        }
    }

    /// Sets the limit if this site's link is the reason why the far `child` gets only `rate`.
    pub(super) fn suspect(&mut self, now: Instant, cx: &Context<'_>, child: &PeerId, rate: u64) {
        if queues_to_third_sites(cx, child) {
            self.confirm(now, rate);
        }
    }
}

/// Whether the paths to the sites other than that of `child` have a queue too. These paths share only this site's link, so
/// the queue is not in the link of the child's site. A survey cannot see the link of a node that is alone in its site.
fn queues_to_third_sites(cx: &Context<'_>, child: &PeerId) -> bool {
    let third: Vec<PeerId> =
        cx.linked().filter(|peer| cx.table.is_far(&cx.me, peer) && cx.table.is_far(child, peer)).collect();
    // Each site has one vote: a large site may have a queue in its own link.
    let mut votes: BTreeMap<Option<&str>, i32> = BTreeMap::new();
    for (peer, queues) in third.iter().filter_map(|peer| Some((peer, cx.paths.has_queue(peer)?))) {
        // A host that is alone in its site and has joined under load mistakes the queue for path delay, and has no neighbour to
        // correct that.
        if !queues && is_alone(cx, peer) && cx.paths.is_found_far(peer) {
            continue;
        }
        *votes.entry(cx.table.site(peer)).or_default() += if queues { 1 } else { -1 };
    }
    let most_queue = 4 * votes.values().filter(|vote| **vote > 0).count() > 3 * votes.len();
    !third.is_empty() && (most_queue || is_alone(cx, &cx.me))
}

/// Whether `peer` is the only member of its site.
fn is_alone(cx: &Context<'_>, peer: &PeerId) -> bool {
    cx.table.site_members(peer).is_some_and(|members| members.len() == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_rises_and_expires_but_does_not_fall() {
        let (mut egress, now) = (Egress::default(), Instant::now());
        for (rate, limit) in [(1_000, 1_000), (400, 1_000), (1_100, 1_000), (2_000, 2_000)] {
            egress.confirm(now, rate);
            assert_eq!(egress.limit(), Some(limit));
        }
        egress.measure(now + LIMIT_LIFETIME, None);
        assert_eq!(egress.limit(), None);
    }
}
