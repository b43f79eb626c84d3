//! An adaptive ping-based failure detector for this node's links. It also measures round-trip times, and knows which links lead
//! to parents.
//!
//! Liveness is local: both ends of a link monitor it, and rows (gossiped peer-table entries) do not report it. Any byte from a
//! peer is a sign of life, so pings are sent only after silence. A silent parent is replaced long before its link is closed,
//! because a stalled peer need not be dead (see `docs/decisions/0002`).
//!
//! The silence before a ping depends on the traffic. It is 20 ms for a parent that sends an object every 5 ms, and 1.25 s for a
//! parent whose tracks are all idle. Each answered ping doubles that interval. So a link has one heartbeat, at the pace of its
//! fastest track.
//!
//! A node that was starved of CPU time does not blame its peers (the self-awareness of Lifeguard,
//! <https://arxiv.org/abs/1707.00788>): if its own timer fires late, all peers' timeouts are extended by that delay.

pub(super) mod address_book;
pub(super) mod backpressure;
pub(super) mod connector;
pub(super) mod dialing;
pub(super) mod session;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

/// Silence after which the parent of a fast track is pinged: slightly more than the heartbeat interval of a high-rate track.
/// For a slow track, twice the interval between its objects is used.
const PARENT_PING_AFTER: Duration = Duration::from_millis(110);
/// Minimum silence before a parent is pinged. Normally the ping is sent after four times the interval between objects.
const PARENT_PING_AFTER_MIN: Duration = Duration::from_millis(20);
/// Interval between pings to a parent that stays silent.
const PARENT_PING_INTERVAL: Duration = Duration::from_millis(50);
/// Silence after which the dialling end pings a peer that is not a parent; also the interval between retries. The accepting
/// end waits 25 % longer. A node with more than 12 links pings idle links less often.
pub(crate) const PING_AFTER: Duration = Duration::from_secs(1);
/// Interval of the pings that measure the round-trip time, even on a busy link.
const RTT_PING_INTERVAL: Duration = Duration::from_secs(30);
/// Ping timeout for a parent, in addition to the round-trip time. When it expires, a backup parent is tried. After a late
/// response, the timeout is doubled for 30 s. It never exceeds three times this value.
const PARENT_PING_TIMEOUT: Duration = Duration::from_millis(30);
/// Silence after which the trees drop the parent of a fast track. The link stays open.
const PARENT_LOST_AFTER: Duration = Duration::from_millis(300);
/// A link is lost if nothing arrives for this long after a ping.
pub(crate) const LINK_LOST_AFTER: Duration = Duration::from_millis(3_200);
/// A timer that fires more than this late means that this node was starved of CPU time.
const STARVED_AFTER: Duration = Duration::from_millis(15);
/// Number of object intervals without data after which a parent is pinged.
const MISSED_OBJECTS_MAX: u32 = 4;
/// Upper limit of the estimated interval between a parent's objects.
const PACE_MAX: Duration = Duration::from_millis(625);
/// Ping timeout for a peer that is not a parent, in addition to the round-trip time.
const PING_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a parent's ping timeout stays raised after a false alarm (a response that was only late).
const FALSE_ALARM_MEMORY: Duration = Duration::from_secs(30);
/// A parent may be silent for this many times as long as its slowest recent answer took.
const SLOW_ANSWER_FACTOR: u32 = 4;
/// How long a slow answer to a ping delays giving up a parent.
const SLOW_ANSWER_MEMORY: Duration = Duration::from_secs(3);

/// Maximum number of pings on idle links per [`PING_AFTER`]. With more links the interval grows, at most by the factor
/// [`STRETCH_MAX`]. A peer with many links is monitored by many nodes, so its death is still detected quickly.
const IDLE_PINGS_MAX: u32 = 12;
const STRETCH_MAX: u32 = 3;
/// Number of recent dials whose times are kept. Only dials that a tree has requested count.
const DIALS_REMEMBERED: usize = 8;
/// A dial counts as recent for this long.
const RECENT_DIAL_AGE: Duration = Duration::from_secs(1);

