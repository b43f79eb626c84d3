//! The page that `banyan open` opens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// The body of `POST /v1/open`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OpenRequest {
    /// The numeric id of the local user who runs the browser. The default is the user who runs the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
}

/// The answer to `POST /v1/open`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Opened {
    /// The URL for the browser. Its fragment is a secret that admits one browser.
    pub url: String,
    /// The URL's lifetime, in seconds.
    pub expires_s: u64,
}

impl View for Opened {
    const SCHEMA: &'static str = "banyan.opened/v1";
}
