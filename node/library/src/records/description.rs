//! The *description* of a transfer: all that a receiver needs from the sender beside the manifest and the pieces.
//!
//! Every receiver can rebuild it from what it has stored, and the signed record of a transfer has its hash. So a node that
//! comes later gets the same modes, dates and exclusions from any peer, without having to trust that peer.

use serde::{Deserialize, Serialize};

use super::short_hash;
use crate::{
    attributes::Attributes,
    cbor,
    changes::{Removal, Terms},
    manifest::{Manifest, PackageId},
    options::TransferOptions,
};

/// Identifies a description without revealing the id of its package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescriptionId {
    /// A hash of the package's id, by which a receiver finds its copy.
    package: u64,
    #[serde(with = "serde_bytes")]
    hash: [u8; 32],
}

/// What one command allows its receivers. It is no part of the description, since receivers do not store it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Permits {
    removal: Removal,
    serial: u32,
    adopt: bool,
    overwrite: bool,
    exact: bool,
}

/// A transfer's description, as a receiver sends it to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The content.
    pub package: PackageId,
    /// The name in the package's title.
    pub title: String,
    /// The encoded attributes, without what belongs to one command or one receiver.
    #[serde(with = "serde_bytes")]
    attributes: Vec<u8>,
    /// The options. The id covers those that describe the source and its place.
    #[serde(rename = "wishes")]
    pub options: TransferOptions,
}

impl DescriptionId {
    /// Whether this may be the id of a description of `package`.
    #[must_use]
    pub fn is_of(&self, package: PackageId) -> bool {
        self.package == short_hash(&package.0)
    }
}

impl Permits {
    /// The permits of the command with `terms` and `options`.
    #[must_use]
    pub const fn new(terms: Terms, options: &TransferOptions) -> Self {
        let TransferOptions { adopt, overwrite, exact, .. } = *options;
        Self { removal: terms.removal, serial: terms.serial, adopt, overwrite, exact }
    }

    /// These permits without those that would destroy the receiver's own files, whatever the command has allowed.
    #[must_use]
    pub fn cautious(self) -> Self {
        Self { removal: self.removal, serial: self.serial, ..Self::default() }
    }
}

impl Description {
    /// The description of a transfer, from what its sender or a receiver has.
    #[must_use]
    pub fn new(package: PackageId, title: String, attributes: &Attributes, options: TransferOptions) -> Self {
        let terms = attributes.terms.map(|terms| Terms { removal: Removal::default(), serial: 0, ..terms });
        let attributes = Attributes { terms, ..attributes.clone().into_relayed() }.encode();
        Self { package, title, attributes, options }
    }

    /// The id.
    #[must_use]
    pub fn id(&self) -> DescriptionId {
        // These fields change with each repeat of a command, and have no effect on the files.
        let options = TransferOptions {
            meant: Vec::new(),
            sent_ms: None,
            version: 0,
            record: Vec::new(),
            ..self.options.lasting()
        };
        let covered = (self.package, &self.title, serde_bytes::Bytes::new(&self.attributes), options);
        DescriptionId { package: short_hash(&self.package.0), hash: *blake3::hash(&cbor::encode(&covered)).as_bytes() }
    }

    /// The attributes and options as the sender would have sent them, with the `permits` of its record. `None` if they do
    /// not fit `manifest`.
    #[must_use]
    pub fn attributes(&self, manifest: &Manifest, permits: Permits) -> Option<Attributes> {
        let Permits { removal, serial, adopt, overwrite, exact } = permits;
        let attributes = Attributes::decode(&self.attributes, manifest)?;
        let terms = Terms { removal, serial, ..attributes.terms? };
        let TransferOptions { link_list, begun_ms, .. } = self.options.clone();
        let options = TransferOptions { adopt, overwrite, exact, link_list, begun_ms, ..self.options.lasting() };
        Some(attributes.with_terms(terms).into_pushed().with_options(options))
    }
}
