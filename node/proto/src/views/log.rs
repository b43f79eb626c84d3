//! `GET /v1/log/lines`: the node's latest log lines.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// The last lines of the log, oldest first. Empty if the node is embedded in a program that does its own logging.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogLines {
    /// The lines, without colour codes.
    pub lines: Vec<String>,
}

impl View for LogLines {
    const SCHEMA: &'static str = "banyan.log_lines/v1";
}
