//! Site inference by delay measurements. A node's site is the set of nodes that it reaches without crossing a bottleneck
//! (*narrow*) link. Those nodes are *near*, and the others are *far*.
//!
//! A site is declared, as a name or a subnet. While heavy traffic flows, nodes [survey] their round-trip times to detect
//! saturated (*full*) links. They then correct their sites by a [vote], and keep them if they [help](payoff). Each row (gossiped
//! peer-table entry) names its node's site, and trees and downloads use the sites in the rows (`docs/decisions/0018-sites.md`).

mod far;
mod learning;
mod paths;
mod payoff;
mod stalls;
mod survey;
#[cfg(test)]
mod tests;
mod vote;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::{Backoff, PeerId, table::PeerTable};
use far::FarPeers;
use learning::{Action, Context, JOIN_PAUSE, Reach, SURVEY_PAUSE, VOTE_DURATION};
pub(super) use paths::Paths;
use payoff::SiteTrial;
pub(super) use payoff::Throughput;
use stalls::Stalls;
use survey::{Distance, Findings, Survey};

use super::{Event, Mesh, Output};

/// A late answer counts for this long, so that the answer outlasts the vote after its survey.
const LATE_FOR: Duration = VOTE_DURATION.saturating_mul(2);
/// A node that finds fewer near peers than this dials more peers for the next survey.
const NEAR_MIN: usize = 2;
/// A learned site is forgotten after this long without heavy traffic. The next saturated link shows it again within seconds.
const LEARNED_FOR: Duration = Duration::from_secs(600);

/// The result of a survey.
#[derive(Debug)]
struct SurveyResult {
    ended: Instant,
    /// This node's floor: its least round-trip time to any peer.
    floor: Duration,
    findings: Findings,
}

/// This node's site, and the measurements from which the site is learned.
#[derive(Debug)]
pub(super) struct Sites {
    declared: Option<String>,
    learned: Option<String>,
    /// When this node last saw heavy traffic, or learned its site.
    used_at: Option<Instant>,
    payoff: SiteTrial,
    stalls: Stalls,
    /// Whether surveys may correct the declared site.
    learns: bool,
    survey: Option<(Survey, Reach)>,
    last: Option<SurveyResult>,
    /// When a screening (a local check) last ended without signs of a saturated link.
    screened_at: Option<Instant>,
    far: FarPeers,
    /// Peers that the next survey asks before any others.
    watched: BTreeSet<PeerId>,
    /// The peers that have answered late in the latest survey or screening, and the time of that result.
    late: Option<(Vec<PeerId>, Instant)>,
    /// The time of the vote's next step, and the time at which the vote ends.
    vote: Option<(Instant, Instant)>,
    pause: Backoff,
    join_pause: Backoff,
    /// The time of the last survey request.
    last_request: Option<Instant>,
    /// The actions of the current step.
    actions: Vec<Action>,
}

impl Default for Sites {
    fn default() -> Self {
        Self {
            declared: None,
            learned: None,
            used_at: None,
            payoff: SiteTrial::default(),
            stalls: Stalls::default(),
            learns: true,
            survey: None,
            last: None,
            screened_at: None,
            far: FarPeers::default(),
            watched: BTreeSet::new(),
            late: None,
            vote: None,
            pause: Backoff::new(SURVEY_PAUSE),
            join_pause: Backoff::new(JOIN_PAUSE),
            last_request: None,
            actions: Vec::new(),
        }
    }
}

impl Sites {
    pub(super) fn own(&self) -> Option<&str> {
        self.learned.as_deref().or(self.declared.as_deref())
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let survey = self.survey.as_ref().and_then(|(survey, _)| survey.deadline());
        let vote = self.vote.map(|(at, _)| at);
        [survey, vote, self.stalls.deadline(), self.payoff.deadline(), self.expires_at()].into_iter().flatten().min()
    }

    /// Keeps the learned site alive.
    pub(super) const fn note_heavy_traffic(&mut self, now: Instant) {
        self.used_at = Some(now);
    }

    /// Records the throughput of this node's heavy (high-rate) tracks, by which its learned site is judged.
    pub(super) fn note_throughput(&mut self, now: Instant, table: &PeerTable, throughput: Throughput) {
        self.note_heavy_traffic(now);
        self.payoff.note(now, throughput, table.sites().any(|(site, _)| vote::base(site) != site));
    }

