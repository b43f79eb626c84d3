//! The questions that nodes ask each other beside those for pieces. Each is answered by a blob, or by `Gone`.
//!
//! A stream begins with [`Question::KnowsQuestions`], in the form that every release takes. The answer decides its [`Dialect`].

use serde::{Deserialize, Serialize, de::IgnoredAny};

use crate::{
    catalog::CATALOG_BYTES_MAX,
    manifest::{MANIFEST_BYTES_MAX, PackageId},
    records::{
        description::DescriptionId,
        table::{Buckets, TABLE_BYTES_MAX},
    },
    wire::{Ask, WireError, decode, put_control},
};

/// A question to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// The catalog with this digest.
    Catalog(#[serde(with = "serde_bytes")] [u8; 32]),
    /// Whether the peer reads plain questions. If so, the answer is empty.
    KnowsQuestions,
    /// Whether the peer carries out link lists. If so, the answer is empty.
    KnowsLinks,
    /// Whether the peer updates sent folders in place, and so keeps to terms and wishes. If so, the answer is empty.
    KnowsMirrors,
    /// Whether the peer makes exact copies, and checks the links that lead out of a sending. If so, the answer is empty.
    KnowsExact,
    /// A package's manifest.
    Manifest(PackageId),
    /// Who has made a package.
    Authors(PackageId),
    /// The anchors of a package's pieces.
    Anchors(PackageId),
    /// The dates and modes of a package, in a size that every version takes.
    Attributes(PackageId),
    /// The same of a sending, with all exact modes and times.
    ExactAttributes(PackageId),
    /// The wishes for a sending.
    Wishes(PackageId),
    /// The [`Place`] of a package that was pushed to the peer.
    Place(PackageId),
    /// The peer's remark on a pushed package, such as on files that had to make way.
    Remark(PackageId),
    /// What a sending has done at the peer.
    Outcome(PackageId),
    /// The summaries of the sendings that the peer holds, and that were meant for the asking node too.
    Sendings,
    /// Whether the peer keeps transfer records. If so, the answer is empty.
    KnowsRecords,
    /// The digests of the buckets of the peer's transfer records.
    RecordDigests,
    /// The peer's transfer records in these buckets.
    Records(Buckets),
    /// Asks the peer to fetch the asking node's transfer records, which have this digest. The answer is empty.
    TakeRecords(u64),
    /// The same, and then the reports on the peer's duties.
    Reports(u64),
    /// The description of a transfer that the peer holds, and that was meant for the asking node too.
    Description(DescriptionId),
}

/// The form in which a peer takes questions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// As they are.
    Plain,
    /// In their disguises: the peer has version 0.3.0 or older.
    Disguised,
}

/// What a control frame of the asking side holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// (request id, the questions that it may be). A plain one has one reading, or none if a later version has added it.
    Question(u64, Vec<Question>),
    /// Any other request.
    Ask(Ask),
}

/// A plain question on the wire, where it stands beside the variants of [`Ask`].
#[derive(Serialize, Deserialize)]
enum Plain<Q> {
    Question(u64, Q),
}

impl Request {
    /// Decodes the body of a control frame.
    ///
    /// # Errors
    /// [`WireError::Malformed`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match Ask::decode(bytes) {
            Ok(ask @ (Ask::Catalog(id, _) | Ask::Manifest(id, _))) => Ok(Self::Question(id, Question::readings(&ask))),
            Ok(ask) => Ok(Self::Ask(ask)),
            Err(error) => {
                if let Ok(Plain::Question(id, question)) = decode::<Plain<Question>>(bytes) {
                    return Ok(Self::Question(id, vec![question]));
                }
                let Plain::Question(id, _) = decode::<Plain<IgnoredAny>>(bytes).map_err(|_| error)?;
                Ok(Self::Question(id, Vec::new()))
            }
        }
    }
}

/// Where a node has put something that was pushed, as an absolute path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// The package's folder.
    Folder(String),
    /// The file in the node's inbox.
    Inbox(String),
}

impl Question {
    /// Appends the question to `out` as the request `id`. Returns whether `dialect` has a form for it.
    pub fn put(self, id: u64, dialect: Dialect, out: &mut Vec<u8>) -> bool {
        match (dialect, self.disguised(id)) {
            (Dialect::Plain, _) => put_control(out, &Plain::Question(id, self)),
            (Dialect::Disguised, Some(ask)) => ask.put(out),
            (Dialect::Disguised, None) => return false,
        }
        true
    }

    /// The size limit of the answer, in bytes.
    #[must_use]
    pub const fn answer_bytes_max(self) -> usize {
        match self {
            Self::Manifest(_)
            | Self::Attributes(_)
            | Self::ExactAttributes(_)
            | Self::Wishes(_)
            | Self::Outcome(_)
            | Self::Description(_) => MANIFEST_BYTES_MAX,
            Self::Records(_) => TABLE_BYTES_MAX,
            Self::Catalog(_)
            | Self::Sendings
            | Self::KnowsQuestions
            | Self::KnowsLinks
            | Self::KnowsRecords
            | Self::RecordDigests
            | Self::TakeRecords(_)
            | Self::Reports(_)
            | Self::KnowsMirrors
            | Self::KnowsExact
            | Self::Authors(_)
            | Self::Anchors(_)
            | Self::Place(_)
            | Self::Remark(_) => CATALOG_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::HEAD_BYTES;

    #[test]
    fn plain_question_has_one_reading_and_one_of_a_later_version_has_none() {
        for question in [Question::Catalog([1; 32]), Question::Outcome(PackageId([2; 32])), Question::Sendings] {
            let mut frame = Vec::new();
            assert!(question.put(7, Dialect::Plain, &mut frame));
            assert_eq!(Request::decode(&frame[HEAD_BYTES..]), Ok(Request::Question(7, vec![question])));
        }
        let later = crate::cbor::encode(&Plain::Question(7, Ask::Cancel(1, 2)));
        assert_eq!(Request::decode(&later), Ok(Request::Question(7, Vec::new())));
        assert!(Request::decode(&crate::cbor::encode(&"Question")).is_err());
        assert!(!Question::Sendings.put(7, Dialect::Disguised, &mut Vec::new()));
    }
}
