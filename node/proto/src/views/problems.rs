//! The node's list of problems, which all views of its health show.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::View;

/// `GET /v1/problems`: what is wrong. `DELETE /v1/problems`: what was dismissed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemList {
    /// Errors (`harm`) before warnings (`doubt`), and then the oldest first.
    pub problems: Vec<Problem>,
    /// The last problems that were listed and have ended, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<EndedProblem>,
}

/// A problem whose cause has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndedProblem {
    /// Its number among the problems that have ended since the node's start.
    pub number: u64,
    /// The problem, as it was last listed.
    #[serde(flatten)]
    pub problem: Problem,
    /// For how many seconds it has lasted.
    pub lasted_s: u64,
}

impl View for ProblemList {
    const SCHEMA: &'static str = "banyan.problems/v1";
}

/// One thing that is wrong, or may be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// The kind, such as `camera_down`. The manual lists them all.
    pub kind: String,
    /// The track, peer or path that it concerns. Empty if it concerns the node.
    pub subject: String,
    /// Whether it is known, or only possible.
    pub severity: Severity,
    /// What is wrong, as a sentence.
    pub text: String,
    /// What to do.
    pub remedy: String,
    /// The seconds since it began.
    pub since_s: u64,
}

impl Problem {
    /// Whether the problem is known, and not only possible.
    #[must_use]
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }
}

/// How certain a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum Severity {
    /// Something is missing, or something that should run does not.
    #[serde(rename = "harm")]
    Error,
    /// A warning: something may be wrong, but there is no evidence of it.
    #[serde(rename = "doubt")]
    Warning,
}

impl Severity {
    /// The name in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Error => "harm",
            Self::Warning => "doubt",
        }
    }
}
