//! *Visits*: how a server learns that the client of a session has had another session meanwhile.
//!
//! The client's [`record`] cannot show that: the greater stamp replaces the other, and clocks may be hours apart. So a
//! server that begins a session, or resumes one without the confirmation of all others, also writes a value that no other server
//! overwrites. A session remembers the visits that it knows. After any other visit it would repeat messages, and is not resumed.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_topics::{Draft, Message, Now, RECORDS, Topic, Topics};

use super::Session;
use crate::record;

/// The visits that a session knows, by their fingerprints.
pub(crate) type Visits = BTreeSet<u64>;

fn prefix() -> String {
    format!("{RECORDS}visits/")
}

/// The beginning of the topics of a client's visits. Each server adds its id.
fn prefix_of(record: &Topic) -> String {
    format!("{}{}/", prefix(), &record.as_str()[record::prefix().len()..])
}

/// The topic of the client's record, if `topic` is that of a visit.
pub(crate) fn record_of(topic: &Topic) -> Option<Topic> {
    let (client, _server) = topic.as_str().strip_prefix(&prefix())?.split_once('/')?;
    Topic::new(&(record::prefix() + client)).ok()
}

fn fingerprint(visit: &Message) -> u64 {
    visit.unix_us() ^ record::word(&visit.id().writer)
}

/// Writes a visit of the client that has `record`. The value is a removal, so it expires by itself.
pub(crate) fn write(topics: &mut Topics, now: Now, record: &Topic) {
    if let Ok(topic) = Topic::new(&format!("{}{}", prefix_of(record), topics.me().0)) {
        // A record that cannot be written is reported when it is claimed.
        let _ = topics.put(now, Draft { retain: true, qos: 0, ..Draft::new(topic, Default::default()) });
    }
}

/// The visits of the client that has `record`.
pub(crate) fn all(topics: &Topics, record: &Topic) -> Visits {
    topics.values_below(&prefix_of(record)).map(|visit| fingerprint(visit)).collect()
}

/// When a session began, or its client was last heard on a confirmed connection. An earlier visit belongs to an older session,
/// however late it becomes known.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Horizon {
    /// The time is this long before `at`. It may be before the machine's start, which no `Instant` can express.
    pub(crate) before: Duration,
    pub(crate) at: Instant,
}

impl Horizon {
    pub(crate) const fn at(at: Instant) -> Self {
        Self { before: Duration::ZERO, at }
    }

    pub(crate) fn age(self, now: Now) -> Duration {
        self.before.saturating_add(now.at.saturating_duration_since(self.at))
    }
}

impl Session {
    /// Whether the client has had another session, whose messages this one would repeat.
    pub(crate) fn has_forked(&self, topics: &Topics) -> bool {
        let Some(record) = &self.record else { return false };
        topics.values_below(&prefix_of(record)).any(|visit| !self.visits.contains(&fingerprint(visit)))
    }

    /// Adds the visits before the session's [`Horizon`] to those that it knows.
    pub(crate) fn learn_older_visits(&mut self, topics: &Topics, now: Now) {
        let (Some(record), Some(horizon)) = (&self.record, self.horizon) else { return };
        for visit in topics.values_below(&prefix_of(record)) {
            if topics.age(visit) > horizon.age(now) {
                self.visits.insert(fingerprint(visit));
            }
        }
    }
}
