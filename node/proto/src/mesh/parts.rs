//! What nodes tell each other of tracks that their rows do not list.
//!
//! A row with more tracks than fit says of the others only, in a digest, that the peer may have a part in them. Whoever
//! takes part in such a track asks the peer itself, over their link, and is told at once and whenever it changes, until
//! the link ends. The table shows the answers as if they stood in the row, so trees notice no difference. A tree that finds
//! no parent has peers dialled whose digests name its track: first who publishes it, then who has a place in it.
//!
//! Only what a peer says of itself is taken, as with rows.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, Row, Said, TrackEntry, TrackKey, TrackName};
use banyan_tree::{State, Tree};

use super::{Control, Mesh};

/// Between two rounds of questions and answers: what changes meanwhile goes together.
const ROUND: Duration = Duration::from_millis(50);
/// How long the first change waits for others.
const GATHER: Duration = Duration::from_millis(5);
/// Tracks that a linked peer may ask about: about 400 KiB.
const ASKED_MAX: usize = 2048;
/// Tracks in a message: with the longest names about 150 KiB.
pub(super) const MESSAGE_TRACKS: usize = 512;
/// Between two searches for peers in a track; doubled each time, up to [`SEARCH_LONGEST`].
const SEARCH: Duration = Duration::from_millis(250);
/// See [`SEARCH`].
const SEARCH_LONGEST: Duration = Duration::from_secs(8);
/// Peers dialled for one track in a search.
const DIALLED: usize = 2;
/// Peers remembered that have no part in a track though their digests said so; about 40 bytes each.
const VAIN_MAX: usize = 32;
/// Between two looks whether somebody else publishes what this node does.
const RIVALS: Duration = Duration::from_secs(1);

/// How long somebody's question about a track without a tree here is followed up.
const CURIOUS: Duration = Duration::from_secs(10);
/// Most such tracks.
const CURIOUS_MAX: usize = 64;

/// What is asked and told.
#[derive(Debug)]
pub(super) struct Parts {
    links: BTreeMap<PeerId, Exchange>,
    /// Own parts that are different since they were told.
    changed: BTreeSet<TrackName>,
    searches: BTreeMap<TrackName, Search>,
    /// Tracks without a tree here that a person asks about, and until when.
    curious: BTreeMap<TrackName, (TrackKey, Instant)>,
    /// Revisions of table and trees as they were compared last.
    compared: (u64, u64),
    pub(super) at: Option<Instant>,
    last: Option<Instant>,
    rivals_sought: Instant,
}

/// What is asked over a link.
#[derive(Debug, Default)]
struct Exchange {
    /// Its greeting says that the peer knows no such questions.
    mute: bool,
    /// By this node.
    asked: BTreeSet<TrackName>,
    /// By the peer.
    asks: BTreeSet<TrackName>,
    /// The peer's row and the own trees when the questions were chosen.
    chosen: Option<(u64, u64, u64)>,
}

/// The search for somebody in a track.
#[derive(Debug, Default)]
struct Search {
    times: u32,
    next: Option<Instant>,
    /// Peers that have no part in it, with the marks of their digests.
    vain: BTreeMap<PeerId, u64>,
}

impl Parts {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            links: BTreeMap::new(),
            changed: BTreeSet::new(),
            searches: BTreeMap::new(),
            curious: BTreeMap::new(),
            compared: (0, 0),
            at: None,
            last: None,
            rivals_sought: now,
        }
    }

    fn wake(&mut self, at: Instant) {
        let at = self.last.map_or(at, |last| at.max(last + ROUND));
        self.at = Some(self.at.map_or(at, |earlier| earlier.min(at)));
    }

    /// The own part in a track is different.
    pub(super) fn note_change(&mut self, now: Instant, track: &TrackName) {
        self.changed.insert(track.clone());
        self.wake(now + GATHER);
    }

    /// Whether a linked peer takes part in a track, or wants to: it asks about it.
    fn asks(&self, peer: &PeerId, track: &TrackName) -> bool {
        self.links.get(peer).is_some_and(|link| link.asks.contains(track))
    }
}

impl Mesh {
    /// Somebody wants to know of a track: for some seconds peers are asked about it that may have a part in it.
    pub fn look_for(&mut self, now: Instant, track: TrackName) {
        let known = self.parts.curious.contains_key(&track);
        let unlisted = self.table().digests() > 0 && !self.trees.contains_key(&track);
        if unlisted && (known || self.parts.curious.len() < CURIOUS_MAX) {
            let key = TrackKey::of(&track);
            self.parts.curious.insert(track, (key, now + CURIOUS));
            if !known {
                self.parts.links.values_mut().for_each(|link| link.chosen = None);
                self.parts.wake(now);
            }
        }
    }

