//! Incoming ops (signed gossip updates): deduplication, verification, and their effect on the table.

use std::{cmp::Ordering, collections::BTreeMap, time::Instant};

use super::{Gossip, push::id_hash};
use crate::{
    PeerId, Presence, Row,
    io::{Applied, Event, Offence, Output},
    message::Message,
    mix::{mix, mix_peer},
    op::{INCARNATION_MAX, Op, Reason, SignedOp},
    table::{Entry, Merged, Status},
};

impl Gossip {
    /// Applies an op, and forwards it if it is new.
    pub fn apply(&mut self, now: Instant, from: Option<PeerId>, signed: SignedOp) -> Applied {
        match signed.read() {
            Ok(op) => self.apply_hashed(now, from, op, &signed, id_hash(self.salt, &op.id())),
            Err(reason) => Applied::Rejected(reason),
        }
    }

    /// Applies the ops of one message.
    pub(super) fn apply_all(&mut self, now: Instant, from: PeerId, ops: &[SignedOp]) {
        // Prefetch: the state for these ops is scattered in memory, and consecutive lookups overlap their cache misses.
        // Without this, a simulation of a thousand nodes takes 7 % longer.
        let readable = ops.iter().filter_map(|signed| Some((signed, signed.op()?)));
        let mut hashed: Vec<_> = readable.map(|(signed, op)| (signed, op, id_hash(self.salt, &op.id()))).collect();
        let full = self.is_full();
        let known = hashed.iter().filter(|(_, op, id_hash)| {
            self.push.has_seen_op(*id_hash)
                || full && self.outside.newest(subject(op)).is_some() | self.rates.is_taken(&op.id().author)
        });
        std::hint::black_box(known.count());
        self.put_deaths_first(&mut hashed);
        // If the death of an unknown peer is not stored, its row is not stored either.
        let mut unkept = BTreeMap::new();
        for (signed, op, id_hash) in hashed {
            if matches!(op, Op::Row(row) if unkept.get(&row.peer).is_some_and(|until| row.incarnation <= *until)) {
                continue;
            }
            let applied = self.apply_hashed(now, Some(from), op, signed, id_hash);
            if applied == Applied::Rejected(Reason::BadSignature) {
                // Skip the rest of a message that contains a forged op.
                break;
            }
            if let Op::Death(claim) = op
                && self.is_death_of_stranger(op)
            {
                unkept.insert(claim.suspect, claim.suspect_incarnation);
            }
        }
    }

    /// Moves the death of each unknown peer ahead of its row (gossiped peer-table entry), so that the peer does not appear to
    /// join.
    fn put_deaths_first(&self, hashed: &mut [(&SignedOp, &Op, u64)]) {
        for at in 1..hashed.len() {
            let (before, op) = (hashed[at - 1].1, hashed[at].1);
            if self.is_death_of_stranger(op) && subject(before) == subject(op) {
                hashed.swap(at - 1, at);
            }
        }
    }

    /// Whether `op` is the death of a peer that is neither in the table nor linked.
    fn is_death_of_stranger(&self, op: &Op) -> bool {
        let Op::Death(claim) = op else { return false };
        self.table.entry(&claim.suspect).is_none() && !self.push.is_linked(&claim.suspect)
    }

    fn apply_hashed(
        &mut self,
        now: Instant,
        from: Option<PeerId>,
        op: &Op,
        signed: &SignedOp,
        id_hash: u64,
    ) -> Applied {
        let author = op.id().author;
        let applied = if self.is_copy(from, op, id_hash) {
            Applied::AlreadySeen
        } else {
            self.verify_and_apply(now, from, op, signed)
        };
        if let (Some(from), Applied::Rejected(reason)) = (from, applied) {
            self.note_offence(now, from, author, reason);
        }
        if let Some(from) = from {
            self.prune_or_graft(now, from, &author, id_hash, applied);
        }
        applied
    }

    /// Whether `op` was seen a moment ago; `id_hash` is the hash of its id. Most incoming ops are duplicates, and most of those
    /// stop here. An op that comes directly from its author, was asked for, or has room now is always checked: a full table may
    /// have seen the row before without storing it.
    fn is_copy(&self, from: Option<PeerId>, op: &Op, id_hash: u64) -> bool {
        if from == Some(op.id().author) || !self.push.has_seen_op(id_hash) {
            return false;
        }
        !matches!(op, Op::Row(row) if self.is_requested_origin(row) || self.has_room_at_last(row))
    }

    /// Records an offence. A bad signature counts against the sender, and a flood against the author. A relayed op over
    /// the rate limit counts against nobody, because its signature has not been verified.
    fn note_offence(&mut self, now: Instant, from: PeerId, author: PeerId, reason: Reason) {
        let (peer, offence) = match reason {
            Reason::BadSignature => (from, Offence::ForgedOp),
            Reason::RateLimited if from == author => (author, Offence::OpFlood),
            _ => return,
        };
        if self.offences.note(now, peer, offence) {
            self.event(Event::Misbehaved { peer, offence });
        }
    }

