//! Copies of other writers' messages. A reader keeps what it has received, by writer and epoch (process run). While that writer
//! is unreachable, the reader *offers* its copies to other subscribers, and *replays* them on request.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use banyan_gossip::{PeerId, sort};
use banyan_tree::Right;

use super::{
    Topics,
    follow::{Span, epochs},
    serve::Served,
};
use crate::{
    Config, Filter, Message, MessageId, Micros, Topic,
    advert::Levels,
    log::{Log, Step},
    message::Source,
    micros,
    wire::{Frame, Malformed, Start},
};

/// Limit per stream on remembered offers of copies. The same limit applies to queued replays (requests for copies).
const REPLAYS_MAX: usize = 65_536;
/// Maximum number of (writer, epoch) pairs for which copies are kept.
const SOURCES_MAX: usize = 4096;

/// The messages that this node has received, by writer and epoch.
#[derive(Debug, Default)]
pub(super) struct Copies {
    all: BTreeMap<Source, Copied>,
    pub(super) bytes: usize,
    index_bytes: usize,
}

#[derive(Debug, Default)]
struct Copied {
    log: Log,
    /// When the writer stopped serving this epoch.
    lost: Option<Micros>,
    /// Whether access rules have kept some of the writer's messages from this node. Such an incomplete copy is not served
    /// to other nodes.
    incomplete: bool,
    /// For an earlier epoch of this node, of which it has the whole log: the number of its messages.
    own_end: Option<u64>,
    /// Whether that log is only the write-ahead log, and so has only the messages that durable filters have matched.
    is_wal: bool,
    /// The number of the epoch's messages, if its writer has stopped gracefully.
    end: Option<u64>,
}

impl Copied {
    /// Whether there is neither a copy of a message with one of these `numbers`, nor a trace of one that was evicted.
    fn has_none(&self, numbers: Range<u64>) -> bool {
        match self.log.step(numbers.start) {
            Some(Step::Message(message)) => message.number() >= numbers.end,
            Some(Step::Lost { first, .. }) => first >= numbers.end,
            Some(Step::Forgotten { .. }) => false,
            None => true,
        }
    }
}

impl Copies {
    /// Applies `change` to the log of `source`, then shrinks the largest logs until the total size limits hold.
    pub(super) fn change(&mut self, source: Source, config: &Config, change: impl FnOnce(&mut Log)) {
        self.account(source, change);
        while self.bytes > config.copies_bytes {
            self.shrink(|log| log.bytes, Log::evict);
        }
        while self.index_bytes > config.index_bytes {
            self.shrink(Log::index_bytes, Log::forget);
        }
    }

    fn account(&mut self, source: Source, change: impl FnOnce(&mut Log)) {
        let log = &mut self.all.entry(source).or_default().log;
        let (bytes, index_bytes) = (self.bytes - log.bytes, self.index_bytes - log.index_bytes());
        change(log);
        (self.bytes, self.index_bytes) = (bytes + log.bytes, index_bytes + log.index_bytes());
    }

    fn shrink(&mut self, size: fn(&Log) -> usize, step: fn(&mut Log)) {
        let Some((&source, _)) = self.all.iter().max_by_key(|(_, copied)| size(&copied.log)) else { return };
        self.account(source, |log| {
            let goal = size(log) - size(log).div_ceil(32);
            while size(log) > goal {
                step(log);
            }
        });
    }

    /// Adds the `log` of an earlier epoch of this node, which ends before the number `end`.
    pub(super) fn add_own_past(&mut self, source: Source, config: &Config, log: Log, end: u64, is_wal: bool) {
        self.change(source, config, |copied| *copied = log);
        let copied = self.all.entry(source).or_default();
        copied.own_end = Some(end);
        copied.is_wal = is_wal;
    }

    /// The whole logs that [`Copies::add_own_past`] has added, oldest first.
    pub(super) fn own_past(&self, me: PeerId) -> impl DoubleEndedIterator<Item = (Source, &Log, u64)> {
        let whole = self.all.range(epochs(me)).filter(|(_, copied)| !copied.is_wal);
        whole.filter_map(|(source, copied)| Some((*source, &copied.log, copied.own_end?)))
    }

    pub(super) fn note_end(&mut self, source: Source, end: u64) {
        self.all.entry(source).and_modify(|copied| copied.end = Some(end));
    }

    pub(super) fn mark_incomplete(&mut self, source: Source) {
        self.all.entry(source).and_modify(|copied| copied.incomplete = true);
    }

    pub(super) fn has_any(&self, writer: PeerId) -> bool {
        self.all.range(epochs(writer)).next().is_some()
    }

    pub(super) fn lost_levels(&self) -> Levels {
        self.lost().map(|(_, log)| log.levels).fold(Levels::NONE, Levels::with)
    }

