//! Eager-push broadcast (Plumtree): the queue of outgoing ops (signed gossip updates), and the choice of the links that carry
//! them.
//!
//! With flooding, a node would get each op once per link. So each node lets a few links *feed* it, and *prunes* the rest:
//! it asks them to stop forwarding. A *graft* undoes a prune. This follows Plumtree (Leitão et al. 2007, "Epidemic
//! Broadcast Trees"), but with a few redundant feeds instead of lazy announcements. A link is pruned when it delivers an
//! op that enough other links have delivered already. A pruned peer still sends the ops that it authors, but only one copy
//! to each other site. The measurements are in `docs/decisions/0004-gossip-is-pushed-by-a-few-links.md`.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use crate::{
    PeerId,
    mix::{mix, mix_peer},
    op::{Op, OpId, SignedOp},
};

/// Maximum number of ops that wait to be pushed. Beyond it the oldest op is dropped; table comparisons repair the loss.
const PENDING_MAX: usize = 4096;
/// Size of the cache that records which links delivered each op. An entry takes 16 bytes.
const SEEN_OPS_MAX: usize = 4096;
/// Maximum number of *prompt* links, which get new ops at once. Without a limit, a node with hundreds of links, such as a
/// popular publisher, would fill its uplink. The other links get the ops after [`PUSH_DELAY`], and of each row (gossiped
/// peer-table entry) only the newest.
const PROMPT_MAX: usize = 16;
/// Delay of pushes to the links beyond [`PROMPT_MAX`].
const PUSH_DELAY: Duration = Duration::from_millis(500);
/// Time after a prune in which ops may still be in flight on the link.
const IN_FLIGHT: Duration = Duration::from_secs(1);

/// The push state of one link. The two directions are independent.
#[derive(Debug, Default)]
struct Link {
    /// The link's bit in the masks of [`Deliveries`]. Links beyond the first 64 have 0, and their deliveries are not recorded.
    bit: u64,
    /// Whether the peer has pruned this node. If so, it gets at most the ops that this node authors.
    pruned_by_peer: bool,
    /// Time at which this node pruned the peer.
    pruned: Option<Instant>,
    /// Whether the link is a [chosen feed](super::feeds). Such a link is never pruned.
    kept: bool,
    /// Whether the link gets new ops at once, rather than after `PUSH_DELAY`.
    prompt: bool,
}

/// An op that is queued for sending.
#[derive(Debug)]
pub(super) struct QueuedOp {
    pub(super) author: PeerId,
    /// The hash of the op's id; see [`id_hash`].
    pub(super) id_hash: u64,
    pub(super) op: SignedOp,
}

/// The push state of all links, and the queue of outgoing ops.
#[derive(Debug, Default)]
pub(super) struct Push {
    links: BTreeMap<PeerId, Link>,
    /// The bit mask of the links that are not pruned.
    feeding: u64,
    has_chosen_feeds: bool,
    /// The peer of this node's first link (usually a bootstrap node), until another link has replaced it as a feed.
    introducer: Option<PeerId>,
    /// Ops that have not been sent to any link yet.
    pending: VecDeque<QueuedOp>,
    /// Ops that have not been sent to the delayed links yet.
    delayed: VecDeque<QueuedOp>,
    delayed_until: Option<Instant>,
    deliveries: Deliveries,
    due: Option<Instant>,
    last_push: Option<Instant>,
}

impl Push {
    /// Adds a link to `peer`. Both directions start unpruned.
    pub(super) fn add_link(&mut self, peer: PeerId) {
        self.remove_link(&peer);
        if self.links.is_empty() {
            self.introducer = Some(peer);
        }
        let taken = self.links.values().fold(0, |taken, link| taken | link.bit);
        let bit = 1u64.checked_shl(taken.trailing_ones()).unwrap_or(0);
        let prompt = self.links.values().filter(|link| link.prompt).count() < PROMPT_MAX;
        self.links.insert(peer, Link { bit, prompt, ..Link::default() });
        self.feeding |= bit;
    }

    /// Removes the link to `peer`. Returns whether it existed.
    pub(super) fn remove_link(&mut self, peer: &PeerId) -> bool {
        let Some(link) = self.links.remove(peer) else {
            return false;
        };
        self.feeding &= !link.bit;
        self.deliveries.forget(link.bit);
        true
    }

