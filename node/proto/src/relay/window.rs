//! The congestion window of a reliable track: enough bytes in flight to keep its links busy, without a standing queue.
//!
//! The window is delay-based, as in TCP Vegas. The delay is the time from publishing an object until it is stable (consumed by
//! all subscribers). It is averaged over each *round*, the time to deliver one window. The window grows while the delay stays
//! near its recent minimum, and shrinks when the delay is longer. Periodically the window is reduced to measure that minimum
//! again, as in BBR's ProbeRTT.
//!
//! If the delay does not fall with the window, the queue belongs to other traffic. The window then stops yielding, as in Copa's
//! competitive mode, and leaves the sharing of the link to TCP.
//!
//! If nothing at all is consumed, the cause is a lost reader that is still being waited for, rather than a queue. Then the
//! window grows with time, so that the publisher keeps its pace and the other readers are not affected.
//!
//! An *extended* window may exceed its usual maximum, but only up to twice the path's bandwidth-delay product. So a long, fast
//! path gets the memory, and a queue in front of a busy processor or a slow subscriber does not.

use std::time::{Duration, Instant};

use super::{delays::Delays, frame::CHUNK_BYTES_MAX, send_buffer::SendBufferLimit};

/// The initial window. It is small because all children get this data before the tree has adapted to the uplinks, and the
/// data delays control messages.
pub(super) const FIRST_BYTES: usize = 64 * 1024;
/// Minimum size of every window after the first.
const LEAST_BYTES: usize = 128 * 1024;
/// One chunk on each level of the tree takes at most this part of the largest window. The rest covers the round trips.
const CHUNKS_PART: usize = 4;
/// The allowed delay is the minimum delay times this factor, plus `DELAY_MARGIN`. BBR uses the same factor. Other traffic
/// on the path also adds delay, and a window that shrank for all of that delay would starve.
const DELAY_FACTOR: f64 = 2.0;
const DELAY_MARGIN: Duration = Duration::from_millis(20);
/// Extra delay allowed per tree level. On busy links, objects and acknowledgements queue briefly at each level.
const DELAY_PER_LEVEL: Duration = Duration::from_millis(6);
/// The minimum delay is measured again only if the number of tree levels changes by this factor. On a long chain, that
/// measurement takes seconds.
const LEVELS_FACTOR: u8 = 2;
/// In the steady phase, each round multiplies the window either by at least `GROWTH` or by at most `DECREASE`.
const GROWTH: f64 = 1.125;
const DECREASE: f64 = 0.875;
/// Decreases are judged after this many rounds. The delay follows the window a round late, so fewer rounds prove nothing.
const DECREASES_JUDGED: u32 = 4;
/// The length of a measuring period, as a fraction of the probe interval. The minimum delay covers the last two periods.
const MIN_DELAY_PERIOD_SHARE: f64 = 0.8;
/// A probe for the minimum delay shrinks the window to this fraction; probes are at least `PROBE_EVERY` apart.
const PROBE_FRACTION: f64 = 0.25;
const PROBE_EVERY: Duration = Duration::from_secs(10);
/// Minimum number of rounds between probes. A probe costs two rounds, which matters on a long path.
const PROBE_ROUNDS: u32 = 50;

/// A reader is presumed lost if nothing is consumed for this time, or for `STALL_DELAYS` times the minimum delay if longer.
const STALL_TIME: Duration = Duration::from_millis(100);
const STALL_DELAYS: u32 = 3;

/// The window is at least twice the size of the largest recent object. Recent means in this or the previous period
/// of this length.
const LARGEST_OBJECT_PERIOD: Duration = Duration::from_secs(10);

/// The phase of the window's control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The delay was never too long on this path: the window grows as far as the delay allows, and at most doubles each round.
    SlowStart,
    /// The window follows the delay.
    Steady,
    /// A small window drains the queues, to measure the minimum delay. After `rounds` more rounds it is restored to `bytes`.
    ProbeMinDelay { bytes: usize, rounds: u8 },
}

/// A series of rounds that have all decreased the window, but not the delay.
#[derive(Debug, Clone, Copy)]
struct Decreases {
    rounds: u32,
    bytes_before: usize,
    longest_delay: Duration,
}

