//! After each input: runs gossip and the trees until neither has more output, and updates the own row (gossiped peer-table
//! entry).

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::{Offence, PeerId, Row, TrackName};
use banyan_tree::{Source, State, Tree};

use super::{ByeReason, Control, Event, Mesh, Output};
use crate::relay::Mode;

/// With more tracks than this, the row is rebuilt at most every [`ROW_PAUSE`]: hundreds may change at once. With fewer, it is
/// cheaper to tell every tree of a change of the table than to record which tracks the change concerns.
const FEW_TRACKS: usize = 16;
/// Minimum interval between row rebuilds with more than [`FEW_TRACKS`] tracks.
const ROW_PAUSE: Duration = Duration::from_millis(20);
/// A rebuild visits every track, so the interval grows with their number. If a rebuild took longer than the interval, every
/// new track would cause one.
const ROW_PAUSE_PER_TRACK: Duration = Duration::from_micros(25);

impl Mesh {
    /// Passes changes between gossip and the trees until neither has more output.
    pub(super) fn settle(&mut self, now: Instant) {
        loop {
            self.collect_gossip(now);
            if self.gossip.table().revision() != self.seen_table_revision {
                self.restore_entries(now);
                self.seen_table_revision = self.gossip.table().revision();
                self.connector.wake(now + Duration::from_millis(20));
                self.update_sparse();
                self.review_links(now);
                self.prefixes.wake(now);
                self.on_table_changed(now);
            }
            self.collect_trees(now);
            // The number of free slots can change without any tree's entry changing, when a slot is reserved for a repair.
            let free = self.slots.free();
            if self.row_rebuild_deadline().is_none_or(|at| at > now) {
                break;
            }
            self.row_changed = false;
            self.row_rebuilt_at = now;
            self.free_at_rebuild = free;
            self.update_sparse();
            let row = self.own_row();
            self.gossip.pace_row(self.listing.news, self.budget.may_delay_row_updates());
            self.gossip.handle_input(now, banyan_gossip::Input::Update(row));
        }
        if let Some(feeders) = self.trees.take_changed_parents() {
            self.links.set_parents(now, feeders);
        }
        self.links.schedule();
        self.schedule_entry_queries(now);
        self.finish_leaving(now);
    }

    /// Passes a change of the table to the trees and the watches that it concerns.
    fn on_table_changed(&mut self, now: Instant) {
        let has_many = self.trees.len() > FEW_TRACKS;
        let changes = self.gossip.take_changes(has_many || self.prefixes.is_watching());
        if let Some(changes) = &changes {
            self.report_published(&changes.tracks);
        }
        // Each tree's entry has the free slots, which all trees share.
        let has_same_slots = std::mem::replace(&mut self.free_at_table_change, self.slots.free()) == self.slots.free();
        let (true, true, Some(mut changes)) = (has_many, has_same_slots, changes) else {
            self.trees.note_all_concerned();
            return self.all_trees(now, || banyan_tree::Input::TableChanged);
        };
        if !changes.peers.is_empty() {
            let dependent = self.trees.iter().filter(|(_, tree)| may_depend_on(tree, &changes.peers));
            changes.tracks.extend(dependent.map(|(track, _)| track.clone()));
        }
        for track in &changes.tracks {
            self.trees.note_concerned(track);
            self.tree_input(now, track, banyan_tree::Input::TableChanged);
        }
    }

    /// The tracks that table changes have affected since the last call.
    pub fn take_concerned(&mut self) -> BTreeSet<TrackName> {
        self.trees.take_concerned()
    }

    /// The time at which the own row must be rebuilt; `None` if it is current.
    pub(super) fn row_rebuild_deadline(&self) -> Option<Instant> {
        let tracks = self.trees.len();
        let pause =
            if tracks > FEW_TRACKS { ROW_PAUSE.max(ROW_PAUSE_PER_TRACK * tracks as u32) } else { Duration::ZERO };
        let is_outdated = self.row_changed || self.slots.free() != self.free_at_rebuild;
        if is_outdated { Some(self.row_rebuilt_at + pause) } else { None }
    }

