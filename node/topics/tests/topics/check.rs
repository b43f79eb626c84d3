//! What must hold for every listener once the mesh is whole and quiet.

use std::collections::{BTreeMap, BTreeSet};

use banyan_topics::{Gap, Item, MessageId, Topic, journal};

use crate::world::{Listener, World, Written, index};

impl Listener {
    pub(crate) fn messages(&self) -> Vec<MessageId> {
        self.items
            .iter()
            .filter_map(|item| if let Item::Message(message) = item { Some(message.id()) } else { None })
            .collect()
    }

    pub(crate) fn gaps(&self) -> Vec<Gap> {
        self.items.iter().filter_map(|item| if let Item::Gap(gap) = item { Some(*gap) } else { None }).collect()
    }

    /// The payloads that a dashboard would show: for each topic the last retained one that came, unless that is a removal.
    pub(crate) fn dashboard(&self) -> BTreeMap<String, String> {
        let mut shown = BTreeMap::new();
        for item in &self.items {
            if let Item::Message(message) | Item::Value(message) = item
                && message.is_retained()
            {
                shown.insert(message.topic().to_string(), String::from_utf8_lossy(message.payload()).into_owned());
            }
        }
        shown.retain(|_, payload| !payload.is_empty());
        shown
    }

    fn matches(&self, topic: &Topic) -> bool {
        self.asked.filters.iter().any(|filter| filter.matches(topic))
    }
}

impl World {
    pub(crate) fn check(&self) -> Result<(), String> {
        for (number, listener) in self.listeners.iter().enumerate() {
            for writer in 0..self.nodes.len() {
                let whose = |why| format!("listener {number} on node {}, writer {writer}: {why}", listener.node);
                self.check_messages(listener, writer).map_err(whose)?;
            }
            let synced = listener.items.iter().filter(|item| matches!(item, Item::Synced { .. })).count();
            if synced > 1 || (synced == 0 && listener.handle.is_some()) {
                return Err(format!("listener {number} was synced {synced} times"));
            }
        }
        self.check_values()
    }

    /// Each message came once and in order, or a gap was told before the next one; the counts of gaps are exact.
    fn check_messages(&self, listener: &Listener, writer: usize) -> Result<(), String> {
        let matching = self.written.iter().filter(|written| index(written.id.writer) == writer);
        let matching: Vec<&Written> = matching.filter(|written| listener.matches(&written.draft.topic)).collect();
        let node = &self.nodes[writer];
        let is_advertised = |id: MessageId| {
            let head = listener.advertised.get(&(id.writer, id.epoch)).copied().unwrap_or(0);
            matching.iter().any(|written| written.id.epoch == id.epoch && written.id.number < head)
        };
        let since = listener.created.saturating_sub(listener.asked.since.as_micros() as u64);
        let is_running = |id: MessageId| id.epoch == node.epoch && self.is_up(writer);
        // Only its writer can tell of an epoch that has ended before a row or a copy of it reached the listener's node. Copies of
        // a later epoch may come before the writer does, so `is_told_later` allows that gap to follow them.
        let is_due = |written: &Written, is_told_later: bool| {
            let is_known = is_advertised(written.id) || (self.is_up(writer) && !is_told_later);
            written.at > since && (is_running(written.id) || (written.at > listener.created && is_known))
        };
        let is_uncounted =
            |item: &Item| matches!(item, Item::Gap(gap) if index(gap.writer) == writer && gap.count.is_none());
        let last_uncounted = listener.items.iter().rposition(is_uncounted);
        let (mut next, mut told, mut unknown) = (0, 0, false);
        let judge = |passed: &[&Written], told: u64, unknown: bool, is_told_later: bool| {
            let due: Vec<_> = passed.iter().filter(|written| is_due(written, is_told_later)).collect();
            if (unknown || due.len() as u64 <= told) && told <= passed.len() as u64 {
                return Ok(());
            }
            let first = due.first().map(|written| (written.id.epoch, written.id.number, written.at));
            Err(format!("{} of {} are missing from {first:?} on, {told} were told", due.len(), passed.len()))
        };
        for (position, item) in listener.items.iter().enumerate() {
            match item {
                Item::Message(message) if index(message.id().writer) == writer => {
                    let at = matching[next..].iter().position(|written| written.id == message.id());
                    let at = next + at.ok_or(format!("{} is twice there, out of order or unasked", message.id()))?;
                    if *message.draft() != matching[at].draft {
                        return Err(format!("{} was changed", message.id()));
                    }
                    // A listener that has ended may not have lived to hear it.
                    let may_hear_later = last_uncounted > Some(position) || listener.handle.is_none();
                    judge(&matching[next..at], told, unknown, may_hear_later)?;
                    (next, told, unknown) = (at + 1, 0, false);
                }
                Item::Gap(gap) if index(gap.writer) == writer => {
                    told += gap.count.unwrap_or(0);
                    unknown |= gap.count.is_none();
                }
                _ => {}
            }
        }
        if listener.handle.is_some() { judge(&matching[next..], told, unknown, false) } else { Ok(()) }
    }

    /// All listeners show the same value of a topic, and none that is older than one on the disk of a running node.
    fn check_values(&self) -> Result<(), String> {
        let listeners = self.listeners.iter().enumerate().filter(|(_, listener)| listener.handle.is_some());
        let dashboards: Vec<_> = listeners.map(|(number, listener)| (number, listener, listener.dashboard())).collect();
        let running = self.nodes.iter().filter(|node| node.topics.is_some());
        let stored: Vec<_> = running.flat_map(|node| journal::load(&node.disk).expect("it is known").values).collect();
        let topics: BTreeSet<&Topic> = self.written.iter().map(|written| &written.draft.topic).collect();
        for topic in topics {
            let shown = dashboards.iter().filter(|(_, listener, _)| listener.matches(topic));
            let shown: Vec<_> = shown.map(|(number, _, dashboard)| (number, dashboard.get(topic.as_str()))).collect();
            if shown.iter().any(|(_, value)| *value != shown[0].1) {
                return Err(format!("listeners disagree on {topic}: {shown:?}"));
            }
            let newest =
                stored.iter().filter(|value| value.topic() == topic).max_by_key(|value| (value.unix_us(), value.id()));
            let (Some(newest), Some((_, value))) = (newest, shown.first()) else { continue };
            let is_newer = |item: &Item| {
                matches!(item, Item::Message(other) | Item::Value(other)
                    if other.topic() == topic && other.is_retained() && other.unix_us() >= newest.unix_us()
                        && other.payload() == value.map_or("", String::as_str).as_bytes())
            };
            let is_removed = || value.is_none() && self.is_removed_since(topic, newest.id());
            if !dashboards.iter().any(|(_, listener, _)| listener.items.iter().any(is_newer)) && !is_removed() {
                return Err(format!("{topic} shows {value:?}, but {} is on a disk", newest.id()));
            }
        }
        Ok(())
    }

    /// Whether the value is a removal, or one was written after it, as far as clocks can tell.
    fn is_removed_since(&self, topic: &Topic, value: MessageId) -> bool {
        let at = self.written.iter().find(|written| written.id == value).map_or(0, |written| written.at);
        let later = self.written.iter().filter(|written| written.at + 50_000 >= at && written.draft.topic == *topic);
        later.into_iter().any(|written| written.draft.retain && written.draft.payload.is_empty())
    }
}
