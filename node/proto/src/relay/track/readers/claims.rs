//! Which readers the publisher of a reliable track waits for. A reader's *claim* pins the objects in the ring buffer that it
//! has not acknowledged. It outlasts a lost reader for a while, so that an *orphan* (a node that has lost its parent) can
//! reattach elsewhere without a loss.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{LostClaim, Mode, Owner, Reader, ReaderId, ReaderKind, Track};
use crate::relay::epochs::ORPHAN_WAIT_MAX;

/// Maximum number of claims kept for lost readers; the oldest is evicted.
const LOST_CLAIMS_MAX: usize = 64;

/// After a child is lost, the gossiped peer table may show its old place in the tree for this long.
const ROW_UPDATE_DELAY: Duration = Duration::from_millis(300);

impl Track {
    /// Sets the owner of a reader's claim. Drops any claim that is still kept for a lost reader of the same owner.
    pub fn set_owner(&mut self, name: ReaderId, owner: Owner) {
        if let Some(reader) = self.readers.get_mut(&name) {
            reader.owner = Some(owner);
            self.lost_claims.retain(|hold| hold.owner != Some(owner));
            self.follow_acks();
        }
    }

    /// Removes a reader. Set `hold` if the reader was lost: its claim is then kept for a while, unless its owner has
    /// reconnected.
    pub fn close_reader(&mut self, now: Instant, name: ReaderId, hold: bool) {
        let Some(reader) = self.readers.remove(&name) else {
            return;
        };
        // Keep the claim even if the reader had consumed everything: it needs the objects published until it is back.
        let mut later = self.readers.range(name..).map(|(_, other)| other);
        let is_back = reader.owner.is_some() && later.any(|other| other.owner == reader.owner && other.has_claim());
        // Keep the claim of the origin's last child, which may have moved below one of its own descendants. Without any claim,
        // the publisher would overrun every ring.
        let was_last = reader.kind == ReaderKind::Child && self.is_origin_alone();
        if (hold || was_last && self.at_full_speed) && self.mode == Mode::Reliable && reader.has_claim() && !is_back {
            if self.lost_claims.len() == LOST_CLAIMS_MAX {
                self.lost_claims.remove(0);
            }
            self.lost_claims.push(LostClaim { owner: reader.owner, acked: reader.acked, since: now, has_left: !hold });
        }
        self.follow_acks();
    }

    /// Ends the claims of readers that were lost too long ago. A claim ends so that other readers can go on. An origin without
    /// readers would only overrun its ring, so it waits as long as for an orphan: a failure of its own link may be why it hears
    /// of no orphan.
    pub(super) fn expire_claims(&mut self, now: Instant) {
        let has_no_reader = self.origin && !self.readers.values().any(Reader::has_claim);
        self.lost_claims.retain(|claim| {
            let lasted = now.saturating_duration_since(claim.since);
            lasted < self.config.hold || has_no_reader && !claim.has_left && lasted < ORPHAN_WAIT_MAX
        });
    }

    /// Decides which local readers of a publication with a retention are *exempt*: nobody need wait for them, because the
    /// history still serves them. Returns whether any is newly exempt.
    pub(super) fn exempt_readers(&mut self) -> bool {
        // By the time a reader is found to be too far behind, one window has arrived since the last check, and another is in
        // flight.
        let margin = self.config.window_bytes.saturating_mul(2);
        let history = self.ring.history_bytes();
        let mut has_exempted = false;
        for reader in self.readers.values_mut().filter(|reader| reader.kind == ReaderKind::Local) {
            let unread = self.ring.bytes_from(reader.acked);
            let is_exempt = unread > 0 && unread < history.saturating_sub(margin) && !reader.is_catching_up;
            has_exempted |= is_exempt && !reader.is_exempt;
            reader.is_exempt = is_exempt;
            // A reader that falls further behind would never catch up.
            if unread > history.saturating_add(self.config.window_bytes) {
                reader.is_catching_up = false;
            }
        }
        has_exempted
    }

    /// Whether this node is the origin, and no connected child has a claim.
    fn is_origin_alone(&self) -> bool {
        self.origin && !self.readers.values().any(|reader| reader.kind == ReaderKind::Child && reader.has_claim())
    }

