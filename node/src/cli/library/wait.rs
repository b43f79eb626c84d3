//! Waiting for a job, and showing its progress.

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use banyan_system::platform::console::can_draw;
use indicatif::{ProgressBar, ProgressDrawTarget};
use terminal_size::{Width, terminal_size_of};
use tokio::time::{Instant, sleep};

use super::bar::Bar;
use crate::{
    cli::{
        args::Format,
        render::library::{is_running, outcome, progress, task},
        show::{json_line, print, print_view},
    },
    client::{Client, Exit, Failure, Outcome, signals::Signals},
    views::library::JobView,
};

/// The shortest interval between polls of a job.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The interval is the time waited so far divided by this. So the end of a job is seen at most 3 % late.
const POLL_DIVISOR: u32 = 32;
/// The maximum interval between polls of a job.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Interval between progress lines when the output is not a terminal.
pub(super) const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two lines of JSON.
pub(super) const JSON_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until a job has ended, and returns it. A signal stops the waiting, but the job keeps running.
pub(super) async fn ended(client: &Client, job: JobView, format: Format) -> Outcome<JobView> {
    let (mut signals, id) = (Signals::listen()?, job.id);
    tokio::select! {
        job = follow(client, job, format) => job,
        () = signals.next() => Err(interrupted(id)),
    }
}

/// Shows the progress of a job, and returns the job when it has ended.
pub(super) async fn follow(client: &Client, mut job: JobView, format: Format) -> Outcome<JobView> {
    let mut report = Report::new(format);
    let begun = Instant::now();
    while is_running(&job) {
        report.show(&job)?;
        sleep((begun.elapsed() / POLL_DIVISOR).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        job = client.view(&format!("/v1/library/jobs/{}", job.id)).await?;
    }
    Ok(job)
}

/// Prints the result of a job that has succeeded, or returns the error of a failed or cancelled job.
pub(super) fn report_result(job: JobView, format: Format) -> Outcome {
    match (job.state.as_str(), job.error) {
        ("done", _) => print_view(format, JobView { error: None, ..job }, |_, job| outcome(job) + "\n"),
        ("cancelled", _) => Err(Failure::new(
            Exit::Partial,
            format!("job {} was cancelled", job.id),
            "its changes were undone; run the command again to retry",
        )),
        (_, Some(error)) => Err(error.into()),
        (state, None) => Err(Failure::incompatible(format!("job {} is {state}", job.id))),
    }
}

fn interrupted(id: u64) -> Failure {
    let hint = format!("see it with `banyan library jobs {id}`, or stop it with `banyan library cancel {id}`");
    Failure::new(Exit::Partial, format!("no longer waiting; job {id} continues"), hint)
}

/// Where progress goes: a bar, lines on standard error, JSON on standard output, or nowhere.
#[derive(Debug)]
enum Report {
    Bar(Bar),
    Lines(LineTimer),
    JsonLines(LineTimer),
    Nothing,
}

impl Report {
    fn new(format: Format) -> Self {
        let now = Instant::now();
        match (format, columns()) {
            (Format::Table, Some(columns)) => {
                let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(10));
                Self::Bar(Bar::new(bar, columns))
            }
            (Format::Table, None) => Self::Lines(LineTimer::new(LINE_INTERVAL, now + LINE_INTERVAL)),
            (Format::Json, _) => Self::Nothing,
            (Format::Jsonl, _) => Self::JsonLines(LineTimer::new(JSON_INTERVAL, now)),
        }
    }

    fn show(&mut self, job: &JobView) -> Outcome {
        match self {
            Self::Bar(bar) => bar.show(job),
            Self::Lines(timer) => {
                if timer.is_due(job, Instant::now()) {
                    // The terminal may be gone.
                    let _ = writeln!(io::stderr(), "{}: {}", task(job), progress(job, None));
                }
            }
            Self::JsonLines(timer) => {
                if timer.is_due(job, Instant::now()) {
                    return print(&json_line(&job.clone().brief()));
                }
            }
            Self::Nothing => {}
        }
        Ok(())
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if let Self::Bar(bar) = self {
            bar.clear();
        }
    }
}

/// The terminal width of standard error. `None` if it is not a terminal that can draw progress bars.
pub(super) fn columns() -> Option<usize> {
    if !io::stderr().is_terminal() || !can_draw() {
        return None;
    }
    Some(terminal_size_of(io::stderr()).map_or(80, |(Width(columns), _)| usize::from(columns)))
}

/// Decides when to print a progress line: at a fixed interval, and whenever the job enters or leaves the state `waiting`.
#[derive(Debug)]
pub(super) struct LineTimer {
    every: Duration,
    next: Instant,
    waiting: bool,
}

impl LineTimer {
    pub(super) const fn new(every: Duration, first: Instant) -> Self {
        Self { every, next: first, waiting: false }
    }

    pub(super) fn is_due(&mut self, job: &JobView, now: Instant) -> bool {
        let waiting = job.state == "waiting";
        let due = now >= self.next || waiting != self.waiting;
        self.waiting = waiting;
        if due {
            self.next = now + self.every;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::ErrorView;

    fn job(state: &str) -> JobView {
        JobView {
            id: 7,
            kind: "get".to_owned(),
            name: "a".to_owned(),
            version: None,
            package: None,
            state: state.to_owned(),
            phase: "fetching".to_owned(),
            bytes: 0,
            bytes_total: 0,
            duplicate_bytes: 0,
            rate: 0.0,
            eta_s: None,
            took_s: 0.0,
            error: None,
            note: None,
            ..JobView::default()
        }
    }

    #[test]
    fn lines_come_now_and_then_and_when_a_job_begins_to_wait() {
        let start = Instant::now();
        let mut timer = LineTimer::new(LINE_INTERVAL, start + LINE_INTERVAL);
        let mut due = |state, seconds| timer.is_due(&job(state), start + Duration::from_secs(seconds));
        assert!(!due("running", 0));
        assert!(!due("running", 9));
        assert!(due("running", 10));
        assert!(!due("running", 19));
        assert!(due("waiting", 19));
        assert!(!due("waiting", 20));
        assert!(due("running", 21));
        assert!(due("running", 31));
    }

    #[test]
    fn exit_code_tells_how_the_job_ended() {
        let exit = |job| report_result(job, Format::Json).map_err(|failure| failure.exit as u8);
        assert_eq!(exit(job("cancelled")), Err(9));
        assert_eq!(exit(job("failed")), Err(1));
        for (code, expected) in [("disk_full", 9), ("bad_package", 8), ("no_source", 3), ("busy", 7), ("io", 1)] {
            let error =
                ErrorView { code: code.to_owned(), message: "x".to_owned(), hint: None, details: Default::default() };
            assert_eq!(exit(JobView { error: Some(error), ..job("failed") }), Err(expected), "{code}");
        }
    }

    #[test]
    fn who_interrupts_is_told_that_the_job_goes_on() {
        let failure = interrupted(7);
        assert_eq!(failure.exit, Exit::Partial);
        assert!(failure.view.message.contains("job 7 continues"));
        assert!(failure.view.hint.is_some_and(|hint| hint.contains("banyan library cancel 7")));
    }
}