    fn lost(&self) -> impl Iterator<Item = (Source, &Log)> {
        let lost = self.all.iter().filter(|(_, copied)| copied.lost.is_some() && !copied.incomplete);
        lost.map(|(source, copied)| (*source, &copied.log))
    }
}

/// The state of one stream's offers of copies, and of the peer's requests for them (replays).
#[derive(Debug, Default)]
pub(super) struct Replays {
    /// Subscriptions whose offers may be out of date.
    due: BTreeSet<u64>,
    /// By (subscription id, writer and epoch): the message number at which the last offer ended.
    offered: BTreeMap<(u64, Source), u64>,
    /// By (writer and epoch, next message number, subscription id): where the replay ends. The first is served first, so a
    /// listener with several subscriptions gets the copies of one writer in order.
    pending: BTreeMap<(Source, u64, u64), u64>,
}

impl Replays {
    pub(super) fn want(&mut self, id: u64) {
        self.due.insert(id);
    }

    /// Lets the copies of `source` be offered anew.
    pub(super) fn forget_offers(&mut self, source: Source) {
        self.offered.retain(|(_, of), _| *of != source);
    }

    pub(super) fn forget(&mut self, id: u64) {
        self.due.remove(&id);
        self.offered.retain(|(of, _), _| *of != id);
        self.pending.retain(|(_, _, of), _| *of != id);
    }
}

impl Topics {
    /// The message `id`, if this node's log or its copies still hold it.
    #[must_use]
    pub fn logged(&self, id: MessageId) -> Option<Arc<Message>> {
        let log = if id.source() == self.me { &self.log } else { &self.copies.all.get(&id.source())?.log };
        match log.step(id.number)? {
            Step::Message(message) if message.number() == id.number => Some(message.decode(id.source())),
            _ => None,
        }
    }

    /// Updates which writers are lost, and schedules offers of their copied messages and retained values.
    pub(super) fn review_losses(&mut self) {
        let sources: Vec<(Source, bool)> =
            self.copies.all.keys().map(|source| (*source, self.is_current(*source))).collect();
        let mut is_news = false;
        for (source, is_current) in sources {
            let copied = self.copies.all.entry(source).or_default();
            is_news |= !is_current && copied.lost.is_none();
            copied.lost = (!is_current).then(|| copied.lost.unwrap_or(self.now));
        }
        if is_news {
            self.offer_again();
        }
        if !self.copies.all.is_empty() || self.values.changes > 0 {
            self.due.orphans = true;
            self.schedule_tick();
        }
    }

    pub(super) fn offer_again(&mut self) {
        for served in self.served.values_mut().filter(|served| served.has_subscriptions()) {
            served.replays.due.extend(served.wants.keys());
            self.woken.insert(served.stream.handle);
        }
    }

    /// The latest range of message numbers of `source` in which this node has every message that `filters` match.
    fn coverage(&self, source: Source, filters: &[Filter]) -> Option<Span> {
        let copied = self.copies.all.get(&source).filter(|copied| !copied.incomplete)?;
        let (start, since) = copied.log.horizon();
        if let Some(next) = copied.own_end {
            let has_any = filters.iter().any(|filter| Levels::matching(filter).overlaps(copied.log.levels));
            return has_any.then_some(Span { start, next, since });
        }
        let mut covered = Span { start, next: u64::MAX, since };
        for filter in filters {
            let positions = self.covering_interests(filter).filter_map(|interest| interest.positions.get(&source));
            let mut spans: Vec<Span> = positions.filter_map(|position| position.span_at(self.cursor(source))).collect();
            sort::by_key(&mut spans, |span| (span.start, span.since));
            let join = |joined: Span, span: Span| {
                if span.start <= joined.next { Span { next: joined.next.max(span.next), ..joined } } else { span }
            };
            let span = spans.into_iter().filter(|span| span.start < span.next).reduce(join)?;
            covered = Span {
                start: covered.start.max(span.start),
                next: covered.next.min(span.next),
                since: covered.since.max(span.since),
            };
        }
        (covered.start < covered.next).then_some(covered)
    }

    /// A time after the last message of `source` that `filters` match, if this node has its copies up to the epoch's end.
    pub(super) fn quiet_since(&self, source: Source, filters: &[Filter]) -> Option<Micros> {
        let copied = self.copies.all.get(&source)?;
        let covered = self.coverage(source, filters)?;
        (copied.end == Some(covered.next)).then_some(covered.since.max(copied.log.newest))
    }

    pub(super) fn next_offer(&self, served: &mut Served) -> Option<Frame> {
        while let Some(id) = served.replays.due.pop_first() {
            let Some(want) = served.wants.get(&id) else { continue };
            for (source, log) in self.copies.lost() {
                let Some(Span { start, next: end, since }) = self.coverage(source, &want.filters) else { continue };
                let offered = &mut served.replays.offered;
                if offered.len() < REPLAYS_MAX && offered.insert((id, source), end) != Some(end) {
                    let copied = &self.copies.all[&source];
                    served.out.push(Frame::Offer {
                        id,
                        source,
                        start,
                        end,
                        since,
                        newest: log.newest,
                        clock: self.now,
                        is_wal: copied.is_wal,
                        is_log: copied.own_end.is_some(),
                    });
                }
            }
            if let Some(frame) = served.out.pop() {
                return Some(frame);
            }
        }
        None
    }

