//! Power is cut: all nodes are gone at once. One machine stays dead, one comes back at another address, and the others
//! find one another without anybody's help.

use std::{
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::Value;

use crate::kit::fleet::{BANYAN, eventually};

/// A port that nothing listens on.
fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    listener.local_addr().expect("it is bound").port()
}

struct Machine {
    folder: PathBuf,
    port: u16,
    node: Option<Child>,
}

impl Machine {
    fn new(folder: &Path, name: usize) -> Self {
        let folder = folder.join(name.to_string());
        std::fs::create_dir(&folder).expect("a new folder");
        Self { folder, port: free_port(), node: None }
    }

    fn start(&mut self, bootstrap: Option<u16>) {
        let mut command = Command::new(BANYAN);
        command.args(["run", "--no-mdns", "--log", "off", "--listen", &format!("/ip4/127.0.0.1/tcp/{}", self.port)]);
        if let Some(port) = bootstrap {
            command.args(["--bootstrap", &format!("127.0.0.1:{port}")]);
        }
        command.arg("--data-dir").arg(self.folder.join("data")).arg("--socket").arg(self.socket());
        self.node = Some(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("it runs"));
    }

    fn socket(&self) -> PathBuf {
        self.folder.join("sock")
    }

    /// The number of live peers that the node knows.
    fn peers(&self) -> Option<u64> {
        let mut command = Command::new(BANYAN);
        let output =
            command.args(["status", "--format", "json", "--socket"]).arg(self.socket()).stderr(Stdio::null()).output();
        serde_json::from_slice::<Value>(&output.ok()?.stdout).ok()?["data"]["peers"].as_u64()
    }

    fn cut(&mut self) {
        if let Some(mut node) = self.node.take() {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.cut();
    }
}

#[test]
fn after_a_power_cut_the_nodes_find_one_another_without_the_one_that_they_began_with() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut machines: Vec<Machine> = (0..5).map(|name| Machine::new(folder.path(), name)).collect();
    let first = machines[0].port;
    machines[0].start(None);
    machines[1..].iter_mut().for_each(|machine| machine.start(Some(first)));
    let all_know = |machines: &[Machine], count| {
        eventually("everyone knows everyone", || {
            machines.iter().all(|machine| machine.peers() == Some(count)).then_some(())
        });
    };
    all_know(&machines, 4);
    // What a node remembers is on its disk soon after it has met somebody.
    eventually("the peers are written down", || {
        let book =
            |machine: &Machine| std::fs::metadata(machine.folder.join("data/peers")).is_ok_and(|at| at.len() > 0);
        machines.iter().all(book).then_some(())
    });
    machines.iter_mut().for_each(Machine::cut);
    // Another lease.
    machines[1].port = free_port();
    machines[1..].iter_mut().for_each(|machine| machine.start(Some(first)));
    all_know(&machines[1..], 3);
}
