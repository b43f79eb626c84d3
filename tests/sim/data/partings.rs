//! Partings: streams from former parents, which owe this host nothing once it has consumed what the new parent may lack.

use banyan_gossip::TrackName;
use banyan_proto::relay::{AckStep, Acks, Frame, TrackConfig};

use super::Line;
use crate::{conn::ConnId, queue::Nanos, world::World};

#[derive(Debug)]
pub(super) struct Parting {
    pub(super) conn: ConnId,
    line: Line,
    acks: Acks,
    /// The id below which everything must be consumed, and the time at which the stream is closed anyway.
    until: u64,
    deadline: Nanos,
}

impl Parting {
    pub(super) fn new(now: Nanos, conn: ConnId, line: Line, acks: Acks, until: u64) -> Self {
        Self { conn, line, acks, until, deadline: now + patience() }
    }
}

fn patience() -> Nanos {
    TrackConfig::default().drain_timeout().as_nanos() as Nanos
}

impl World {
    /// Acknowledges to former parents, and tells those that may drop their claims.
    pub(super) fn poll_partings(&mut self, host: u32, track: &TrackName) {
        let partings = self.track(host, track).map(|local| std::mem::take(&mut local.partings));
        for mut parting in partings.into_iter().flatten() {
            let is_settled = parting.line.lock().has_consumed(parting.until);
            let step = parting.acks.poll(self.instant(), &parting.line.lock());
            let frame = match step {
                _ if is_settled => Some(Frame::Leave),
                AckStep::Send(frame) => Some(frame),
                AckStep::At(_) | AckStep::Wait => None,
            };
            if let Some(frame) = frame {
                parting.deadline = self.now + patience();
                self.send_upstream(parting.conn, frame);
            }
            if is_settled || self.now >= parting.deadline {
                self.close_end(parting.conn, host);
            } else if let Some(local) = self.track(host, track) {
                local.partings.push(parting);
            }
        }
    }
}
