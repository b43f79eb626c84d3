//! The network of a plan, and a node for each of its hosts.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use banyan_sim::sites::Plan;

use super::{Args, fibre};
use crate::{
    network::{self, Burst, Done, Network},
    node::{self, Node, Spec},
};

/// See the module. Host `n` of the plan is labelled `hn`, and is host `n + 1` of the network.
#[derive(Debug)]
pub(super) struct Campus<'a> {
    pub(super) plan: &'a Plan,
    pub(super) folder: PathBuf,
    // Nodes end before their hosts do.
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
}

/// The port on which a node listens by default.
const PORT: u16 = 22692;

impl<'a> Campus<'a> {
    /// Makes the network. No node runs yet.
    pub(super) fn new(banyan: &Path, name: &str, plan: &'a Plan, args: &Args) -> Done<Self> {
        // Without `--keep` each network takes the place of the one before, since the folder is in memory.
        let folder = node::fresh_folder(args.keep.as_deref(), if args.keep.is_some() { name } else { "sites" })?;
        let hosts: Vec<(usize, f64)> = plan.hosts.iter().map(|host| (host.site, host.mbit)).collect();
        let trunks: Vec<[f64; 2]> = plan.trunks.iter().map(|trunk| trunk.mbit).collect();
        let burst = if plan.is_about_delay() { Burst::Wire } else { Burst::Bucket };
        let network = Network::with_sites(&hosts, &trunks, plan.routed, burst, |site, ends| {
            match plan.trunks[site - 1].delay_ms {
                0 => network::lay_cable(ends),
                delay => fibre::lay(ends, Duration::from_millis(delay)),
            }
        })?;
        network::choose_congestion_control(hosts.len(), args.tcp.as_deref(), burst)?;
        let nodes = plan.hosts.iter().enumerate().map(|(index, host)| {
            let mut spec = Spec::on_host(banyan, index + 1, &format!("h{index}"), &folder);
            if plan.routed && index > 0 {
                // Multicast DNS does not pass a router.
                spec.args(&["--bootstrap", &format!("{}:{PORT}", network::address_in(plan.subnet(0), 1))]);
            }
            if let Some(name) = &host.name {
                spec.args(&["--site", name]);
            }
            if let Some(capacity) = host.capacity {
                spec.args(&["--capacity", &capacity.to_string()]);
            }
            if plan.knows_uplinks {
                spec.args(&["--uplink", &format!("{}mbit", host.mbit)]);
            }
            if !plan.learns_sites {
                spec.args(&["--no-site-learning"]);
            }
            Node::new(spec)
        });
        let nodes = nodes.collect();
        Ok(Self { plan, folder, nodes, network })
    }

    /// Starts the nodes that are not late, and waits until they know one another.
    pub(super) fn start(&mut self) -> Done {
        let early = self.nodes.iter_mut().zip(&self.plan.hosts).filter(|(_, host)| host.late.is_none());
        let mut early: Vec<&mut Node> = early.map(|(node, _)| node).collect();
        early.iter_mut().try_for_each(|node| node.start())?;
        early.iter().try_for_each(|node| node.knows(early.len() - 1))
    }

    /// Writes down what the nodes say of themselves, beside their logs.
    pub(super) fn save(&self) -> Done {
        self.nodes.iter().try_for_each(Node::save)
    }
}
