//! The request and the answer of `POST /v1/forget`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{View, peers::PeerName};

/// The body of `POST /v1/forget`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ForgetRequest {
    /// The members to forget, each by its label, its id, or a unique start or end of its id.
    pub peers: Vec<String>,
}

/// The answer to `POST /v1/forget`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ForgottenPeers {
    /// The members that are forgotten.
    pub peers: Vec<PeerName>,
}

impl View for ForgottenPeers {
    const SCHEMA: &'static str = "banyan.forgotten/v1";
}
