//! Measures the uplink by what is seen of the children.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{SHARE, SHARE_ALONE};

use super::{
    Traffic,
    course::{Course, LATE, Pace},
    headroom::Doubt,
    hunger::Hunger,
};

/// An uplink that is full for so long is measured; sooner if more children than fit are expected anyway, by what those
/// above say of their uplinks.
const FULL_FOR: Duration = Duration::from_millis(750);
const FULL_FOR_EXPECTED: Duration = Duration::from_millis(300);
/// A measure that is lower than expected, but not by far, counts only if the uplink is full for as long as news of many moves
/// may take it up: so much for each node of the mesh, and this at most.
pub(super) const DOUBTFUL_FOR_EACH: Duration = Duration::from_millis(15);
pub(super) const DOUBTFUL_FOR: Duration = Duration::from_secs(3);
/// A rate is measured over so much time, but for what goes out of a full uplink: that is counted from when its children began
/// to wait, and up to [`FULL_MAX`].
const MEASURED_OVER: Duration = Duration::from_millis(500);
const FULL_MAX: Duration = Duration::from_millis(1_200);
/// Part of what was found out in a moment that can be relied on.
const SURE: f64 = 0.95;
/// After children were sent away those that stay catch up: a lower measure counts only after this time.
const SETTLING: Duration = Duration::from_secs(3);
/// How long it takes until it is known how much a track sends.
const BEGUN: Duration = Duration::from_secs(2);
/// A child that lags alone for so long has a slow link.
const SLOW_AFTER: Duration = Duration::from_millis(1_500);
/// If one of at least so many children lags for so long, the uplink may be just full. Of fewer, most would lag then.
const DOUBT_CHILDREN: usize = 5;
const DOUBT_AFTER: Duration = Duration::from_millis(500);

/// What is known of a node's uplink.
#[derive(Debug)]
pub(in crate::mesh) struct Uplink {
    sampled: Instant,
    /// Bytes that went out of late, each with the time since which they did.
    pub(super) out: VecDeque<(Instant, u64)>,
    courses: BTreeMap<(TrackName, PeerId), Course>,
    pub(super) paces: BTreeMap<TrackName, Pace>,
    is_strained: bool,
    pub(super) full_since: Option<Instant>,
    /// Since when nobody lags.
    pub(super) calm_since: Instant,
    /// Bytes a second that it carries, if it was measured, and when children were last sent away.
    pub(super) carries: Option<u64>,
    cut: Option<Instant>,
    /// When probes found what it carries, as long as children have not shown it.
    pub(super) sounded: Option<Instant>,
    /// When it was last measured, and how many bytes a second all tracks sent to each child as far as that was known.
    shared_out: Option<(Instant, u64)>,
    /// Room that is offered beyond what was measured or believed, when it was, and how often that was in vain.
    pub(super) bonus: u16,
    pub(super) bonus_at: Instant,
    pub(super) vain: u32,
    /// Bytes a second that went out while nobody lagged.
    proven: u64,
    /// The only child that was last sent away for its lag, and how often.
    sent_away: Option<(PeerId, u32)>,
    /// The only child whose link was last found to be slow.
    blamed: Option<PeerId>,
    pub(super) hunger: Hunger,
    /// What the trees were told.
    pub(super) told: BTreeMap<TrackName, (u16, Option<u64>)>,
}

/// What is expected of an uplink before it was measured.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Expected {
    /// Bytes a second that the uplinks above carry.
    pub(super) believed: Option<u64>,
    /// Bytes a second that the children need.
    pub(super) needs: u64,
    /// What the uplinks of children carry, if most of them know it: then it is clear who can feed the others.
    pub(super) known: Option<u64>,
    /// How long news of moves may take as much of an uplink as children do.
    pub(super) news: Duration,
}

