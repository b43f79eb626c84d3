//! A sorted map from numbers to byte strings, packed into blocks.
//!
//! A log takes in and evicts a message for each one that is written. With an allocation and a B-tree entry for each, that cost
//! more than all else that a node does with the message. Here appending, and removing from the front, cost neither.

use std::collections::VecDeque;

/// Most bytes of a block with several entries.
const BLOCK_BYTES: usize = 16 * 1024;
/// Most entries of a block.
const BLOCK_ENTRIES: usize = 128;

/// The map. Each entry also has a head of the type `T`.
#[derive(Debug)]
pub(crate) struct BlockMap<T> {
    /// In the order of their keys. No block is empty.
    blocks: VecDeque<Block<T>>,
    len: usize,
    /// No key is this large or larger.
    end: u64,
}

#[derive(Debug)]
struct Block<T> {
    /// The key of the last slot. A search reads it without touching the slots.
    last_key: u64,
    slots: VecDeque<Slot<T>>,
    /// The byte strings, in the order of `slots`. The bytes of removed entries may precede them.
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct Slot<T> {
    key: u64,
    start: u32,
    head: T,
}

/// An entry of a [`BlockMap`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry<'a, T> {
    pub(crate) key: u64,
    pub(crate) head: T,
    pub(crate) bytes: &'a [u8],
}

impl<T> Default for BlockMap<T> {
    fn default() -> Self {
        Self { blocks: VecDeque::new(), len: 0, end: 0 }
    }
}

impl<T: Copy> BlockMap<T> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn first(&self) -> Option<Entry<'_, T>> {
        self.blocks.front().map(|block| block.entry(0))
    }

    /// The first entry whose key is at least `key`.
    #[inline]
    pub(crate) fn at_or_after(&self, key: u64) -> Option<Entry<'_, T>> {
        let (block, slot) = self.seek(key);
        self.blocks.get(block).map(|block| block.entry(slot))
    }

    /// The entries whose keys are below `key`, the greatest first.
    pub(crate) fn before(&self, key: u64) -> impl Iterator<Item = Entry<'_, T>> {
        let mut place = self.seek(key);
        std::iter::from_fn(move || {
            place = match place {
                (block, 0) => (block.checked_sub(1)?, self.blocks[block - 1].slots.len() - 1),
                (block, slot) => (block, slot - 1),
            };
            Some(self.blocks[place.0].entry(place.1))
        })
    }

    /// The block and the slot of [`BlockMap::at_or_after`]; without such an entry, the first slot after all blocks.
    #[inline]
    fn seek(&self, key: u64) -> (usize, usize) {
        if key >= self.end { (self.blocks.len(), 0) } else { self.search(key) }
    }

    fn search(&self, key: u64) -> (usize, usize) {
        // Most keys lie near the end, so the search widens from there.
        let (mut low, mut high) = (self.blocks.len(), self.blocks.len());
        while low > 0 && self.blocks[low - 1].last_key >= key {
            (low, high) = (low.saturating_sub(self.blocks.len() - low + 1), low - 1);
        }
        while low < high {
            let middle = low.midpoint(high);
            if self.blocks[middle].last_key < key { low = middle + 1 } else { high = middle }
        }
        let at = low;
        if at == self.blocks.len() {
            return (at, 0);
        }
        let slots = &self.blocks[at].slots;
        // Most keys are consecutive.
        let guess = usize::try_from(key.saturating_sub(slots[0].key)).unwrap_or(usize::MAX);
        let is_right = slots.get(guess).is_some_and(|slot| slot.key == key);
        (at, if is_right { guess } else { slots.partition_point(|slot| slot.key < key) })
    }

    /// Adds an entry with a new key below `u64::MAX`. `write` appends its bytes, of which there are at most `bytes_max`.
    pub(crate) fn insert(&mut self, key: u64, head: T, bytes_max: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let (at, slot) = self.make_room(key, bytes_max);
        let block = &mut self.blocks[at];
        let (start, end) = (block.start(slot), block.bytes.len());
        write(&mut block.bytes);
        let new = Slot { key, start: start as u32, head };
        if slot == block.slots.len() {
            block.slots.push_back(new);
            block.last_key = key;
        } else {
            let length = block.bytes.len() - end;
            block.bytes[start..].rotate_right(length);
            block.slots.range_mut(slot..).for_each(|later| later.start += length as u32);
            block.slots.insert(slot, new);
        }
        (self.len, self.end) = (self.len + 1, self.end.max(key + 1));
    }

    /// The block and the slot for a new entry. The block may be new, and still empty.
    fn make_room(&mut self, key: u64, bytes: usize) -> (usize, usize) {
        let has_room = |block: &Block<T>| block.slots.len() < BLOCK_ENTRIES && block.bytes.len() + bytes <= BLOCK_BYTES;
        loop {
            let (at, slot) = self.seek(key);
            let before = at.checked_sub(1).map(|before| &self.blocks[before]);
            match before {
                Some(before) if slot == 0 && has_room(before) => return (at - 1, before.slots.len()),
                _ if self.blocks.get(at).is_some_and(has_room) => return (at, slot),
                _ if slot == 0 => {
                    // A block is likely to become as large as the one before it.
                    let (slots, filled) = before.map_or((1, 0), |block| (block.slots.len(), block.bytes.len()));
                    let bytes = Vec::with_capacity((filled + bytes).min(BLOCK_BYTES).max(bytes));
                    self.blocks.insert(at, Block { last_key: key, slots: VecDeque::with_capacity(slots), bytes });
                    return (at, 0);
                }
                _ => {
                    let half = self.blocks[at].split();
                    self.blocks.insert(at + 1, half);
                }
            }
        }
    }

    /// Removes the entry `key`, if there is one.
    pub(crate) fn remove(&mut self, key: u64) {
        let (at, slot) = self.seek(key);
        let Some(block) = self.blocks.get_mut(at).filter(|block| block.slots[slot].key == key) else { return };
        let (start, end) = (block.start(slot), block.start(slot + 1));
        block.bytes.drain(start..end);
        block.slots.remove(slot);
        block.note_last_key();
        block.slots.range_mut(slot..).for_each(|later| later.start -= (end - start) as u32);
        if block.slots.is_empty() {
            self.blocks.remove(at);
        } else if block.slots.len() * 4 < block.slots.capacity() {
            block.shrink();
        }
        self.len -= 1;
    }

    pub(crate) fn remove_first(&mut self) {
        let Some(block) = self.blocks.front_mut() else { return };
        block.slots.pop_front();
        if block.slots.is_empty() {
            self.blocks.pop_front();
        }
        self.len -= 1;
    }
}

