//! Polling with a deadline. [`crate::asynchronous`] has the same for tasks.

use std::{
    thread,
    time::{Duration, Instant},
};

/// The deadline of every wait. It only keeps a failing test from hanging, so it is far above what a busy machine needs.
pub const LIMIT: Duration = Duration::from_secs(60);

/// The pause before the next poll of a wait that has lasted `waited`.
///
/// Many polls start a process, so long waits poll less often. The pause stays short, because some tests must act while a transfer
/// is still running.
fn pause(waited: Duration) -> Duration {
    (waited / 8).clamp(Duration::from_millis(10), Duration::from_millis(50))
}

/// Polls `look` until it returns a value.
///
/// # Panics
/// After [`LIMIT`], with a message that names `what`.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "it polls with a deadline")]
pub fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < LIMIT, "timed out waiting for: {what}");
        thread::sleep(pause(start.elapsed()));
    }
}

/// As [`eventually`], for a condition.
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    eventually(what, || holds().then_some(()));
}
