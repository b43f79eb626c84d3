//! The fixtures of this suite: meshes, video sources and a browser. What all suites share is in `banyan_testkit`.

pub(crate) mod cluster;
pub(crate) mod fleet;
pub(crate) mod plain;
pub(crate) mod served;
#[cfg(feature = "video")]
pub(crate) mod stage;
pub(crate) mod webdriver;

use std::process::{Command, Stdio};

use banyan_testkit::LIMIT;

/// The arguments and environment of `command` under `timeout`. A node that starts against expectation then ends with the exit
/// code 124, and does not hold up the test.
pub(crate) fn bounded(command: &Command) -> Command {
    let mut bounded = Command::new("timeout");
    bounded.arg(LIMIT.as_secs().to_string()).arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => bounded.env(name, value),
            None => bounded.env_remove(name),
        };
    }
    bounded
}
