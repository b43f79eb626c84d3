//! The wire format of the protocol `library/1`.
//!
//! The node that opens a stream sends the requests, and the other node responds. A frame is its kind (a byte), the
//! length of its body (u32 BE), and the body:
//! - control: a [`Request`] or a [`Response`] as CBOR;
//! - chunk: the request's id (u64 BE), then bytes of the response, whose size [`Response::Blob`] has announced;
//! - block: a [`Block`], then bytes of the piece in its [`Encoding`];
//! - offset: where the frames that follow on this connection lie among all responses (u64 BE), or [`NO_MORE_FRAMES`].
//!
//! The requester chooses the request ids, in increasing order. Requests for pieces are answered one after the other,
//! and the pieces of a request are sent in order. Every frame has a size limit.
//!
//! The responses may be spread over parallel connections ([`Response::Connect`]). They still form one sequence, in which a
//! frame's offset is the size of all before it, without the offset frames.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_bytes::ByteArray;

use banyan_gossip::PeerId;

use crate::{
    Buckets, DescriptionId, Outcome, TABLE_BYTES_MAX, Usage,
    catalog::CATALOG_BYTES_MAX,
    compression::Encoding,
    manifest::{MANIFEST_BYTES_MAX, PackageId},
    piece::{Piece, Selection},
    serve::BLOCK_BYTES,
};

/// Size of a frame's header, in bytes.
pub const HEAD_BYTES: usize = 5;
/// Largest control frame. It holds a request for the most pieces, with a [`Selection`] for each.
pub const CONTROL_BYTES_MAX: u32 = 512 * 1024;
/// Largest chunk, without its id.
pub const CHUNK_BYTES: usize = 128 * 1024;
/// Maximum number of ranges in a [`Response::Has`].
pub const RANGES_MAX: usize = 4096;
/// Maximum number of peers that an offer names.
pub const OFFER_PEERS_MAX: usize = 64;
/// Maximum number of selections in a [`Request::Follow`].
pub const FOLLOW_SELECTIONS_MAX: usize = 256;
/// Size of a block's header, in bytes.
pub const BLOCK_HEAD_BYTES: usize = 21;
/// Size of a chunk's header, in bytes.
pub const CHUNK_HEAD_BYTES: usize = 8;
/// The offset that ends a parallel connection. An end without it means that frames may be lost.
pub const NO_MORE_FRAMES: u64 = u64::MAX;

/// The peer has violated the protocol.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// No kind of frame has this number.
    #[error("a frame of unknown kind {0}")]
    Kind(u8),
    /// The frame is larger or smaller than its kind may be.
    #[error("a frame of {0} bytes")]
    Length(u32),
    /// A control frame cannot be read.
    #[error("a control frame that cannot be read: {0}")]
    Malformed(String),
    /// The peer has sent an answer that was not requested, or in the wrong form.
    #[error("{0}")]
    Unasked(&'static str),
}

/// The kind of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A message.
    Control,
    /// A part of a blob, which is a large response such as a catalog or a manifest.
    Chunk,
    /// Bytes of a piece.
    Block,
    /// The offset of the next frame on this connection.
    Offset,
}

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The frame's kind.
    pub kind: Kind,
    /// The size of the frame's body, in bytes.
    pub bytes: u32,
}

