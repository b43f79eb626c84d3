//! Sparse files in tar archives, in every format that GNU tar and macOS tar write. The archive omits the files' holes.

use std::io::{self, Read};

/// Maximum number of data parts in a sparse file; they take 16 bytes each.
const PARTS_MAX: usize = 1_000_000;
const BLOCK_BYTES: usize = 512;

/// The map of a sparse file's data parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Sparse {
    /// The file's size, including its holes.
    pub(super) bytes: u64,
    /// Offset and length of each part, in order.
    parts: Vec<(u64, u64)>,
}

/// The fields of the pax headers that describe a sparse file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) name: Option<String>,
    version: [u64; 2],
    bytes: Option<u64>,
    numbers: Vec<u64>,
}

impl Keys {
    /// Parses one pax field; `key` is the part after `GNU.sparse.`. `None` if it is invalid.
    pub(super) fn read(&mut self, key: &[u8], value: &str) -> Option<()> {
        match key {
            b"name" => self.name = Some(value.to_owned()),
            b"major" => self.version[0] = value.parse().ok()?,
            b"minor" => self.version[1] = value.parse().ok()?,
            b"size" | b"realsize" => self.bytes = Some(value.parse().ok()?),
            b"map" => self.numbers = value.split(',').map(|number| number.parse().ok()).collect::<Option<_>>()?,
            b"offset" | b"numbytes" => self.numbers.push(value.parse().ok()?),
            b"numblocks" => {}
            _ => return None,
        }
        Some(())
    }

    /// Returns the map of data parts, and the number of bytes read from `data` to get it.
    /// In format 1.0 the map precedes the file's data.
    pub(super) fn parts(self, data: &mut dyn Read) -> io::Result<(Sparse, u64)> {
        let bytes = self.bytes.ok_or_else(invalid)?;
        let (numbers, read) = match self.version {
            [0, _] => (self.numbers, 0),
            [1, 0] => read_numbers(data)?,
            _ => return Err(io::Error::other("it has a sparse file in a form that is not known")),
        };
        let (parts, []) = numbers.as_chunks() else { return Err(invalid()) };
        Ok((Sparse { bytes, parts: parts.iter().map(|[at, bytes]| (*at, *bytes)).collect() }, read))
    }
}

/// Reads a sparse map: a count, then that many (offset, length) pairs. Each number is a decimal line, and the map is
/// padded to whole blocks. Returns the pairs as a flat list, and the number of bytes read.
fn read_numbers(data: &mut dyn Read) -> io::Result<(Vec<u64>, u64)> {
    let (mut numbers, mut number, mut read) = (Vec::new(), None, 0);
    let mut count = None;
    while count.is_none_or(|count| numbers.len() < count) {
        let mut block = [0; BLOCK_BYTES];
        data.read_exact(&mut block)?;
        read += BLOCK_BYTES as u64;
        for byte in block {
            match byte {
                b'0'..=b'9' => {
                    let digit = u64::from(byte - b'0');
                    let longer = number.unwrap_or(0u64).checked_mul(10).and_then(|number| number.checked_add(digit));
                    number = Some(longer.ok_or_else(invalid)?);
                }
                b'\n' => {
                    let number = number.take().ok_or_else(invalid)?;
                    match count {
                        Some(_) => numbers.push(number),
                        None if number <= PARTS_MAX as u64 => count = Some(2 * number as usize),
                        None => return Err(invalid()),
                    }
                }
                _ => return Err(invalid()),
            }
            if count == Some(numbers.len()) {
                break;
            }
        }
    }
    Ok((numbers, read))
}

impl Sparse {
    /// Reads the sparse header of GNU tar's own format, and its extension blocks.
    pub(super) fn read_gnu(
        header: &[u8; BLOCK_BYTES],
        input: &mut dyn Read,
        number: fn(&[u8]) -> Option<u64>,
    ) -> io::Result<Self> {
        let mut parts = Vec::new();
        let mut take = |fields: &[u8]| -> io::Result<()> {
            for field in fields.as_chunks::<24>().0.iter().take_while(|field| field[0] != 0) {
                let numbers = number(&field[..12]).zip(number(&field[12..]));
                parts.push(numbers.ok_or_else(invalid)?);
            }
            if parts.len() > PARTS_MAX { Err(invalid()) } else { Ok(()) }
        };
        take(&header[386..482])?;
        let mut is_extended = header[482] != 0;
        while is_extended {
            let mut block = [0; BLOCK_BYTES];
            input.read_exact(&mut block)?;
            take(&block[..504])?;
            is_extended = block[504] != 0;
        }
        Ok(Self { bytes: number(&header[483..495]).ok_or_else(invalid)?, parts })
    }

    /// Whether the parts are in order, lie within the file, and add up to `data_bytes`.
    pub(super) fn is_consistent_with(&self, data_bytes: u64) -> bool {
        let end = self.parts.iter().try_fold((0, 0u64), |(end, sum), (at, bytes)| {
            let next = at.checked_add(*bytes).filter(|_| *at >= end)?;
            Some((next, sum + bytes))
        });
        end.is_some_and(|(end, sum)| end <= self.bytes && sum == data_bytes)
    }

    /// A reader of the whole file, which takes the parts from `data` and fills the holes with zeros.
    pub(super) fn expand(mut self, data: &mut dyn Read) -> impl Read {
        self.parts.reverse();
        Expanded { sparse: self, data, at: 0 }
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the map of a sparse file is damaged")
}

struct Expanded<'a> {
    /// The parts that are not fully read yet, in reverse order.
    sparse: Sparse,
    data: &'a mut dyn Read,
    at: u64,
}

impl Read for Expanded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.sparse.parts.pop_if(|(start, bytes)| *start + *bytes <= self.at).is_some() {}
        let next = self.sparse.parts.last();
        let (hole, end) = match next {
            Some((start, bytes)) if *start <= self.at => (false, start + bytes),
            Some((start, _)) => (true, *start),
            None => (true, self.sparse.bytes),
        };
        let room = buffer.len().min(usize::try_from(end - self.at).unwrap_or(usize::MAX));
        let read = if hole {
            buffer[..room].fill(0);
            room
        } else {
            self.data.read(&mut buffer[..room])?
        };
        if read == 0 && room > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.at += read as u64;
        Ok(read)
    }
}
