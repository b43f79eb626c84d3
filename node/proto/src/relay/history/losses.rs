//! The count of a track's objects that a node or its subscribers have missed. Object ids begin anew with each publication, so a
//! gap also names its *epoch*, the number of its publication.

use std::collections::VecDeque;

use super::without;

/// Number of gaps that are remembered, so that several subscribers with the same gap count once.
const COUNTED_MAX: usize = 256;
/// Maximum number of gaps that wait to be reported one by one.
const UNREPORTED_MAX: usize = 8;

/// The objects of a track that are missing at a node. Each object counts once, however many subscribers miss it.
#[derive(Debug, Default)]
pub struct Losses {
    total: u64,
    /// Recent gaps as `(epoch, from, to)`, sorted and disjoint.
    counted: VecDeque<(u64, u64, u64)>,
    unreported: Vec<(u64, u64)>,
    /// The objects of further gaps, for which `unreported` had no room.
    unreported_objects: u64,
}

impl Losses {
    /// The missing objects of all publications.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.total
    }

    /// Records that the objects `from..to` of `epoch` are missing. Returns whether any of them is newly missing.
    pub fn add(&mut self, epoch: u64, from: u64, to: u64) -> bool {
        let known = self.counted.iter().filter(|(of, ..)| *of == epoch).map(|(_, from, to)| (*from, *to));
        let new = without((from, to), known);
        for &(from, to) in &new {
            self.total = self.total.saturating_add(to - from);
            self.remember(epoch, from, to);
            self.queue(from, to);
        }
        !new.is_empty()
    }

    fn remember(&mut self, epoch: u64, from: u64, to: u64) {
        let index = self.counted.partition_point(|gap| *gap < (epoch, from, to));
        match index.checked_sub(1).and_then(|before| self.counted.get_mut(before)) {
            Some((of, _, end)) if *of == epoch && *end == from => *end = to,
            _ => self.counted.insert(index, (epoch, from, to)),
        }
        if self.counted.len() > COUNTED_MAX {
            self.counted.pop_front();
        }
    }

    fn queue(&mut self, from: u64, to: u64) {
        let is_full = self.unreported.len() == UNREPORTED_MAX;
        match self.unreported.last_mut() {
            Some((_, end)) if *end == from => *end = to,
            _ if is_full => self.unreported_objects = self.unreported_objects.saturating_add(to - from),
            _ => self.unreported.push((from, to)),
        }
    }

    /// Whether [`Losses::take_unreported`] has anything.
    #[must_use]
    pub const fn has_unreported(&self) -> bool {
        !self.unreported.is_empty()
    }

    /// The first gaps since the last call, and the number of objects in all further ones.
    pub fn take_unreported(&mut self) -> (Vec<(u64, u64)>, u64) {
        (std::mem::take(&mut self.unreported), std::mem::take(&mut self.unreported_objects))
    }
}
