//! The state machine of site inference: when a node surveys round-trip times, which peers it asks, and when it votes.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort, table::PeerTable};

use super::{
    NEAR_MIN, Sites, SurveyResult,
    survey::{Distance, Report, Survey, indicates_queue, peers_at, with_stall},
    vote::{self, Ballot},
};
use crate::mesh::{Control, Links, trees::Trees};

/// Hop limit of a survey (a round-trip measurement). Nodes at the last hop only report their least round-trip times.
const SURVEY_HOPS_MAX: u8 = 2;
/// Initial and maximum backoff between the surveys that this node starts while the lag lasts.
pub(super) const SURVEY_PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(32));
/// Initial and maximum backoff for joining or spreading surveys that find no far peer. There is a backoff because busy
/// processors first look like a saturated link, and surveys add load. It stays short because a survey needs peers to join.
pub(super) const JOIN_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(4));
/// After this time without a survey request, the next request resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(5);
/// Duration of the vote, in which nodes choose their sites from the results of a survey.
pub(super) const VOTE_DURATION: Duration = Duration::from_secs(2);
/// Mean interval between the steps of a vote: enough time for a few changed rows (gossiped peer-table entries) to arrive.
const VOTE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of peers that a node dials if a survey has found too few near ones.
const SURVEY_DIALS: usize = 4;

/// The rest of the node, which a step may read but not change.
pub(super) struct Context<'a> {
    pub(super) me: PeerId,
    pub(super) table: &'a PeerTable,
    pub(super) links: &'a Links,
    pub(super) trees: &'a Trees,
    pub(super) rng: &'a mut fastrand::Rng,
}

impl Context<'_> {
    /// Whether `peer` is this node's child in any tree.
    fn has_child(&self, peer: &PeerId) -> bool {
        self.trees.values().any(|tree| tree.has_child(peer))
    }

    /// The least round-trip time that any link to the site of `peer` has had.
    fn idle_rtt_to_site_of(&self, peer: &PeerId) -> Option<Duration> {
        let beside = self.links.iter().filter(|(other, _)| self.table.is_near(peer, other));
        beside.filter_map(|(_, link)| link.least_rtt()).min()
    }
}

/// An action that the node carries out after a step.
#[derive(Debug)]
pub(super) enum Action {
    Send(PeerId, Box<Control>),
    /// Tell the user of this new site.
    Learned(String),
    Dial(PeerId),
    /// Put the learned site into the row.
    Announce,
}

/// How far a survey spreads. A mesh-wide survey is expensive, so it spreads only from nodes that suspect a saturated link.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reach {
    /// A local check for signs of a saturated link. If there are any, this node begins a survey that spreads.
    Screening,
    /// This node has seen signs of a saturated link, and asks its peers to run their own surveys.
    Begun,
    /// This node has joined a peer's survey, which may spread by this many more links.
    Joined(u8),
}

impl Sites {
    /// Begins a screening, unless surveys are backing off. See [`Mesh::survey_sites`](crate::mesh::Mesh::survey_sites).
    pub(super) fn request_survey(&mut self, now: Instant, cx: &mut Context<'_>) {
        let before = self.last_request.replace(now);
        // Do not reset the backoff if this node has recently joined a peer's survey.
        let is_new =
            before.is_none_or(|at| now > at + BACKOFF_RESET_AFTER) && self.has_been_idle_for(now, BACKOFF_RESET_AFTER);
        if is_new {
            self.pause.reset();
        }
        let pause = self.pause.wait().max(self.join_pause.wait());
        if self.has_been_idle_for(now, pause) && self.screened_at.is_none_or(|at| now >= at + pause) {
            self.pause.fail();
            self.begin_survey(now, cx, Reach::Screening);
        }
    }

    fn has_been_idle_for(&self, now: Instant, pause: Duration) -> bool {
        self.survey.is_none() && self.last.as_ref().is_none_or(|last| now >= last.ended + pause)
    }

    fn may_join(&self, now: Instant) -> bool {
        self.last.as_ref().is_none_or(|last| now >= last.ended + self.join_pause.wait())
    }

