//! The gossip messages between two linked nodes.

use serde::{Deserialize, Serialize};

use crate::{PeerId, TrackName, op::SignedOp};

/// Number of buckets into which anti-entropy divides the table.
pub const BUCKETS: usize = 256;
/// Maximum number of entries in one digest.
pub const DIGEST_ENTRIES_MAX: usize = 2_000;
/// Maximum number of ops (signed gossip updates) in one message.
pub const OPS_MAX: usize = 1_000;
/// Maximum number of tracks in one `Want` request.
pub const WANTED_MAX: usize = 8;
/// Approximate limit for the total size of the ops in one message, in bytes.
pub const OPS_BYTES_MAX: usize = 128 * 1024;

/// One message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Ops, oldest first.
    #[serde(rename = "o")]
    Ops(Vec<SignedOp>),
    /// The checksum of the sender's table.
    /// If the receiver's checksum differs, it responds with `Buckets`, or with a `Digest` if its table is small.
    #[serde(rename = "r")]
    Root(u64),
    /// The checksum of each bucket of the sender's table. The receiver responds with digests of the buckets that differ.
    #[serde(rename = "b")]
    Buckets(Vec<u64>),
    /// The versions of the rows (gossiped peer-table entries) that the sender holds.
    #[serde(rename = "d")]
    Digest(Digest),
    /// A request to stop forwarding other nodes' ops to the sender, which gets them over enough other links.
    #[serde(rename = "p")]
    Prune,
    /// A request to undo a `Prune`: to forward all ops to the sender again, and to compare tables.
    #[serde(rename = "g")]
    Graft,
    /// A request for the rows of the origins of these tracks. The sender knows no origin for them.
    #[serde(rename = "w")]
    Want(Vec<TrackName>),
}

/// A list of the row versions that the sender holds in some buckets of its table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The buckets that the digest covers; `None` means all.
    #[serde(rename = "b")]
    pub buckets: Option<Vec<u8>>,
    /// The sender's entries in those buckets.
    #[serde(rename = "e")]
    pub entries: Vec<DigestEntry>,
    /// Whether the receiver should respond with its own digest of the same buckets if it lacks one of the entries.
    #[serde(rename = "r")]
    pub reply: bool,
    /// Whether the sender's table is full. If so, it wants updates only for the peers in `entries`.
    #[serde(rename = "f", default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
}

/// The row version and the death certificate that the sender holds for one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestEntry(
    /// The peer.
    pub PeerId,
    /// The incarnation (restart counter, as in SWIM) and version of the peer's row; zeros if the sender has no such row.
    pub (u64, u64),
    /// The incarnation that was certified dead.
    pub Option<u64>,
);

impl Message {
    /// Whether the message is within the size limits.
    pub(crate) fn is_within_bounds(&self) -> bool {
        match self {
            Self::Ops(ops) => ops.len() <= OPS_MAX,
            Self::Buckets(sums) => sums.len() == BUCKETS,
            Self::Digest(digest) => {
                digest.entries.len() <= DIGEST_ENTRIES_MAX
                    && digest.buckets.as_ref().is_none_or(|buckets| buckets.len() <= BUCKETS)
            }
            Self::Want(tracks) => tracks.len() <= WANTED_MAX,
            Self::Root(_) | Self::Prune | Self::Graft => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::{Op, OpId, UserEvent};

    #[test]
    fn messages_are_taken_at_their_bounds_and_refused_one_step_over_them() {
        let peer = PeerId::from_key_bytes([1; 32]);
        let id = OpId { author: peer, incarnation: 1, version: 1 };
        let op = SignedOp::new(Op::UserEvent(UserEvent { id, name: "a".to_owned(), payload: String::new() }), [0; 64]);
        let ops = |count| Message::Ops(vec![op.clone(); count]).is_within_bounds();
        assert_eq!((ops(OPS_MAX), ops(OPS_MAX + 1)), (true, false));
        let digest = |entries, buckets| {
            let entries = vec![DigestEntry(peer, (1, 1), None); entries];
            let digest = Digest { buckets: Some(vec![0; buckets]), entries, reply: false, full: false };
            Message::Digest(digest).is_within_bounds()
        };
        assert_eq!((digest(DIGEST_ENTRIES_MAX, BUCKETS), digest(DIGEST_ENTRIES_MAX + 1, 1)), (true, false));
        assert!(!digest(1, BUCKETS + 1));
        let sums = |count| Message::Buckets(vec![0; count]).is_within_bounds();
        assert_eq!((sums(BUCKETS - 1), sums(BUCKETS), sums(BUCKETS + 1)), (false, true, false));
        let want = |count| Message::Want(vec![TrackName::new("a").expect("valid"); count]).is_within_bounds();
        assert_eq!((want(WANTED_MAX), want(WANTED_MAX + 1)), (true, false));
    }
}
