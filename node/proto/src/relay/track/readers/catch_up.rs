//! Catch-up reads from disk at the origin. They need a publisher with a *store*, its own copy of the objects such as a log
//! file, which [serves](crate::relay::history::Keep::is_served) the publication.
//!
//! Each reader has a cursor of its own. The publisher waits only for the most advanced one. A reader that falls out of the ring
//! buffer gets its objects from the store, so it blocks nobody and misses nothing.

use std::{collections::VecDeque, time::Instant};

use super::{Read, Reader, ReaderId, ReaderKind, Track};
use crate::relay::{
    Frame, Mark, Mode, TrackConfig,
    frame::Chunk,
    history::{Keep, without},
};

/// Maximum number of ranges that are remembered as gone from the store. The oldest two are merged.
const GAPS_MAX: usize = 64;
/// What was sent to a child is accounted in steps of this size, which bounds their number.
const STEP_BYTES: usize = 64 * 1024;

/// What the origin knows of its publisher's store.
#[derive(Debug, Default)]
pub(in crate::relay::track) struct Store {
    /// The half-open ranges of the objects that the store has lost, in order.
    gaps: Vec<(u64, u64)>,
}

impl Store {
    /// The first object from `id` on that the store may have.
    fn first_from(&self, id: u64) -> u64 {
        without((id, u64::MAX), self.gaps.iter().copied()).first().map_or(id, |(from, _)| *from)
    }
}

/// The state of a reader that reads at its own pace.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The chunks from the store that the reader gets next.
    from_store: VecDeque<Chunk>,
    /// What a child has not acknowledged, in steps: the id after each, and its bytes.
    unacked: VecDeque<(u64, usize)>,
}

impl CatchUp {
    fn on_sent(&mut self, chunk: &Chunk) {
        match self.unacked.back_mut() {
            Some((end, bytes)) if *bytes < STEP_BYTES => (*end, *bytes) = (chunk.end(), *bytes + chunk.wire.len()),
            _ => self.unacked.push_back((chunk.end(), chunk.wire.len())),
        }
    }

    pub(super) fn on_ack(&mut self, id: u64) {
        let acked = self.unacked.iter().take_while(|(end, _)| *end <= id).count();
        self.unacked.drain(..acked);
    }
}

impl Reader {
    /// Whether a child has a whole window unacknowledged. Its subscribers are then slower than its link, and more data could
    /// overflow its ring.
    pub(super) fn is_window_full(&self, window_bytes: usize) -> bool {
        let unacked = &self.catch_up.unacked;
        !self.is_in_object && unacked.iter().map(|(_, bytes)| bytes).sum::<usize>() > window_bytes
    }
}

/// Consecutive objects that a store has read.
#[derive(Debug)]
pub struct StoredObjects {
    /// The id of the first. The store has lost the objects between the wanted one and this.
    pub first: u64,
    /// The id after the last.
    pub end: u64,
    /// The objects, as they are sent.
    pub chunks: Vec<Chunk>,
}

impl StoredObjects {
    /// The `objects`, from the id `first` on.
    pub fn new<'a>(now: Instant, first: u64, objects: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut ring = Track::new_resumed_origin(TrackConfig::default(), Mode::Reliable, first);
        ring.set_keep(Some(Keep::OF_STORE));
        let mut end = first;
        for (id, object) in (first..u64::MAX).zip(objects) {
            ring.replay(now, id, object, Mark::Plain);
            end = id + 1;
        }
        Self { first, end, chunks: ring.kept_from(first, usize::MAX) }
    }
}

impl Track {
    /// Whether this node is the origin, and its publisher reads again whatever the ring lacks.
    #[must_use]
    pub const fn has_store(&self) -> bool {
        self.origin && self.store.is_some()
    }

    /// Whether this node has a store, or had one until its publisher went away.
    pub(crate) const fn has_ever_had_store(&self) -> bool {
        self.store.is_some()
    }

    /// Whether the object `id` was published, and is not in the ring.
    #[must_use]
    pub fn lacks(&self, id: u64) -> bool {
        id < self.ring.next().id && self.ring.first_held(id) != Some(id)
    }

    /// As [`Track::first_held`], counting what this node's store may have.
    pub(crate) fn first_readable(&self, id: u64) -> Option<u64> {
        let stored = self.store.as_ref().filter(|_| self.origin).map(|store| store.first_from(id));
        stored.filter(|stored| *stored < self.ring.next().id).into_iter().chain(self.first_held(id)).min()
    }

