//! Processes that a test has started.

use std::{io::BufRead, process::Child};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;

use crate::wait::eventually;

/// A process that is killed when this is dropped, so that it cannot outlive a failing test.
#[derive(Debug)]
pub struct Running(pub Child);

impl Running {
    /// Sends the [`signal`] of this name.
    pub fn signal(&self, name: &str) {
        signal(self.0.id(), name);
    }

    /// Waits until the process has ended, and returns its exit code. Its input stays open meanwhile.
    #[track_caller]
    pub fn ended(&mut self) -> Option<i32> {
        eventually("the process ends", || self.0.try_wait().expect("it is our child")).code()
    }

    /// Sends SIGTERM, and waits for the exit code.
    #[track_caller]
    pub fn stop(&mut self) -> Option<i32> {
        self.signal("TERM");
        self.ended()
    }

    /// Closes the input, and waits for the exit code.
    #[track_caller]
    pub fn finish(&mut self) -> Option<i32> {
        drop(self.0.stdin.take());
        self.ended()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a signal, named as for `kill -s`, to a process that the test has started.
#[track_caller]
pub fn signal(process_id: u32, name: &str) {
    let signal = match name {
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "TERM" => Signal::TERM,
        "STOP" => Signal::STOP,
        "CONT" => Signal::CONT,
        "XFSZ" => Signal::XFSZ,
        _ => panic!("the test kit does not know the signal {name}"),
    };
    let pid = process_id.try_into().ok().and_then(Pid::from_raw).expect("it is the id of a process");
    kill_process(pid, signal).expect("the process exists");
    if signal == Signal::STOP {
        // The other threads run on until the one that takes the signal gets a processor. Only a child can be waited for.
        let _ = waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    }
}

/// Reads lines of JSON up to the first that is `wanted`, and returns that.
#[track_caller]
pub fn next(lines: &mut impl BufRead, wanted: impl Fn(&Value) -> bool) -> Value {
    loop {
        let mut line = String::new();
        assert!(lines.read_line(&mut line).expect("it is text") > 0, "the output has ended without the wanted line");
        let value: Value = serde_json::from_str(&line).expect("it is JSON");
        if wanted(&value) {
            return value;
        }
    }
}
