//! Helpers for text from users: file encodings, spelling suggestions, durations and sizes.

use std::{borrow::Cow, time::Duration};

use percent_encoding::percent_decode_str;

/// Maximum edit distance between a misspelt word and the suggested one.
const TYPOS_MAX: usize = 3;

/// Removes a file's byte-order mark, and converts the file to UTF-8 if that mark says UTF-16. Other bytes stay as they are,
/// since a list of paths need not be text. `None` if the UTF-16 is invalid.
pub fn to_utf8(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest),
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => return Some(rest.into()),
    };
    Some(text.ok()?.into_bytes().into())
}

/// Decodes a text file in UTF-8 or UTF-16. A byte-order mark is optional for UTF-8, and required for UTF-16; editors and
/// shells on Windows write one. Returns `None` for any other encoding.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8(to_utf8(bytes)?.into_owned()).ok()?;
    // Normalise bare CR line endings (old Macs) and non-breaking spaces (text copied from web pages).
    let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
    Some(text.replace('\u{a0}', " "))
}

/// Joins `items` for a message: the first `most` of them, then the number of the others.
pub fn some_of(items: &[impl AsRef<str>], most: usize, separator: &str) -> String {
    let shown = items.iter().take(most).map(AsRef::as_ref).collect::<Vec<_>>().join(separator);
    match items.len().saturating_sub(most) {
        0 => shown,
        more => format!("{shown}{separator}and {more} more"),
    }
}

/// Formats bytes per second as a bit rate, in the largest unit that gives at least 1: `240 bit/s`, `6.0 Mbit/s`.
pub fn bit_rate(bytes_per_s: u64) -> String {
    const UNITS: [&str; 5] = ["bit/s", "kbit/s", "Mbit/s", "Gbit/s", "Tbit/s"];
    let (mut rate, mut unit) = (bytes_per_s as f64 * 8.0, 0);
    while rate >= 999.5 && unit + 1 < UNITS.len() {
        (rate, unit) = (rate / 1000.0, unit + 1);
    }
    let decimals = usize::from(unit > 0 && rate < 9.95);
    format!("{rate:.decimals$} {}", UNITS[unit])
}

/// The `known` word closest to the misspelt `word`, if any is close enough. Up to a third of the known word's letters may
/// differ. Two swapped letters count as one difference.
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let near = |known: &&str| {
        let distance = strsim::osa_distance(word, known);
        (distance <= (known.chars().count() / 3).clamp(1, TYPOS_MAX)).then_some(distance)
    };
    known.into_iter().filter_map(|known| Some((near(&known)?, known))).min().map(|(_, known)| known)
}

/// Parses a duration such as `10` or `0.5` (seconds), `10s`, `500ms`, `2m`, `1h30m`, `2 min`. Returns `None` if invalid.
pub fn duration(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    if let Some(seconds) = number(rest) {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let (mut sum, mut last) = (Duration::ZERO, f64::INFINITY);
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let value = number(&rest[..end])?;
        let unit = rest[end..].trim_start();
        let end = unit.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(unit.len());
        let seconds = match &unit[..end] {
            "ms" => 0.001,
            "s" | "sec" | "second" | "seconds" => 1.0,
            "m" | "min" | "minute" | "minutes" => 60.0,
            "h" | "hour" | "hours" => 3_600.0,
            "d" | "day" | "days" => 86_400.0,
            _ => return None,
        };
        // Larger units come first, each once: 1h30m.
        if seconds >= last {
            return None;
        }
        last = seconds;
        sum = sum.checked_add(Duration::try_from_secs_f64(value * seconds).ok()?)?;
        rest = unit[end..].trim_start();
    }
    last.is_finite().then_some(sum)
}