/// A request. The requester chooses the `id`, which the responses repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
pub enum Request {
    /// Requests an [`Answer`](crate::answer::Answer), such as a catalog or a manifest. It comes as a blob.
    Query { id: u64, query: Query },
    /// Subscribes to the set of pieces that the peer has of `package`. Answered by a blob with the current set, and
    /// then by [`Response::Has`] as pieces arrive. A peer that lacks the package answers when it begins to fetch it.
    /// `partial` has pieces that are not wanted whole. The peer counts one as had if it has the selected extents.
    Follow { id: u64, package: PackageId, partial: Vec<Selection> },
    /// Ends the [`Request::Follow`] or [`Request::Push`] with this `id`.
    Unfollow { id: u64 },
    /// Requests `count` pieces of `package`, from the piece `first` on. `partial` has those of them that are not wanted
    /// whole, in order.
    Pieces { id: u64, package: PackageId, first: u32, count: u32, partial: Vec<Selection> },
    /// Cancels one `piece` of the earlier request with this `id`.
    Cancel { id: u64, piece: u32 },
    /// Offers a package to the peer. Answered by [`Response::Push`] whenever the state changes, and by [`Response::Has`] as
    /// pieces arrive, until [`Request::Unfollow`].
    Push { id: u64, offer: Offer },
    /// Tells the peer to install the package of the push with this `id`, since enough targets are ready.
    Install { id: u64 },
    /// Cancels the push with this `id`. The peer removes the fetched data, unless the package is already in place.
    Withdraw { id: u64 },
    /// The only request on a parallel connection. The connection carries responses of the stream that has this `session`.
    Join { session: u64 },
}

/// What a [`Request::Query`] requests. The answer is a blob, or [`Response::Gone`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The catalog with this digest.
    Catalog(#[serde(with = "serde_bytes")] [u8; 32]),
    /// The peer's [`Platform`].
    Platform,
    /// A package's manifest.
    Manifest(PackageId),
    /// Who has made a package.
    Authors(PackageId),
    /// The anchors of a package's pieces.
    Anchors(PackageId),
    /// The dates and modes of a package.
    Attributes(PackageId),
    /// The options for a transfer.
    TransferOptions(PackageId),
    /// The [`PushReport`] on a package that was pushed to the peer.
    PushReport(PackageId),
    /// The summaries of the transfers that the peer holds, and that were meant for the asking node too.
    Transfers,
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

/// What a node's operating system can store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    /// Whether it can create what a link list names. Windows cannot.
    pub holds_links: bool,
}

/// What a push has done at a target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PushReport {
    /// Where the package lies. `None` if it is not there.
    pub place: Option<Place>,
    /// A remark, such as on users' files that were renamed. Empty if there is none.
    pub remark: String,
    /// What the last transfer of the package has changed.
    pub outcome: Option<Outcome>,
    /// How busy the target has been since that transfer began.
    pub usage: Option<Usage>,
}

/// Where a node has put something that was pushed, as an absolute path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// The package's folder.
    Folder(String),
    /// The file in the node's inbox.
    Inbox(String),
}

/// A package that is pushed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The package's id.
    pub package: PackageId,
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// Whether the peer is to install the package. It waits for [`Request::Install`] before it does so.
    pub install: bool,
    /// Other targets of the push, which will soon have pieces of the package; at most [`OFFER_PEERS_MAX`].
    pub peers: Vec<PeerId>,
}

/// A peer's progress with a pushed package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushState {
    /// The peer is fetching.
    Fetching,
    /// The peer has all pieces, and waits for [`Request::Install`].
    Ready,
    /// The package is in place, and installed if that was asked.
    Done,
    /// The peer refuses, for this reason.
    Refused(String),
    /// Fetching or placing the package failed, for this reason.
    Failed(String),
}

/// A response to the request with the same `id`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
pub enum Response {
    /// Announces a blob of `bytes` bytes, which follows in chunks.
    Blob { id: u64, bytes: u64 },
    /// The peer has new pieces. Each of the `ranges` is (first piece, exclusive end).
    Has { id: u64, ranges: Vec<(u32, u32)> },
    /// The end of the response to a request. The peer does not have the pieces that it has not sent.
    End { id: u64 },
    /// The peer is too busy to serve the request, which may be repeated after `after_ms` milliseconds.
    Busy { id: u64, after_ms: u32 },
    /// The peer does not have the requested item, or no longer has it.
    Gone { id: u64 },
    /// The peer's progress with a pushed package.
    Push { id: u64, state: PushState },
    /// Answers no request. Asks for `count` further connections that each begin with [`Request::Join`].
    Connect { session: u64, count: u8 },
}

/// The header of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    /// The id of the request that the block answers.
    pub id: u64,
    /// The piece.
    pub piece: u32,
    /// The block's offset in the encoded piece.
    pub offset: u32,
    /// The same in all blocks of the piece.
    pub format: Format,
}