    pub(super) fn on_replay(&mut self, peer: PeerId, id: u64, source: Source, start: Start) -> Result<(), Malformed> {
        let want = self.served.get(&peer).and_then(|served| served.wants.get(&id));
        let covered = want.and_then(|want| self.coverage(source, &want.filters));
        let Some(served) = self.served.get_mut(&peer) else { return Ok(()) };
        let Some((covered, copied)) = covered.zip(self.copies.all.get(&source)) else {
            served.out.push(Frame::Replayed { id, source, end: 0, last: false });
            return Ok(());
        };
        if served.replays.pending.len() >= REPLAYS_MAX {
            return Err(Malformed);
        }
        let (from, unsure) = copied.log.resolve(start, covered.next, None);
        let is_last = copied.end == Some(covered.next);
        let ends_earlier = match start {
            // Messages on other topics may lie between the last copy and the end of the range.
            Start::Time(time) => from == covered.next || (covered.since <= time && copied.has_none(from..covered.next)),
            Start::Number(_) => false,
        };
        if ends_earlier && !is_last {
            // The copies end before that time. Their end would be too early a position, and bring old messages from others.
            served.out.push(Frame::Replayed { id, source, end: 0, last: false });
            return Ok(());
        }
        let is_cut = from < covered.start && !matches!(start, Start::Time(time) if covered.since <= time);
        let next = from.max(covered.start);
        served.out.push(Frame::Resumed { id, source, from: next, unsure: unsure || is_cut });
        served.replays.pending.insert((source, next, id), covered.next);
        Ok(())
    }

    pub(super) fn next_copy(&self, served: &mut Served) -> Option<Frame> {
        loop {
            let ((source, next, id), until) = served.replays.pending.pop_first()?;
            let log = self.copies.all.get(&source).map(|copied| &copied.log).filter(|_| next < until);
            let (end, topic, frame) = match log.map(|log| log.step(next)) {
                Some(Some(Step::Message(message))) if message.number() < until => {
                    (message.number() + 1, message.topic(), Frame::Copy { id, message: message.decode(source) })
                }
                Some(Some(Step::Lost { first, end, topic, is_lossy })) if first < until => {
                    let end = end.min(until);
                    (end, topic, Frame::CopyLost { id, source, first, end, topic: Topic::known(topic), is_lossy })
                }
                step => {
                    let end = if matches!(step, None | Some(Some(Step::Forgotten { .. }))) { next } else { until };
                    let last = self.copies.all.get(&source).is_some_and(|copied| copied.end == Some(end));
                    return Some(Frame::Replayed { id, source, end, last });
                }
            };
            served.replays.pending.insert((source, end, id), until);
            if served.wants.get(&id).is_some_and(|want| want.filters.iter().any(|filter| filter.matches_name(topic))) {
                let is_allowed = self.allows_name(Right::Subscribe, topic, &served.stream.peer);
                return Some(if is_allowed { frame } else { Frame::Withheld { source } });
            }
        }
    }

    /// Evicts old copies, and drops all copies of writers that have been lost for a long time.
    pub(super) fn sweep_copies(&mut self) {
        let (now, age) = (self.now, micros(self.config.log_age));
        let mut surplus = self.copies.all.len().saturating_sub(SOURCES_MAX);
        let all: Vec<_> =
            self.copies.all.iter().map(|(source, copied)| (*source, copied.lost, copied.is_wal)).collect();
        for (source, lost, is_wal) in all {
            self.copies.change(source, &self.config, |log| {
                // The sessions have had no chance to read a write-ahead log while this node was off.
                while !is_wal && log.oldest().is_some_and(|written| now - written > age) {
                    log.evict();
                }
            });
            if lost.is_none_or(|since| now - since <= 2 * age && surplus == 0) {
                continue;
            }
            surplus = surplus.saturating_sub(1);
            self.copies.account(source, |log| *log = Log::default());
            self.copies.all.remove(&source);
            // The writer may still come back with this epoch.
            let positions = self.interests.values_mut().filter_map(|interest| interest.positions.get_mut(&source));
            positions
                .filter_map(|position| position.span.as_mut())
                .for_each(|span| (span.start, span.since) = (span.next, now));
            self.served.values_mut().for_each(|served| served.replays.forget_offers(source));
            self.interests.values_mut().for_each(|interest| interest.offers.retain(|(of, _), _| *of != source));
            self.due.orphans = true;
        }
    }
}
