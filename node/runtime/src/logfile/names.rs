//! Heuristics for the names of rotated log files. A name suggests that a file belongs to a log, never that it was read.

use std::ops::Range;

/// The characters between a name and the number or date that rotation adds.
const SEPARATORS: [char; 3] = ['.', '-', '_'];
/// A number with this many digits is a date. A shorter one counts the rotations since the file was written.
const DATE_DIGITS: usize = 6;

/// The folder of `path`, with its last separator, and the file's name.
pub(super) fn split(path: &str) -> (&str, &str) {
    path.split_at(path.rfind(std::path::is_separator).map_or(0, |separator| separator + 1))
}

/// Whether the file at `path` is compressed in a way that can be read.
pub(super) fn is_gzip(path: &str) -> bool {
    path.ends_with(".gz")
}

fn without_gz(name: &str) -> &str {
    name.strip_suffix(".gz").unwrap_or(name)
}

/// Whether any rotation could have given the name `other` to a file of the log `name`.
pub(super) fn is_related(name: &str, other: &str) -> bool {
    other != name && (other.starts_with(name.rsplit_once('.').map_or(name, |(stem, _)| stem)) || is_usual(name, other))
}

/// Whether `other` is a name that only a file of the log `name` has: `app.log.1`, `app.log-20270102.gz`, `app-2027-01-02.log`.
pub(super) fn is_usual(name: &str, other: &str) -> bool {
    let is_time = |text: &str| text.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | '-' | '_' | ':' | 'T'));
    match without_gz(other).strip_prefix(name).and_then(|rest| rest.strip_prefix(SEPARATORS)) {
        Some(suffix) => suffix.starts_with(|c: char| c.is_ascii_digit()) && is_time(suffix),
        None => date_in(other).is_some() && log_name(other) == name,
    }
}

/// Whether `other` is `app.1.log` for the log `app.log`. That is logrotate's `extension`, or else another worker's log.
pub(super) fn is_numbered_inside(name: &str, other: &str) -> bool {
    let number = || {
        let (stem, extension) = name.rsplit_once('.')?;
        without_gz(other).strip_prefix(stem)?.strip_prefix('.')?.strip_suffix(extension)?.strip_suffix('.')
    };
    number().is_some_and(is_count)
}

fn is_count(text: &str) -> bool {
    (1..DATE_DIGITS).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The name of the log to which a file belongs by its name alone: without a date, and without a suffix such as `.1` or `.gz`.
#[must_use]
pub fn log_name(file: &str) -> String {
    let mut name = without_gz(file);
    // `10.0.0.7` and `redis.6379` keep their last number.
    if let Some((rest, count)) = name.rsplit_once('.')
        && is_count(count)
        && count.len() <= 3
        && !rest.ends_with(|c: char| c.is_ascii_digit())
    {
        name = rest;
    }
    let Some(date) = date_in(name) else { return name.to_owned() };
    let (before, after) = (&name[..date.start], &name[date.end..]);
    match (before.strip_suffix(SEPARATORS), after.strip_prefix(['-', '_'])) {
        (Some(before), _) => format!("{before}{after}"),
        (None, Some(after)) if before.is_empty() => after.to_owned(),
        (None, _) if before.is_empty() && after.is_empty() => ".log".to_owned(),
        (None, _) => format!("{before}{after}"),
    }
}

/// The first date in `name`, with the numbers that follow it: a year and a month, or a Unix time.
fn date_in(name: &str) -> Option<Range<usize>> {
    let bytes = name.as_bytes();
    let is_digit = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_digit);
    let starts = (0..bytes.len()).filter(|at| is_digit(*at) && (*at == 0 || !is_digit(at - 1)));
    for start in starts {
        let mut end = start;
        while is_digit(end) || bytes.get(end).is_some_and(|byte| b".-_:T".contains(byte)) && is_digit(end + 1) {
            end += 1;
        }
        if is_date(&name[start..end]) {
            return Some(start..end);
        }
    }
    None
}

/// Whether the name of the file at `path` has a date that sorts as text.
pub(super) fn has_sortable_date(path: &str) -> bool {
    date_in(split(path).1).is_some()
}

fn is_date(text: &str) -> bool {
    let first = text.split(|c: char| !c.is_ascii_digit()).next().unwrap_or(text);
    let month = text.get(4..).and_then(|rest| rest.strip_prefix(SEPARATORS).unwrap_or(rest).get(..2)?.parse().ok());
    // `app-201107.log` is more likely named after a process than after a month.
    let has_month = (first.len() == 4 || first.len() >= 8) && month.is_some_and(|month: u8| (1..=12).contains(&month));
    text.starts_with("20") && has_month || first.len() == 10 && first.starts_with(['1', '2'])
}

/// What the names of all files of one rotation scheme have in common: `app.#.log` for `app.12.log.gz`.
pub(super) fn shape(path: &str) -> String {
    let mut shape = String::new();
    let mut rest = without_gz(split(path).1);
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let digits = rest[start..].bytes().take_while(u8::is_ascii_digit).count();
        shape.extend([&rest[..start], if digits < DATE_DIGITS { "#" } else { "##" }]);
        rest = &rest[start + digits..];
    }
    shape + rest
}

/// The number of rotations that the name `other` counts for the log `name`, if it counts any.
pub(super) fn count(name: &str, other: &str) -> Option<u32> {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let rest = other.strip_prefix(name).or(other.strip_prefix(stem)).filter(|_| date_in(other).is_none())?;
    let mut parts = rest.strip_prefix(SEPARATORS)?.split('.');
    let count = parts.next().filter(|digits| is_count(digits))?.parse().ok();
    // `app.log.31.01.2027` has a date.
    count.filter(|_| !parts.any(is_count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_log_is_no_rotated_file() {
        let rotated = ["web.log.1", "web.log.12.gz", "web.log-20270102", "web-2027-01-02T10-00-00.123.log.gz"];
        for other in rotated.into_iter().chain(["web.2027-01-02.3.log", "2027-01-02-web.log", "web-1799000000.log"]) {
            assert!(is_usual("web.log", other), "{other}");
            assert_eq!(log_name(other), "web.log");
        }
        let others = ["web-1.log", "web.log.old", "web.log1", "web.log.1.log", "web.log.1.xz", "webs.log.1"];
        for other in others.into_iter().chain(["web.log.", "web-10.0.0.7.log", "web-201107.log", "web.1.log"]) {
            assert!(!is_usual("web.log", other), "{other}");
        }
        assert_eq!(["10.0.0.7", "2027-01-02.log", "u_ex20270102.log"].map(log_name), ["10.0.0.7", ".log", "u_ex.log"]);
    }

    #[test]
    fn the_files_of_one_scheme_have_one_shape() {
        assert_eq!(shape("old/app.1.log"), shape("app.12.log.gz"));
        assert_ne!(shape("app.log.1"), shape("app.log.20270102"));
        assert_ne!(shape("app-1.log"), shape("app-10.0.0.7.log"));
    }
}
