//! Tar archives: POSIX (ustar, pax) and GNU, with files, folders and links.
//!
//! Parsed here rather than by a crate, so that the memory for untrusted names and attributes is bounded.

use std::io::{self, Read};

use super::{
    Sink, UnpackError,
    sink::FileAttributes,
    sparse::{Keys, Sparse},
};
use crate::store::parent;

const BLOCK_BYTES: usize = 512;
const SECOND_NS: i64 = 1_000_000_000;
/// Maximum size of an entry's extended attributes, in bytes.
const ATTRIBUTES_BYTES_MAX: u64 = 64 * 1024;

/// Unpacks a tar archive. The archive ends at a block of zeros, or at the end of the input.
pub(super) fn unpack(archive: &str, input: &mut dyn Read, into: &mut Sink<'_>) -> Result<(), UnpackError> {
    let reading = |error| UnpackError::reading(archive, error);
    let bad = |reason: &str| UnpackError::Archive { path: archive.to_owned(), reason: reason.to_owned() };
    let mut next = Attributes::default();
    while let Some(header) = read_block(input).map_err(reading)? {
        if header == [0; BLOCK_BYTES] {
            // The end is two such blocks. One alone, before other data, is a header that was wiped.
            if read_block(input).map_err(reading)?.is_some_and(|next| next != header) {
                return Err(bad("a header is damaged"));
            }
            break;
        }
        if !is_checksum_right(&header) {
            return Err(bad("a header is damaged"));
        }
        let kind = header[156];
        let own_size = number(&header[124..136]).ok_or_else(|| bad("a size is not a number"))?;
        match kind {
            b'L' | b'K' | b'x' | b'g' => {
                if own_size > ATTRIBUTES_BYTES_MAX {
                    return Err(bad("the attributes of an entry are too long"));
                }
                let mut bytes = Vec::new();
                input.take(own_size).read_to_end(&mut bytes).map_err(reading)?;
                skip(input, padding(own_size)).map_err(reading)?;
                if bytes.len() as u64 != own_size {
                    return Err(bad("it ends in an entry"));
                }
                let name = || text(until_zero(&bytes)).ok_or_else(|| bad("a name is not UTF-8"));
                match kind {
                    b'L' => next.path = Some(name()?),
                    b'K' => next.link = Some(name()?),
                    b'x' => {
                        next.read(&bytes).ok_or_else(|| bad("the attributes of an entry are damaged or not known"))?
                    }
                    // Global headers hold only times and comments, and are ignored.
                    _ => {}
                }
                continue;
            }
            _ => {}
        }
        let Attributes { path, size, link, sparse, modified_ns } = std::mem::take(&mut next);
        let name = sparse.as_ref().and_then(|keys| keys.name.clone()).or(path);
        let path = match name {
            Some(path) => path,
            None => header_path(&header).ok_or_else(|| bad("a name is not UTF-8"))?,
        };
        let size = size.unwrap_or(own_size);
        // Folders end with a slash, and many archives begin all names with `./`.
        let name = path.trim_start_matches("./").trim_end_matches('/');
        let mode = number(&header[100..108]).map(|mode| (mode & 0o777) as u32);
        match kind {
            b'0' | b'7' | b'S' | 0 if !path.ends_with('/') => {
                let in_header = || i64::try_from(number(&header[136..148])?).ok()?.checked_mul(SECOND_NS);
                let executable = mode.is_some_and(|mode| mode & 0o100 != 0);
                let attributes = FileAttributes { executable, mode, modified_ns: modified_ns.or_else(in_header) };
                let (sparse, map_bytes) = match (sparse, kind) {
                    (_, b'S') => (Some(Sparse::read_gnu(&header, input, number).map_err(reading)?), 0),
                    (Some(keys), _) => {
                        let (sparse, read) = keys.parts(&mut input.take(size)).map_err(reading)?;
                        (Some(sparse), read)
                    }
                    (None, _) => (None, 0),
                };
                let data_bytes = size - map_bytes;
                let mut data = input.take(data_bytes);
                let is_whole = match sparse {
                    Some(sparse) if !sparse.is_consistent_with(data_bytes) => {
                        return Err(bad("the map of a sparse file is damaged"));
                    }
                    Some(sparse) => {
                        let bytes = sparse.bytes;
                        into.file(name, attributes, archive, &mut sparse.expand(&mut data))? == bytes
                    }
                    None => into.file(name, attributes, archive, &mut data)? == data_bytes,
                };
                if !is_whole {
                    return Err(bad("it ends in a file"));
                }
                skip(input, padding(size)).map_err(reading)?;
            }
            b'5' | b'0' | 0 if size == 0 => {
                if !name.is_empty() && name != "." {
                    into.dir(name, mode)?;
                }
            }
            b'1' | b'2' => {
                let to = link.or_else(|| text(until_zero(&header[157..257])));
                let to = to.ok_or_else(|| bad("a name is not UTF-8"))?;
                // The target of a hard link is relative to the top of the archive.
                let dir = if kind == b'1' { "" } else { parent(name) };
                into.link(name, dir, &to, archive)?;
                skip(input, size.next_multiple_of(BLOCK_BYTES as u64)).map_err(reading)?;
            }
            // The label of a volume.
            b'V' if size == 0 => {}
            _ => return Err(UnpackError::Kind(path)),
        }
    }
    Ok(())
}

