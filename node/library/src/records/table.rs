//! The table of transfer records: a last-writer-wins map (a CRDT), so that merging in any order gives the same result.
//!
//! The keys of transfers include the signer. A node that nobody trusts can therefore add records, but replace none. To
//! compare two tables, their records are divided by hash into *buckets*, and only the buckets that differ are sent.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_gossip::{PeerId, sort};
use serde::{Deserialize, Serialize};

use super::{Body, KnownReceiver, Location, LocationId, Record, SignedRecord, StandingTransfer, short_hash};
use crate::cbor;

/// The number of buckets.
const BUCKETS: usize = 256;
/// Size limit of all standing transfers and withdrawals together: about 15,000 of them.
const STANDING_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Size limit of all missed transfers, and the same of all receivers.
const OTHER_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Size limit of an encoded table.
pub const TABLE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A receiver is forgotten if it has received nothing for this long, in seconds.
pub const REMEMBERED_S: u64 = 14 * 24 * 3600;
/// The low bits of a version, which tell apart the records of one millisecond.
const TIE_BITS: u32 = 16;
/// A version that is further ahead does not advance this node's versions. Otherwise one record could use them all up.
const AHEAD_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;

/// A set of buckets, one bit each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buckets(#[serde(with = "serde_bytes")] [u8; BUCKETS / 8]);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// The last field is the hash of the audience. A withdrawal has none, and so sorts first.
    Standing(LocationId, PeerId, Option<u64>),
    /// The last field is the hash of the nodes that have missed the transfer.
    Missed(LocationId, PeerId, u64),
    Receiver(PeerId),
}

/// The records that a node has.
#[derive(Debug, Clone, Default)]
pub struct Table {
    records: BTreeMap<Key, Arc<SignedRecord>>,
    digest: u64,
}

impl Key {
    fn of(record: &Record) -> Self {
        match &record.body {
            Body::Standing(it) => {
                Self::Standing(it.location.id(), record.signer, Some(short_hash(&cbor::encode(&it.to))))
            }
            Body::Withdrawn(it) => Self::Standing(it.location.id(), record.signer, None),
            Body::Missed(it) => Self::Missed(it.location, record.signer, short_hash(&cbor::encode(&it.missed_by))),
            Body::Receiver(it) => Self::Receiver(it.peer),
        }
    }
}

impl Buckets {
    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    const fn contains(&self, bucket: usize) -> bool {
        self.0[bucket / 8] & (1 << (bucket % 8)) != 0
    }
}

