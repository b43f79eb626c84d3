//! This node's site: the nodes that it reaches without crossing a narrow link.
//!
//! A site is declared, as a name or a subnet. While heavy traffic flows, nodes [survey] their round-trip times to detect
//! saturated (*full*) links. They then correct their sites by a [vote]. Each row names its node's site, and trees and downloads
//! use the sites in the rows (`docs/decisions/0018-sites.md`).

mod far;
mod learning;
mod survey;
#[cfg(test)]
mod tests;
mod vote;

use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName, unstable::Backoff};
use banyan_tree::{State, Tree};
use far::FarPeers;
use learning::{Action, Context, JOIN_PAUSE, Reach, SURVEY_PAUSE, VOTE_DURATION};
pub(super) use survey::indicates_queue;
use survey::{Distance, Finding, Findings, MARGIN, Survey};

use super::{Mesh, Output, connector::Dial};

/// A late answer counts for this long, so that the answer outlasts the vote after its survey.
const LATE_FOR: Duration = VOTE_DURATION.saturating_mul(2);
/// A node that finds fewer near peers than this dials more peers for the next survey.
const NEAR_MIN: usize = 2;
/// Maximum number of notices queued for [`Mesh::poll_notice`]. When the queue is full, the oldest is dropped.
const NOTICES_MAX: usize = 64;

/// News about sites, for logs and users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// This node has learned from delays that it is in this site.
    SiteLearned(String),
    /// The path between two sites does not carry a track that this node publishes.
    NarrowLink {
        /// The track.
        track: TrackName,
        /// The site that sends.
        from: String,
        /// The site that receives.
        to: String,
        /// Bytes a second that arrive.
        carries: u64,
        /// Bytes a second of the track.
        needs: u64,
    },
}

/// The result of a survey.
#[derive(Debug)]
struct SurveyResult {
    ended: Instant,
    /// This node's floor: its least round-trip time to any peer.
    floor: Duration,
    findings: Findings,
}

impl SurveyResult {
    /// Whether the delay to `peer` exceeds that of the idle path. `is_beside` selects the other members of the peer's site.
    fn has_queue(
        &self,
        peer: &PeerId,
        is_beside: impl Fn(&PeerId) -> bool,
        least_rtt: impl Fn(&PeerId) -> Option<Duration>,
    ) -> Option<bool> {
        let beside = || self.findings.iter().filter(|(other, _)| is_beside(other));
        let (peer, finding) = self.findings.get_key_value(peer).or_else(|| beside().next())?;
        // A link that was opened while the queue stood has never seen the idle path. Other links between the two sites may have.
        let same_path = beside().filter(|(_, of)| of.distance != Distance::Near).chain([(peer, finding)]);
        let idle = same_path.flat_map(|(other, of)| [least_rtt(other), of.idle_rtt]).flatten().min()?;
        // Between busy hosts no peer counts as far, although the delay shows the queue.
        let at_peer = if finding.distance == Distance::Far { Duration::ZERO } else { finding.floor };
        Some(finding.distance != Distance::Near && finding.delay > idle + at_peer + MARGIN)
    }
}

/// This node's site, and the measurements from which the site is learned.
#[derive(Debug)]
pub(super) struct Sites {
    declared: Option<String>,
    learned: Option<String>,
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
    /// The time of the last survey request, and the [`Mesh::topology_summary`] at that time.
    last_request: Option<(Instant, [usize; 2])>,
    notices: VecDeque<Notice>,
    /// The actions of the current step.
    actions: Vec<Action>,
}

