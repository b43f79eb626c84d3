//! The node's events: a bounded queue of past events, and a broadcast channel for new ones.

use std::{
    collections::VecDeque,
    sync::Mutex,
    time::{Duration, Instant},
};

use banyan_proto::views::{Event, EventView};
use banyan_system::lock;
use tokio::sync::broadcast;

/// Maximum number of past events that are kept.
const EVENTS_MAX: usize = 4_096;

/// Maximum total size of the kept events as JSON, in bytes.
const BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of events that a reader may lag behind before it misses some.
const LAG_MAX: usize = 1_024;

/// The start of a stream of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Since {
    /// Start with the next event.
    #[default]
    Now,
    /// Start after the event with this number. A number that the node has not reached must be from before a restart. In
    /// that case all kept events are sent.
    After(u64),
    /// Start with the events that are at most this old.
    Ago(Duration),
    /// Start with the oldest event that is kept.
    Oldest,
}

/// The recent events of a node, and the channel to their readers.
#[derive(Debug)]
pub(crate) struct EventLog {
    started: Instant,
    live: broadcast::Sender<EventView>,
    past: Mutex<Past>,
}

#[derive(Debug, Default)]
struct Past {
    events: VecDeque<(EventView, usize)>,
    bytes: usize,
    /// The number of the next event.
    next: u64,
    /// Time of the newest event that was evicted.
    last_evicted_ms: Option<u64>,
}

impl EventLog {
    pub(crate) fn new(started: Instant) -> Self {
        Self { started, live: broadcast::Sender::new(LAG_MAX), past: Mutex::default() }
    }

    /// Records an event, and sends it to the readers.
    pub(crate) fn push(&self, now: Instant, event: Event) {
        let mut past = lock(&self.past);
        let view = EventView { seq: past.next, at_ms: self.ms(now), event };
        past.push(view.clone());
        // Sent under the lock, so that a new stream gets each event exactly once. Having no receiver is fine.
        let _ = self.live.send(view);
    }

    /// Returns the kept events from `since` on, and a receiver of future events. If some requested events were evicted,
    /// [`Event::Missed`] comes first.
    pub(crate) fn since(&self, now: Instant, since: Since) -> (VecDeque<EventView>, broadcast::Receiver<EventView>) {
        let past = lock(&self.past);
        let events = match since {
            Since::Now => VecDeque::new(),
            Since::After(seq) if seq < past.next => past.matching(|view| view.seq > seq, Some(seq + 1)),
            Since::After(_) | Since::Oldest => past.matching(|_| true, Some(0)),
            Since::Ago(ago) => {
                let from = self.ms(now.checked_sub(ago).unwrap_or(self.started));
                past.matching(|view| view.at_ms >= from, past.last_evicted_ms.filter(|at| *at >= from).map(|_| 0))
            }
        };
        (events, self.live.subscribe())
    }

    /// The newest events for which `wanted` returns `true`, oldest first. Returns at most `most` events.
    pub(crate) fn last(&self, most: usize, wanted: impl Fn(&Event) -> bool) -> Vec<EventView> {
        let past = lock(&self.past);
        let last = past.events.iter().rev().map(|(view, _)| view).filter(|view| wanted(&view.event)).take(most);
        let mut last: Vec<EventView> = last.cloned().collect();
        last.reverse();
        last
    }

    fn ms(&self, at: Instant) -> u64 {
        banyan_proto::age_ms(at, self.started)
    }
}

impl Past {
    fn push(&mut self, view: EventView) {
        let bytes = json_bytes(&view);
        self.next += 1;
        self.bytes += bytes;
        self.events.push_back((view, bytes));
        while self.events.len() > EVENTS_MAX || self.bytes > BYTES_MAX {
            let Some((view, bytes)) = self.events.pop_front() else { break };
            self.bytes -= bytes;
            self.last_evicted_ms = Some(view.at_ms);
        }
    }

