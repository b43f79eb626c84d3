//! Token-bucket rate limits: for the ops (signed gossip updates) of one author, and for table comparisons.

use std::time::Instant;

use crate::{PeerId, mix::mix_peer};

/// Size of the hash table of authors, with entries of 32 bytes. Two authors that collide reset each other's bucket. That is
/// acceptable: a limit per id cannot slow a flood from many ids anyway.
const PLACES: usize = 1024;

/// A token bucket for each author; an op takes a token.
#[derive(Debug)]
pub(super) struct Rates {
    salt: u64,
    /// The buckets, indexed by a hash of the author. Allocated at first use.
    places: Vec<Option<Bucket>>,
}

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// The upper half of the author's hash, to detect collisions.
    author: u32,
    tokens: Tokens,
}

/// A token bucket: the tokens left, and the time of the last refill.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tokens {
    left: u32,
    filled: Instant,
}

impl Rates {
    /// Creates the limiter with all buckets full. `salt` must be secret.
    pub(super) const fn new(salt: u64) -> Self {
        Self { salt, places: Vec::new() }
    }

    /// Whether the hash table slot of `author` is occupied. Used to prefetch that slot.
    pub(super) fn is_taken(&self, author: &PeerId) -> bool {
        self.places.get(self.place_of(author).0).is_some_and(Option::is_some)
    }

    /// Whether `author` has a token left; `rate` is (tokens per second, burst). Takes no token, since the op may be forged.
    pub(super) fn allow(&self, now: Instant, author: &PeerId, rate: (u32, u32)) -> bool {
        let (place, author) = self.place_of(author);
        let bucket = self.places.get(place).and_then(Option::as_ref).filter(|bucket| bucket.author == author);
        bucket.is_none_or(|bucket| bucket.tokens.filled(now, rate).left > 0)
    }

    /// Takes a token from the bucket of `author`. Returns whether one was available.
    pub(super) fn take(&mut self, now: Instant, author: &PeerId, rate: (u32, u32)) -> bool {
        let (place, author) = self.place_of(author);
        self.places.resize(PLACES, None);
        let known = self.places[place].filter(|bucket| bucket.author == author);
        let mut tokens = known.map_or(Tokens::new(now, rate), |bucket| bucket.tokens);
        let taken = tokens.take(now, rate);
        self.places[place] = Some(Bucket { author, tokens });
        taken
    }

    /// The index of an author's bucket, and a tag that detects collisions.
    fn place_of(&self, author: &PeerId) -> (usize, u32) {
        let hash = mix_peer(self.salt, author);
        (hash as usize % PLACES, (hash >> 32) as u32)
    }
}

impl Tokens {
    /// A full bucket. `rate` is (tokens per second, burst).
    pub(super) const fn new(now: Instant, rate: (u32, u32)) -> Self {
        Self { left: rate.1, filled: now }
    }

    /// Takes a token. Returns whether one was available.
    pub(super) fn take(&mut self, now: Instant, rate: (u32, u32)) -> bool {
        let filled = self.filled(now, rate);
        *self = Self { left: filled.left.saturating_sub(1), ..filled };
        filled.left > 0
    }

    /// The bucket with the tokens that have accrued since the last refill.
    fn filled(self, now: Instant, (rate, burst): (u32, u32)) -> Self {
        let since = now.saturating_duration_since(self.filled);
        match u32::try_from(since.as_millis() * u128::from(rate) / 1000).unwrap_or(burst) {
            0 => self,
            grown => Self { left: self.left.saturating_add(grown).min(burst), filled: now },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn author(index: u64) -> PeerId {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&index.to_be_bytes());
        PeerId::from_key_bytes(key)
    }

    #[test]
    fn any_number_of_authors_takes_bounded_memory() {
        let now = Instant::now();
        let mut rates = Rates::new(7);
        for index in 0..2 * PLACES as u64 {
            assert!(rates.take(now, &author(index), (1, 1)));
            assert!(!rates.take(now, &author(index), (1, 1)));
        }
        assert_eq!(rates.places.capacity(), PLACES);
        assert!(size_of::<Option<Bucket>>() <= 32);
    }
}
