//! Detects that the outgoing link of this node's site is the bottleneck of a track.
//!
//! Many links are narrower outwards than inwards. A chain that passes through such a site runs at the outward rate. So the relay
//! at the site's exit names that rate in its row, as the *egress limit*, and trees put the site last.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{Context, Flow, SAMPLE_EVERY, Traffic};

/// A backlog must stand for this long in all, and ends after as long a break. A shorter backlog may be a burst, or a child that
/// catches up after a move.
pub(super) const BACKLOG_FOR: Duration = Duration::from_secs(1);
/// Lifetime of a limit. A site that is last sends nothing, so only expiry tests its link again.
const LIMIT_LIFETIME: Duration = Duration::from_secs(600);

/// A recurring backlog towards a far child. The connection's buffers hold most of a small window, so even the relay at the
/// bottleneck sees a backlog in only a part of its samples.
#[derive(Debug, Clone, Copy)]
struct Backlog {
    first_seen: Instant,
    last_seen: Instant,
    sampled_at: Instant,
    /// The total time of the samples that have shown the backlog.
    stood: Duration,
    /// Bytes sent to the child since `first_seen`.
    sent: u64,
}

impl Backlog {
    const fn new(now: Instant) -> Self {
        Self { first_seen: now, last_seen: now, sampled_at: now, stood: Duration::ZERO, sent: 0 }
    }
}

/// The egress limit that this node has found, and the backlog that may lead to one.
#[derive(Debug, Default)]
pub(super) struct Egress {
    backlog: Option<Backlog>,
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

    /// Records a sample. `exit` is the flow of an unpaced track to a far child, if there is one.
    /// Returns the rate to that child each time a backlog has stood for [`BACKLOG_FOR`].
    fn measure(&mut self, now: Instant, exit: Option<&Flow>) -> Option<u64> {
        self.limit.take_if(|(_, at)| now >= *at + LIMIT_LIFETIME);
        self.backlog.take_if(|backlog| exit.is_none() || now > backlog.last_seen + BACKLOG_FOR);
        let (sent, is_behind) = exit.map(|flow| (flow.bytes, !flow.behind.is_zero()))?;
        let Some(backlog) = &mut self.backlog else {
            self.backlog = is_behind.then(|| Backlog::new(now));
            return None;
        };
        backlog.sent += sent;
        let interval = now.saturating_duration_since(std::mem::replace(&mut backlog.sampled_at, now));
        if is_behind {
            // A much longer interval is a stall of this node, and says nothing about the link.
            (backlog.last_seen, backlog.stood) = (now, backlog.stood + interval.min(2 * SAMPLE_EVERY));
        }
        let ended = (backlog.stood >= BACKLOG_FOR).then(|| std::mem::replace(backlog, Backlog::new(now)))?;
        Some((ended.sent as f64 / now.duration_since(ended.first_seen).as_secs_f64()) as u64)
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
    let is_alone = |peer: &PeerId| cx.table.site_members(peer).is_some_and(|members| members.len() == 1);
    let third: Vec<PeerId> =
        cx.linked().filter(|peer| cx.table.is_far(&cx.me, peer) && cx.table.is_far(child, peer)).collect();
    // Each site has one vote: a large site may have a queue in its own link.
    let mut votes: BTreeMap<Option<&str>, i32> = BTreeMap::new();
    for (peer, queues) in third.iter().filter_map(|peer| Some((peer, cx.paths.has_queue(peer)?))) {
        // A lone host that has joined under load takes the queue for distance, and has no neighbour to correct that.
        if !queues && is_alone(peer) && cx.paths.is_found_far(peer) {
            continue;
        }
        *votes.entry(cx.table.site(peer)).or_default() += if queues { 1 } else { -1 };
    }
    let most_queue = 4 * votes.values().filter(|vote| **vote > 0).count() > 3 * votes.len();
    !third.is_empty() && (most_queue || is_alone(&cx.me))
}

#[cfg(test)]
mod tests {
    use super::{super::tests::peer, *};

    /// The rates that 10 s of samples yield; `is_behind` selects the samples with a backlog.
    fn rates(is_behind: impl Fn(u32) -> bool) -> Vec<u64> {
        let (mut egress, start) = (Egress::default(), Instant::now());
        let behind = |sample| Duration::from_millis(if is_behind(sample) { 40 } else { 0 });
        let flow = |sample| Flow { child: peer(1), bytes: 1_000, behind: behind(sample), reach: None };
        (0..=100).filter_map(|sample| egress.measure(start + SAMPLE_EVERY * sample, Some(&flow(sample)))).collect()
    }

    #[test]
    fn a_recurring_backlog_is_measured_and_a_burst_is_not() {
        assert_eq!(rates(|_| true), [10_000; 10]);
        assert_eq!(rates(|sample| sample % 10 < 2), [10_000; 2], "buffers hide most of the backlog");
        assert_eq!(rates(|sample| sample % 20 < 8), [0; 0]);
    }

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
