//! Progress bars on a terminal.

use indicatif::{ProgressBar, ProgressStyle};

use crate::{
    cli::render::library::{progress, task},
    views::library::JobView,
};

/// The minimum terminal width for drawing a progress bar, in columns.
const NARROW: usize = 60;

/// The progress bar of a job, or a spinner if the job's size is unknown.
#[derive(Debug)]
pub(super) struct Bar {
    bar: ProgressBar,
    columns: usize,
}

impl Bar {
    /// Wraps `bar` for a terminal that is `columns` wide.
    pub(super) fn new(bar: ProgressBar, columns: usize) -> Self {
        Self { bar, columns }
    }

    pub(super) fn show(&self, job: &JobView) {
        let template = match job.bytes_total {
            0 => "{spinner} {prefix} {msg}",
            _ if self.columns < NARROW => "{prefix} {msg}",
            _ => "{prefix} {wide_bar} {msg}",
        };
        self.bar.set_style(ProgressStyle::with_template(template).expect("it is well formed"));
        self.bar.set_prefix(task(job));
        self.bar.set_message(progress(job, Some(self.columns)));
        self.bar.set_length(job.bytes_total.max(1));
        self.bar.set_position(job.bytes.min(job.bytes_total));
        self.bar.tick();
    }

    /// Removes the bar from the screen.
    pub(super) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}