/// How a piece is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    /// Its encoding.
    pub encoding: Encoding,
    /// Its size in that encoding, which is at most its plain size.
    pub bytes: u32,
}

impl Head {
    /// Decodes a frame's header.
    ///
    /// # Errors
    /// [`WireError::Kind`], [`WireError::Length`].
    pub const fn decode(bytes: [u8; HEAD_BYTES]) -> Result<Self, WireError> {
        let [kind, length @ ..] = bytes;
        let bytes = u32::from_be_bytes(length);
        let (kind, least, most) = match kind {
            0 => (Kind::Control, 1, CONTROL_BYTES_MAX),
            1 => (Kind::Chunk, CHUNK_HEAD_BYTES as u32 + 1, (CHUNK_HEAD_BYTES + CHUNK_BYTES) as u32),
            2 => (Kind::Block, BLOCK_HEAD_BYTES as u32 + 1, BLOCK_HEAD_BYTES as u32 + BLOCK_BYTES),
            3 => (Kind::Offset, 8, 8),
            other => return Err(WireError::Kind(other)),
        };
        if bytes < least || bytes > most { Err(WireError::Length(bytes)) } else { Ok(Self { kind, bytes }) }
    }
}

fn put_head(out: &mut Vec<u8>, kind: Kind, bytes: usize) {
    out.push(kind as u8);
    out.extend_from_slice(&u32::try_from(bytes).expect("frames are small").to_be_bytes());
}

fn put_control(out: &mut Vec<u8>, message: &impl Serialize) {
    let start = out.len();
    put_head(out, Kind::Control, 0);
    ciborium::into_writer(message, &mut *out).expect("writing to memory does not fail");
    let bytes = u32::try_from(out.len() - start - HEAD_BYTES).expect("messages are small");
    out[start + 1..start + HEAD_BYTES].copy_from_slice(&bytes.to_be_bytes());
}

fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, WireError> {
    let message = ciborium::de::from_reader_with_recursion_limit(&mut bytes, 8)
        .map_err(|error| WireError::Malformed(error.to_string()))?;
    if bytes.is_empty() { Ok(message) } else { Err(WireError::Malformed("bytes follow it".to_owned())) }
}

impl Request {
    /// Appends the request to `out` as a frame.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_control(out, self);
    }

    /// Decodes a request from the body of a control frame.
    ///
    /// # Errors
    /// [`WireError::Malformed`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match decode(bytes)? {
            Self::Push { offer, .. } if offer.peers.len() > OFFER_PEERS_MAX => {
                Err(WireError::Malformed("too many peers".into()))
            }
            Self::Follow { partial, .. } if partial.len() > FOLLOW_SELECTIONS_MAX => {
                Err(WireError::Malformed("too many selections".into()))
            }
            request => Ok(request),
        }
    }
}

impl Query {
    /// Whether the answer grows with the number of files. A long one is sent [as an index](crate::answer).
    #[must_use]
    pub const fn is_list(self) -> bool {
        matches!(
            self,
            Self::Manifest(_)
                | Self::Attributes(_)
                | Self::TransferOptions(_)
                | Self::PushReport(_)
                | Self::Description(_)
        )
    }

    /// The size limit of the answer, in bytes.
    #[must_use]
    pub const fn answer_bytes_max(self) -> usize {
        match self {
            _ if self.is_list() => MANIFEST_BYTES_MAX,
            Self::Records(_) => TABLE_BYTES_MAX,
            _ => CATALOG_BYTES_MAX,
        }
    }
}

impl Serialize for Selection {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.piece.0, ByteArray::new(self.skipped)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Selection {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (piece, skipped): (u32, ByteArray<_>) = Deserialize::deserialize(deserializer)?;
        Ok(Self { piece: Piece(piece), skipped: skipped.into_array() })
    }
}