impl<T: Copy> Block<T> {
    fn start(&self, slot: usize) -> usize {
        self.slots.get(slot).map_or(self.bytes.len(), |slot| slot.start as usize)
    }

    fn entry(&self, slot: usize) -> Entry<'_, T> {
        let Slot { key, start, head } = self.slots[slot];
        Entry { key, head, bytes: &self.bytes[start as usize..self.start(slot + 1)] }
    }

    fn note_last_key(&mut self) {
        self.last_key = self.slots.back().map_or(0, |slot| slot.key);
    }

    /// Moves the second half of the entries into a new block.
    fn split(&mut self) -> Self {
        let slot = self.slots.len() / 2;
        let start = self.start(slot);
        let mut tail =
            Self { last_key: self.last_key, slots: self.slots.split_off(slot), bytes: self.bytes.split_off(start) };
        tail.slots.iter_mut().for_each(|slot| slot.start -= start as u32);
        self.note_last_key();
        self.shrink();
        tail
    }

    fn shrink(&mut self) {
        self.slots.shrink_to_fit();
        self.bytes.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_block_map_agrees_with_a_sorted_map() {
        for seed in banyan_testkit::seeds(0..30) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut blocks, mut map) = (BlockMap::default(), BTreeMap::new());
            let (longest, scattered) = ([2, 300, 2 * BLOCK_BYTES][rng.usize(..3)], rng.u8(..60));
            for step in 0..1000 {
                let key = if rng.u8(..100) < scattered { rng.u64(..=step) } else { step };
                match rng.u8(..10) {
                    0 => _ = (blocks.remove_first(), map.pop_first()),
                    1 => _ = (blocks.remove(key), map.remove(&key)),
                    _ if map.contains_key(&key) => {}
                    _ => {
                        let bytes = vec![step as u8; rng.usize(..longest)];
                        blocks.insert(key, step, bytes.len(), |out| out.extend_from_slice(&bytes));
                        map.insert(key, (step, bytes));
                    }
                }
                let key = rng.u64(..step + 3);
                let found = blocks.first().into_iter().chain(blocks.at_or_after(key)).chain(blocks.before(key).take(3));
                let known = map.iter().take(1).chain(map.range(key..).take(1)).chain(map.range(..key).rev().take(3));
                let known = known.map(|(key, (head, bytes))| (*key, *head, &bytes[..]));
                assert!(found.map(|entry| (entry.key, entry.head, entry.bytes)).eq(known), "seed {seed}, step {step}");
                assert_eq!(blocks.len(), map.len());
            }
        }
    }
}
