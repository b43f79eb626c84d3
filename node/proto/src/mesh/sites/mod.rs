//! This node's site: the nodes that it reaches without crossing a narrow link.
//!
//! A site is declared, as a name or a subnet. While heavy traffic flows, nodes [survey] their round-trip times to detect
//! saturated (*full*) links. They then correct their sites by a [vote]. Each row names its node's site, and trees and downloads
//! use the sites in the rows (`docs/decisions/0018-sites.md`).

mod far;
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
pub(super) use survey::indicates_queue;
use survey::{Distance, Finding, Findings, MARGIN, Report, Survey};
use vote::Ballot;

use super::{Mesh, Output, connector::Dial, extension::Extension};

/// Hop limit of a survey (a round-trip measurement). Nodes at the last hop only report their least round-trip times.
const SURVEY_HOPS_MAX: u8 = 2;
/// Initial and maximum backoff between the surveys that this node starts while nothing changes.
const SURVEY_PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(32));
/// Initial and maximum backoff for joining or spreading surveys that find no far peer. There is a backoff because busy
/// processors first look like a saturated link, and surveys add load. It stays short because a survey needs peers to join.
const JOIN_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(4));
/// After this time without a survey request, the next request resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(5);
/// Duration of the vote, in which nodes choose their sites from the results of a survey.
const VOTE_DURATION: Duration = Duration::from_secs(2);
/// A late answer counts for this long, so that the answer outlasts the vote after its survey.
const LATE_FOR: Duration = VOTE_DURATION.saturating_mul(2);
/// Mean interval between the steps of a vote: enough time for a few changed rows to arrive.
const VOTE_INTERVAL: Duration = Duration::from_millis(100);
/// A node that finds fewer near peers than this dials [`SURVEY_DIALS`] more peers for the next survey.
const NEAR_MIN: usize = 2;
const SURVEY_DIALS: usize = 4;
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

/// How far a survey spreads. A mesh-wide survey is expensive, so it spreads only from nodes that suspect a saturated link.
#[derive(Debug, Clone, Copy)]
enum Reach {
    /// A local check for signs of a saturated link. If there are any, this node begins a survey that spreads.
    Screening,
    /// This node has seen signs of a saturated link, and asks its peers to run their own surveys.
    Begun,
    /// This node has joined a peer's survey, which may spread by this many more links.
    Joined(u8),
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

    fn has_been_idle_for(&self, now: Instant, pause: Duration) -> bool {
        self.survey.is_none() && self.last.as_ref().is_none_or(|last| now >= last.ended + pause)
    }

    fn may_join(&self, now: Instant) -> bool {
        self.last.as_ref().is_none_or(|last| now >= last.ended + self.join_pause.wait())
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
        let topology_summary = self.topology_summary();
        let before = self.sites.last_request.replace((now, topology_summary));
        // Do not reset the backoff if this node has recently joined a peer's survey.
        let is_new = before.is_none_or(|(at, _)| now > at + BACKOFF_RESET_AFTER)
            && self.sites.has_been_idle_for(now, BACKOFF_RESET_AFTER);
        if is_new || before.is_some_and(|(_, before)| before != topology_summary) {
            self.sites.pause.reset();
        }
        let pause = self.sites.pause.wait().max(self.sites.join_pause.wait());
        if self.sites.has_been_idle_for(now, pause) && self.sites.screened_at.is_none_or(|at| now >= at + pause) {
            self.sites.pause.fail();
            self.begin_survey(now, Reach::Screening);
        }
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
        self.table().is_far(&self.me, peer) || self.sites.vote.is_some() && self.is_found_far(peer)
    }

