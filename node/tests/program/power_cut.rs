//! Power is cut: all nodes are gone at once. One machine stays dead, one comes back at another address, and the others
//! find one another without anybody's help.

use std::{
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use banyan_testkit::{banyan, eventually, reserve_port};
use serde_json::Value;

struct Machine {
    folder: PathBuf,
    port: u16,
    node: Option<Child>,
}

impl Machine {
    fn new(folder: &Path, name: usize) -> Self {
        let folder = folder.join(name.to_string());
        std::fs::create_dir(&folder).expect("a new folder");
        Self { folder, port: reserve_port(), node: None }
    }

    fn start(&mut self, bootstrap: Option<u16>) {
        let mut command = banyan(&[]);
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
        let mut command = banyan(&[]);
        let output =
            command.args(["status", "--format", "json", "--socket"]).arg(self.socket()).stderr(Stdio::null()).output();
        serde_json::from_slice::<Value>(&output.ok()?.stdout).ok()?["data"]["peers"].as_u64()
    }

    /// The number of peers whose addresses are on the node's disk.
    fn stored_peers(&self) -> usize {
        let text = std::fs::read_to_string(self.folder.join("data/peers")).unwrap_or_default();
        text.lines().skip(1).count()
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
        eventually(&format!("every node has {count} peers"), || {
            machines.iter().all(|machine| machine.peers() == Some(count)).then_some(())
        });
    };
    all_know(&machines, 4);
    // A node saves at intervals, so its first file may name the bootstrap node alone.
    eventually("all peers are written down", || {
        machines.iter().all(|machine| machine.stored_peers() == 4).then_some(())
    });
    machines.iter_mut().for_each(Machine::cut);
    // Another lease.
    machines[1].port = reserve_port();
    machines[1..].iter_mut().for_each(|machine| machine.start(Some(first)));
    all_know(&machines[1..], 3);
}