/// The window of one publication, at its origin.
#[derive(Debug, Clone)]
pub struct Window {
    bytes: usize,
    /// The usual maximum.
    most: usize,
    /// The maximum on a path whose bandwidth-delay product needs more than `most`.
    extended_most: usize,
    /// The bandwidth-delay product in bytes: the rate of the last round that the window limited, times the minimum delay.
    path_bytes: usize,
    /// The size of the largest object in the current period and in the previous one.
    largest: (usize, usize),
    /// Start of the current period of `largest`.
    largest_since: Option<Instant>,
    /// Whether the track crosses links between machines. If not, queues do not matter and the window is at its maximum.
    links: bool,
    levels: u8,
    /// The number of levels at which the minimum delay was measured.
    measured_levels: u8,
    /// Whether the last round was the first to end with far fewer levels than `measured_levels`.
    was_shorter: bool,
    /// The first object id and the start time of the current round.
    round: Option<(u64, Instant)>,
    delays: Delays,
    /// When `stable` last advanced, or when an object was last published with nothing else in flight.
    progress_at: Option<Instant>,
    /// The id below which all readers have consumed everything.
    stable: u64,
    /// Whether more than half of the window was in use in this round. `was_limited` is the value of the previous round.
    limited: bool,
    was_limited: bool,
    /// Whether the publisher has ever completed a round without waiting. If so, it publishes at its own pace.
    has_pace: bool,
    phase: Phase,
    decreases: Option<Decreases>,
    /// The minimum delay in the current period and in the previous one.
    min_delays: (Duration, Duration),
    period_start: Option<Instant>,
    /// The last known minimum delay, on this path or an earlier one.
    known_min_delay: Option<Duration>,
    /// Time of the last probe, or of the first round on this path that the window limited.
    probed_at: Option<Instant>,
}

impl Window {
    /// A window of at most `most` bytes.
    #[must_use]
    pub fn new(most: usize) -> Self {
        Self {
            bytes: FIRST_BYTES.min(most),
            most,
            extended_most: most,
            path_bytes: 0,
            largest: (0, 0),
            largest_since: None,
            links: true,
            levels: 0,
            measured_levels: 0,
            was_shorter: false,
            round: None,
            delays: Delays::default(),
            progress_at: None,
            stable: 0,
            limited: false,
            was_limited: false,
            has_pace: false,
            phase: Phase::SlowStart,
            decreases: None,
            min_delays: (Duration::MAX, Duration::MAX),
            period_start: None,
            known_min_delay: None,
            probed_at: None,
        }
    }

    /// Lets the window grow to `most` bytes where the path's bandwidth-delay product needs that.
    pub(super) fn extend(&mut self, most: usize) {
        self.extended_most = most.max(self.most);
    }

    /// The bytes by which the window may exceed its usual maximum.
    pub(super) const fn extension_bytes(&self) -> usize {
        self.extended_most - self.most
    }

