//! A child's first message on a data stream: which track it wants, the ticket that shows it was accepted, and where to start.

use banyan_gossip::TrackName;
use serde::{Deserialize, Serialize};

use super::Start;

/// Longest encoded opening, in bytes. Checked before anything is allocated for it.
pub const OPENING_BYTES_MAX: usize = 512;

/// A child's first message. On the wire: a 2-byte big-endian length, then CBOR.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// The track.
    #[serde(rename = "n")]
    pub track: TrackName,
    /// The number that the parent issued when it accepted the child; `None` opens a [fetch](super::history::Fetch).
    #[serde(rename = "k", default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<u64>,
    /// The epoch (the number of the publication) that the child wants.
    #[serde(rename = "e")]
    pub epoch: u64,
    /// The first object wanted.
    #[serde(rename = "f")]
    pub from: OpeningFrom,
    /// The id after the last object of the video header that the child has, or 0.
    #[serde(rename = "h")]
    pub header: u64,
}

/// The wire form of [`Start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpeningFrom {
    /// See [`Start::Oldest`].
    #[serde(rename = "o")]
    Oldest,
    /// See [`Start::Stable`].
    #[serde(rename = "s")]
    Stable,
    /// See [`Start::Id`].
    #[serde(rename = "i")]
    Id(u64),
}

/// The error for an invalid opening. The child is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the opening cannot be read")]
pub struct OpeningError;

impl Opening {
    /// The CBOR of the opening, without the length.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        ciborium::into_writer(self, &mut bytes).expect("writing to memory does not fail");
        bytes
    }

    /// Reads an opening.
    ///
    /// # Errors
    /// [`OpeningError`] if the bytes do not begin with one.
    pub fn decode(bytes: &[u8]) -> Result<Self, OpeningError> {
        ciborium::from_reader(bytes).map_err(|_| OpeningError)
    }
}

impl From<Start> for OpeningFrom {
    fn from(start: Start) -> Self {
        match start {
            Start::Oldest => Self::Oldest,
            // A child that wants only new objects must still store those that its own children may need.
            Start::Stable | Start::Latest | Start::Newest => Self::Stable,
            Start::Id(id) | Start::Late(id) => Self::Id(id),
        }
    }
}

impl From<OpeningFrom> for Start {
    fn from(from: OpeningFrom) -> Self {
        match from {
            OpeningFrom::Oldest => Self::Oldest,
            OpeningFrom::Stable => Self::Stable,
            OpeningFrom::Id(id) => Self::Id(id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_undoes_encoding_and_the_longest_fits() {
        let track: TrackName = "x".repeat(banyan_gossip::name::TRACK_MAX).parse().expect("at the limit");
        for (ticket, from) in
            [(Some(1), OpeningFrom::Oldest), (None, OpeningFrom::Stable), (Some(u64::MAX), OpeningFrom::Id(u64::MAX))]
        {
            let opening = Opening { track: track.clone(), ticket, epoch: u64::MAX, from, header: u64::MAX };
            let bytes = opening.encode();
            assert!(bytes.len() <= OPENING_BYTES_MAX);
            assert_eq!(Opening::decode(&bytes), Ok(opening));
            assert_eq!(Opening::decode(&bytes[..bytes.len() - 1]), Err(OpeningError));
        }
    }
}