impl Expected {
    /// How long an uplink must seem full. Where far more is needed than can be expected of it, the first sign will do.
    fn patience(&self) -> Duration {
        match self.believed {
            Some(believed) if self.needs * 2 > believed * 3 => Duration::ZERO,
            Some(believed) if self.needs > believed => FULL_FOR_EXPECTED,
            None if self.known.is_some() => FULL_FOR_EXPECTED,
            _ => FULL_FOR,
        }
    }

    /// Whether a measure may be that of a bad moment: what the children need should fit, and it is not far less than expected.
    /// News of many moves may take as much of an uplink for a second or two as its children do.
    fn is_doubtful(&self, measured: u64) -> bool {
        let fits = |believed: u64| self.needs as f64 <= SHARE * believed as f64 && measured * 5 >= believed * 2;
        self.believed.is_some_and(fits)
    }

    /// What was measured in this time. If that was short, buffers make it rough; and links of one network are mostly alike.
    fn correct(&self, time: Duration, measured: u64) -> u64 {
        let like = |believed: &u64| measured * 5 > believed * 3 && measured * 2 < believed * 3;
        self.believed.or(self.known).filter(|believed| time < FULL_FOR && like(believed)).unwrap_or(measured)
    }
}

impl Uplink {
    pub(in crate::mesh) fn new(now: Instant) -> Self {
        Self {
            sampled: now,
            out: VecDeque::new(),
            courses: BTreeMap::new(),
            paces: BTreeMap::new(),
            is_strained: false,
            full_since: None,
            calm_since: now,
            carries: None,
            cut: None,
            sounded: None,
            shared_out: None,
            bonus: 0,
            bonus_at: now,
            vain: 0,
            proven: 0,
            sent_away: None,
            blamed: None,
            hunger: Hunger::default(),
            told: BTreeMap::new(),
        }
    }

    /// Bytes a second that the uplink carries, if it was measured.
    pub(in crate::mesh) const fn carries(&self) -> Option<u64> {
        self.carries
    }

    /// Whether so many children lag that the uplink may be full.
    pub(super) const fn is_strained(&self) -> bool {
        self.is_strained
    }

    /// Takes a sample. `need` says how many bytes a second a track sends to each child; `None` of one that is published as
    /// fast as it goes: there they always lag. Returns the children whose links are found to be slow, and whether the uplink
    /// was measured.
    pub(super) fn note(
        &mut self,
        now: Instant,
        traffic: &Traffic,
        need: impl Fn(&TrackName) -> Option<u64>,
        expected: Expected,
    ) -> (Vec<(TrackName, PeerId)>, bool) {
        let since = std::mem::replace(&mut self.sampled, now);
        let flows =
            || traffic.tracks.iter().flat_map(|carried| carried.flows.iter().map(|flow| (&carried.track, flow)));
        for carried in &traffic.tracks {
            self.paces.entry(carried.track.clone()).or_default().note(now, since, carried);
        }
        let carried: BTreeSet<&TrackName> = traffic.tracks.iter().map(|carried| &carried.track).collect();
        self.paces.retain(|track, _| carried.contains(track));
        let lent: u64 = traffic.tracks.iter().map(|carried| carried.lent).sum();
        let (mut courses, mut bytes) = (BTreeMap::new(), traffic.packages + lent);
        for (track, flow) in flows() {
            let Some(need) = need(track) else {
                bytes += flow.bytes;
                continue;
            };
            let key = (track.clone(), flow.child);
            let mut course = self.courses.remove(&key).unwrap_or_default();
            bytes += course.note(now, flow, need);
            courses.insert(key, course);
        }
        self.courses = courses;
        while self.out.front().is_some_and(|(since, _)| now.saturating_duration_since(*since) > FULL_MAX) {
            self.out.pop_front();
        }
        self.out.push_back((since, bytes));
        let lagging = self.courses.values().filter(|course| course.lags.is_some()).count();
        if lagging > 0 {
            self.calm_since = now;
        } else {
            self.proven = self.proven.max(self.rate_out(now, MEASURED_OVER));
            // The slow link was that of a child.
            self.carries =
                self.carries.map(|carries| if self.proven * 4 > carries * 5 { self.proven } else { carries });
        }
        let children = self.courses.len();
        self.is_strained = lagging >= 2 && 3 * lagging >= children;
        // Of many children some are lucky and get more than the others.
        let full = lagging >= 2 && 4 * lagging >= 3 * children || lagging >= 4 && 2 * lagging >= children;
        self.full_since = full.then(|| self.full_since.unwrap_or(now));
        let lasts = self.full_since.is_some_and(|at| now.saturating_duration_since(at) >= expected.patience());
        let mut slow = if full { Vec::new() } else { self.find_slow(now, expected.news) };
        if let ([(_, child)], 1) = (&slow[..], children) {
            // Where one only child after the other has a slow link, it is this node's own.
            if self.blamed.replace(*child).is_some_and(|before| before != *child) {
                (self.blamed, self.proven) = (None, 0);
                slow.clear();
            }
        }
        let only_child = self.lagging_only_child(now).filter(|_| slow.is_empty());
        let measured = (lasts || only_child.is_some()) && self.measure(now, expected);
        if let Some(child) = only_child.filter(|_| measured) {
            self.sent_away = Some((child, self.times_sent_away(&child) + 1));
        }
        (slow, measured)
    }

