//! Anti-entropy: two nodes compare their tables and exchange the missing entries.
//!
//! One checksum shows whether the tables differ; usually they do not. If they do, a small table is sent as a digest of all
//! entries. A large one is first sent as one checksum per bucket, so nearly equal tables exchange little more than the
//! checksums. Tombstones are included for the first half of their lifetime.
//!
//! Full tables hold different samples of the mesh and never agree. A node with a full table therefore sends a digest of a
//! *slice* (a random range of buckets), and gets updates only for the peers that both tables hold, or that the other
//! node has forwarded lately.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    PeerId,
    message::{DIGEST_ENTRIES_MAX, Digest, DigestEntry, Message, OPS_BYTES_MAX, OPS_MAX},
    op::SignedOp,
    table::{Entry, PeerTable, bucket},
};

/// The view of the table for anti-entropy. Call [`PeerTable::stop_sharing`] first, to exclude old tombstones.
#[derive(Debug)]
pub(crate) struct Shared<'a> {
    table: &'a PeerTable,
    /// Maximum table size for a digest of all entries.
    full_max: usize,
    /// If the table is full: the first of the range of buckets (the *slice*) that its digests cover.
    slice: Option<u8>,
}

/// Minimum size of the part of a full table that one digest covers: (buckets out of 256, rows). The larger one applies.
const SLICE: (usize, usize) = (32, 64);

impl<'a> Shared<'a> {
    pub(crate) const fn new(table: &'a PeerTable, full_max: usize) -> Self {
        Self { table, full_max, slice: None }
    }

    /// Limits the digests of a full table to a range of buckets that begins at bucket `slice`.
    pub(crate) const fn sliced(self, slice: Option<u8>) -> Self {
        Self { slice, ..self }
    }

    /// The first message to a peer whose table is probably the same.
    pub(crate) fn root(&self) -> Message {
        self.slice_digest().unwrap_or_else(|| Message::Root(self.table.root()))
    }

    /// The first message to a peer whose table probably differs.
    pub(crate) fn opening(&self) -> Message {
        if self.table.len() <= self.full_max { self.full_digest() } else { self.root() }
    }

    /// The response to the peer's root checksum; `None` if the tables agree.
    pub(crate) fn answer_root(&self, theirs: u64) -> Option<Message> {
        if theirs == self.table.root() {
            return None;
        }
        if self.table.len() <= self.full_max {
            return Some(self.full_digest());
        }
        Some(self.slice_digest().unwrap_or_else(|| Message::Buckets(self.table.bucket_sums().to_vec())))
    }

    fn full_digest(&self) -> Message {
        Message::Digest(self.digest(None, self.table.shared().map(digest_entry).collect(), true))
    }

    fn slice_digest(&self) -> Option<Message> {
        let first = self.slice?;
        let rows = 256 * SLICE.1 / self.table.len().max(1);
        let last = u8::try_from(rows.max(SLICE.0) - 1).unwrap_or(u8::MAX);
        let within = self.table.shared().filter(|(peer, _)| bucket(peer).wrapping_sub(first) <= last);
        let entries = within.map(digest_entry).take(DIGEST_ENTRIES_MAX).collect();
        let buckets = (0..=last).map(|index| first.wrapping_add(index)).collect();
        Some(Message::Digest(self.digest(Some(buckets), entries, true)))
    }

    const fn digest(&self, buckets: Option<Vec<u8>>, entries: Vec<DigestEntry>, reply: bool) -> Digest {
        Digest { buckets, entries, reply, full: self.slice.is_some() }
    }

    /// The response to the peer's bucket checksums: digests of the buckets that differ.
    pub(crate) fn answer_buckets(&self, theirs: &[u64]) -> Vec<Message> {
        let sums = (0..=u8::MAX).zip(self.table.bucket_sums().iter().zip(theirs));
        let differ = sums.filter(|(_, (ours, theirs))| ours != theirs);
        let mut in_bucket: BTreeMap<u8, Vec<DigestEntry>> = differ.map(|(bucket, _)| (bucket, Vec::new())).collect();
        if in_bucket.is_empty() {
            return Vec::new();
        }
        for (peer, entry) in self.table.shared() {
            if let Some(entries) = in_bucket.get_mut(&bucket(peer)) {
                entries.push(digest_entry((peer, entry)));
            }
        }
        let mut digests = vec![self.digest(Some(Vec::new()), Vec::new(), true)];
        for (bucket, mut entries) in in_bucket {
            entries.truncate(DIGEST_ENTRIES_MAX);
            let full = digests.last().is_some_and(|last| last.entries.len() + entries.len() > DIGEST_ENTRIES_MAX);
            if full {
                digests.push(self.digest(Some(Vec::new()), Vec::new(), true));
            }
            let last = digests.last_mut().expect("there is one");
            last.buckets.get_or_insert_default().push(bucket);
            last.entries.extend(entries);
        }
        digests.retain(|digest| digest.buckets.as_ref().is_some_and(|buckets| !buckets.is_empty()));
        digests.into_iter().map(Message::Digest).collect()
    }

