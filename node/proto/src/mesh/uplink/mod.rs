//! What this node's uplink carries, and how many children of each track fit.
//!
//! Nobody sets a bandwidth. A node sees on its own connections how far behind each child is. If a few lag, probes tell whether
//! their own links are to blame (`headroom.rs`). When most lag, the uplink is full, and what went out in that time is what it carries: then as many
//! children stay as fit with room to catch up, and the others are sent to those that stay ([`banyan_tree::Input::Fit`]). As
//! soon as the publisher's uplink seems full, all others find out what their own carry, by a few hundred KiB sent to a peer
//! (`sounding.rs`). Until then a node believes what its parent says of its own uplink, which restrains whom it admits; it sends
//! nobody away on a guess.
//!
//! A track that is published as fast as it goes has no rate to fit. Its origin says instead how many children everyone
//! feeds: one, so that each link carries it once each way. Where a chain would be too long, the track is striped (`shape.rs`).

mod course;
mod gauge;
mod headroom;
mod hunger;
mod shape;
mod share;
mod sounding;
#[cfg(test)]
mod tests;
mod train;

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::{Load, Right, State, Stripes, Tree, unstable::LIGHT_BYTES_PER_S};

pub(super) use gauge::Uplink;
use gauge::{DOUBTFUL_FOR, DOUBTFUL_FOR_EACH, Expected};
pub(super) use headroom::Headroom;
use headroom::Step;
use shape::Followers;
use share::{CALM, Use};
pub(super) use sounding::Sounding;

use super::{CAPACITY_CEILING, Event, Mesh, Output, trees::Trees};
use crate::relay::Mode;

/// What went out of one node since the last sample, to other machines.
#[derive(Debug, Clone, Default)]
pub struct Traffic {
    /// The tracks that this node has a part in.
    pub tracks: Vec<Carried>,
    /// Bytes of packages.
    pub packages: u64,
}

/// What became of one track since the last sample.
#[derive(Debug, Clone)]
pub struct Carried {
    /// The track.
    pub track: TrackName,
    /// Bytes that were published or came from the parent.
    pub arrived: u64,
    /// For how long this node's publisher had to wait for those who read.
    pub held: Duration,
    /// What its children got.
    pub flows: Vec<Flow>,
    /// Bytes that were lent to nodes further down.
    pub lent: u64,
}

/// What one child got since the last sample.
#[derive(Debug, Clone, Copy)]
pub struct Flow {
    /// The child.
    pub child: PeerId,
    /// Bytes given to its connection.
    pub bytes: u64,
    /// How long the oldest object has been here that was not sent to it yet.
    pub behind: Duration,
    /// How far it can be behind at most: what is older is let go. `None` if nothing is that it needs.
    pub reach: Option<Duration>,
}

/// Time between two samples at least.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// Whether a paced track is so heavy that uplinks, and not slots, may limit the children of a node.
fn strains(load: &Load) -> bool {
    !load.is_light() && (load.full || load.uplink.is_some_and(|uplink| load.fitting_into(uplink) < CAPACITY_CEILING))
}

impl Mesh {
    /// Bytes a second that this node's uplink carries, as far as it was measured.
    #[must_use]
    pub const fn uplink(&self) -> Option<u64> {
        self.uplink.carries()
    }

    /// The peers that this node is to borrow stripes of a track from now: its linked lenders, and its parent for what they fail
    /// to bring.
    #[must_use]
    pub fn lenders(&self, track: &TrackName) -> Vec<PeerId> {
        let Some(tree) = self.trees.get(track).filter(|tree| !tree.lenders().is_empty()) else { return Vec::new() };
        tree.lenders().iter().copied().chain(tree.parent()).filter(|peer| self.links.link(peer).is_some()).collect()
    }

    /// Whether a peer is linked, and this node's rules let it have stripes of a track.
    #[must_use]
    pub fn may_borrow(&self, track: &TrackName, peer: &PeerId) -> bool {
        self.links.link(peer).is_some() && self.slots.capacity() > 0 && self.allows(Right::Subscribe, track, peer)
    }

