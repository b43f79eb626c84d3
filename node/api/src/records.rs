//! The *records* wire format: a track's objects, with in-band notices between them, in one byte stream.
//!
//! A record is `[id: u64 BE][length: u32 BE][payload]`, as an object in `length` framing. If the id is [`NOTICE_ID`], the
//! payload is a [`Notice`] in JSON. So a client learns of a gap at the place and at the time where it happens.
//!
//! A *publication* is one run of the track's publisher, and its *epoch* is its number. A *position* is `EPOCH:ID`.

use banyan_proto::{relay::OBJECT_BYTES_MAX, views::problems::Severity};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::framing::{self, Framing, FramingError, HEAD_BYTES};

/// The media type of a stream of records.
pub const MEDIA_TYPE: &str = "application/vnd.banyan.records";
/// The id that marks a notice. No object has it.
const NOTICE_ID: u64 = u64::MAX;

/// The notice that only shows that the stream is alive.
pub(super) const HEARTBEAT: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\x16{\"notice\":\"heartbeat\"}";

/// Something that a subscriber must know besides the objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// What has happened.
    #[serde(flatten)]
    pub kind: NoticeKind,
    /// For a durable subscriber: the position after this notice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
}

/// The kinds of notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "notice", rename_all = "snake_case")]
pub enum NoticeKind {
    /// The position at which the durable subscriber begins.
    Start,
    /// The next objects belong to the publication that the position names.
    Publication,
    /// The publication that has just begun repeats an earlier one, which has forked or was taken over.
    Repeats {
        /// The earlier publication.
        epoch: u64,
        /// The id in it that corresponds to the new publication's first object.
        from: u64,
    },
    /// The source of the next objects was split by this framing. Until the first such notice, they have none.
    Framing {
        /// `None` if a program has sent the objects one by one.
        framing: Option<Framing>,
    },
    /// The objects `from..to` are missing.
    Gap {
        /// The first missing id.
        from: u64,
        /// The first id after the missing ones.
        to: u64,
    },
    /// The publication is complete.
    Complete,
    /// The publication stopped without an end marker, and an unknown number of objects may be missing.
    BrokenOff,
    /// No member knows the position, and objects or whole publications may be missing.
    Forgotten,
    /// The durable subscriber has skipped all or part of a publication whose members were unreachable.
    PassedOver,
    /// The publisher's node is gone.
    OriginLost,
    /// The track has a publisher again.
    OriginBack,
    /// A notice that this version does not know.
    #[serde(other)]
    Unknown,
}

impl NoticeKind {
    /// The notice's severity: whether objects are known to be missing, may be missing, or neither.
    pub const fn severity(self) -> Option<Severity> {
        match self {
            Self::Gap { .. } | Self::PassedOver => Some(Severity::Error),
            Self::BrokenOff | Self::Forgotten | Self::OriginLost => Some(Severity::Warning),
            Self::Start
            | Self::Publication
            | Self::Repeats { .. }
            | Self::Framing { .. }
            | Self::Complete
            | Self::OriginBack
            | Self::Unknown => None,
        }
    }
}

/// A notice as it is sent.
#[derive(Serialize)]
struct WithSeverity<'a> {
    #[serde(flatten)]
    notice: &'a Notice,
    #[serde(skip_serializing_if = "Option::is_none")]
    severity: Option<Severity>,
}

impl Notice {
    /// Appends the notice's record to `out`.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let json = serde_json::to_vec(&WithSeverity { notice: self, severity: self.kind.severity() })
            .expect("a notice has text keys");
        out.put_slice(&framing::head(NOTICE_ID, json.len()));
        out.put_slice(&json);
    }
}

/// One whole record.
#[derive(Debug, PartialEq, Eq)]
pub enum Record {
    /// An object of the track.
    Object {
        /// The object's id.
        id: u64,
        /// The object's bytes.
        payload: Bytes,
    },
    /// A notice between objects.
    Notice(Notice),
}

/// Reads records from the chunks of a stream. A payload that lies within one chunk is not copied.
#[derive(Debug, Default)]
pub struct RecordReader {
    chunk: Bytes,
    /// The id and length of the record whose payload comes next.
    head: Option<(u64, usize)>,
    /// The beginning of a head or payload that did not end in its chunk.
    held: BytesMut,
}

impl RecordReader {
    /// Adds the next chunk. All records of the previous chunk must have been taken.
    pub fn push(&mut self, chunk: Bytes) {
        self.chunk = chunk;
    }

    /// The next record that is complete.
    pub fn next_record(&mut self) -> Result<Option<Record>, FramingError> {
        let (id, length) = match self.head {
            Some(head) => head,
            None => {
                let Some(mut head) = self.take(HEAD_BYTES) else { return Ok(None) };
                *self.head.insert((head.get_u64(), head.get_u32() as usize))
            }
        };
        if length > OBJECT_BYTES_MAX {
            return Err(FramingError::TooLarge);
        }
        let Some(payload) = self.take(length) else { return Ok(None) };
        self.head = None;
        if id != NOTICE_ID {
            return Ok(Some(Record::Object { id, payload }));
        }
        let unknown = Notice { kind: NoticeKind::Unknown, position: None };
        Ok(Some(Record::Notice(serde_json::from_slice(&payload).unwrap_or(unknown))))
    }

    /// The next `length` bytes, once they have all come.
    fn take(&mut self, length: usize) -> Option<Bytes> {
        if self.held.is_empty() && self.chunk.len() >= length {
            return Some(self.chunk.split_to(length));
        }
        let part = self.chunk.split_to(self.chunk.len().min(length - self.held.len()));
        self.held.extend_from_slice(&part);
        if self.held.len() < length { None } else { Some(self.held.split().freeze()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_the_same_however_the_stream_is_cut() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut written = Vec::new();
            let mut stream = BytesMut::new();
            for id in 0..200 {
                if rng.u8(..5) == 0 {
                    let notice =
                        Notice { kind: NoticeKind::Gap { from: id, to: u64::MAX }, position: Some("7:end".into()) };
                    notice.encode(&mut stream);
                    written.push(Record::Notice(notice));
                } else {
                    let payload = Bytes::from(vec![rng.u8(..); rng.usize(..40)]);
                    stream.put_slice(&framing::head(id, payload.len()));
                    stream.put_slice(&payload);
                    written.push(Record::Object { id, payload });
                }
            }
            let mut reader = RecordReader::default();
            let mut read = Vec::new();
            while !stream.is_empty() {
                reader.push(stream.split_to(rng.usize(1..100).min(stream.len())).freeze());
                while let Some(record) = reader.next_record().expect("they are valid") {
                    read.push(record);
                }
            }
            assert_eq!(read, written, "seed {seed}");
        }
    }

    #[test]
    fn a_heartbeat_is_one_whole_notice() {
        let mut reader = RecordReader::default();
        reader.push(HEARTBEAT.repeat(2).into());
        for _ in 0..2 {
            let unknown = Notice { kind: NoticeKind::Unknown, position: None };
            assert_eq!(reader.next_record(), Ok(Some(Record::Notice(unknown))));
        }
        assert!(reader.chunk.is_empty());
    }

    #[test]
    fn a_notice_of_a_later_version_keeps_its_position() {
        let notice: Notice = serde_json::from_str(r#"{"notice":"new","more":1,"position":"1:2"}"#).expect("is read");
        assert_eq!(notice, Notice { kind: NoticeKind::Unknown, position: Some("1:2".into()) });
    }
}
