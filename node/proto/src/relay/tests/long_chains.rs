//! A reliable track on a chain whose bandwidth-delay product exceeds the usual window.

use std::collections::VecDeque;

use super::*;
use crate::relay::{
    history::Keep,
    pull::{AckStep, Acks},
};

const RELAYS: usize = 16;
/// The delay of each link, in each direction.
const HOP_DELAY: Duration = Duration::from_millis(2);
/// The rate of each link. With a round trip of about 70 ms, the chain holds 13 MB.
const LINK_BYTES_PER_S: f64 = 180e6;
const STEP: Duration = Duration::from_micros(250);
/// The hard limit of a ring.
const RING_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A stream from a parent, with the frames and acknowledgements in flight and their arrival times.
struct Link {
    parent: usize,
    feed: Feed,
    pull: Pull,
    acks: Acks,
    busy_until: Instant,
    down: VecDeque<(Instant, Frame)>,
    up: VecDeque<(Instant, u64)>,
}

/// A node with a subscriber.
struct Member {
    track: Track,
    link: Option<Link>,
    subscriber: ReaderId,
    is_stalled: bool,
    consumed: u64,
}

/// The origin, which publishes as fast as it may, and the relays below it.
struct Chain {
    now: Instant,
    members: Vec<Member>,
}

impl Chain {
    fn new(mut origin: Track) -> Self {
        origin.extend_window();
        origin.set_path(true, RELAYS as u8);
        let relays = (0..RELAYS).map(|_| Track::new(TrackConfig::default(), Mode::Reliable, 0));
        let mut chain = Self { now: Instant::now(), members: Vec::new() };
        for mut track in [origin].into_iter().chain(relays) {
            track.set_at_full_speed(true);
            let (subscriber, _) = track.open_reader(chain.now, ReaderKind::Local, Start::Oldest);
            chain.members.push(Member { track, link: None, subscriber, is_stalled: false, consumed: 0 });
        }
        for child in 1..=RELAYS {
            chain.attach(child, child - 1);
        }
        chain
    }

    fn attach(&mut self, child: usize, parent: usize) {
        let start = Start::Id(self.members[child].track.ring().next().id);
        self.members[child].link = Some(Link {
            parent,
            feed: Feed::new(self.now, &mut self.members[parent].track, 1, start, 0),
            pull: Pull::new(parent as u64),
            acks: Acks::default(),
            busy_until: self.now,
            down: VecDeque::new(),
            up: VecDeque::new(),
        });
    }

    fn detach(&mut self, child: usize) {
        let link = self.members[child].link.take().expect("it has a parent");
        self.members[link.parent].track.close_reader(self.now, link.feed.reader(), true);
    }

    fn published(&self) -> u64 {
        self.members[0].track.newest()
    }

    /// Runs for `time`. Returns the share of the links' rate at which the last subscriber has consumed.
    fn run(&mut self, time: Duration) -> f64 {
        let (end, before) = (self.now + time, self.members[RELAYS].consumed);
        let payload = vec![7; CHUNK_BYTES_MAX];
        while self.now < end {
            self.now += STEP;
            while self.members[0].track.may_publish_at(self.now, payload.len()) {
                self.members[0].track.publish(self.now, &payload);
            }
            for index in 0..=RELAYS {
                self.carry(index);
                self.members[index].consume(self.now);
                self.members[index].track.handle_timeout(self.now);
                assert!(self.members[index].track.ring().bytes() <= RING_BYTES_MAX);
            }
        }
        let bytes = (self.members[RELAYS].consumed - before) as f64 * CHUNK_BYTES_MAX as f64;
        bytes / time.as_secs_f64() / LINK_BYTES_PER_S
    }

