//! Feeds through restarts: `publish --keep` and `--reconnect`, `subscribe --follow` and `--position`, and gaps that are told.

mod followers;
#[cfg(target_os = "linux")]
mod forks;
mod gaps;
mod heirs;
#[cfg(target_os = "linux")]
mod logs;
#[cfg(target_os = "linux")]
mod prefixes;
mod publishers;
mod restarts;

use std::{
    fs::{self, File, OpenOptions},
    io::{BufRead, BufReader, Write},
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Stdio},
};

use banyan_testkit::{Process, banyan, signal, until};

/// A command that is killed when the test ends. Its standard error goes to a file.
struct Running {
    child: Child,
    said: PathBuf,
}

impl Running {
    fn start(node: &Process, words: &str, stdout: Stdio) -> Self {
        let words: Vec<&str> = words.split_whitespace().collect();
        let said = node.socket.with_extension(format!("{}.said", words[0]));
        let mut command = banyan(&words[..1]);
        command.args(["--framing", "lines", "--socket"]).arg(&node.socket).args(&words[1..]);
        command.current_dir(node.socket.parent().expect("it is in a folder"));
        command.stdin(Stdio::piped()).stdout(stdout).stderr(File::create(&said).expect("it is writable"));
        Self { child: command.spawn().expect("it runs"), said }
    }

    /// A subscriber that appends to the node's file of lines. Returns once the node has the subscriber.
    fn subscribe(node: &Process, flags: &str) -> Self {
        let output = OpenOptions::new().create(true).append(true).open(output_of(node)).expect("it is writable");
        let running = Self::start(node, &format!("subscribe feed {flags}"), output.into());
        until("the node has the subscriber", || here(node, "subscribers") == 1);
        running
    }

    fn input(&mut self) -> ChildStdin {
        self.child.stdin.take().expect("it is piped")
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.said).expect("it is text")
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("the command ends", || self.child.try_wait().expect("it is ours").is_some());
        self.child.wait().expect("it has ended").code()
    }

    fn stop(&mut self) -> Option<i32> {
        signal(self.child.id(), "TERM");
        self.exit_code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A number in the node's own part of the track `feed`.
fn here(node: &Process, field: &str) -> u64 {
    node.json(&["tracks"]).and_then(|tracks| tracks["tracks"][0]["here"][field].as_u64()).unwrap_or_default()
}

fn output_of(node: &Process) -> PathBuf {
    node.socket.with_extension("got")
}

/// Numbered lines of 100 bytes.
fn lines(numbers: Range<u64>) -> String {
    numbers.map(|number| format!("{number:0100}\n")).collect()
}

/// The numbers of the node's whole lines, once the line before `end` has come.
fn got_up_to(node: &Process, end: u64) -> Vec<u64> {
    let read = || fs::read_to_string(output_of(node)).expect("it is text");
    until(&format!("{} has line {}", node.socket.display(), end - 1), || read().ends_with(&lines(end - 1..end)));
    read().lines().map(|line| line.parse().expect("a number")).collect()
}

fn publish(node: &Process, flags: &str, numbers: Range<u64>) {
    let mut publisher = Running::start(node, &format!("publish feed {flags}"), Stdio::null());
    publisher.input().write_all(lines(numbers).as_bytes()).expect("it is taken");
    assert_eq!(publisher.exit_code(), Some(0), "{}", publisher.said());
}

fn join(folder: &Path, name: &str, known: &Process) -> Process {
    let node = Process::start(folder, name, &["--bootstrap", &known.address()]);
    assert!(node.run(&["wait", "peers=1", "--timeout", "30"]).status.success());
    node
}

const NAMES: [&str; 3] = ["a", "b", "c"];

fn three_nodes(folder: &Path) -> [Process; 3] {
    let first = Process::start(folder, NAMES[0], &[]);
    let second = join(folder, NAMES[1], &first);
    let third = join(folder, NAMES[2], &first);
    [first, second, third]
}

/// Starts the node `at` of [`three_nodes`], which has ended, with its data.
fn start_again(folder: &Path, nodes: &mut [Process; 3], at: usize) {
    nodes[at] = join(folder, NAMES[at], &nodes[(at + 1) % NAMES.len()]);
}

/// The position in the file of the node's follower, once `is_reached` holds for it.
fn position_of(node: &Process, is_reached: impl Fn(&str) -> bool) -> String {
    let read = || fs::read_to_string(node.socket.with_file_name("feed.position")).expect("it is text");
    until("the follower has noted its position", || is_reached(&read()));
    read()
}
