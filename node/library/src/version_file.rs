//! The version file: the file that makes a folder a package, and says its title and version.

use std::borrow::Cow;

use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// The name of the version file.
pub const VERSION_FILE: &str = "version.ini";
/// Largest version file that is read, in bytes.
pub const VERSION_FILE_BYTES_MAX: usize = 64 * 1024;
/// Longest title, in bytes.
pub const TITLE_BYTES_MAX: usize = 256;
/// Longest version, in bytes.
pub const VERSION_BYTES_MAX: usize = 128;

/// A package's name and version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Title {
    /// The name, for people.
    pub name: String,
    /// The version.
    pub version: String,
}

/// An invalid title; the version file's writer is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TitleError {
    /// The version file is too large.
    #[error("the version file is larger than 65536 bytes")]
    Large,
    /// The version file's text encoding is invalid.
    #[error("the encoding of the version file is unknown: save it as UTF-8")]
    Encoding,
    /// The name or version is missing, too long or has control characters.
    #[error("{0} is empty, too long, or has control characters")]
    Field(&'static str),
}

impl Title {
    /// Checks a name and a version.
    ///
    /// # Errors
    /// [`TitleError::Field`], which says whether the name or the version is invalid.
    pub fn new(name: &str, version: &str) -> Result<Self, TitleError> {
        let valid = |text: &str, max| !text.is_empty() && text.len() <= max && !text.contains(char::is_control);
        if !valid(name, TITLE_BYTES_MAX) {
            return Err(TitleError::Field("the name"));
        }
        if !valid(version, VERSION_BYTES_MAX) {
            return Err(TitleError::Field("the version"));
        }
        Ok(Self { name: name.to_owned(), version: version.to_owned() })
    }

    /// Parses the title from a version file's first `name=…` line and first `version=…` line. Sections, comments and other
    /// keys are ignored. A missing name defaults to `folder`. The text may be in any encoding that editors on Windows
    /// save: UTF-8, UTF-16 or Windows-1252.
    ///
    /// # Errors
    /// [`TitleError`] if the version file has no valid title.
    pub fn read(version_file: &[u8], folder: &str) -> Result<Self, TitleError> {
        if version_file.len() > VERSION_FILE_BYTES_MAX {
            return Err(TitleError::Large);
        }
        let field = |key| values(version_file, key).map(|values| values.into_iter().next());
        Self::new(&field("name")?.unwrap_or_else(|| folder.to_owned()), &field("version")?.unwrap_or_default())
    }
}

/// The comma-separated patterns in the version file's `unpack=…` lines. `None` if it has no such line.
pub(crate) fn unpack_patterns(version_file: &[u8]) -> Result<Option<Vec<String>>, TitleError> {
    let lines = values(version_file, "unpack")?;
    let patterns =
        lines.iter().flat_map(|line| line.split(',')).map(|it| it.trim().trim_matches('"').replace('\\', "/"));
    let patterns = patterns.filter(|pattern| !pattern.is_empty() && !pattern.eq_ignore_ascii_case("none"));
    Ok((!lines.is_empty()).then(|| patterns.collect()))
}

/// The values of all `key=…` lines in `version_file`, without comments and quotes.
fn values(version_file: &[u8], key: &str) -> Result<Vec<String>, TitleError> {
    // Only UTF-16 has zero bytes. Other text is decoded value by value, so that a stray byte in a comment does not change a title.
    let wide = if version_file.contains(&0) { Some(decode(version_file)?) } else { None };
    let text = wide.as_deref().map_or(version_file, str::as_bytes);
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let mut values = Vec::new();
    for line in text.split(|byte| matches!(byte, b'\r' | b'\n')) {
        if let Some(at) = line.iter().position(|byte| *byte == b'=')
            && line[..at].trim_ascii().eq_ignore_ascii_case(key.as_bytes())
        {
            values.push(decode(without_comment(&line[at + 1..]))?.trim().trim_matches('"').to_owned());
        }
    }
    Ok(values)
}

/// Strips a trailing comment, which begins with `;` or `#` after a space and outside quotes. `Game #2` has no comment.
fn without_comment(value: &[u8]) -> &[u8] {
    let (value, mut is_quoted) = (value.trim_ascii_start(), false);
    for (at, pair) in value.windows(2).enumerate() {
        is_quoted ^= pair[0] == b'"';
        let is_number = pair[1] == b'#' && value.get(at + 2).is_some_and(u8::is_ascii_digit);
        if !is_quoted && pair[0].is_ascii_whitespace() && matches!(pair[1], b';' | b'#') && !is_number {
            return &value[..at];
        }
    }
    value
}

