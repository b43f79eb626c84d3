//! Bounds-checked reads of big-endian integers from byte strings.

/// The byte at offset `at`.
pub(super) fn u8_at(bytes: &[u8], at: usize) -> Option<u8> {
    bytes.get(at).copied()
}

/// The 16-bit integer at offset `at`.
pub(super) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The 32-bit integer at offset `at`.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The 64-bit integer at offset `at`.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The first offset after 0 at which one of `magics` begins, or the length of `bytes` if there is none.
/// A partial match at the end of `bytes` counts.
pub(super) fn next_magic_offset<const N: usize>(bytes: &[u8], magics: &[[u8; N]]) -> usize {
    let is_magic = |at: &usize| magics.iter().any(|magic| magic.starts_with(&bytes[*at..bytes.len().min(at + N)]));
    (1..bytes.len()).find(is_magic).unwrap_or(bytes.len())
}
