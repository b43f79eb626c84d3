//! The *verdict* on a sending that has ended: whether every node that was meant has everything, and what to do if not.

use banyan_library::wire::PushState;
use banyan_proto::views::sending::VerdictView;

use super::{
    Push,
    target::{State, Target},
};
use crate::library::LibraryError;

impl Push {
    /// The verdict on the sending that has ended with `result`, and that at least `expected` nodes should have.
    pub(super) fn verdict(&self, result: &Result<(), LibraryError>, expected: Option<usize>) -> VerdictView {
        let meant = self.targets.len() + self.unknown.len();
        let (have, all) = (self.done_count(), meant.max(expected.unwrap_or(0)));
        let verb = if self.job.is_dry_run() { "would have" } else { "have" };
        let count = format!("{have} of {all} nodes {verb} {}", self.job.name);
        let (word, message, hint) = match result {
            Ok(()) if have == all => ("complete", count, None),
            Ok(()) | Err(LibraryError::PushFailed(_)) => ("partial", count, Some(self.remedies(all > meant))),
            Err(error @ (LibraryError::LeftOut(_) | LibraryError::ReceiversForgotten(_))) => {
                ("partial", format!("{count}, but {error}"), Some(error.hint().to_owned()))
            }
            Err(error) => {
                let word = if matches!(error, LibraryError::TimedOut(_)) { "timeout" } else { "partial" };
                (word, format!("{error}: {count}"), Some("send it again: what has arrived stays".to_owned()))
            }
        };
        VerdictView { result: word.to_owned(), message, hint }
    }

    /// What helps with each kind of target that lacks the sending. `are_too_few` says that more nodes were expected.
    fn remedies(&self, are_too_few: bool) -> String {
        let any = |is: fn(&Target) -> bool| self.targets.values().any(is);
        let has_failed = any(|target| {
            matches!(target.state, State::Reported(PushState::Failed(_)) | State::Misbehaved(_))
                && !target.needs_delete()
        });
        let remedies = [
            (
                any(Target::needs_delete),
                "if the source is right, --delete removes those files and --no-delete keeps them",
            ),
            (has_failed, "where it has failed, mend the cause and send it again"),
            (
                any(Target::has_refused),
                "a node takes it if it runs with --library DIR --library-accept all; --to leaves nodes out",
            ),
            (!self.unknown.is_empty(), "`banyan peers` shows the names"),
            (
                are_too_few || !self.unknown.is_empty() || any(|target| target.state == State::Lost),
                "--keep-offering 8h waits for nodes that are off, and `banyan send --forget NAME` retires one",
            ),
        ];
        let remedies: Vec<&str> = remedies.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect();
        if remedies.is_empty() { "send it again".to_owned() } else { remedies.join("; ") }
    }
}
