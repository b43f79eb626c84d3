//! DNS messages (RFC 1035) with the record types of service discovery.
//!
//! A malformed record is skipped. The crate `simple-dns` would reject the whole packet, with the good records in it.

use std::{collections::BTreeMap, net::IpAddr};

/// Longest packet that is sent, in bytes: with its IPv6 and UDP headers it fits the smallest MTU, 1,280.
pub const SEND_BYTES_MAX: usize = 1_232;
/// Longest packet that is read, in bytes (RFC 6762, 17).
pub const READ_BYTES_MAX: usize = 9_000;
/// Maximum number of entries in each section of a message.
const ENTRIES_MAX: usize = 512;
/// Longest name, in bytes (RFC 6762, appendix C).
const NAME_BYTES_MAX: usize = 255;
/// Maximum number of compression pointers followed in one name.
const POINTERS_MAX: usize = 16;

/// Record types.
pub(super) mod kind {
    pub(crate) const A: u16 = 1;
    pub(crate) const PTR: u16 = 12;
    pub(crate) const TXT: u16 = 16;
    pub(crate) const AAAA: u16 = 28;
    pub(crate) const SRV: u16 = 33;
    pub(crate) const NSEC: u16 = 47;
    pub(crate) const ANY: u16 = 255;
}

const CLASS_INTERNET: u16 = 1;
const CLASS_ANY: u16 = 255;
/// The top bit of a class: "answer by unicast" in a question, "flush the cache" in a record.
const CLASS_FLAG: u16 = 0x8000;
const FLAG_RESPONSE: u16 = 0x8000;
const FLAG_AUTHORITATIVE: u16 = 0x0400;
const FLAG_TRUNCATED: u16 = 0x0200;
/// The mask of the opcode and response code. Messages with either set must be ignored (RFC 6762, 18.3 and 18.11).
const OPCODE_AND_RCODE: u16 = 0x780f;

/// A domain name in lower case, stored as length-prefixed labels without the terminating zero.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(Vec<u8>);

impl Name {
    /// Parses a name in dotted form. Each label must have 1 to 63 bytes.
    pub(super) fn new(dotted: &str) -> Self {
        let mut name = Self::default();
        dotted.split('.').for_each(|label| name.push(label.as_bytes()));
        name
    }

    fn push(&mut self, label: &[u8]) {
        self.0.push(label.len() as u8);
        self.0.extend(label.iter().map(u8::to_ascii_lowercase));
    }

    /// An upper bound on the name's encoded length in a packet that already contains the name `earlier`.
    pub(super) fn compressed_len(&self, earlier: &Self) -> usize {
        match self.0.first().map(|length| self.0.split_at(1 + usize::from(*length))) {
            Some((label, parent)) if parent == earlier.0 => label.len() + 2,
            _ => self.0.len() + 1,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Question {
    pub(super) name: Name,
    pub(super) kind: u16,
    /// The asker prefers an answer by unicast.
    pub(super) unicast: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) name: Name,
    pub(super) ttl_s: u32,
    /// The record replaces all cached records of its name and type.
    pub(super) flush: bool,
    pub(super) data: Data,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Data {
    Ip(IpAddr),
    Ptr(Name),
    /// Strings of at most 255 bytes each.
    Txt(Vec<Vec<u8>>),
    Srv {
        port: u16,
        target: Name,
    },
    /// The name has records of only these types, all below 256 (RFC 6762, 6.1). Sent, but never read.
    Nsec(Vec<u16>),
}

impl Data {
    pub(super) const fn kind(&self) -> u16 {
        match self {
            Self::Ip(IpAddr::V4(_)) => kind::A,
            Self::Ip(IpAddr::V6(_)) => kind::AAAA,
            Self::Ptr(_) => kind::PTR,
            Self::Txt(_) => kind::TXT,
            Self::Srv { .. } => kind::SRV,
            Self::Nsec(_) => kind::NSEC,
        }
    }
}

/// A query or a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Message {
    pub(super) id: u16,
    pub(super) is_response: bool,
    /// More known answers of this query follow in another packet.
    pub(super) is_truncated: bool,
    pub(super) questions: Vec<Question>,
    /// In a query, the answers that the asker knows already.
    pub(super) answers: Vec<Record>,
    pub(super) additional: Vec<Record>,
}

impl Message {
    /// Reads a packet, leaving out the authority section and records of other types. `None`: the packet must be ignored.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader { bytes, at: 0 };
        let [id, flags, questions, answers, authorities, additional] = reader.words()?;
        let too_many = [questions, answers, authorities, additional].iter().any(|n| usize::from(*n) > ENTRIES_MAX);
        if too_many || flags & OPCODE_AND_RCODE != 0 {
            return None;
        }
        let (is_response, is_truncated) = (flags & FLAG_RESPONSE != 0, flags & FLAG_TRUNCATED != 0);
        let mut message = Self { id, is_response, is_truncated, ..Self::default() };
        for _ in 0..questions {
            let (name, [kind, class]) = (reader.name()?, reader.words()?);
            if matches!(class & !CLASS_FLAG, CLASS_INTERNET | CLASS_ANY) {
                message.questions.push(Question { name, kind, unicast: class & CLASS_FLAG != 0 });
            }
        }
        message.answers = reader.records(answers)?;
        reader.records(authorities)?;
        message.additional = reader.records(additional)?;
        Some(message)
    }

    /// Writes the packet, with compressed names.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        let response = if self.is_response { FLAG_RESPONSE | FLAG_AUTHORITATIVE } else { 0 };
        let flags = response | if self.is_truncated { FLAG_TRUNCATED } else { 0 };
        writer.words(&[self.id, flags]);
        writer.words(&[self.questions.len(), self.answers.len(), 0, self.additional.len()].map(|count| count as u16));
        for question in &self.questions {
            writer.name(&question.name);
            writer.words(&[question.kind, class(question.unicast)]);
        }
        self.answers.iter().chain(&self.additional).for_each(|record| writer.record(record));
        writer.bytes
    }
}

