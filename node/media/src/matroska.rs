//! Matroska and WebM (RFC 9559). The header is everything before the first cluster.
//!
//! Elements are scanned as a flat sequence, so segments and clusters may have an unknown size. After an unknown
//! element, the stream is plain data up to the next cluster or header.

use banyan_proto::relay::OBJECT_BYTES_MAX;

use super::{
    Format, HEADER_BYTES_MAX, Kind, Step,
    ebml::{Element, child, elements, number},
    fields::{next_magic_offset, u8_at},
};

/// Maximum size of the EBML header, which names the document type, in bytes.
const EBML_BYTES_MAX: u64 = 1024;

const EBML: u32 = 0x1A45_DFA3;
const DOC_TYPE: u32 = 0x4282;
const SEGMENT: u32 = 0x1853_8067;
const TRACKS: u32 = 0x1654_AE6B;
const TRACK_ENTRY: u32 = 0xAE;
const TRACK_NUMBER: u32 = 0xD7;
const TRACK_TYPE: u32 = 0x83;
const CLUSTER: u32 = 0x1F43_B675;
const SIMPLE_BLOCK: u32 = 0xA3;
const BLOCK_GROUP: u32 = 0xA0;
const BLOCK: u32 = 0xA1;
const REFERENCE_BLOCK: u32 = 0xFB;
/// The other children of a cluster: timestamp, position, previous size, silent tracks, encrypted block, void, checksum.
const OTHER_CLUSTER_CHILDREN: [u32; 7] = [0xE7, 0xA7, 0xAB, 0x5854, 0xAF, 0xEC, 0xBF];
/// The other children of a segment: seek head, info, tracks, cues, tags, chapters, attachments.
const OTHER_SEGMENT_CHILDREN: [u32; 7] =
    [0x114D_9B74, 0x1549_A966, TRACKS, 0x1C53_BB6B, 0x1254_C367, 0x1043_A770, 0x1941_A469];

/// Finds clusters whose video begins with a key frame.
#[derive(Debug, Default)]
pub(super) struct Matroska {
    /// The number of buffered bytes scanned so far. Only complete elements count.
    scanned: usize,
    /// Number of the first track that is video.
    video: Option<u64>,
    /// Whether sync was lost. The next header or cluster restores it.
    is_out_of_sync: bool,
}

/// The result of checking one child element of a cluster, to decide whether the cluster is a start point.
enum ClusterEvidence {
    Nothing,
    /// The cluster's first video block, and whether it is a key frame.
    Video {
        key: bool,
    },
    /// More bytes are needed.
    More,
}

/// The document type at the beginning of a stream. `None` if more bytes are needed, `Some(None)` if there is none.
pub(super) fn doc_type(bytes: &[u8]) -> Option<Option<&[u8]>> {
    let length = bytes.len().min(4);
    if bytes[..length] != EBML.to_be_bytes()[..length] {
        return Some(None);
    }
    let element = Element::read(bytes)?;
    if element.body_bytes > EBML_BYTES_MAX { Some(None) } else { Some(child(element.complete_body()?, DOC_TYPE)) }
}

impl Format for Matroska {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        let Some(element) = Element::read(bytes) else { return Step::More };
        self.is_out_of_sync &= !matches!(element.id, EBML | CLUSTER);
        let step = match element.id {
            _ if self.is_out_of_sync => self.resynchronise(bytes),
            EBML => self.header(bytes),
            CLUSTER => self.cluster(bytes, element.head_bytes),
            SEGMENT => Step::take(element.head_bytes, Kind::Plain),
            id if (is_cluster_child(id) || OTHER_SEGMENT_CHILDREN.contains(&id))
                && element.body_bytes <= OBJECT_BYTES_MAX as u64 =>
            {
                Step::Take(element.head_bytes as u64 + element.body_bytes, Kind::Plain)
            }
            _ => self.resynchronise(bytes),
        };
        if step != Step::More {
            self.scanned = 0;
        }
        step
    }
}

impl Matroska {
    /// Resynchronises at the next header or cluster.
    fn resynchronise(&mut self, bytes: &[u8]) -> Step {
        self.is_out_of_sync = true;
        Step::take(next_magic_offset(bytes, &[EBML.to_be_bytes(), CLUSTER.to_be_bytes()]), Kind::Plain)
    }

    /// Scans the header up to the first cluster.
    fn header(&mut self, bytes: &[u8]) -> Step {
        while let Some(element) = bytes.get(self.scanned..).and_then(Element::read) {
            match element.id {
                CLUSTER => return Step::take(self.scanned, Kind::Header),
                SEGMENT => {
                    self.scanned += element.head_bytes;
                    continue;
                }
                0 => return self.resynchronise(bytes),
                _ if element.body_bytes > HEADER_BYTES_MAX as u64 => return Step::PassThrough,
                _ => {}
            }
            let Some(body) = element.complete_body() else { return Step::More };
            if element.id == TRACKS {
                self.video = video_track(body);
            }
            self.scanned += element.head_bytes + body.len();
        }
        Step::More
    }

    /// Scans a cluster up to its first video block.
    fn cluster(&mut self, bytes: &[u8], head_bytes: usize) -> Step {
        if self.video.is_none() {
            return Step::take(head_bytes, Kind::Start);
        }
        self.scanned = self.scanned.max(head_bytes);
        while let Some(element) = bytes.get(self.scanned..).and_then(Element::read) {
            if !is_cluster_child(element.id) || element.body_bytes > HEADER_BYTES_MAX as u64 {
                // The cluster has no video, or is malformed.
                return Step::take(self.scanned, Kind::Plain);
            }
            match self.evidence(&element) {
                ClusterEvidence::Nothing => self.scanned += element.head_bytes + element.body_bytes as usize,
                ClusterEvidence::Video { key } => {
                    return Step::take(self.scanned, if key { Kind::Start } else { Kind::Plain });
                }
                ClusterEvidence::More => return Step::More,
            }
        }
        Step::More
    }

    fn evidence(&self, element: &Element<'_>) -> ClusterEvidence {
        let block = match element.id {
            SIMPLE_BLOCK => Some(element.body),
            BLOCK_GROUP => match element.complete_body() {
                Some(group) => child(group, BLOCK),
                None => return ClusterEvidence::More,
            },
            _ => return ClusterEvidence::Nothing,
        };
        // A block begins with its track number, a two-byte timestamp and flags.
        let head = block.and_then(|block| number(block).and_then(|(track, at)| Some((track, u8_at(block, at + 2)?))));
        match head {
            None if element.complete_body().is_none() => ClusterEvidence::More,
            Some((track, flags)) if self.video == Some(track) => ClusterEvidence::Video {
                key: if element.id == SIMPLE_BLOCK {
                    flags & 0x80 != 0
                } else {
                    child(element.body, REFERENCE_BLOCK).is_none()
                },
            },
            _ => ClusterEvidence::Nothing,
        }
    }
}

fn is_cluster_child(id: u32) -> bool {
    matches!(id, SIMPLE_BLOCK | BLOCK_GROUP) || OTHER_CLUSTER_CHILDREN.contains(&id)
}

/// The number of the first track that is video.
fn video_track(tracks: &[u8]) -> Option<u64> {
    let mut entries = elements(tracks).filter(|element| element.id == TRACK_ENTRY).map(|entry| entry.body);
    let number = child(entries.find(|entry| child(entry, TRACK_TYPE) == Some(&[1]))?, TRACK_NUMBER)?;
    Some(number.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}
