//! Deadlines for tests that run on tokio. Each function panics after [`LIMIT`], with a message that names `what`.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::wait::LIMIT;

/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(10);

/// Awaits `future`.
pub async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(LIMIT, future).await.unwrap_or_else(|_| panic!("timed out waiting for: {what}"))
}

/// Polls `look` until it returns a value.
pub async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            sleep(PAUSE).await;
        }
    };
    within(what, polling).await
}

/// Polls until a condition holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, async || holds().await.then_some(())).await;
}
