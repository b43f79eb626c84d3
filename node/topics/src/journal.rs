//! The format of the file of retained values: a header with the version, then records that are only ever appended.
//!
//! A record is a length (4 bytes, big-endian), a message as on the wire, and the first 8 bytes of the BLAKE3 hash of both. In
//! place of the message's age stands its *lag*: how much older the stamp is than the message. With it the age follows from the
//! wall clock, even if the writer's clock is slow.
//!
//! The highest bit of the length marks a record of the write-ahead log, which is no retained value.
//!
//! A crash can only truncate the last record. If a topic has several records, the last one wins.

use std::{collections::BTreeMap, sync::Arc};

use crate::{Message, Micros, legacy, wire::Field};

/// The beginning of a file of this version.
pub const HEADER: &[u8] = b"banyan-values 2\n";
/// The beginning of a file of any version.
const NAME: &[u8] = b"banyan-values ";
const CHECKSUM_BYTES: usize = 8;
/// The bit in the length of a record of the write-ahead log.
const LOGGED: u32 = 1 << 31;

/// The error for a file whose header names another version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not a file of retained messages in version 1 or 2; a newer version of Banyan may have written it")]
pub struct UnknownFormat;

/// The contents of a file of retained values.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The retained value of each topic.
    pub values: Vec<Arc<Message>>,
    /// The write-ahead log, for [`Topics::restore_wal`](crate::Topics::restore_wal).
    pub logged: Vec<Arc<Message>>,
    /// Whether the file has corrupt bytes, other than a truncated last record. The intact records are still in `values`.
    pub damaged: bool,
    /// Whether the file ends within its header or a record.
    pub truncated: bool,
}

/// A retained value or a message of the write-ahead log that is to be saved, with its lag. It shares the message's memory.
#[derive(Debug)]
pub struct Record {
    pub(crate) message: Arc<Message>,
    pub(crate) lag: Micros,
    pub(crate) is_logged: bool,
}

impl Record {
    /// Appends the record.
    pub fn append(&self, out: &mut Vec<u8>) {
        let at = out.len();
        out.extend([0; 4]);
        self.message.put(out, self.message.written + self.lag);
        let length = (out.len() - at - 4) as u32 | if self.is_logged { LOGGED } else { 0 };
        out[at..at + 4].copy_from_slice(&length.to_be_bytes());
        let hash = blake3::hash(&out[at..]);
        out.extend(&hash.as_bytes()[..CHECKSUM_BYTES]);
    }
}

/// Reads a file.
///
/// # Errors
/// [`UnknownFormat`].
pub fn load(file: &[u8]) -> Result<Loaded, UnknownFormat> {
    if HEADER.starts_with(file) {
        return Ok(Loaded { truncated: file != HEADER, ..Loaded::default() });
    }
    let records = file.strip_prefix(HEADER).or_else(|| file.strip_prefix(legacy::VALUES_HEADER));
    let version = file.strip_prefix(NAME).and_then(|rest| rest.split(|byte| *byte == b'\n').next());
    if records.is_none() && version.is_some_and(|version| !version.is_empty() && version.iter().all(u8::is_ascii_digit))
    {
        return Err(UnknownFormat);
    }
    // Without a header the file is damaged. Its records are still found by their checksums.
    let (mut rest, mut skipping) = (records.unwrap_or(file), records.is_none());
    let (mut values, mut logged, mut damaged) = (BTreeMap::new(), Vec::new(), false);
    while !rest.is_empty() {
        if let Some((message, is_logged, after)) = record(rest) {
            if is_logged {
                logged.push(message);
            } else {
                values.insert(message.topic().clone(), message);
            }
            (rest, damaged, skipping) = (after, damaged || skipping, false);
            continue;
        }
        if !skipping && is_cut_off(rest) {
            break;
        }
        (rest, skipping) = (&rest[1..], true);
    }
    Ok(Loaded {
        values: values.into_values().collect(),
        logged,
        damaged: damaged || skipping,
        truncated: !rest.is_empty(),
    })
}

/// The first record's message, whether it is of the write-ahead log, and the bytes behind it.
fn record(bytes: &[u8]) -> Option<(Arc<Message>, bool, &[u8])> {
    let head = u32::from_be_bytes(*bytes.first_chunk()?);
    let length = (head & !LOGGED) as usize;
    let (hashed, rest) = bytes.split_at_checked(length.checked_add(4)?)?;
    let (checksum, rest) = rest.split_at_checked(CHECKSUM_BYTES)?;
    let mut body = &hashed[4..];
    let message = Arc::<Message>::take(&mut body, 0).filter(|_| body.is_empty())?;
    if !blake3::hash(hashed).as_bytes().starts_with(checksum) {
        return None;
    }
    Some((
        Arc::new(Message { written: 0, lag: -message.written, ..Arc::unwrap_or_clone(message) }),
        head & LOGGED != 0,
        rest,
    ))
}

/// Whether `bytes` is a truncated last record.
/// Not so if it holds a whole message of another length: the length is then corrupt.
fn is_cut_off(bytes: &[u8]) -> bool {
    let Some((length, body)) = bytes.split_first_chunk() else { return true };
    let (length, mut rest) = ((u32::from_be_bytes(*length) & !LOGGED) as usize, body);
    length <= crate::wire::LARGE_FRAME_BYTES_MAX
        && body.len() < length + CHECKSUM_BYTES
        && (Arc::<Message>::take(&mut rest, 0).is_none() || body.len() - rest.len() == length)
}

#[cfg(test)]
mod tests {
    use banyan_gossip::PeerId;

    use super::*;
    use crate::{Draft, MessageId};

    /// A file of ten topics, and where each record ends.
    fn file() -> (Vec<u8>, Vec<usize>) {
        let mut file = HEADER.to_vec();
        let ends = (0..10).map(|number| {
            let id = MessageId { writer: PeerId::from_key_bytes([1; 32]), epoch: 2, number };
            let draft = Draft::new(format!("t/{number}").parse().expect("valid"), vec![7; number as usize * 9].into());
            let message = Arc::new(Message { id, draft, stamp: 3, written: 4, lag: 0, will: None });
            Record { message, lag: 0, is_logged: false }.append(&mut file);
            file.len()
        });
        let ends = ends.collect();
        (file, ends)
    }

    #[test]
    fn a_file_that_is_cut_anywhere_gives_every_whole_record() {
        let (file, ends) = file();
        for cut in 0..=file.len() {
            let loaded = load(&file[..cut]).expect("it has the header");
            assert_eq!(loaded.truncated, cut != HEADER.len() && !ends.contains(&cut));
            assert_eq!((loaded.values.len(), loaded.damaged), (ends.iter().filter(|end| **end <= cut).count(), false));
        }
    }

    #[test]
    fn a_changed_byte_costs_one_record_and_is_reported() {
        let (file, _) = file();
        for at in HEADER.len()..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 0x10;
            let loaded = load(&changed).expect("it has the header");
            assert_eq!((loaded.values.len(), loaded.damaged), (9, true), "byte {at}");
        }
    }

    #[test]
    fn a_zeroed_beginning_costs_only_the_records_in_it() {
        for from in 0..HEADER.len() {
            let (mut file, ends) = file();
            file[from..ends[1] + 4].fill(0);
            let loaded = load(&file).expect("it names no other version");
            assert_eq!((loaded.values.len(), loaded.damaged), (7, true), "from byte {from}");
        }
    }

    #[test]
    fn another_version_is_refused() {
        assert_eq!(load(b"banyan-values 3\n").map(drop), Err(UnknownFormat));
    }
}