    /// The greeting of a linked peer says that it knows no questions about tracks.
    pub(super) fn on_mute(&mut self, peer: PeerId) {
        self.parts.links.entry(peer).or_default().mute = true;
    }

    pub(super) fn on_parts_link_up(&mut self, now: Instant, peer: PeerId) {
        // A connection may take the place of another of which one end only has noticed the end.
        let link = self.parts.links.entry(peer).or_default();
        (link.mute, link.asked, link.chosen) = (false, BTreeSet::new(), None);
        if self.table().digests() > 0 {
            self.parts.wake(now);
        }
    }

    pub(super) fn on_parts_link_down(&mut self, peer: &PeerId) {
        self.parts.links.remove(peer);
    }

    /// To be called at the end of each step.
    pub(super) fn watch_parts(&mut self, now: Instant) {
        let stamp = (self.table().revision(), self.trees.revision());
        if stamp != self.parts.compared && self.table().digests() > 0 {
            self.parts.wake(now + GATHER);
        }
    }

    /// Tells what changed, and asks for what is lacking.
    pub(super) fn exchange_parts(&mut self, now: Instant) {
        (self.parts.at, self.parts.last) = (None, Some(now));
        self.tell_parts(now);
        self.parts.compared = (self.table().revision(), self.trees.revision());
        // Somebody may need now what the row does not list.
        self.row_changed |= !self.listing.is_complete() && self.table().iter_live().any(|row| row.more.is_none());
        self.parts.curious.retain(|_, (_, until)| *until > now);
        self.ask_links();
        self.search(now);
    }

    fn own_part(&self, track: &TrackName) -> (TrackName, Option<TrackEntry>) {
        (track.clone(), self.trees.get(track).and_then(Tree::entry))
    }

    fn tell_parts(&mut self, now: Instant) {
        let changed = std::mem::take(&mut self.parts.changed);
        if changed.is_empty() {
            return;
        }
        let parts: Vec<_> = changed.iter().map(|track| self.own_part(track)).collect();
        self.gossip.take_parts(now, self.me, &parts);
        let of = |link: &Exchange| parts.iter().filter(|(track, _)| link.asks.contains(track)).cloned().collect();
        let told: Vec<(PeerId, Vec<_>)> = self.parts.links.iter().map(|(peer, link)| (*peer, of(link))).collect();
        for (peer, parts) in told {
            self.send_parts(peer, &parts);
        }
    }

    fn send_parts(&mut self, to: PeerId, parts: &[(TrackName, Option<TrackEntry>)]) {
        for parts in parts.chunks(MESSAGE_TRACKS) {
            self.send(to, Control::Parts(parts.to_vec()));
        }
    }

    pub(super) fn on_ask(&mut self, from: PeerId, more: &[TrackName], less: &[TrackName]) {
        let link = self.parts.links.entry(from).or_default();
        link.asks.retain(|track| !less.contains(track));
        let room = ASKED_MAX.saturating_sub(link.asks.len());
        let more = &more[..more.len().min(room).min(MESSAGE_TRACKS)];
        link.asks.extend(more.iter().cloned());
        let parts: Vec<_> = more.iter().map(|track| self.own_part(track)).collect();
        self.send_parts(from, &parts);
    }

    pub(super) fn on_parts(&mut self, now: Instant, from: PeerId, mut parts: Vec<(TrackName, Option<TrackEntry>)>) {
        let Some(link) = self.parts.links.get(&from) else { return };
        parts.retain(|(track, _)| link.asked.contains(track));
        let mark = self.table().live(&from).and_then(|row| row.more.as_ref()).map(|more| more.mark());
        for (track, _) in parts.iter().filter(|(_, part)| part.is_none()) {
            if let (Some(search), Some(mark)) = (self.parts.searches.get_mut(track), mark)
                && (search.vain.len() < VAIN_MAX || search.vain.contains_key(&from))
            {
                search.vain.insert(from, mark);
            }
        }
        self.gossip.take_parts(now, from, &parts);
    }

    /// Asks linked peers about the tracks of this node that their digests name.
    fn ask_links(&mut self) {
        let mut questions = Vec::new();
        for (peer, link) in self.parts.links.iter_mut().filter(|(_, link)| !link.mute) {
            let Some(row) = self.gossip.table().live(peer) else { continue };
            let Some(more) = row.more.as_ref().filter(|more| !(more.is_empty() && link.asked.is_empty())) else {
                continue;
            };
            let stamp = (row.incarnation, row.version, self.trees.revision());
            if link.chosen.replace(stamp) == Some(stamp) {
                continue;
            }
            let curious = self.parts.curious.iter().map(|(track, (key, _))| (track, *key));
            let wanted = curious.chain(self.trees.keyed().map(|(track, key, _)| (track, key)));
            let named = wanted.filter(|(_, key)| more.may_say(*key, Said::Here));
            let named: BTreeSet<TrackName> = named.take(ASKED_MAX).map(|(track, _)| track.clone()).collect();
            let more: Vec<TrackName> = named.difference(&link.asked).cloned().collect();
            let less: Vec<TrackName> = link.asked.difference(&named).cloned().collect();
            link.asked = named;
            questions.push((*peer, more, less));
        }
        for (peer, more, less) in questions {
            for less in less.chunks(MESSAGE_TRACKS) {
                self.send(peer, Control::Ask { more: Vec::new(), less: less.to_vec() });
            }
            for more in more.chunks(MESSAGE_TRACKS) {
                self.send(peer, Control::Ask { more: more.to_vec(), less: Vec::new() });
            }
        }
    }