    /// Whether the uplink is to be shared out: it was measured now, or just before it became known how much a track that has just
    /// begun sends.
    pub(super) fn is_to_be_shared_out(&mut self, now: Instant, measured: bool, rate: u64) -> bool {
        let too_low =
            |(at, before): (Instant, u64)| now.saturating_duration_since(at) < BEGUN && rate * 50 > before * 51;
        let again = self.shared_out.is_some_and(too_low);
        if measured {
            self.shared_out = Some((now, rate));
        } else if again {
            self.shared_out = self.shared_out.map(|(at, _)| (at, rate));
        }
        measured || again
    }

    /// A peer got so many bytes a second beside the children. One that lags took as much as the peer; others got what there was for
    /// them.
    pub(super) fn on_sounded(&mut self, rate: u64, need: impl Fn(&TrackName) -> Option<u64>) {
        let takes = |((track, _), course): (&(TrackName, PeerId), &Course)| match course.lags {
            Some(_) => rate,
            None => need(track).unwrap_or(rate).min(rate).min(course.rate()),
        };
        let carries = ((rate + self.courses.iter().map(takes).sum::<u64>()) as f64 * SURE) as u64;
        (self.carries, self.proven) = (Some(carries), self.proven.min(carries));
    }

    /// Bytes a second that went out in this time.
    fn rate_out(&self, now: Instant, time: Duration) -> u64 {
        let within = self.out.iter().rev().take_while(|(since, _)| now.saturating_duration_since(*since) <= time);
        let (took, bytes) = within
            .fold((Duration::ZERO, 0), |(_, sum), (since, bytes)| (now.saturating_duration_since(*since), sum + bytes));
        if took.is_zero() { 0 } else { (bytes as f64 / took.as_secs_f64()) as u64 }
    }

    /// The uplink is full: what went out is what it carries. Returns whether that counts.
    pub(super) fn measure(&mut self, now: Instant, expected: Expected) -> bool {
        // Who is late by so much has waited for as long.
        let waited = self.full_since.map_or(FULL_MAX, |at| now.saturating_duration_since(at) + LATE);
        let rate = expected.correct(waited, self.rate_out(now, waited.min(FULL_MAX)));
        if self.is_settling(now) && self.carries.is_some_and(|carries| rate <= carries) {
            return false;
        }
        // An only child has lagged for long already.
        if self.full_since.is_some() && expected.is_doubtful(rate) && waited < expected.news {
            return false;
        }
        if rate == 0 {
            // The children wait for their first bytes: that tells nothing of the uplink.
            return false;
        }
        if self.carries.is_none() && expected.patience().is_zero() {
            // Far too many anyway: what is believed will do until those that stay show what is true.
            self.courses.values_mut().for_each(|course| course.lags = None);
            return true;
        }
        self.on_full(now, rate);
        true
    }

