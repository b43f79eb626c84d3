//! This process's resource use and limits, and its child processes.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io, process,
    sync::LazyLock,
    time::{Duration, Instant},
};

use sysinfo::{Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};
use tokio::process::{Child, Command};

/// The creation flag that keeps Ctrl-C from reaching a child process.
const NEW_PROCESS_GROUP: u32 = 0x200;

/// Seconds of processor time used so far, all threads together.
pub fn cpu_seconds() -> f64 {
    let kind = ProcessRefreshKind::nothing().with_cpu();
    of_this(kind, |process| process.accumulated_cpu_time() as f64 / 1e3).unwrap_or_default()
}

/// A clock for short work on the calling thread. It is the wall clock, since Windows counts a thread's time in steps of 16 ms.
pub fn thread_time() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// For how long each thread was ready to run but had no processor. Always empty on Windows.
pub const fn run_queue_times() -> BTreeMap<u32, Duration> {
    BTreeMap::new()
}

/// The resident memory, in bytes. `None` if the system does not report it.
pub fn memory_bytes() -> Option<u64> {
    of_this(ProcessRefreshKind::nothing().with_memory(), Process::memory)
}

/// The peak resident memory, in bytes. Always `None` on Windows.
pub const fn memory_peak_bytes() -> Option<u64> {
    None
}

/// The security identifier (SID) of this process's user.
pub fn user_sid() -> Option<String> {
    let kind = ProcessRefreshKind::nothing().with_user(UpdateKind::Always);
    of_this(kind, |process| process.user_id().map(|id| id.to_string())).flatten()
}

fn of_this<T>(what: ProcessRefreshKind, read: impl FnOnce(&Process) -> T) -> Option<T> {
    of(Pid::from_u32(process::id()), what, read)
}

fn of<T>(id: Pid, what: ProcessRefreshKind, read: impl FnOnce(&Process) -> T) -> Option<T> {
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[id]), false, what);
    system.process(id).map(read)
}

/// The number of files that this process has open. Always `None` on Windows.
pub const fn open_files() -> Option<usize> {
    None
}

/// The limit on open files. Windows has none.
pub const fn open_files_max() -> Option<u64> {
    None
}

/// Does nothing: Windows has no limit on open files.
pub const fn raise_open_files_max() {}

/// The resource limits of this process as text. Always empty on Windows.
pub const fn limits() -> String {
    String::new()
}

/// Keeps Ctrl-C in the terminal from reaching a process that is about to be started.
pub fn shield(command: &mut Command) {
    command.creation_flags(NEW_PROCESS_GROUP);
}

/// Does nothing: on Windows other users cannot read a command line.
pub const fn reexec(_words: &[OsString], _variables: &[(String, String)]) {}

/// The command that opens an address in the user's browser.
pub const fn opener() -> Option<&'static str> {
    Some("rundll32 url.dll,FileProtocolHandler")
}

/// Whether the program was started from Explorer. Its console window then closes when the program exits.
pub fn is_clicked() -> bool {
    let parent = of_this(ProcessRefreshKind::nothing(), Process::parent).flatten();
    let is_explorer = |process: &Process| process.name().eq_ignore_ascii_case("explorer.exe");
    parent.and_then(|parent| of(parent, ProcessRefreshKind::nothing(), is_explorer)).unwrap_or(false)
}

/// Always fails: suspending a child process is not supported on Windows.
pub fn freeze(_: &Child) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "Windows cannot freeze a process"))
}
