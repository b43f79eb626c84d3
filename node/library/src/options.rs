//! Transfer options: where a transfer goes at its receivers, and what it leaves alone there.

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::{excludes::Excludes, store::parent};

/// Largest link list that is included in the options, except in a dry run. A longer one travels only as a file of the
/// transfer, which receivers pass on to each other.
pub const INLINE_LINK_LIST_BYTES_MAX: usize = 1024 * 1024;

/// The options for one transfer. Its receivers ask the sender for them, and pass on the [lasting](Self::lasting) ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferOptions {
    /// The exact name of the file or folder, which a title may not be able to hold.
    pub name: String,
    /// The destination folder: a path relative to a library, or an absolute one within a library.
    pub into: Option<String>,
    /// The components of `into` that are also names of folders above the source. The transfer counts as a part of a
    /// received folder with such a name.
    pub part_of: Vec<String>,
    /// The targeted nodes, unless the transfer is for all. A receiver passes the transfer on only to these.
    pub meant: Vec<PeerId>,
    /// Whether a folder is updated although it has little in common with the source.
    pub adopt: bool,
    /// Whether files that were changed at the receiver are replaced without a backup copy.
    pub overwrite: bool,
    /// Whether everything that the source lacks is removed, also the receiver's own files.
    pub exact: bool,
    /// The patterns that the source was listed with.
    pub excludes: Excludes,
    /// The paths of the source that could not be sent, sorted.
    pub skipped: Vec<String>,
    /// Those of `skipped` that have no content, such as sockets; sorted.
    pub special: Vec<String>,
    /// The symbolic links that resolve at the sender through something that is not sent, by their paths in the package.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outward_links: Vec<String>,
    /// The names of the transfers of the same command that those links lead into. They may arrive later.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub companions: Vec<String>,
    /// The encoded link list, so that a receiver can plan before it fetches a piece. Empty if it is too long.
    #[serde(with = "serde_bytes")]
    pub link_list: Vec<u8>,
    /// The Unix time at which the transfer began, by the clock of the node that holds these options.
    pub begun_ms: Option<i64>,
    /// Replaces `begun_ms` on the wire, so that clocks of different nodes are never compared.
    pub age_ms: Option<u64>,
    /// The Unix time at which the transfer began, by its sender's clock. It is a cross-check: a holder whose clock has
    /// stood still reports a wrong age.
    pub sent_ms: Option<i64>,
    /// The signed record, if this is a standing transfer.
    #[serde(with = "serde_bytes")]
    pub record: Vec<u8>,
    /// The version of `record`. For an ordinary transfer, the receiver sets it to that of the latest standing transfer
    /// that this one replaces, or 0.
    pub version: u64,
}

impl TransferOptions {
    /// These options as they are sent to a peer, by a node whose clock shows `now_ms`.
    #[must_use]
    pub fn into_sent(self, now_ms: i64) -> Self {
        let age_ms = self.begun_ms.map(|begun_ms| now_ms.saturating_sub(begun_ms).max(0).unsigned_abs());
        Self { begun_ms: None, age_ms, ..self }
    }

    /// The inverse of [`into_sent`](Self::into_sent): options from a peer, converted for a node whose clock shows `now_ms`.
    #[must_use]
    pub fn into_received(self, now_ms: i64) -> Self {
        Self { begun_ms: self.age_ms.map(|age_ms| now_ms.saturating_sub_unsigned(age_ms).max(0)), age_ms: None, ..self }
    }

    /// The options that describe the source and its destination, without the permissions and the start time of one command.
    #[must_use]
    pub fn lasting(&self) -> Self {
        Self {
            adopt: false,
            overwrite: false,
            exact: false,
            link_list: Vec::new(),
            begun_ms: None,
            age_ms: None,
            ..self.clone()
        }
    }

    /// The skipped paths whose content the transfer lacks.
    pub(crate) fn unread(&self) -> impl Iterator<Item = &String> {
        self.skipped.iter().filter(|path| self.special.binary_search(path).is_err())
    }

    /// Whether the sender has left out the source's `path`, so that the receiver's copy has to stay.
    pub(crate) fn spares(&self, path: &str, is_folder: bool) -> bool {
        let mut above = path;
        while !above.is_empty() {
            if self.skipped.binary_search_by(|skipped| skipped.as_str().cmp(above)).is_ok() {
                return true;
            }
            above = parent(above);
        }
        self.excludes.covers(path, is_folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_of_transfers_does_not_depend_on_their_senders_clocks() {
        let arrived = |begun_ms, senders_now_ms| {
            TransferOptions { begun_ms: Some(begun_ms), ..TransferOptions::default() }
                .into_sent(senders_now_ms)
                .into_received(5_000)
                .begun_ms
        };
        assert_eq!([arrived(900_000, 903_000), arrived(10, 20)], [Some(2_000), Some(4_990)]);
        assert_eq!(arrived(20, 10), Some(5_000), "the sender's clock was set back");
        assert_eq!(
            TransferOptions { begun_ms: Some(1), ..TransferOptions::default() }.into_received(5_000).begun_ms,
            None
        );
    }
}
