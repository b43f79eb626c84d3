//! The gossip state machine, which maintains the peer table by eager push and anti-entropy.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    Keys, PeerId, Presence, TrackEntry, TrackName,
    io::{Config, Event, Input, LocalPeer, Output},
    message::{Digest, Message},
    offences::Offences,
    op::{INCARNATION_MAX, Op, OpId, SignedOp},
    own_row::OwnRow,
    recent::Recent,
    suspicion::{Suspected, Suspicions},
    sync::{Shared, ops_messages},
    table::{Entry, PeerTable, Status},
};

mod duplicate_id;
mod feeds;
mod liveness;
mod ops;
mod push;
mod rates;
mod recently_forwarded;
mod user_events;
mod versions;
mod view;
mod wanted;

use duplicate_id::DuplicateId;
use liveness::Health;
use push::{Push, QueuedOp, id_hash};
use rates::{Rates, Tokens};
use recently_forwarded::RecentlyForwarded;
use user_events::UserEvents;
use versions::Versions;
use wanted::Wanted;

/// The gossip state machine, which maintains the peer table.
pub struct Gossip {
    me: PeerId,
    incarnation: u64,
    version: u64,
    presence: Presence,
    config: Config,
    keys: Arc<dyn Keys>,
    rng: fastrand::Rng,
    /// A secret hash seed, drawn at startup.
    salt: u64,
    table: PeerTable,
    own: OwnRow,
    push: Push,
    /// Whether the table had several sites when the feeds were chosen.
    had_sites: bool,
    suspicions: Suspicions,
    /// The author of the last suspicion that this node has refuted, until it is taken.
    accuser: Option<PeerId>,
    health: Health,
    sync_at: Instant,
    /// Deferred table comparisons, each with its due time and its peer.
    deferred_syncs: BTreeSet<(Instant, PeerId)>,
    sweep_at: Instant,
    rates: Rates,
    /// The rate limit for comparisons of a large table.
    comparisons: Tokens,
    /// The newest known versions of the peers that are not in the table.
    outside: Versions,
    recently_forwarded: RecentlyForwarded,
    /// Hashes of the suspicions that this node has forwarded about peers that are not in the table.
    forwarded_suspicions: Recent,
    /// The tombstones that this node has removed.
    swept: Recent,
    user_events: UserEvents,
    wanted: Wanted,
    offences: Offences,
    duplicate_id: DuplicateId,
    outputs: VecDeque<Output>,
}

/// Range of the delay before a deferred table comparison.
const SYNC_DELAY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3));
/// Rate limit for comparisons of a large table: (per second, burst). While many rows change, one comparison transfers
/// about 40 KB. Hundreds of peers may request a comparison from the same node.
const COMPARISON_RATE: (u32, u32) = (10, 50);
/// Maximum number of deferred table comparisons. Further ones are left to the periodic comparisons.
const DEFERRED_SYNCS_MAX: usize = 1024;
/// Interval between sweeps for expired tombstones.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

impl std::fmt::Debug for Gossip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gossip").field("me", &self.me).field("incarnation", &self.incarnation).finish_non_exhaustive()
    }
}

impl Gossip {
    /// Creates the state machine with an empty peer table.
    #[must_use]
    pub fn new(me: LocalPeer, config: Config, keys: Arc<dyn Keys>, mut rng: fastrand::Rng, now: Instant) -> Self {
        let sync_at = now + draw(&mut rng, config.sync_interval);
        let salt = rng.u64(..);
        Self {
            me: me.peer,
            incarnation: me.incarnation.min(INCARNATION_MAX),
            version: 0,
            presence: Presence::Alive,
            config,
            keys,
            rng,
            salt,
            table: PeerTable::new(salt),
            own: OwnRow::default(),
            push: Push::default(),
            had_sites: false,
            suspicions: Suspicions::default(),
            accuser: None,
            health: Health::new(now),
            sync_at,
            deferred_syncs: BTreeSet::new(),
            sweep_at: now + SWEEP_INTERVAL,
            rates: Rates::new(salt),
            comparisons: Tokens::new(now, COMPARISON_RATE),
            outside: Versions::new(salt),
            recently_forwarded: RecentlyForwarded::default(),
            forwarded_suspicions: Recent::default(),
            swept: Recent::default(),
            user_events: UserEvents::new(now, salt),
            wanted: Wanted::default(),
            offences: Offences::default(),
            duplicate_id: DuplicateId::default(),
            outputs: VecDeque::new(),
        }
    }