    pub(super) fn is_linked(&self, peer: &PeerId) -> bool {
        self.links.contains_key(peer)
    }

    pub(super) fn links(&self) -> impl Iterator<Item = PeerId> {
        self.links.keys().copied()
    }

    // --- Feeds -------------------------------------------------------------------------------

    /// Handles a prune from `peer`: stops forwarding other nodes' ops to it.
    pub(super) fn on_prune(&mut self, peer: &PeerId) {
        if let Some(link) = self.links.get_mut(peer) {
            link.pruned_by_peer = true;
        }
    }

    /// Handles a graft from `peer`: forwards all ops to it again. Returns whether the peer had pruned this node.
    pub(super) fn on_graft(&mut self, peer: &PeerId) -> bool {
        self.links.get_mut(peer).is_some_and(|link| std::mem::take(&mut link.pruned_by_peer))
    }

    /// Whether the op with the hash `id_hash` was recently received and applied.
    pub(super) fn has_seen_op(&self, id_hash: u64) -> bool {
        self.deliveries.delivered_by(id_hash).is_some()
    }

    /// Clears the cache of recently received ops.
    pub(super) fn clear_seen_ops(&mut self) {
        self.deliveries.places.fill((0, 0));
    }

    /// Records that `from` delivered a new op.
    /// Returns `true` if that link was pruned longer than `IN_FLIGHT` ago: the feeds have then missed the op.
    pub(super) fn on_new_op(&mut self, now: Instant, from: &PeerId, author: &PeerId, id_hash: u64) -> bool {
        self.deliveries.insert(id_hash);
        if author == from {
            return false;
        }
        let Some(link) = self.links.get(from) else { return false };
        self.deliveries.record_delivery(id_hash, link.bit);
        link.pruned.is_some_and(|at| now.saturating_duration_since(at) > IN_FLIGHT)
    }

    /// Records that `from` delivered a duplicate. If at least `feeds` other feeds delivered the op first, prunes the link
    /// and returns `true`. A link is not pruned again before [`Push::graft`]. Deliveries by the op's author do not count.
    pub(super) fn on_duplicate(
        &mut self,
        now: Instant,
        from: &PeerId,
        author: &PeerId,
        id_hash: u64,
        feeds: usize,
    ) -> bool {
        if author == from {
            return false;
        }
        let Some(link) = self.links.get(from) else { return false };
        let before = self.deliveries.record_delivery(id_hash, link.bit) & self.feeding & !link.bit;
        let prune = link.pruned.is_none() && !link.kept && before.count_ones() as usize >= feeds;
        if prune {
            self.prune(now, from);
        }
        prune
    }

    /// Whether the feeds are chosen by site. Otherwise the fastest links are the feeds.
    pub(super) const fn has_chosen_feeds(&self) -> bool {
        self.has_chosen_feeds
    }

    /// Makes `peers` the chosen feeds. Returns the peers among them that are pruned, and so must be grafted.
    pub(super) fn keep(&mut self, peers: &BTreeSet<PeerId>) -> Vec<PeerId> {
        self.has_chosen_feeds = !peers.is_empty();
        for (peer, link) in &mut self.links {
            link.kept = peers.contains(peer);
        }
        self.links.iter().filter(|(_, link)| link.kept && link.pruned.is_some()).map(|(peer, _)| *peer).collect()
    }

    /// All links: the chosen feeds, the other feeds, then the rest. Each group is shuffled by `salt`.
    pub(super) fn links_by_preference(&self, salt: u64) -> Vec<PeerId> {
        let mut links: Vec<_> = self.links.iter().collect();
        links.sort_by_cached_key(|(peer, link)| (!link.kept, link.pruned.is_some(), mix_peer(salt, peer)));
        links.into_iter().map(|(peer, _)| *peer).collect()
    }

    /// The number of links that feed this node.
    pub(super) fn feeding(&self) -> usize {
        self.links.values().filter(|link| link.pruned.is_none()).count()
    }

    /// The peer of the first link, if that is a feed which may be pruned. It is returned only once.
    pub(super) fn take_introducer(&mut self) -> Option<PeerId> {
        let first = self.introducer.take()?;
        let link = self.links.get(&first)?;
        if link.pruned.is_none() && !link.kept { Some(first) } else { None }
    }

    pub(super) fn is_pruned_both_ways(&self, peer: &PeerId) -> bool {
        self.links.get(peer).is_some_and(|link| link.pruned_by_peer && link.pruned.is_some())
    }

