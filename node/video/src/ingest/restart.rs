//! Restarts a source whenever it fails, with exponential backoff.

use std::{io, ops::ControlFlow, time::Duration};

use banyan_gossip::Backoff;
use tokio::time::Instant;

/// The initial delay before a source is restarted.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// The maximum delay before a program is restarted.
const PROGRAM_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The maximum delay before reconnecting to a camera. It is short, so that the picture returns quickly.
const CAMERA_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The pause after a permanent error. Cameras lock out clients that keep trying a wrong password.
const PERMANENT_ERROR_PAUSE: Duration = Duration::from_secs(60);
/// If a source has run for at least this long, the backoff is reset to its minimum.
const BACKOFF_RESET: Duration = Duration::from_secs(10);

/// A source that [`keep_running`] starts again and again.
pub trait Restart {
    /// The result when the source is not to be started again.
    type Output;

    /// Starts the source, and publishes it until it ends or fails.
    fn run_once(&mut self) -> impl Future<Output = ControlFlow<Self::Output, FailedRun>>;

    /// Reports a failed run, and waits for `pause`.
    fn rest(
        &mut self,
        failed: FailedRun,
        change: ErrorChange,
        pause: Duration,
    ) -> impl Future<Output = ControlFlow<Self::Output>>;
}

/// A failed run of a source that will be restarted.
#[derive(Debug)]
pub struct FailedRun {
    /// Why the run has ended.
    pub error: io::Error,
    /// Whether the source produced any data before it failed.
    pub had_begun: bool,
}

/// How an error compares with that of the run before. Retries are frequent, so an error is not reported twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorChange {
    /// There was no run before.
    First,
    /// The error reads differently.
    Changed,
    /// The error reads the same.
    Repeated,
}

/// Runs `source` until it asks to stop, with `pauses` between the runs.
pub async fn keep_running<R: Restart>(mut source: R, mut pauses: RestartPauses) -> R::Output {
    let mut last_error: Option<String> = None;
    loop {
        let begun = Instant::now();
        let failed = match source.run_once().await {
            ControlFlow::Continue(failed) => failed,
            ControlFlow::Break(output) => return output,
        };
        let pause = pauses.after_run(begun.elapsed(), &failed.error);
        let text = failed.error.to_string();
        let change = match last_error {
            None => ErrorChange::First,
            Some(last) if last == text => ErrorChange::Repeated,
            Some(_) => ErrorChange::Changed,
        };
        last_error = Some(text);
        if let ControlFlow::Break(output) = source.rest(failed, change, pause).await {
            return output;
        }
    }
}

/// Whether a retry would probably fail with `error` again: access is denied, or the stream is missing or unsupported.
pub fn is_permanent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound | io::ErrorKind::Unsupported)
}

/// The exponential backoff between restarts of a source.
#[derive(Debug)]
pub struct RestartPauses(Backoff);

impl RestartPauses {
    /// The pauses of a program.
    pub fn of_program() -> Self {
        Self(Backoff::new((BACKOFF_MIN, PROGRAM_BACKOFF_MAX)))
    }

    /// The pauses of a camera, and of any other source that is not a program.
    pub fn of_camera() -> Self {
        Self(Backoff::new((BACKOFF_MIN, CAMERA_BACKOFF_MAX)))
    }

    /// The pause before restarting a source that ran for `ran` and ended with `error`.
    fn after_run(&mut self, ran: Duration, error: &io::Error) -> Duration {
        if ran >= BACKOFF_RESET {
            self.0.reset();
        }
        let pause = self.0.wait();
        self.0.fail();
        // Retry "not found" soon: an RTSP server may offer a path only while a camera is feeding that path.
        if is_permanent(error) && error.kind() != io::ErrorKind::NotFound { PERMANENT_ERROR_PAUSE } else { pause }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_begin_anew_after_a_good_run() {
        let mut backoff = RestartPauses::of_program();
        let error = io::Error::other("it is gone");
        let short: Vec<Duration> = (0..8).map(|_| backoff.after_run(Duration::ZERO, &error)).collect();
        assert_eq!((short[0], short[1], short[7]), (BACKOFF_MIN, 2 * BACKOFF_MIN, PROGRAM_BACKOFF_MAX));
        assert_eq!(backoff.after_run(BACKOFF_RESET, &error), BACKOFF_MIN);
        assert_eq!(backoff.after_run(BACKOFF_RESET, &io::ErrorKind::PermissionDenied.into()), PERMANENT_ERROR_PAUSE);
    }
}
