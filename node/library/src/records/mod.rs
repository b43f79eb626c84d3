//! *Transfer records*: signed statements about transfers, of which every node with a library keeps a copy.
//!
//! A record says that some content belongs on some nodes, that this is no longer so, that nodes have missed a transfer, or
//! that a node has taken one. Nodes merge their [`table`]s, and each derives its own [`duties`] from the result. A record
//! does not hold the files' modes and dates, only the hash of their [`description`], which any receiver can supply.

pub(crate) mod description;
pub(crate) mod duties;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

use banyan_gossip::{Keys, MeshName, PeerId, Signed};
use serde::{Deserialize, Serialize};

use self::description::{DescriptionId, Permits};
use crate::{cbor, manifest::PackageId, transfer::audience::Names};

/// Size limit of a signed record. It has room for a list of several thousand host names.
const RECORD_BYTES_MAX: usize = 128 * 1024;
const SIGNATURE_BYTES: usize = 64;

/// A statement of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The node that has made the statement.
    pub signer: PeerId,
    /// Orders the records: see [`Table::next_version`](table::Table::next_version).
    pub version: u64,
    /// The statement.
    pub body: Body,
}

/// What a record says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Content belongs on all nodes that match, now and later.
    Standing(StandingTransfer),
    /// The earlier standing transfers to a location have ended.
    Withdrawn(Withdrawal),
    /// Nodes were offline during an ordinary transfer.
    Missed(MissedTransfer),
    /// A node has received a transfer before, so senders count it as missing when it is offline.
    Receiver(KnownReceiver),
}

/// Where a transfer goes at its receivers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The folder, as the sender has written it.
    pub into: Option<String>,
    /// The name of the file or folder.
    pub name: String,
}

/// The hash of a [`Location`]'s path.
pub(crate) type LocationId = u64;

/// See [`Body::Standing`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandingTransfer {
    /// Where the content belongs.
    pub location: Location,
    /// The choices of its [`Audience`](crate::transfer::audience::Audience), sorted.
    pub to: Vec<String>,
    /// The content.
    pub package: PackageId,
    /// Its size.
    pub bytes: u64,
    /// Its modes, dates and excluded paths.
    pub description: DescriptionId,
    /// What receivers may replace and remove.
    pub permits: Permits,
    /// The sender's label, since the sender may never return.
    pub sender_label: Option<String>,
    /// Whether the source lies at `location` in the sender's own library. The sender then does not update it.
    pub is_source_in_place: bool,
}

/// See [`Body::Withdrawn`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawal {
    /// The location.
    pub location: Location,
    /// Whether the receivers delete the files.
    pub deletes: bool,
    /// The signer's label.
    pub sender_label: Option<String>,
}

/// See [`Body::Missed`]. All nodes can read it, so it omits the name and the id of content that was sent to only some of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedTransfer {
    /// Where the content belongs.
    pub location: LocationId,
    /// The nodes that lack it.
    pub missed_by: Vec<PeerId>,
    /// Some of the nodes that have it.
    pub holders: Vec<PeerId>,
    /// What was sent.
    pub description: DescriptionId,
    /// What receivers may replace and remove.
    pub permits: Permits,
}

/// See [`Body::Receiver`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownReceiver {
    /// The node.
    pub peer: PeerId,
    /// The names that select it.
    pub names: Names,
    /// The Unix time in seconds at which the signer has made the record.
    pub noted_s: u64,
}

/// A record with its signature, in the form in which it is stored and sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedRecord {
    record: Record,
    /// The signature, and then the record in CBOR.
    bytes: Vec<u8>,
    hash: u64,
}

/// Signs this node's records, and verifies those of others.
#[derive(Clone)]
pub struct Signer {
    me: PeerId,
    mesh: MeshName,
    keys: Arc<dyn Keys>,
}