/// One link.
#[derive(Debug, Clone)]
pub struct Link {
    /// Whether this node dialled it.
    pub dialer: bool,
    /// Time at which the link came up.
    pub since: Instant,
    /// Time at which a tree last used the link.
    pub used: Instant,
    /// Whether the peer said that it closes the link on purpose.
    pub graceful: bool,
    /// Time of the last sign of life from the peer.
    heard: Instant,
    /// Smoothed interval between reads on data streams.
    pace: Duration,
    /// Time of the last read on a data stream.
    data_at: Option<Instant>,
    /// The time of the last false alarm (a response that was only late), and the raised ping timeout.
    false_alarm: Option<(Instant, Duration)>,
    /// The time of the slowest recent answer to a ping, and how long that answer took.
    slow_answer: Option<(Instant, Duration)>,
    /// Time of the last ping.
    pinged: Option<Instant>,
    /// Send time of the first ping since the peer was last heard.
    unanswered_since: Option<Instant>,
    /// Nonce and send time of the pending ping that measures the round-trip time.
    pending_ping: Option<(u32, Instant)>,
    rtt: Option<Duration>,
    least_rtt: Option<Duration>,
    silence: Silence,
    /// Extra silence allowed because the peer sends data rarely; zero on a fast track. Derived from `pace`.
    slack: Duration,
    /// Silence after which the dialling end pings, while the link carries no fast track.
    idle_ping: Duration,
}

/// The stage of the reaction to a parent's silence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Silence {
    None,
    /// A backup parent is being tried.
    Noticed,
    /// The silence has lasted so long that the trees drop the parent.
    GivenUp,
}

impl Link {
    /// The time at which the peer was last heard, or the link came up.
    #[must_use]
    pub const fn heard(&self) -> Instant {
        self.heard
    }

    /// The link's round-trip time, once it is measured.
    #[must_use]
    pub const fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    /// The minimum round-trip time so far, which estimates the path's delay without queueing.
    #[must_use]
    pub const fn least_rtt(&self) -> Option<Duration> {
        self.least_rtt
    }

    /// How long the peer has been silent, if a ping has timed out. The extra silence allowed on a slow link is not counted.
    #[must_use]
    pub fn unanswered_for(&self, now: Instant) -> Option<Duration> {
        let due = self.unanswered_since? + PING_TIMEOUT + self.rtt.unwrap_or_default();
        if due <= now { Some(now.saturating_duration_since(self.heard + self.slack)) } else { None }
    }

    fn hear(&mut self, now: Instant) {
        self.slow_answer.take_if(|(at, _)| now > *at + SLOW_ANSWER_MEMORY);
        if let Some(asked) = self.unanswered_since.take() {
            let took = now.saturating_duration_since(asked);
            self.slow_answer = self.slow_answer.filter(|(_, slowest)| *slowest > took).or(Some((now, took)));
            self.set_pace(self.pace * 2);
        }
        self.heard = self.heard.max(now);
    }

    /// Records `times` reads on data streams since the last call, the latest at `at`. Updates the mean read interval.
    fn hear_data(&mut self, at: Instant, times: u32) {
        let times = times.clamp(1, u32::from(u16::MAX));
        let sample = self.data_at.replace(at).map_or(self.pace, |before| at.saturating_duration_since(before) / times);
        self.hear(at);
        self.set_pace((self.pace + sample.min(PACE_MAX) * times) / (1 + times));
    }

    fn set_pace(&mut self, pace: Duration) {
        self.pace = pace.min(PACE_MAX);
        self.slack = self.silence_before_ping(true).saturating_sub(PARENT_PING_AFTER) * 3 / 2;
    }

    /// The silence after which the peer is pinged.
    fn silence_before_ping(&self, parent: bool) -> Duration {
        let ping = if self.slack.is_zero() { PING_AFTER } else { self.idle_ping };
        match (parent, self.dialer) {
            (true, _) => {
                (self.pace * MISSED_OBJECTS_MAX).max(PARENT_PING_AFTER_MIN).min(PARENT_PING_AFTER.max(self.pace * 2))
            }
            (false, true) => ping,
            // One ping with its answer is a sign of life for both ends.
            (false, false) => ping * 5 / 4,
        }
    }

    fn next_ping(&self, parent: bool) -> Instant {
        let Some(pinged) = self.pinged else {
            return self.since;
        };
        let again = if parent { PARENT_PING_INTERVAL + self.slack } else { PING_AFTER };
        let due = if self.unanswered_since.is_some() {
            pinged + again
        } else {
            self.heard + self.silence_before_ping(parent)
        };
        due.min(pinged + RTT_PING_INTERVAL)
    }