/// Parses a size such as `4096`, `64KiB`, `64K`, `1.5 MiB`. Returns `None` if invalid, and for the ambiguous units `kB`
/// and `MB` (1000 or 1024).
pub fn bytes(text: &str) -> Option<u64> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let unit = match text[end..].trim_start() {
        "" | "B" => 1.0,
        "K" | "k" | "KiB" => 1024.0,
        "M" | "MiB" => 1024.0 * 1024.0,
        "G" | "GiB" => 1024.0 * 1024.0 * 1024.0,
        _ => return None,
    };
    let bytes = number(&text[..end])? * unit;
    // Accept only whole numbers below 2^53, above which an `f64` is no longer exact.
    (bytes.fract() == 0.0 && bytes < 9_007_199_254_740_992.0).then_some(bytes as u64)
}

/// Parses an unsigned decimal number with an optional point.
fn number(text: &str) -> Option<f64> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    text.parse().ok().filter(|_| digits)
}

/// Whether `c` is a terminal control, a direction override or an invisible character. Joiners are allowed, since scripts
/// and emoji need them.
pub const fn is_unprintable(c: char) -> bool {
    matches!(
        c,
        '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' // C0 and C1 controls
        | '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' // direction
        | '\u{2028}' | '\u{2029}' // line breaks
        | '\u{200b}' | '\u{2060}'..='\u{2064}' | '\u{feff}' // no width
    )
}

/// Escapes the [unprintable](is_unprintable) characters in `json` without changing its meaning. A serialiser escapes only
/// those below U+0020.
pub fn printable_json(json: &str) -> String {
    let mut printable = String::with_capacity(json.len());
    for c in json.chars() {
        if c > ' ' && is_unprintable(c) {
            printable.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            printable.push(c);
        }
    }
    printable
}

