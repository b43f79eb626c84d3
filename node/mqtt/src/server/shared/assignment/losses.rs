//! Each server publishes when it has lost its stream to a node with members of shared subscriptions. None of its later messages
//! has reached that node. The other servers cannot know that time themselves: they notice the loss seconds later, or only after a
//! stall or a partition of their own.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Message, MessageId, Now, Packer, RECORDS, Topic, Topics, Unpacker};

use super::{clock::Clock, share, times::MEMORY_US};

/// What the servers in reach have reported on one node. Each report has its id, and its time of day in microseconds.
#[derive(Debug, Default)]
pub(crate) struct LossReports(BTreeMap<PeerId, Option<(MessageId, u64)>>);

/// The beginning of the topics of the reports on the node `lost`. Each witness adds its id.
fn prefix(lost: PeerId) -> String {
    format!("{RECORDS}losses/{lost}/")
}

/// The epoch (process run) of the lost node, and the microseconds from the end of its stream to `report`; `None` if removed.
fn decode(report: &Message) -> Option<(u64, u64)> {
    let mut input = Unpacker::new(report.payload(), Duration::ZERO);
    Some((input.number()?, input.number()?))
}

/// Reports the nodes with members that are out of reach, and removes the reports on those that are back without a restart.
pub(crate) fn review(topics: &mut Topics, now: Now) {
    let me = topics.me().0;
    // For each node: its latest record, and whether one of that epoch says that it has members.
    let mut nodes: BTreeMap<PeerId, (MessageId, bool)> = BTreeMap::new();
    for record in topics.values_below(&share::prefix()).filter(|record| record.id().writer != me) {
        let found = (record.id(), share::is_open(record));
        let known = nodes.entry(record.id().writer).or_insert(found);
        if (found.0.epoch, found.1) > (known.0.epoch, known.1) {
            *known = found;
        }
    }
    for (node, (record, has_members)) in nodes {
        let Ok(topic) = Topic::new(&format!("{}{me}", prefix(node))) else { continue };
        let is_reported =
            topics.value(&topic).and_then(|report| decode(report)).is_some_and(|(epoch, _)| epoch == record.epoch);
        let mut report = Packer::default();
        match (share::is_current(topics, record), is_reported) {
            (false, false) if has_members => {
                report.number(record.epoch).number(topics.unserved_for(node).as_micros() as u64);
            }
            (true, true) => {}
            _ => continue,
        }
        let expiry_s = Some((MEMORY_US / 1_000_000) as u32);
        // Where the rules forbid records, there is no failover either.
        let _ = topics.put(now, Draft { expiry_s, ..Draft::record(topic, report.finish().into()) });
    }
}

impl LossReports {
    /// Reads the reports on the node and the epoch that have written the record `lost`. Returns whether they have changed.
    pub(crate) fn read(&mut self, topics: &Topics, now: Now, lost: MessageId) -> bool {
        let witnesses = topics.brokers().filter(|witness| *witness != lost.writer);
        let mut reports: BTreeMap<_, _> = witnesses.map(|witness| (witness, None)).collect();
        let prefix = prefix(lost.writer);
        for report in topics.values_below(&prefix) {
            let Some((_, unserved)) = decode(report).filter(|(epoch, _)| *epoch == lost.epoch) else { continue };
            let id = report.id();
            // A report may have been removed behind a partition.
            let is_current = id.writer == topics.me().0 || topics.has_values_of(id.writer);
            if is_current && let Some(slot) = reports.get_mut(&id.writer) {
                // Another clock is converted only once, since each conversion differs a little.
                *slot = match self.0.get(&id.writer) {
                    Some(Some((known, time))) if *known == id => Some((id, *time)),
                    _ => Some((id, Clock::of(topics, now, report).time.saturating_sub(unserved))),
                };
            }
        }
        std::mem::replace(&mut self.0, reports) != self.0
    }

    /// When `witness` has lost the node; the greatest number if it has not. `None` unless the witness is a server in reach.
    pub(crate) fn of(&self, witness: PeerId) -> Option<u64> {
        Some(self.0.get(&witness)?.map_or(u64::MAX, |(_, time)| time))
    }

    /// When the last of the other servers has lost the node, which was `alive` at some time. This node is `me`.
    pub(crate) fn latest(&self, me: PeerId, alive: u64) -> u64 {
        match self.0.keys().filter(|witness| **witness != me).filter_map(|witness| self.of(*witness)).max() {
            Some(time) if time > alive => time,
            // These servers were cut off themselves.
            _ => u64::MAX,
        }
    }

    /// Converts all times from those of `clock`.
    pub(crate) fn shift(&mut self, clock: Clock) {
        for (_, time) in self.0.values_mut().flatten() {
            *time = clock.local(*time);
        }
    }
}
