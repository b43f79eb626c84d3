//! This process's resource use and limits, and its child processes.

use std::{collections::BTreeMap, env, ffi::OsString, fs, io, os::unix::process::CommandExt, process, time::Duration};

use rustix::{
    process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit},
    time::{ClockId, clock_gettime},
};
use tokio::process::{Child, Command};

/// Seconds of processor time used so far, all threads together.
pub fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The processor time that the calling thread has used so far.
pub fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// For how long each thread of this process was ready to run but had no processor, by its id. Empty if the system does not
/// report it.
pub fn run_queue_times() -> BTreeMap<u32, Duration> {
    let of_thread = |thread: io::Result<fs::DirEntry>| {
        let thread = thread.ok()?;
        let nanoseconds = fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some((thread.file_name().to_str()?.parse().ok()?, Duration::from_nanos(nanoseconds)))
    };
    fs::read_dir("/proc/self/task").into_iter().flatten().filter_map(of_thread).collect()
}

/// The resident memory, in bytes. `None` if the system does not report it.
pub fn memory_bytes() -> Option<u64> {
    status("VmRSS:")
}

/// The peak resident memory, in bytes. `None` if the system does not report it.
pub fn memory_peak_bytes() -> Option<u64> {
    status("VmHWM:")
}

/// Reads the field `name` of `/proc/self/status` as a size in bytes.
fn status(name: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// How many files this process has open; `None` where the system does not say.
pub fn open_files() -> Option<usize> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count())
}

/// The limit on open files. `None` if there is none.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the limit on open files to the hard limit. Each connection needs one descriptor, or two in a benchmark.
pub fn raise_open_files_max() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // macOS reports no hard limit, but refuses a soft one above `OPEN_MAX`.
    let current = maximum.or(cfg!(target_os = "macos").then_some(10_240));
    // A failure is not fatal: it only limits how many nodes can run.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
}

/// All limits of this process, as text for people; empty where the system does not say.
pub fn limits() -> String {
    fs::read_to_string("/proc/self/limits").unwrap_or_default()
}

/// Keeps Ctrl-C in the terminal from reaching a process that is about to be started.
pub fn shield(command: &mut Command) {
    command.process_group(0);
}

/// Replaces this process with the same program, with the arguments `words` and the added `variables`. Returns only on
/// failure.
pub fn reexec(words: &[OsString], variables: &[(String, String)]) {
    if let (Ok(program), Some((name, words))) = (env::current_exe(), words.split_first()) {
        let _ = process::Command::new(program)
            .arg0(name)
            .args(words)
            .envs(variables.iter().map(|(name, value)| (name, value)))
            .exec();
    }
}

/// The command that opens a URL in the user's browser. `None` without a graphical display.
pub fn opener() -> Option<&'static str> {
    if cfg!(target_os = "macos") {
        return Some("open");
    }
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    (is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")).then_some("xdg-open")
}

/// Whether the program was started by a double click. Always false on Unix.
pub const fn is_clicked() -> bool {
    false
}

/// Suspends a child process with SIGSTOP, as if its host were cut off.
pub fn freeze(process: &Child) -> io::Result<()> {
    let id = process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(io::ErrorKind::NotFound)?;
    Ok(kill_process(id, Signal::STOP)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_grow() {
        let before = cpu_seconds();
        let memory = memory_peak_bytes();
        let sum = (0..1_000_000u64).map(std::hint::black_box).sum::<u64>();
        assert!(sum > 0 && cpu_seconds() > before);
        assert!(memory_peak_bytes() >= memory);
    }
}