    /// Prunes the link to `from` if enough other links delivered the op first. Grafts (un-prunes) a pruned link that
    /// delivers a new op in a table comparison, because the feeds have evidently missed that op.
    fn prune_or_graft(&mut self, now: Instant, from: PeerId, author: &PeerId, id_hash: u64, applied: Applied) {
        match applied {
            Applied::Applied if self.push.on_new_op(now, &from, author, id_hash) => self.graft(from),
            Applied::AlreadySeen | Applied::Stale => {
                let feeds = self.feeds_before_prune(&from, author);
                if self.push.on_duplicate(now, &from, author, id_hash, feeds) {
                    self.send(from, Message::Prune);
                }
            }
            _ => {}
        }
    }

    fn verify_and_apply(&mut self, now: Instant, from: Option<PeerId>, op: &Op, signed: &SignedOp) -> Applied {
        if let Op::UserEvent(event) = op {
            return self.apply_user_event(now, event, signed);
        }
        let entry = self.table.entry(subject(op));
        let outside = self.is_full() && *subject(op) != self.me && entry.and_then(Entry::status).is_none();
        let news = if outside { self.judge_outside(op) } else { self.judge(op, entry) };
        let contradiction = entry.and_then(|entry| contradiction(op, entry)).cloned();
        // Known ops need no signature check.
        if news != Applied::Applied {
            self.send_death_certificate(from, contradiction);
            return news;
        }
        let author = op.id().author;
        let rate = self.config.author_rate;
        // Check the rate first: verifying signatures is the main cost of a flood.
        if from.is_some() && !self.rates.allow(now, &author, rate) {
            return Applied::Rejected(Reason::RateLimited);
        }
        if !signed.is_signed_by(&author, &self.config.mesh, &*self.keys) {
            return Applied::Rejected(Reason::BadSignature);
        }
        // Charge the author only after verification, so that forged ops cannot use up its tokens.
        if from.is_some() {
            self.rates.take(now, &author, rate);
        }
        if self.lacks_room_for(op) {
            return Applied::Rejected(Reason::Full);
        }
        self.send_death_certificate(from, contradiction);
        match op {
            _ if outside => self.apply_outside(now, op, signed),
            Op::Row(row) if row.peer == self.me => {
                let verdict = self.duplicate_id.note(now);
                if verdict.is_duplicate {
                    self.event(Event::DuplicateId);
                }
                if !verdict.raises_incarnation {
                    return Applied::Stale;
                }
                self.raise_incarnation(now, row.incarnation);
            }
            Op::Row(row) => {
                self.apply_row(now, row, signed);
                // A dead peer's row travels only in comparisons, beside its death. Alone it would revive the peer.
                if self.table.status(&row.peer) != Some(Status::Dead) {
                    self.queue_push(now, signed);
                }
            }
            Op::Suspicion(claim) if claim.suspect == self.me => {
                self.accuser = Some(claim.id.author);
                self.raise_incarnation(now, claim.suspect_incarnation);
            }
            Op::Death(claim) if claim.suspect == self.me => self.raise_incarnation(now, claim.suspect_incarnation),
            Op::Suspicion(claim) => return self.apply_suspicion(now, claim, signed),
            Op::Death(claim) => self.apply_death(now, claim, signed),
            // User events are not stored in the table; they were handled above.
            Op::UserEvent(_) => {}
        }
        Applied::Applied
    }

    /// Whether `op` would add a tombstone for an unknown peer although the tombstone limit is reached.
    fn lacks_room_for(&self, op: &Op) -> bool {
        let (tombstones, most) = self.table.tombstones();
        let subject = subject(op);
        ended_by(op).is_some() && tombstones >= most && *subject != self.me && self.table.entry(subject).is_none()
    }

    /// Removes expired tombstones, and the oldest ones while tombstones outnumber live rows by more than two to one.
    pub(super) fn sweep_tombstones(&mut self, now: Instant) {
        let removed = self.table.forget(now, self.config.tombstone_life);
        for (peer, incarnation) in &removed {
            self.swept.insert(self.tombstone_hash(peer, *incarnation));
        }
        if !removed.is_empty() {
            // A removed peer may return with the same row, which must not be dropped as a duplicate.
            self.push.clear_seen_ops();
        }
    }

    /// Whether `op` would bring back a tombstone that this node has removed. Each node counts a tombstone's age from when it
    /// got it, so nodes that have started at different times would otherwise hand it to each other for ever.
    fn is_swept(&self, op: &Op) -> bool {
        ended_by(op).is_some_and(|incarnation| self.swept.contains(self.tombstone_hash(subject(op), incarnation)))
    }