    /// The uplink is full with so many bytes a second.
    pub(super) fn on_full(&mut self, now: Instant, rate: u64) {
        if self.bonus > 0 {
            (self.bonus, self.vain) = (0, self.vain + 1);
        }
        (self.carries, self.cut, self.proven) = (Some(rate), Some(now), self.proven.min(rate));
        self.sounded = None;
        // Those that stay have yet to catch up: that is not their links' fault.
        self.courses.values_mut().for_each(|course| course.lags = None);
    }

    /// Whether the uplink was found full a moment ago.
    pub(super) fn is_settling(&self, now: Instant) -> bool {
        self.cut.is_some_and(|at| now.saturating_duration_since(at) < SETTLING)
    }

    /// Whether children lag, but too few to show that the uplink is full. A doubt that `is_checked` lasts while anybody is late: on a
    /// full link children starve and catch up by turns.
    pub(super) fn doubt(&self, now: Instant, is_checked: bool) -> Option<Doubt> {
        let lags_long = |course: &Course| course.lags.is_some_and(|since| now >= since + DOUBT_AFTER);
        let lasts = self.courses.values().any(|course| if is_checked { course.is_late() } else { lags_long(course) });
        if !lasts || self.courses.len() < DOUBT_CHILDREN || self.full_since.is_some() || self.is_settling(now) {
            return None;
        }
        let children = |late: bool| -> BTreeSet<PeerId> {
            let courses = self.courses.iter().filter(|(_, course)| course.is_late() == late);
            courses.map(|((_, child), _)| *child).collect()
        };
        let late = children(true);
        let keeping_up = children(false).difference(&late).copied().collect();
        Some(Doubt { out: self.rate_out(now, FULL_MAX), keeping_up, late: late.len() }).filter(|doubt| doubt.out > 0)
    }

    /// Of an only child nobody can tell whose link is slow. If it lags for long the uplink counts as full, so that the child
    /// looks for somebody else; it stays if there is nobody, and is asked to go less often each time.
    fn lagging_only_child(&self, now: Instant) -> Option<PeerId> {
        let mut courses = self.courses.iter();
        let (Some(((_, child), course)), None) = (courses.next(), courses.next()) else {
            return None;
        };
        let patience = SLOW_AFTER * (1 << self.times_sent_away(child).min(6));
        course.lags.is_some_and(|at| now.saturating_duration_since(at) >= patience).then_some(*child)
    }

    fn times_sent_away(&self, child: &PeerId) -> u32 {
        self.sent_away.filter(|(before, _)| before == child).map_or(0, |(_, times)| times)
    }

    /// Children that lag for long while others do not.
    ///
    /// After others were sent away, news of their moves takes up links for a while. Those that stay have to catch up, and do not
    /// lag while they do. Whoever does not is found soon: it may have got children, which wait for what does not come.
    fn find_slow(&self, now: Instant, news: Duration) -> Vec<(TrackName, PeerId)> {
        if self.cut.is_some_and(|at| now.saturating_duration_since(at) < news) {
            return Vec::new();
        }
        let alone = self.courses.len() < 2;
        let slow = |(track, _): &(TrackName, PeerId), course: &Course| {
            let lags = course.lags.is_some_and(|at| now.saturating_duration_since(at) >= SLOW_AFTER);
            // An only child's link is slow if this one has carried as much before, and now much less goes out.
            let rate = self.paces.get(track).map_or(0, |pace| pace.rate(now));
            let proven = self.proven as f64 >= SHARE_ALONE * rate as f64
                && self.rate_out(now, MEASURED_OVER) * 4 < self.proven * 3;
            lags && (!alone || proven)
        };
        self.courses.iter().filter(|(key, course)| slow(key, course)).map(|(key, _)| key.clone()).collect()
    }
}
