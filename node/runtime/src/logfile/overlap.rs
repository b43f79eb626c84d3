//! Deduplication after a fork, in which a publisher that was restored from a snapshot has reused the ids of lines. Finds the
//! lines that an output already has when the next publication repeats the old one's end.

use std::collections::HashSet;

use super::hash;

/// Finds the lines that an output has with the same text under the same id of the forked publication.
///
/// These are the lines before the fork, and those that the durable subscriber received past the reused ids before the fork was
/// detected. Between the two, a frequent line such as an empty one may be equal by chance. So after the first difference, only a
/// text that the output has once identifies a line.
#[derive(Debug)]
pub struct Overlap {
    /// The hashes of the output's last lines, the oldest first.
    lines: Vec<u64>,
    /// The hashes that occur more than once.
    frequent: HashSet<u64>,
    /// The id in the new publication that corresponds to the output's end.
    end: u64,
    has_diverged: bool,
}

impl Overlap {
    pub(super) fn new(lines: Vec<u64>, end: u64) -> Self {
        let mut sorted = lines.clone();
        sorted.sort_unstable();
        let frequent = sorted.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        Self { lines, frequent, end, has_diverged: false }
    }

    /// Whether the output can have any line of the new publication from `id` on.
    pub const fn reaches(&self, id: u64) -> bool {
        id < self.end
    }

    /// Whether the output has the line `id` of the new publication. Ids must ascend, and `line` has no newline.
    pub fn has(&mut self, id: u64, line: &[u8]) -> bool {
        let index = (self.lines.len() as u64).saturating_add(id).checked_sub(self.end);
        let known = index.and_then(|index| self.lines.get(usize::try_from(index).ok()?));
        let hash = hash(&[line, b"\n"].concat());
        if known != Some(&hash) {
            self.has_diverged = true;
            return false;
        }
        !self.has_diverged || !self.frequent.contains(&hash)
    }
}
