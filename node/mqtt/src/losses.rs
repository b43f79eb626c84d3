//! A server notes when it loses a node that has members of groups: its later messages have not reached that node. The note is for
//! a server that gets these messages late, because it was stalled, cut off or stopped, and cannot know when that node was lost.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Message, MessageId, Now, Packer, RECORDS, Topic, Topics, Unpacker};

use crate::{clock::Clock, rivals, seat::MEMORY_US};

/// For each server in reach: since when it misses some node, as a time of day in microseconds. The greatest number stands for never.
pub(crate) type Notes = BTreeMap<PeerId, u64>;

fn topic(lost: PeerId, witness: PeerId) -> Option<Topic> {
    Topic::new(&format!("{RECORDS}losses/{lost}/{witness}")).ok()
}

/// The epoch of the lost node that `note` names; `None` if the note is removed.
fn epoch_of(note: &Message) -> Option<u64> {
    Unpacker::new(note.payload(), Duration::ZERO).number()
}

/// Notes the nodes with members that are out of reach, and removes the notes on those that are back without a restart.
pub(crate) fn review(topics: &mut Topics, now: Now) {
    let me = topics.me().0;
    // For each node: its latest record, and whether one of that epoch says that it has members.
    let mut nodes: BTreeMap<PeerId, (MessageId, bool)> = BTreeMap::new();
    for record in topics.values_below(&rivals::prefix()).filter(|record| record.id().writer != me) {
        let found = (record.id(), rivals::is_open(record));
        let known = nodes.entry(record.id().writer).or_insert(found);
        if (found.0.epoch, found.1) > (known.0.epoch, known.1) {
            *known = found;
        }
    }
    for (node, (record, has_members)) in nodes {
        let Some(topic) = topic(node, me) else { continue };
        let is_noted = topics.value(&topic).and_then(|note| epoch_of(note)) == Some(record.epoch);
        let mut note = Packer::default();
        match (rivals::is_current(topics, record), is_noted) {
            (false, false) if has_members => drop(note.number(record.epoch)),
            (true, true) => {}
            _ => continue,
        }
        let expiry_s = Some((MEMORY_US / 1_000_000) as u32);
        // Where the rules forbid records, there is no failover either.
        let _ = topics.put(now, Draft { retain: true, qos: 0, expiry_s, ..Draft::new(topic, note.finish().into()) });
    }
}

/// The notes on the node and the epoch that have written the record `lost`.
pub(crate) fn read(topics: &Topics, now: Now, lost: MessageId) -> Notes {
    let mut notes = Notes::new();
    for witness in topics.keepers().filter(|witness| *witness != lost.writer) {
        // A note may have been removed behind a cut.
        let is_current = witness == topics.me().0 || topics.has_values_of(witness);
        let since = match topic(lost.writer, witness).and_then(|topic| topics.value(&topic)) {
            Some(note) if is_current && epoch_of(note) == Some(lost.epoch) => Clock::of(topics, now, note).time,
            _ => u64::MAX,
        };
        notes.insert(witness, since);
    }
    notes
}

/// When the last of the other servers in reach has lost a node that was `alive` at some time. This node is `me`.
pub(crate) fn latest(notes: &Notes, me: PeerId, alive: u64) -> u64 {
    let of_others = notes.iter().filter(|(witness, _)| **witness != me);
    match of_others.map(|(_, since)| *since).max() {
        Some(since) if since > alive => since,
        // These servers were cut off themselves.
        _ => u64::MAX,
    }
}