    /// Marks the link to `peer` as pruned by this node.
    pub(super) fn prune(&mut self, now: Instant, peer: &PeerId) {
        if let Some(link) = self.links.get_mut(peer) {
            link.pruned = Some(now);
            self.feeding &= !link.bit;
        }
    }

    /// Marks the link to `peer` as a feed again.
    pub(super) fn graft(&mut self, peer: &PeerId) {
        if let Some(link) = self.links.get_mut(peer) {
            link.pruned = None;
            self.feeding |= link.bit;
        }
    }

    /// A random pruned link to graft, if fewer than `feeds` links feed this node.
    pub(super) fn link_to_graft(&self, feeds: usize, rng: &mut fastrand::Rng) -> Option<PeerId> {
        let pruned: Vec<PeerId> =
            self.links.iter().filter(|(_, link)| link.pruned.is_some()).map(|(peer, _)| *peer).collect();
        if self.links.len() - pruned.len() >= feeds { None } else { rng.choice(pruned) }
    }

    // --- Outgoing ops ------------------------------------------------------------------------

    /// Queues an op. It is due at once if `coalesce` has passed since the last push; otherwise it is batched with later ops.
    pub(super) fn queue(&mut self, now: Instant, coalesce: Duration, queued: QueuedOp) {
        if self.pending.len() == PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back(queued);
        let earliest = self.last_push.map_or(now, |last| (last + coalesce).max(now));
        self.due.get_or_insert(earliest);
    }

    /// Ends the wait for a fuller batch. The delayed links keep their delay.
    pub(super) const fn close_batch(&mut self, now: Instant) {
        if self.due.is_some() {
            self.due = Some(now);
        }
    }

    /// Makes all queued ops due now, including those for the delayed links.
    pub(super) const fn make_due_now(&mut self, now: Instant) {
        self.due = Some(now);
        self.delayed_until = Some(now);
    }

    /// The time of the next push, if any op is queued.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.into_iter().chain(self.delayed_until).min()
    }

    /// Takes the ops that are due, in one batch per link. An op goes to each peer that has neither pruned this node nor
    /// delivered that op. Ops that this node authors also go to peers that have pruned it, so that they always spread. In
    /// each far site, at most one such peer gets them. `far_site` returns a peer's site if the peer is far.
    pub(super) fn take_due<'a>(
        &mut self,
        now: Instant,
        me: &PeerId,
        far_site: impl Fn(&PeerId) -> Option<&'a str>,
    ) -> Vec<(PeerId, Vec<SignedOp>)> {
        let mut batches = Vec::new();
        let delayed_is_due = self.delayed_until.is_some_and(|at| at <= now);
        if delayed_is_due || self.due.is_some_and(|at| at <= now) {
            self.due = None;
            self.last_push = Some(now);
            let pending = std::mem::take(&mut self.pending);
            batches = self.batches(&pending, me, true, &far_site);
            if self.links.values().any(|link| !link.prompt) {
                self.delayed.extend(pending);
                self.delayed_until.get_or_insert(now + PUSH_DELAY);
                let over = self.delayed.len().saturating_sub(PENDING_MAX);
                self.delayed.drain(..over);
            }
        }
        if delayed_is_due {
            self.delayed_until = None;
            let held = newest(std::mem::take(&mut self.delayed));
            batches.extend(self.batches(&held, me, false, &far_site));
            self.choose_prompt();
        }
        batches
    }

    /// Builds a batch from `news` for each prompt link or, if `prompt` is false, for each delayed link.
    fn batches<'a>(
        &self,
        news: &VecDeque<QueuedOp>,
        me: &PeerId,
        prompt: bool,
        far_site: &impl Fn(&PeerId) -> Option<&'a str>,
    ) -> Vec<(PeerId, Vec<SignedOp>)> {
        let delivered_by: Vec<u64> =
            news.iter().map(|news| self.deliveries.delivered_by(news.id_hash).unwrap_or(0)).collect();
        let own = news.iter().any(|news| news.author == *me);
        // The far sites that get this node's own ops over another link anyway.
        let mut reached = BTreeSet::new();
        for (peer, link) in &self.links {
            let is_sure =
                if prompt { link.prompt && !link.pruned_by_peer } else { link.prompt || !link.pruned_by_peer };
            if own && is_sure {
                reached.extend(far_site(peer));
            }
        }
        let mut batches = Vec::new();
        for (peer, link) in self.links.iter().filter(|(_, link)| link.prompt == prompt) {
            // A peer that has pruned this node gets only its own ops, and only one such peer of each far site does.
            if link.pruned_by_peer && (!own || far_site(peer).is_some_and(|site| !reached.insert(site))) {
                continue;
            }
            let mut batch = Vec::new();
            for (news, delivered_by) in news.iter().zip(&delivered_by) {
                if news.author == *me || (!link.pruned_by_peer && news.author != *peer && delivered_by & link.bit == 0)
                {
                    batch.push(news.op.clone());
                }
            }
            if !batch.is_empty() {
                batches.push((*peer, batch));
            }
        }
        batches
    }

    /// Chooses the prompt links anew, preferring peers that have not pruned this node. Called when no op is queued.
    fn choose_prompt(&mut self) {
        let mut places = PROMPT_MAX;
        for pruned_by_peer in [false, true] {
            for link in self.links.values_mut().filter(|link| link.pruned_by_peer == pruned_by_peer) {
                link.prompt = places > 0;
                places = places.saturating_sub(1);
            }
        }
    }
}

