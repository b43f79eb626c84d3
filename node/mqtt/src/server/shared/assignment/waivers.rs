//! A group (a shared subscription) that ends on a node forgets the messages that it has [left to others](super::skipped), and
//! gets no late message any more. Some of these may still be assigned to its *share*, its weight in rendezvous hashing: one that
//! was kept behind a partition, or one whose winner shrinks its share or ends a takeover.
//!
//! So the node writes a *waiver*, a retained message which names them. Its share has no score for these messages, and the next
//! node takes them.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use banyan_gossip::sort;
use banyan_topics::{Draft, Message, MessageId, Now, Packer, Positions, RECORDS, Topic, Topics, Unpacker};

use super::{clock::Clock, times::MEMORY_US};
use crate::record::short_id;

/// Most waivers in a node's record of one group. The oldest is dropped first.
const WAIVERS_MAX: usize = 16;
/// No older waiver is added to a record of this size. A skipped message takes about a byte.
const RECORD_BYTES: usize = 16 << 10;

/// The messages that an ended share will not take. Times are those of day, in microseconds.
#[derive(Debug, Clone)]
pub(crate) struct Waiver {
    /// The time of the share. An earlier or later share of the node may take such a message.
    times: Range<u64>,
    /// The sorted numbers of the skipped messages, by the [`short_id`] and the epoch of their writer.
    skipped: BTreeMap<(u64, u64), Vec<u64>>,
    /// The positions behind which all messages are waived; `None` if a successor reads on.
    unread: Option<Positions>,
}

/// The beginning of the topics of the waivers in the group with this `hash`. Each node adds its id.
pub(crate) fn prefix(hash: &str) -> String {
    format!("{RECORDS}waivers/{hash}/")
}

impl Waiver {
    pub(crate) fn new(times: Range<u64>, ids: &[MessageId], unread: Option<Positions>) -> Self {
        let mut skipped: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for id in ids {
            skipped.entry((short_id(&id.writer), id.epoch)).or_default().push(id.number);
        }
        for numbers in skipped.values_mut() {
            sort::ascending(numbers);
        }
        Self { times, skipped, unread }
    }

    /// Whether the message `id`, which was written at `time`, is waived.
    pub(crate) fn covers(&self, id: MessageId, time: u64) -> bool {
        if !self.times.contains(&time) {
            return false;
        }
        let numbers = self.skipped.get(&(short_id(&id.writer), id.epoch));
        numbers.is_some_and(|numbers| numbers.binary_search(&id.number).is_ok())
            || self.unread.as_ref().is_some_and(|positions| positions.leaves(id))
    }

    /// Converts the times from those of `clock`.
    pub(crate) const fn shift(&mut self, clock: Clock) {
        self.times = clock.local(self.times.start)..clock.local(self.times.end);
    }

    /// Adds this waiver to this node's record in the group with this `hash`.
    pub(crate) fn write(&self, topics: &mut Topics, now: Now, hash: &str) {
        let Ok(topic) = Topic::new(&format!("{}{}", prefix(hash), topics.me().0)) else { return };
        let earlier = topics.value(&topic).map(|record| Self::read_all(topics, now, record)).unwrap_or_default();
        let mut record = self.pack(topics);
        for waiver in earlier.iter().take(WAIVERS_MAX - 1) {
            if record.len() < RECORD_BYTES && now.unix_us.saturating_sub(waiver.times.end) < MEMORY_US {
                record.extend(waiver.pack(topics));
            }
        }
        let expiry_s = Some((MEMORY_US / 1_000_000) as u32);
        // A record that cannot be written was reported when the client connected.
        let _ = topics.put(now, Draft { expiry_s, ..Draft::record(topic, record.into()) });
    }

    /// The waivers in `record`, newest first.
    pub(crate) fn read_all(topics: &Topics, now: Now, record: &Message) -> Vec<Self> {
        let mut input = Unpacker::new(record.payload(), Duration::ZERO);
        let mut all = Vec::new();
        while all.len() < WAIVERS_MAX
            && let Some(mut waiver) = Self::unpack(topics, &mut input)
        {
            waiver.shift(Clock::of(topics, now, record));
            all.push(waiver);
        }
        all
    }

    fn pack(&self, topics: &Topics) -> Vec<u8> {
        let mut out = Packer::default();
        out.number(self.times.start).number(self.times.end).number(self.skipped.len() as u64);
        for ((writer, epoch), numbers) in &self.skipped {
            out.number(*writer).number(*epoch).number(numbers.len() as u64);
            let mut last = 0;
            for number in numbers {
                out.number(number - last);
                last = *number;
            }
        }
        out.number(self.unread.is_some());
        if let Some(positions) = &self.unread {
            topics.pack_positions(positions, &mut out);
        }
        out.finish()
    }

    fn unpack(topics: &Topics, input: &mut Unpacker<'_>) -> Option<Self> {
        let times = input.number()?..input.number()?;
        let mut skipped = BTreeMap::new();
        for _ in 0..input.number::<usize>()? {
            let source = (input.number()?, input.number()?);
            let mut numbers = Vec::new();
            let mut last: u64 = 0;
            for _ in 0..input.number::<usize>()? {
                last = last.checked_add(input.number()?)?;
                numbers.push(last);
            }
            skipped.insert(source, numbers);
        }
        let unread = if input.flag()? { Some(topics.unpack_positions(Duration::ZERO, input)?) } else { None };
        Some(Self { times, skipped, unread })
    }
}
