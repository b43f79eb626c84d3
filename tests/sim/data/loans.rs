//! Loans: the stripes that a child of a fork borrows.

use banyan_gossip::TrackName;
use banyan_node::relay::{Frame, Opening, stripes};

use crate::{
    conn::{ConnId, Packet},
    world::World,
};

impl World {
    /// Borrows from those whom the tree names.
    pub(super) fn tend_loans(&mut self, host: u32, track: &TrackName) -> Option<()> {
        let mesh = self.mesh(host)?;
        let (parent, lenders) = (mesh.tree(track)?.parent()?, mesh.lenders(track));
        let parent_host = self.host_of(&parent)?;
        let (&key, pulling) = self.track(host, track)?.pulls.iter_mut().find(|(key, _)| key.0 == parent_host)?;
        if lenders.is_empty() && pulling.loans.is_empty() {
            return None;
        }
        let opening = Opening::of_loan(track.clone(), pulling.epoch);
        let loans = pulling.loans.clone();
        for (_, conn) in loans.iter().filter(|(peer, _)| **peer != parent && !lenders.contains(peer)) {
            self.close_end(*conn, host);
            self.on_loan_closed(host, *conn);
        }
        for peer in lenders.into_iter().filter(|peer| !loans.contains_key(peer)) {
            let conn = self.open_stream(host, self.host_of(&peer)?, &opening);
            self.track(host, track)?.pulls.get_mut(&key)?.loans.insert(peer, conn);
        }
        self.merge(host, track, key);
        Some(())
    }

    pub(super) fn on_loan_opening(&mut self, host: u32, conn: ConnId, opening: &Opening) {
        let lends = self.track(host, &opening.track).and_then(|local| {
            let line = local.epochs.line().filter(|line| line.epoch == opening.epoch)?.clone();
            Some(local.borrowers.insert(conn, line))
        });
        match lends {
            Some(_) => self.send_lent(host, conn, Frame::Lent(Vec::new().into())),
            None => self.close_end(conn, host),
        }
    }

    pub(super) fn on_borrow(&mut self, host: u32, conn: ConnId, stub: &stripes::Stub) -> Option<()> {
        let local = self.process(host)?.tracks.values_mut().find(|local| local.borrowers.contains_key(&conn))?;
        let answer = stripes::lend(&local.borrowers[&conn].lock(), stub);
        local.lent += answer.wire_bytes() as u64;
        self.send_lent(host, conn, answer);
        Some(())
    }

    fn send_lent(&mut self, host: u32, conn: ConnId, answer: Frame) {
        let size = answer.wire_bytes();
        self.hosts[host as usize].traffic.data_bytes += size as u64;
        self.transmit(conn, 0, Packet::Frames(vec![answer]), size);
    }

    /// What has come on the stream of a loan; `None` is its end.
    pub(super) fn on_loan(&mut self, host: u32, conn: ConnId, answer: Option<Frame>) -> Option<()> {
        let (track, key) = self.process(host)?.tracks.iter_mut().find_map(|(track, local)| {
            local.pulls.iter_mut().find_map(|(key, pulling)| {
                let (&peer, _) = pulling.loans.iter().find(|(_, loan)| **loan == conn)?;
                if let Some(Frame::Lent(wire)) = &answer {
                    pulling.merger.on_lent(peer, wire.clone());
                } else {
                    pulling.loans.remove(&peer);
                    pulling.merger.on_closed(peer);
                }
                Some((track.clone(), *key))
            })
        })?;
        self.merge(host, &track, key);
        Some(())
    }

    pub(super) fn on_loan_closed(&mut self, host: u32, conn: ConnId) {
        for local in self.process(host).into_iter().flat_map(|process| process.tracks.values_mut()) {
            local.borrowers.remove(&conn);
        }
        self.on_loan(host, conn, None);
    }

    /// Asks lenders for what the parent has left out, and tells it how many there are. `None`: the stream cannot go on.
    pub(super) fn ask_lenders(&mut self, host: u32, track: &TrackName, key: (u32, u64)) -> Option<()> {
        let now = self.instant();
        loop {
            let pulling = self.track(host, track)?.pulls.get_mut(&key)?;
            let lenders = pulling.merger.lenders();
            let (conn, frame) = match pulling.merger.poll_ask(now).ok()? {
                Some((peer, stub)) => (pulling.loans[&peer], Frame::Borrow(stub)),
                None if std::mem::replace(&mut pulling.told_lenders, lenders) == lenders => return Some(()),
                None => (pulling.conn, Frame::Lenders(lenders)),
            };
            self.send_upstream(conn, frame);
        }
    }
}
