//! The trees of a node, with indexes of their pending outputs, timeouts and parents.
//!
//! A tree is polled again only after it has received an input, so the cost of a step does not depend on the number of idle
//! trees.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use banyan_gossip::{PeerId, TrackKey, TrackName};
use banyan_tree::{Offers, Output, Tree};

/// All trees, by track.
#[derive(Debug, Default)]
pub(super) struct Trees {
    trees: BTreeMap<TrackName, CachedTree>,
    /// Trees that have received an input and may have pending outputs.
    touched: BTreeSet<TrackName>,
    /// Tracks whose trees have received an input, or were removed, since [`Trees::take_stepped`].
    stepped: BTreeSet<TrackName>,
    /// Trees that a change of the table has affected since [`Trees::take_concerned`].
    concerned: BTreeSet<TrackName>,
    timeouts: BTreeSet<(Instant, TrackName)>,
    /// This node's parents, each with its number of tracks.
    parents: BTreeMap<PeerId, usize>,
    parents_changed: bool,
    revision: u64,
}

/// A tree with three cached values: its timeout, its parent, and which peers it wants to ask for their tree positions.
#[derive(Debug)]
struct CachedTree {
    tree: Tree,
    key: TrackKey,
    timeout: Option<Instant>,
    parent: Option<PeerId>,
    offers: Offers,
}

impl Trees {
    pub(super) fn get(&self, track: &TrackName) -> Option<&Tree> {
        self.trees.get(track).map(|cached| &cached.tree)
    }

    pub(super) fn contains_key(&self, track: &TrackName) -> bool {
        self.trees.contains_key(track)
    }

    pub(super) fn len(&self) -> usize {
        self.trees.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.trees.is_empty()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &TrackName> {
        self.trees.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Tree> {
        self.trees.values().map(|cached| &cached.tree)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TrackName, &Tree)> {
        self.trees.iter().map(|(track, cached)| (track, &cached.tree))
    }

    /// The trees of `tracks`, in their order.
    pub(super) fn of<'a>(&'a self, tracks: &'a [TrackName]) -> impl Iterator<Item = (&'a TrackName, &'a Tree)> {
        tracks.iter().filter_map(|track| Some((track, self.get(track)?)))
    }

    /// Each tree with its track's name and digest key.
    pub(super) fn keyed(&self) -> impl Iterator<Item = (&TrackName, TrackKey, &Tree)> {
        self.trees.iter().map(|(track, cached)| (track, cached.key, &cached.tree))
    }

    /// The tree of `track` with the track's digest key.
    pub(super) fn get_keyed(&self, track: &TrackName) -> Option<(TrackKey, &Tree)> {
        self.trees.get(track).map(|cached| (cached.key, &cached.tree))
    }

    /// The tracks whose trees may have changed since the last call.
    pub(super) fn take_stepped(&mut self) -> BTreeSet<TrackName> {
        std::mem::take(&mut self.stepped)
    }

    /// Records that a change of the table has affected `track`.
    pub(super) fn note_concerned(&mut self, track: &TrackName) {
        if self.trees.contains_key(track) {
            self.concerned.insert(track.clone());
        }
    }

    /// Records that a change of the table has affected all tracks.
    pub(super) fn note_all_concerned(&mut self) {
        if self.concerned.len() < self.trees.len() {
            self.concerned = self.trees.keys().cloned().collect();
        }
    }

    pub(super) fn take_concerned(&mut self) -> BTreeSet<TrackName> {
        std::mem::take(&mut self.concerned)
    }

    /// A counter that grows whenever a tree is added or removed, or needs different [`Offers`].
    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn insert(&mut self, track: TrackName, tree: Tree) {
        self.revision += 1;
        self.touched.insert(track.clone());
        let key = TrackKey::of(&track);
        self.trees.insert(track, CachedTree { tree, key, timeout: None, parent: None, offers: Offers::None });
    }

    pub(super) fn remove(&mut self, track: &TrackName) {
        if let Some(cached) = self.trees.remove(track) {
            self.revision += 1;
            self.update_indexes(track, (cached.timeout, cached.parent), (None, None));
            self.touched.remove(track);
            self.concerned.remove(track);
            self.stepped.insert(track.clone());
        }
    }

    /// Returns the tree of `track` for an input, and marks it for polling.
    pub(super) fn touch(&mut self, track: &TrackName) -> Option<&mut Tree> {
        let cached = self.trees.get_mut(track)?;
        if !self.touched.contains(track) {
            self.touched.insert(track.clone());
        }
        Some(&mut cached.tree)
    }

    /// Returns all trees for an input, and marks them for polling.
    pub(super) fn touch_all(&mut self) -> impl Iterator<Item = &mut Tree> {
        if self.touched.len() < self.trees.len() {
            self.touched = self.trees.keys().cloned().collect();
        }
        self.trees.values_mut().map(|cached| &mut cached.tree)
    }

    /// The next output of any tree, in track order.
    pub(super) fn poll_output(&mut self) -> Option<(TrackName, Output)> {
        while let Some(track) = self.touched.first() {
            let cached = self.trees.get_mut(track).expect("a tree that is gone is not touched");
            if let Some(output) = cached.tree.poll_output() {
                return Some((track.clone(), output));
            }
            let offers = cached.tree.offers();
            // The parent's site decides whether far peers are among those asked under `Offers::Few`.
            let has_moved = offers == Offers::Few && cached.parent != cached.tree.parent();
            self.revision += u64::from(std::mem::replace(&mut cached.offers, offers) != offers || has_moved);
            let now = (cached.tree.poll_timeout(), cached.tree.parent());
            let before = (std::mem::replace(&mut cached.timeout, now.0), std::mem::replace(&mut cached.parent, now.1));
            let track = self.touched.pop_first().expect("there is one");
            self.update_indexes(&track, before, now);
            self.stepped.insert(track);
        }
        None
    }

    /// Updates the indexes after a tree's (timeout, parent) has changed from `before` to `now`.
    fn update_indexes(
        &mut self,
        track: &TrackName,
        before: (Option<Instant>, Option<PeerId>),
        now: (Option<Instant>, Option<PeerId>),
    ) {
        if before.0 != now.0 {
            before.0.map(|at| self.timeouts.remove(&(at, track.clone())));
            now.0.map(|at| self.timeouts.insert((at, track.clone())));
        }
        if before.1 == now.1 {
            return;
        }
        if let Some(parent) = now.1 {
            let tracks = self.parents.entry(parent).or_default();
            *tracks += 1;
            self.parents_changed |= *tracks == 1;
        }
        if let Some(tracks) = before.1.and_then(|parent| self.parents.get_mut(&parent)) {
            *tracks -= 1;
            if *tracks == 0 {
                self.parents.retain(|_, tracks| *tracks > 0);
                self.parents_changed = true;
            }
        }
    }

    /// This node's parents, if they have changed since the last call.
    pub(super) fn take_changed_parents(&mut self) -> Option<BTreeSet<PeerId>> {
        if std::mem::take(&mut self.parents_changed) { Some(self.parents.keys().copied().collect()) } else { None }
    }

    /// The earliest timeout of all trees. Call it after all outputs were taken.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.timeouts.first().map(|(at, _)| *at)
    }

    /// The tracks whose timeouts have expired.
    pub(super) fn expired_tracks(&self, now: Instant) -> BTreeSet<TrackName> {
        self.timeouts.iter().take_while(|(at, _)| *at <= now).map(|(_, track)| track.clone()).collect()
    }
}