    /// Counts the readers and lost children: (those that are peers for which `is_absent` is true, all).
    pub(crate) fn count_absent(&self, is_absent: impl Fn(&PeerId) -> bool) -> (usize, usize) {
        let readers = self.readers.values().filter(|reader| !reader.cut_off).map(|reader| reader.owner);
        let owners = readers.chain(self.lost_claims.iter().map(|claim| claim.owner));
        (owners.clone().flatten().filter(|(peer, _)| is_absent(peer)).count(), owners.count())
    }

    /// If the publisher is waiting, ends the claims of lost children that have a new parent. Returns whether any ended.
    pub fn release_claims(&mut self, now: Instant, is_placed: impl Fn(&PeerId) -> bool) -> bool {
        self.release_claims_if(|peer, since| now >= since + ROW_UPDATE_DELAY && is_placed(peer))
    }

    /// If the publisher is waiting, ends each lost child's claim for which `is_over(peer, time of the loss)` is
    /// true. Returns whether any claim ended.
    pub(crate) fn release_claims_if(&mut self, is_over: impl Fn(&PeerId, Instant) -> bool) -> bool {
        if !self.at_full_speed || self.is_origin_alone() {
            return false;
        }
        let before = self.lost_claims.len();
        self.lost_claims.retain(|hold| !hold.owner.is_some_and(|(peer, _)| is_over(&peer, hold.since)));
        self.follow_acks();
        self.lost_claims.len() < before
    }

    /// Ends the claims of former children that are now among this node's `ancestors`. Such a claim would deadlock: the
    /// child waits for its subtree, which includes this node. Returns whether the acknowledgement advanced.
    pub(crate) fn release_ancestors(&mut self, now: Instant, ancestors: &[PeerId]) -> bool {
        let is_above = |owner: &Option<Owner>| owner.is_some_and(|(peer, _)| ancestors.contains(&peer));
        let above = self.readers.iter().filter(|(_, reader)| is_above(&reader.owner));
        let sent: Vec<(ReaderId, u64)> = above.map(|(name, reader)| (*name, reader.unsent())).collect();
        if sent.is_empty() && !self.lost_claims.iter().any(|hold| is_above(&hold.owner)) {
            return false;
        }
        let before = self.acked();
        sent.into_iter().for_each(|(name, id)| self.ack(now, name, id));
        self.lost_claims.retain(|hold| !is_above(&hold.owner));
        self.follow_acks();
        self.acked() > before
    }

    /// Suspends or restores a child's claim. Suspend the claim once the child has been silent for
    /// [`TrackConfig::hold`](crate::relay::TrackConfig::hold). By then the child's subtree has had time to reattach, and the
    /// claim only blocks the other readers. If the child returns, it gets the objects still in the ring, and a gap for the rest.
    ///
    /// No claim is suspended while the origin [waits anyway](Track::set_orphans): a child that returns needs its claim until
    /// it has attached again.
    pub fn set_lapsed(&mut self, name: ReaderId, lapsed: bool) {
        if let Some(reader) = self.readers.get_mut(&name)
            && !(lapsed && self.orphans)
            && std::mem::replace(&mut reader.lapsed, lapsed) != lapsed
        {
            self.follow_acks();
        }
    }

    /// Removes a local reader's claim permanently. Nobody waits for it, and it gets a gap for the objects that the ring evicts.
    pub fn set_passive(&mut self, name: ReaderId) {
        if let Some(reader) = self.readers.get_mut(&name) {
            reader.is_passive = true;
            self.follow_acks();
        }
    }

    /// The id to acknowledge to the parent: all readers here that are waited for have consumed the objects below it.
    #[must_use]
    pub fn acked(&self) -> u64 {
        if self.has_store() {
            let foremost = self.readers.values().filter(|reader| reader.has_claim()).map(|reader| reader.acked).max();
            return foremost.unwrap_or(u64::MAX).min(self.ring.verified().id);
        }
        let readers = self.readers.values().filter(|reader| reader.is_waited_for()).map(|reader| reader.acked);
        let held = self.lost_claims.iter().map(|hold| hold.acked);
        readers.chain(held).min().unwrap_or(u64::MAX).min(self.ring.verified().id)
    }
}
