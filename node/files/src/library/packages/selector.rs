//! How a person names a package.

use std::{cmp::Ordering, convert::Infallible, fmt, str::FromStr};

/// Minimum number of digits of a package's id that can select the package.
pub const ID_DIGITS_MIN: usize = 8;

/// Names a package: `NAME`, `NAME@VERSION`, a package's id, or the first eight or more digits of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector(String);

impl Selector {
    /// The selector's text, as given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the selector is a long enough prefix of `id`.
    #[must_use]
    pub fn matches_id(&self, id: &str) -> bool {
        let prefix = self.0.to_ascii_lowercase();
        prefix.len() >= ID_DIGITS_MIN && id.starts_with(&prefix)
    }

    /// Whether the selector is `name` or `name@version`.
    #[must_use]
    pub fn matches_title(&self, name: &str, version: &str) -> bool {
        self.0 == name || self.0.strip_prefix(name).and_then(|rest| rest.strip_prefix('@')) == Some(version)
    }
}

impl FromStr for Selector {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl From<&str> for Selector {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Compares versions in natural order: numbers by value, text alphabetically, and pre-releases before their release:
/// `1.9`, `1.10-beta`, `1.10-rc1`, `1.10`, `1.10.1`. A `v` before the first number is ignored.
pub(crate) fn compare_versions(a: &str, b: &str) -> Ordering {
    let (mut a, mut b) = (without_v(a), without_v(b));
    loop {
        let (run_a, run_b) = (Run::take(&mut a), Run::take(&mut b));
        let order = match (run_a, run_b) {
            (Run::End, Run::End) => return Ordering::Equal,
            (Run::Number(a), Run::Number(b)) => a.len().cmp(&b.len()).then_with(|| a.cmp(b)),
            (Run::Text(a), Run::Text(b)) => a.cmp(b),
            (a, b) => a.rank().cmp(&b.rank()),
        };
        if order.is_ne() {
            return order;
        }
    }
}

fn without_v(version: &str) -> &str {
    let rest = version.strip_prefix(['v', 'V']).filter(|rest| rest.starts_with(|char: char| char.is_ascii_digit()));
    rest.unwrap_or(version)
}

/// One token of a version string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Run<'a> {
    /// A pre-release marker; a larger stage is closer to the release.
    Before(u8),
    End,
    /// Digits, without leading zeros.
    Number(&'a str),
    Text(&'a str),
}

impl<'a> Run<'a> {
    /// Removes the leading run of digits or of non-digits from `text`, and returns it.
    fn take(text: &mut &'a str) -> Self {
        let Some(first) = text.chars().next() else { return Self::End };
        let digit = first.is_ascii_digit();
        let end = text.find(|char: char| char.is_ascii_digit() != digit).unwrap_or(text.len());
        let (run, rest) = text.split_at(end);
        *text = rest;
        if digit {
            return Self::Number(run.trim_start_matches('0'));
        }
        stage(run, !rest.is_empty()).map_or(Self::Text(run), Self::Before)
    }

    /// The sort key that orders runs of different kinds, and pre-release stages.
    const fn rank(self) -> u8 {
        match self {
            Self::Before(stage) => stage,
            Self::End => 100,
            Self::Number(_) => 101,
            Self::Text(_) => 102,
        }
    }
}

/// The pre-release stage that the first word of `run` denotes, if any. `numbered` says whether a number follows. A
/// single letter counts only before a number: `1.0b2` sorts before `1.0`, but `1.0b` sorts after `1.0`.
fn stage(run: &str, numbered: bool) -> Option<u8> {
    let word = run.split(|char: char| !char.is_alphabetic()).find(|word| !word.is_empty())?.to_lowercase();
    match &*word {
        "dev" | "snapshot" | "nightly" | "canary" => Some(0),
        "alpha" => Some(1),
        "beta" => Some(2),
        "milestone" => Some(3),
        "pre" | "preview" | "prerelease" | "rc" | "cr" | "candidate" => Some(4),
        "a" if numbered => Some(1),
        "b" if numbered => Some(2),
        "m" if numbered => Some(3),
        "c" if numbered => Some(4),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_their_numbers() {
        let mut versions = ["1.10", "1.9", "1.9.1", "2026-11-21", "1.9-rc", "1.010"];
        versions.sort_by(|a, b| compare_versions(a, b));
        assert_eq!(versions, ["1.9-rc", "1.9", "1.9.1", "1.10", "1.010", "2026-11-21"]);
    }

    #[test]
    fn release_is_newer_than_its_candidates() {
        let ordered = [
            "0.9",
            "1.0.dev3",
            "1.0-alpha",
            "1.0a2",
            "1.0-Beta.1",
            "1.0b2",
            "1.0.M1",
            "1.0-rc1",
            "1.0~rc2",
            "v1.0-RC10",
            "1.0",
            "1.0-1",
            "1.0.1-SNAPSHOT",
            "1.0.1",
            "1.0.2",
            "1.0.2a",
            "1.0.2p1",
            "1.1 preview",
            "V1.1",
        ];
        for (at, a) in ordered.iter().enumerate() {
            for (other, b) in ordered.iter().enumerate() {
                assert_eq!(compare_versions(a, b), at.cmp(&other), "{a} and {b}");
            }
        }
        assert!(compare_versions("v2", "2").is_eq() && compare_versions("1.0-rc.1", "1.0rc1").is_eq());
    }

    #[test]
    fn selectors_name_titles_versions_and_ids() {
        let id = "0123456789abcdef";
        let selector = |text: &str| Selector::from(text);
        assert!(selector("01234567").matches_id(id) && selector("0123456789ABCDEF").matches_id(id));
        assert!(!selector("0123456").matches_id(id) && !selector("012345678a").matches_id(id));
        assert!(selector("a@b@1").matches_title("a@b", "1") && selector("a@b").matches_title("a@b", "2"));
        assert!(!selector("a@1").matches_title("a", "11") && !selector("a").matches_title("ab", "1"));
    }
}
