//! The known peers, and the choice of peers to which this node opens streams.
//!
//! The choice goes by each peer's *row* (its entry in the gossiped peer table). The row has an [advert](crate::advert) of the
//! first topic levels that the peer writes, and its *epoch*, which grows with each restart. An [`Interest`] is a local
//! subscription.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use banyan_gossip::{PeerId, sort};

use super::{
    Now, Output, PeerRow, Presence, StreamId, Tags, Topics,
    absences::Followed,
    listeners::Interest,
    mqtt::{Contact, Listing},
    writers::ADVERTISERS,
};
use crate::{
    MILLISECOND, Micros, SECOND,
    advert::{Advert, Levels},
    message::Source,
    micros,
    wire::{Decoder, Frame, Outbox},
};

/// Most nodes that are remembered, including lost writers.
pub(super) const PEERS_MAX: usize = 8192;
/// Most additional peers that are asked for copies of lost writers' messages.
const HOLDERS_MAX: usize = 48;
/// Initial and maximum backoff before a stream is reopened.
const BACKOFF: (Micros, Micros) = (50 * MILLISECOND, 2 * SECOND);
/// An unused stream stays open this long, for the next short-lived listener or question.
const LINGER: Micros = 30 * SECOND;
/// A peer that has not responded for this long counts as unreachable.
const RESPONSE_TIMEOUT: Micros = 3 * SECOND;
/// How long a starting node waits for the first of the peers that it expects, and a stalled one for its links to return.
pub(super) const MEETING_WAIT: Micros = 3 * SECOND;
/// Time for the other rows to arrive after the first.
const ROWS_WAIT: Micros = 300 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The peer's liveness; `None` if the peer table has no row for it.
    pub(super) presence: Option<Presence>,
    pub(super) tags: Tags,
    /// The peer's last advert; kept after its row is gone.
    pub(super) advert: Advert,
    /// The advert with which the peer has last left, and when that epoch was known to be over; `None` if it had left before this
    /// node knew it. This node may have missed the rows before that one.
    pub(super) departure: Option<(Advert, Micros)>,
    /// The latest epoch that the peer itself has reported.
    pub(super) epoch: u64,
    /// Epochs up to and including this one are known to have ended.
    pub(super) over: u64,
    /// When `over` last rose.
    pub(super) over_at: Micros,
    /// When the peer's row has last become live.
    pub(super) arrived: Micros,
    /// Set if an epoch of the peer has ended gracefully: (that epoch, the number of its messages).
    pub(super) end: Option<(u64, u64)>,
    /// Whether this node has chosen to read from the peer.
    pub(super) selected: bool,
    pub(super) refused: bool,
    /// The number of consecutive streams that ended early.
    failures: u32,
    retry_at: Micros,
    /// This node's latest acknowledgements to the peer, as (epoch, message number). They are resent on a new stream.
    pub(super) acks: VecDeque<(u64, u64)>,
    pub(super) contact: Contact,
    /// What the last stream from the peer has kept up to date, unless the peer has been back since.
    pub(super) followed: Option<Followed>,
}

/// A stream that this node has opened.
#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) stream: StreamId,
    decoder: Decoder,
    pub(super) out: Outbox,
    pub(super) opened: Micros,
    pub(super) heard: Micros,
    /// When the stream was last needed.
    pub(super) needed: Micros,
    /// The peer's epoch, once it has answered.
    pub(super) epoch: Option<u64>,
    /// The latest epoch of the peer that was known when the stream was opened.
    expected_epoch: u64,
    /// `(offset, measured_at)`, where `offset` is the peer's clock minus the local clock.
    /// The offset is too small by the transit time, so a subscription starts early rather than late.
    pub(super) offset: (Micros, Micros),
    pub(super) pinged: bool,
    /// The number of the next message to read from the peer's log.
    pub(super) cursor: u64,
    /// The subscriptions registered at the peer.
    /// The value is the request's time, or `None` once all retained values have arrived.
    pub(super) wants: BTreeMap<u64, Option<Micros>>,
    pub(super) keep: Levels,
    pub(super) listing: Listing,
    /// Whether a [`Frame::Follow`] waits for its [`Frame::Go`].
    pub(super) needs_go: bool,
}

impl Client {
    pub(super) const fn hear(&mut self, now: Micros) -> &mut Decoder {
        self.heard = now;
        &mut self.decoder
    }
}

