//! The *verdict* on a transfer that has ended: whether every target has everything, and what to do if not.

use banyan_library::Recipient;
use banyan_proto::views::sending::VerdictView;

use super::Push;
use crate::library::error::LibraryError;

impl Push {
    /// The verdict on the transfer that has ended with `result`, and that at least `expected` nodes should have.
    pub(super) fn verdict(&self, result: &Result<(), LibraryError>, expected: Option<usize>) -> VerdictView {
        let meant = self.targets.len() + self.targets.unknown().len();
        let (have, all) = (self.targets.count(Recipient::is_done), meant.max(expected.unwrap_or(0)));
        let verb = if self.job.is_dry_run() { "would have" } else { "have" };
        let count = format!("{have} of {all} nodes {verb} {}", self.job.name);
        let (word, message, hint) = match result {
            Ok(()) if have == all => ("complete", count, None),
            Ok(()) | Err(LibraryError::PushFailed(_)) => ("partial", count, Some(self.targets.remedies(all > meant))),
            Err(
                error @ (LibraryError::LeftOut(_) | LibraryError::ReceiversForgotten(_) | LibraryError::NotStanding(_)),
            ) => ("partial", format!("{count}, but {error}"), Some(error.hint().to_owned())),
            Err(error) => {
                let word = if matches!(error, LibraryError::TimedOut(_)) { "timeout" } else { "partial" };
                (
                    word,
                    format!("{error}: {count}"),
                    Some("send it again; the transfer resumes from what has arrived".to_owned()),
                )
            }
        };
        VerdictView { result: word.to_owned(), message, hint }
    }
}
