//! Bottleneck detection by queueing delay. A *survey* is a few rounds of echo requests to the linked peers. It shows for each
//! peer whether a saturated link lies on the path.
//!
//! The round-trip time between two nodes is the sum of the queues at their own links and those in between. A node's *floor* is
//! its least round-trip time to any peer. The floor includes the queues of the node's own link, and the delay of a busy
//! processor or of Wi-Fi. Each answer carries its sender's floor. A peer is *far* if the two floors do not explain its
//! round-trip time.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort};

use crate::mesh::quartile;

/// The number of rounds in a survey, and their least interval. A survey lasts longer than the 200 ms for which BBR drains a
/// queue.
const ROUNDS: usize = 6;
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// Each round also waits for a random part of a *contention window*: this many times the peers' median floor, up to the
/// maximum. Nodes join a survey together. If they share processors or a radio channel, their simultaneous rounds would raise
/// the floors until these hide the queue that the survey looks for.
const WINDOW_FACTOR: u32 = 40;
const WINDOW_MAX: Duration = Duration::from_millis(300);
/// A peer that answers late in each of this many rounds is a sign of a saturated link.
const ROUNDS_FOR_SIGN: usize = 3;
/// Timeout for the answers to the last round.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_millis(150);
/// Maximum number of peers in a survey.
pub(super) const PEERS_MAX: usize = 16;
/// A peer is far if its delay behind the quickest peer exceeds `FAR_FACTOR * peer's floor + own floor / 2 + MARGIN`. A node's
/// *floor* is its least round-trip time. A queue's delay varies by about its mean. The own floor has less weight, because this
/// node's queue changes little within one round.
const FAR_FACTOR: u32 = 2;
/// Allowance for scheduling delays.
pub(super) const MARGIN: Duration = Duration::from_millis(3);
/// To count as far, a peer's delay must also exceed this many times the median of the peers' least round-trip times. A high
/// median means busy processors or crowded Wi-Fi. 60 nodes on two saturated cores rarely exceed this factor.
const NOISE_FACTOR: u32 = 6;
/// Noise scatters the delays, whereas a queue lifts a group of peers together. So a group is also beyond the noise if a gap of
/// this many times that median divides it from the quicker peers.
const GAP_FACTOR: u32 = NOISE_FACTOR / 2;
/// A peer is near if its delay is less than the median far peer's delay divided by this.
const NEAR_FACTOR: u32 = 3;

/// A survey in progress.
#[derive(Debug)]
pub(super) struct Survey {
    /// The number of the first round; later rounds count up from it.
    first_round: u32,
    /// The time of each round so far.
    sent: Vec<Instant>,
    /// The part of the contention window for which the next round waits, from 0 to 1.
    window_part: f64,
    peers: BTreeMap<PeerId, Answers>,
}

#[derive(Debug, Default)]
struct Answers {
    rtts: [Option<Duration>; ROUNDS],
    floors: [Option<Duration>; ROUNDS],
    idle_rtt: Option<Duration>,
}

impl Answers {
    /// The lower quartile of the reported floors. Like the delay that it is compared with, it ignores a stall unless that has
    /// hit nearly every round. A round without a report counts as the worst one.
    fn floor(&self) -> Option<Duration> {
        let worst = self.floors.into_iter().flatten().max()?;
        quartile(1, self.floors.iter().map(|floor| floor.unwrap_or(worst)))
    }
}

/// A peer's measurements of its own paths, sent with each answer to an echo.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Report {
    pub(super) floor: Option<Duration>,
    /// See [`Finding::idle_rtt`].
    pub(super) idle_rtt: Option<Duration>,
}

/// How far away a peer is, according to one survey.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Distance {
    /// The peer answers much sooner than the far ones.
    Near,
    /// A saturated or long-distance link lies between the two nodes' own links.
    Far,
    /// Neither near nor far: no peer is far, or the peer's own link explains the delay.
    Unclear,
}

/// A survey's result for one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) distance: Distance,
    /// How much later than the quickest peer this peer responds. Uses the lower quartile of the rounds, since noise
    /// only adds delay.
    pub(super) delay: Duration,
    /// The peer's *floor*: its least round-trip time to any node.
    pub(super) floor: Duration,
    /// The least round-trip time that the peer has ever had to this node's site, if the peer is in another.
    pub(super) idle_rtt: Option<Duration>,
}

/// A survey's results, by peer.
pub(super) type Findings = BTreeMap<PeerId, Finding>;

impl Survey {
    pub(super) fn new(first_round: u32, peers: impl IntoIterator<Item = PeerId>) -> Self {
        let peers = peers.into_iter().take(PEERS_MAX).map(|peer| (peer, Answers::default())).collect();
        Self { first_round, sent: Vec::new(), window_part: 0.0, peers }
    }

