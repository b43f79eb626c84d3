//! The framing of a byte stream. A publication carries its source's framing, so that a subscriber can write the same bytes.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// How objects are delimited in a byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Framing {
    /// No delimiters: the payloads are concatenated.
    #[default]
    Bytes,
    /// Each object ends with a newline.
    Lines,
    /// Each object has a length prefix.
    Length,
}

/// The error for an unknown framing name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown framing {0:?}: it is bytes, lines or length")]
pub struct UnknownFraming(String);

impl Framing {
    /// The framing's name, as used in queries and on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Lines => "lines",
            Self::Length => "length",
        }
    }
}

impl fmt::Display for Framing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Framing {
    type Err = UnknownFraming;

    fn from_str(text: &str) -> Result<Self, UnknownFraming> {
        match text {
            "bytes" => Ok(Self::Bytes),
            "lines" => Ok(Self::Lines),
            "length" => Ok(Self::Length),
            _ => Err(UnknownFraming(text.chars().take(64).collect())),
        }
    }
}
