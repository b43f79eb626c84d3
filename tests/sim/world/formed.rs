//! A shortcut to a large mesh: every node is handed all rows once, without the flood that would bring each several times.

use std::time::Duration;

use banyan_gossip::{Message, message::OPS_MAX, op::SignedOp};
use banyan_proto::mesh::{Control, Input, Output, message::ByeReason};

use super::World;
use crate::queue::Nanos;

/// Portions in which a node gets the rows. Small ones keep its queues, which never shrink, small.
const PORTIONS: u32 = 40;
/// Rows that make a node's own row sparse.
const FIRST_ROWS: u32 = 32;
/// Time between two portions: enough for a node to pass on what it has learnt.
const PORTION_TIME: Duration = Duration::from_millis(50);

impl World {
    /// Gives all hosts the rows of all others. Each must run, have no link yet, and have published its row. The nodes then
    /// dial their neighbours themselves.
    pub fn introduce_all(&mut self) {
        let count = self.hosts.len() as u32;
        // A row turns sparse once its node knows a few peers. If that happened after the rows were handed out, all would change
        // while no node has a link to push over.
        let first: Vec<SignedOp> = (0..count.min(FIRST_ROWS)).flat_map(|host| self.own_row(host, &[])).collect();
        let rows: Vec<SignedOp> = (0..count).flat_map(|host| self.own_row(host, &first)).collect();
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

    /// Tells a host of a link to the next host that does not exist, and of the `known` rows. Returns the row that the host then
    /// introduces itself with.
    fn own_row(&mut self, host: u32, known: &[SignedOp]) -> Option<SignedOp> {
        let peer = self.peer((host + 1) % self.hosts.len() as u32);
        let now = self.instant();
        let mesh = &mut self.process(host).expect("all hosts run").mesh;
        mesh.handle_input(now, Input::LinkUp { peer, dialer: false, bootstrap: None });
        mesh.handle_input(now, Input::Message { from: peer, message: Control::Gossip(Message::Ops(known.to_vec())) });
        while mesh.poll_output().is_some() {}
        mesh.handle_input(now, Input::LinkUp { peer, dialer: false, bootstrap: None });
        let outputs: Vec<Output> = std::iter::from_fn(|| mesh.poll_output()).collect();
        let mut ops = outputs.into_iter().flat_map(|output| match output {
            Output::Send { message: Control::Gossip(Message::Ops(ops)), .. } => ops,
            _ => Vec::new(),
        });
        ops.next()
    }
}