/// Drops each queued row for which `news` has a later row of the same author.
fn newest(news: VecDeque<QueuedOp>) -> VecDeque<QueuedOp> {
    let mut authors = BTreeSet::new();
    let mut kept = VecDeque::new();
    for news in news.into_iter().rev() {
        if !matches!(news.op.op(), Some(Op::Row(_))) || authors.insert(news.author) {
            kept.push_front(news);
        }
    }
    kept
}

/// A cache of the links that delivered each recent op. A later op may evict an entry, which costs at most a redundant copy.
#[derive(Debug, Default)]
struct Deliveries {
    /// Pairs of an op's hash and a mask of links, indexed by the hash. Allocated at the first op.
    places: Vec<(u64, u64)>,
}

impl Deliveries {
    fn insert(&mut self, id_hash: u64) {
        self.places.resize(SEEN_OPS_MAX, (0, 0));
        self.places[place(id_hash)] = (id_hash, 0);
    }

    /// Records that the link with the bit `bit` delivered the op. Returns the mask of the links that delivered it earlier.
    fn record_delivery(&mut self, id_hash: u64, bit: u64) -> u64 {
        match self.places.get_mut(place(id_hash)) {
            Some((known, by)) if *known == id_hash => std::mem::replace(by, *by | bit),
            _ => 0,
        }
    }

    /// The mask of the links that delivered the op; `None` if the op is not cached.
    fn delivered_by(&self, id_hash: u64) -> Option<u64> {
        self.places.get(place(id_hash)).filter(|(known, _)| *known == id_hash).map(|(_, by)| *by)
    }

    /// Clears the bit `bit` in all entries, so that another link can reuse it.
    fn forget(&mut self, bit: u64) {
        for (_, by) in &mut self.places {
            *by &= !bit;
        }
    }
}

const fn place(id_hash: u64) -> usize {
    id_hash as usize % SEEN_OPS_MAX
}

