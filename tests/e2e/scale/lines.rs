//! Tracks of short lines: their publishers and subscribers, and what became of every line.
//!
//! A line is its number and the microsecond at which it was written.

use std::{
    io::{self, BufRead, BufReader, Read},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use super::figures::Figures;
use crate::{network::Done, node::eventually};

/// The bytes that a subscriber gets.
pub(super) type Source = Box<dyn Read + Send>;
/// Publishes one line.
pub(super) type Sink = Box<dyn FnMut(&str) -> io::Result<()>>;

/// Servers on hosts 1, 2, … that carry lines.
pub(super) trait System {
    fn hosts(&self) -> usize;
    /// The host that publishes the track of this index.
    fn origin(&self, track: usize) -> usize;
    /// The servers that run.
    fn pids(&self) -> Vec<u32>;
    fn subscribe(&self, host: usize, track: &str) -> Done<Source>;
    fn publish(&self, host: usize, track: &str, mode: Mode) -> Done<Sink>;
}

/// The mode of a track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    Live,
    Reliable,
}

impl Mode {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Reliable => "reliable",
        }
    }
}

/// Longest time without any line, while some are still missing, before these count as lost.
const DRAIN: Duration = Duration::from_secs(10);
/// Most seconds by which a start is prolonged for subscribers that have no line yet.
const START_EXTRA_S: u32 = 20;
/// Stack of a subscriber's thread; there may be thousands.
const STACK_BYTES: usize = 64 * 1024;
/// Most incomplete subscriptions that are named.
const NAMED_MAX: usize = 5;

/// The lines that one subscriber received.
#[derive(Debug, Default)]
struct Received {
    /// The latency of each line that came in order.
    latencies: Vec<Duration>,
    /// When the first line came.
    first: Option<Instant>,
    /// The number after that of the last line.
    next: u64,
    /// Lines that came twice, or after a later one.
    disordered: u64,
}

#[derive(Debug)]
struct Subscription {
    host: usize,
    track: usize,
    received: Arc<Mutex<Received>>,
}

impl Subscription {
    fn received(&self) -> MutexGuard<'_, Received> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tracks that each have one publisher, and a subscriber on every other host.
pub(super) struct Tracks {
    epoch: Instant,
    count: usize,
    subscriptions: Vec<Subscription>,
    sinks: Vec<Sink>,
    published: Instant,
    /// Lines written to each track.
    written: u64,
}

impl Tracks {
    /// Subscribes to `count` tracks that are not published yet.
    pub(super) fn awaited(system: &dyn System, count: usize) -> Done<Self> {
        let (epoch, mut subscriptions) = (Instant::now(), Vec::new());
        for host in 1..=system.hosts() {
            for track in (0..count).filter(|track| system.origin(*track) != host) {
                let (source, received) = (system.subscribe(host, &name(track))?, Arc::default());
                subscriptions.push(Subscription { host, track, received: Arc::clone(&received) });
                // The thread ends with the server.
                thread::Builder::new().stack_size(STACK_BYTES).spawn(move || receive(source, epoch, &received))?;
            }
        }
        Ok(Self { epoch, count, subscriptions, sinks: Vec::new(), published: epoch, written: 0 })
    }

    /// Publishes all tracks at once.
    pub(super) fn publish(&mut self, system: &dyn System, mode: Mode) -> Done {
        self.publish_paced(system, mode, Duration::ZERO)
    }

    /// Publishes the tracks one after the other, at this interval.
    pub(super) fn publish_paced(&mut self, system: &dyn System, mode: Mode, interval: Duration) -> Done {
        self.published = Instant::now();
        for track in 0..self.count {
            self.sinks.push(system.publish(system.origin(track), &name(track), mode)?);
            pause(interval);
        }
        Ok(())
    }

    /// Writes `per_second` lines a second to each track for a while. The tracks take turns at even intervals.
    pub(super) fn write(&mut self, per_second: u32, seconds: u32) {
        let (mut due, step) =
            (Instant::now(), Duration::from_secs(1).div_f64(f64::from(per_second) * self.count as f64));
        for _ in 0..per_second * seconds {
            for sink in &mut self.sinks {
                // A line that the server does not take is missed by the subscribers, and counted there.
                let _ = sink(&format!("{} {}", self.written, self.epoch.elapsed().as_micros()));
                due += step;
                pause(due.saturating_duration_since(Instant::now()));
            }
            self.written += 1;
        }
    }

