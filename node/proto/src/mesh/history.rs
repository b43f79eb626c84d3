//! The ids of recent user events, used to suppress duplicates and to detect missed events.
//!
//! Gossip keeps an event for 30 s. A peer that was away for longer detects missed events by comparing this history with its
//! own. Times are the driver's wall clock in milliseconds, which also counts while a machine sleeps; only ages are sent.

use std::{collections::BTreeMap, fmt::Write as _};

use banyan_gossip::op::OpId;

/// Maximum number of event ids in a history or in a message. A full history takes roughly 25 KiB.
const HISTORY_MAX: usize = 256;
/// After a peer has reported an unknown event id, the event counts as missed unless it arrives within this time.
const GRACE_MS: u64 = 2_000;

/// Ids of events, each with its age in milliseconds.
pub type Ages = Vec<(OpId, u64)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Shown,
    /// The event has not arrived yet; it counts as missed after this time.
    Awaited(u64),
    Missed,
}

/// The recent user events, each shown, missed or still awaited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// Events before this time are not counted as missed: the node did not exist, or has evicted their ids.
    since_ms: u64,
    /// The time and the state of each event.
    events: BTreeMap<OpId, (u64, State)>,
}

impl History {
    /// Parses the output of [`History::to_text`], skipping damaged lines. An empty text gives a history that begins now.
    #[must_use]
    pub fn parse(text: &str, now_ms: u64) -> Self {
        let mut lines = text.lines();
        let since_ms = lines.next().and_then(|line| line.parse().ok()).map_or(now_ms, |since: u64| since.min(now_ms));
        Self { since_ms, events: lines.take(HISTORY_MAX).filter_map(|line| parse_event(line, now_ms)).collect() }
    }

    /// The history as lines of text.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = format!("{}\n", self.since_ms);
        for (OpId { author, incarnation, version }, (at_ms, state)) in &self.events {
            let state = match state {
                State::Shown => "shown",
                State::Missed => "missed",
                State::Awaited(_) => continue,
            };
            writeln!(text, "{author} {incarnation} {version} {at_ms} {state}").expect("a string takes everything");
        }
        text
    }

    /// Whether no event is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Records an event that has arrived. Returns whether to show it, that is, whether it has not been shown before.
    pub fn show(&mut self, now_ms: u64, id: OpId) -> bool {
        let before = self.events.get(&id).copied();
        self.insert(id, before.map_or(now_ms, |(at_ms, _)| at_ms), State::Shown);
        before.is_none_or(|(_, state)| state != State::Shown)
    }

    /// The ids and ages of the events that this node has shown or missed, to send to a returning peer.
    #[must_use]
    pub fn ages(&self, now_ms: u64) -> Ages {
        let settled = self.events.iter().filter(|(_, (_, state))| !matches!(state, State::Awaited(_)));
        settled.map(|(id, (at_ms, _))| (*id, now_ms.saturating_sub(*at_ms))).collect()
    }

    /// Compares a peer's history with this one, and starts waiting for the events that are unknown here.
    pub fn compare(&mut self, now_ms: u64, ages: &[(OpId, u64)]) {
        for (id, age_ms) in ages.iter().take(HISTORY_MAX) {
            let at_ms = now_ms.saturating_sub(*age_ms);
            if at_ms > self.since_ms && !self.events.contains_key(id) {
                self.insert(*id, at_ms, State::Awaited(now_ms + GRACE_MS));
            }
        }
    }

    /// When [`History::take_missed`] is to be called.
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        self.events
            .values()
            .filter_map(|(_, state)| if let State::Awaited(due) = state { Some(*due) } else { None })
            .min()
    }

    /// The events that have not arrived in time; each is returned once.
    pub fn take_missed(&mut self, now_ms: u64) -> Ages {
        let mut missed = Ages::new();
        for (id, (at_ms, state)) in &mut self.events {
            if matches!(*state, State::Awaited(due) if due <= now_ms) {
                *state = State::Missed;
                missed.push((*id, now_ms.saturating_sub(*at_ms)));
            }
        }
        missed
    }

    fn insert(&mut self, id: OpId, at_ms: u64, state: State) {
        self.events.insert(id, (at_ms, state));
        if self.events.len() <= HISTORY_MAX {
            return;
        }
        let oldest = self.events.iter().map(|(id, (at_ms, _))| (*at_ms, *id)).min();
        if let Some((at_ms, id)) = oldest {
            self.events.remove(&id);
            // Add a margin: a peer may have recorded the evicted event slightly later.
            self.since_ms = self.since_ms.max(at_ms + GRACE_MS);
        }
    }
}