    pub(super) fn collect_gossip(&mut self, now: Instant) {
        while let Some(output) = self.gossip.poll_output() {
            match output {
                banyan_gossip::Output::Send { to, message: banyan_gossip::Message::Ops(ops) } => {
                    self.send_ops(now, to, ops);
                }
                banyan_gossip::Output::Send { to, message } => self.send(to, Control::Gossip(message)),
                banyan_gossip::Output::Event(event) => {
                    if let banyan_gossip::Event::Left { peer } = event {
                        self.connector.on_peer_left(now, self.gossip.table(), peer);
                    }
                    if let banyan_gossip::Event::Died { peer, .. } = event {
                        self.connector.on_peer_died(now, self.gossip.table(), peer);
                        if self.forgotten.contains(&peer) {
                            self.connector.on_peer_forgotten(&peer);
                        }
                    }
                    self.outputs.push_back(Output::Event(Event::Gossip(event)));
                    if let banyan_gossip::Event::Misbehaved { peer, offence: Offence::ForgedOp } = event {
                        // Each forgery costs this node a signature check; reconnecting costs the forger more.
                        self.close_link(peer, ByeReason::Misbehaved, "it forged what another said");
                    }
                }
                banyan_gossip::Output::UserEvent(event) => self.outputs.push_back(Output::Event(Event::User(event))),
                banyan_gossip::Output::PersistIncarnation(incarnation) => {
                    self.outputs.push_back(Output::PersistIncarnation(incarnation));
                }
            }
        }
    }

    fn collect_trees(&mut self, now: Instant) {
        while let Some((track, output)) = self.trees.poll_output() {
            self.on_tree_output(now, track, output);
        }
    }

    fn on_tree_output(&mut self, now: Instant, track: TrackName, output: banyan_tree::Output) {
        use banyan_tree::Output as Tree;
        match output {
            Tree::Send { to, message } => {
                let message = self.with_announcement(now, track, message);
                self.send(to, message);
            }
            Tree::Connect { peer } => self.connect(now, &track, peer),
            Tree::Open { parent, ticket, epoch, origin, depth, .. } => {
                let source = Source { epoch, origin };
                let terms = self.terms_of(&track, source);
                let age = self.age_of(now, &track, source).unwrap_or_default();
                self.tree_input(now, &track, banyan_tree::Input::Reliable(terms.mode == Mode::Reliable));
                self.outputs.push_back(Output::Open { track, parent, ticket, epoch, origin, terms, age, depth });
            }
            Tree::Close { parent, ticket, owed } => {
                self.outputs.push_back(Output::Close { track, parent, ticket, owed });
            }
            Tree::Serve { child, ticket } => self.outputs.push_back(Output::Serve { track, child, ticket }),
            Tree::Defer { child, ticket, deferred } => {
                self.outputs.push_back(Output::Defer { track, child, ticket, deferred });
            }
            Tree::Reject { child, ticket } | Tree::Drop { child, ticket } => {
                self.outputs.push_back(Output::Drop { track, child, ticket });
            }
            Tree::RowChanged => self.on_own_entry_changed(now, &track),
            Tree::Event(event) => self.outputs.push_back(Output::Event(Event::Tree(track, event))),
            Tree::Left => {
                self.trees.remove(&track);
                self.announcements.remove(&track);
                self.offload.remove(&track);
                self.on_own_entry_changed(now, &track);
                self.prefixes.published.remove(&track);
                self.outputs.push_back(Output::Event(Event::TrackClosed(track)));
            }
        }
    }

    /// Records a change of this node's entry for `track`, for the row and for peers that have asked about the track.
    fn on_own_entry_changed(&mut self, now: Instant, track: &TrackName) {
        let is_omitted = self.budget.omits_member(track) && !self.prefixes.published.contains_key(track);
        self.row_changed |= !is_omitted || self.trees.len() <= FEW_TRACKS;
        self.entry_queries.note_change(now, track);
    }

    fn own_row(&mut self) -> Row {
        let mut entries = Vec::new();
        for (track, key, tree) in self.trees.keyed() {
            if let Some(entry) = self.budget.entry(track, tree) {
                entries.push((track.clone(), key, entry));
            }
        }
        let (tracks, more) = self.listing.choose(entries);
        let free = self.budget.free(self.slots.free(), !tracks.is_empty());
        Row {
            label: self.config.label.clone(),
            addresses: self.addresses.clone(),
            tags: self.config.tags.clone(),
            capacity: self.slots.capacity(),
            free,
            relay: self.config.relay,
            tracks,
            more,
            library: self.library.clone(),
            uplink: self.uplink(),
            is_sparse: self.budget.is_sparse(),
            roll_call: self.budget.roll_call(),
            publications: if self.listing.is_complete() { None } else { Some(self.prefixes.publications) },
            site: self.sites.own().map(str::to_owned),
            topics: self.topics.clone(),
            records: self.records,
            mesh_keys: self.mesh_keys.clone(),
            program_version: self.config.program_version.map(str::to_owned),
            ..self.uplink.describe()
        }
    }
}

/// Whether a change of any of `peers` may matter to `tree`, although their rows have no entry for its track.
fn may_depend_on(tree: &Tree, peers: &BTreeSet<PeerId>) -> bool {
    // Any peer may become a parent, a backup or a volunteer of such a tree.
    let is_looking = !matches!(tree.state(), State::Attached | State::Origin) || tree.is_fast();
    is_looking || tree.root_path().iter().any(|peer| peers.contains(peer)) || !tree.link_peers().is_disjoint(peers)
}