    /// Whether the last survey has found `peer` far.
    pub(super) fn is_found_far(&self, peer: &PeerId) -> bool {
        self.sites.finding(peer).is_some_and(|finding| finding.distance == Distance::Far)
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

    fn begin_survey(&mut self, now: Instant, reach: Reach) {
        let mut peers: Vec<PeerId> = self.links.iter().map(|(peer, _)| *peer).collect();
        peers.retain(|peer| self.speaks_extensions(peer));
        self.rng.shuffle(&mut peers);
        let watched = std::mem::take(&mut self.sites.watched);
        peers.sort_by_key(|peer| !watched.contains(peer));
        // Peers already known to be far need no echo request. Measure only a few of each site, and this node's children.
        let (table, mut sampled) = (self.gossip.table(), BTreeSet::new());
        let is_known = |peer: &PeerId| self.sites.far.contains(peer) && table.is_far(&self.me, peer);
        let is_child = |peer: &PeerId| self.trees.values().any(|tree| tree.children().any(|(child, _)| child == *peer));
        let count = peers.len();
        // A node that only joins a survey needs a few far peers in all, to compare the others with.
        let has_others = matches!(reach, Reach::Joined(_)) && table.sites().count() > NEAR_MIN;
        let per_site = if has_others && self.sites.learned.is_some() { 1 } else { NEAR_MIN };
        let mut is_sampled = |peer: &PeerId| (0..per_site).any(|nth| sampled.insert((table.site(peer), nth)));
        peers.retain(|peer| !is_known(peer) || is_sampled(peer) || is_child(peer));
        // A survey needs at least four nodes: two sites of two nodes each.
        if count >= 3 {
            self.sites.survey = Some((Survey::new(self.rng.u32(..), peers), reach));
            self.step_survey(now);
        }
    }

    pub(super) fn on_echo(&mut self, now: Instant, from: PeerId, round: u32, hops: u8) {
        let current = self.sites.survey.as_ref().and_then(|(survey, _)| survey.floor());
        let recent = self.sites.last.as_ref().filter(|last| now < last.ended + SURVEY_PAUSE.0).map(|last| last.floor);
        let idle = self.table().is_far(&self.me, &from).then(|| self.idle_rtt_to_site_of(&from)).flatten();
        let [floor, idle] =
            [current.or(recent), idle].map(|time| time.map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)));
        self.send_extension(from, Extension::Echoed(round, floor, idle, None));
        let Some(hops) = hops.min(SURVEY_HOPS_MAX).checked_sub(1) else { return };
        if !self.sites.may_join(now) {
            return;
        }
        if let Some((_, reach @ Reach::Screening)) = &mut self.sites.survey {
            *reach = Reach::Joined(hops);
        } else if self.sites.survey.is_none() {
            self.sites.pause.fail();
            self.begin_survey(now, Reach::Joined(hops));
        }
    }

    /// The least round-trip time that any link to the site of `peer` has had.
    fn idle_rtt_to_site_of(&self, peer: &PeerId) -> Option<Duration> {
        let beside = self.links.iter().filter(|(other, _)| self.table().is_near(peer, other));
        beside.filter_map(|(_, link)| link.least_rtt()).min()
    }

    pub(super) fn on_echoed(&mut self, now: Instant, from: PeerId, round: u32, times_us: [Option<u32>; 2]) {
        if let Some((survey, _)) = &mut self.sites.survey {
            let [floor, idle_rtt] = times_us.map(|time| time.map(|us| Duration::from_micros(us.into())));
            survey.on_answer(now, &from, round, Report { floor, idle_rtt });
        }
    }

    pub(super) fn on_sites_timeout(&mut self, now: Instant) {
        if self.sites.survey.as_ref().and_then(|(survey, _)| survey.deadline()).is_some_and(|at| at <= now) {
            self.step_survey(now);
        }
        if let Some((_, until)) = self.sites.vote.take_if(|(at, _)| *at <= now) {
            // Jitter, so that neighbours do not swap their sites in step.
            let next = now + VOTE_INTERVAL.mul_f64(0.5 + self.rng.f64());
            self.sites.vote = (next < until).then_some((next, until));
            self.vote(now + VOTE_DURATION / 2 >= until);
        }
    }

    /// Sends the next round of echoes, or ends the survey.
    fn step_survey(&mut self, now: Instant) {
        let Some((mut survey, reach)) = self.sites.survey.take() else { return };
        let late = survey.late_peers(now);
        if let Some(late) = &late {
            self.sites.late = Some((late.clone(), now));
        }
        // A single late peer may just have a slow link. Count it only if it is far, since the link between the sites may then
        // be the cause.
        let is_sign = |late: Vec<PeerId>| late.len() >= 2 || late.iter().any(|peer| self.is_far(peer));
        let hops = match (reach, late.map(is_sign)) {
            (Reach::Screening, Some(true)) => return self.begin_survey(now, Reach::Begun),
            (Reach::Screening, Some(false)) => {
                self.sites.screened_at = Some(now);
                return;
            }
            (Reach::Begun, _) => SURVEY_HOPS_MAX,
            (Reach::Joined(hops), Some(true)) => hops,
            _ => 0,
        };
        let Some((round, peers)) = survey.next_round(now, &mut self.rng) else { return self.end_survey(now, &survey) };
        peers.into_iter().for_each(|peer| self.send_extension(peer, Extension::Echo(round, hops)));
        self.sites.survey = Some((survey, reach));
    }

    fn end_survey(&mut self, now: Instant, survey: &Survey) {
        let (findings, floor) = (survey.findings(now), survey.floor().unwrap_or_default());
        // If all paths to this node's peers cross one saturated link, even the least round-trip time includes that
        // link's queue.
        let is_cut_off = survey.median_floor().is_some_and(|usual| indicates_queue(floor, usual));
        let at = |distance| findings.iter().filter(move |(_, of)| of.distance == distance).map(|(peer, _)| *peer);
        let (table, sites) = (self.gossip.table(), &mut self.sites);
        sites.far.update(now, &self.me, &findings, |peer| table.site(peer));
        let has_far = at(Distance::Far).next().is_some();
        let lacks_near =
            is_cut_off || has_far && at(Distance::Near).filter(|peer| !sites.far.contains(peer)).count() < NEAR_MIN;
        if has_far || sites.has_been_idle_for(now, 2 * BACKOFF_RESET_AFTER) {
            sites.join_pause.reset();
        }
        if !has_far {
            sites.join_pause.fail();
        }
        sites.vote = (has_far && sites.learns).then_some((now, now + VOTE_DURATION));
        sites.last = Some(SurveyResult { ended: now, floor, findings });
        if lacks_near {
            self.dial_for_survey(now);
        }
    }

    /// Runs one step of the vote on this node's site. In the vote's second half (`is_late`), a node that is alone
    /// in a learned site leaves that site.
    fn vote(&mut self, is_late: bool) {
        let (table, sites) = (self.gossip.table(), &self.sites);
        let Some(SurveyResult { findings, .. }) = &sites.last else { return };
        let peers: BTreeSet<&PeerId> = findings.keys().chain(sites.far.iter()).collect();
        let ballot = |peer: &PeerId| Ballot {
            peer: *peer,
            site: table.site(peer),
            site_size: table.site_members(peer).map_or(0, |members| members.len()),
            distance: findings.get(peer).filter(|_| !sites.far.contains(peer)).map_or(Distance::Far, |of| of.distance),
        };
        let ballots: Vec<Ballot<'_>> = peers.into_iter().map(ballot).collect();
        let is_alone = sites.learned.is_some() && self.is_alone_in_site(&self.me);
        let chosen = if is_late { vote::rejoin(&ballots).filter(|_| is_alone) } else { None };
        let chosen = chosen.or_else(|| vote::choose(self.me, sites.own(), &ballots, !is_late));
        if let Some(site) = chosen.filter(|site| sites.own() != Some(site)) {
            self.sites.notify(Notice::SiteLearned(site.clone()));
            (self.sites.learned, self.row_changed) = (Some(site), true);
            self.uplink.on_site_changed();
        }
    }

    /// Dials peers that may be near: a member of each site to which there is no link, then random ones.
    fn dial_for_survey(&mut self, now: Instant) {
        let (table, links) = (self.gossip.table(), &self.links);
        let unlinked = table.sites().filter(|(_, members)| members.iter().all(|peer| links.link(peer).is_none()));
        let mut peers: Vec<PeerId> =
            unlinked.take(SURVEY_DIALS).filter_map(|(_, of)| self.rng.choice(of).copied()).collect();
        peers.extend((0..4 * SURVEY_DIALS).filter_map(|_| Some(table.sample_live(&mut self.rng)?.peer)));
        let mut seen = BTreeSet::from([self.me]);
        peers.retain(|peer| seen.insert(*peer) && self.links.link(peer).is_none() && !self.sites.far.contains(peer));
        peers.retain(|peer| !self.connector.is_dialling(peer));
        for peer in peers.into_iter().take(SURVEY_DIALS) {
            if let Some(Dial::Peer(peer, addresses)) = self.connector.dial_now(now, self.gossip.table(), peer) {
                self.outputs.push_back(Output::Dial { peer, addresses });
            }
        }
    }
}