/// The class field of a question or record, with its top bit set to `flag`.
const fn class(flag: bool) -> u16 {
    if flag { CLASS_INTERNET | CLASS_FLAG } else { CLASS_INTERNET }
}

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.at..self.at + length)?;
        self.at += length;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1).map(|bytes| bytes[0])
    }

    fn words<const N: usize>(&mut self) -> Option<[u16; N]> {
        let bytes = self.take(2 * N)?;
        Some(std::array::from_fn(|nth| u16::from_be_bytes([bytes[2 * nth], bytes[2 * nth + 1]])))
    }

    fn name(&mut self) -> Option<Name> {
        let (mut name, mut end, mut pointers) = (Name::default(), None, 0);
        while name.0.len() <= NAME_BYTES_MAX && pointers <= POINTERS_MAX {
            match self.byte()? {
                0 => {
                    self.at = end.unwrap_or(self.at);
                    return Some(name);
                }
                length @ 1..=63 => name.push(self.take(usize::from(length))?),
                high @ 0xc0.. => {
                    let target = usize::from(u16::from_be_bytes([high & 0x3f, self.byte()?]));
                    end.get_or_insert(self.at);
                    (self.at, pointers) = (target, pointers + 1);
                }
                _ => return None,
            }
        }
        None
    }

    fn records(&mut self, count: u16) -> Option<Vec<Record>> {
        let mut records = Vec::new();
        for _ in 0..count {
            let (name, [kind, class, ttl_high, ttl_low, length]) = (self.name()?, self.words()?);
            let at = self.at;
            self.take(usize::from(length))?;
            // Skip a record that cannot be parsed, and keep the others.
            let data = Reader { bytes: &self.bytes[..self.at], at }.data(kind);
            if let Some(data) = data.filter(|_| class & !CLASS_FLAG == CLASS_INTERNET) {
                let ttl_s = u32::from(ttl_high) << 16 | u32::from(ttl_low);
                records.push(Record { name, ttl_s, flush: class & CLASS_FLAG != 0, data });
            }
        }
        Some(records)
    }

    /// Reads the data of a record, which ends where `self.bytes` ends.
    fn data(mut self, kind: u16) -> Option<Data> {
        let rest = &self.bytes[self.at..];
        Some(match kind {
            kind::A => Data::Ip(<[u8; 4]>::try_from(rest).ok()?.into()),
            kind::AAAA => Data::Ip(<[u8; 16]>::try_from(rest).ok()?.into()),
            kind::PTR => Data::Ptr(self.name()?),
            kind::SRV => Data::Srv { port: self.words::<3>()?[2], target: self.name()? },
            kind::TXT => {
                let mut texts = Vec::new();
                while let Some(length) = self.byte() {
                    texts.push(self.take(usize::from(length))?.to_vec());
                }
                Data::Txt(texts)
            }
            _ => return None,
        })
    }
}

#[derive(Default)]
struct Writer<'a> {
    bytes: Vec<u8>,
    /// The offset of each name suffix that has been written in full.
    suffixes: BTreeMap<&'a [u8], u16>,
}

impl<'a> Writer<'a> {
    fn words(&mut self, words: &[u16]) {
        self.bytes.extend(words.iter().flat_map(|word| word.to_be_bytes()));
    }

    fn name(&mut self, name: &'a Name) {
        let mut rest = &name.0[..];
        while let Some(length) = rest.first() {
            if let Some(offset) = self.suffixes.get(rest).copied() {
                return self.words(&[0xc000 | offset]);
            }
            if self.bytes.len() < 0x4000 {
                self.suffixes.insert(rest, self.bytes.len() as u16);
            }
            let (label, after) = rest.split_at(1 + usize::from(*length));
            self.bytes.extend(label);
            rest = after;
        }
        self.bytes.push(0);
    }

    fn record(&mut self, record: &'a Record) {
        self.name(&record.name);
        self.words(&[record.data.kind(), class(record.flush), (record.ttl_s >> 16) as u16, record.ttl_s as u16, 0]);
        let start = self.bytes.len();
        match &record.data {
            Data::Ip(IpAddr::V4(ip)) => self.bytes.extend(ip.octets()),
            Data::Ip(IpAddr::V6(ip)) => self.bytes.extend(ip.octets()),
            Data::Ptr(target) => self.name(target),
            Data::Txt(texts) => {
                for text in texts {
                    self.bytes.push(text.len() as u8);
                    self.bytes.extend(text);
                }
            }
            Data::Srv { port, target } => {
                self.words(&[0, 0, *port]);
                // Uncompressed, because one-shot resolvers need that (RFC 6762, 18.14).
                self.bytes.extend(target.0.iter().chain(&[0]));
            }
            Data::Nsec(kinds) => {
                self.name(&record.name);
                let mut bitmap = vec![0; usize::from(kinds.iter().max().map_or(0, |kind| kind / 8)) + 1];
                kinds.iter().for_each(|kind| bitmap[usize::from(kind / 8)] |= 0x80 >> (kind % 8));
                self.bytes.extend([0, bitmap.len() as u8].iter().chain(&bitmap));
            }
        }
        let length = (self.bytes.len() - start) as u16;
        self.bytes[start - 2..start].copy_from_slice(&length.to_be_bytes());
    }
}