impl Location {
    /// The path from a library, or the absolute one, without empty and `.` parts.
    #[must_use]
    pub fn path(&self) -> String {
        let into = self.into.as_deref().unwrap_or_default();
        let parts = into.split('/').filter(|part| !["", "."].contains(part)).chain([&*self.name]);
        let root = if into.starts_with('/') { "/" } else { "" };
        format!("{root}{}", parts.collect::<Vec<_>>().join("/"))
    }

    /// The same for all ways to write the path.
    #[must_use]
    pub fn id(&self) -> LocationId {
        short_hash(self.path().as_bytes())
    }

    /// Whether a user's `text` means this location: by its path, or by its name alone.
    #[must_use]
    pub fn is_called(&self, text: &str) -> bool {
        let text = text.trim_end_matches('/');
        let Some((into, name)) = text.rsplit_once('/') else { return text == self.name };
        Self { into: Some(format!("{into}/")), name: name.to_owned() }.path() == self.path()
    }

    /// Whether one of the two locations is the other, or lies within it.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let (one, other) = (self.path() + "/", other.path() + "/");
        one.starts_with(&other) || other.starts_with(&one)
    }
}

impl Record {
    /// The location of a standing transfer, or of its withdrawal.
    #[must_use]
    pub const fn location(&self) -> Option<&Location> {
        match &self.body {
            Body::Standing(StandingTransfer { location, .. }) | Body::Withdrawn(Withdrawal { location, .. }) => {
                Some(location)
            }
            Body::Missed(_) | Body::Receiver(_) => None,
        }
    }

    /// The standing transfer, if the record is one.
    #[must_use]
    pub const fn standing(&self) -> Option<&StandingTransfer> {
        match &self.body {
            Body::Standing(standing) => Some(standing),
            _ => None,
        }
    }
}

impl SignedRecord {
    /// The record with its signature.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn new(record: Record, bytes: Vec<u8>) -> Self {
        Self { record, hash: short_hash(&bytes), bytes }
    }

    /// Orders two records. The hash breaks a tie in the same way on every node.
    const fn rank(&self) -> (u64, u64) {
        (self.record.version, self.hash)
    }
}

impl std::ops::Deref for SignedRecord {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

impl Signer {
    /// The signer for the node `me`, which has `keys`.
    pub fn new(me: PeerId, mesh: MeshName, keys: Arc<dyn Keys>) -> Self {
        Self { me, mesh, keys }
    }

    /// The node that signs.
    #[must_use]
    pub const fn me(&self) -> PeerId {
        self.me
    }

    /// Makes a record. `None` if it would be larger than 128 KiB.
    #[must_use]
    pub fn sign(&self, version: u64, body: Body) -> Option<SignedRecord> {
        let record = Record { signer: self.me, version, body };
        let encoded = cbor::encode(&record);
        let bytes = [&self.keys.sign(&Signed::transfer(&self.mesh, &encoded))[..], &encoded].concat();
        (bytes.len() <= RECORD_BYTES_MAX).then(|| SignedRecord::new(record, bytes))
    }

    /// Reads a signed record. `None` if it is forged, malformed, too large, of another mesh, or of an unknown kind.
    #[must_use]
    pub fn verify(&self, bytes: &[u8]) -> Option<SignedRecord> {
        let (signature, encoded) = bytes.split_first_chunk::<SIGNATURE_BYTES>()?;
        if bytes.len() > RECORD_BYTES_MAX {
            return None;
        }
        let record: Record = ciborium::de::from_reader_with_recursion_limit(encoded, 16).ok()?;
        let is_signed = self.keys.verify(&record.signer, &Signed::transfer(&self.mesh, encoded), signature);
        is_signed.then(|| SignedRecord::new(record, bytes.to_vec()))
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Signer").field(&self.me).finish()
    }
}

/// The first eight bytes of the BLAKE3 hash.
fn short_hash(bytes: &[u8]) -> u64 {
    let hash = blake3::hash(bytes);
    u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}
