//! The tracks that `--record` names.

use std::{fmt, str::FromStr};

use banyan_gossip::TrackName;

/// A track, or all tracks whose names begin alike. It is written as in the rules about tracks: `room/12`, `screen/*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pattern {
    /// One track.
    Track(TrackName),
    /// The beginning of names, which may be empty.
    Prefix(String),
}

/// The error for a text that is no [`Pattern`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("write a track's name (letters, digits and . _ - /), or the beginning of names and a *: 'screen/*'")]
pub struct InvalidPattern;

impl FromStr for Pattern {
    type Err = InvalidPattern;

    fn from_str(text: &str) -> Result<Self, InvalidPattern> {
        match text.strip_suffix('*') {
            Some(prefix) if TrackName::new(&format!("{prefix}a")).is_ok() => Ok(Self::Prefix(prefix.to_owned())),
            Some(_) => Err(InvalidPattern),
            None => TrackName::new(text).map(Self::Track).map_err(|_| InvalidPattern),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Track(track) => write!(f, "{track}"),
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_last_star_makes_a_pattern() {
        for text in ["room/12", "screen/*", "room-*", "*"] {
            assert_eq!(text.parse::<Pattern>().map(|pattern| pattern.to_string()).as_deref(), Ok(text));
        }
        for text in ["", "screen/", "*/door", "a/**", "/*", "screen/#"] {
            assert_eq!(text.parse::<Pattern>(), Err(InvalidPattern), "{text}");
        }
    }
}
