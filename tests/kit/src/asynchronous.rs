//! Deadlines for tests that run on tokio. Each function panics after [`LIMIT`], with a message that names `what`.

use tokio::time::{Instant, sleep, timeout};

use crate::wait::{LIMIT, pause};

/// Awaits `future`.
pub async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(LIMIT, future).await.unwrap_or_else(|_| panic!("timed out waiting for: {what}"))
}

/// Polls `look` until it returns a value.
pub async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let start = Instant::now();
    let polling = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            sleep(pause(start.elapsed())).await;
        }
    };
    within(what, polling).await
}

/// Polls until a condition holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, async || holds().await.then_some(())).await;
}