/// Decodes percent-encoding. Returns `None` if the encoding is invalid or the result is not UTF-8.
pub fn percent_decode(text: &str) -> Option<String> {
    // The library would let a malformed escape pass as text.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

/// Reduces each `rtsp://` URL in `text` to host and port. The path is removed too, since some cameras take credentials there.
pub fn without_logins(text: &str) -> Cow<'_, str> {
    const SCHEME: &str = "rtsp://";
    let Some((mut shown, mut rest)) = text.split_once(SCHEME).map(|(before, rest)| (before.to_owned(), rest)) else {
        return text.into();
    };
    loop {
        let (address, next) = rest.split_once(SCHEME).map_or((rest, None), |(address, next)| (address, Some(next)));
        // A password that was not percent-encoded may contain any character except a newline.
        let line = address.find('\n').unwrap_or(address.len());
        let host = address[..line].rfind('@').map_or(address, |at| &address[at + 1..]);
        let host_bytes = host.find(|c: char| !(c.is_alphanumeric() || "-._:[]".contains(c))).unwrap_or(host.len());
        let (host, behind) = host.split_at(host_bytes);
        let path = |c: char| c.is_whitespace() || matches!(c, '\'' | '"' | ',' | ';');
        shown += SCHEME;
        shown += host;
        shown += &behind[behind.find(path).unwrap_or(behind.len())..];
        match next {
            Some(next) => rest = next,
            None => return shown.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bit_rates_have_a_unit_that_fits() {
        let rates = [0, 30, 125, 25_000, 124_950, 750_000, 12_500_000, 312_500_000].map(bit_rate);
        let expected = [
            "0 bit/s",
            "240 bit/s",
            "1.0 kbit/s",
            "200 kbit/s",
            "1.0 Mbit/s",
            "6.0 Mbit/s",
            "100 Mbit/s",
            "2.5 Gbit/s",
        ];
        assert_eq!(rates, expected);
    }

    #[test]
    fn text_is_read_as_windows_saves_it() {
        let wide = |order: fn(u16) -> [u8; 2]| "\u{feff}ä=1\r\n".encode_utf16().flat_map(order).collect::<Vec<_>>();
        for bytes in ["ä=1\r\n".into(), "\u{feff}ä=1\r\n".into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Some("ä=1\r\n"), "{bytes:?}");
        }
        assert_eq!(decode("a\u{a0}= 1\rb = 2\r".as_bytes()).as_deref(), Some("a = 1\nb = 2\n"));
        for bytes in [&b"\xe4=1"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8"] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }

    #[test]
    fn json_keeps_its_meaning_without_unprintable_characters() {
        let text = "\u{9b}31m a\u{202e}b \u{1b} é 👩\u{200d}💻";
        let json = printable_json(&serde_json::to_string_pretty(&[text]).expect("it is text"));
        assert_eq!(json, "[\n  \"\\u009b31m a\\u202eb \\u001b é 👩\u{200d}💻\"\n]");
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).expect("it is JSON"), [text]);
    }

    #[test]
    fn misspelt_words_have_a_near_one_and_others_do_not() {
        let known = ["label", "listen", "library", "library-allow", "max-links", "mesh"];
        for (word, meant) in [
            ("listne", Some("listen")),
            ("lable", Some("label")),
            ("max_links", Some("max-links")),
            ("library-alow", Some("library-allow")),
            ("name", None),
            ("something-else", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, known), meant, "{word}");
        }
    }

    #[test]
    fn times_are_read_as_people_write_them() {
        for (text, ms) in [
            ("10", 10_000),
            ("0.5", 500),
            (".5", 500),
            ("10s", 10_000),
            ("500ms", 500),
            ("2m", 120_000),
            ("2 min", 120_000),
            ("1h30m", 5_400_000),
            ("1d 12h", 129_600_000),
            (" 7s\n", 7_000),
            ("0", 0),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(ms)), "{text:?}");
        }
        for text in ["", "s", "-1", "1x", "1w", "1,5s", "NaN", "inf", "1e3", "30m1h", "1s1s", "1s2", "5ü", "."] {
            assert_eq!(duration(text), None, "{text:?}");
        }
        assert_eq!(duration(&"9".repeat(400)), None);
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, size) in [("4096", 4096), ("64KiB", 65536), ("64k", 65536), ("1.5 MiB", 1_572_864), ("1G", 1 << 30)]
        {
            assert_eq!(bytes(text), Some(size), "{text:?}");
        }
        for text in ["", "KiB", "-1", "1kB", "1MB", "1.5", "0.0001K", "1 2", "99999999999999999999", "1TiB"] {
            assert_eq!(bytes(text), None, "{text:?}");
        }
    }

    #[test]
    fn addresses_of_cameras_are_shown_without_logins_and_paths() {
        for (text, shown) in [
            ("nothing", "nothing"),
            ("rtsp://camera", "rtsp://camera"),
            ("rtsp://camera:554: it is gone", "rtsp://camera:554: it is gone"),
            ("'rtsp://a:b@camera/x?p=1' is wrong", "'rtsp://camera' is wrong"),
            ("rtsp://a:b c@d'e@[::1]:8/1, rtsp://f:g@h", "rtsp://[::1]:8, rtsp://h"),
        ] {
            assert_eq!(without_logins(text), shown);
        }
    }

    #[test]
    fn addresses_of_cameras_are_shown_without_logins_and_the_text_around_them_stays() {
        for (text, shown) in [
            ("no rtsp://a:b@camera:1/x?y, nor b@c", "no rtsp://c"),
            ("rtsp://a:b c@camera/1 is gone", "rtsp://camera is gone"),
            ("rtsp://camera:1 is gone\nhint: a@b", "rtsp://camera:1 is gone\nhint: a@b"),
            ("a@b", "a@b"),
        ] {
            assert_eq!(without_logins(text), shown);
        }
    }

    proptest! {
        #[test]
        fn any_text_is_a_value_or_none(text in ".{0,40}", raw in any::<Vec<u8>>()) {
            let _ = (duration(&text), bytes(&text), nearest(&text, ["abc", "ä"]), without_logins(&text), decode(&raw));
        }
    }
}
