//! CBOR encoding of the library's records and responses.
//!
//! A record that lists millions of files is read and written as a stream: its containers by their *heads*, which give a type
//! and a length, and what they hold one value at a time.

use std::io::{self, Read, Write};

use serde::{Serialize, de::DeserializeOwned};

/// The major types of containers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Major {
    Bytes = 2,
    Array = 4,
    Map = 5,
}

/// `record` as CBOR.
pub fn encode(record: &(impl Serialize + ?Sized)) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(record, &mut bytes).expect("writing to memory does not fail");
    bytes
}

/// Writes one value.
pub(crate) fn write(out: &mut dyn Write, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
    ciborium::into_writer(value, out).map_err(io::Error::other)
}

/// Writes a key of a map, and its value.
pub(crate) fn write_field(out: &mut dyn Write, key: &str, value: &impl Serialize) -> io::Result<()> {
    write(out, key)?;
    write(out, value)
}

/// Writes the head of a container of `len` bytes, values or pairs.
pub(crate) fn write_head(out: &mut dyn Write, major: Major, len: u64) -> io::Result<()> {
    // It differs from the number `len` only in the type.
    let mut head = encode(&len);
    head[0] |= (major as u8) << 5;
    out.write_all(&head)
}

/// Writes a byte string that holds what `content` writes. Calls that twice, first to learn the length.
pub(crate) fn write_nested(out: &mut dyn Write, content: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    let mut counter = Counter(0);
    content(&mut counter)?;
    write_head(out, Major::Bytes, counter.0)?;
    content(out)
}

/// Reads one value, and no byte beyond it. `None` if it is malformed.
pub(crate) fn read<T: DeserializeOwned>(input: &mut dyn Read) -> Option<T> {
    ciborium::from_reader(input).ok()
}

/// Reads the head of a container, and returns its length. `None` if it has another type, or no definite length.
pub(crate) fn read_head(input: &mut dyn Read, major: Major) -> Option<u64> {
    let mut first = [0];
    input.read_exact(&mut first).ok()?;
    if first[0] >> 5 != major as u8 {
        return None;
    }
    read(&mut [first[0] & 0x1f].chain(input))
}

/// Reads a byte string by `content`, which must take all of it.
pub(crate) fn read_nested<T>(input: &mut dyn Read, content: impl FnOnce(&mut dyn Read) -> Option<T>) -> Option<T> {
    let len = read_head(input, Major::Bytes)?;
    let mut nested = input.take(len);
    content(&mut nested).filter(|_| nested.limit() == 0)
}

/// Reads a map with texts as keys. `value` is called with each key, and reads its value.
pub(crate) fn read_map(input: &mut dyn Read, mut value: impl FnMut(&str, &mut dyn Read) -> Option<()>) -> Option<()> {
    for _ in 0..read_head(input, Major::Map)? {
        value(&read::<String>(input)?, input)?;
    }
    Some(())
}

/// Counts the bytes that are written to it.
struct Counter(u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
