//! A shortcut to a large mesh: every node is handed all rows once, without the flood that would bring each several times.

use banyan_gossip::{Message, message::OPS_MAX, op::SignedOp};
use banyan_node::mesh::{Control, Input, Output, message::ByeReason};

use super::World;
use crate::queue::{MS, Nanos};

/// Time after which a node has passed on what it has learnt.
const PUSHED_AFTER: Nanos = 500 * MS;

impl World {
    /// Gives all hosts the rows of all others. Each must run, have no link yet, and have published its row. The nodes then
    /// dial their neighbours themselves.
    pub fn introduce_all(&mut self) {
        let count = self.hosts.len() as u32;
        let rows: Vec<SignedOp> = (0..count).flat_map(|host| self.own_row(host, (host + 1) % count)).collect();
        for host in 0..count {
            let peer = self.peer((host + 1) % count);
            for ops in rows.chunks(OPS_MAX) {
                self.input(host, Input::Message { from: peer, message: Control::Gossip(Message::Ops(ops.to_vec())) });
            }
            self.input(host, Input::Message { from: peer, message: Control::Bye(ByeReason::Surplus) });
            self.input(host, Input::LinkDown { peer });
            // The news are pushed to nobody. That is done at once, or all hosts together would queue the square of the mesh.
            let later = self.instant() + std::time::Duration::from_nanos(PUSHED_AFTER);
            if let Some(process) = self.process(host) {
                process.mesh.handle_timeout(later);
            }
            self.stall(host, PUSHED_AFTER);
            self.after(host);
        }
        self.run(PUSHED_AFTER);
    }

    /// Tells a host of a link to `other` that does not exist, and returns the row that the host introduces itself with.
    fn own_row(&mut self, host: u32, other: u32) -> Vec<SignedOp> {
        self.input(host, Input::LinkUp { peer: self.peer(other), dialer: false, bootstrap: None });
        let mesh = &mut self.process(host).expect("all hosts run").mesh;
        let ops = |output| match output {
            Output::Send { message: Control::Gossip(Message::Ops(ops)), .. } => ops,
            _ => Vec::new(),
        };
        std::iter::from_fn(|| mesh.poll_output()).flat_map(ops).collect()
    }
}
