//! Reading a log's new lines for one request.

use std::time::{Duration, Instant};

use banyan_runtime::logfile::Warning;
use hyper::body::Frame;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{Log, News};
use crate::client::BodySender;

/// The polling interval while the log grows.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// A log that has not grown for this long is idle.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// After a read of this many bytes the next one follows at once.
const BUSY_BYTES: usize = 64 * 1024;
/// The pause after the log or the position has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// How far one request has sent the log's lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// The log is drained after a stop was asked for, or the request is over.
    UpToEnd,
    /// Lines were lost unread.
    UpToGap,
}

impl Log {
    /// Sends the log's new lines, at most until the request `is_over`.
    pub(super) async fn send_lines(&self, body: &BodySender, is_over: &CancellationToken) -> Sent {
        // What the user was last told: whether the log is missing; `None` after a failure.
        let mut told = None;
        let mut grown = (0, Instant::now());
        loop {
            let (is_last, is_over) = (self.stop.asked.is_cancelled(), is_over.clone());
            let looked = self.tail.with(move |tail| {
                // Under the lock, so that no line is taken after the next request has read the history.
                if is_over.is_cancelled() {
                    return Ok(None);
                }
                let read = if is_last { tail.read_at_once(Instant::now()) } else { tail.read(Instant::now()) };
                Ok(Some((read?, tail.take_warnings(), tail.is_missing(), tail.next_id(), tail.has_gap())))
            });
            let (lines, warnings, is_missing, next_id, has_gap) = match looked.await {
                Ok(Some(looked)) => looked,
                Ok(None) => return Sent::UpToEnd,
                Err(error) => {
                    let path = self.plan.path.display();
                    self.tell(News::Stuck(&format!("cannot read {path}, or save its position: {error}; trying again")));
                    told = None;
                    sleep(FAILURE_PAUSE).await;
                    continue;
                }
            };
            for warning in &warnings {
                self.tell(match warning {
                    Warning::Loss(text) => News::Loss(text),
                    Warning::Mishap(text) => News::Mishap(text),
                });
            }
            if told.replace(is_missing) != Some(is_missing) {
                self.tell(if is_missing { News::Missing } else { News::Reading });
            }
            let lines = lines.unwrap_or_default();
            let length = lines.len();
            if length > 0 && body.send(Ok(Frame::data(lines.into()))).await.is_err() {
                return Sent::UpToEnd;
            }
            if is_last && length == 0 {
                self.stop.drained.cancel();
                return Sent::UpToEnd;
            }
            if has_gap && !is_last {
                return Sent::UpToGap;
            }
            if grown.0 != next_id {
                grown = (next_id, Instant::now());
            }
            if length < BUSY_BYTES && !is_last {
                let pause = if grown.1.elapsed() < IDLE_AFTER { POLL_INTERVAL } else { self.plan.idle_interval };
                self.stop.asked.run_until_cancelled(sleep(pause)).await;
            }
        }
    }
}
