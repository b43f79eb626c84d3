//! The track *digest*: a Bloom filter (Bloom, 1970) of the tracks that do not fit into a row (gossiped peer-table entry).
//!
//! A row lists few tracks. For any other track the filter says only that the peer may be a member, so a node that looks for a
//! parent asks the peer itself. About one match in a hundred is false.

use serde::{Deserialize, Deserializer, Serialize};

use crate::{TrackName, mix::mix};

/// Longest digest, in bytes: enough for 500 published tracks. More tracks raise the false-positive rate.
pub const DIGEST_BYTES_MAX: usize = 1024;
/// Shortest digest that is not empty, in bytes.
const DIGEST_BYTES_MIN: usize = 32;
/// Filter bits per entry. With [`PROBES`] bits set per entry, the false-positive rate is at most one in forty.
const BITS_PER_ENTRY: usize = 8;
/// Number of bits set for each entry.
const PROBES: u64 = 4;

/// The number that stands for a track in a digest: the first 8 bytes of the BLAKE3 hash of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TrackKey(u64);

impl TrackKey {
    /// The Bloom filter key of a track name.
    #[must_use]
    pub fn of(track: &TrackName) -> Self {
        let hash = blake3::hash(track.as_str().as_bytes());
        Self(u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes")))
    }
}

/// The kind of entry in a digest: what it states about the peer and a track.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Participation {
    /// The peer is in the track's tree.
    InTree = 0,
    /// The peer publishes the track, or has published it and still serves it.
    Publishes = 1,
}

/// A Bloom filter of a peer's tracks. Its length is 0, or a power of two from 32 to 1,024 bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(transparent)]
pub struct TrackDigest(#[serde(with = "serde_bytes")] Vec<u8>);

impl TrackDigest {
    /// Builds a digest from pairs of a track's key and whether the peer publishes that track.
    pub fn new(tracks: impl Iterator<Item = (TrackKey, bool)> + Clone) -> Self {
        let entries = tracks.flat_map(|(key, published)| {
            let published = if published { Some((key, Participation::Publishes)) } else { None };
            std::iter::once((key, Participation::InTree)).chain(published)
        });
        let bits = entries.clone().count() * BITS_PER_ENTRY;
        if bits == 0 {
            return Self::default();
        }
        let mut bytes = vec![0; bits.div_ceil(8).next_power_of_two().clamp(DIGEST_BYTES_MIN, DIGEST_BYTES_MAX)];
        for bit in entries.flat_map(|(key, kind)| bits_of(key, kind)) {
            let bit = place(bit, &bytes);
            bytes[bit / 8] |= 1 << (bit % 8);
        }
        Self(bytes)
    }

    /// Whether the filter may contain an entry of this `kind` for the track `key`. There are no false negatives.
    #[must_use]
    pub fn may_contain(&self, key: TrackKey, kind: Participation) -> bool {
        !self.0.is_empty()
            && bits_of(key, kind).all(|bit| {
                let bit = place(bit, &self.0);
                self.0[bit / 8] & 1 << (bit % 8) != 0
            })
    }

    /// Whether the digest has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A hash of the digest, for detecting changes.
    #[must_use]
    pub fn mark(&self) -> u64 {
        let (words, _) = self.0.as_chunks::<8>();
        mix(self.0.len() as u64, words.iter().map(|word| u64::from_be_bytes(*word)))
    }

    /// Halves the filter, which raises its false-positive rate. Returns `false` if it already has the minimum size.
    pub(crate) fn fold(&mut self) -> bool {
        let half = self.0.len() / 2;
        if half < DIGEST_BYTES_MIN {
            return false;
        }
        let upper = self.0.split_off(half);
        for (lower, upper) in self.0.iter_mut().zip(upper) {
            *lower |= upper;
        }
        true
    }
}

impl<'de> Deserialize<'de> for TrackDigest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = serde_bytes::ByteBuf::deserialize(deserializer)?.into_vec();
        // Any other length is a format that this build does not know: treat the digest as empty.
        let known = (DIGEST_BYTES_MIN..=DIGEST_BYTES_MAX).contains(&bytes.len()) && bytes.len().is_power_of_two();
        Ok(Self(if known { bytes } else { Vec::new() }))
    }
}

fn bits_of(key: TrackKey, kind: Participation) -> impl Iterator<Item = u64> {
    let hash = mix(kind as u64, [key.0]);
    let start = hash >> 32;
    let step = hash & u64::from(u32::MAX) | 1;
    (0..PROBES).map(move |probe| start.wrapping_add(probe * step))
}

/// The index of `bit` in the filter `bytes`. It is taken modulo the length, so it stays valid when the filter is halved.
const fn place(bit: u64, bytes: &[u8]) -> usize {
    bit as usize & (bytes.len() * 8 - 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u32) -> TrackKey {
        TrackKey::of(&TrackName::new(&format!("cam/{number}")).expect("valid"))
    }

    #[test]
    fn few_questions_about_500_tracks_are_in_vain() {
        let digest = TrackDigest::new((0..500).map(|number| (key(number), true)));
        for kind in [Participation::InTree, Participation::Publishes] {
            assert!((0..500).all(|number| digest.may_contain(key(number), kind)));
            let wrong = (1_000..11_000).filter(|number| digest.may_contain(key(*number), kind)).count();
            assert!(wrong < 350, "{wrong} of 10,000");
        }
    }

    #[test]
    fn nothing_is_said_by_nothing_and_by_lengths_that_are_not_known() {
        assert!(TrackDigest::new(std::iter::empty()).is_empty());
        for length in [0, 1, 31, 33, 2048] {
            let mut bytes = Vec::new();
            ciborium::into_writer(&serde_bytes::ByteBuf::from(vec![255; length]), &mut bytes).expect("written");
            let digest: TrackDigest = ciborium::from_reader(&bytes[..]).expect("read");
            assert!(!digest.may_contain(key(1), Participation::InTree), "{length}");
        }
    }

    proptest! {
        #[test]
        fn what_was_said_stays_said_however_short_it_gets(tracks in proptest::collection::vec((any::<u32>(), any::<bool>()), 1..900)) {
            let entries = tracks.iter().map(|(number, published)| (key(*number), *published));
            let mut digest = TrackDigest::new(entries.clone());
            loop {
                for (key, published) in entries.clone() {
                    prop_assert!(digest.may_contain(key, Participation::InTree));
                    prop_assert!(!published || digest.may_contain(key, Participation::Publishes));
                }
                let mut bytes = Vec::new();
                ciborium::into_writer(&digest, &mut bytes).expect("written");
                prop_assert!(bytes.len() <= DIGEST_BYTES_MAX + 3);
                prop_assert_eq!(&digest, &ciborium::from_reader::<TrackDigest, _>(&bytes[..]).expect("read"));
                if !digest.fold() {
                    break;
                }
            }
        }
    }
}
