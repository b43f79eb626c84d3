//! A live track without start points, over a link with deep buffers.

use std::collections::VecDeque;

use super::{sealed::*, *};
use crate::relay::{LIVE_ACK_BYTES, LIVE_ACK_INTERVAL};

const STEP: Duration = Duration::from_millis(10);
/// A batch and the kernel's unsent bytes.
const BUFFER_BYTES: usize = 384 * 1024;

/// An origin that publishes objects of one size at a steady rate, and its child.
struct Pair {
    now: Instant,
    parent: Track,
    feed: Feed,
    child: Track,
    pull: Pull,
    object_bytes: usize,
    bytes_per_step: usize,
    unpublished_bytes: usize,
    published: Vec<Instant>,
    link: VecDeque<Frame>,
    link_credit: usize,
    unacked_bytes: usize,
    acked_at: Instant,
}

impl Pair {
    fn new(is_signed: bool, object_bytes: usize, bytes_per_s: usize) -> Self {
        let (now, config) = (Instant::now(), TrackConfig::default());
        let (mut parent, child, pull) = if is_signed {
            (
                Track::new_signing_origin(config, Mode::Live),
                Track::new_signed(config, Mode::Live, 0),
                Pull::new_signed(1),
            )
        } else {
            (Track::new_origin(config, Mode::Live), Track::new(config, Mode::Live, 0), Pull::new(1))
        };
        let mut feed = Feed::new(now, &mut parent, 1, Start::Oldest, 0);
        feed.fill(&mut parent, 0, drop);
        Self {
            now,
            parent,
            feed,
            child,
            pull,
            object_bytes,
            bytes_per_step: bytes_per_s / 100,
            unpublished_bytes: 0,
            published: Vec::new(),
            link: VecDeque::new(),
            link_credit: 0,
            unacked_bytes: 0,
            acked_at: now,
        }
    }

    /// Runs for `seconds` with a link that carries `percent` of the track. Returns the largest lag in that time.
    fn run(&mut self, seconds: u64, percent: usize) -> Duration {
        let mut lag_max = Duration::ZERO;
        for _ in 0..seconds * 100 {
            self.now += STEP;
            self.publish();
            self.parent.handle_timeout(self.now);
            let room = BUFFER_BYTES.saturating_sub(self.link.iter().map(Frame::wire_bytes).sum());
            self.feed.fill(&mut self.parent, room, |frame| self.link.push_back(frame));
            if percent > 0 {
                self.receive(self.bytes_per_step * percent / 100);
            }
            let awaited = self.published.get(self.child.ring().verified().id as usize);
            lag_max = lag_max.max(awaited.map_or(Duration::ZERO, |at| self.now - *at));
        }
        lag_max
    }

    fn publish(&mut self) {
        self.unpublished_bytes += self.bytes_per_step;
        while let Some(rest) = self.unpublished_bytes.checked_sub(HEADER_BYTES + self.object_bytes) {
            self.unpublished_bytes = rest;
            self.parent.publish(self.now, &vec![7; self.object_bytes]);
            self.published.push(self.now);
        }
        if self.published.len().is_multiple_of(2) || self.object_bytes > 1024 {
            seal_all(self.now, &mut self.parent);
        }
    }

    fn receive(&mut self, bytes: usize) {
        self.link_credit = if self.link.is_empty() { 0 } else { self.link_credit + bytes };
        while let Some(rest) = self.link.front().and_then(|frame| self.link_credit.checked_sub(frame.wire_bytes())) {
            let frame = self.link.pop_front().expect("it was there");
            (self.link_credit, self.unacked_bytes) = (rest, self.unacked_bytes + frame.wire_bytes());
            if let Frame::Seal(seal) = &frame {
                self.pull.verify(&scope(), &ORIGIN, seal).expect("the seal fits its group");
            }
            self.pull.take(self.now, &mut self.child, frame).expect("every hole is announced");
        }
        if self.unacked_bytes >= LIVE_ACK_BYTES && self.now >= self.acked_at + LIVE_ACK_INTERVAL {
            (self.unacked_bytes, self.acked_at) = (0, self.now);
            self.parent.ack(self.now, self.feed.reader(), self.child.ring().next().id);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_child_behind_a_slow_link_stays_near_the_present_and_uses_the_link(
        is_signed: bool,
        bytes_per_s in 30_000..600_000usize,
        objects_per_s in 5..100usize,
        percent in 35..70usize,
    ) {
        let mut pair = Pair::new(is_signed, bytes_per_s / objects_per_s, bytes_per_s);
        pair.run(25, percent);
        let before = pair.child.counters().objects;
        let lag = pair.run(20, percent);
        prop_assert!(lag < TrackConfig::default().behind_max * 3 / 2, "{lag:?}");
        let (received, possible) = (pair.child.counters().objects - before, 20 * objects_per_s * percent / 100);
        prop_assert!(received as usize * 10 >= possible * 6, "{received} of {possible}");

        // The link recovers.
        pair.run(3, 300);
        let missing = pair.child.counters().missing;
        pair.run(15, 300);
        prop_assert_eq!(pair.child.counters().missing, missing);
    }

    #[test]
    fn a_child_that_stalls_again_and_again_loses_nothing(
        is_signed: bool,
        bytes_per_s in 2_000..40_000usize,
        stalls in proptest::collection::vec(1..7u64, 6),
    ) {
        let mut pair = Pair::new(is_signed, 400, bytes_per_s);
        for seconds in stalls {
            pair.run(seconds, 0);
            pair.run(1, 1_000);
        }
        prop_assert_eq!(pair.child.counters().missing, 0);
    }

    #[test]
    fn a_child_that_catches_up_slowly_loses_nothing(is_signed: bool, seconds in 2..5u64, percent in 130..200usize) {
        let mut pair = Pair::new(is_signed, 2_000, 100_000);
        pair.run(2, 200);
        pair.run(seconds, 0);
        pair.run(25, percent);
        prop_assert!(pair.run(1, percent) < Duration::from_secs(1));
        prop_assert_eq!(pair.child.counters().missing, 0);
    }
}