/// A salted hash of an op's id. Collisions cannot be constructed without the salt.
pub(super) fn id_hash(salt: u64, id: &OpId) -> u64 {
    mix(mix_peer(salt, &id.author), [id.incarnation, id.version])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Presence, Row, op::UserEvent};

    fn peer(index: u8) -> PeerId {
        PeerId::from_key_bytes([index; 32])
    }

    const OP: OpId = OpId { author: PeerId::from_key_bytes([200; 32]), incarnation: 1, version: 1 };

    fn of(id: &OpId) -> u64 {
        id_hash(7, id)
    }

    fn row(version: u64) -> QueuedOp {
        let id = OpId { version, ..OP };
        let row = Row::default().to_published(id, Presence::Alive);
        QueuedOp { author: OP.author, id_hash: of(&id), op: SignedOp::new(Op::Row(row), [0; 64]) }
    }

    #[test]
    fn a_hub_pushes_to_a_few_links_at_once_and_to_the_others_what_is_newest_later() {
        let (now, me) = (Instant::now(), peer(250));
        let mut push = Push::default();
        (0..40).for_each(|index| push.add_link(peer(index)));
        (0..3).for_each(|index| push.on_prune(&peer(index)));
        let versions = |batches: Vec<(PeerId, Vec<SignedOp>)>| -> Vec<(PeerId, Vec<u64>)> {
            let version = |op: &SignedOp| op.op().expect("it is whole").id().version;
            batches.into_iter().map(|(peer, ops)| (peer, ops.iter().map(version).collect())).collect()
        };
        for version in [1, 2] {
            let at = now + Duration::from_millis(version);
            push.queue(at, Duration::ZERO, row(version));
            let sent = versions(push.take_due(at, &me, |_| None));
            assert_eq!(sent.len(), PROMPT_MAX - 3);
            assert!(sent.iter().all(|(to, sent)| *to < peer(16) && *sent == [version]));
        }
        assert!(push.due() > Some(now));
        let sent = versions(push.take_due(now + 2 * PUSH_DELAY, &me, |_| None));
        assert_eq!(sent.len(), 40 - PROMPT_MAX);
        assert!(sent.iter().all(|(to, sent)| *to >= peer(16) && *sent == [2]));
        assert_eq!(push.due(), None);
        // From now on those are first that want everything.
        push.queue(now + 3 * PUSH_DELAY, Duration::ZERO, row(3));
        assert_eq!(push.take_due(now + 3 * PUSH_DELAY, &me, |_| None).len(), PROMPT_MAX);
    }

    #[test]
    fn links_beyond_the_seats_are_never_pruned_and_a_seat_is_taken_again() {
        let now = Instant::now();
        let mut push = Push::default();
        (0..70).for_each(|index| push.add_link(peer(index)));
        assert!(!push.has_seen_op(of(&OP)));
        assert!(!push.on_new_op(now, &peer(69), &OP.author, of(&OP)));
        assert!(push.has_seen_op(of(&OP)));
        // Those without a seat count for nothing.
        assert!(!push.on_duplicate(now, &peer(68), &OP.author, of(&OP), 1));
        assert!(!push.on_duplicate(now, &peer(0), &OP.author, of(&OP), 1));
        assert!(push.on_duplicate(now, &peer(1), &OP.author, of(&OP), 1));
        // Who gets the seat of another did not bring what that one brought.
        assert!(push.remove_link(&peer(0)));
        push.add_link(peer(100));
        assert!(!push.on_duplicate(now, &peer(2), &OP.author, of(&OP), 1));
        assert!(push.on_duplicate(now, &peer(3), &OP.author, of(&OP), 1));
    }

    #[test]
    fn news_by_a_link_pruned_long_ago_is_what_others_should_have_pushed() {
        let now = Instant::now();
        let mut push = Push::default();
        (1..3).for_each(|index| push.add_link(peer(index)));
        push.on_new_op(now, &peer(1), &OP.author, of(&OP));
        assert!(push.on_duplicate(now, &peer(2), &OP.author, of(&OP), 1));
        let next = |version| OpId { version, ..OP };
        assert!(!push.on_new_op(now, &peer(2), &OP.author, of(&next(2))), "it was under way");
        assert!(!push.on_new_op(now + 2 * IN_FLIGHT, &peer(1), &OP.author, of(&next(3))));
        assert!(push.on_new_op(now + 2 * IN_FLIGHT, &peer(2), &OP.author, of(&next(4))));
        assert!(
            !push.on_new_op(now + 2 * IN_FLIGHT, &peer(2), &peer(2), of(&OpId { author: peer(2), ..OP })),
            "its own"
        );
    }

    #[test]
    fn of_news_that_waits_the_oldest_goes_beyond_the_bound() {
        let now = Instant::now();
        let mut push = Push::default();
        let event = |version| UserEvent { id: OpId { version, ..OP }, name: "a".to_owned(), payload: String::new() };
        let news = |version| {
            let op = SignedOp::new(Op::UserEvent(event(version)), [0; 64]);
            QueuedOp { author: OP.author, id_hash: version, op }
        };
        let most = PENDING_MAX as u64;
        (0..most).for_each(|version| push.queue(now, Duration::ZERO, news(version)));
        assert_eq!((push.pending.len(), push.pending.front().map(|news| news.id_hash)), (PENDING_MAX, Some(0)));
        push.queue(now, Duration::ZERO, news(most));
        assert_eq!((push.pending.len(), push.pending.front().map(|news| news.id_hash)), (PENDING_MAX, Some(1)));
    }
}