    /// Takes a sample of what went out, and fits the trees to the uplink.
    pub(super) fn on_traffic(&mut self, now: Instant, traffic: &Traffic) {
        self.sound(now);
        // A track that the sample leaves out is silent: it takes nothing of the uplink.
        let sampled = traffic.tracks.iter().map(|carried| &carried.track);
        let tracks: Vec<TrackName> = sampled.filter(|track| self.trees.contains_key(track)).cloned().collect();
        let trees = &self.trees;
        let need =
            |track: &TrackName| trees.get(track).map(Tree::load).filter(|load| !load.takes_all()).map(|load| load.rate);
        let expected = self.expected(now, &tracks);
        let (mut slow, mut measured) = self.uplink.note(now, traffic, need, expected);
        if let Some(carries) = self.sounding.found.take().filter(|_| self.uplink.carries.is_none()) {
            self.uplink.on_sounded(carries, need);
            (self.uplink.sounded, measured) = (Some(now), true);
        }
        self.row_changed |= self.compare_sounding(now);
        let is_full = self.check_headroom(now);
        measured |= is_full;
        if is_full || self.headroom.is_checking() {
            slow.clear();
        }
        // Those that wait for their calls lag by design.
        slow.retain(|(track, _)| !self.trees.get(track).is_some_and(Tree::is_calling));
        for (track, peer) in slow {
            let known = self.trees.get(&track).is_some_and(|tree| tree.is_slow(now, &peer));
            self.tree_input(now, &track, banyan_tree::Input::SlowChild { peer });
            if !known {
                self.outputs.push_back(Output::Event(Event::SlowChild(track, peer)));
            }
        }
        for track in &tracks {
            if let Some(load) = self.load_of(now, track).filter(|load| self.is_ready_for(now, track, load)) {
                self.tree_input(now, track, banyan_tree::Input::Load(load));
            }
        }
        let staying = |trees: &Trees| trees.of(&tracks).map(|(_, tree)| usize::from(tree.staying())).sum();
        let before: usize = staying(&self.trees);
        let uses: Vec<Use> = self.trees.of(&tracks).map(|(track, tree)| self.use_of(now, track, tree)).collect();
        self.uplink.grow(now, uses.iter().any(|of| of.wanted));
        let share_out = self.uplink.is_to_be_shared_out(now, measured, uses.iter().map(|of| of.rate).sum());
        let fitting = self.uplink.share(&uses, share_out);
        let uplink = self.uplink.carries();
        self.row_changed |= measured;
        for (track, children_max) in tracks.iter().zip(fitting) {
            let fit = (children_max, uplink);
            if self.uplink.told.insert(track.clone(), fit).unwrap_or((u16::MAX, None)) != fit {
                self.tree_input(now, track, banyan_tree::Input::Fit { children_max, uplink });
            }
        }
        self.uplink.told.retain(|track, _| self.trees.contains_key(track));
        let moved = before.saturating_sub(staying(&self.trees));
        if let Some(carries) = uplink.filter(|_| share_out && moved > 0) {
            self.outputs.push_back(Output::Event(Event::UplinkFull(carries, moved)));
        }
        self.watch_hunger(now);
    }

    /// Whether the origin of `track` may pass `load` on. A tree that fills uplinks is laid out by the rows of all its members, so
    /// their roll is called. A chain or stripes wait for the rows: their shape depends on the number of members.
    fn is_ready_for(&mut self, now: Instant, track: &TrackName, load: &Load) -> bool {
        let is_shaped = load.takes_all() || load.stripes.is_some();
        let is_fitted = is_shaped || strains(&Load { uplink: self.uplink(), ..*load });
        !is_fitted || self.call_roll(now, track) || !is_shaped
    }

    /// Returns whether the uplink has turned out to be full although few children lag.
    fn check_headroom(&mut self, now: Instant) -> bool {
        let is_heavy = || self.trees.values().any(|tree| !tree.load().is_light());
        let doubt = self.uplink.doubt(now, self.headroom.is_checking()).filter(|_| is_heavy());
        match self.headroom.step(now, doubt, &mut self.rng) {
            Some(Step::Send(train)) => train.probes().for_each(|(to, probe)| self.send(to, probe)),
            Some(Step::Full(carries)) => {
                self.uplink.on_full(now, carries);
                return true;
            }
            None => {}
        }
        false
    }