    /// The peer table, including this node's row.
    #[must_use]
    pub const fn table(&self) -> &PeerTable {
        &self.table
    }

    /// The current suspicion of `peer`, if any.
    #[must_use]
    pub fn suspicion(&self, peer: &PeerId) -> Option<Suspected> {
        self.suspicions.of(peer)
    }

    /// Takes the author of the last suspicion that this node has refuted.
    pub const fn take_accuser(&mut self) -> Option<PeerId> {
        self.accuser.take()
    }

    /// This node's incarnation (restart counter, as in SWIM).
    #[must_use]
    pub const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Processes one input.
    pub fn handle_input(&mut self, now: Instant, input: Input) {
        match input {
            Input::LinkUp { peer } => {
                self.on_link_up(now, peer);
                self.on_row_changed(&peer);
            }
            Input::LinkDown { peer, graceful } => {
                if self.push.remove_link(&peer) {
                    self.find_feeds();
                    self.apply_deferred_death(now, peer);
                    if !graceful {
                        self.raise_suspicion(now, peer);
                    }
                    self.evict_if_over_limit();
                }
            }
            Input::Unreachable { peer } => {
                if !self.push.is_linked(&peer) {
                    self.raise_suspicion(now, peer);
                }
            }
            Input::Message { from, message } => self.on_message(now, from, message),
            Input::Update(body) => {
                self.own.update(now, body, self.config.row_interval);
                self.update_want_timer(now);
            }
            Input::Leave => {
                self.presence = Presence::Left;
                self.own.make_due_now(now);
            }
        }
        self.publish_if_due(now);
        self.push_if_due(now);
    }

    /// Records the track entries that `peer` has reported for tracks that its row does not list. `peer` may be this node.
    /// An entry of `None` means that the peer is not in that track.
    pub fn merge_unlisted(&mut self, now: Instant, peer: PeerId, unlisted: &[(TrackName, Option<TrackEntry>)]) {
        self.table.merge_unlisted(now, peer, unlisted);
    }

    /// The changes of the table since the last call; `None` if they were not recorded. The next ones are recorded if
    /// `keeps_recording`.
    pub fn take_changes(&mut self, keeps_recording: bool) -> Option<crate::table::Changes> {
        self.table.take_changes(keeps_recording)
    }

    /// Sets how soon the following [`Input::Update`]s are published. `news` is a counter: a new value makes the row go out at
    /// once, for an urgent change that shows only in its digest. Changed depths and counts wait longer in a larger mesh, and for
    /// some seconds if `relaxed` is set.
    pub const fn pace_row(&mut self, news: u64, relaxed: bool) {
        self.own.news = news;
        self.own.relaxed = relaxed;
        self.own.mesh_size = self.table.live_len();
    }

    /// Queues a table comparison with `peer`, behind those already queued.
    /// Comparisons run one at a time: while many rows change, each may transfer a whole table.
    pub fn queue_comparison(&mut self, now: Instant, peer: PeerId) {
        if self.deferred_syncs.len() < DEFERRED_SYNCS_MAX && self.deferred_syncs.iter().all(|(_, other)| *other != peer)
        {
            let after = self.deferred_syncs.last().map_or(now, |(at, _)| now.max(*at));
            self.deferred_syncs.insert((after + draw(&mut self.rng, SYNC_DELAY), peer));
        }
    }

    /// Pushes the ops (signed gossip updates) that wait for their batch, so that a message which is sent next does not overtake
    /// them.
    pub fn flush(&mut self, now: Instant) {
        self.push.close_batch(now);
        self.push_if_due(now);
    }

