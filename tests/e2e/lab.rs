//! Hosts on one segment: each runs a node, and what happens to their packets can be changed.

use std::{
    error::Error,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

pub(crate) use super::network::Done;
use super::{
    network::{command, namespace},
    node::{Node, Spec},
    wire::{Conditions, Wire},
};

/// A test's error.
pub(crate) type Failed = Box<dyn Error + Send + Sync>;

/// The port that every node listens on.
pub(crate) const PORT: u16 = 4101;

/// Hosts 1, 2, …, each with a node, on a segment whose conditions can be changed.
#[derive(Debug)]
pub(crate) struct Lab {
    pub(crate) wire: Wire,
    /// Host `n` runs node `n - 1`.
    pub(crate) nodes: Vec<Node>,
    pub(crate) folder: TempDir,
    banyan: PathBuf,
}

impl Lab {
    /// A segment with `hosts` hosts, whose nodes are not started yet.
    pub(crate) fn new(banyan: &Path, hosts: u8) -> Done<Self> {
        let folder = tempfile::Builder::new().prefix("banyan-e2e-").tempdir()?;
        let mut lab = Self { wire: Wire::new(), nodes: Vec::new(), folder, banyan: banyan.to_owned() };
        for host in 1..=hosts {
            lab.wire.add_host(host)?;
            lab.nodes.push(Node::new(lab.spec(host)));
        }
        Ok(lab)
    }

    /// As [`Lab::new`], and all nodes are started and know one another.
    pub(crate) fn started(banyan: &Path, hosts: u8) -> Done<Self> {
        let mut lab = Self::new(banyan, hosts)?;
        lab.start()?;
        Ok(lab)
    }

    /// Starts all nodes and waits until they know one another.
    pub(crate) fn start(&mut self) -> Done {
        for node in &mut self.nodes {
            node.start()?;
        }
        let others = self.nodes.len() - 1;
        for node in &self.nodes {
            node.knows(others)?;
        }
        Ok(())
    }

    fn spec(&self, host: u8) -> Spec {
        let at = |what: &str| self.folder.path().join(format!("h{host}{what}"));
        let mut spec = Spec::new(&self.banyan, &format!("h{host}"), at(""), at(".sock"));
        spec.before = ["ip", "netns", "exec", &namespace(host.into())].map(str::to_owned).to_vec();
        spec.listen(&format!("/ip4/{}/tcp/{PORT}", Self::address(host)));
        // Two that everybody starts by, so that one of them may be down.
        for first in [1, 2] {
            spec.args(&["--bootstrap", &format!("{}:{PORT}", Self::address(first))]);
        }
        spec.args(&["--capacity", "3", "--root-slots", "3"]);
        spec
    }

    /// Where a host is reached.
    pub(crate) fn address(host: u8) -> String {
        format!("10.78.0.{host}")
    }

    /// Pulls the cable of a host, or puts it back.
    pub(crate) fn cable(&self, host: u8, up: bool) -> Done {
        command(&format!("ip -n {} link set eth0 {}", namespace(host.into()), if up { "up" } else { "down" }))
    }

    /// Sets the conditions for all frames from now on.
    pub(crate) fn conditions(&self, conditions: Conditions) {
        for host in 1..=u8::try_from(self.nodes.len()).unwrap_or(u8::MAX) {
            self.wire.set(host, conditions);
        }
    }

    /// The node of a host.
    pub(crate) fn node(&mut self, host: u8) -> &mut Node {
        &mut self.nodes[usize::from(host) - 1]
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.nodes.clear();
        self.wire.remove_hosts();
    }
}