    /// The response to the peer's digest: the ops (signed gossip updates) that the peer lacks. If this node lacks ops too, its
    /// own digest follows.
    pub(crate) fn answer_digest(&self, theirs: &Digest) -> Vec<Message> {
        let covered: Option<BTreeSet<u8>> = theirs.buckets.as_ref().map(|buckets| buckets.iter().copied().collect());
        let known: BTreeMap<&PeerId, &DigestEntry> = theirs.entries.iter().map(|entry| (&entry.0, entry)).collect();
        let mut lacking_there = Vec::new();
        // If the digest names a peer, send even a tombstone that is no longer shared: it corrects an outdated row.
        let shared = self
            .table
            .shared()
            .filter(|(peer, _)| !theirs.full && covers(covered.as_ref(), peer) && !known.contains_key(peer));
        let named = known.keys().filter_map(|peer| Some((*peer, self.table.entry(peer)?)));
        for (peer, entry) in shared.chain(named) {
            let mut ops = Vec::new();
            let (row, death) = known.get(peer).map_or(((0, 0), None), |theirs| (theirs.1, theirs.2));
            if entry.row_version() > row
                && let Some(signed) = entry.signed_row()
            {
                ops.push(signed.clone());
            }
            if let Some((claim, signed)) = entry.death()
                && Some(claim.suspect_incarnation) > death
                && claim.suspect_incarnation >= row.0
            {
                ops.push(signed.clone());
            }
            lacking_there.push(ops);
        }
        let mut messages = grouped_ops_messages(lacking_there);
        if theirs.reply && theirs.entries.iter().any(|entry| self.lacks(entry)) {
            // A peer with a full table wants only the entries that its digest names.
            // It covers its other entries in later digests.
            let mine = self
                .table
                .shared()
                .filter(|(peer, _)| covers(covered.as_ref(), peer) && (!theirs.full || known.contains_key(peer)));
            let entries = mine.map(digest_entry).take(DIGEST_ENTRIES_MAX).collect();
            messages.push(Message::Digest(self.digest(theirs.buckets.clone(), entries, false)));
        }
        messages
    }

    /// Whether the peer's `entry` shows an op that this node lacks and wants.
    fn lacks(&self, entry: &DigestEntry) -> bool {
        let DigestEntry(peer, row, death) = entry;
        let Some(ours) = self.table.entry(peer) else { return self.slice.is_none() };
        let is_refuted = *death < Some(ours.row_version().0);
        *row > ours.row_version() || (*death > ours.death_incarnation() && !is_refuted)
    }
}

/// Whether a digest of `buckets` covers `peer`. A digest without buckets covers all peers.
fn covers(buckets: Option<&BTreeSet<u8>>, peer: &PeerId) -> bool {
    buckets.is_none_or(|buckets| buckets.contains(&bucket(peer)))
}

fn digest_entry((peer, entry): (&PeerId, &Entry)) -> DigestEntry {
    DigestEntry(*peer, entry.row_version(), entry.death_incarnation())
}

/// Splits `ops` into messages that stay within the size limits.
pub(crate) fn ops_messages(ops: Vec<SignedOp>) -> Vec<Message> {
    grouped_ops_messages(ops.into_iter().map(|op| [op]))
}

/// As [`ops_messages`], but each group stays in one message.
fn grouped_ops_messages<G: AsRef<[SignedOp]> + IntoIterator<Item = SignedOp>>(
    groups: impl IntoIterator<Item = G>,
) -> Vec<Message> {
    let mut messages = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for group in groups {
        let ops = group.as_ref();
        let size: usize = ops.iter().map(SignedOp::wire_bytes).sum();
        if !batch.is_empty() && (bytes + size > OPS_BYTES_MAX || batch.len() + ops.len() > OPS_MAX) {
            messages.push(Message::Ops(std::mem::take(&mut batch)));
            bytes = 0;
        }
        bytes += size;
        batch.extend(group);
    }
    if !batch.is_empty() {
        messages.push(Message::Ops(batch));
    }
    messages
}

#[cfg(test)]
mod tests;