    fn expires_at(&self) -> Option<Instant> {
        Some(self.used_at.filter(|_| self.learned.is_some())? + LEARNED_FOR)
    }

    fn is_found_far(&self, peer: &PeerId) -> bool {
        self.last.as_ref().and_then(|last| last.findings.get(peer)).is_some_and(|of| of.distance == Distance::Far)
    }

    /// Whether `peer` was found far, and the vote that will put it into another site has not ended.
    fn is_voted_far(&self, peer: &PeerId) -> bool {
        self.vote.is_some() && self.is_found_far(peer)
    }
}

impl Mesh {
    /// Declares this node's site: a name or a subnet. A changed declaration discards the learned site.
    pub fn set_site(&mut self, now: Instant, site: Option<String>) {
        if self.sites.declared != site {
            self.sites = Sites { declared: site, learns: self.sites.learns, ..Sites::default() };
            self.uplink.on_site_changed();
            self.row_changed = true;
            self.settle(now);
        }
    }

    /// Keeps this node in its declared site, whatever surveys find. Call it before the node has any link.
    pub const fn keep_declared_site(&mut self) {
        self.sites.learns = false;
    }

    /// This node's site, declared or learned.
    #[must_use]
    pub fn site(&self) -> Option<&str> {
        self.sites.own()
    }

    /// Requests a survey for saturated links. Call it repeatedly while heavy traffic flows: surveys back off by themselves.
    pub fn survey_sites(&mut self, now: Instant) {
        self.step_sites(now, |sites, cx| sites.request_survey(now, cx));
    }

    /// Whether the last survey found queueing on the path to `peer`. Queues at the two nodes' own links do not count. If `peer`
    /// was not surveyed, another node of its site is used instead. `None` if there is no measurement.
    #[must_use]
    pub fn path_queues(&self, peer: &PeerId) -> Option<bool> {
        self.paths().has_queue(peer)
    }

    /// Returns the `peers` that have just answered late, wherever the queue is. The next survey asks `peers`.
    /// No peer is returned during a vote, or while several other nodes of this site are late too: the site is about to split.
    pub fn watch_paths(&mut self, now: Instant, peers: &[PeerId]) -> Vec<PeerId> {
        let watched = &mut self.sites.watched;
        watched.extend(peers.iter().take((survey::PEERS_MAX / 2).saturating_sub(watched.len())));
        let recent = self.sites.late.iter().filter(|(_, at)| now < *at + LATE_FOR).flat_map(|(late, _)| late);
        let in_site = recent.filter(|peer| !self.table().is_far(&self.me, peer));
        let (asked, others): (Vec<PeerId>, Vec<PeerId>) = in_site.partition(|peer| peers.contains(peer));
        if self.sites.vote.is_none() && others.len() < NEAR_MIN { asked } else { Vec::new() }
    }
}

impl Mesh {
    /// Whether a narrow link may lie between this node and `peer`, by the rows or by the last survey.
    #[must_use]
    pub fn is_far(&self, peer: &PeerId) -> bool {
        self.paths().is_far(peer)
    }

    pub(super) fn paths(&self) -> Paths<'_> {
        Paths::new(self.me, self.table(), &self.links, &self.sites)
    }

    pub(super) fn on_echo(&mut self, now: Instant, from: PeerId, round: u32, hops: u8) {
        self.step_sites(now, |sites, cx| sites.on_echo(now, cx, from, round, hops));
    }

    pub(super) fn on_sites_timeout(&mut self, now: Instant) {
        self.step_sites(now, |sites, cx| sites.on_timeout(now, cx));
    }

    /// Runs a step of [`Sites`], and carries out its actions.
    fn step_sites(&mut self, now: Instant, step: impl FnOnce(&mut Sites, &mut Context<'_>)) {
        let Self { me, gossip, links, trees, rng, sites, .. } = self;
        step(sites, &mut Context { me: *me, table: gossip.table(), links, trees, rng });
        for action in std::mem::take(&mut self.sites.actions) {
            match action {
                Action::Send(to, message) => self.send(to, *message),
                Action::Dial(peer) => self.dial_briefly(now, peer),
                Action::Learned(site) => self.outputs.push_back(Output::Event(Event::SiteLearned(site))),
                Action::Announce => {
                    self.row_changed = true;
                    self.uplink.on_site_changed();
                }
            }
        }
    }
}