    /// The window size: the bytes that may be in flight.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // Leave room for two objects, so that one can be published while the previous one is in flight.
        let two_objects = 2 * self.largest.0.max(self.largest.1);
        if self.links { self.bytes.max(two_objects.min(self.most)) } else { self.most }
    }

    /// The window size at `now`: larger than `bytes` if nothing has been consumed for a long time.
    #[must_use]
    pub fn bytes_at(&self, now: Instant) -> usize {
        let Some(usual) = self.known_min_delay.filter(|_| self.has_pace) else { return self.bytes() };
        let still = self.progress_at.map_or(Duration::ZERO, |moved| now.saturating_duration_since(moved));
        if still < STALL_TIME.max(usual * STALL_DELAYS) {
            return self.bytes();
        }
        let times = still.as_secs_f64() / usual.as_secs_f64().max(0.001);
        ((self.bytes() as f64 * times) as usize).min(self.most).max(self.bytes())
    }

    /// The largest chunk with which the window still keeps every level busy. A relay passes on only whole chunks.
    pub(super) fn chunk_bytes_max(&self) -> usize {
        (self.most / CHUNKS_PART / usize::from(self.levels.max(1))).min(CHUNK_BYTES_MAX)
    }

    /// The least window after the first. It holds what each level must receive before it passes anything on: a chunk, or a TLS
    /// record of small objects. A long chain would need many rounds of seconds to grow to that.
    fn least_bytes(&self) -> usize {
        let each = self.largest.0.max(self.largest.1).max(SendBufferLimit::LEAST_BYTES).min(self.chunk_bytes_max());
        LEAST_BYTES.max(each * usize::from(self.levels)).min(self.most)
    }

    /// Sets whether the track crosses links between machines, and its levels of relays. A large change of levels resets the
    /// minimum delay.
    pub fn set_path(&mut self, links: bool, levels: u8) {
        if links && !self.links {
            // Without links no publisher waits, so the rounds so far show nothing about its pace.
            (self.has_pace, self.round) = (false, None);
        }
        self.links = links;
        self.levels = levels;
        if self.least_bytes() > LEAST_BYTES {
            self.bytes = self.bytes.max(self.least_bytes());
        }
        if self.measured_levels == 0 {
            self.follow_levels();
        }
    }

    /// Resets the minimum delay after a large change of levels. Only the end of a round counts: while nodes change their
    /// parents, the tree's height is wrong. Acknowledgements in flight can still end one round of a cut chain, so a fall must
    /// last for two.
    fn follow_levels(&mut self) {
        let levels = self.levels;
        let (fewer, more) = (levels.min(self.measured_levels), levels.max(self.measured_levels));
        let is_large = fewer < more && fewer <= more / LEVELS_FACTOR;
        self.was_shorter = is_large && levels < self.measured_levels && !self.was_shorter;
        if is_large && !self.was_shorter {
            self.measured_levels = levels;
            (self.min_delays, self.period_start) = ((Duration::MAX, Duration::MAX), None);
            // A standing queue would be mistaken for the new path's minimum delay, and the window would grow on top of it.
            if self.was_limited {
                self.probed_at = None;
                self.probe_min_delay();
            } else if self.phase == Phase::Steady {
                self.phase = Phase::SlowStart;
            }
        }
    }

    /// Notes that object `id` of `length` bytes was published; `under_way` bytes are now in flight.
    pub fn on_published(&mut self, now: Instant, id: u64, length: usize, under_way: usize) {
        if now >= *self.largest_since.get_or_insert(now) + LARGEST_OBJECT_PERIOD {
            (self.largest, self.largest_since) = ((0, self.largest.0), Some(now));
        }
        self.largest.0 = self.largest.0.max(length);
        self.round.get_or_insert((id, now));
        self.delays.on_published(now, id, length, self.bytes());
        if under_way <= length || self.progress_at.is_none() {
            self.progress_at = Some(now);
        }
        self.limited |= 2 * under_way > self.bytes();
    }

    /// Notes that all readers have consumed the objects below `stable`.
    pub fn on_stable(&mut self, now: Instant, stable: u64) {
        if std::mem::replace(&mut self.stable, stable) != stable {
            self.progress_at = Some(now);
        }
        self.delays.on_stable(now, stable);
        if let Some((_, begun)) = self.round.take_if(|(id, _)| *id < stable) {
            let limited = std::mem::take(&mut self.limited);
            self.was_limited = limited && self.links;
            self.has_pace |= !limited;
            self.follow_levels();
            // The mean lags behind a growing queue, which the newest sample already shows.
            let newest = now.saturating_duration_since(begun);
            let mean = self.delays.take_mean(newest);
            self.end_round(now, mean.max(newest));
        }
    }

    fn end_round(&mut self, now: Instant, delay: Duration) {
        let period = (self.known_min_delay.unwrap_or_default() * PROBE_ROUNDS).clamp(PROBE_EVERY, 3 * PROBE_EVERY);
        let since = *self.period_start.get_or_insert(now);
        if now.saturating_duration_since(since) >= period.mul_f64(MIN_DELAY_PERIOD_SHARE) {
            (self.min_delays, self.period_start) = ((Duration::MAX, self.min_delays.0), Some(now));
        }
        self.min_delays.0 = self.min_delays.0.min(delay);
        // Limit the increase: a round in which a reader was lost says little about the path.
        let most = self.known_min_delay.map_or(Duration::MAX, |usual| 2 * usual + Duration::from_millis(1));
        self.known_min_delay = Some(self.min_delays.0.min(self.min_delays.1).min(most));
        if let Phase::ProbeMinDelay { bytes, rounds } = self.phase {
            if let Some(rounds) = rounds.checked_sub(1) {
                self.phase = Phase::ProbeMinDelay { bytes, rounds };
                return;
            }
            self.phase = Phase::Steady;
            // A probe cannot shrink the smallest window, so its last round is also an ordinary round.
            if std::mem::replace(&mut self.bytes, bytes) < bytes {
                return;
            }
        }
        // A publisher that is not limited by the window shows nothing about the path's capacity. Nor does a round in which the
        // tree may just have become shorter.
        if !self.was_limited || self.was_shorter {
            return;
        }
        let least = self.min_delays.0.min(self.min_delays.1);
        self.path_bytes = (self.bytes() as f64 * least.div_duration_f64(delay)) as usize;
        let allowed = least.mul_f64(DELAY_FACTOR) + DELAY_MARGIN + DELAY_PER_LEVEL * u32::from(self.levels);
        if delay > allowed {
            self.phase = Phase::Steady;
            self.decrease(delay, allowed);
        } else {
            self.decreases = None;
            // Grow quickly: the delay rises no faster than the window, and on a long path a round takes most of a second.
            let room = allowed.div_duration_f64(delay);
            self.resize(if self.phase == Phase::SlowStart { room } else { room.sqrt() }.clamp(GROWTH, 2.0));
        }
        if now >= *self.probed_at.get_or_insert(now) + period {
            self.probed_at = Some(now);
            self.probe_min_delay();
        }
    }

    /// Shrinks the window after a round whose `delay` was more than `allowed`, unless the last decreases had no effect.
    fn decrease(&mut self, delay: Duration, allowed: Duration) {
        // A queue that this track causes shrinks in proportion to the window, which ends the series.
        self.decreases.take_if(|series| delay < series.longest_delay.mul_f64(DECREASE));
        let series =
            self.decreases.get_or_insert(Decreases { rounds: 0, bytes_before: self.bytes, longest_delay: delay });
        (series.rounds, series.longest_delay) = (series.rounds.saturating_add(1), series.longest_delay.max(delay));
        if series.rounds > DECREASES_JUDGED && 5 * self.bytes <= 3 * series.bytes_before {
            let least = delay.div_f64(DELAY_FACTOR);
            (self.bytes, self.min_delays, self.decreases) = (series.bytes_before, (least, least), None);
        } else {
            self.resize(allowed.div_duration_f64(delay).sqrt().clamp(0.5, DECREASE));
        }
    }

    /// Begins or extends a probe of the minimum delay. The probe takes two rounds, because the first round still queues behind
    /// data of the larger window.
    fn probe_min_delay(&mut self) {
        self.decreases = None;
        if let Phase::ProbeMinDelay { rounds, .. } = &mut self.phase {
            *rounds = 1;
        } else {
            self.phase = Phase::ProbeMinDelay { bytes: self.bytes, rounds: 1 };
            self.resize(PROBE_FRACTION);
        }
    }

    fn resize(&mut self, factor: f64) {
        let bytes = (self.bytes as f64 * factor) as usize;
        let most = ((self.path_bytes as f64 * DELAY_FACTOR) as usize).clamp(self.most, self.extended_most);
        self.bytes = bytes.clamp(self.least_bytes(), most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 8 * 1024 * 1024;
    const OBJECT: usize = 16 * 1024;

    #[test]
    fn publisher_goes_on_at_its_pace_while_nothing_is_consumed() {
        let (mut window, start) = (Window::new(MOST), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        window.on_published(start, 0, OBJECT, OBJECT);
        assert_eq!(window.bytes_at(at(5_000)), window.bytes(), "the delay is not known yet");
        window.on_stable(at(50), 1);
        for ms in [50, 100, 199] {
            assert_eq!(window.bytes_at(at(ms)), window.bytes(), "{ms}");
        }
        assert_eq!([250, 450].map(|ms| window.bytes_at(at(ms)) / window.bytes()), [4, 8]);
        assert_eq!(window.bytes_at(at(60_000)), MOST);
        window.on_stable(at(460), 2);
        assert_eq!(window.bytes_at(at(500)), window.bytes());
        // After a pause of the publisher the time begins anew.
        window.on_published(at(9_000), 3, OBJECT, OBJECT);
        assert_eq!(window.bytes_at(at(9_010)), window.bytes());
    }

    #[test]
    fn a_publisher_without_a_pace_gets_no_larger_window_while_nothing_is_consumed() {
        let (mut window, start) = (Window::new(MOST), Instant::now());
        run(&mut window, start, 2, 2.5e6, Duration::from_millis(50));
        assert_eq!(window.bytes_at(start + Duration::from_secs(10)), window.bytes());
    }

    /// Publishes as fast as the window allows over a path that carries so many bytes a second and takes `way` for each.
    /// Returns the share of the rate that was used and the mean delay, both of the second half of the time.
    fn run(window: &mut Window, start: Instant, seconds: u64, rate: f64, way: Duration) -> (f64, Duration) {
        // Ids begin anew.
        (window.round, window.delays) = Default::default();
        let (mut now, mut free, mut under_way) = (start, start, std::collections::VecDeque::new());
        let (mut id, half, end) = (0, start + Duration::from_secs(seconds) / 2, start + Duration::from_secs(seconds));
        let (mut bytes, mut delays, mut count) = (0, Duration::ZERO, 0);
        while now < end {
            while under_way.len() * OBJECT + OBJECT <= window.bytes() {
                free = free.max(now) + Duration::from_secs_f64(OBJECT as f64 / rate);
                under_way.push_back((id, now, free + way));
                window.on_published(now, id, OBJECT, under_way.len() * OBJECT);
                id += 1;
            }
            let (oldest, published, arrives) = under_way.pop_front().expect("something is under way");
            now = now.max(arrives);
            window.on_stable(now, oldest + 1);
            if now > half {
                bytes += OBJECT;
                delays += now.saturating_duration_since(published);
                count += 1;
            }
        }
        (bytes as f64 / (rate * seconds as f64 / 2.0), delays / count)
    }

    #[test]
    fn links_are_busy_and_nothing_queues_for_long_at_any_rate() {
        for (rate, seconds) in [(1.25e6, 60), (12.5e6, 30), (117e6, 6)] {
            for way in [5, 50, 150].map(Duration::from_millis) {
                let (used, delay) = run(&mut Window::new(MOST), Instant::now(), seconds, rate, way);
                let fits = MOST as f64 / way.as_secs_f64();
                assert!(used > 0.93 * (fits / rate).min(1.0), "{used} of {rate} over {way:?}");
                let least = Duration::from_secs_f64(2.0 * LEAST_BYTES as f64 / rate);
                assert!(delay < way.mul_f64(2.2) + 2 * DELAY_MARGIN + least, "{delay:?} over {way:?} at {rate}");
            }
        }
    }

    #[test]
    fn an_extended_window_exceeds_its_usual_maximum_only_for_a_long_path() {
        for (way_ms, is_long) in [(5, false), (70, true)] {
            let mut window = Window::new(MOST);
            window.extend(2 * MOST);
            window.set_path(true, 4);
            let (used, _) = run(&mut window, Instant::now(), 3, 200e6, Duration::from_millis(way_ms));
            assert!(used > 0.97, "{used} over {way_ms} ms");
            assert_eq!(window.bytes(), if is_long { 2 * MOST } else { MOST });
        }
    }

    #[test]
    fn a_link_that_becomes_slow_has_no_queue_after_a_while() {
        let (mut window, start, way) = (Window::new(MOST), Instant::now(), Duration::from_millis(20));
        run(&mut window, start, 20, 12.5e6, way);
        let (used, delay) = run(&mut window, start + Duration::from_secs(20), 40, 1.25e6, way);
        assert!(used > 0.9 && delay < Duration::from_millis(300), "{used}, {delay:?}");
    }

    #[test]
    fn the_queue_of_other_traffic_does_not_starve_the_window() {
        let (mut window, start) = (Window::new(MOST), Instant::now());
        run(&mut window, start, 2, 5e6, Duration::from_millis(50));
        let (used, _) = run(&mut window, start + Duration::from_secs(2), 6, 5e6, Duration::from_millis(200));
        assert!(used > 0.8, "{used}");
    }

    #[test]
    fn one_large_object_does_not_keep_the_window_open() {
        let (mut window, start, way) = (Window::new(MOST), Instant::now(), Duration::from_millis(20));
        window.on_published(start, 0, MOST / 2, MOST / 2);
        assert_eq!(window.bytes(), MOST);
        let (used, delay) = run(&mut window, start, 80, 1.25e6, way);
        assert!(used > 0.9 && delay < Duration::from_millis(300), "{used}, {delay:?}");
    }

    #[test]
    fn a_tree_that_changes_its_height_again_and_again_builds_no_queue() {
        let (mut window, start, way) = (Window::new(MOST), Instant::now(), Duration::from_millis(50));
        let mut largest = 0;
        for second in 0..30 {
            window.set_path(true, 1 + second % 2);
            run(&mut window, start + Duration::from_secs(second.into()), 1, 2.5e6, way);
            largest = largest.max(window.bytes());
        }
        assert!(largest < MOST / 8, "{largest}");
    }

    #[test]
    fn a_long_chain_keeps_its_rate_while_nodes_come_and_go() {
        let (mut window, start, way) = (Window::new(MOST), Instant::now(), Duration::from_millis(300));
        window.set_path(true, 20);
        run(&mut window, start, 4, 2.5e6, way);
        let before = window.bytes();
        for levels in [19, 20, 35, 22] {
            window.set_path(true, levels);
            window.follow_levels();
        }
        // Heights within a round do not count.
        [19, 3, 45, 22].into_iter().for_each(|levels| window.set_path(true, levels));
        window.follow_levels();
        assert_eq!(window.bytes(), before);
        window.set_path(true, 10);
        window.follow_levels();
        window.follow_levels();
        assert!(window.bytes() < before, "half of the way has another least delay");
    }

    #[test]
    fn the_window_has_a_chunk_for_each_level_from_the_start() {
        for levels in [1, 32, 100, 250] {
            let mut window = Window::new(8 << 20);
            window.set_path(true, levels);
            let chunk = window.chunk_bytes_max().min(SendBufferLimit::LEAST_BYTES);
            assert!(chunk >= 8_000 && window.bytes() >= chunk * usize::from(levels), "{levels}: {window:?}");
        }
    }

    #[test]
    fn a_chain_that_is_cut_for_one_round_keeps_its_window() {
        for (heights, is_kept) in [([7, 25], true), ([7, 7], false)] {
            let (mut window, mut now, mut id) = (Window::new(4 << 20), Instant::now(), 0);
            for levels in [25; 20].into_iter().chain(heights) {
                window.set_path(true, levels);
                window.on_published(now, id, 1, window.bytes());
                (now, id) = (now + Duration::from_millis(100), id + 1);
                window.on_stable(now, id);
            }
            assert_eq!(window.bytes() == 4 << 20, is_kept);
        }
    }

    #[test]
    fn a_star_that_becomes_a_long_chain_is_not_probed_at_the_pace_of_the_star() {
        let (mut window, start) = (Window::new(MOST), Instant::now());
        window.set_path(true, 1);
        run(&mut window, start, 1, 0.5e6, Duration::from_millis(5));
        window.known_min_delay = Some(Duration::from_millis(10));
        window.set_path(true, 20);
        let (used, _) = run(&mut window, start + Duration::from_secs(1), 22, 0.5e6, Duration::from_millis(800));
        assert!(used > 0.97, "{used}");
    }

    #[test]
    fn on_one_machine_the_window_is_open_until_another_one_listens() {
        let (mut window, start) = (Window::new(MOST), Instant::now());
        window.set_path(false, 1);
        assert_eq!(window.bytes(), MOST);
        run(&mut window, start, 1, 500e6, Duration::from_millis(2));
        window.set_path(true, 1);
        assert_eq!(window.bytes(), FIRST_BYTES);
    }

    #[test]
    fn a_publisher_that_waits_for_nobody_leaves_the_window_as_it_is() {
        let (mut window, mut now) = (Window::new(MOST), Instant::now());
        for id in 0..1_000 {
            window.on_published(now, id, 100, 100);
            now += Duration::from_millis(1);
            window.on_stable(now, id + 1);
        }
        assert_eq!(window.bytes(), FIRST_BYTES);
    }
}
