//! Zip archives with files, folders and links. Supports stored entries, the usual compressions, and sizes over 4 GiB.
//!
//! Parsed here rather than by a crate, so that the untrusted central directory is read entry by entry and never held in
//! memory as a whole.

use std::io::{self, BufReader, Read, Seek, SeekFrom};

use deflate64::Deflate64Decoder;
use flate2::{Crc, CrcReader, bufread::DeflateDecoder};

use super::{ReadSeek, Sink, UnpackError, archives::Compression, sink::FileAttributes};
use crate::store::parent;

const END: u32 = 0x0605_4b50;
const END_BYTES: u64 = 22;
const END_64_LOCATOR: u32 = 0x0706_4b50;
const END_64: u32 = 0x0606_4b50;
const ENTRY: u32 = 0x0201_4b50;
const LOCAL: u32 = 0x0403_4b50;
const STORED: u16 = 0;
const DEFLATED: u16 = 8;
/// The compression method that Windows uses for large files.
const DEFLATED_64: u16 = 9;
const BZIP2: u16 = 12;
const ZSTD: u16 = 93;
const XZ: u16 = 95;
/// The flag for a name in UTF-8.
const UTF_8: u16 = 1 << 11;
/// The id of the Zip64 extra field.
const ZIP64_FIELD: u16 = 1;
/// The id of the extra field that holds the entry's name in UTF-8.
const UTF_8_NAME: u16 = 0x7075;
/// The id of the extra field that holds times in seconds since 1970.
const UNIX_TIMES: u16 = 0x5455;
/// The id of the extra field that holds times in units of 100 ns since 1601.
const NTFS_TIMES: u16 = 0x000a;
/// The Unix epoch in NTFS time.
const NTFS_1970: i64 = 116_444_736_000_000_000;
const SECOND_NS: i64 = 1_000_000_000;
/// Longest target of a link, in bytes.
const LINK_BYTES_MAX: u64 = 4096;

/// The place and the size of the archive's central directory, as its end record states them.
struct Directory {
    start: u64,
    bytes: u64,
    entries: u64,
    /// Whether `entries` has 16 bits. Tools that do not write Zip64 let it wrap round, or stop at its maximum.
    is_count_short: bool,
    /// The size of a program or other data before the archive, which its offsets do not count.
    prefix_bytes: u64,
}

/// An entry of the archive's central directory.
struct Entry {
    name: Vec<u8>,
    flags: u16,
    method: u16,
    crc: u32,
    packed: u64,
    size: u64,
    /// The Unix file type and permissions. 0 if the archive was made on another system.
    mode: u32,
    /// The modification time, in nanoseconds since 1970.
    modified_ns: Option<i64>,
    local: u64,
    /// Whether the entry was made on Unix, where names have no code page and may contain a backslash.
    from_unix: bool,
    /// Whether the DOS attributes mark the entry as a folder.
    is_dir: bool,
    /// The name in UTF-8, which some tools store in addition to the name in a code page.
    utf8_name: Option<String>,
}

