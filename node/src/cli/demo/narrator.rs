//! The messages and progress lines that the demo prints while it runs.

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use tokio::time::Instant;

use super::args::ReportFormat;
use crate::cli::render::style::{Paint, Style};

/// The interval between progress lines when they cannot overwrite each other.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Writes to standard output, or to standard error if a JSON report follows. Write errors are ignored.
#[derive(Debug)]
pub(super) struct Narrator {
    to_stderr: bool,
    pub(super) style: Style,
    /// Whether the last output was a progress line, which the next output overwrites.
    has_progress_line: bool,
    last_progress: Option<Instant>,
    start: Instant,
}

impl Narrator {
    pub(super) fn new(format: ReportFormat) -> Self {
        let to_stderr = format == ReportFormat::Json;
        let style = if to_stderr { Style::PLAIN } else { Style::of_stdout() };
        Self { to_stderr, style, has_progress_line: false, last_progress: None, start: Instant::now() }
    }

    /// Prints a line, prefixed with the elapsed time.
    pub(super) fn say(&mut self, paint: Paint, text: &str) {
        let time = format!("{:7.3}  ", self.start.elapsed().as_secs_f64());
        let line = self.style.line(&[(Paint::Dim, time), (paint, text.to_owned())]);
        self.write(&format!("{line}\n"));
    }

    /// Prints `text` after an empty line, without a time prefix.
    pub(super) fn show(&mut self, text: &str) {
        self.write(&format!("\n{text}\n"));
    }

    /// Shows a line of progress.
    pub(super) fn progress(&mut self, text: &str) {
        let now = Instant::now();
        if !self.to_stderr && io::stdout().is_terminal() {
            let time = format!("{:7.3}  ", self.start.elapsed().as_secs_f64());
            let line = self.style.line(&[(Paint::Dim, time), (Paint::Plain, text.to_owned())]);
            self.write(&line);
            self.has_progress_line = true;
        } else if self.last_progress.is_none_or(|last| now - last >= PROGRESS_INTERVAL) {
            self.last_progress = Some(now);
            self.say(Paint::Plain, text);
        }
    }

    fn write(&mut self, text: &str) {
        let over = if std::mem::take(&mut self.has_progress_line) { "\r\x1b[K" } else { "" };
        let text = format!("{over}{text}");
        let _ = if self.to_stderr {
            io::stderr().write_all(text.as_bytes())
        } else {
            let mut stdout = io::stdout().lock();
            stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
        };
    }
}