    /// What the children need, and what this node's uplink is believed to carry if it was never measured.
    fn expected(&self, now: Instant, tracks: &[TrackName]) -> Expected {
        let uses: Vec<Use> = self.trees.of(tracks).map(|(track, tree)| self.use_of(now, track, tree)).collect();
        let believed = self.uplink.carries().or_else(|| uses.iter().filter_map(|of| of.believed).min());
        let nodes = u32::try_from(self.table().live_len()).unwrap_or(u32::MAX);
        let children: Vec<PeerId> =
            self.trees.of(tracks).flat_map(|(_, tree)| tree.children().map(|(peer, _)| peer)).collect();
        let measured = || children.iter().filter_map(|peer| self.table().live(peer)).filter(|row| row.uplink.is_some());
        Expected {
            believed,
            known: shape::usual_uplink(measured()).filter(|_| 4 * measured().count() >= 3 * children.len()),
            needs: uses.iter().map(|of| of.takes()).fold(0, u64::saturating_add),
            news: DOUBTFUL_FOR_EACH.saturating_mul(nodes).min(DOUBTFUL_FOR),
        }
    }

    /// What a track that this node publishes puts on links.
    fn load_of(&self, now: Instant, track: &TrackName) -> Option<Load> {
        let tree = self.trees.get(track).filter(|tree| tree.state() == State::Origin)?;
        let (pace, before) = (self.uplink.paces.get(track)?, tree.load());
        let followers = |load: &Load| Followers::of(self.table(), track, load, self.config.tree.max_depth);
        let live = self.terms_of(track, tree.source()?).mode == Mode::Live;
        let striped = |lenders| Stripes { lenders, live, ..Stripes::default() };
        let lenders = before.stripes.map(|stripes| stripes.lenders);
        if pace.flat_out.is_some() {
            let (children, lenders) = followers(&Load::default()).flat_out(lenders);
            return Some(Load { children_max: Some(children), stripes: lenders.map(striped), ..Load::default() });
        }
        // Small changes are no news; but a child more or less may depend on a few percent more.
        let rate = pace.rate(now);
        let is_news = if rate.max(before.rate) < LIGHT_BYTES_PER_S {
            // Each change costs a light track a pulse on every edge, and its pauses are no change.
            rate > before.rate * 2 || rate > 0 && rate * 4 < before.rate
        } else {
            rate * 50 > before.rate * 51 || rate * 10 < before.rate * 9
        };
        let rate = if is_news { rate } else { before.rate };
        let full = before.full || self.uplink.is_strained() && rate >= LIGHT_BYTES_PER_S;
        let load = Load { rate, full, ..Load::default() };
        // Most tracks are so light that nobody need count their followers.
        let own = self.uplink.carries().filter(|own| rate > own / u64::from(CAPACITY_CEILING));
        let lenders = own.and_then(|own| {
            let followers = followers(&load);
            followers.lenders(rate, followers.uplink.unwrap_or(own), lenders)
        });
        Some(Load { stripes: lenders.map(striped), ..load })
    }

    fn use_of(&self, now: Instant, track: &TrackName, tree: &Tree) -> Use {
        let load = tree.load();
        let terms = tree.source().map(|source| self.terms_of(track, source));
        // A parent of an earlier build says nothing of it.
        let seen = || self.uplink.paces.get(track).map_or(0, |pace| pace.rate(now));
        Use {
            rate: if load.takes_all() { 0 } else { Some(load.rate).filter(|rate| *rate > 0).unwrap_or_else(seen) },
            // Lenders carry most of the second child of a fork.
            staying: tree.staying() - u16::from(tree.is_narrow() && tree.staying() > 1),
            least: u16::from(tree.state() == State::Origin),
            reliable: terms.is_some_and(|terms| terms.mode == Mode::Reliable),
            believed: load.uplink,
            wanted: now.checked_sub(2 * CALM).is_some_and(|then| tree.turned_away_since(then)),
        }
    }
}
