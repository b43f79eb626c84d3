//! Views of a publication whose body is sent in parts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// The line by which `POST /v1/tracks/{track}/publish?parts=true` says that the publication has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Accepted {
    /// The track.
    pub track: String,
    /// The epoch: the number of this publication of the track.
    pub epoch: u64,
}

impl View for Accepted {
    const SCHEMA: &'static str = "banyan.accepted/v1";
}

/// The response to one part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Uploaded {
    /// How many bytes of the whole body the node has taken.
    pub offset: u64,
    /// Whether it has taken the end of the body.
    pub ended: bool,
}

impl View for Uploaded {
    const SCHEMA: &'static str = "banyan.upload/v1";
}