/// Unpacks an archive.
pub(super) fn unpack(archive: &str, input: &mut dyn ReadSeek, into: &mut Sink<'_>) -> Result<(), UnpackError> {
    let reading = |error| UnpackError::reading(archive, error);
    let bad = |reason: &str| UnpackError::Archive { path: archive.to_owned(), reason: reason.to_owned() };
    let mut input = BufReader::with_capacity(64 * 1024, input);
    let directory = Directory::find(&mut input).map_err(reading)?;
    let (mut at, mut count) = (directory.start, 0);
    while has_signature(&mut input, at, ENTRY).map_err(reading)? {
        count += 1;
        let entry = Entry::read(&mut input).map_err(reading)?;
        at = input.stream_position().map_err(reading)?;
        let path = entry.path().map_err(bad)?;
        let name = path.trim_start_matches("./").trim_end_matches('/');
        let is_link = match entry.mode & 0o170_000 {
            0o040_000 | 0 | 0o100_000 if path.ends_with('/') || entry.is_dir => {
                if !name.is_empty() {
                    into.dir(name, Some(entry.mode))?;
                }
                continue;
            }
            0 | 0o100_000 => false,
            0o120_000 => true,
            _ => return Err(UnpackError::Kind(path)),
        };
        if entry.flags & 1 != 0 {
            return Err(bad("it is encrypted"));
        }
        seek_data(&mut input, entry.local.saturating_add(directory.prefix_bytes)).map_err(reading)?;
        let packed = input.by_ref().take(entry.packed);
        let mut content: Box<dyn Read> = match entry.method {
            STORED => Box::new(packed),
            DEFLATED => Box::new(DeflateDecoder::new(packed)),
            DEFLATED_64 => Box::new(Deflate64Decoder::with_buffer(packed)),
            BZIP2 => Compression::Bzip2.decoder(packed),
            ZSTD => Compression::Zstd.decoder(packed),
            XZ => Compression::Xz.decoder(packed),
            _ => return Err(bad("it is compressed by a method that is not supported: pack it with Deflate")),
        };
        // Read one byte beyond the declared size, to detect a wrong size.
        let mut checked = CrcReader::new(content.by_ref().take(entry.size.saturating_add(1)));
        let size = if is_link {
            let mut to = Vec::new();
            checked.by_ref().take(LINK_BYTES_MAX).read_to_end(&mut to).map_err(reading)?;
            into.link(name, parent(name), &String::from_utf8_lossy(&to), archive)?;
            to.len() as u64
        } else {
            let attributes = FileAttributes {
                executable: entry.mode & 0o100 != 0,
                mode: Some(entry.mode),
                modified_ns: entry.modified_ns,
            };
            into.file(name, attributes, archive, &mut checked)?
        };
        if size != entry.size || checked.crc().sum() != entry.crc {
            return Err(bad("a file is damaged"));
        }
    }
    if !directory.is_whole(count, at) {
        return Err(bad("its directory is damaged"));
    }
    Ok(())
}

impl Directory {
    fn find(input: &mut BufReader<impl Read + Seek>) -> io::Result<Self> {
        let len = input.seek(SeekFrom::End(0))?;
        let tail_at = len.saturating_sub(END_BYTES + u64::from(u16::MAX));
        input.seek(SeekFrom::Start(tail_at))?;
        let mut tail = Vec::new();
        input.take(len - tail_at).read_to_end(&mut tail)?;
        let last = tail.len().checked_sub(END_BYTES as usize).ok_or_else(|| invalid("it is not a zip archive"))?;
        let mut ends = (0..=last).rev().filter(|at| u32_at(&tail, *at) == END);
        let is_last = |at: &usize| usize::from(u16_at(&tail, at + 20)) == last - at;
        // Bytes may follow the archive. Its offsets must then be exact, or this may be an archive within one that was cut.
        let is_exact = |at: &usize| {
            let end = tail_at + *at as u64;
            let has_locator = at.checked_sub(20).is_some_and(|at| u32_at(&tail, at) == END_64_LOCATOR);
            has_locator || u64::from(u32_at(&tail, at + 12)) + u64::from(u32_at(&tail, at + 16)) == end
        };
        let end = ends.clone().find(is_last).or_else(|| ends.find(is_exact));
        let end = end.ok_or_else(|| invalid("it is not a zip archive"))?;
        let (end_at, end) = (tail_at + end as u64, &tail[end..]);
        if !matches!(u16_at(end, 4), 0 | u16::MAX) {
            return Err(invalid("it is one part of a split archive: join the parts first"));
        }
        if let Some(locator) = end_at.checked_sub(20)
            && has_signature(input, locator, END_64_LOCATOR)?
        {
            let locator: [u8; 20] = read(input)?;
            if !has_signature(input, u64_at(&locator, 8), END_64)? {
                return Err(invalid("it has no directory"));
            }
            let end: [u8; 56] = read(input)?;
            let (entries, bytes, start) = (u64_at(&end, 32), u64_at(&end, 40), u64_at(&end, 48));
            return Ok(Self { start, bytes, entries, is_count_short: false, prefix_bytes: 0 });
        }
        let (entries, bytes, start) = (u16_at(end, 10).into(), u32_at(end, 12).into(), u64::from(u32_at(end, 16)));
        let is_shifted = !has_signature(input, start, ENTRY)? && !has_signature(input, 0, LOCAL)?;
        let prefix_bytes = if is_shifted { end_at.saturating_sub(start + bytes) } else { 0 };
        Ok(Self { start: start + prefix_bytes, bytes, entries, is_count_short: true, prefix_bytes })
    }

