//! The nodes of the demo: processes of this same program on the loopback interface.
//!
//! The nodes keep their files in a temporary folder. Each node exits when its standard input closes. That input is a pipe
//! from the demo process, so no node outlives the demo.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use banyan_system::platform::process::{freeze, shield};
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep},
};

use super::args::{Args, FailureMode};
use crate::{
    admission::MeshKey,
    cli::{key, render::one_line},
    client::{Client, Exit, Failure, Outcome},
    views::Status,
};

/// The index of the bootstrap node.
pub(super) const BOOTSTRAP: usize = 0;
/// The index of the publishing node.
pub(super) const PUBLISHER: usize = 1;
/// The timeout for all nodes to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One node.
#[derive(Debug)]
pub(super) struct Member {
    /// The node's label.
    pub(super) name: String,
    pub(super) client: Client,
    pub(super) peer_id: String,
    pub(super) alive: bool,
    process: Child,
    log: PathBuf,
}

/// All nodes.
#[derive(Debug)]
pub(super) struct Cluster {
    folder: TempDir,
    /// The nodes need no home folder to share this key, and leave nothing there.
    key: MeshKey,
    pub(super) members: Vec<Member>,
}

impl Cluster {
    /// An empty cluster in a folder of its own.
    pub(super) fn new() -> Outcome<Self> {
        let folder = tempfile::Builder::new().prefix("banyan-demo-").tempdir().map_err(|error| {
            Failure::internal(
                format!("cannot make a temporary folder: {error}"),
                "set TMPDIR to a folder with free space",
            )
        })?;
        Ok(Self { folder, key: key::random_key()?, members: Vec::new() })
    }

    /// Starts the bootstrap node, then all other nodes.
    pub(super) async fn start(&mut self, args: &Args) -> Outcome {
        let deadline = Instant::now() + READY_TIMEOUT;
        let program = env::current_exe().map_err(|error| {
            Failure::internal(format!("cannot find this program: {error}"), "start it by its full path")
        })?;
        self.spawn(&program, args, None)?;
        let status = self.wait_ready(BOOTSTRAP, deadline).await?;
        let address = status.addresses.iter().find(|address| address.contains("/tcp/")).ok_or_else(|| {
            Failure::internal("the first node does not listen", "is the loopback interface up? see `ip address`")
        })?;
        let id = format!("/p2p/{}", status.peer_id);
        let address = if address.ends_with(&id) { address.clone() } else { format!("{address}{id}") };
        for _ in 1..args.nodes {
            self.spawn(&program, args, Some(&address))?;
        }
        for index in 1..usize::from(args.nodes) {
            self.wait_ready(index, deadline).await?;
        }
        Ok(())
    }

    fn spawn(&mut self, program: &Path, args: &Args, bootstrap: Option<&str>) -> Outcome {
        let name = format!("n{}", self.members.len());
        let at = |what: &str| self.folder.path().join(format!("{name}{what}"));
        let capacity = args.capacity.to_string();
        let failed = |error| Failure::internal(format!("cannot start node {name}: {error}"), "use fewer --nodes");
        let log = fs::File::create(at(".log")).map_err(failed)?;
        let mut command = Command::new(program);
        command
            .args(["run", "--mesh", "demo", "--label", &name, "--no-mdns", "--exit-with-stdin"])
            .args(["--listen", "/ip4/127.0.0.1/tcp/0", "--capacity", &capacity, "--root-slots", &capacity])
            .arg("--data-dir")
            .arg(at(""))
            .arg("--socket")
            .arg(at(".sock"))
            .args(bootstrap.iter().flat_map(|address| ["--bootstrap", address]))
            .env("NO_COLOR", "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true);
        // Only the demo process gets Ctrl-C; it then stops the nodes itself.
        shield(&mut command);
        // The user's `BANYAN_` variables are meant for the machine's own node, not for the demo's nodes.
        for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"BANYAN_")) {
            command.env_remove(name);
        }
        command.env("BANYAN_KEY", self.key.to_text());
        let process = command.spawn().map_err(failed)?;
        let client = Client::new(at(".sock"))
            .map_err(|failure| failure.with_hint("set TMPDIR to a folder with a shorter path"))?;
        let (log, peer_id) = (at(".log"), String::new());
        self.members.push(Member { name, client, peer_id, alive: true, process, log });
        Ok(())
    }

    /// Waits until a node answers and listens.
    async fn wait_ready(&mut self, index: usize, deadline: Instant) -> Outcome<Status> {
        let member = &mut self.members[index];
        loop {
            match member.client.view::<Status>("/v1/status").await {
                Ok(status) if !status.addresses.is_empty() => {
                    member.peer_id.clone_from(&status.peer_id);
                    return Ok(status);
                }
                Err(failure) if failure.exit != Exit::Unreachable => return Err(failure),
                _ => {}
            }
            if let Ok(Some(status)) = member.process.try_wait() {
                let log = fs::read_to_string(&member.log).unwrap_or_default();
                let said = log.lines().rfind(|line| line.starts_with("error: ")).or(log.lines().last());
                let message = format!("node {} ended at once ({status}): {}", member.name, said.unwrap_or_default());
                return Err(Failure::internal(one_line(&message), "try `banyan run` by itself"));
            }
            if Instant::now() >= deadline {
                let message = format!("node {} was not ready within {} s", member.name, READY_TIMEOUT.as_secs());
                return Err(Failure::new(Exit::Timeout, message, "use fewer --nodes on a slow machine"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The index of the node with `peer_id`.
    pub(super) fn index_of(&self, peer_id: &str) -> Option<usize> {
        self.members.iter().position(|member| member.peer_id == peer_id)
    }

    /// Ends a node with SIGKILL, or stops it with SIGSTOP for the rest of the demo.
    pub(super) fn kill_or_freeze(&mut self, index: usize, by: FailureMode) -> Outcome {
        let member = &mut self.members[index];
        member.alive = false;
        let signalled = match by {
            FailureMode::Kill => member.process.start_kill(),
            FailureMode::Freeze => freeze(&member.process),
        };
        signalled.map_err(|error| {
            Failure::internal(format!("cannot signal node {}: {error}", member.name), "did it end by itself?")
        })
    }

    /// Ends all nodes and removes their folder. With `keep`, returns the folder's path instead of removing it.
    pub(super) async fn stop(mut self, keep: bool) -> Option<PathBuf> {
        for member in &mut self.members {
            // An error means that the process has already exited.
            let _ = member.process.start_kill();
        }
        for member in &mut self.members {
            let _ = member.process.wait().await;
        }
        keep.then(|| self.folder.keep())
    }
}