    /// The time of the next round, or of the end; `None` before the first round.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let is_answered = self.peers.values().all(|answers| answers.rtts[ROUNDS - 1].is_some());
        let last = *self.sent.last()?;
        Some(match self.sent.len() {
            ROUNDS if is_answered => last,
            ROUNDS => last + LAST_ROUND_TIMEOUT,
            _ => last + ROUND_INTERVAL + self.contention_window().mul_f64(self.window_part),
        })
    }

    fn contention_window(&self) -> Duration {
        self.median_floor().map_or(Duration::ZERO, |usual| (WINDOW_FACTOR * usual).min(WINDOW_MAX))
    }

    /// Begins the next round. Returns its number and its peers; `None` after the last round. The peers are in random order,
    /// because a busy machine answers the last echo last.
    pub(super) fn next_round(&mut self, now: Instant, rng: &mut fastrand::Rng) -> Option<(u32, Vec<PeerId>)> {
        if self.sent.len() >= ROUNDS {
            return None;
        }
        let round = self.first_round.wrapping_add(self.sent.len() as u32);
        self.sent.push(now);
        self.window_part = rng.f64();
        let mut peers: Vec<PeerId> = self.peers.keys().copied().collect();
        rng.shuffle(&mut peers);
        Some((round, peers))
    }

    pub(super) fn on_answer(&mut self, now: Instant, from: &PeerId, round: u32, report: Report) {
        let round = round.wrapping_sub(self.first_round) as usize;
        if let Some((answers, sent)) = self.peers.get_mut(from).zip(self.sent.get(round)) {
            answers.rtts[round].get_or_insert(now.saturating_duration_since(*sent));
            answers.floors[round] = answers.floors[round].or(report.floor);
            answers.idle_rtt = report.idle_rtt;
        }
    }

    /// This node's *floor*: the lower quartile of each round's least round-trip time.
    pub(super) fn floor(&self) -> Option<Duration> {
        quartile(1, (0..ROUNDS).filter_map(|round| self.least_rtt(round)))
    }

    /// The median of the least round-trip times that the peers have reported.
    pub(super) fn median_floor(&self) -> Option<Duration> {
        quartile(2, self.peers.values().filter_map(Answers::floor))
    }

    fn least_rtt(&self, round: usize) -> Option<Duration> {
        self.peers.values().filter_map(|answers| answers.rtts[round]).min()
    }

    /// A peer's delay behind the quickest peer in each round. An unanswered echo counts as answered at `now`.
    fn delays(&self, now: Instant, answers: &Answers) -> Vec<Duration> {
        let mut delays = Vec::new();
        for (round, sent) in self.sent.iter().enumerate() {
            let Some(least) = self.least_rtt(round) else { continue };
            let rtt = answers.rtts[round].unwrap_or(now.saturating_duration_since(*sent));
            delays.push(rtt.saturating_sub(least));
        }
        delays
    }

    /// The peers that have answered each round clearly later than the quickest peer; `None` while there are too few rounds.
    /// A queue at this node's own link delays all answers alike, and makes no peer late.
    pub(super) fn late_peers(&self, now: Instant) -> Option<Vec<PeerId>> {
        if self.sent.len() < ROUNDS_FOR_SIGN {
            return None;
        }
        let floor = self.floor().unwrap_or_default();
        let mut late = Vec::new();
        for (peer, answers) in &self.peers {
            if let Some(least) = self.delays(now, answers).into_iter().min()
                && indicates_queue(least, floor)
            {
                late.push(*peer);
            }
        }
        Some(late)
    }

    /// The result for each peer that has reported its least round-trip time.
    pub(super) fn findings(&self, now: Instant) -> Findings {
        let own = self.floor().unwrap_or_default();
        let usual = self.median_floor().unwrap_or_default();
        let mut findings: Findings =
            self.peers.iter().filter_map(|(peer, answers)| Some((*peer, self.finding(now, answers)?))).collect();
        let noise = noise_max(findings.values().map(|finding| finding.delay).collect(), usual);
        for Finding { distance, delay, floor, .. } in findings.values_mut() {
            if *delay > noise.max(FAR_FACTOR * *floor + own / 2 + MARGIN) {
                *distance = Distance::Far;
            }
        }
        let far = findings.values().filter(|finding| finding.distance == Distance::Far);
        let far = quartile(2, far.map(|finding| finding.delay)).unwrap_or_default();
        for finding in findings.values_mut().filter(|finding| finding.distance == Distance::Unclear) {
            if finding.delay * NEAR_FACTOR < far {
                finding.distance = Distance::Near;
            }
        }
        findings
    }

    /// The measurements of one peer, with its distance still undecided.
    fn finding(&self, now: Instant, answers: &Answers) -> Option<Finding> {
        let (delay, floor) = quartile(1, self.delays(now, answers).into_iter()).zip(answers.floor())?;
        Some(Finding { distance: Distance::Unclear, delay, floor, idle_rtt: answers.idle_rtt })
    }
}

/// Raises the `floor` of one answer so that it explains the `stall` for which that echo has waited, at either end.
pub(super) fn with_stall(floor: Option<Duration>, stall: Duration) -> Option<Duration> {
    floor.map(|floor| floor + stall / FAR_FACTOR)
}

/// The peers that a survey has found at `distance`.
pub(super) fn peers_at(findings: &Findings, distance: Distance) -> impl Iterator<Item = &PeerId> {
    findings.iter().filter(move |(_, of)| of.distance == distance).map(|(peer, _)| peer)
}

/// The greatest of `delays` that noise may explain; `usual` is the median floor. A gap counts if two peers lie on each side.
fn noise_max(mut delays: Vec<Duration>, usual: Duration) -> Duration {
    sort::ascending(&mut delays);
    let below_gap = delays.windows(4).find(|four| four[2] - four[1] > GAP_FACTOR * usual).map(|four| four[1]);
    below_gap.unwrap_or(Duration::MAX).min(NOISE_FACTOR * usual)
}

/// Whether `delay` exceeds `usual` by so much that it indicates a queue.
pub(super) fn indicates_queue(delay: Duration, usual: Duration) -> bool {
    delay > 4 * usual + MARGIN
}