    /// The readers that wait for the store, each with the object that it needs.
    #[must_use]
    pub fn store_readers(&self) -> Vec<(ReaderId, u64)> {
        let waits =
            |reader: &Reader| !reader.is_in_object && reader.catch_up.from_store.is_empty() && !reader.has_moved;
        let waiting = self.readers.iter().filter(|(_, reader)| waits(reader)).map(|(name, it)| (*name, it.cursor.id()));
        waiting.filter(|(_, id)| self.lacks(*id) && self.first_readable(*id) == Some(*id)).collect()
    }

    /// Whether any reader reads from the store.
    #[must_use]
    pub fn has_reader_behind(&self) -> bool {
        self.readers.values().any(|reader| self.lacks(reader.cursor.id()))
    }

    /// Handles the store's answer to a request for the object `wanted`. `requester` is the reader for which it was asked.
    pub fn take_stored(&mut self, wanted: u64, objects: &StoredObjects, requester: Option<ReaderId>) {
        let Some(store) = &mut self.store else { return };
        if objects.first > wanted {
            let gap = (wanted, objects.first.min(self.ring.next().id));
            let kept = without((0, u64::MAX), store.gaps.iter().copied());
            let kept: Vec<_> = kept.into_iter().flat_map(|span| without(span, [gap])).collect();
            store.gaps = without((0, u64::MAX), kept);
            if store.gaps.len() > GAPS_MAX {
                store.gaps[1].0 = store.gaps[0].0;
                store.gaps.remove(0);
            }
        }
        let newest = self.ring.next().id;
        let reader = requester.and_then(|name| self.readers.get_mut(&name));
        if let Some(reader) =
            reader.filter(|it| it.cursor.id() == objects.first && !it.is_in_object && objects.first < newest)
        {
            let published = objects.chunks.iter().filter(|chunk| chunk.id < newest);
            reader.catch_up.from_store = published.map(|chunk| chunk.ending_before(newest)).collect();
        }
    }

    /// A reader's next frame, unless that must come from the ring.
    pub(super) fn read_from_store(&mut self, name: ReaderId) -> Option<Read> {
        let reader = self.readers.get(&name).filter(|reader| !reader.is_parked())?;
        let (id, has_stored_chunks) = (reader.cursor.id(), !reader.catch_up.from_store.is_empty());
        if reader.is_window_full(self.config.window_bytes) {
            return Some(Read::Wait);
        }
        if !has_stored_chunks && (reader.is_in_object || !self.lacks(id)) {
            return None;
        }
        let to = self.first_readable(id).unwrap_or(self.ring.next().id);
        let reader = self.readers.get_mut(&name)?;
        Some(match reader.catch_up.from_store.pop_front() {
            Some(chunk) => {
                reader.is_in_object = !chunk.last;
                if chunk.last {
                    reader.cursor = self.ring.cursor(chunk.end());
                }
                Read::Frame(Frame::Chunk(chunk))
            }
            None if to > id => {
                reader.cursor = self.ring.cursor(to);
                Read::Frame(Frame::Gap { from: id, to })
            }
            None => Read::Wait,
        })
    }

    /// Counts a chunk towards a child's window.
    pub(super) fn note_sent(&mut self, name: ReaderId, read: &Read) {
        if let (Read::Frame(Frame::Chunk(chunk)), Some(reader)) = (read, self.readers.get_mut(&name))
            && reader.kind == ReaderKind::Child
        {
            reader.catch_up.on_sent(chunk);
        }
    }

    /// Gives each reader the rest of the object that it has begun, before new objects can force the ring to evict it.
    pub(in crate::relay::track) fn queue_begun_objects(&mut self) {
        if !self.has_store() {
            return;
        }
        let is_begun =
            |it: &&mut Reader| it.is_in_object && it.catch_up.from_store.is_empty() && it.queued_chunks.is_empty();
        for reader in self.readers.values_mut().filter(is_begun) {
            let (mut cursor, mut rest) = (reader.cursor, VecDeque::new());
            while let Some(Frame::Chunk(chunk)) = self.ring.read_single(&mut cursor) {
                let is_last = chunk.last;
                rest.push_back(chunk);
                if is_last {
                    reader.catch_up.from_store = rest;
                    break;
                }
            }
        }
    }