    /// Whether `count` entries that end at the offset `end` are all that the directory is to have.
    fn is_whole(&self, count: u64, end: u64) -> bool {
        let short_max = u64::from(u16::MAX);
        let is_short_of = self.is_count_short && [count & short_max, count.min(short_max)].contains(&self.entries);
        (count == self.entries || is_short_of) && end - self.start >= self.bytes
    }
}

/// Whether the record at the offset `at` has this `signature`. If so, the input is left at `at`.
fn has_signature(input: &mut BufReader<impl Read + Seek>, at: u64, signature: u32) -> io::Result<bool> {
    input.seek(SeekFrom::Start(at))?;
    let is_it = u32::from_le_bytes(read(input)?) == signature;
    input.seek_relative(-4)?;
    Ok(is_it)
}

impl Entry {
    fn read(input: &mut impl Read) -> io::Result<Self> {
        let fixed: [u8; 46] = read(input)?;
        if u32_at(&fixed, 0) != ENTRY {
            return Err(invalid("its directory is damaged"));
        }
        let mut variable = vec![0; [28, 30, 32].map(|at| usize::from(u16_at(&fixed, at))).iter().sum()];
        input.read_exact(&mut variable)?;
        let name_len = usize::from(u16_at(&fixed, 28));
        let extra = &variable[name_len..name_len + usize::from(u16_at(&fixed, 30))];
        // Values that exceed 32 bits are in the Zip64 extra field, in this order.
        let (wide, _) = field(extra, ZIP64_FIELD).unwrap_or_default().as_chunks();
        let mut wide = wide.iter().copied().map(u64::from_le_bytes);
        let mut number = |at: usize| match u32_at(&fixed, at) {
            u32::MAX => wide.next().ok_or_else(|| invalid("its directory is damaged")),
            number => Ok(number.into()),
        };
        let (size, packed, local) = (number(24)?, number(20)?, number(42)?);
        // Unix, or macOS.
        let from_unix = matches!(fixed[5], 3 | 19);
        let utf8_name = field(extra, UTF_8_NAME).and_then(|field| name_of(field, &variable[..name_len]));
        let modified_ns = exact_time(extra).or_else(|| dos_time(u16_at(&fixed, 14), u16_at(&fixed, 12)));
        variable.truncate(name_len);
        Ok(Self {
            name: variable,
            flags: u16_at(&fixed, 8),
            method: u16_at(&fixed, 10),
            crc: u32_at(&fixed, 16),
            packed,
            size,
            mode: if from_unix { u32_at(&fixed, 38) >> 16 } else { 0 },
            modified_ns,
            local,
            from_unix,
            is_dir: !from_unix && size == 0 && fixed[38] & 0x10 != 0,
            utf8_name,
        })
    }

    /// The name, with slashes between its parts.
    fn path(&self) -> Result<String, &'static str> {
        let path = match (&self.utf8_name, std::str::from_utf8(&self.name)) {
            (Some(name), _) => name.clone(),
            (None, Ok(name)) => name.to_owned(),
            (None, Err(_)) if self.from_unix || self.flags & UTF_8 != 0 => return Err("a name is not UTF-8"),
            (None, Err(_)) => dos_name(&self.name)
                .ok_or("it does not say in which code page its names are: pack it with UTF-8 names")?,
        };
        Ok(if self.from_unix { path } else { path.replace('\\', "/") })
    }
}