    fn begin_survey(&mut self, now: Instant, cx: &mut Context<'_>, reach: Reach) {
        let mut peers: Vec<PeerId> = cx.links.iter().map(|(peer, _)| *peer).collect();
        peers.retain(|peer| cx.table.live(peer).is_some());
        cx.rng.shuffle(&mut peers);
        let watched = std::mem::take(&mut self.watched);
        sort::by_key(&mut peers, |peer| !watched.contains(peer));
        // Peers already known to be far need no echo request. Measure only a few of each site, and this node's children.
        let table = cx.table;
        let mut sampled = BTreeSet::new();
        let count = peers.len();
        // A node that only joins a survey needs a few far peers in all, to compare the others with.
        let has_others = matches!(reach, Reach::Joined(_)) && table.sites().count() > NEAR_MIN;
        let per_site = if has_others && self.learned.is_some() { 1 } else { NEAR_MIN };
        peers.retain(|peer| {
            let is_known_far = self.far.contains(peer) && table.is_far(&cx.me, peer);
            if !is_known_far {
                return true;
            }
            for nth in 0..per_site {
                if sampled.insert((table.site(peer), nth)) {
                    return true;
                }
            }
            cx.has_child(peer)
        });
        // A survey needs at least four nodes: two sites of two nodes each.
        if count >= 3 {
            self.survey = Some((Survey::new(cx.rng.u32(..), peers), reach));
            self.step_survey(now, cx);
        }
    }

