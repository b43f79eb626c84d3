//! Big-endian fields of byte strings that may be too short.

/// A byte.
pub(super) fn u8_at(bytes: &[u8], at: usize) -> Option<u8> {
    bytes.get(at).copied()
}

/// A number of two bytes.
pub(super) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// A number of four bytes.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// A number of eight bytes.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The offset, at least 1, of the next of `magics`, or of a prefix of one at the end of `bytes`.
pub(super) fn next_of<const N: usize>(bytes: &[u8], magics: &[[u8; N]]) -> usize {
    let stands = |at: &usize| magics.iter().any(|magic| magic.starts_with(&bytes[*at..bytes.len().min(at + N)]));
    (1..bytes.len()).find(stands).unwrap_or(bytes.len())
}