    /// Has peers dialled that may feed trees without a parent, and such that may publish what this node does.
    fn search(&mut self, now: Instant) {
        let trees = &self.trees;
        let is_hungry = |tree: &Tree| matches!(tree.state(), State::Seeking { .. }) && !tree.is_leaving();
        let rivals = now.saturating_duration_since(self.parts.rivals_sought) >= RIVALS;
        let seeks = |tree: &Tree| is_hungry(tree) || tree.state() == State::Origin;
        let curious = &self.parts.curious;
        let is_sought = |track: &TrackName| curious.contains_key(track) || trees.get(track).is_some_and(seeks);
        self.parts.searches.retain(|track, _| is_sought(track));
        let table = self.gossip.table();
        if table.digests() == 0 {
            return;
        }
        let rows: Vec<&Row> = table.iter_live().filter(|row| row.peer != self.me && has_digest(row)).collect();
        let mut dialled: BTreeMap<PeerId, TrackName> = BTreeMap::new();
        let mut next: Option<Instant> = None;
        let trees = trees.keyed().map(|(track, key, tree)| (track, key, Some(tree)));
        for (track, key, tree) in trees.chain(curious.iter().map(|(track, (key, _))| (track, *key, None))) {
            let origin = tree.is_some_and(|tree| tree.state() == State::Origin);
            if !(tree.is_none_or(is_hungry) || (origin && rivals && dialled.is_empty())) {
                continue;
            }
            let search = self.parts.searches.entry(track.clone()).or_default();
            if let Some(at) = search.next.filter(|at| *at > now && !origin) {
                next = Some(next.map_or(at, |next| next.min(at)));
                continue;
            }
            let known = !origin && table.publications(track).any(|(.., publication)| publication.is_published());
            if known && search.times == 0 {
                // The tree is about to ask whom it knows.
                let at = now + SEARCH;
                (search.times, search.next) = (1, Some(at));
                next = Some(next.map_or(at, |next| next.min(at)));
                continue;
            }
            let said = if known { Said::Here } else { Said::Published };
            let mut found = named(&rows, key, said, |row| {
                let vain = || row.more.as_ref().map(|more| more.mark()) == search.vain.get(&row.peer).copied();
                self.links.link(&row.peer).is_none() && !vain()
            });
            if found.is_empty() && !known && !origin {
                found = named(&rows, key, Said::Here, |row| self.links.link(&row.peer).is_none());
            }
            // One link serves many tracks.
            self.rng.shuffle(&mut found);
            found.sort_by_key(|peer| !dialled.contains_key(peer));
            for peer in found.into_iter().take(if origin { 1 } else { DIALLED }) {
                dialled.entry(peer).or_insert_with(|| track.clone());
            }
            if !origin {
                let at = now + SEARCH.saturating_mul(1 << search.times.min(8)).min(SEARCH_LONGEST);
                (search.times, search.next) = (search.times + 1, Some(at));
                next = Some(next.map_or(at, |next| next.min(at)));
            }
        }
        if rivals {
            self.parts.rivals_sought = now;
        }
        if let Some(at) = next {
            self.parts.wake(at);
        }
        for (peer, track) in dialled {
            self.connect(now, &track, peer);
        }
    }

    /// Whether a linked peer asks about a track and has no place yet in this publication of it, as far as it has said.
    pub(super) fn is_asked_by_waiting(&self, track: &TrackName, epoch: u64) -> bool {
        let waits = |peer: &PeerId| {
            let part = self.table().live(peer).and_then(|row| row.tracks.get(track));
            part.is_none_or(|part| part.role == Role::Member && (part.epoch != epoch || part.depth.is_none()))
        };
        self.parts.links.keys().any(|peer| self.parts.asks(peer, track) && waits(peer))
    }
}

fn has_digest(row: &Row) -> bool {
    row.more.as_ref().is_some_and(|more| !more.is_empty())
}

fn named(rows: &[&Row], key: TrackKey, said: Said, counts: impl Fn(&Row) -> bool) -> Vec<PeerId> {
    rows.iter().filter(|row| row.may_say(key, said) && counts(row)).map(|row| row.peer).collect()
}
