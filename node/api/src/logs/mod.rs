//! The log. A dedicated thread writes it to standard error, and the last lines are kept in memory for the API.

mod spool;

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Mutex, OnceLock},
};

use banyan_proto::admission;
use banyan_system::{
    lock,
    platform::supervisor::is_journal,
    text::{is_unprintable, without_logins},
};
use tracing::Level;
use tracing_subscriber::fmt::MakeWriter;

use self::spool::Spool;

/// Maximum number of lines kept in memory.
const LINES_MAX: usize = 2_000;

/// Maximum total size of the kept lines, in bytes.
const BYTES_MAX: usize = 512 * 1024;

/// Lines kept in memory are truncated to this many characters.
const LINE_CHARS_MAX: usize = 1_024;

/// The most recent log lines of the whole process.
static RECENT_LINES: Mutex<RecentLines> = Mutex::new(RecentLines { lines: VecDeque::new(), bytes: 0 });

/// The queue of lines for standard error. `None` if its writer thread could not be started.
static SPOOL: OnceLock<Option<Arc<Spool>>> = OnceLock::new();

#[derive(Debug)]
struct RecentLines {
    lines: VecDeque<String>,
    bytes: usize,
}

impl RecentLines {
    fn push(&mut self, text: &str) {
        for line in text.lines() {
            let line = without_controls(&line.chars().take(LINE_CHARS_MAX).collect::<String>());
            self.bytes += line.len();
            self.lines.push_back(line);
        }
        while self.lines.len() > LINES_MAX || self.bytes > BYTES_MAX {
            let Some(line) = self.lines.pop_front() else { break };
            self.bytes -= line.len();
        }
    }
}

/// The log writer: sends lines to standard error and keeps the last ones. Secrets are masked in both.
#[derive(Debug)]
pub struct Log {
    journal: bool,
}

impl Default for Log {
    fn default() -> Self {
        Self { journal: is_journal() }
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        Line { priority: self.journal.then_some(INFO) }
    }

    fn make_writer_for(&'a self, about: &tracing::Metadata<'_>) -> Line {
        let priority = match *about.level() {
            Level::ERROR => ERROR,
            Level::WARN => 4,
            Level::INFO => INFO,
            Level::DEBUG | Level::TRACE => 7,
        };
        Line { priority: self.journal.then_some(priority) }
    }
}

/// A writer for one log event.
#[derive(Debug)]
pub struct Line {
    /// The event's syslog(3) priority. `None` unless standard error is the journal.
    priority: Option<u8>,
}

/// Priorities of syslog.
const ERROR: u8 = 3;
const INFO: u8 = 6;

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let text = without_secrets(&text);
        lock(&RECENT_LINES).push(&text);
        let text = self.priority.map(|priority| with_priority(priority, &text)).unwrap_or(text);
        match SPOOL.get_or_init(|| Spool::start(io::stderr()).ok()) {
            Some(spool) => spool.push(&text),
            None => io::stderr().write_all(text.as_bytes())?,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until all queued log lines are written. Returns `false` if the reader of standard error has stalled.
pub fn drain() -> bool {
    SPOOL.get().and_then(Option::as_ref).is_none_or(|spool| spool.drain())
}

/// Formats an error message that is printed directly to standard error, not through the log.
pub fn error_text(message: &str) -> String {
    let message = without_secrets(message);
    if is_journal() { with_priority(ERROR, &message) } else { message }
}

/// Masks mesh keys, invitations and camera logins in `text`.
fn without_secrets(text: &str) -> String {
    without_logins(&admission::without_secrets(text)).into_owned()
}

/// Prefixes each line of `text` with `priority`, in the format of the journal (sd-daemon(3)).
fn with_priority(priority: u8, text: &str) -> String {
    text.split_inclusive('\n').map(|line| format!("<{priority}>{line}")).collect()
}

/// The last lines, the oldest first.
pub(crate) fn lines() -> Vec<String> {
    lock(&RECENT_LINES).lines.iter().cloned().collect()
}

/// A line without colours and other control characters.
fn without_controls(line: &str) -> String {
    let mut plain = String::with_capacity(line.len());
    let mut escaped = false;
    for c in line.chars() {
        match c {
            '\u{1b}' => escaped = true,
            c if escaped => escaped = !c.is_ascii_alphabetic(),
            '\t' => plain.push(' '),
            c if is_unprintable(c) => plain.push('?'),
            c => plain.push(c),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_within_bounds() {
        let mut kept = RecentLines { lines: VecDeque::new(), bytes: 0 };
        for nth in 0..5_000 {
            kept.push(&format!("line {nth}\n"));
        }
        assert_eq!((kept.lines.len(), kept.lines.back().map(String::as_str)), (LINES_MAX, Some("line 4999")));
        for _ in 0..1_000 {
            kept.push(&"é".repeat(2 * LINE_CHARS_MAX));
        }
        assert!(kept.bytes <= BYTES_MAX && kept.bytes == kept.lines.iter().map(String::len).sum::<usize>());
    }

    #[test]
    fn the_journal_gets_a_priority_a_line() {
        assert_eq!(with_priority(4, "a\nb\n"), "<4>a\n<4>b\n");
        assert_eq!(with_priority(3, "a"), "<3>a");
    }

    #[test]
    fn colours_are_not_kept() {
        assert_eq!(without_controls("\u{1b}[2m12:00\u{1b}[0m \u{1b}[32m INFO\u{1b}[0m a\tb\u{7}"), "12:00  INFO a b?");
    }
}
