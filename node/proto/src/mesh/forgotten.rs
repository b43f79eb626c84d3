//! The members that are permanently removed (`banyan forget`): a table that all nodes replicate, with one last-writer-wins
//! register for each peer.
//!
//! A node writes *forgotten* at its user's request, and *returned* when it hears from a forgotten peer. So a wrong or outdated
//! entry cannot keep a running node out. Entries are not signed, because any member may write any of them.
//!
//! The driver floods changes over the links, and sends the whole table over a new link whose ends have different digests.

use std::collections::BTreeMap;

use banyan_gossip::{Label, PeerId, table::Status};
use serde::{Deserialize, Serialize};

use super::Mesh;

/// Maximum number of entries; the oldest are evicted. The whole table takes at most 160 KiB, and fits into one control message.
pub const VERDICTS_MAX: usize = 1024;

/// The entry of one peer: whether it is forgotten, or has returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The peer.
    #[serde(rename = "p")]
    pub peer: PeerId,
    /// A hybrid logical clock: the writer's Unix time in milliseconds, or more than any version that it knew.
    #[serde(rename = "v")]
    pub version: u64,
    /// Whether the peer was heard again after it had been forgotten.
    #[serde(rename = "r")]
    pub has_returned: bool,
    /// Whether the peer was forgotten by a timeout rather than by a user. A node with better information may overrule that.
    #[serde(rename = "t", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_timed_out: bool,
    /// The peer's last label.
    #[serde(rename = "l")]
    pub label: Option<Label>,
}

impl Verdict {
    /// The verdict that `peer` is not forgotten.
    #[must_use]
    pub const fn returned(peer: PeerId, version: u64) -> Self {
        Self { peer, version, has_returned: true, is_timed_out: false, label: None }
    }

    /// The merge order: of two entries for a peer, the greater wins.
    const fn rank(&self) -> (u64, bool, bool, Option<&Label>) {
        (self.version, self.has_returned, !self.is_timed_out, self.label.as_ref())
    }
}

/// The table. Merging is commutative, associative and idempotent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forgotten {
    verdicts: BTreeMap<PeerId, Verdict>,
    digest: u64,
}

impl Forgotten {
    /// Whether `peer` was forgotten, and has not been heard since.
    #[must_use]
    pub fn contains(&self, peer: &PeerId) -> bool {
        self.verdicts.get(peer).is_some_and(|verdict| !verdict.has_returned)
    }

    /// All entries, also those of peers that have returned.
    pub fn verdicts(&self) -> impl Iterator<Item = &Verdict> {
        self.verdicts.values()
    }

    /// The entries of the peers that are forgotten.
    pub fn iter(&self) -> impl Iterator<Item = &Verdict> {
        self.verdicts().filter(|verdict| !verdict.has_returned)
    }

    /// A hash of the table.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// A version that outranks all entries.
    #[must_use]
    pub fn next_version(&self, now_ms: u64) -> u64 {
        self.verdicts().map(|verdict| verdict.version.saturating_add(1)).fold(now_ms, u64::max)
    }

    /// Merges the first [`VERDICTS_MAX`] of `verdicts`, and returns those that have changed the table.
    fn merge(&mut self, mut verdicts: Vec<Verdict>) -> Vec<Verdict> {
        verdicts.truncate(VERDICTS_MAX);
        verdicts.retain(|new| {
            let is_news = self.verdicts.get(&new.peer).is_none_or(|old| old.rank() < new.rank());
            if is_news {
                self.verdicts.insert(new.peer, new.clone());
            }
            is_news
        });
        if verdicts.is_empty() {
            return verdicts;
        }
        while self.verdicts.len() > VERDICTS_MAX
            && let Some((_, oldest)) = self.verdicts().map(|verdict| (verdict.version, verdict.peer)).min()
        {
            self.verdicts.remove(&oldest);
        }
        verdicts.retain(|new| self.verdicts.get(&new.peer) == Some(new));
        self.digest = self.hash();
        verdicts
    }

    fn hash(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for verdict in self.verdicts() {
            hasher.update(verdict.peer.key_bytes());
            hasher.update(&verdict.version.to_be_bytes());
            hasher.update(&[u8::from(verdict.has_returned)]);
        }
        u64::from_be_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

impl Mesh {
    /// The table of forgotten members.
    #[must_use]
    pub const fn forgotten(&self) -> &Forgotten {
        &self.forgotten
    }

    /// Merges `verdicts`, and returns those that have changed the table.
    pub fn merge_forgotten(&mut self, verdicts: Vec<Verdict>) -> Vec<Verdict> {
        let news = self.forgotten.merge(verdicts);
        for verdict in news.iter().filter(|verdict| !verdict.has_returned) {
            self.connector.on_peer_forgotten(&verdict.peer);
        }
        news
    }

    /// The status to show to users for a `peer` that has `status` in the peer table: a dead peer that is forgotten counts as
    /// left.
    #[must_use]
    pub fn membership(&self, peer: &PeerId, status: Status) -> Status {
        if status == Status::Dead && self.forgotten.contains(peer) { Status::Left } else { status }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::{Control, message::CONTROL_BYTES_MAX};

    fn verdict(number: usize, version: u64, has_returned: bool) -> Verdict {
        let mut key = [0xff; 32];
        key[..8].copy_from_slice(&(number as u64).to_be_bytes());
        Verdict { has_returned, ..Verdict::returned(PeerId::from_key_bytes(key), version) }
    }

    #[test]
    fn tables_agree_in_any_order_of_merging_and_keep_the_newest() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut verdicts: Vec<Verdict> =
            (0..3 * VERDICTS_MAX).map(|_| verdict(rng.usize(..2 * VERDICTS_MAX), rng.u64(..500), rng.bool())).collect();
        let [first, second] = [(); 2].map(|()| {
            rng.shuffle(&mut verdicts);
            let mut table = Forgotten::default();
            for some in verdicts.chunks(100) {
                table.merge(some.to_vec());
            }
            table
        });
        assert_eq!(first, second);
        assert_eq!(first.verdicts().count(), VERDICTS_MAX);
        assert_eq!(first.clone().merge(verdicts), [], "what was pushed out is not flooded again");
    }

    #[test]
    fn a_peer_returns_and_is_forgotten_again_whatever_the_clocks_say() {
        let mut table = Forgotten::default();
        let (peer, mut digests) = (verdict(1, 0, false).peer, vec![table.digest()]);
        for (now_ms, has_returned) in [(9_000, false), (5, true), (0, false)] {
            table.merge(vec![verdict(1, table.next_version(now_ms), has_returned)]);
            assert_eq!(table.contains(&peer), !has_returned);
            assert!(!digests.contains(&table.digest()));
            digests.push(table.digest());
        }
    }

    #[test]
    fn the_largest_table_fits_into_one_message() {
        let label = (1..).map_while(|length| Label::new(&"x".repeat(length)).ok()).last();
        let all = (0..VERDICTS_MAX).map(|number| Verdict {
            label: label.clone(),
            is_timed_out: true,
            ..verdict(number, u64::MAX, false)
        });
        let all: Vec<Verdict> = all.collect();
        let bytes = Control::Forgotten(all.clone()).encode();
        assert!(bytes.len() <= CONTROL_BYTES_MAX / 2);
        std::assert_matches!(Control::decode(&bytes), Ok(Control::Forgotten(read)) if read == all);
    }
}
