//! *Visits*: how a server learns that the client of a session has had another session meanwhile.
//!
//! The client's [`record`] (a retained message that says where it is) cannot show that: the greater timestamp replaces the other,
//! and clocks may be hours apart. So a server that begins or resumes a session also writes a *visit*, a retained message that no
//! other server overwrites. A session remembers the visits that it knows. After any other visit it may repeat messages.

use std::{collections::BTreeSet, time::Duration};

use banyan_topics::{Draft, Message, Now, RECORDS, Topic, Topics};

use super::Session;
use crate::record;

/// The visits that a session knows, by their fingerprints.
pub(crate) type Visits = BTreeSet<u64>;

/// The beginning of the topics of a client's visits. Each server adds its id.
fn prefix_of(record: &Topic) -> String {
    format!("{RECORDS}visits/{}/", &record.as_str()[record::prefix().len()..])
}

fn fingerprint(visit: &Message) -> u64 {
    visit.unix_us() ^ record::short_id(&visit.id().writer)
}

/// Writes a visit of the client that has `record`. The value is a tombstone, so it expires by itself.
pub(crate) fn write(topics: &mut Topics, now: Now, record: &Topic) {
    if let Ok(topic) = Topic::new(&format!("{}{}", prefix_of(record), topics.me().0)) {
        // A record that cannot be written is reported when it is claimed.
        let _ = topics.put(now, Draft::record(topic, Default::default()));
    }
}

impl Session {
    /// Learns the client's visits, and returns the age of the oldest that is news.
    pub(crate) fn learn_visits(&mut self, topics: &Topics) -> Option<Duration> {
        let prefix = prefix_of(self.record.as_ref()?);
        let news = topics.values_below(&prefix).filter(|visit| !self.visits.contains(&fingerprint(visit)));
        let age = news.map(|visit| topics.age(visit)).max()?;
        self.visits = topics.values_below(&prefix).map(|visit| fingerprint(visit)).collect();
        Some(age)
    }
}