impl Peer {
    pub(super) fn is_live(&self) -> bool {
        self.presence == Some(Presence::Live)
    }

    /// Whether the peer is in reach, and its row says that it is a broker.
    pub(super) fn is_broker(&self) -> bool {
        self.is_live() && self.advert.is_broker && self.over < self.advert.epoch
    }

    /// Whether the peer has sent the end of its log, and has not been seen in a later epoch.
    pub(super) fn has_stopped(&self) -> bool {
        self.end.is_some_and(|(epoch, _)| epoch == self.epoch)
    }

    pub(super) fn note_epoch(&mut self, now: Micros, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
        self.note_over(now, self.epoch.saturating_sub(1));
    }

    /// Notes that the epochs up to and including `epoch` have ended.
    pub(super) const fn note_over(&mut self, now: Micros, epoch: u64) {
        if epoch > self.over {
            (self.over, self.over_at) = (epoch, now);
        }
    }

    /// Updates the peer from its row and the `advert` in it, and returns whether anything other than the tags changed.
    /// `has_just_left` is not set for a peer that had left before this node knew it.
    fn update(&mut self, now: Micros, row: &PeerRow<'_>, advert: Option<Advert>, has_just_left: bool) -> bool {
        let before = (self.presence, self.advert, self.over);
        if self.tags != *row.tags {
            self.tags = row.tags.clone();
        }
        if row.presence == Presence::Live && !self.is_live() {
            self.arrived = now;
        }
        self.presence = Some(row.presence);
        match (row.presence, advert) {
            (Presence::Dead, advert) => {
                self.contact.note_absent();
                self.advert = advert.unwrap_or(self.advert);
            }
            (Presence::Live, Some(advert)) => {
                self.advert = advert;
                self.note_epoch(now, advert.epoch);
            }
            (Presence::Left, Some(advert)) if has_just_left => {
                self.note_over(now, advert.epoch);
                self.departure = Some((advert, self.over_at));
                self.advert = Advert::default();
            }
            // An advert is never withdrawn, so a live peer without one has restarted.
            (Presence::Live, None) | (Presence::Left, _) => {
                self.note_over(now, self.advert.epoch);
                self.advert = Advert::default();
            }
        }
        let changed = before != (self.presence, self.advert, self.over);
        if before.0 != self.presence || before.1.epoch != self.advert.epoch {
            (self.failures, self.retry_at, self.refused) = (0, 0, false);
            self.contact.note_unlisted(now);
        }
        changed
    }
}