    /// The deadline for the parent's response, after which a backup is tried. `None` on a slow track: there, no user notices
    /// the short pauses of a busy machine, so they need no repair.
    fn backup_deadline(&self) -> Option<Instant> {
        if self.slack >= PARENT_LOST_AFTER {
            return None;
        }
        let asked = self.unanswered_since?.max(self.heard + self.silence_before_ping(true));
        Some(asked + self.ping_timeout(asked) + self.rtt.unwrap_or_default())
    }

    /// The current ping timeout for a parent, without the round-trip time.
    fn ping_timeout(&self, now: Instant) -> Duration {
        let lately = self.false_alarm.filter(|(at, _)| now.saturating_duration_since(*at) < FALSE_ALARM_MEMORY);
        lately.map_or(PARENT_PING_TIMEOUT, |(_, answer)| answer)
    }

    /// Doubles the ping timeout, because the parent was only late. A busy machine will be late again.
    fn note_false_alarm(&mut self) {
        let answer = 2 * self.ping_timeout(self.heard);
        self.false_alarm = Some((self.heard, answer.min(3 * PARENT_PING_TIMEOUT)));
    }

    /// The time at which a silent parent is dropped. A parent that has just answered slowly is behind a full link, and gets more
    /// time: its orphans (nodes that have lost their parent) would only add to the load.
    fn give_up_deadline(&self) -> Instant {
        let queueing = self
            .slow_answer
            .map_or(Duration::ZERO, |(_, took)| (SLOW_ANSWER_FACTOR * took).min(PARENT_LOST_AFTER * 5 / 2));
        self.heard + (PARENT_LOST_AFTER + self.slack).max(queueing)
    }

    fn deadline(&self, parent: bool) -> Instant {
        let left = match (parent, self.silence) {
            (true, Silence::None) => self.backup_deadline().or(Some(self.give_up_deadline())),
            (true, Silence::Noticed) => Some(self.give_up_deadline()),
            (true, Silence::GivenUp) | (false, _) => None,
        };
        let lost = self.unanswered_since.map(|pinged| pinged + LINK_LOST_AFTER);
        left.into_iter().chain(lost).fold(self.next_ping(parent), Instant::min)
    }
}

/// A result of [`Links::watch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchEvent {
    /// Send a ping with this nonce to this peer.
    Ping(PeerId, u32),
    /// A parent is silent.
    Silent(PeerId),
    /// A parent has been silent for so long that the trees must drop it.
    GivenUp(PeerId),
    /// The link is lost.
    Lost(PeerId),
}

/// All links of this node.
#[derive(Debug, Default)]
pub struct Links {
    links: BTreeMap<PeerId, Link>,
    parents: BTreeSet<PeerId>,
    /// `parents` as a list, for the trees.
    feeders: Vec<PeerId>,
    /// Time of the next [`Links::watch`]; may be too early.
    next: Option<Instant>,
    /// Whether `next` must be recomputed.
    must_reschedule: bool,
    nonce: u32,
    /// Times of the trees' last dials, the newest at the back.
    tree_dials: VecDeque<Instant>,
}

impl Links {
    /// The link to a peer.
    #[must_use]
    pub fn link(&self, peer: &PeerId) -> Option<&Link> {
        self.links.get(peer)
    }

    /// All links, in the order of the peers' ids.
    pub fn iter(&self) -> impl Iterator<Item = (&PeerId, &Link)> {
        self.links.iter()
    }

    /// The number of links.
    #[must_use]
    pub fn len(&self) -> usize {
        self.links.len()
    }

