//! `banyan library watch`: shows the progress of all jobs.

use std::{collections::BTreeMap, time::Duration};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget};
use tokio::time::{Instant, sleep};

use super::{
    bar::Bar,
    wait::{JSON_INTERVAL, LINE_INTERVAL, LineTimer, columns},
};
use crate::{
    cli::{
        args::Format,
        render::{
            library::{is_running, outcome, progress, task},
            one_line,
        },
        show::{json_line, print},
    },
    client::{Client, Outcome, signals::Signals},
    views::library::{JobView, JobsView},
};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of progress bars on the screen.
const BARS_MAX: usize = 16;

/// Follows jobs until a signal comes or the node is gone. Jobs that ended earlier are not shown.
pub(super) async fn watch(client: &Client, format: Format) -> Outcome {
    let mut signals = Signals::listen()?;
    let mut screen = Screen::new(format);
    loop {
        let jobs: JobsView = client.view("/v1/library/jobs").await?;
        screen.show(&jobs, Instant::now())?;
        tokio::select! {
            () = sleep(POLL_INTERVAL) => {}
            () = signals.next() => return Ok(()),
        }
    }
}

/// The display of the running jobs.
#[derive(Debug)]
struct Screen {
    format: Format,
    bars: MultiProgress,
    columns: Option<usize>,
    /// The jobs that were running at the last poll.
    running: BTreeMap<u64, JobDisplay>,
}

#[derive(Debug)]
struct JobDisplay {
    bar: Option<Bar>,
    timer: LineTimer,
}

impl Screen {
    fn new(format: Format) -> Self {
        let columns = if format == Format::Table { columns() } else { None };
        let bars = MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(10));
        Self { format, bars, columns, running: BTreeMap::new() }
    }

    fn show(&mut self, jobs: &JobsView, now: Instant) -> Outcome {
        for job in jobs.jobs.iter().rev() {
            if is_running(job) {
                self.show_running(job, now)?;
            } else if let Some(shown) = self.running.remove(&job.id) {
                if let Some(bar) = shown.bar {
                    bar.clear();
                }
                self.print_result(job)?;
            }
        }
        // Forget the jobs that the node no longer lists.
        self.running.retain(|id, _| jobs.jobs.iter().any(|job| job.id == *id));
        Ok(())
    }

    fn show_running(&mut self, job: &JobView, now: Instant) -> Outcome {
        let bars = self.running.values().filter(|shown| shown.bar.is_some()).count();
        let every = if self.format == Format::Table { LINE_INTERVAL } else { JSON_INTERVAL };
        let shown =
            self.running.entry(job.id).or_insert_with(|| JobDisplay { bar: None, timer: LineTimer::new(every, now) });
        match self.columns {
            Some(columns) => {
                if shown.bar.is_none() && bars < BARS_MAX {
                    shown.bar = Some(Bar::new(self.bars.add(ProgressBar::no_length()), columns));
                }
                if let Some(bar) = &shown.bar {
                    bar.show(job);
                }
                Ok(())
            }
            None if shown.timer.is_due(job, now) => self.line(job, &progress(job, None)),
            None => Ok(()),
        }
    }

    fn print_result(&self, job: &JobView) -> Outcome {
        let text = match (&job.error, job.state.as_str()) {
            (Some(error), _) => format!("{}: {}", job.state, error.message),
            (None, "done") => outcome(job),
            (None, state) => state.to_owned(),
        };
        self.line(job, &text)
    }

    fn line(&self, job: &JobView, text: &str) -> Outcome {
        let line = match self.format {
            Format::Table => one_line(&format!("job {}: {}: {text}", job.id, task(job))) + "\n",
            Format::Json | Format::Jsonl => json_line(job),
        };
        self.bars.suspend(|| print(&line))
    }
}
