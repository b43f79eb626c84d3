//! Backpressure for gossip: rows are not sent on a congested link.
//!
//! Each row reaches a node over several links. While a tree is rebuilt, those copies can exceed a narrow link, and queue for
//! many seconds. The messages that would complete the tree wait behind them. So after every few rows a node sends a ping as a
//! *marker*. While the marker is late, the node's own row waits and the rows of others are dropped. A comparison of tables
//! makes up for the dropped rows afterwards.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Message, PeerId, op::SignedOp};

use super::{Control, Mesh};

/// Number of gossip ops sent between two marker pings: about 2 KB.
const OPS_PER_MARKER: usize = 4;
/// A link counts as congested if a marker ping takes this much longer than the link's least round-trip time.
const MARKER_LATE: Duration = Duration::from_millis(100);

/// If a marker ping is this late, any pong counts as its response. A full send queue may have dropped the ping or its pong.
const MARKER_LOST: Duration = Duration::from_secs(5);

/// The state of outgoing gossip, by link.
pub(super) type Backpressure = BTreeMap<PeerId, Outgoing>;

/// The gossip that goes out on one link.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    /// The number of ops sent since the last marker ping.
    ops_since_marker: usize,
    /// The pending marker ping: its nonce, and the time from which its response counts as late.
    marker: Option<(u32, Instant)>,
    /// This node's newest row, held back until the marker ping is answered.
    own_row: Option<SignedOp>,
    /// Whether rows of other nodes were dropped.
    has_dropped_rows: bool,
}

impl Mesh {
    /// Sends `ops` to `peer`. While the link is congested, routine row updates are left out.
    pub(super) fn send_ops(&mut self, now: Instant, peer: PeerId, mut ops: Vec<SignedOp>) {
        // Never drop rows in a large mesh: the table comparison afterwards would cost more than sending the rows.
        let is_small = self.table().len() <= self.config.gossip.full_digest_max;
        let Some(link) = self.links.link(&peer).filter(|_| is_small) else {
            return self.send(peer, Control::Gossip(Message::Ops(ops)));
        };
        let late_at = now + link.least_rtt().unwrap_or_default() + MARKER_LATE;
        let outgoing = self.backpressure.entry(peer).or_default();
        if outgoing.marker.is_some_and(|(_, late_at)| late_at <= now) {
            for row in ops.extract_if(.., |op| op.routine_row_author().is_some()) {
                if row.routine_row_author() == Some(self.me) {
                    outgoing.own_row = Some(row);
                } else {
                    outgoing.has_dropped_rows = true;
                }
            }
        }
        outgoing.ops_since_marker += ops.len();
        let nonce =
            (outgoing.marker.is_none() && outgoing.ops_since_marker >= OPS_PER_MARKER).then(|| self.rng.u32(..));
        if let Some(nonce) = nonce {
            (outgoing.marker, outgoing.ops_since_marker) = (Some((nonce, late_at)), 0);
        }
        if !ops.is_empty() {
            self.send(peer, Control::Gossip(Message::Ops(ops)));
        }
        if let Some(nonce) = nonce {
            self.send(peer, Control::Ping(nonce));
        }
    }

    /// Resets the backpressure state after `peer` has reconnected. A marker ping may have been lost with the old link.
    pub(super) fn reset_backpressure(&mut self, now: Instant, peer: PeerId) {
        if self.backpressure.remove(&peer).is_some_and(|outgoing| outgoing.has_dropped_rows) {
            self.gossip.queue_comparison(now, peer);
        }
    }

    /// Handles a pong from `peer`. If it answers the marker ping, all ops sent before that ping have arrived.
    pub(super) fn on_marker_answered(&mut self, now: Instant, peer: PeerId, nonce: u32) {
        let Some(outgoing) = self.backpressure.get_mut(&peer) else { return };
        if outgoing.marker.take_if(|(expected, late_at)| *expected == nonce || now >= *late_at + MARKER_LOST).is_none()
        {
            return;
        }
        if std::mem::take(&mut outgoing.has_dropped_rows) {
            self.gossip.queue_comparison(now, peer);
        }
        if let Some(row) = outgoing.own_row.take() {
            // The queue may still be there, so a marker follows the row at once.
            outgoing.ops_since_marker = OPS_PER_MARKER;
            self.send_ops(now, peer, vec![row]);
        }
    }
}