    /// Moves frames and acknowledgements over the link between `child` and its parent.
    fn carry(&mut self, child: usize) {
        let now = self.now;
        let (above, below) = self.members.split_at_mut(child);
        let Member { track, link: Some(link), .. } = &mut below[0] else { return };
        let parent = &mut above[link.parent].track;
        if link.busy_until <= now + STEP {
            link.feed.fill(parent, CHUNK_BYTES_MAX, |frame| {
                let takes = Duration::from_secs_f64(frame.wire_bytes() as f64 / LINK_BYTES_PER_S);
                link.busy_until = link.busy_until.max(now) + takes;
                link.down.push_back((link.busy_until + HOP_DELAY, frame));
            });
        }
        while let Some((_, frame)) = link.down.pop_front_if(|(at, _)| *at <= now) {
            if !matches!(frame, Frame::Start { .. }) {
                assert_eq!(link.pull.take(now, track, frame), Ok(None), "a gap at node {child}");
            }
        }
        if let AckStep::Send(Frame::Ack(id)) = link.acks.poll(now, track) {
            link.up.push_back((now + HOP_DELAY, id));
        }
        while let Some((_, id)) = link.up.pop_front_if(|(at, _)| *at <= now) {
            parent.ack(now, link.feed.reader(), id);
        }
    }
}

impl Member {
    fn consume(&mut self, now: Instant) {
        while !self.is_stalled
            && let Read::Frame(frame) = self.track.read(self.subscriber)
        {
            let Frame::Chunk(chunk) = frame else { panic!("the subscriber got {frame:?}") };
            assert_eq!(chunk.id, self.consumed);
            self.consumed = chunk.end();
            self.track.ack(now, self.subscriber, self.consumed);
        }
    }
}

fn origin() -> Track {
    Track::new_origin(TrackConfig::default(), Mode::Reliable)
}

#[test]
fn a_long_chain_fills_its_links() {
    let mut chain = Chain::new(origin());
    chain.run(Duration::from_secs(1));
    let used = chain.run(Duration::from_secs(1));
    assert!(used > 0.97, "{used}");
}

#[test]
fn a_stalled_subscriber_loses_nothing_when_its_relay_dies_at_the_largest_window() {
    for dead in [1, RELAYS / 2, RELAYS - 1] {
        let mut chain = Chain::new(origin());
        chain.run(Duration::from_secs(1));
        chain.members[RELAYS].is_stalled = true;
        chain.run(Duration::from_millis(200));
        // The orphan's new parent is on a branch that has acknowledged everything.
        chain.detach(dead);
        chain.detach(dead + 1);
        let mut track = Track::new(TrackConfig::default(), Mode::Reliable, chain.members[0].track.stable());
        let (subscriber, consumed) = track.open_reader(chain.now, ReaderKind::Local, Start::Oldest);
        chain.members[dead] = Member { track, link: None, subscriber, is_stalled: false, consumed };
        chain.attach(dead, dead - 1);
        chain.run(Duration::from_millis(200));
        chain.attach(dead + 1, dead);
        chain.run(TrackConfig::default().hold + Duration::from_millis(500));

        let (published, stalled) = (chain.published(), &mut chain.members[RELAYS]);
        let unread = (published - stalled.consumed) as usize * CHUNK_BYTES_MAX;
        assert!(unread > 2 * TrackConfig::default().window_bytes, "only {unread} bytes are at stake");
        stalled.is_stalled = false;
        chain.run(STEP);
        assert_eq!(chain.members[RELAYS].consumed, published);
    }
}

#[test]
fn a_kept_track_and_a_node_that_is_short_of_memory_keep_the_usual_window() {
    let (mut kept, mut short) = (origin(), origin());
    kept.set_keep(Some(Keep::for_bytes(1)));
    short.set_share(TrackConfig::default().ring.bytes_max - 1);
    for origin in [kept, short] {
        let mut chain = Chain::new(origin);
        chain.run(Duration::from_secs(1));
        let origin = &chain.members[0].track;
        assert!(origin.ring().bytes_from(origin.stable()) <= TrackConfig::default().window_bytes + HEADER_BYTES);
    }
}
