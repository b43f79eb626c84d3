//! A cache of the rows (peer-table entries) and deaths that a node with a full table has recently forwarded, for anti-entropy.
//!
//! Two full tables share few rows, so a comparison of the tables seldom repairs a row that a push has missed. But every node
//! forwards every op (signed gossip update). So a node answers a comparison also with the versions that it has forwarded in the
//! last minute, and keeps those ops for peers that lack them. In a quiet mesh this costs nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use crate::{
    PeerId,
    message::{DIGEST_ENTRIES_MAX, Digest, DigestEntry, Message},
    op::{Op, SignedOp},
};

/// How long an op is kept: two of the longest intervals between a node's comparisons.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The newest recently forwarded op about each peer.
#[derive(Debug, Default)]
pub(super) struct RecentlyForwarded {
    ops: BTreeMap<PeerId, (Instant, SignedOp)>,
    /// The arrival time of each op, the oldest first. Includes ops that a later one has replaced.
    order: VecDeque<(Instant, PeerId)>,
}

impl RecentlyForwarded {
    /// Keeps `signed` if it is a row or a death. Beyond `most` ops, the oldest is evicted.
    pub(super) fn note(&mut self, now: Instant, signed: &SignedOp, most: usize) {
        let Some(DigestEntry(peer, ..)) = entry_of(signed) else { return };
        self.ops.insert(peer, (now, signed.clone()));
        self.order.push_back((now, peer));
        self.expire(now, most);
    }

    pub(super) fn expire(&mut self, now: Instant, most: usize) {
        while let Some(&(at, peer)) = self.order.front()
            && (self.order.len() > most || now >= at + KEPT_FOR)
        {
            self.order.pop_front();
            if self.ops.get(&peer).is_some_and(|(newest, _)| *newest == at) {
                self.ops.remove(&peer);
            }
        }
    }

    /// The versions of all kept ops. A peer that holds an older version answers with a digest of its own.
    pub(super) fn digests(&self) -> Vec<Message> {
        let entries: Vec<DigestEntry> = self.ops.values().filter_map(|(_, signed)| entry_of(signed)).collect();
        let parts = entries.chunks(DIGEST_ENTRIES_MAX);
        parts
            .map(|part| Message::Digest(Digest { buckets: None, entries: part.to_vec(), reply: true, full: true }))
            .collect()
    }

    /// The kept op that is newer than what a peer's digest says in `theirs`.
    pub(super) fn newer_than(&self, theirs: &DigestEntry) -> Option<&SignedOp> {
        let DigestEntry(peer, their_row, their_death) = theirs;
        let (_, signed) = self.ops.get(peer)?;
        let DigestEntry(_, row, death) = entry_of(signed)?;
        let is_newer = row > *their_row || death > *their_death && death >= Some(their_row.0);
        if is_newer { Some(signed) } else { None }
    }
}

fn entry_of(signed: &SignedOp) -> Option<DigestEntry> {
    match signed.op()? {
        Op::Row(row) => Some(DigestEntry(row.peer, (row.incarnation, row.version), None)),
        Op::Death(claim) => Some(DigestEntry(claim.suspect, (0, 0), Some(claim.suspect_incarnation))),
        Op::Suspicion(_) | Op::UserEvent(_) => None,
    }
}