    fn tombstone_hash(&self, peer: &PeerId, incarnation: u64) -> u64 {
        mix(mix_peer(self.salt, peer), [incarnation])
    }

    /// Sends the death certificate `contradiction` to `from`, which has just sent a row of the dead node.
    fn send_death_certificate(&mut self, from: Option<PeerId>, contradiction: Option<SignedOp>) {
        if let (Some(to), Some(signed)) = (from, contradiction)
            && self.push.is_linked(&to)
        {
            self.send(to, Message::Ops(vec![signed]));
        }
    }

    /// The result that applying `op` would have: `Applied` if it is new. `entry` is the table's entry for the op's subject.
    fn judge(&self, op: &Op, entry: Option<&Entry>) -> Applied {
        match op {
            _ if entry.is_none() && self.is_swept(op) => Applied::Stale,
            Op::Row(row) => {
                let known = match entry {
                    _ if row.peer == self.me => Some((self.incarnation, self.version)),
                    Some(entry) => entry.row().map(|_| entry.row_version()),
                    None => None,
                };
                compare(Some((row.incarnation, row.version)), known)
            }
            Op::Suspicion(claim) | Op::Death(claim) if claim.suspect == self.me => {
                let covers = claim.suspect_incarnation >= self.incarnation && self.presence == Presence::Alive;
                if covers { Applied::Applied } else { Applied::Stale }
            }
            Op::Suspicion(claim) => {
                let row = entry.filter(|entry| entry.is_live()).and_then(Entry::row);
                let covers = row.is_some_and(|row| row.incarnation <= claim.suspect_incarnation);
                if covers { Applied::Applied } else { Applied::Stale }
            }
            Op::Death(claim) if entry.is_some_and(|entry| claim.suspect_incarnation < entry.row_version().0) => {
                Applied::Stale
            }
            Op::Death(claim) => compare(Some(claim.suspect_incarnation), entry.and_then(Entry::death_incarnation)),
            Op::UserEvent(_) => Applied::Applied,
        }
    }

    pub(super) fn apply_row(&mut self, now: Instant, row: &Row, signed: &SignedOp) {
        let peer = row.peer;
        let incarnation = row.incarnation;
        let Merged { before, new_incarnation, after } = self.table.take_row(now, peer, signed.clone());
        if new_incarnation {
            self.suspicions.forget(&peer);
        }
        self.on_row_changed(&peer);
        let live_before = before.is_some_and(Status::is_live);
        match after {
            Some(Status::Left) if live_before => {
                self.suspicions.forget(&peer);
                self.event(Event::Left { peer });
            }
            Some(Status::Dead) if before.is_none() => self.event(Event::Died { peer, incarnation }),
            Some(Status::Alive) if before == Some(Status::Suspect) => self.event(Event::Refuted { peer }),
            Some(Status::Alive | Status::Suspect) if !live_before => self.event(Event::Joined { peer, incarnation }),
            Some(Status::Alive | Status::Suspect) => self.event(Event::Updated { peer }),
            _ => {}
        }
    }

    /// Raises this node's incarnation (restart counter, as in SWIM) above `incarnation`. Called when a received op about this
    /// node names that number.
    fn raise_incarnation(&mut self, now: Instant, incarnation: u64) {
        self.incarnation = incarnation.saturating_add(1).min(INCARNATION_MAX);
        self.version = 0;
        self.outputs.push_back(Output::PersistIncarnation(self.incarnation));
        self.own.make_due_now(now);
    }
}

/// The incarnation that `op` declares dead or departed.
fn ended_by(op: &Op) -> Option<u64> {
    match op {
        Op::Row(row) if row.presence == Presence::Left => Some(row.incarnation),
        Op::Death(claim) => Some(claim.suspect_incarnation),
        Op::Row(_) | Op::Suspicion(_) | Op::UserEvent(_) => None,
    }
}

/// The peer that an op is about.
const fn subject(op: &Op) -> &PeerId {
    match op {
        Op::Row(row) => &row.peer,
        Op::Suspicion(claim) | Op::Death(claim) => &claim.suspect,
        Op::UserEvent(event) => &event.id.author,
    }
}

/// The death certificate that overrides `op`, if `op` is a row.
fn contradiction<'a>(op: &Op, entry: &'a Entry) -> Option<&'a SignedOp> {
    let Op::Row(row) = op else { return None };
    let (claim, signed) = entry.death()?;
    if claim.suspect_incarnation >= row.incarnation { Some(signed) } else { None }
}

fn compare<T: Ord>(new: T, known: T) -> Applied {
    match new.cmp(&known) {
        Ordering::Greater => Applied::Applied,
        Ordering::Equal => Applied::AlreadySeen,
        Ordering::Less => Applied::Stale,
    }
}