impl Table {
    /// The same for all tables with the same records, and 0 for an empty one.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// All records.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<SignedRecord>> {
        self.records.values()
    }

    /// The digests of the buckets, each a u64 BE.
    #[must_use]
    pub fn bucket_digests(&self) -> Vec<u8> {
        let mut digests = [0; BUCKETS];
        for record in self.iter() {
            digests[bucket_of(record)] ^= record.hash;
        }
        digests.into_iter().flat_map(u64::to_be_bytes).collect()
    }

    /// The buckets in which a table with the [digests](Self::bucket_digests) `theirs` may have records that this one lacks.
    #[must_use]
    pub fn differing(&self, theirs: &[u8]) -> Buckets {
        let (ours, mut buckets) = (self.bucket_digests(), Buckets::default());
        for (bucket, (ours, theirs)) in ours.chunks(8).zip(theirs.chunks(8)).enumerate() {
            if ours != theirs && theirs != [0; 8] {
                buckets.0[bucket / 8] |= 1 << (bucket % 8);
            }
        }
        buckets
    }

    /// The records in `buckets`.
    pub fn in_buckets(&self, buckets: Buckets) -> impl Iterator<Item = &Arc<SignedRecord>> {
        self.iter().filter(move |record| buckets.contains(bucket_of(record)))
    }

    /// Takes in `records`, and then drops what exceeds the limits.
    pub fn merge(&mut self, records: impl IntoIterator<Item = SignedRecord>) {
        for record in records {
            let key = Key::of(&record);
            if self.records.get(&key).is_none_or(|held| held.rank() < record.rank()) {
                self.records.insert(key, Arc::new(record));
            }
        }
        self.drop_withdrawn();
        self.trim();
        self.digest = self.iter().fold(0, |digest, record| digest ^ record.hash);
    }

    /// A version above those of all records here: a hybrid logical clock (Kulkarni and others, "Logical physical clocks",
    /// 2014). So a record wins over those that its signer knew, whatever the clocks say. `random` separates the records that
    /// nodes make without knowing of each other.
    #[must_use]
    pub fn next_version(&self, now_ms: u64, random: u16) -> u64 {
        let of_time = |ms: u64| ms.saturating_mul(1 << TIE_BITS);
        let limit = of_time(now_ms.saturating_add(AHEAD_MS_MAX));
        let highest = self.iter().map(|record| record.version).filter(|version| *version < limit).max();
        highest.map_or(0, |version| version + 1).max(of_time(now_ms)).saturating_add(random.into())
    }

    /// Whether a standing transfer of `bytes` would be kept.
    #[must_use]
    pub fn has_room_for(&self, bytes: usize) -> bool {
        let current = self.current().into_iter().filter(|record| record.standing().is_some());
        current.map(|record| record.bytes.len()).sum::<usize>() + bytes <= STANDING_BYTES_MAX
    }

    /// The standing transfers and withdrawals that are in effect for a node that accepts every sender.
    #[must_use]
    pub fn current(&self) -> Vec<Arc<SignedRecord>> {
        self.by_location().flat_map(|(_, records)| in_effect(&records)).cloned().collect()
    }

    /// The standing transfer to `location` for the choices `to`, if one is in effect.
    #[must_use]
    pub fn standing_for(&self, location: &Location, to: &[String]) -> Option<Arc<SignedRecord>> {
        let is_same = |it: &StandingTransfer| it.location.id() == location.id() && it.to == to;
        self.current().into_iter().find(|record| record.standing().is_some_and(is_same))
    }

    /// The highest version of a standing transfer called `name`, in whichever folder; 0 if there is none.
    #[must_use]
    pub fn latest_version_of(&self, name: &str) -> u64 {
        let named = self.iter().filter(|record| record.standing().is_some_and(|it| it.location.name == name));
        named.map(|record| record.version).max().unwrap_or(0)
    }

    /// The nodes that have recently received a transfer. A node replaces an earlier one with its label, since the machine
    /// was reinstalled, unless both were online at once (twins).
    #[must_use]
    pub fn receivers(&self, now_s: u64) -> Vec<&KnownReceiver> {
        let mut records: Vec<&Arc<SignedRecord>> = self.iter().collect();
        sort::by_key(&mut records, |record| Reverse(record.rank()));
        let (mut labels, mut receivers) = (BTreeSet::new(), Vec::new());
        for record in records {
            if let Body::Receiver(receiver) = &record.body
                && now_s.saturating_sub(receiver.noted_s) < REMEMBERED_S
                && (receiver.names.label.as_ref().is_none_or(|label| labels.insert(label)) || receiver.names.has_twin)
            {
                receivers.push(receiver);
            }
        }
        receivers
    }

    /// The records about transfers for each location, the latest first.
    pub(super) fn by_location(&self) -> impl Iterator<Item = (LocationId, Vec<&Arc<SignedRecord>>)> {
        let mut locations: BTreeMap<LocationId, Vec<&Arc<SignedRecord>>> = BTreeMap::new();
        for (key, record) in &self.records {
            if let Key::Standing(location, ..) | Key::Missed(location, ..) = key {
                locations.entry(*location).or_default().push(record);
            }
        }
        locations.values_mut().for_each(|records| sort::by_key(records, |record| Reverse(record.rank())));
        locations.into_iter()
    }

    /// Drops the standing transfers that their own signers have withdrawn. Those of other signers stay, for the nodes that
    /// do not accept the one who has withdrawn them.
    fn drop_withdrawn(&mut self) {
        let mut withdrawal = None;
        self.records.retain(|key, record| match *key {
            Key::Standing(location, signer, None) => {
                withdrawal = Some(((location, signer), record.rank()));
                true
            }
            Key::Standing(location, signer, Some(_)) => {
                withdrawal.is_none_or(|(of, rank)| of != (location, signer) || rank < record.rank())
            }
            Key::Missed(..) | Key::Receiver(_) => true,
        });
    }

    /// Enforces the size limits. The oldest records go, but a standing transfer in effect never makes way for a newer one.
    fn trim(&mut self) {
        let current: BTreeSet<u64> = self.current().iter().map(|record| record.hash).collect();
        let mut by_worth: Vec<(Key, Arc<SignedRecord>)> =
            self.records.iter().map(|(key, it)| (*key, it.clone())).collect();
        sort::by_key(&mut by_worth, |(_, record)| match (current.contains(&record.hash), record.standing()) {
            (true, Some(_)) => (0, record.version, record.hash),
            (true, None) => (1, !record.version, record.hash),
            (false, _) => (2, !record.version, record.hash),
        });
        let mut used = [0; 3];
        for (key, record) in by_worth {
            let (kind, limit) = match key {
                Key::Standing(..) => (0, STANDING_BYTES_MAX),
                Key::Missed(..) => (1, OTHER_BYTES_MAX),
                Key::Receiver(_) => (2, OTHER_BYTES_MAX),
            };
            used[kind] += record.bytes.len();
            if used[kind] > limit {
                self.records.remove(&key);
            }
        }
    }
}

/// Those of the `records` for one location, the latest first, that are in effect: the latest withdrawal, and after it the
/// latest standing transfer for each audience.
pub(super) fn in_effect<'a>(records: &[&'a Arc<SignedRecord>]) -> Vec<&'a Arc<SignedRecord>> {
    let (mut audiences, mut found) = (BTreeSet::new(), Vec::new());
    for record in records {
        match &record.body {
            Body::Standing(standing) if audiences.insert(&standing.to) => found.push(*record),
            Body::Withdrawn(_) => {
                found.push(*record);
                break;
            }
            _ => {}
        }
    }
    found
}

const fn bucket_of(record: &SignedRecord) -> usize {
    (record.hash % BUCKETS as u64) as usize
}
