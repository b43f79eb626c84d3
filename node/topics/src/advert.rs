//! The *advert*: what a node gossips about its topics, in its row (its entry in the peer table).
//!
//! An advert does not list topics. It has a few Bloom filters with one hash function over their *first levels* (`a` in `a/b`),
//! which tell a subscriber whom to ask. Its *epoch* numbers the run of the node's process, and grows with each restart.

use banyan_gossip::TOPICS_BYTES_MAX;

use crate::{Filter, RECORDS, Topic, wire::Field};

/// A set of first topic levels (`a` in `a/b`), each hashed to one of 256 bits. Lookups may give false positives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Levels([u64; 4]);

impl Levels {
    pub(crate) const NONE: Self = Self([0; 4]);
    pub(crate) const ALL: Self = Self([u64::MAX; 4]);

    pub(crate) fn of(topic: &Topic) -> Self {
        Self::hashed(first_level(topic.as_str()))
    }

    /// The first levels of all topics that a filter matches.
    pub(crate) fn matching(filter: &Filter) -> Self {
        match first_level(filter.as_str()) {
            "+" | "#" => Self::ALL,
            level => Self::hashed(level),
        }
    }

    /// The first levels of all topics that any of `filters` matches.
    pub(crate) fn matching_any(filters: &[Filter]) -> Self {
        filters.iter().map(Self::matching).fold(Self::NONE, Self::with)
    }

    /// Takes the level of records out of [`Levels::ALL`]. No wildcard matches it, and an idle MQTT server writes nothing else.
    pub(crate) fn without_records(self) -> Self {
        if self == Self::ALL { self.without(Self::hashed(first_level(RECORDS))) } else { self }
    }

    /// Takes out the level of the questions that nodes ask each other about viewers.
    pub(crate) fn without_viewer_questions(self) -> Self {
        self.without(Self::hashed("banyan"))
    }

    /// FNV-1a with 32 bits, folded to 8.
    fn hashed(level: &str) -> Self {
        let hash = level.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        Self::bit(hash.to_le_bytes().into_iter().fold(0, |folded, byte| folded ^ byte))
    }

    fn bit(bit: u8) -> Self {
        let mut words = [0; 4];
        words[usize::from(bit / 64)] = 1 << (bit % 64);
        Self(words)
    }

    pub(crate) fn with(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & !other.0[word]))
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.0.iter().zip(other.0).any(|(own, other)| own & other != 0)
    }
}

fn first_level(name: &str) -> &str {
    name.bytes().position(|byte| byte == b'/').map_or(name, |slash| &name[..slash])
}

/// Encoding: a length byte, then the indexes of the set bits. With more than 31 set bits: the length 32, then a bitmap.
impl Field for Levels {
    fn put(&self, out: &mut Vec<u8>, _: crate::Micros) {
        let bits: Vec<u8> = (0..=u8::MAX).filter(|bit| self.overlaps(Self::bit(*bit))).collect();
        let bytes = if bits.len() < 32 { bits } else { self.0.iter().flat_map(|word| word.to_le_bytes()).collect() };
        out.push(bytes.len() as u8);
        out.extend(bytes);
    }

    fn take(input: &mut &[u8], _: crate::Micros) -> Option<Self> {
        let length = usize::from(*input.split_off_first()?);
        let bytes = input.split_off(..length)?;
        if length < 32 {
            return Some(bytes.iter().fold(Self::NONE, |levels, bit| levels.with(Self::bit(*bit))));
        }
        let (words, _) = bytes.as_chunks::<8>();
        Some(Self(std::array::from_fn(|word| u64::from_le_bytes(words[word]))))
    }
}

/// The topics field of a gossip row. A node that has never written, stored or answered anything has no advert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Advert {
    pub(crate) epoch: u64,
    /// First levels of the messages written in this epoch.
    pub(crate) writes: Levels,
    /// First levels of the retained values on the node's disk.
    pub(crate) keeps: Levels,
    /// First levels of the messages and retained values that the node serves on behalf of lost writers.
    pub(crate) holds: Levels,
    /// First levels of the questions that the node answers.
    pub(crate) answers: Levels,
    /// First levels of the absent writers, and of the node's own earlier epochs, that the node can name.
    pub(crate) misses: Levels,
    /// Whether the node stores all retained values of the mesh, and serves MQTT clients.
    pub(crate) is_broker: bool,
}

/// The bits of an advert's flags.
const IS_BROKER: u8 = 1;
const HAS_MISSES: u8 = 2;

impl Advert {
    /// The first levels of all messages and retained values that the node can serve.
    pub(crate) fn offers(&self) -> Levels {
        self.writes.with(self.keeps).with(self.holds)
    }

    /// Encodes the advert for a row. If `misses` does not fit, it is left out, and read as all levels.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.epoch.put(&mut out, 0);
        [self.writes, self.keeps, self.holds, self.answers].iter().for_each(|levels| levels.put(&mut out, 0));
        let flags = u8::from(self.is_broker) * IS_BROKER;
        if self.misses != Levels::NONE {
            out.push(flags | HAS_MISSES);
            let before = out.len();
            self.misses.put(&mut out, 0);
            if out.len() > TOPICS_BYTES_MAX {
                out.truncate(before);
            }
        } else if flags != 0 {
            out.push(flags);
        }
        out
    }

    pub(crate) fn decode(mut input: &[u8]) -> Option<Self> {
        let epoch = u64::take(&mut input, 0)?;
        let mut levels = || Levels::take(&mut input, 0);
        let (writes, keeps, holds, answers) = (levels()?, levels()?, levels()?, levels()?);
        let flags = input.split_off_first().copied().unwrap_or(0);
        let misses = match flags & HAS_MISSES {
            0 => Levels::NONE,
            _ => Levels::take(&mut input, 0).unwrap_or(Levels::ALL),
        };
        let is_broker = flags & IS_BROKER != 0;
        Some(Self { epoch, writes, keeps, holds, answers, misses, is_broker })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advert_reads_as_it_was_written_and_fits_a_row() {
        let mut levels = Levels::NONE;
        for number in 0..400 {
            let advert = Advert {
                epoch: u64::MAX,
                writes: levels,
                keeps: levels,
                holds: levels,
                answers: levels,
                misses: levels,
                is_broker: number % 2 == 0,
            };
            assert!(advert.encode().len() <= TOPICS_BYTES_MAX);
            let read = Advert::decode(&advert.encode()).expect("it is well-formed");
            assert!(read.misses == levels || (read.misses == Levels::ALL && number > 20), "{number}");
            assert_eq!(Advert { misses: levels, ..read }, advert);
            levels = levels.with(Levels::hashed(&format!("level{number}")));
        }
    }
}