    pub(super) fn on_echo(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, round: u32, hops: u8) {
        let current = self.survey.as_ref().and_then(|(survey, _)| survey.floor());
        let recent = self.last.as_ref().filter(|last| now < last.ended + SURVEY_PAUSE.0).map(|last| last.floor);
        let floor = with_stall(current.or(recent), self.stalls.watch(now));
        let idle = if cx.table.is_far(&cx.me, &from) { cx.idle_rtt_to_site_of(&from) } else { None };
        let [floor_us, idle_us] =
            [floor, idle].map(|time| time.map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)));
        self.actions.push(Action::Send(from, Box::new(Control::Echoed { round, floor_us, idle_us })));
        let Some(hops) = hops.min(SURVEY_HOPS_MAX).checked_sub(1) else { return };
        if !self.may_join(now) {
            return;
        }
        if let Some((_, reach @ Reach::Screening)) = &mut self.survey {
            *reach = Reach::Joined(hops);
        } else if self.survey.is_none() {
            self.pause.fail();
            self.begin_survey(now, cx, Reach::Joined(hops));
        }
    }

    pub(in crate::mesh) fn on_echoed(&mut self, now: Instant, from: PeerId, round: u32, times_us: [Option<u32>; 2]) {
        if let Some((survey, _)) = &mut self.survey {
            let [floor, idle_rtt] = times_us.map(|time| time.map(|us| Duration::from_micros(us.into())));
            let floor = with_stall(floor, self.stalls.watch(now));
            survey.on_answer(now, &from, round, Report { floor, idle_rtt });
        }
    }

    pub(super) fn on_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.stalls.on_timeout(now);
        let has_failed = self.payoff.on_timeout(now);
        if has_failed && self.learned.is_some() || self.expires_at().is_some_and(|at| at <= now) {
            (self.learned, self.last, self.far, self.vote) = Default::default();
            self.actions.push(Action::Announce);
        }
        if self.survey.as_ref().and_then(|(survey, _)| survey.deadline()).is_some_and(|at| at <= now) {
            self.step_survey(now, cx);
        }
        if let Some((_, until)) = self.vote.take_if(|(at, _)| *at <= now) {
            // Jitter, so that neighbours do not swap their sites in step.
            let next = now + VOTE_INTERVAL.mul_f64(0.5 + cx.rng.f64());
            self.vote = if next < until { Some((next, until)) } else { None };
            self.vote(now, cx, now + VOTE_DURATION / 2 < until);
        }
    }

    /// Sends the next round of echoes, or ends the survey.
    fn step_survey(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some((mut survey, reach)) = self.survey.take() else { return };
        self.stalls.watch(now);
        let late = survey.late_peers(now);
        if let Some(late) = &late {
            self.late = Some((late.clone(), now));
        }
        let hops = match (reach, late.map(|late| self.is_sign_of_queue(cx, &late))) {
            (Reach::Screening, Some(true)) => return self.begin_survey(now, cx, Reach::Begun),
            (Reach::Screening, Some(false)) => {
                self.screened_at = Some(now);
                return;
            }
            (Reach::Begun, _) => SURVEY_HOPS_MAX,
            (Reach::Joined(hops), Some(true)) => hops,
            _ => 0,
        };
        let Some((round, peers)) = survey.next_round(now, cx.rng) else { return self.end_survey(now, cx, &survey) };
        self.actions.extend(peers.into_iter().map(|peer| Action::Send(peer, Box::new(Control::Echo { round, hops }))));
        self.survey = Some((survey, reach));
    }

    /// Whether the `late` peers point to a queue between sites.
    /// A single late peer may just have a slow link. Count it only if it is far, since the link between the sites may then
    /// be the cause.
    fn is_sign_of_queue(&self, cx: &Context<'_>, late: &[PeerId]) -> bool {
        late.len() >= 2 || late.iter().any(|peer| cx.table.is_far(&cx.me, peer) || self.is_voted_far(peer))
    }

    fn end_survey(&mut self, now: Instant, cx: &mut Context<'_>, survey: &Survey) {
        let findings = survey.findings(now);
        let floor = survey.floor().unwrap_or_default();
        // If all paths to this node's peers cross one saturated link, even the least round-trip time includes that
        // link's queue.
        let is_cut_off = survey.median_floor().is_some_and(|usual| indicates_queue(floor, usual));
        self.far.update(now, &cx.me, &findings, |peer| cx.table.site(peer));
        let has_far = peers_at(&findings, Distance::Far).next().is_some();
        let lacks_near = is_cut_off
            || has_far
                && peers_at(&findings, Distance::Near).filter(|peer| !self.far.contains(peer)).count() < NEAR_MIN;
        if has_far || self.has_been_idle_for(now, 2 * BACKOFF_RESET_AFTER) {
            self.join_pause.reset();
        }
        if !has_far {
            self.join_pause.fail();
        }
        let may_learn = self.learns && self.payoff.may_learn(now);
        self.vote = if has_far && may_learn { Some((now, now + VOTE_DURATION)) } else { None };
        self.last = Some(SurveyResult { ended: now, floor, findings });
        if lacks_near {
            self.dial_for_survey(cx);
        }
    }

    /// Runs one step of the vote on this node's site. New sites are founded only in the first half of a vote (`may_found`).
    fn vote(&mut self, now: Instant, cx: &Context<'_>, may_found: bool) {
        let table = cx.table;
        let Some(SurveyResult { findings, .. }) = &self.last else { return };
        let peers: BTreeSet<&PeerId> = findings.keys().chain(self.far.iter()).collect();
        let mut ballots = Vec::new();
        for peer in peers {
            let distance = match findings.get(peer) {
                Some(finding) if !self.far.contains(peer) => finding.distance,
                _ => Distance::Far,
            };
            let site_size = table.site_members(peer).map_or(0, |members| members.len());
            ballots.push(Ballot { peer: *peer, site: table.site(peer), site_size, distance });
        }
        let chosen = vote::choose(cx.me, self.own(), &ballots, may_found);
        if let Some(site) = chosen {
            self.learn(now, site);
        }
    }

    pub(super) fn learn(&mut self, now: Instant, site: String) {
        self.actions.push(Action::Learned(site.clone()));
        self.learned = Some(site);
        self.used_at = Some(now);
        self.actions.push(Action::Announce);
    }

    /// Dials peers that may be near: a member of each site to which there is no link, then random ones.
    fn dial_for_survey(&mut self, cx: &mut Context<'_>) {
        let table = cx.table;
        let links = cx.links;
        let unlinked = table.sites().filter(|(_, members)| members.iter().all(|peer| links.link(peer).is_none()));
        let mut peers: Vec<PeerId> =
            unlinked.take(SURVEY_DIALS).filter_map(|(_, of)| cx.rng.choice(of).copied()).collect();
        peers.extend((0..4 * SURVEY_DIALS).filter_map(|_| Some(table.sample_live(cx.rng)?.peer)));
        let mut seen = BTreeSet::from([cx.me]);
        peers.retain(|peer| seen.insert(*peer) && cx.links.link(peer).is_none() && !self.far.contains(peer));
        self.actions.extend(peers.into_iter().take(SURVEY_DIALS).map(Action::Dial));
    }
}
