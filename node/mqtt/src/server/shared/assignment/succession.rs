//! A group (a shared subscription) resumes where it stopped reading, when its last member on a node moves or the node restarts.
//!
//! The member's snapshot has the group's positions in the writers' logs. The next node reads on from there, and takes the unread
//! messages that are assigned to the former node's [share] (its weight in rendezvous hashing), or to the share of a node that the
//! former one has succeeded.

use std::time::Duration;

use banyan_gossip::PeerId;
use banyan_topics::{Message, MessageId, Now, Packer, Positions, Topics, Unpacker};

use super::{
    clock::Clock,
    share::{self, Score, Share},
};

/// Most former shares that a group remembers; the oldest is forgotten first.
const PREDECESSORS_MAX: usize = 16;

/// A node that has given its share up before it had read all messages of that time.
#[derive(Debug, Clone)]
struct Predecessor {
    node: PeerId,
    share: Share,
    positions: Positions,
    /// The number of nodes between that node and this one.
    hops: usize,
}

/// The predecessors of one node. Each comes behind its own predecessors.
#[derive(Debug, Clone, Default)]
pub(crate) struct Predecessors(Vec<Predecessor>);

/// What a group takes along besides its messages.
#[derive(Debug)]
pub(crate) struct Succession {
    /// The node that the group leaves.
    last: Predecessor,
    /// The end of that node's share, as a time of day in microseconds.
    pub(crate) until: u64,
    /// The predecessors of that node.
    earlier: Predecessors,
    /// Whether the group has lost messages, and its members have not been told.
    pub(crate) has_lost: bool,
}

impl Predecessors {
    /// Adds the nodes of `succession`.
    pub(crate) fn add(&mut self, succession: Succession) {
        for earlier in succession.earlier.0 {
            self.0.push(Predecessor { hops: earlier.hops.saturating_add(1), ..earlier });
        }
        self.0.push(succession.last);
        self.0.drain(..self.0.len().saturating_sub(PREDECESSORS_MAX));
    }

    /// Converts all times from those of `clock`.
    pub(crate) fn shift(&mut self, clock: Clock) {
        for former in &mut self.0 {
            former.share.shift(clock);
        }
    }

    /// The nodes that have left the message `id` to this node, with their shares.
    fn leaving(&self, id: MessageId) -> impl Iterator<Item = (&PeerId, &Share)> {
        let mut hops_max = usize::MAX;
        let left = self.0.iter().rev().filter(move |former| {
            if former.hops > hops_max {
                return false;
            }
            // A node that has read the message has also assigned it for its own predecessors.
            let is_unread = former.positions.leaves(id);
            hops_max = if is_unread { usize::MAX } else { former.hops };
            is_unread
        });
        left.map(|former| (&former.node, &former.share))
    }

    /// The scores of the nodes that have left `message`, which was written at `time`, to this node.
    pub(crate) fn scores(&self, message: &Message, time: u64) -> impl Iterator<Item = (Score, PeerId)> {
        self.leaving(message.id()).filter_map(move |(node, share)| Some((share.score(node, message, time)?, *node)))
    }
}

impl Predecessor {
    fn pack(&self, topics: &Topics, out: &mut Packer) {
        out.bytes(self.node.key_bytes()).bytes(self.share.pack()).number(self.hops as u64);
        topics.pack_positions(&self.positions, out);
    }

    fn unpack(topics: &Topics, clock: Clock, age: Duration, input: &mut Unpacker<'_>) -> Option<Self> {
        let node = PeerId::from_key_bytes(input.bytes()?.try_into().ok()?);
        let mut share = Share::default();
        share.read(input.bytes()?, clock);
        Some(Self { node, share, hops: input.number()?, positions: topics.unpack_positions(age, input)? })
    }
}

impl Succession {
    pub(crate) const fn new(
        node: PeerId,
        share: Share,
        positions: Positions,
        until: u64,
        earlier: Predecessors,
    ) -> Self {
        Self { last: Predecessor { node, share, positions, hops: 0 }, until, earlier, has_lost: false }
    }

    /// Ends the share of this node, which has crashed, now. The others have gone by its last `record`, which may be newer.
    pub(crate) fn end_after_crash(&mut self, topics: &Topics, now: Now, record: Option<&Message>) {
        if let Some(record) = record.filter(|record| share::is_open(record)) {
            self.last.share.read(record.payload(), Clock::of(topics, now, record));
        }
        self.last.share.shrink(now.unix_us, 0);
        self.until = now.unix_us;
    }

    /// Where the group goes on.
    pub(crate) const fn positions(&self) -> &Positions {
        &self.last.positions
    }

    pub(crate) fn pack(&self, topics: &Topics, now: Now, out: &mut Packer) {
        out.number(now.unix_us).number(self.until).number(self.has_lost);
        self.last.pack(topics, out);
        out.number(self.earlier.0.len() as u64);
        for predecessor in &self.earlier.0 {
            predecessor.pack(topics, out);
        }
    }

    /// Reads what [`Succession::pack`] has written at most `age` ago.
    pub(crate) fn unpack(topics: &Topics, now: Now, age: Duration, input: &mut Unpacker<'_>) -> Option<Self> {
        let clock = Clock::new(now, input.number()?, Duration::ZERO..=age);
        let (until, has_lost) = (clock.local(input.number()?), input.flag()?);
        let last = Predecessor::unpack(topics, clock, age, input)?;
        let count: usize = input.number()?;
        if count > PREDECESSORS_MAX {
            return None;
        }
        let earlier = (0..count).map(|_| Predecessor::unpack(topics, clock, age, input)).collect::<Option<_>>()?;
        Some(Self { last, until, earlier: Predecessors(earlier), has_lost })
    }
}
