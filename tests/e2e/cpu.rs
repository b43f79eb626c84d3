//! The processor time that a measurement takes.

use std::fs;

use crate::node::Node;

/// Processor time: of the whole machine, and of the nodes.
#[derive(Debug, Default)]
pub(crate) struct Cpu {
    all: f64,
    busy: f64,
    nodes: f64,
}

impl Cpu {
    pub(crate) fn now(nodes: &[Node]) -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let line = stat.lines().next().unwrap_or_default();
        let ticks: Vec<f64> = line.split_whitespace().skip(1).take(8).filter_map(|part| part.parse().ok()).collect();
        let all: f64 = ticks.iter().sum();
        // The fourth and fifth are idle time. The second is that of niced programs, which give way to the nodes.
        let idle: f64 = [1, 3, 4].iter().filter_map(|column| ticks.get(*column)).sum();
        let per_second = rustix::param::clock_ticks_per_second() as f64;
        let nodes = nodes.iter().map(|node| node.cpu().as_secs_f64() * per_second).sum();
        Self { all, busy: all - idle, nodes }
    }

    pub(crate) fn until_now(&self, nodes: &[Node]) -> Self {
        let now = Self::now(nodes);
        Self { all: now.all - self.all, busy: now.busy - self.busy, nodes: (now.nodes - self.nodes).max(0.0) }
    }

    pub(crate) fn text(&self) -> String {
        let [machine, nodes] = self.shares().map(|share| 100.0 * share);
        format!("{machine:.0}, {nodes:.0} %")
    }

    /// The part of all processor time that was used, and the part that the nodes used.
    pub(crate) fn shares(&self) -> [f64; 2] {
        [self.busy, self.nodes].map(|part| part / self.all.max(1.0))
    }
}
