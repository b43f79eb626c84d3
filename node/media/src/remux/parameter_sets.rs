//! The parameter sets of a video, kept by kind and id as a decoder keeps them.
//!
//! A new configuration restarts players. So the configuration of a [`Stream`] changes only with a sequence parameter set.
//! Other changed sets are sent in band: with the picture that needs them, and from then on with every key frame.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    super::nal::{self, Unit},
    Stream, h264, h265,
    nals::trimmed,
};

/// Maximum total size of the parameter sets, in bytes. Sets beyond this limit are ignored.
const BYTES_MAX: usize = 60_000;

/// The (kind, id) of a parameter set. The most general kind has the lowest number.
type Key = (u8, u32);

/// The sets that a decoder of the stream holds.
#[derive(Debug)]
pub(super) struct ParameterSets {
    codec: nal::Codec,
    sets: BTreeMap<Key, Bytes>,
    /// The sequence parameter set that changed last. It describes the stream.
    newest: Option<Key>,
    /// Changed sets that no sample has carried yet.
    unsent: BTreeSet<Key>,
    is_sequence_new: bool,
    /// Whether any set has changed since the stream's configuration was built.
    has_diverged: bool,
}

impl ParameterSets {
    pub(super) const fn new(codec: nal::Codec) -> Self {
        Self {
            codec,
            sets: BTreeMap::new(),
            newest: None,
            unsent: BTreeSet::new(),
            is_sequence_new: false,
            has_diverged: false,
        }
    }

    /// Stores the parameter sets found among the NAL units of one access unit.
    pub(super) fn store<'a>(&mut self, units: impl Iterator<Item = &'a [u8]>) {
        let came: BTreeMap<Key, &[u8]> = units.filter_map(|unit| Some((self.key(unit)?, trimmed(unit)))).collect();
        let picture_kind = self.codec.parameter_kinds() - 1;
        for (key, unit) in &came {
            let before = self.sets.get(key);
            if before.is_some_and(|before| before == unit) {
                continue;
            }
            if key.0 + 1 == picture_kind {
                // The picture parameter sets of the replaced sequence parameter set would no longer parse.
                if before.is_some() && came.keys().any(|(kind, _)| *kind == picture_kind) {
                    self.sets.retain(|(kind, _), _| *kind != picture_kind);
                }
                self.newest = Some(*key);
            }
            let others: usize = self.sets.iter().filter(|(other, _)| *other != key).map(|(_, set)| set.len()).sum();
            if others + unit.len() <= BYTES_MAX {
                self.sets.insert(*key, Bytes::copy_from_slice(unit));
                self.unsent.insert(*key);
                self.is_sequence_new |= key.0 < picture_kind;
            }
        }
    }

    /// The new stream configuration, if the sequence parameter set has changed and all kinds of sets are present.
    pub(super) fn new_stream(&mut self) -> Option<Stream> {
        if !self.is_sequence_new {
            return None;
        }
        let mut sets: [Vec<Bytes>; 3] = Default::default();
        for (key, set) in &self.sets {
            let of_kind = &mut sets[usize::from(key.0)];
            of_kind.insert(if Some(*key) == self.newest { 0 } else { of_kind.len() }, set.clone());
        }
        let stream = match self.codec {
            nal::Codec::H264 => h264::stream(&sets),
            nal::Codec::H265 => h265::stream(&sets),
        }?;
        (self.is_sequence_new, self.has_diverged) = (false, false);
        self.unsent.clear();
        Some(stream)
    }

    /// The sets that the next sample has to carry.
    pub(super) fn take_in_band(&mut self, is_key: bool) -> Vec<Bytes> {
        let unsent = std::mem::take(&mut self.unsent);
        self.has_diverged |= !unsent.is_empty();
        let all = is_key && self.has_diverged || self.is_sequence_new && !unsent.is_empty();
        self.sets.iter().filter(|(key, _)| all || unsent.contains(key)).map(|(_, set)| set.clone()).collect()
    }

    /// The sequence parameter set that describes the stream.
    pub(super) fn sequence(&self) -> Option<&Bytes> {
        self.sets.get(&self.newest?)
    }

    fn key(&self, unit: &[u8]) -> Option<Key> {
        let Unit::Parameters(kind) = self.codec.base_unit(unit) else { return None };
        let id = match self.codec {
            nal::Codec::H264 => h264::set_id(kind, unit),
            nal::Codec::H265 => h265::set_id(kind, unit),
        };
        Some((kind, id?))
    }
}