impl Topics {
    /// Updates the known peers from the whole peer table, and sets this node's own tags.
    pub fn set_peers<'a>(&mut self, now: Now, tags: &Tags, rows: impl Iterator<Item = PeerRow<'a>>) {
        self.advance(now);
        self.sweep_missed();
        let me = self.me.writer;
        self.peers.entry(me).or_default().tags.clone_from(tags);
        let (mut listed, mut changed) = (BTreeSet::from([me]), false);
        let mut unseen = Vec::new();
        self.live_rows = 0;
        let former = std::mem::take(&mut self.rows);
        for row in rows.filter(|row| row.peer != me) {
            if let Some(expected) = &mut self.expected_peers {
                expected.retain(|peer| *peer != row.peer);
            }
            if row.presence == Presence::Live {
                self.live_rows += 1;
                self.first_met.get_or_insert(self.now);
                if former.get(&row.peer) != Some(&Presence::Live) {
                    self.writers.missed.remove(&row.peer);
                }
            }
            let advert = row.advert.and_then(Advert::decode);
            // The rows that come at this node's start are of earlier times.
            let is_news =
                former.contains_key(&row.peer) || self.first_met.is_some_and(|met| self.now - met > MEETING_WAIT);
            if let Some(advert) = advert
                && self.note_row(&row, advert)
                && row.presence == Presence::Left
                && is_news
            {
                unseen.push((row.peer, advert));
            }
            self.rows.insert(row.peer, row.presence);
            let has_just_left = row.presence == Presence::Left
                && matches!(former.get(&row.peer), Some(Presence::Live | Presence::Dead));
            // The access rules need the tags of a dead or departed node, to check its messages and values.
            let matters = row.advert.is_some() || (row.presence != Presence::Live && !row.tags.is_empty());
            if self.peers.contains_key(&row.peer) || (matters && self.peers.len() < PEERS_MAX) {
                listed.insert(row.peer);
                changed |= self.peers.entry(row.peer).or_default().update(self.now, &row, advert, has_just_left);
            }
        }
        for (_, peer) in self.peers.iter_mut().filter(|(id, _)| !listed.contains(id)) {
            changed |= peer.presence.take().is_some();
        }
        for (writer, advert) in unseen {
            self.on_unseen_epoch(writer, advert);
        }
        if changed {
            self.on_peers_changed();
        } else {
            self.review_writers();
        }
        self.settle();
    }

    /// Says that this node was stalled, so that its peers may have taken it for dead, and its rows are old.
    pub fn note_stall(&mut self, now: Now) {
        self.advance(now);
        self.stalled = self.now;
        for peer in self.peers.values_mut() {
            peer.contact.note_absent();
        }
    }

    /// Says that this node has had the peers `known`, or was told of an address. Its first listeners wait for a peer before
    /// [`Item::Synced`](crate::Item::Synced).
    pub fn expect_peers(&mut self, known: Vec<PeerId>) {
        self.expected_peers = Some(known);
    }

    /// Says that the only bootstrap address leads to this node itself, so that it is no sign of another node.
    pub const fn note_own_bootstrap(&mut self) {
        self.is_own_bootstrap = true;
    }

    /// Whether this node has just started, and waits for the rows of the peers that it expects.
    pub fn awaits_peers(&mut self, now: Now) -> bool {
        self.advance(now);
        self.expected_peers.is_some() && self.now < self.expected_rows_due()
    }

    /// The former peers of a node that has started lately, and has met no peer since.
    #[must_use]
    pub fn missed_peers(&self) -> &[PeerId] {
        match &self.expected_peers {
            Some(peers) if self.is_alone() => peers,
            _ => &[],
        }
    }

    /// Whether this node has started lately and expects peers, but has met none.
    pub(super) fn is_alone(&self) -> bool {
        self.expected_peers.is_some() && self.first_met.is_none() && self.now < micros(self.config.log_age)
    }

    /// Until when new listeners wait for rows, after this node's start or a stall.
    pub(super) fn fresh_rows_due(&self) -> Micros {
        let after_start = if self.expected_peers.is_some() { self.expected_rows_due() } else { 0 };
        after_start.max(self.stalled + MEETING_WAIT)
    }

    /// Until when the first listeners and questions wait for rows: to the end while that of a former peer is missing.
    fn expected_rows_due(&self) -> Micros {
        let lacks_row = self.expected_peers.as_ref().is_some_and(|peers| !peers.is_empty());
        self.rows_due(0).max(if lacks_row { MEETING_WAIT } else { 0 })
    }

    /// Until when a node that expects peers from the time `since` on waits for their rows.
    pub(super) const fn rows_due(&self, since: Micros) -> Micros {
        match self.first_met {
            Some(met) => met + ROWS_WAIT,
            None => since + MEETING_WAIT,
        }
    }

    pub(super) fn on_peers_changed(&mut self) {
        (self.due.streams, self.due.losses) = (true, true);
        self.on_membership_changed();
        self.review_writers();
        self.review_interests();
    }

    /// Whether the writer of `source` is live and still in that epoch, so that it can serve the messages itself.
    ///
    /// A stream may report an epoch before the peer's row does. If the peer restarts meanwhile, its row may never change. So such
    /// an epoch counts only while the stream is open.
    pub(super) fn is_current(&self, source: Source) -> bool {
        let serves = |peer: &Peer| peer.is_live() && peer.epoch == source.epoch && peer.over < source.epoch;
        let has_stream = || self.clients.get(&source.writer).is_some_and(|client| client.epoch == Some(source.epoch));
        let is_witnessed = |peer: &Peer| peer.advert.epoch == source.epoch || has_stream();
        source == self.me || self.peers.get(&source.writer).is_some_and(|peer| serves(peer) && is_witnessed(peer))
    }

    /// Whether to stop waiting for the response of peer `id` to a request sent at `asked`.
    pub(super) fn is_silent(&self, id: &PeerId, asked: Micros) -> bool {
        let has_failed = self.peers.get(id).is_none_or(|peer| peer.failures >= 2 || peer.refused);
        match self.clients.get(id) {
            Some(client) if client.epoch.is_some() || !has_failed => {
                self.now - client.heard.max(asked) > RESPONSE_TIMEOUT
            }
            _ => has_failed,
        }
    }

    /// The live peers that write or store topics under `levels`.
    /// Also includes peers that store retained values under the same first levels as this node.
    pub(super) fn writers_of(&self, levels: Levels) -> impl Iterator<Item = PeerId> {
        let (me, keeps) = (self.me.writer, self.kept());
        let is_writer =
            move |advert: &Advert| advert.writes.overlaps(levels) || advert.keeps.overlaps(levels.with(keeps));
        let writers =
            self.peers.iter().filter(move |(id, peer)| **id != me && peer.is_live() && is_writer(&peer.advert));
        writers.map(|(id, _)| *id)
    }

    /// Chooses the peers to read from: writers up to the limit, preferring connected ones, plus some holders of lost
    /// writers' copies, and some nodes that can name absent writers.
    fn select(&self) -> BTreeSet<PeerId> {
        let me = self.me.writer;
        let mut writers: Vec<PeerId> = self.writers_of(self.wanted).collect();
        sort::by_key(&mut writers, |id| {
            (!self.peers[id].advert.writes.overlaps(self.wanted), !self.clients.contains_key(id))
        });
        let mut selected: BTreeSet<PeerId> = writers.into_iter().take(self.config.peers).chain([me]).collect();
        // Each node searches the holders from its own id onwards, which spreads the readers over the holders.
        let ring = self.peers.range(me..).chain(self.peers.range(..me));
        let levels = self.wanted.with(self.kept());
        let holders =
            ring.filter(|(id, peer)| peer.is_live() && peer.advert.holds.overlaps(levels) && !selected.contains(id));
        let holders: Vec<PeerId> = holders.map(|(id, _)| *id).take(HOLDERS_MAX).collect();
        selected.extend(holders);
        let advertisers = self.select_advertisers(&selected);
        selected.extend(advertisers);
        selected
    }

    /// The peers beside `selected` that can name absent writers to a new subscription, and those that owe a running one a report.
    fn select_advertisers(&self, selected: &BTreeSet<PeerId>) -> Vec<PeerId> {
        let is_advertiser =
            |id, peer: &Peer| peer.is_live() && peer.advert.misses != Levels::NONE && !selected.contains(id);
        let mut advertisers = self.peers.iter().filter(|(id, peer)| is_advertiser(*id, peer)).peekable();
        if advertisers.peek().is_none() {
            return Vec::new();
        }
        let interests: Vec<&Interest> =
            self.interests.values().filter(|interest| interest.is_told_of_absences()).collect();
        let mut chosen = Vec::new();
        for (id, peer) in advertisers {
            let is_wanted = |interest: &&Interest| {
                peer.advert.misses.overlaps(interest.levels)
                    && ((interest.is_syncing() && chosen.len() < ADVERTISERS) || interest.awaits_report(id, peer))
            };
            if chosen.len() < self.config.peers && interests.iter().any(is_wanted) {
                chosen.push(*id);
            }
        }
        chosen
    }

    /// Notes that the writer of `source` has sent its retained values and absences for subscription `id`.
    pub(super) fn on_listed(&mut self, source: Source, id: u64) {
        self.writers.missed.remove(&source.writer);
        if let Some(client) = self.clients.get_mut(&source.writer) {
            client.wants.entry(id).and_modify(|asked| *asked = None);
        }
        if let (Some(interest), Some(peer)) = (self.interests.get_mut(&id), self.peers.get(&source.writer))
            && interest.options.synced
        {
            interest.reported.insert(source.writer, (source.epoch, peer.arrived));
            self.due.streams |= peer.advert.misses != Levels::NONE;
        }
        self.due.interests.insert(id);
    }

    /// Opens and closes streams.
    pub(super) fn review_streams(&mut self) {
        let (selected, me, now) = (self.select(), self.me.writer, self.now);
        let kept = self.kept();
        let (mut open, mut close, mut changed) = (Vec::new(), Vec::new(), false);
        for (id, peer) in self.peers.iter_mut().filter(|(id, _)| **id != me) {
            let was_selected = std::mem::replace(&mut peer.selected, selected.contains(id));
            changed |= was_selected != peer.selected;
            let Some(client) = self.clients.get_mut(id) else {
                open.extend(peer.selected.then_some((*id, peer.retry_at)));
                continue;
            };
            if peer.selected || was_selected || self.questions.waits_for(id) {
                client.needed = now;
            }
            // An unanswered stream to the former process would only fail, and that may take seconds.
            let has_restarted = client.epoch.unwrap_or(client.expected_epoch) < peer.epoch;
            if !peer.is_live() || has_restarted || now - client.needed > LINGER {
                close.push(client.stream);
            } else if client.keep != kept && peer.advert.keeps.with(peer.advert.holds).overlaps(kept) {
                client.keep = kept;
                client.out.push(Frame::Keep { levels: client.keep });
                self.woken.insert(client.stream.handle);
            }
        }
        close.into_iter().for_each(|stream| self.close(stream));
        for (peer, at) in open {
            if at <= now { self.open(peer) } else { self.schedule_tick() }
        }
        if changed {
            self.review_interests();
        }
        self.send_barrier();
    }

    pub(super) fn open(&mut self, peer: PeerId) {
        let stream = StreamId { peer, serving: false, handle: self.handle() };
        let client = Client {
            stream,
            opened: self.now,
            heard: self.now,
            needed: self.now,
            expected_epoch: self.peers.get(&peer).map_or(0, |known| known.epoch),
            // The server sends its clock first, without a ping.
            pinged: true,
            ..Client::default()
        };
        self.clients.insert(peer, client);
        if peer != self.me.writer {
            self.outputs.push_back(Output::Open(stream));
            self.due.streams = true;
        }
    }

    pub(super) fn open_loopback(&mut self) {
        let Source { writer, epoch } = self.me;
        let own = Peer { presence: Some(Presence::Live), selected: true, advert: self.advert, ..Peer::default() };
        self.peers.entry(writer).or_insert(own).note_epoch(self.now, epoch);
        self.open(writer);
        self.serve(writer);
    }

    /// Queues a request to `peer`. If the queue overflows, the next tick closes the stream.
    pub(super) fn request(&mut self, peer: PeerId, frame: Frame) {
        let Some(client) = self.clients.get_mut(&peer) else { return };
        client.out.push(frame);
        self.woken.insert(client.stream.handle);
        if client.out.is_overfull() {
            self.schedule_tick();
        }
    }

    /// Sends `Go` on each stream with pending `Follow` requests. Their subscriptions then catch up in one pass over the log.
    pub(super) fn send_go(&mut self) {
        for client in self.clients.values_mut().filter(|client| client.needs_go) {
            client.needs_go = false;
            client.out.push(Frame::Go {});
        }
    }

    pub(super) fn on_clock(&mut self, id: PeerId, epoch: u64, clock: Micros) {
        let (Some(client), Some(peer)) = (self.clients.get_mut(&id), self.peers.get_mut(&id)) else { return };
        (client.offset, client.pinged) = ((clock - self.now, self.now), false);
        if client.epoch.is_some() {
            self.due.interests.extend(&self.due.timed);
            return;
        }
        client.epoch = Some(epoch);
        let is_same_epoch = peer.epoch == epoch;
        peer.refused = false;
        peer.note_epoch(self.now, epoch);
        let acks: Vec<u64> = peer.acks.iter().filter(|(of, _)| *of == epoch).map(|(_, number)| *number).collect();
        acks.into_iter().for_each(|number| self.request(id, Frame::Ack { number }));
        self.on_peer_answered(id, is_same_epoch);
        self.send_questions(id);
        self.on_peers_changed();
        self.review_broker();
    }

    pub(super) fn on_client_closed(&mut self, id: PeerId) {
        if let Some(followed) = self.following(&id)
            && let Some(peer) = self.peers.get_mut(&id)
        {
            peer.followed = Some(followed);
        }
        let Some(client) = self.clients.remove(&id) else { return };
        for interest in self.interests.values_mut() {
            interest.detach(id, client.cursor);
        }
        self.on_peer_disconnected(&client);
        if let Some(peer) = self.peers.get_mut(&id) {
            self.due.losses |= peer.advert.epoch < peer.epoch;
            let has_lasted = client.epoch.is_some() && self.now - client.opened > BACKOFF.1;
            peer.failures = if has_lasted { 0 } else { peer.failures.saturating_add(1) };
            peer.retry_at = self.now + if has_lasted { 0 } else { (BACKOFF.0 << peer.failures.min(8)).min(BACKOFF.1) };
        }
        self.on_asked_peer_lost(id);
        self.due.streams = true;
        self.review_interests();
    }
}
