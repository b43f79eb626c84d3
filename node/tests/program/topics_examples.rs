//! The manual's examples of topics and MQTT, run as they stand there.

#![cfg(feature = "mqtt")]

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Command, Stdio},
};

use banyan_testkit::{Process, Running, has_tool, skip, until};

use crate::topics::{mesh, said};

/// The block of the manual whose first line is this comment.
pub(crate) fn example(title: &str) -> String {
    let pages = ["reference/mqtt.md", "guides/mosquitto.md", "reference/api.md"];
    let text = pages.map(crate::contract::manual).concat();
    text.split("```")
        .find_map(|block| block.split_once('\n').filter(|(_, code)| code.starts_with(title)))
        .expect("it is there")
        .1
        .to_owned()
}

/// Reads lines until each of `wanted` has come.
fn expect(child: &mut Running, wanted: &[&str]) {
    let mut missing = wanted.to_vec();
    let mut lines = BufReader::new(child.0.stdout.as_mut().expect("it is piped")).lines();
    while !missing.is_empty() {
        let line = lines.next().unwrap_or_else(|| panic!("it ended without {missing:?}")).expect("it is text");
        missing.retain(|wanted| *wanted != line);
    }
}

#[test]
fn sensors_with_mosquitto_pub_reach_a_dashboard_in_python_on_another_node() {
    if !has_tool("mosquitto_pub") || !has_tool("python3") {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let banner = folder.path().join("banner");
    let [b] = mesh(folder.path(), [("b", &[])]);
    let _a = Process::spawn(folder.path(), "a", |command| {
        command
            .args(["--mqtt", "127.0.0.1:0", "--bootstrap", &b.address()])
            .stdout(File::create(&banner).expect("it is made"));
    });
    let port = || {
        fs::read_to_string(&banner)
            .ok()?
            .lines()
            .find_map(|line| line.strip_prefix("mqtt       127.0.0.1:").map(str::to_owned))
    };
    until("the node names its port", || port().is_some());
    let sensors = example("# Sensors").replace("1883", &port().expect("it was there"));
    assert!(Command::new("sh").args(["-ec", &sensors]).status().expect("it runs").success());
    let mut dashboard = Command::new("python3");
    dashboard.args(["-uc", &example("# A dashboard")]).env("BANYAN_SOCKET", &b.socket).stdout(Stdio::piped());
    expect(
        &mut Running(dashboard.spawn().expect("it runs")),
        &["sensors/kitchen/temperature = 21.5", "sensors/cellar/temperature = 12.0"],
    );
}

#[test]
fn counters_in_rust_agree_and_go_on_after_a_kill() {
    let program = Path::new(env!("CARGO_BIN_EXE_banyan")).with_file_name("examples").join("counter");
    if !program.exists() {
        return skip("the example counter, which `cargo test --workspace` builds");
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [seed] = mesh(folder.path(), [("seed", &[])]);
    let count = |name: &str, lines: &str| {
        let mut command = Command::new(&program);
        command.args([name, &seed.address()]).current_dir(folder.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("it runs");
        child.stdin.as_mut().expect("it is piped").write_all(lines.as_bytes()).expect("it reads");
        Running(child)
    };
    let (mut x, mut y) = (count("x", "\n\n\n"), count("y", "\n\n"));
    [&mut x, &mut y].into_iter().for_each(|counter| expect(counter, &["total 5"]));
    drop(x);
    let mut x = count("x", "\n");
    [&mut x, &mut y].into_iter().for_each(|counter| expect(counter, &["total 6"]));
    until("the counts are last values", || {
        said(&seed, &["listen", "counter/+", "--once"]).1 == "counter/x 4\ncounter/y 2\n"
    });
}
