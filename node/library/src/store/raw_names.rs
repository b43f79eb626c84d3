//! Escaping of Unix file names that are not UTF-8, so that paths can be strings.
//!
//! Each byte that is no part of valid UTF-8 is *escaped*: it is written as a NUL and the character with the byte's number.
//! No real name has a NUL, so all other names stay as they are. Such bytes are never ASCII, so none can be `/` or `.`.

use std::borrow::Cow;

/// The text that stands for the name or path `bytes`.
#[must_use]
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().flat_map(|byte| ['\0', char::from(*byte)]));
    }
    text
}

/// The bytes that `text` stands for. A NUL that escapes nothing stays, and no system takes it in a name.
#[must_use]
pub fn unescape(text: &str) -> Cow<'_, [u8]> {
    if !text.contains('\0') {
        return text.as_bytes().into();
    }
    let mut stretches = text.split('\0');
    let mut bytes = stretches.next().unwrap_or_default().as_bytes().to_vec();
    for stretch in stretches {
        let (byte, rest) = escaped_byte(stretch).unwrap_or((0, stretch));
        bytes.push(byte);
        bytes.extend(rest.as_bytes());
    }
    bytes.into()
}

/// The byte that the text after a NUL begins with, and the rest of that text.
fn escaped_byte(text: &str) -> Option<(u8, &str)> {
    let mut chars = text.chars();
    let byte = u8::try_from(chars.next()?).ok().filter(|byte| !byte.is_ascii())?;
    Some((byte, chars.as_str()))
}

/// Whether `text` is the canonical escaped form of some bytes that contain no NUL.
pub(crate) fn is_canonical(text: &str) -> bool {
    !text.contains('\0') || Some(unescape(text)).is_some_and(|bytes| !bytes.contains(&0) && escape(&bytes) == text)
}

/// `text` for a message, with escaped bytes written like `\xE9`.
#[must_use]
pub fn shown(text: &str) -> String {
    let mut stretches = text.split('\0');
    let first = stretches.next().unwrap_or_default().to_owned();
    stretches.fold(first, |all, stretch| {
        let (byte, rest) = escaped_byte(stretch).unwrap_or((0, stretch));
        format!("{all}\\x{byte:02X}{rest}")
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_bytes_that_are_no_text_may_be_escaped() {
        assert_eq!(shown(&escape(b"caf\xe9/\xc3\xa9")), "caf\\xE9/é");
        for text in ["a\0", "\0/", "\0.\0.", "\0\0", "\0\u{100}", "\0\u{c3}\0\u{a9}"] {
            assert!(!is_canonical(text), "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn any_name_comes_back(bytes in prop::collection::vec(1..=255u8, 0..40)) {
            let text = escape(&bytes);
            prop_assert!(is_canonical(&text));
            prop_assert_eq!(&*unescape(&text), &bytes[..]);
        }
    }
}
