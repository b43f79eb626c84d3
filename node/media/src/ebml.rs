//! Elements of EBML (RFC 8794), which Matroska is made of.

use super::fields::u8_at;

/// The size of an element of unknown length. Such an element ends at the first element that cannot be its child.
pub(super) const UNKNOWN: u64 = u64::MAX;

/// An element at the front of a byte string.
#[derive(Debug, Clone, Copy)]
pub(super) struct Element<'a> {
    /// The element's id, or 0 if the bytes are invalid.
    pub(super) id: u32,
    /// The length of the id and size fields, in bytes.
    pub(super) head_bytes: usize,
    /// The length of the body in bytes, or [`UNKNOWN`].
    pub(super) body_bytes: u64,
    /// The part of the body that has arrived.
    pub(super) body: &'a [u8],
}

impl<'a> Element<'a> {
    /// Parses the element at the front. `None` if its id and size are incomplete.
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

    /// The body, if it is complete.
    pub(super) fn complete_body(&self) -> Option<&'a [u8]> {
        (self.body.len() as u64 == self.body_bytes).then_some(self.body)
    }
}

/// The children in a complete element's body.
pub(super) fn elements(mut bytes: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let element = Element::read(bytes)?;
        bytes = &bytes[element.head_bytes + element.body.len()..];
        Some(element)
    })
}

/// The body of the first child with the given id.
pub(super) fn child(bytes: &[u8], id: u32) -> Option<&[u8]> {
    elements(bytes).find(|element| element.id == id).map(|element| element.body)
}

/// Parses a variable-length integer. Returns its value and its length in bytes.
pub(super) fn number(bytes: &[u8]) -> Option<(u64, usize)> {
    let length = number_bytes(u8_at(bytes, 0)?);
    let value = bytes.get(..length)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    let mask = 1_u64.checked_shl(7 * length as u32).map_or(u64::MAX, |end| end - 1);
    Some((if value & mask == mask { UNKNOWN } else { value & mask }, length))
}

/// The length of a variable-length integer with this first byte. 9 if the byte is invalid.
fn number_bytes(first: u8) -> usize {
    first.leading_zeros() as usize + 1
}