    /// Whether there are no links.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub(crate) fn up(&mut self, now: Instant, peer: PeerId, dialer: bool) {
        let link = Link {
            dialer,
            since: now,
            used: now,
            graceful: false,
            heard: now,
            // Assume a fast track at first. The track still counts as fast after the first pong has doubled this interval.
            pace: PARENT_PING_AFTER / MISSED_OBJECTS_MAX,
            data_at: None,
            slack: Duration::ZERO,
            idle_ping: PING_AFTER,
            false_alarm: None,
            slow_answer: None,
            pinged: None,
            unanswered_since: None,
            pending_ping: None,
            rtt: None,
            least_rtt: None,
            silence: Silence::None,
        };
        self.links.insert(peer, link);
        self.must_reschedule = true;
    }

    /// Records a dial that a tree has requested.
    pub(crate) fn note_dial(&mut self, now: Instant) {
        if self.tree_dials.len() == DIALS_REMEMBERED {
            self.tree_dials.pop_front();
        }
        self.tree_dials.push_back(now);
    }

    pub(crate) fn down(&mut self, peer: &PeerId) -> Option<Link> {
        self.must_reschedule = true;
        self.links.remove(peer)
    }

    pub(crate) fn link_mut(&mut self, peer: &PeerId) -> Option<&mut Link> {
        self.links.get_mut(peer)
    }

    /// Sets the peers that are watched as parents.
    pub(crate) fn set_parents(&mut self, now: Instant, parents: BTreeSet<PeerId>) {
        for peer in parents.difference(&self.parents) {
            if let Some(link) = self.links.get_mut(peer) {
                // Restart the silence timer: before it became a parent, the peer may have been idle for a second.
                link.hear(now);
            }
        }
        self.feeders = parents.iter().copied().collect();
        self.parents = parents;
        self.must_reschedule = true;
    }

    /// Records a sign of life from `peer`. Returns whether the peer had been marked as silent.
    pub(crate) fn heard(&mut self, now: Instant, peer: &PeerId) -> bool {
        self.record_sign_of_life(peer, |link| link.hear(now))
    }

    /// Like [`Links::heard`], for `times` reads on data streams.
    pub(crate) fn heard_data(&mut self, at: Instant, times: u32, peer: &PeerId) -> bool {
        self.record_sign_of_life(peer, |link| link.hear_data(at, times))
    }

    /// Records a tree's heartbeat at the full rate. `peer` is then monitored as the parent of a fast track.
    pub(crate) fn heard_heartbeat(&mut self, peer: &PeerId) {
        self.record_sign_of_life(peer, |link| link.set_pace(link.pace.min(PARENT_PING_AFTER / 2)));
    }

    fn record_sign_of_life(&mut self, peer: &PeerId, hear: impl FnOnce(&mut Link)) -> bool {
        let Some(link) = self.links.get_mut(peer) else {
            return false;
        };
        // A sign of life usually only postpones the deadline, so keep the old one and let [`Links::watch`] run early once. On a
        // slow link that would cost a wake-up for each object, so recompute the deadline there.
        let before = link.silence_before_ping(true);
        self.must_reschedule |= !link.slack.is_zero() && self.next == Some(link.deadline(self.parents.contains(peer)));
        hear(link);
        self.must_reschedule |= link.silence_before_ping(true) < before;
        let silence = std::mem::replace(&mut link.silence, Silence::None);
        if silence == Silence::Noticed {
            link.note_false_alarm();
        }
        silence != Silence::None
    }

    pub(crate) fn pong(&mut self, now: Instant, peer: &PeerId, nonce: u32) {
        let Some(link) = self.links.get_mut(peer) else {
            return;
        };
        if let Some((_, sent)) = link.pending_ping.take_if(|(expected, _)| *expected == nonce) {
            let sample = now.saturating_duration_since(sent);
            // Smoothed as in TCP (RFC 6298): a new sample has a weight of 1/8.
            link.rtt = Some(link.rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
            link.least_rtt = Some(link.least_rtt.map_or(sample, |least| least.min(sample)));
        }
    }

    /// Checks the timers of all links. Returns the pings and timeouts that are due, ordered by peer id.
    pub(crate) fn watch(&mut self, now: Instant) -> Vec<WatchEvent> {
        let late = self.deadline().map_or(Duration::ZERO, |deadline| now.saturating_duration_since(deadline));
        let grant = if late > STARVED_AFTER { late } else { Duration::ZERO };

        let count = (self.links.len() as u32).clamp(IDLE_PINGS_MAX, IDLE_PINGS_MAX * STRETCH_MAX);
        let mut findings = Vec::new();
        for (peer, link) in &mut self.links {
            link.idle_ping = PING_AFTER * count / IDLE_PINGS_MAX;
            let parent = self.parents.contains(peer);
            link.heard = (link.heard + grant).min(now);
            link.unanswered_since = link.unanswered_since.map(|pinged| (pinged + grant).min(now));
            if link.unanswered_since.is_some_and(|pinged| now.saturating_duration_since(pinged) >= LINK_LOST_AFTER) {
                findings.push(WatchEvent::Lost(*peer));
                continue;
            }
            if parent && now >= link.give_up_deadline() && link.silence < Silence::GivenUp {
                link.silence = Silence::GivenUp;
                findings.push(WatchEvent::GivenUp(*peer));
            } else if parent && link.silence < Silence::Noticed && link.backup_deadline().is_some_and(|at| at <= now) {
                link.silence = Silence::Noticed;
                findings.push(WatchEvent::Silent(*peer));
            }
            if now >= link.next_ping(parent) {
                link.pinged = Some(now);
                link.unanswered_since.get_or_insert(now);
                self.nonce = self.nonce.wrapping_add(1);
                // Reuse the nonce of a pending ping, so that its late response still gives a valid round-trip time.
                if link.pending_ping.is_none_or(|(_, sent)| now.saturating_duration_since(sent) > LINK_LOST_AFTER) {
                    link.pending_ping = Some((self.nonce, now));
                }
                findings.push(WatchEvent::Ping(*peer, link.pending_ping.map_or(self.nonce, |(nonce, _)| nonce)));
            }
        }
        self.must_reschedule = true;
        self.schedule();
        findings
    }

    /// Recomputes the time of the next [`Links::watch`]. Call it after changes.
    pub(crate) fn schedule(&mut self) {
        if std::mem::take(&mut self.must_reschedule) {
            let deadlines = self.links.iter().map(|(peer, link)| link.deadline(self.parents.contains(peer)));
            self.next = deadlines.min();
        }
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.next
    }
}