/// The modification time in an entry's extra fields.
fn exact_time(extra: &[u8]) -> Option<i64> {
    // Four reserved bytes, then the attribute with the number 1.
    let ntfs =
        || i64::from_le_bytes(*field(field(extra, NTFS_TIMES)?.get(4..)?, 1)?.first_chunk()?).checked_sub(NTFS_1970);
    let unix = || match field(extra, UNIX_TIMES)? {
        [flags, times @ ..] if flags & 1 != 0 => Some(i64::from(u32::from_le_bytes(*times.first_chunk()?)) * SECOND_NS),
        _ => None,
    };
    ntfs().and_then(|units| units.checked_mul(100)).or_else(unix)
}

/// Converts a DOS date and time to nanoseconds since 1970. DOS times have no time zone, so UTC is assumed.
fn dos_time(date: u16, time: u16) -> Option<i64> {
    const DAYS_BEFORE_MONTH: [i64; 12] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334];
    let (year, month, day) = (1980 + i64::from(date >> 9), usize::from((date >> 5) & 15), i64::from(date & 31));
    let leap_days_until = |year: i64| year / 4 - year / 100 + year / 400;
    let leap_days = leap_days_until(year - i64::from(month <= 2)) - leap_days_until(1969);
    let days = (year - 1970) * 365 + leap_days + DAYS_BEFORE_MONTH.get(month.checked_sub(1)?)? + day - 1;
    let seconds = i64::from(time >> 11) * 3600 + i64::from((time >> 5) & 63) * 60 + i64::from(time & 31) * 2;
    Some((days * 86_400 + seconds) * SECOND_NS)
}

/// Decodes a name in DOS code page 437 or 850, which agree on these letters. `None` if the bytes seem to be in another
/// code page.
fn dos_name(bytes: &[u8]) -> Option<String> {
    const FROM_80: &str = "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜ";
    const FROM_A0: &str = "áíóúñÑ";
    let char = |byte: &u8| match byte {
        0..0x80 => Some(char::from(*byte)),
        0x80..0xa0 => FROM_80.chars().nth(usize::from(byte - 0x80)),
        0xe1 => Some('ß'),
        _ => FROM_A0.chars().nth(usize::from(byte.checked_sub(0xa0)?)),
    };
    let name: String = bytes.iter().map(char).collect::<Option<_>>()?;
    // Russian and Japanese names decode to mixed case, like `îÄæèéÇ` and `âeâXâg`.
    let mut pairs = name.chars().zip(name.chars().skip(1));
    let is_mixed = pairs.any(|(a, b)| a.is_lowercase() && b.is_uppercase() && !(a.is_ascii() && b.is_ascii()));
    (!is_mixed).then_some(name)
}

/// The name in an entry's Unicode path field. `None` if another tool has renamed the entry without updating the field.
fn name_of(field: &[u8], name: &[u8]) -> Option<String> {
    let ([1, sum @ ..], utf8) = field.split_first_chunk::<5>()? else { return None };
    let mut crc = Crc::new();
    crc.update(name);
    (crc.sum() == u32::from_le_bytes(*sum)).then(|| String::from_utf8(utf8.to_vec()).ok())?
}

/// An extra field of an entry.
fn field(mut extra: &[u8], kind: u16) -> Option<&[u8]> {
    while let Some((header, rest)) = extra.split_first_chunk::<4>() {
        let (field, rest) = rest.split_at_checked(u16_at(header, 2).into())?;
        if u16_at(header, 0) == kind {
            return Some(field);
        }
        extra = rest;
    }
    None
}

/// Seeks to the data of the file whose local header is at the offset `local`.
fn seek_data(input: &mut (impl Read + Seek), local: u64) -> io::Result<()> {
    input.seek(SeekFrom::Start(local))?;
    let header: [u8; 30] = read(input)?;
    if u32_at(&header, 0) != LOCAL {
        return Err(invalid("the header of a file is damaged"));
    }
    input.seek(SeekFrom::Current(i64::from(u16_at(&header, 26)) + i64::from(u16_at(&header, 28)))).map(|_| ())
}

fn read<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