/// Parses one event of a stored history. A time in the future counts as `now_ms`.
fn parse_event(line: &str, now_ms: u64) -> Option<(OpId, (u64, State))> {
    let [author, incarnation, version, at_ms, state] = line.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let id =
        OpId { author: author.parse().ok()?, incarnation: incarnation.parse().ok()?, version: version.parse().ok()? };
    let state = if state == "shown" { State::Shown } else { State::Missed };
    Some((id, (now_ms.min(at_ms.parse().ok()?), state)))
}

#[cfg(test)]
mod tests {
    use banyan_gossip::{Ed25519Keys, PeerId};

    use super::*;

    fn id(author: PeerId, version: u64) -> OpId {
        OpId { author, incarnation: 1, version }
    }

    fn author() -> PeerId {
        Ed25519Keys::from_seed(&[1; 32]).peer_id()
    }

    #[test]
    fn a_node_that_was_away_counts_exactly_what_it_has_missed() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let author = author();
            let mut rng = fastrand::Rng::with_seed(seed);
            for _ in 0..50 {
                // The clocks of the two differ.
                let (skew, events, born) = (rng.u64(..1 << 40), rng.u64(1..HISTORY_MAX as u64), rng.u64(..100));
                let (mut steady, mut away) = (History::parse("", 0), History::parse("", skew + 1_000 * born + 500));
                let mut lacking = Vec::new();
                for second in 1..=events {
                    assert!(steady.show(1_000 * second, id(author, second)));
                    match (second > born, rng.bool()) {
                        (true, true) => assert!(away.show(skew + 1_000 * second, id(author, second))),
                        (true, false) => lacking.push(id(author, second)),
                        (false, _) => {}
                    }
                }
                let now = 1_000 * (events + 200);
                let mut away = History::parse(&away.to_text(), skew + now);
                away.compare(skew + now, &steady.ages(now));
                assert_eq!(away.take_missed(skew + now), [], "seed {seed}: they may be on their way");
                if let Some(late) = lacking.pop() {
                    assert!(away.show(skew + now, late));
                }
                let due = away.due_ms().unwrap_or(skew + now);
                assert!(away.take_missed(due).iter().map(|(id, _)| id).eq(&lacking), "seed {seed}");
                away.compare(due, &steady.ages(due - skew));
                assert_eq!(away.due_ms(), None, "seed {seed}: each is told once");
            }
        }
    }

    #[test]
    fn a_restart_shows_nothing_twice_and_what_is_forgotten_is_not_missed() {
        let (author, mut history) = (author(), History::parse("", 0));
        let mut peer = history.clone();
        for second in 1..=2 * HISTORY_MAX as u64 {
            history.show(1_000 * second, id(author, second));
            if second < 100 {
                peer.show(1_000 * second + 50, id(author, second));
            }
        }
        let now = 1_000_000;
        let mut history = History::parse(&(history.to_text() + "cut li"), now);
        assert_eq!(history.ages(now).len(), HISTORY_MAX);
        assert!(!history.show(now, id(author, 2 * HISTORY_MAX as u64)));
        history.compare(now, &peer.ages(now));
        assert_eq!(history.due_ms(), None);
    }
}