impl banyan_tree::Links for Links {
    fn linked(&self, peer: &PeerId) -> bool {
        self.links.contains_key(peer)
    }

    fn silent(&self, peer: &PeerId) -> bool {
        self.links.get(peer).is_some_and(|link| link.silence == Silence::GivenUp)
    }

    fn last_heard(&self, peer: &PeerId) -> Option<Instant> {
        self.link(peer).map(Link::heard)
    }

    fn feeders(&self) -> &[PeerId] {
        &self.feeders
    }

    fn recent_dials(&self, now: Instant) -> u32 {
        self.tree_dials.iter().filter(|at| now < **at + RECENT_DIAL_AGE).count() as u32
    }

    fn rtt(&self, peer: &PeerId) -> Option<Duration> {
        self.links.get(peer)?.rtt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: PeerId = PeerId::from_key_bytes([1; 32]);

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A link to a parent whose first ping was answered.
    fn linked(now: Instant) -> Links {
        let mut links = Links::default();
        links.up(now, PARENT, true);
        links.set_parents(now, BTreeSet::from([PARENT]));
        assert!(matches!(links.watch(now)[..], [WatchEvent::Ping(..)]));
        links.heard(now, &PARENT);
        links
    }

    /// What is found next, and when, if nothing is heard; the watch is called when it wants to be, and `late`.
    fn next(links: &mut Links, late: Duration) -> (Instant, WatchEvent) {
        loop {
            links.schedule();
            let now = links.deadline().expect("a link is watched") + late;
            if let Some(finding) = links.watch(now).first() {
                return (now, *finding);
            }
        }
    }

    fn stream(links: &mut Links, from: Instant, pace: Duration, times: u32) -> Instant {
        let at = |time: u32| from + pace * time;
        for now in (1..=times).map(at) {
            links.heard_data(now, 1, &PARENT);
            links.schedule();
            if links.deadline().is_some_and(|due| due <= now) {
                // Now and then the round trip is measured.
                let findings = links.watch(now);
                assert!(matches!(findings[..], [] | [WatchEvent::Ping(..)]), "data is a sign of life: {findings:?}");
            }
        }
        at(times)
    }

    #[test]
    fn how_soon_a_silence_is_strange_depends_on_what_flows() {
        for (pace, asked) in [(1, 20), (5, 20), (10, 40), (20, 80), (40, 110), (200, 400), (1_000, 1_250)] {
            let start = Instant::now();
            let mut links = linked(start);
            let last = stream(&mut links, start, ms(pace), 20);
            let (at, finding) = next(&mut links, Duration::ZERO);
            assert!(matches!(finding, WatchEvent::Ping(..)));
            let off = (at - last).abs_diff(ms(asked));
            assert!(off < ms(2), "pace {pace}: {:?}", at - last);
            let (silent, finding) = next(&mut links, Duration::ZERO);
            if asked <= 110 {
                assert_eq!((silent - at, finding), (ms(30), WatchEvent::Silent(PARENT)));
            } else {
                assert!(finding == WatchEvent::GivenUp(PARENT) && silent - at >= ms(300), "pace {pace}: {finding:?}");
            }
        }
    }

    #[test]
    fn a_parent_that_answers_was_only_quiet_and_gets_twice_as_long() {
        let start = Instant::now();
        let mut links = linked(start);
        let mut last = stream(&mut links, start, ms(5), 20);
        let mut pings = 0;
        for _ in 0..20 {
            let (at, finding) = next(&mut links, Duration::ZERO);
            std::assert_matches!(finding, WatchEvent::Ping(..));
            pings += 1;
            links.heard(at, &PARENT);
            last = at;
        }
        assert_eq!(pings, 20);
        let (at, _) = next(&mut links, Duration::ZERO);
        assert_eq!(at - last, ms(1_250), "as any idle link");
        links.heard(at, &PARENT);
        links.heard_heartbeat(&PARENT);
        assert_eq!(next(&mut links, Duration::ZERO).0 - at, ms(110), "the pulses of a heavy track come in time");
    }

    #[test]
    fn a_parent_that_has_just_answered_slowly_is_given_up_later() {
        for (answer, objects_since, given_up) in [(20, 20, 300), (150, 20, 600), (290, 20, 750), (290, 1_000, 300)] {
            let start = Instant::now();
            let mut links = linked(start);
            stream(&mut links, start, ms(5), 20);
            let answered = next(&mut links, Duration::ZERO).0 + ms(answer);
            links.heard(answered, &PARENT);
            let last = stream(&mut links, answered, ms(5), objects_since);
            let mut events = std::iter::repeat_with(|| next(&mut links, Duration::ZERO));
            assert_eq!(
                events.find(|(_, event)| *event == WatchEvent::GivenUp(PARENT)).map(|(at, _)| at - last),
                Some(ms(given_up))
            );
        }
    }

    #[test]
    fn a_false_alarm_makes_patient_for_a_while() {
        let start = Instant::now();
        let mut links = linked(start);
        let mut now = start;
        for answer in [30, 60, 90, 90] {
            stream(&mut links, now, ms(5), 40);
            let (at, _) = next(&mut links, Duration::ZERO);
            let mut found = next(&mut links, Duration::ZERO);
            while found.1 != WatchEvent::Silent(PARENT) {
                found = next(&mut links, Duration::ZERO);
            }
            assert_eq!(found.0 - at, ms(answer));
            now = found.0;
            assert!(links.heard(now, &PARENT));
        }
        stream(&mut links, now, ms(5), 8_000);
        let (at, _) = next(&mut links, Duration::ZERO);
        assert!(matches!(next(&mut links, Duration::ZERO), (silent, WatchEvent::Silent(_)) if silent - at == ms(30)));
    }

    /// For a child, which is asked after a second of silence.
    #[test]
    fn only_who_does_not_answer_a_ping_in_time_counts_as_unresponsive() {
        let start = Instant::now();
        let mut links = linked(start);
        links.set_parents(start, BTreeSet::new());
        let (asked, finding) = next(&mut links, Duration::ZERO);
        assert!(matches!(finding, WatchEvent::Ping(..)));
        let silence = |links: &Links, now| links.link(&PARENT).expect("linked").unanswered_for(now);
        assert_eq!(silence(&links, asked + PING_TIMEOUT - ms(1)), None);
        assert_eq!(silence(&links, asked + PING_TIMEOUT), Some(asked + PING_TIMEOUT - start));
        links.heard(asked + PING_TIMEOUT, &PARENT);
        assert_eq!(silence(&links, asked + 2 * PING_TIMEOUT), None);
    }

    #[test]
    fn a_node_that_was_starved_does_not_blame_its_parent() {
        let start = Instant::now();
        let mut links = linked(start);
        stream(&mut links, start, ms(5), 20);
        for _ in 0..3 {
            let (at, finding) = next(&mut links, ms(400));
            std::assert_matches!(finding, WatchEvent::Ping(..));
            links.heard(at, &PARENT);
        }
    }
}