    /// The time at which [`Gossip::handle_timeout`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let deferred_sync = self.deferred_syncs.first().map(|(at, _)| *at);
        let optional = [self.push.due(), self.own.due(), self.suspicions.deadline(), deferred_sync, self.wanted.at];
        optional.into_iter().flatten().chain([self.sync_at, self.sweep_at]).min()
    }

    /// Runs the timers that are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        let late = self.poll_timeout().map_or(Duration::ZERO, |due| now.saturating_duration_since(due));
        let starved = late > self.config.starved;
        self.health.on_timer(now, starved, self.config.suspicion.max);
        if starved {
            self.suspicions.extend(late);
        }
        while let Some((peer, incarnation, dead)) = self.suspicions.take_due(now) {
            if dead {
                self.declare_dead(now, peer, incarnation);
            }
        }
        if self.sync_at <= now {
            self.sync_at = now + draw(&mut self.rng, self.config.sync_interval);
            self.update_want_timer(now);
            if let Some(peer) = self.rng.choice(self.push.links().collect::<Vec<_>>()) {
                let message = self.shared(now).root();
                self.send(peer, message);
                self.resend_events(now, peer);
            }
        }
        self.open_deferred_syncs(now);
        self.send_want_if_due(now);
        if self.sweep_at <= now {
            self.sweep_at = now + SWEEP_INTERVAL;
            self.sweep_tombstones(now);
            self.recently_forwarded.expire(now, self.config.table_rows_max);
        }
        self.publish_if_due(now);
        self.push_if_due(now);
    }

    /// Takes the next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    // --- Messages ----------------------------------------------------------------------------

    fn on_message(&mut self, now: Instant, from: PeerId, message: Message) {
        if !message.is_within_bounds() {
            return;
        }
        // A late message from a link that is already down does not prove that the peer is alive.
        if self.push.is_linked(&from) && self.clear_suspicion(now, from) {
            self.send_accusation(from);
        }
        let answers = match message {
            Message::Ops(ops) => return self.apply_all(now, from, &ops),
            Message::Root(sum) if self.may_compare(now) => self.shared(now).answer_root(sum).into_iter().collect(),
            // Rate-limited: a later round repeats the comparison.
            Message::Root(_) => return,
            Message::Buckets(sums) => self.shared(now).answer_buckets(&sums),
            Message::Digest(digest) => self.answer_digest(now, &digest),
            Message::Want(tracks) => self.answer_want(&tracks),
            Message::Prune => {
                self.push.on_prune(&from);
                return;
            }
            Message::Graft => {
                if self.push.on_graft(&from) {
                    self.open_sync(now, from);
                }
                return;
            }
        };
        for message in answers {
            self.send(from, message);
        }
    }

    /// Answers a digest from the table, and from the [recently forwarded](recently_forwarded) ops.
    fn answer_digest(&mut self, now: Instant, digest: &Digest) -> Vec<Message> {
        let mut answers = self.shared(now).answer_digest(digest);
        let outside = digest.entries.iter().filter(|entry| self.table.entry(&entry.0).is_none());
        answers.extend(ops_messages(
            outside.filter_map(|entry| self.recently_forwarded.newer_than(entry)).cloned().collect(),
        ));
        // Add the recently forwarded ops only if the digest opens a comparison of a full table. Adding them to every answer would
        // make the exchange endless.
        if digest.full && digest.reply && digest.buckets.is_some() {
            answers.extend(self.recently_forwarded.digests());
        }
        answers
    }

    /// The part of the table that is compared with peers (anti-entropy).
    fn shared(&mut self, now: Instant) -> Shared<'_> {
        self.table.stop_sharing(now, self.config.tombstone_life / 2);
        let slice = if self.is_full() { Some(self.rng.u8(..)) } else { None };
        Shared::new(&self.table, self.config.full_digest_max).sliced(slice)
    }

    fn may_compare(&mut self, now: Instant) -> bool {
        self.table.len() <= self.config.full_digest_max || self.comparisons.take(now, COMPARISON_RATE)
    }

    fn on_link_up(&mut self, now: Instant, peer: PeerId) {
        let has_feeds = self.push.has_chosen_feeds() || self.push.feeding() >= self.feeds();
        let fed = has_feeds && self.table.status(&peer) == Some(Status::Alive);
        self.push.add_link(peer);
        self.clear_suspicion(now, peer);
        self.send_accusation(peer);
        self.introduce(peer);
        self.resend_own_accusations(peer);
        if !fed {
            return self.open_sync(now, peer);
        }
        // This node has enough feeds, so one deferred comparison covers all new links.
        // While many nodes join a tree, tables always differ, and comparing with every peer would overload the parents.
        let spare = self.spare_feed(peer);
        self.push.prune(now, &spare);
        self.send(spare, Message::Prune);
        if self.deferred_syncs.is_empty() {
            self.queue_comparison(now, peer);
        } else {
            self.resend_events(now, peer);
        }
    }

    fn open_deferred_syncs(&mut self, now: Instant) {
        while let Some((at, peer)) = self.deferred_syncs.first().copied()
            && at <= now
        {
            self.deferred_syncs.pop_first();
            if !self.push.is_linked(&peer) {
                continue;
            }
            if self.is_spare_far_link(&peer) {
                self.resend_events(now, peer);
            } else if self.may_compare(now) {
                let message = self.shared(now).root();
                self.send(peer, message);
                self.resend_events(now, peer);
            } else {
                self.deferred_syncs.insert((now + draw(&mut self.rng, SYNC_DELAY), peer));
            }
        }
    }

    fn open_sync(&mut self, now: Instant, peer: PeerId) {
        let message = self.shared(now).opening();
        self.send(peer, message);
        self.resend_events(now, peer);
    }

    /// Sends this node's row to `peer`. Even a full table admits the row of a linked peer.
    fn introduce(&mut self, peer: PeerId) {
        if let Some(signed) = self.table.entry(&self.me).and_then(Entry::signed_row) {
            let message = Message::Ops(vec![signed.clone()]);
            self.send(peer, message);
        }
    }

    // --- Publishing --------------------------------------------------------------------------

    fn next_id(&mut self) -> OpId {
        self.version += 1;
        OpId { author: self.me, incarnation: self.incarnation, version: self.version }
    }

    fn publish(&mut self, now: Instant, op: Op) {
        let signed = SignedOp::sign(op, &self.config.mesh, &*self.keys);
        match signed.op() {
            Some(Op::Row(_)) => {
                self.table.merge_row(now, signed.clone());
                let me = self.me;
                self.on_row_changed(&me);
                self.queue_push(now, &signed);
            }
            Some(Op::Suspicion(claim)) => drop(self.apply_suspicion(now, claim, &signed)),
            Some(Op::Death(claim)) => self.apply_death(now, claim, &signed),
            Some(Op::UserEvent(_)) | None => {}
        }
    }

    fn publish_if_due(&mut self, now: Instant) {
        if self.own.due().is_none_or(|at| at > now) {
            return;
        }
        self.own.publish(now);
        let id = self.next_id();
        let row = self.own.body.to_published(id, self.presence);
        self.publish(now, Op::Row(row));
        if self.presence == Presence::Left {
            self.push.make_due_now(now);
        }
    }

    fn queue_push(&mut self, now: Instant, signed: &SignedOp) {
        if self.is_full() {
            self.recently_forwarded.note(now, signed, self.config.table_rows_max);
        }
        if let Some(op) = signed.op() {
            let id = op.id();
            self.push.queue(
                now,
                self.config.coalesce,
                QueuedOp { author: id.author, id_hash: id_hash(self.salt, &id), op: signed.clone() },
            );
        }
    }

    fn push_if_due(&mut self, now: Instant) {
        let table = &self.table;
        let me = &self.me;
        // A node sends its own ops on every link if it is leaving, or if it has no near link that would forward them.
        let spares = self.presence == Presence::Alive && self.push.has_chosen_feeds();
        let due =
            self.push.take_due(now, me, |peer| if spares && table.is_far(me, peer) { table.site(peer) } else { None });
        for (peer, news) in due {
            for message in ops_messages(news) {
                self.send(peer, message);
            }
        }
    }

    fn send(&mut self, to: PeerId, message: Message) {
        self.outputs.push_back(Output::Send { to, message });
    }

    fn event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }
}

fn draw(rng: &mut fastrand::Rng, (least, most): (Duration, Duration)) -> Duration {
    least + most.saturating_sub(least).mul_f64(rng.f64())
}
