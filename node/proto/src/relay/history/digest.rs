//! A running hash of the objects that a durable subscriber has received, by which the origin detects a *fork*: different
//! objects under the same ids.
//!
//! A publisher that is restored from a snapshot gives used ids to new objects, and the nodes' ring buffers drop those as
//! duplicates. A hash of only the last object would match again once the subscriber is past the reused ids, so the digest
//! covers everything since its start.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::Position;
use crate::relay::{Track, track::Assembler};

/// How much of a ring is taken at a time for hashing, in bytes.
const STEP_BYTES: usize = 256 * 1024;

/// The hash of the objects `first..next` of one publication, whose number is `epoch`. Its text is `EPOCH:FIRST:NEXT:HASH`.
///
/// The hash detects accidents and is not cryptographic: every relay could send false objects anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Digest {
    #[serde(rename = "e")]
    pub(super) epoch: u64,
    #[serde(rename = "f")]
    pub(super) first: u64,
    #[serde(rename = "n")]
    pub(super) next: u64,
    #[serde(rename = "h")]
    hash: u64,
}

impl Digest {
    /// The digest of a durable subscriber that begins at `position`, and knows nothing of the objects before it.
    #[must_use]
    pub fn at(position: Position) -> Self {
        position.id().map(|id| Self::empty(position.epoch, id)).unwrap_or_default()
    }

    const fn empty(epoch: u64, first: u64) -> Self {
        Self { epoch, first, next: first, hash: 0 }
    }

    /// The position after the last object that is covered.
    #[must_use]
    pub const fn end(&self) -> Position {
        Position::new(self.epoch, self.next)
    }

    /// Adds a received object. The digest starts again after a gap, and in the next publication.
    ///
    /// It stays as it is if the subscriber is moved back to a smaller id or into the middle of an earlier publication. That is
    /// what a fork does to a durable subscriber, and the origin must still get the evidence.
    pub fn add(&mut self, epoch: u64, id: u64, payload: &[u8]) {
        self.add_pieces(epoch, id, [payload]);
    }

    /// As [`Digest::add`], for a payload in pieces. Where it is cut makes no difference.
    pub fn add_pieces<'a>(&mut self, epoch: u64, id: u64, pieces: impl IntoIterator<Item = &'a [u8]>) {
        if (epoch, id) > (self.epoch, self.next) || epoch != self.epoch && id == 0 {
            *self = Self::empty(epoch, id);
        }
        if (epoch, id) != (self.epoch, self.next) {
            return;
        }
        let (mut unfinished, mut bytes) = ([0; 8], 0);
        for piece in pieces {
            let filled = bytes % 8;
            bytes += piece.len();
            let (head, piece) = piece.split_at(piece.len().min((8 - filled) % 8));
            unfinished[filled..filled + head.len()].copy_from_slice(head);
            if filled + head.len() == 8 {
                self.hash = mix(self.hash, u64::from_le_bytes(std::mem::take(&mut unfinished)));
            }
            let (words, rest) = piece.as_chunks::<8>();
            for word in words {
                self.hash = mix(self.hash, u64::from_le_bytes(*word));
            }
            unfinished[..rest.len()].copy_from_slice(rest);
        }
        self.hash = mix(self.hash, u64::from_le_bytes(unfinished));
        // The complement keeps empty objects from leaving a hash of zero unchanged.
        self.hash = mix(self.hash, !(bytes as u64));
        self.next = self.next.saturating_add(1);
    }

    /// Whether the objects in `ring` differ from those that this digest covers. Only the objects between this digest and the
    /// `verified` one are hashed, if both have the same start. Objects that the ring no longer holds contradict nothing.
    pub(super) fn contradicts(self, verified: Option<Self>, ring: &mut Track) -> bool {
        let base = match verified {
            Some(verified) if (verified.epoch, verified.first) == (self.epoch, self.first) => verified,
            _ => Self::empty(self.epoch, self.first),
        };
        // After a power cut, a subscriber's position may be earlier than the verified one.
        let (mut shorter, longer) = if base.next <= self.next { (base, self) } else { (self, base) };
        let mut assembler = Assembler::default();
        while shorter.next < longer.next {
            let chunks = ring.kept_from(shorter.next, STEP_BYTES);
            if chunks.first().is_none_or(|chunk| chunk.id != shorter.next) {
                return false;
            }
            for chunk in chunks {
                for (id, payload) in assembler.take_ropes(&chunk).take_while(|(id, _)| *id < longer.next) {
                    shorter.add_pieces(self.epoch, id, payload.pieces());
                }
            }
        }
        shorter.hash != longer.hash
    }
}

/// One step of the hash: a multiplication by 2⁶⁴ divided by the golden ratio, and a fold. It is a bijection of `hash`, so
/// equal objects after a difference never hide it.
const fn mix(hash: u64, word: u64) -> u64 {
    let product = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ (product >> 32)
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.epoch, self.first, self.next, self.hash)
    }
}

/// The error for a text that is not a valid [`Digest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a digest is EPOCH:FIRST:NEXT:HASH")]
pub struct DigestError;

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        let numbers: Vec<_> = text.splitn(4, ':').map(str::parse::<u64>).collect();
        match numbers[..] {
            [Ok(epoch), Ok(first), Ok(next), Ok(hash)] if first <= next => Ok(Self { epoch, first, next, hash }),
            _ => Err(DigestError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Digests are stored and compared between versions, so the hash must never change.
    #[test]
    fn the_hash_and_the_text_are_stable() {
        let mut digest = Digest::default();
        for (id, payload) in (5..).zip([&b"GET /index.html"[..], b"", b"12345678"]) {
            digest.add(7, id, payload);
        }
        assert_eq!(digest.to_string(), "7:5:8:3722083758139558621");
        assert_eq!(digest.to_string().parse(), Ok(digest));
        for text in ["", "7:5:8", "7:8:5:1", "7:5:8:1:1", "7:5:8:x"] {
            assert_eq!(text.parse::<Digest>(), Err(DigestError), "{text}");
        }
    }

    #[test]
    fn a_digest_starts_again_only_where_the_follower_moves_forward() {
        let mut digest = Digest::at(Position::new(7, 10));
        let mut add = |epoch, id| {
            digest.add(epoch, id, b"line");
            (digest.epoch, digest.first, digest.next)
        };
        assert_eq!([add(7, 10), add(7, 4), add(6, 11)], [(7, 10, 11); 3]);
        assert_eq!([add(7, 20), add(8, 3), add(6, 0)], [(7, 20, 21), (8, 3, 4), (6, 0, 1)]);
    }
}
