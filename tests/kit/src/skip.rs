//! The one way to skip a test, or a part of one, on a machine that cannot run it.

use std::{
    env,
    io::{self, Write},
    thread,
};

/// Reports that the running test is skipped because it needs `what`. The caller then returns.
///
/// # Panics
/// If `REQUIRE_TEST_TOOLS` is set, as it is in CI.
#[track_caller]
pub fn skip(what: &str) {
    let is_required = env::var_os("REQUIRE_TEST_TOOLS").is_some_and(|value| !value.is_empty());
    assert!(!is_required, "this test needs {what}, and REQUIRE_TEST_TOOLS forbids skipping it");
    // The harness hides what a passing test prints with `eprintln!`, but not what it writes to the stream itself. One
    // write keeps the line whole among those of other tests.
    let line = format!("SKIPPED: {} needs {what}\n", thread::current().name().unwrap_or("a test"));
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Whether `program` is on the `PATH`. If not, the test is [skipped](skip).
#[must_use]
#[track_caller]
pub fn has_tool(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = env::split_paths(&path).any(|folder| folder.join(program).is_file());
    if !is_found {
        skip(program);
    }
    is_found
}

/// Whether Chromium and its driver are installed. If not, the test is [skipped](skip).
#[must_use]
#[track_caller]
pub fn has_browser() -> bool {
    has_tool("chromium") && has_tool("chromedriver")
}

/// Whether the test runs as root, which it needs in order to do `what`. If not, the test is [skipped](skip).
#[cfg(unix)]
#[must_use]
#[track_caller]
pub fn has_root(what: &str) -> bool {
    if !is_root() {
        skip(&format!("root, to {what}"));
    }
    is_root()
}

/// Whether the test runs as root, for a test that works either way.
#[cfg(unix)]
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
