//! Running nodes and commands in an unpacked archive.

use std::{
    path::Path,
    process::{Output, Stdio},
};

use banyan_testkit::{LIMIT, asynchronous::until};
use serde_json::Value;
use tokio::{process::Child, time::timeout};

use crate::banyan;

pub(crate) async fn output(dir: &Path, node: &str, words: &str) -> Output {
    timeout(LIMIT, banyan(dir, node, words).output()).await.expect("in time").expect("it runs")
}

/// The standard output of a command that must succeed.
pub(crate) async fn succeed(dir: &Path, node: &str, words: &str) -> Vec<u8> {
    let output = output(dir, node, words).await;
    assert!(output.status.success(), "{words}: {output:?}");
    output.stdout
}

/// Starts a node, which ends with the returned process.
pub(crate) async fn run(dir: &Path, node: &str, flags: &[&str]) -> Child {
    let words = "run --no-mdns --listen /ip4/127.0.0.1/tcp/0 --key-file mesh.key";
    let mut command = banyan(dir, node, &format!("{words} --label {node} --data-dir {node}.state"));
    let process = command.args(flags).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    succeed(dir, node, "wait ready --timeout 60").await;
    process
}

/// Lets `node` join `other`.
pub(crate) async fn link(dir: &Path, node: &str, other: &str) {
    let mut address = Value::Null;
    until("the other node listens", async || {
        let status = succeed(dir, other, "status --format json").await;
        address = serde_json::from_slice::<Value>(&status).expect("is JSON")["data"]["addresses"][0].clone();
        address.is_string()
    })
    .await;
    succeed(dir, node, &format!("join {}", address.as_str().expect("is text"))).await;
    succeed(dir, node, "wait peers=1 --timeout 60").await;
}