/// Decodes UTF-8, UTF-16 or Windows-1252. A byte-order mark decides, if there is one.
fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TitleError> {
    let encoding = match bytes {
        [1..=255, 0, ..] => UTF_16LE,
        [0, 1..=255, ..] => UTF_16BE,
        _ if str::from_utf8(bytes).is_ok() => UTF_8,
        _ => WINDOWS_1252,
    };
    let (text, _, is_malformed) = encoding.decode(bytes);
    if is_malformed { Err(TitleError::Encoding) } else { Ok(text) }
}

/// Whether `name` is that of the version file, ignoring ASCII case as Windows does.
#[must_use]
pub fn is_version_file_name(name: &str) -> bool {
    name.eq_ignore_ascii_case(VERSION_FILE)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn comments_are_no_part_of_values() {
        for (text, name, version) in [
            ("# version=0\n; name=x\nversion=1.2 ; the first for all\nname=Game #2 # working title", "Game #2", "1.2"),
            ("name=\"a ; b\" ;quoted\nversion=3;4\t#last", "a ; b", "3;4"),
        ] {
            assert_eq!(Title::read(text.as_bytes(), "folder"), Title::new(name, version));
        }
        let patterns = unpack_patterns(b"unpack=a.zip, data\\*.tgz ; not b.zip\nUnpack = c.tar");
        assert_eq!(patterns, Ok(Some(["a.zip", "data/*.tgz", "c.tar"].map(String::from).into())));
        assert_eq!((unpack_patterns(b"unpack=none"), unpack_patterns(b"#unpack=a")), (Ok(Some(Vec::new())), Ok(None)));
    }

    #[test]
    fn title_and_version_come_from_the_version_file() {
        let read = |text: &str| Title::read(text.as_bytes(), "folder").map(|title| (title.name, title.version));
        let title = |name: &str, version: &str| Ok((name.to_owned(), version.to_owned()));
        assert_eq!(read("name=Quake\nversion=1.32"), title("Quake", "1.32"));
        assert_eq!(read("\u{feff}[package]\r\n; name=no\r\n Version = \"2\" \r\nname = A=B\r\n"), title("A=B", "2"));
        assert_eq!(read("version=2026-11-21\nversion=3"), title("folder", "2026-11-21"));
        assert_eq!(read("name=x"), Err(TitleError::Field("the version")));
        assert_eq!(read("name=\nversion=1"), Err(TitleError::Field("the name")));
        assert_eq!(read(&format!("name={}\nversion=1", "x".repeat(257))), Err(TitleError::Field("the name")));
        assert_eq!(read(&"\n".repeat(VERSION_FILE_BYTES_MAX + 1)), Err(TitleError::Large));
    }

    #[test]
    fn version_file_may_be_saved_as_editors_on_windows_do() {
        let text = "[package]\r\nname=Übung – 1\r\nversion=2\r\n";
        let wide = |mark: &[u8], bytes: fn(u16) -> [u8; 2]| {
            [mark, &*text.encode_utf16().flat_map(bytes).collect::<Vec<_>>()].concat()
        };
        let windows_1252 = b"[package]\r\nname=\xdcbung \x96 1\r\nversion=2\r\n";
        for (encoding, bytes) in [
            ("UTF-8", text.as_bytes().to_vec()),
            ("UTF-8 with a mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
            ("UTF-16, little end first", wide(b"\xff\xfe", u16::to_le_bytes)),
            ("UTF-16, big end first", wide(b"\xfe\xff", u16::to_be_bytes)),
            ("UTF-16 without a mark", wide(b"", u16::to_le_bytes)),
            ("UTF-16 without a mark, big end first", wide(b"", u16::to_be_bytes)),
            ("Windows-1252", windows_1252.to_vec()),
            ("UTF-8 with a stray byte", [text.as_bytes(), b"; \xff"].concat()),
            ("line ends of old Macs", text.replace("\r\n", "\r").into_bytes()),
        ] {
            let expected = Title { name: "Übung – 1".to_owned(), version: "2".to_owned() };
            assert_eq!(Title::read(&bytes, "folder"), Ok(expected), "{encoding}");
        }
        // Cut off, and half a pair.
        for damaged in [&b"\xff\xfev\0e"[..], b"\xff\xfe\x00\xd8"] {
            assert_eq!(Title::read(damaged, "folder"), Err(TitleError::Encoding), "{damaged:?}");
        }
        assert_eq!(Title::read(b"version=1\x81", "folder"), Err(TitleError::Field("the version")));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_title_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Title::read(&bytes, "folder");
        }
    }
}