impl Response {
    /// Appends the response to `out` as a frame.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_control(out, self);
    }

    /// Decodes a response from the body of a control frame.
    ///
    /// # Errors
    /// [`WireError::Malformed`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match decode(bytes)? {
            Self::Has { ranges, .. } if ranges.len() > RANGES_MAX => {
                Err(WireError::Malformed("too many ranges".into()))
            }
            response => Ok(response),
        }
    }
}

/// Appends a chunk of at most [`CHUNK_BYTES`] as a frame.
pub fn put_chunk(out: &mut Vec<u8>, id: u64, bytes: &[u8]) {
    put_head(out, Kind::Chunk, CHUNK_HEAD_BYTES + bytes.len());
    out.extend_from_slice(&id.to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Appends an offset frame.
pub fn put_offset(out: &mut Vec<u8>, offset: u64) {
    put_head(out, Kind::Offset, 8);
    out.extend_from_slice(&offset.to_be_bytes());
}

impl Block {
    /// Appends the head of a frame with `bytes` of a piece, at most [`BLOCK_BYTES`]. The caller appends the bytes.
    pub fn put(&self, out: &mut Vec<u8>, bytes: u32) {
        put_head(out, Kind::Block, BLOCK_HEAD_BYTES + bytes as usize);
        out.extend_from_slice(&self.id.to_be_bytes());
        for number in [self.piece, self.offset, self.format.bytes] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        out.push(self.format.encoding as u8);
    }

    /// Decodes a block's header.
    ///
    /// # Errors
    /// [`WireError::Unasked`]: its encoding is unknown.
    pub fn decode(bytes: [u8; BLOCK_HEAD_BYTES]) -> Result<Self, WireError> {
        let [fields @ .., a, b, c, d, encoding] = bytes;
        let encodings = [Encoding::Plain, Encoding::Zstd, Encoding::Planes];
        let encoding = *encodings.get(usize::from(encoding)).ok_or(WireError::Unasked("an unknown encoding"))?;
        let (number, format) =
            (u128::from_be_bytes(fields), Format { encoding, bytes: u32::from_be_bytes([a, b, c, d]) });
        Ok(Self { id: (number >> 64) as u64, piece: (number >> 32) as u32, offset: number as u32, format })
    }
}

/// An answer that arrives in chunks.
#[derive(Debug, Default)]
pub struct Blob {
    expected: Option<usize>,
    bytes: Vec<u8>,
}

impl Blob {
    /// Sets the blob's announced size to `bytes`, which must not exceed `most`.
    ///
    /// # Errors
    /// [`WireError::Unasked`]: the blob is too large, or was announced before.
    pub fn expect(&mut self, bytes: u64, most: usize) -> Result<(), WireError> {
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= most && self.expected.is_none());
        self.expected = Some(bytes.ok_or(WireError::Unasked("more than may come"))?);
        Ok(())
    }

    /// Appends a chunk.
    ///
    /// # Errors
    /// [`WireError::Unasked`]: the blob exceeds its announced size.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        if self.bytes.len() + bytes.len() > self.expected.unwrap_or(0) {
            return Err(WireError::Unasked("more bytes than were announced"));
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Takes the blob's bytes. `None` until all have arrived.
    pub fn take(&mut self) -> Option<Vec<u8>> {
        (self.expected? == self.bytes.len()).then(|| std::mem::take(&mut self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn head(frame: &[u8]) -> Head {
        let head = Head::decode(*frame.first_chunk().expect("a head")).expect("valid");
        assert_eq!(frame.len(), HEAD_BYTES + head.bytes as usize);
        head
    }

    fn offer(peers: usize) -> Offer {
        let (name, version) = ("n".repeat(256), "v".repeat(128));
        let peers = vec![PeerId::from_key_bytes([1; 32]); peers];
        Offer { package: PackageId([7; 32]), name, version, install: true, peers }
    }

    #[test]
    fn messages_are_read_as_they_were_written() {
        let package = PackageId([7; 32]);
        let most = crate::serve::Config::default().request_pieces as usize;
        let partial = vec![Selection { piece: Piece(u32::MAX), skipped: [0xff; _] }; most];
        for request in [
            Request::Query { id: 1, query: Query::Catalog([9; 32]) },
            Request::Query { id: 2, query: Query::Manifest(package) },
            Request::Query { id: 2, query: Query::Platform },
            Request::Follow { id: 3, package, partial: partial[..FOLLOW_SELECTIONS_MAX].to_vec() },
            Request::Unfollow { id: 3 },
            Request::Pieces { id: u64::MAX, package, first: 5, count: u32::MAX, partial },
            Request::Cancel { id: 4, piece: 5 },
            Request::Push { id: 5, offer: offer(OFFER_PEERS_MAX) },
            Request::Install { id: 5 },
            Request::Withdraw { id: 5 },
        ] {
            let mut frame = Vec::new();
            request.put(&mut frame);
            assert_eq!(head(&frame).kind, Kind::Control);
            assert_eq!(Request::decode(&frame[HEAD_BYTES..]), Ok(request));
        }
        let most = vec![(u32::MAX, u32::MAX); RANGES_MAX];
        let refused = Response::Push { id: 6, state: PushState::Refused("no".to_owned()) };
        for response in [
            Response::Blob { id: 1, bytes: u64::MAX },
            Response::Has { id: 2, ranges: most },
            Response::End { id: 3 },
            Response::Busy { id: 4, after_ms: 5 },
            refused,
        ] {
            let mut frame = Vec::new();
            response.put(&mut frame);
            assert_eq!(head(&frame).kind, Kind::Control);
            assert_eq!(Response::decode(&frame[HEAD_BYTES..]), Ok(response));
        }
        for encoding in [Encoding::Plain, Encoding::Zstd, Encoding::Planes] {
            let block = Block { id: u64::MAX - 1, piece: 7, offset: u32::MAX, format: Format { encoding, bytes: 9 } };
            let mut frame = Vec::new();
            block.put(&mut frame, 3);
            frame.extend_from_slice(b"abc");
            assert_eq!(head(&frame).kind, Kind::Block);
            assert_eq!(Block::decode(*frame[HEAD_BYTES..].first_chunk().expect("a head")), Ok(block));
        }
        assert!(Block::decode([3; _]).is_err());
    }

    #[test]
    fn frames_and_blobs_are_bounded() {
        let mut frame = Vec::new();
        Request::Push { id: 1, offer: offer(OFFER_PEERS_MAX + 1) }.put(&mut frame);
        assert!(Request::decode(&frame[HEAD_BYTES..]).is_err());
        let head = |kind, bytes: u32| {
            let mut head = [kind; HEAD_BYTES];
            head[1..].copy_from_slice(&bytes.to_be_bytes());
            Head::decode(head)
        };
        assert_eq!(head(3, 9), Err(WireError::Length(9)));
        assert_eq!(head(4, 9), Err(WireError::Kind(4)));
        assert_eq!(head(0, CONTROL_BYTES_MAX + 1), Err(WireError::Length(CONTROL_BYTES_MAX + 1)));
        assert!(head(1, 128 * 1024 + 8).is_ok() && head(1, 128 * 1024 + 9).is_err() && head(1, 8).is_err());
        assert!(head(2, 128 * 1024 + 21).is_ok() && head(2, 128 * 1024 + 22).is_err() && head(2, 21).is_err());
        let mut blob = Blob::default();
        assert!(blob.push(b"a").is_err() && blob.expect(11, 10).is_err());
        assert_eq!(blob.expect(3, 10), Ok(()));
        assert!(blob.expect(3, 10).is_err());
        let mut blob = Blob::default();
        blob.expect(3, 10).expect("fits");
        blob.push(b"ab").expect("fits");
        assert_eq!(blob.take(), None);
        assert!(blob.push(b"cd").is_err());
        blob.push(b"c").expect("fits");
        assert_eq!(blob.take(), Some(b"abc".to_vec()));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_message_or_an_error(bytes in any::<Vec<u8>>(), head in any::<[u8; HEAD_BYTES]>()) {
            let _ = (Request::decode(&bytes), Response::decode(&bytes), Head::decode(head));
        }
    }
}