impl Default for Sites {
    fn default() -> Self {
        Self {
            declared: None,
            learned: None,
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
            notices: VecDeque::new(),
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
        survey.into_iter().chain(self.vote.map(|(at, _)| at)).min()
    }

    fn finding(&self, peer: &PeerId) -> Option<Finding> {
        self.last.as_ref()?.findings.get(peer).copied()
    }

    fn is_found_far(&self, peer: &PeerId) -> bool {
        self.finding(peer).is_some_and(|finding| finding.distance == Distance::Far)
    }

    /// Whether `peer` was found far, and the vote that will put it into another site has not ended.
    fn is_voted_far(&self, peer: &PeerId) -> bool {
        self.vote.is_some() && self.is_found_far(peer)
    }

    pub(super) fn notify(&mut self, notice: Notice) {
        if self.notices.len() == NOTICES_MAX {
            self.notices.pop_front();
        }
        self.notices.push_back(notice);
    }
}

#[doc(hidden)]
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
        let summary = self.topology_summary();
        self.step_sites(now, |sites, cx| sites.request_survey(now, cx, summary));
    }

    /// Whether the last survey found queueing on the path to `peer`. Queues at the two nodes' own links do not count. If `peer`
    /// was not surveyed, another node of its site is used instead. `None` if there is no measurement.
    #[must_use]
    pub fn path_queues(&self, peer: &PeerId) -> Option<bool> {
        let last = self.sites.last.as_ref()?;
        let least_rtt = |other: &PeerId| self.least_rtt(other);
        let has_queue = last.has_queue(peer, |other| self.table().is_near(peer, other), least_rtt)?;
        Some(has_queue && self.sites.screened_at <= Some(last.ended))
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

    /// The next notice. Poll it along with [`Mesh::poll_output`].
    pub fn poll_notice(&mut self) -> Option<Notice> {
        self.sites.notices.pop_front()
    }
}

impl Mesh {
    /// `[number of sites, sum of the tree heights of the tracks that this node publishes at full speed]`. After a change in
    /// either value, a different link may be saturated.
    fn topology_summary(&self) -> [usize; 2] {
        let unpaced = self.trees.values().filter(|tree| tree.state() == State::Origin && tree.load().takes_all());
        [self.table().sites().count(), unpaced.map(Tree::height).map(usize::from).sum()]
    }

    /// Whether a narrow link may lie between this node and `peer`, by the rows or by the last survey.
    #[doc(hidden)]
    #[must_use]
    pub fn is_far(&self, peer: &PeerId) -> bool {
        self.table().is_far(&self.me, peer) || self.sites.is_voted_far(peer)
    }

    /// Whether the last survey has found `peer` far.
    pub(super) fn is_found_far(&self, peer: &PeerId) -> bool {
        self.sites.is_found_far(peer)
    }

    /// Whether the last survey has found a queue at a peer's own link, and none at this node's. The floor of a peer that is alone
    /// in its site also holds the distance to the next site, which is at most the distance to this node.
    pub(super) fn is_congested(&self, peer: &PeerId) -> bool {
        let distance = self.least_rtt(peer).filter(|_| self.is_alone_in_site(peer)).unwrap_or_default();
        let floors = self.sites.last.as_ref().map(|last| last.floor).zip(self.sites.finding(peer));
        floors.is_some_and(|(own, finding)| indicates_queue(finding.floor.saturating_sub(distance), own))
    }

    /// The round-trip time of the idle path to a linked peer.
    pub(super) fn least_rtt(&self, peer: &PeerId) -> Option<Duration> {
        self.links.link(peer)?.least_rtt()
    }

    /// Whether the mesh has several sites, and `peer` is the only live member of its own.
    pub(super) fn is_alone_in_site(&self, peer: &PeerId) -> bool {
        self.table().site_members(peer).is_some_and(|members| members.len() == 1)
    }

    /// Whether `peer` is far, or the survey in progress suggests that the path to it has a queue.
    pub(super) fn seems_far(&self, peer: &PeerId) -> bool {
        self.is_far(peer) || self.sites.survey.as_ref().is_some_and(|(survey, _)| survey.is_late(peer))
    }

    pub(super) fn on_echo(&mut self, now: Instant, from: PeerId, round: u32, hops: u8) {
        self.step_sites(now, |sites, cx| sites.on_echo(now, cx, from, round, hops));
    }

    pub(super) fn on_sites_timeout(&mut self, now: Instant) {
        self.step_sites(now, |sites, cx| sites.on_timeout(now, cx));
    }

    /// Runs a step of [`Sites`], and carries out its actions.
    fn step_sites(&mut self, now: Instant, step: impl FnOnce(&mut Sites, &mut Context<'_>)) {
        let Self { me, gossip, links, trees, connector, rng, sites, .. } = self;
        step(sites, &mut Context { me: *me, table: gossip.table(), links, trees, connector, rng });
        for action in std::mem::take(&mut self.sites.actions) {
            match action {
                Action::Send(to, message) => self.send_extension(to, message),
                Action::Dial(peer) => {
                    if let Some(Dial::Peer(peer, addresses)) = self.connector.dial_now(now, self.gossip.table(), peer) {
                        self.outputs.push_back(Output::Dial { peer, addresses });
                    }
                }
                Action::Announce => {
                    self.row_changed = true;
                    self.uplink.on_site_changed();
                }
            }
        }
    }
}
