//! A shortcut to a large mesh: every node is handed all rows once, without the flood that would bring each several times.

use std::time::Duration;

use banyan_gossip::{Message, message::OPS_MAX, op::SignedOp};
use banyan_node::mesh::{Control, Input, Output, message::ByeReason};

use super::World;
use crate::queue::Nanos;

/// Portions in which a node gets the rows. Small ones keep its queues, which never shrink, small.
const PORTIONS: u32 = 40;
/// Time between two portions: enough for a node to pass on what it has learnt.
const PORTION_TIME: Duration = Duration::from_millis(50);

impl World {
    /// Gives all hosts the rows of all others. Each must run, have no link yet, and have published its row. The nodes then
    /// dial their neighbours themselves.
    pub fn introduce_all(&mut self) {
        let count = self.hosts.len() as u32;
        let rows: Vec<SignedOp> = (0..count).flat_map(|host| self.own_row(host, (host + 1) % count)).collect();
        let (portion, time) = (rows.len().div_ceil(PORTIONS as usize), (PORTION_TIME * PORTIONS).as_nanos() as Nanos);
        for host in 0..count {
            // One host after the other lives through all that time, and stands still until the world has caught up.
            let (peer, mut now) = (self.peer((host + 1) % count), self.instant());
            let mesh = &mut self.process(host).expect("all hosts run").mesh;
            for portion in rows.chunks(portion) {
                for ops in portion.chunks(OPS_MAX) {
                    let message = Control::Gossip(Message::Ops(ops.to_vec()));
                    mesh.handle_input(now, Input::Message { from: peer, message });
                }
                while mesh.poll_output().is_some() {}
                now += PORTION_TIME;
            }
            mesh.handle_input(now, Input::Message { from: peer, message: Control::Bye(ByeReason::Surplus) });
            mesh.handle_input(now, Input::LinkDown { peer });
            self.stall(host, time);
            self.after(host);
        }
        self.run(time);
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