    /// As [`Tracks::write`], and goes on until every subscriber has a line, for [`START_EXTRA_S`] at most. So the whole
    /// start is measured on a slow machine too.
    pub(super) fn write_until_started(&mut self, per_second: u32, seconds: u32) {
        self.write(per_second, seconds);
        for _ in 0..START_EXTRA_S {
            if self.subscriptions.iter().all(|subscription| subscription.received().first.is_some()) {
                return;
            }
            self.write(per_second, 1);
        }
    }

    /// Expects nothing more of a host that is killed.
    pub(super) fn forget(&mut self, host: usize) {
        self.subscriptions.retain(|subscription| subscription.host != host);
    }

    /// Waits until every subscriber has the last line, or no line has come for [`DRAIN`].
    pub(super) fn drain(&self) {
        let behind =
            || self.subscriptions.iter().map(|of| self.written.saturating_sub(of.received().next)).sum::<u64>();
        let mut left = behind();
        while left > 0 {
            left = eventually(DRAIN, || Some(behind()).filter(|now| *now < left)).unwrap_or(0);
        }
    }

    /// Subscriptions of all tracks.
    pub(super) const fn subscriptions(&self) -> usize {
        self.subscriptions.len()
    }

    /// Notes the time from the publication to the first line. A subscriber that has none counts with the time until now.
    pub(super) fn report_first_lines(&self, figures: &mut Figures) {
        let now = Instant::now();
        let took = |of: &Subscription| of.received().first.unwrap_or(now).saturating_duration_since(self.published);
        report_quantiles(figures, "first_line", self.subscriptions.iter().map(took).collect());
    }

    /// Notes the latency of the lines that came, and demands that all came, once and in order.
    pub(super) fn report_delivery(&self, figures: &mut Figures) {
        let (mut latencies, mut lost, mut disordered, mut got_nothing, mut named) = (Vec::new(), 0, 0, 0, 0);
        for subscription in &self.subscriptions {
            let received = subscription.received();
            let got = received.latencies.len() as u64;
            latencies.extend(&received.latencies);
            lost += self.written.saturating_sub(got);
            disordered += received.disordered;
            got_nothing += u32::from(got == 0);
            if got < self.written && named < NAMED_MAX {
                named += 1;
                let (host, track) = (subscription.host, name(subscription.track));
                eprintln!(
                    "host {host} has {got} of {} lines of {track}, and expects line {}",
                    self.written, received.next
                );
            }
        }
        report_quantiles(figures, "line", latencies);
        figures.set("lines_due", (self.written * self.subscriptions.len() as u64) as f64);
        figures.set("lines_lost", lost as f64);
        figures.set("lines_disordered", disordered as f64);
        figures.set("got_nothing", f64::from(got_nothing));
        figures.demand("lines_lost", 0.0);
        figures.demand("lines_disordered", 0.0);
    }
}

fn name(track: usize) -> String {
    format!("feed/{track}")
}

/// Reads until the source ends. Text that is no line of a track, such as the head of an answer, is skipped.
fn receive(source: Source, epoch: Instant, received: &Mutex<Received>) {
    let parse = |text: &str| {
        let (number, written) = text.split_once(' ')?;
        Some((number.parse::<u64>().ok()?, Duration::from_micros(written.parse().ok()?)))
    };
    for (number, written) in BufReader::new(source).lines().map_while(Result::ok).filter_map(|text| parse(&text)) {
        let now = Instant::now();
        let mut received = received.lock().unwrap_or_else(PoisonError::into_inner);
        if number < received.next {
            received.disordered += 1;
            continue;
        }
        received.next = number + 1;
        received.first.get_or_insert(now);
        received.latencies.push((now - epoch).saturating_sub(written));
    }
}

fn report_quantiles(figures: &mut Figures, name: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    for (label, percent) in [("p50", 50), ("p99", 99), ("max", 100)] {
        if let Some(time) = times.get((times.len() * percent).div_ceil(100).saturating_sub(1)) {
            figures.set(&format!("{name}_{label}_ms"), time.as_secs_f64() * 1e3);
        }
    }
}

/// Lets this much time pass.
pub(super) fn pause(time: Duration) {
    let end = Instant::now() + time;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        thread::park_timeout(left);
    }
}

/// Lets this many seconds pass.
pub(super) fn pause_s(seconds: u32) {
    pause(Duration::from_secs(seconds.into()));
}
