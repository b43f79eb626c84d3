//! Elements of EBML (RFC 8794), which Matroska is made of.

use super::fields::u8_at;

/// The length of an element that has none: it ends where something stands that cannot be in it.
pub(super) const UNKNOWN: u64 = u64::MAX;

/// The element that some bytes begin with.
#[derive(Debug, Clone, Copy)]
pub(super) struct Element<'a> {
    /// 0 if this is no element.
    pub(super) id: u32,
    /// Length of id and length, in bytes.
    pub(super) head_bytes: usize,
    /// Length of what it holds, in bytes, or [`UNKNOWN`].
    pub(super) body_bytes: u64,
    /// What it holds, as far as that is there.
    pub(super) body: &'a [u8],
}

impl<'a> Element<'a> {
    /// The element at the front; `None` if its id and length have not all come.
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        let none = Self { id: 0, head_bytes: 1, body_bytes: 0, body: &[] };
        let id_bytes = number_bytes(*bytes.first()?);
        if id_bytes > 4 {
            return Some(none);
        }
        let id = bytes.get(..id_bytes)?.iter().fold(0, |id, byte| id << 8 | u32::from(*byte));
        if number_bytes(*bytes.get(id_bytes)?) > 8 {
            return Some(none);
        }
        let (body_bytes, length_bytes) = number(&bytes[id_bytes..])?;
        let head_bytes = id_bytes + length_bytes;
        let there = usize::try_from(body_bytes).unwrap_or(usize::MAX).min(bytes.len() - head_bytes);
        Some(Self { id, head_bytes, body_bytes, body: &bytes[head_bytes..head_bytes + there] })
    }

    /// What it holds, if all of it is there.
    pub(super) fn whole(&self) -> Option<&'a [u8]> {
        (self.body.len() as u64 == self.body_bytes).then_some(self.body)
    }
}

/// The elements that lie in a whole one.
pub(super) fn elements(mut bytes: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let element = Element::read(bytes)?;
        bytes = &bytes[element.head_bytes + element.body.len()..];
        Some(element)
    })
}

/// What the first element with an id holds.
pub(super) fn child(bytes: &[u8], id: u32) -> Option<&[u8]> {
    elements(bytes).find(|element| element.id == id).map(|element| element.body)
}

/// A number that says how long it is, and its length in bytes.
pub(super) fn number(bytes: &[u8]) -> Option<(u64, usize)> {
    let length = number_bytes(u8_at(bytes, 0)?);
    let value = bytes.get(..length)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    let mask = 1_u64.checked_shl(7 * length as u32).map_or(u64::MAX, |end| end - 1);
    Some((if value & mask == mask { UNKNOWN } else { value & mask }, length))
}

/// Length of a number that begins with this byte; 9 if it is none.
fn number_bytes(first: u8) -> usize {
    first.leading_zeros() as usize + 1
}
