//! A bounded queue in front of an output that may block: a paused terminal or a full pipe must not stop the node.

use std::{
    io::{self, Write},
    sync::{Arc, Condvar, Mutex, PoisonError},
    thread,
    time::Duration,
};

use banyan_system::{lock, logging};

/// Maximum number of queued bytes, not counting the batch that is being written. Further lines are dropped and counted.
const QUEUED_BYTES_MAX: usize = 2 * 1024 * 1024;
/// When the queue is drained at exit, the output counts as stalled if it accepts no line for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// A queue of log lines, which a dedicated thread writes to the output.
#[derive(Debug, Default)]
pub(super) struct Spool {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    queued: String,
    /// Bytes that were accepted and are not written yet.
    unwritten_bytes: usize,
    dropped: u64,
}

impl Spool {
    /// Starts the thread that writes to `output`. It lasts as long as the process.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let spool = Arc::<Self>::default();
        let shared = Arc::clone(&spool);
        thread::Builder::new().name("log".to_owned()).spawn(move || shared.write_to(output))?;
        Ok(spool)
    }

    /// Queues an event. Never waits for the output.
    pub(super) fn push(&self, text: &str) {
        let mut state = lock(&self.state);
        if state.queued.len() + text.len() > QUEUED_BYTES_MAX {
            state.dropped += 1;
        } else {
            state.queued.push_str(text);
            state.unwritten_bytes += text.len();
        }
        self.changed.notify_all();
    }

    /// Waits until all lines are written. Returns `false` if the output stalls.
    pub(super) fn drain(&self) -> bool {
        let mut state = lock(&self.state);
        while state.unwritten_bytes > 0 {
            let before = state.unwritten_bytes;
            let waited = self.changed.wait_timeout_while(state, DRAIN_TIMEOUT, |state| state.unwritten_bytes >= before);
            let (after, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            if wait.timed_out() {
                return false;
            }
            state = after;
        }
        true
    }

    fn write_to(&self, mut output: impl Write) {
        loop {
            let waited = self.changed.wait_while(lock(&self.state), |state| state.queued.is_empty());
            let mut state = waited.unwrap_or_else(PoisonError::into_inner);
            let (text, dropped) = (std::mem::take(&mut state.queued), std::mem::take(&mut state.dropped));
            drop(state);
            if dropped > 0 {
                logging::warn!(dropped, "log lines were dropped, because standard error was not read in time");
            }
            // One write for each line, so that the lines of processes that share a pipe do not mix.
            for line in text.split_inclusive('\n') {
                // Ignore write errors: the node must keep running if the output is closed.
                let _ = output.write_all(line.as_bytes());
                lock(&self.state).unwritten_bytes -= line.len();
                self.changed.notify_all();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn an_output_that_nobody_reads_holds_nobody_up_and_gets_the_first_lines_later() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let spool = Spool::start(writer).expect("a thread");
        let (line, lines) = (|number: usize| format!("{number:01023}"), 4 * QUEUED_BYTES_MAX / 1024);
        (0..lines).for_each(|number| spool.push(&(line(number) + "\n")));
        assert!(!spool.drain());
        let unwritten_bytes = lock(&spool.state).unwritten_bytes;
        assert!(unwritten_bytes <= 2 * QUEUED_BYTES_MAX && lock(&spool.state).dropped > 0);

        let read = BufReader::new(reader).lines().take(QUEUED_BYTES_MAX / 1024).map(|line| line.expect("text"));
        assert!(read.eq((0..QUEUED_BYTES_MAX / 1024).map(line)));
        while !spool.drain() {}
    }
}