    /// The sequence number of the oldest kept event, or of the next event if none is kept.
    fn first(&self) -> u64 {
        self.events.front().map_or(self.next, |(view, _)| view.seq)
    }

    /// The kept events that are `wanted`. Evicted events from number `expected_from` on are reported as missing.
    fn matching(&self, wanted: impl Fn(&EventView) -> bool, expected_from: Option<u64>) -> VecDeque<EventView> {
        let mut events: VecDeque<EventView> =
            self.events.iter().map(|(view, _)| view).filter(|view| wanted(view)).cloned().collect();
        if let Some(from) = expected_from.filter(|from| *from < self.first()) {
            let (seq, at_ms) = (self.first() - 1, self.last_evicted_ms.unwrap_or_default());
            events.push_front(EventView { seq, at_ms, event: Event::Missed { events: self.first() - from } });
        }
        events
    }
}

/// The length of an event as JSON, without writing it.
fn json_bytes(view: &EventView) -> usize {
    let mut count = banyan_proto::count::Count::default();
    // Cannot fail: all map keys of an event are strings.
    let _ = serde_json::to_writer(&mut count, view);
    count.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(reason: &str) -> Event {
        Event::LinkDown { peer_id: "x".to_owned(), reason: reason.to_owned() }
    }

    fn log(events: u64) -> (Instant, EventLog) {
        let start = Instant::now();
        let log = EventLog::new(start);
        for at in 0..events {
            log.push(start + Duration::from_millis(at), event("gone"));
        }
        (start + Duration::from_millis(events), log)
    }

    fn seqs(events: &VecDeque<EventView>) -> Vec<u64> {
        events.iter().map(|view| view.seq).collect()
    }

    #[test]
    fn a_late_reader_gets_what_it_asks_for() {
        let (now, log) = log(5);
        assert_eq!(seqs(&log.since(now, Since::Now).0), [] as [u64; 0]);
        assert_eq!(seqs(&log.since(now, Since::After(2)).0), [3, 4]);
        assert_eq!(seqs(&log.since(now, Since::After(4)).0), [] as [u64; 0]);
        assert_eq!(seqs(&log.since(now, Since::After(99)).0), [0, 1, 2, 3, 4], "another life's number");
        assert_eq!(seqs(&log.since(now, Since::Ago(Duration::from_millis(2))).0), [3, 4]);
        assert_eq!(seqs(&log.since(now, Since::Ago(Duration::from_secs(99))).0), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn what_is_not_kept_is_told_as_missed() {
        let (now, log) = log(EVENTS_MAX as u64 + 10);
        for since in [Since::After(3), Since::Oldest, Since::Ago(Duration::from_secs(99))] {
            let events = log.since(now, since).0;
            let missed = if since == Since::After(3) { 6 } else { 10 };
            assert_eq!(events.len(), EVENTS_MAX + 1);
            assert_eq!((events[0].seq, &events[0].event), (9, &Event::Missed { events: missed }), "{since:?}");
            assert_eq!(events[1].seq, 10);
        }
        assert_eq!(seqs(&log.since(now, Since::After(9)).0)[..2], [10, 11], "nothing is missing after it");
    }

    #[test]
    fn large_events_do_not_grow_the_ring_without_limit() {
        let start = Instant::now();
        let log = EventLog::new(start);
        for _ in 0..100 {
            log.push(start, event(&"x".repeat(64 * 1024)));
        }
        assert!(log.since(start, Since::Oldest).0.len() < 20);
        assert!(lock(&log.past).bytes <= BYTES_MAX);
    }

    #[tokio::test]
    async fn past_and_present_meet_without_a_hole_or_a_repetition() {
        let (now, log) = log(3);
        let (past, mut live) = log.since(now, Since::Oldest);
        log.push(now, event("later"));
        assert_eq!(seqs(&past), [0, 1, 2]);
        assert_eq!(live.recv().await.expect("it is there").seq, 3);
    }
}
