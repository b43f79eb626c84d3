//! What a process costs, read from /proc.

use std::fs;

use crate::system::Failure;

/// The unit of the times in /proc.
const TICKS_PER_S: f64 = 100.0;

/// The state of another process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    /// Its CPU time, with that of the children that it has collected.
    pub(crate) cpu_seconds: f64,
    pub(crate) has_ended: bool,
}

/// Reads the state of a process that is running, or that has ended and is not collected yet.
pub(crate) fn process(id: u32) -> Result<Usage, Failure> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat"))?;
    // The fields from the third on follow the name, which may contain spaces.
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let has_ended = fields.next() == Some("Z");
    let ticks: u64 = fields.skip(10).take(4).map(str::parse::<u64>).sum::<Result<_, _>>()?;
    Ok(Usage { cpu_seconds: ticks as f64 / TICKS_PER_S, has_ended })
}

/// Largest resident memory since the last [`reset_peak`], in bytes.
#[must_use]
pub(crate) fn peak_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kibibytes = line.and_then(|rest| rest.split_whitespace().next()).and_then(|number| number.parse().ok());
    1024 * kibibytes.unwrap_or(0u64)
}

/// Processor time of the machine so far: all of it, and what was used.
#[must_use]
pub(crate) fn cpu_ticks() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = line.split_whitespace().skip(1).take(8).filter_map(|ticks| ticks.parse().ok()).collect();
    // The fourth and fifth are idle time.
    let (all, idle) = (ticks.iter().sum::<u64>(), ticks.iter().skip(3).take(2).sum::<u64>());
    (all, all - idle)
}

/// Share of the machine's processor time that was used since then.
#[must_use]
pub(crate) fn cpu_share(since: (u64, u64)) -> f64 {
    let now = cpu_ticks();
    (now.1 - since.1) as f64 / (now.0 - since.0).max(1) as f64
}

/// Forgets the largest resident memory so far, where the system lets it.
pub(crate) fn reset_peak() {
    let _ = fs::write("/proc/self/clear_refs", "5");
}

/// Bytes that went over the loopback interface of this network namespace, headers included.
#[must_use]
pub(crate) fn wire_bytes() -> u64 {
    let devices = fs::read_to_string("/proc/self/net/dev").unwrap_or_default();
    let line = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    line.and_then(|rest| rest.split_whitespace().next()).and_then(|number| number.parse().ok()).unwrap_or(0)
}
