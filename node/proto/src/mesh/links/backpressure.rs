//! Backpressure for gossip: rows (gossiped peer-table entries) are not sent on a congested link.
//!
//! Each row reaches a node over several links. While a tree is rebuilt, those copies can exceed a narrow link, and queue for
//! many seconds. The messages that would complete the tree wait behind them. So after every few rows a node sends a ping as a
//! *marker*. While the marker is late, the node's own row waits. The rows of others are dropped, between sites also for a
//! second afterwards. A later table comparison (anti-entropy) recovers the dropped rows.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Message, PeerId, op::SignedOp};

use crate::mesh::{Control, Mesh};

/// Number of gossip ops (signed gossip updates) sent between two marker pings: about 2 KB.
const OPS_PER_MARKER: usize = 4;
/// A link counts as congested if a marker ping takes this much longer than the link's least round-trip time.
const MARKER_LATE: Duration = Duration::from_millis(100);
/// A link stays congested for this long after a late marker's pong. Otherwise each pong would release another burst.
const CONGESTED_FOR: Duration = Duration::from_secs(1);
/// If a marker ping is this late, any pong counts as its response. A full send queue may have dropped the ping or its pong.
const MARKER_LOST: Duration = Duration::from_secs(5);

/// The state of outgoing gossip, by link.
pub(in crate::mesh) type Backpressure = BTreeMap<PeerId, Outgoing>;

/// The gossip that goes out on one link.
#[derive(Debug, Default)]
pub(in crate::mesh) struct Outgoing {
    /// The number of ops sent since the last marker ping.
    ops_since_marker: usize,
    /// The pending marker ping: its nonce, and the time from which its response counts as late.
    marker: Option<(u32, Instant)>,
    /// This node's newest row, held back until the marker ping is answered.
    own_row: Option<SignedOp>,
    /// Whether rows of other nodes were dropped.
    has_dropped_rows: bool,
    /// The time at which a late marker was last answered.
    answered_late_at: Option<Instant>,
}

impl Outgoing {
    fn is_marker_late(&self, now: Instant) -> bool {
        self.marker.is_some_and(|(_, late_at)| late_at <= now)
    }

    /// Whether the link's marker is late, or has just been.
    fn is_congested(&self, now: Instant) -> bool {
        self.is_marker_late(now) || self.answered_late_at.is_some_and(|at| now < at + CONGESTED_FOR)
    }
}

impl Mesh {
    /// Sends `ops` to `peer`. While the link is congested, routine row updates are left out.
    pub(in crate::mesh) fn send_ops(&mut self, now: Instant, peer: PeerId, mut ops: Vec<SignedOp>) {
        // Never drop rows in a large mesh: the table comparison afterwards would cost more than sending the rows.
        if self.table().len() > self.config.gossip.full_digest_max {
            return self.send(peer, Control::Gossip(Message::Ops(ops)));
        }
        let Some(link) = self.links.link(&peer) else {
            return self.send(peer, Control::Gossip(Message::Ops(ops)));
        };
        let late_at = now + link.least_rtt().unwrap_or_default() + MARKER_LATE;
        let is_far = self.is_far(&peer);
        let outgoing = self.backpressure.entry(peer).or_default();
        if outgoing.is_marker_late(now) {
            let own = ops.extract_if(.., |op| op.routine_row_author() == Some(self.me)).last();
            outgoing.own_row = own.or(outgoing.own_row.take());
        }
        if outgoing.is_marker_late(now) || is_far && outgoing.is_congested(now) {
            let count = ops.len();
            ops.retain(|op| op.routine_row_author().is_none_or(|author| author == self.me));
            outgoing.has_dropped_rows |= ops.len() < count;
        }
        // If a marker is pending, the comparison is queued when its pong arrives.
        if outgoing.marker.is_none() && std::mem::take(&mut outgoing.has_dropped_rows) {
            self.gossip.queue_comparison(now, peer);
        }
        outgoing.ops_since_marker += ops.len();
        let is_marker_due = outgoing.marker.is_none() && outgoing.ops_since_marker >= OPS_PER_MARKER;
        let nonce = if is_marker_due { Some(self.rng.u32(..)) } else { None };
        if let Some(nonce) = nonce {
            outgoing.marker = Some((nonce, late_at));
            outgoing.ops_since_marker = 0;
        }
        if !ops.is_empty() {
            self.send(peer, Control::Gossip(Message::Ops(ops)));
        }
        if let Some(nonce) = nonce {
            self.send(peer, Control::Ping(nonce));
        }
    }

    /// Resets the backpressure state after `peer` has reconnected. A marker ping may have been lost with the old link.
    pub(in crate::mesh) fn reset_backpressure(&mut self, now: Instant, peer: PeerId) {
        if self.backpressure.remove(&peer).is_some_and(|outgoing| outgoing.has_dropped_rows) {
            self.gossip.queue_comparison(now, peer);
        }
    }

    /// Handles a pong from `peer`. If it answers the marker ping, all ops sent before that ping have arrived.
    pub(in crate::mesh) fn on_marker_answered(&mut self, now: Instant, peer: PeerId, nonce: u32) {
        let Some(outgoing) = self.backpressure.get_mut(&peer) else { return };
        let is_late = outgoing.is_marker_late(now);
        if outgoing.marker.take_if(|(expected, late_at)| *expected == nonce || now >= *late_at + MARKER_LOST).is_none()
        {
            return;
        }
        if is_late {
            outgoing.answered_late_at = Some(now);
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