/// Whether `bytes` begin with the header of an entry.
pub(super) fn is_header(bytes: &[u8]) -> bool {
    bytes.first_chunk::<BLOCK_BYTES>().is_some_and(is_checksum_right)
}

/// The attributes that extended headers give the next entry.
#[derive(Default)]
struct Attributes {
    path: Option<String>,
    size: Option<u64>,
    link: Option<String>,
    sparse: Option<Keys>,
    modified_ns: Option<i64>,
}

impl Attributes {
    /// Reads records: `LENGTH KEY=VALUE\n`.
    fn read(&mut self, mut records: &[u8]) -> Option<()> {
        while !records.is_empty() {
            let space = records.iter().position(|byte| *byte == b' ')?;
            let len: usize = std::str::from_utf8(&records[..space]).ok()?.parse().ok()?;
            let (record, rest) = records.split_at_checked(len)?;
            let record = record.get(space + 1..)?.strip_suffix(b"\n")?;
            let equals = record.iter().position(|byte| *byte == b'=')?;
            let (key, value) = (&record[..equals], &record[equals + 1..]);
            match key {
                b"path" => self.path = Some(text(value)?),
                b"size" => self.size = Some(text(value)?.parse().ok()?),
                b"mtime" => self.modified_ns = text(value).as_deref().and_then(pax_time),
                b"linkpath" => self.link = Some(text(value)?),
                _ => {
                    if let Some(key) = key.strip_prefix(b"GNU.sparse.") {
                        self.sparse.get_or_insert_default().read(key, &text(value)?)?;
                    }
                }
            }
            records = rest;
        }
        Some(())
    }
}

/// Parses a pax time (decimal seconds since 1970) into nanoseconds.
fn pax_time(text: &str) -> Option<i64> {
    let (seconds, decimals) = text.split_once('.').unwrap_or((text, ""));
    let nanoseconds: String = decimals.chars().chain(std::iter::repeat('0')).take(9).collect();
    format!("{seconds}{nanoseconds}").parse().ok()
}

/// Reads one block. `None` at the end of the input.
fn read_block(input: &mut dyn Read) -> io::Result<Option<[u8; BLOCK_BYTES]>> {
    let mut block = [0; BLOCK_BYTES];
    let mut read = 0;
    while read < BLOCK_BYTES {
        match input.read(&mut block[read..])? {
            0 if read == 0 => return Ok(None),
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            more => read += more,
        }
    }
    Ok(Some(block))
}

fn is_checksum_right(header: &[u8; BLOCK_BYTES]) -> bool {
    let sum: u64 = header
        .iter()
        .enumerate()
        .map(|(at, byte)| {
            // The checksum field itself is summed as if it held spaces.
            u64::from(if (148..156).contains(&at) { b' ' } else { *byte })
        })
        .sum();
    number(&header[148..156]) == Some(sum)
}

fn header_path(header: &[u8; BLOCK_BYTES]) -> Option<String> {
    let name = text(until_zero(&header[..100]))?;
    let prefix = if &header[257..263] == b"ustar\0" { text(until_zero(&header[345..500]))? } else { String::new() };
    Some(if prefix.is_empty() { name } else { format!("{prefix}/{name}") })
}

/// Parses a numeric header field: octal digits, or big-endian binary if the highest bit is set.
fn number(field: &[u8]) -> Option<u64> {
    if field[0] & 0x80 != 0 {
        let (high, low) = field.split_last_chunk::<8>()?;
        let is_small = *high.first()? == 0x80 && high[1..].iter().all(|byte| *byte == 0);
        return is_small.then_some(u64::from_be_bytes(*low));
    }
    let digits = std::str::from_utf8(field).ok()?.trim_matches([' ', '\0']);
    if digits.is_empty() { Some(0) } else { u64::from_str_radix(digits, 8).ok() }
}

fn until_zero(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn text(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}

const fn padding(size: u64) -> u64 {
    size.next_multiple_of(BLOCK_BYTES as u64) - size
}

fn skip(input: &mut dyn Read, bytes: u64) -> io::Result<()> {
    io::copy(&mut input.take(bytes), &mut io::sink()).map(|_| ())
}
