//! A publisher's retry policy: what it does when its node fails or refuses a request.
//!
//! Every publisher that outlives its node follows these rules. `cases.json` lists them as cases, which the tests of this module
//! and of the Python package both run.

use std::time::{Duration, Instant};

/// How long a request is repeated while the track seems to have another publisher. That may be this publisher itself: its killed
/// node, if the new one has another identity, or its earlier request, whose end the node has not noticed yet.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a request to publish has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The node is stopped, unreachable, frozen or busy.
    Away,
    /// Another node publishes the track.
    Conflict,
    /// The node has a publication of the track, and does not let this request continue it.
    AlreadyPublished,
    /// The publisher was restored from a snapshot and reuses object ids, or another publication has replaced this one.
    TakenOver,
    /// The request is wrong, and would fail again.
    Invalid,
}

impl Fault {
    /// The fault that an error code of the API stands for.
    #[must_use]
    pub fn of_code(code: &str) -> Self {
        match code {
            "unreachable" | "timeout" | "shutting_down" | "too_many_connections" | "unavailable" | "not_joined" => {
                Self::Away
            }
            "conflict" => Self::Conflict,
            "already_published" => Self::AlreadyPublished,
            "taken_over" => Self::TakenOver,
            _ => Self::Invalid,
        }
    }
}

/// What to do after a [`Fault`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Repeat the request when the node is back.
    WaitForNode,
    /// Repeat the request: the other publisher may be this one's own earlier request.
    WaitForTrack,
    /// Repeat the request when the other publisher has ended, however long that takes.
    StandBy,
    /// The publication cannot be continued. Forget its epoch (its number), and begin another one.
    BeginAgain,
    /// Report the fault, and end.
    GiveUp,
}

impl Step {
    /// The pause before the next request.
    #[must_use]
    pub const fn pause(self) -> Duration {
        match self {
            Self::WaitForNode | Self::BeginAgain => Duration::from_millis(100),
            Self::WaitForTrack | Self::StandBy => Duration::from_millis(500),
            Self::GiveUp => Duration::ZERO,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// No node has ever accepted this publisher.
    #[default]
    New,
    /// A request continues the publication that a node has accepted.
    Begun,
    /// The former publication is given up, and no node has accepted the next one yet.
    Between,
}

/// The state of one publisher. Tell it the outcome of each request, by [`Resume::on_accepted`] and [`Resume::on_fault`].
#[derive(Debug, Default)]
pub struct Resume {
    is_stored: bool,
    is_standby: bool,
    phase: Phase,
    /// Since when the requests have been refused because of another publisher.
    refused_since: Option<Instant>,
    has_broken_off: bool,
}

impl Resume {
    /// A publisher that holds its recent objects in memory, and has not begun.
    #[must_use]
    pub const fn new() -> Self {
        Self { is_stored: false, is_standby: false, phase: Phase::New, refused_since: None, has_broken_off: false }
    }

    /// Sets whether the objects are on disk. The publication then survives a broken connection, and a new one can repeat them.
    #[must_use]
    pub const fn stored(self, is_stored: bool) -> Self {
        Self { is_stored, ..self }
    }

    /// Sets whether the publisher waits for another one to end.
    #[must_use]
    pub const fn standby(self, is_standby: bool) -> Self {
        Self { is_standby, ..self }
    }

    /// Sets whether the publisher continues a publication of an earlier run.
    #[must_use]
    pub const fn begun(self, has_begun: bool) -> Self {
        Self { phase: if has_begun { Phase::Begun } else { Phase::New }, ..self }
    }

    /// Whether a publication was interrupted for good, so that the program must be told that objects may be missing.
    #[must_use]
    pub const fn has_broken_off(&self) -> bool {
        self.has_broken_off
    }

    /// Notes that a node has accepted a request.
    pub const fn on_accepted(&mut self) {
        self.phase = Phase::Begun;
        self.refused_since = None;
    }

    /// Notes that a request has failed, before or after it was accepted.
    pub fn on_fault(&mut self, now: Instant, fault: Fault) -> Step {
        match fault {
            Fault::Away => {
                self.refused_since = None;
                Step::WaitForNode
            }
            // The node has kept running, and interrupted the publication when the publisher's connection broke.
            Fault::AlreadyPublished if self.phase == Phase::Begun && !self.is_stored => {
                self.has_broken_off = true;
                self.begin_again()
            }
            Fault::Conflict | Fault::AlreadyPublished => self.on_other_publisher(now),
            Fault::TakenOver if self.is_stored => self.begin_again(),
            Fault::TakenOver | Fault::Invalid => Step::GiveUp,
        }
    }

    const fn begin_again(&mut self) -> Step {
        self.phase = Phase::Between;
        self.refused_since = None;
        Step::BeginAgain
    }

    fn on_other_publisher(&mut self, now: Instant) -> Step {
        // Without a copy on disk, a publication cannot be continued after another one.
        if self.is_standby && (self.is_stored || self.phase != Phase::Begun) {
            return Step::StandBy;
        }
        let since = *self.refused_since.get_or_insert(now);
        if self.phase == Phase::New || now.saturating_duration_since(since) >= CONFLICT_TIMEOUT {
            return Step::GiveUp;
        }
        Step::WaitForTrack
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize, Default)]
    #[serde(default, deny_unknown_fields)]
    struct Case {
        name: String,
        stored: bool,
        standby: bool,
        begun: bool,
        /// The time in milliseconds, `accepted` or an error code, and the step that follows an error.
        steps: Vec<(u64, String, Option<String>)>,
        broken_off: bool,
    }

    const fn name(step: Step) -> &'static str {
        match step {
            Step::WaitForNode => "wait_for_node",
            Step::WaitForTrack => "wait_for_track",
            Step::StandBy => "stand_by",
            Step::BeginAgain => "begin_again",
            Step::GiveUp => "give_up",
        }
    }

    #[test]
    fn every_case_of_the_table_holds() {
        let cases: Vec<Case> = serde_json::from_str(include_str!("cases.json")).expect("the table is valid");
        assert!(!cases.is_empty());
        let start = Instant::now();
        for case in cases {
            let mut resume = Resume::new().stored(case.stored).standby(case.standby).begun(case.begun);
            for (at_ms, event, expected) in &case.steps {
                if event == "accepted" {
                    resume.on_accepted();
                    continue;
                }
                let step = resume.on_fault(start + Duration::from_millis(*at_ms), Fault::of_code(event));
                assert_eq!(Some(name(step)), expected.as_deref(), "{}: {event} at {at_ms} ms", case.name);
            }
            assert_eq!(resume.has_broken_off(), case.broken_off, "{}", case.name);
        }
    }
}