    /// The first object that the ring must keep: the store cannot continue an object that the ring has begun.
    pub(super) fn first_begun(&self) -> u64 {
        let begun = self.readers.values().filter(|reader| reader.is_in_object && reader.catch_up.from_store.is_empty());
        begun.map(|reader| reader.cursor.id()).min().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::{Start, track::Assembler};

    #[test]
    fn a_slow_reader_holds_up_nobody_and_misses_only_what_the_store_has_lost() {
        for seed in banyan_testkit::fresh_seeds(4) {
            let (now, mut rng) = (Instant::now(), fastrand::Rng::with_seed(seed));
            let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
            track.set_keep(Some(Keep::OF_STORE.served()));
            let [fast, slow] = [0; 2].map(|_| track.open_reader(now, ReaderKind::Child, Start::Oldest).0);
            let lengths: Vec<usize> = (0..1_500).map(|_| rng.usize(8..100_000)).collect();
            let object = |id: u64| [&id.to_be_bytes()[..], &vec![0; lengths[id as usize] - 8]].concat();
            let lost = 200..200 + rng.u64(..3);
            let (mut assembler, mut got, mut missed) = (Assembler::default(), Vec::new(), Vec::new());
            let mut read_slowly = |track: &mut Track| {
                for (reader, wanted) in track.store_readers() {
                    let first = if lost.contains(&wanted) { lost.end } else { wanted };
                    let objects: Vec<_> = (first..first + 5).take_while(|id| !lost.contains(id)).map(object).collect();
                    track.take_stored(
                        wanted,
                        &StoredObjects::new(now, first, objects.iter().map(Vec::as_slice)),
                        Some(reader),
                    );
                }
                match track.read(slow) {
                    Read::Frame(Frame::Chunk(chunk)) => {
                        for (id, payload) in assembler.take(&chunk) {
                            assert!(payload == object(id), "seed {seed}");
                            got.push(id);
                            track.ack(now, slow, id + 1);
                        }
                    }
                    Read::Frame(Frame::Gap { from, to }) => missed.extend(from..to),
                    Read::Wait => {}
                    other => panic!("seed {seed}: {other:?}"),
                }
            };
            for id in 0..lengths.len() as u64 {
                assert!(track.may_publish(lengths[id as usize]), "seed {seed}: the fast reader has everything");
                track.publish(now, &object(id));
                while matches!(track.read(fast), Read::Frame(_)) {}
                track.ack(now, fast, id + 1);
                track.handle_timeout(now);
                if id % 20 == 0 {
                    read_slowly(&mut track);
                }
            }
            assert!(track.has_reader_behind(), "seed {seed}");
            (0..10 * lengths.len()).for_each(|_| read_slowly(&mut track));
            assert!(got.into_iter().eq((0..lengths.len() as u64).filter(|id| !lost.contains(id))), "seed {seed}");
            assert!(missed.into_iter().eq(lost), "seed {seed}");
        }
    }

    #[test]
    fn a_reader_that_stalls_within_an_object_gets_its_rest() {
        let now = Instant::now();
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
        track.set_keep(Some(Keep::OF_STORE.served()));
        let [fast, slow] = [0; 2].map(|_| track.open_reader(now, ReaderKind::Child, Start::Oldest).0);
        for id in 0..100 {
            track.publish(now, &[0; 1 << 20]);
            while matches!(track.read(fast), Read::Frame(_)) {}
            track.ack(now, fast, id + 1);
            track.handle_timeout(now);
            assert!(id > 0 || matches!(track.read(slow), Read::Frame(Frame::Chunk(chunk)) if !chunk.last));
        }
        assert!(track.lacks(0));
        while track.reader_id(slow) == 0 {
            assert!(matches!(track.read(slow), Read::Frame(Frame::Chunk(chunk)) if chunk.id == 0));
        }
    }

    #[test]
    fn a_child_that_acknowledges_nothing_gets_one_window() {
        let (now, config) = (Instant::now(), TrackConfig::default());
        let mut track = Track::new_origin(config, Mode::Reliable);
        track.set_keep(Some(Keep::OF_STORE.served()));
        let (child, _) = track.open_reader(now, ReaderKind::Child, Start::Oldest);
        for _ in 0..20 {
            track.publish(now, &[0; 1 << 20]);
        }
        while matches!(track.read(child), Read::Frame(_)) {}
        let sent = track.reader_id(child);
        assert!(track.waits_for_ack(child) && sent << 20 == config.window_bytes as u64);
        track.handle_timeout(now + 3 * config.stall_timeout);
        track.ack(now, child, sent);
        assert!(matches!(track.read(child), Read::Frame(Frame::Chunk(chunk)) if chunk.id == sent));
    }
}
