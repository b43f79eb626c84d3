//! Nodes in processes of their own, and the commands that talk to them.

use std::{
    env,
    fs::File,
    io::{BufReader, Read, Seek},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Output, Stdio},
    thread,
};

use serde_json::Value;

use crate::{
    ports::listen_address,
    process::signal,
    wait::{eventually, until},
};

/// The number of lines of each node's log that a failing test prints.
const LOG_LINES_SHOWN: usize = 40;

/// The path of the `banyan` binary that was built with the tests, or of the one that `BANYAN_PROGRAM` names.
pub fn program() -> PathBuf {
    let named = env::var_os("BANYAN_PROGRAM").or_else(|| env::var_os("CARGO_BIN_EXE_banyan"));
    named.expect("cargo runs the test, or BANYAN_PROGRAM names the binary").into()
}

/// A command of the binary, which the settings of the user who runs the tests do not reach.
pub fn banyan(words: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(words).stdin(Stdio::null());
    for (name, _) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"BANYAN_") || name == "NOTIFY_SOCKET" {
            command.env_remove(name);
        }
    }
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// A node that is alone until it joins another. It is killed when this is dropped, and a failing test prints the end of its log.
#[derive(Debug)]
pub struct Process {
    /// The node's process.
    pub child: Child,
    /// The node's local socket.
    pub socket: PathBuf,
    log: Option<File>,
}

impl Process {
    /// Starts a node named `name` whose files are in `folder`, with `more` flags, and waits until it listens.
    #[track_caller]
    pub fn start(folder: &Path, name: &str, more: &[&str]) -> Self {
        Self::spawn(folder, name, |command| {
            command.args(more);
        })
    }

    /// As [`Process::start`]; `describe` may change the command in any way.
    #[track_caller]
    pub fn spawn(folder: &Path, name: &str, describe: impl FnOnce(&mut Command)) -> Self {
        let socket = folder.join(format!("{name}.sock"));
        let log = tempfile::tempfile().expect("a temporary file");
        let mut command = banyan(&["run", "--no-mdns", "--listen", &listen_address(), "--label", name]);
        command.arg("--socket").arg(&socket).arg("--data-dir").arg(folder.join(name));
        command.stdout(Stdio::null()).stderr(log.try_clone().expect("it is open"));
        describe(&mut command);
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let mut process = Self { child, socket, log: Some(log) };
        until("the node answers", || {
            if let Some(status) = process.child.try_wait().expect("it is our child") {
                panic!("the node has ended at its start, with {status}: {command:?}");
            }
            process.socket.exists()
                && process.json(&["status"]).is_some_and(|status| status["addresses"][0].is_string())
        });
        process
    }

    /// Takes charge of a node that the test has started by itself.
    pub fn adopt(child: Child, socket: PathBuf) -> Self {
        Self { child, socket, log: None }
    }

    /// Runs a command against the node.
    pub fn run(&self, words: &[&str]) -> Output {
        banyan(words).arg("--socket").arg(&self.socket).output().expect("it runs")
    }

    /// The data that a command shows; `None` if it fails.
    pub fn json(&self, words: &[&str]) -> Option<Value> {
        let output = self.run(&[words, &["--format", "json"]].concat());
        let mut document: Value = serde_json::from_slice(&output.stdout).ok().filter(|_| output.status.success())?;
        Some(document["data"].take())
    }

    /// The node's listen address.
    pub fn address(&self) -> String {
        let status = self.json(&["status"]).expect("it answers");
        status["addresses"][0].as_str().expect("it listens").to_owned()
    }

    /// Starts a command, and returns it with its output.
    pub fn follow(&self, words: &[&str]) -> (Child, BufReader<ChildStdout>) {
        let mut command = banyan(words);
        let mut child = command.arg("--socket").arg(&self.socket).stdout(Stdio::piped()).spawn().expect("it runs");
        let lines = BufReader::new(child.stdout.take().expect("it is piped"));
        (child, lines)
    }

    /// Sends the [`signal`] of this name.
    pub fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    /// Waits until the node has ended, and returns its exit code.
    #[track_caller]
    pub fn ended(&mut self) -> Option<i32> {
        eventually("the node ends", || self.child.try_wait().expect("it is our child")).code()
    }

    fn print_log(&mut self) {
        let Some(log) = &mut self.log else { return };
        let mut bytes = Vec::new();
        let _ = log.rewind().and_then(|()| log.read_to_end(&mut bytes));
        let text = String::from_utf8_lossy(&bytes);
        let hidden = text.lines().count().saturating_sub(LOG_LINES_SHOWN);
        for line in text.lines().skip(hidden) {
            eprintln!("{}: {line}", self.socket.file_stem().unwrap_or_default().display());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            self.print_log();
        }
    }
}
