//! Periodic work on tracks: evicting old objects, reporting each ring's bounds to its tree, and closing unused tracks.
//!
//! The *ring* is the ring buffer that holds a track's recent objects. An *epoch* is the number of a publication (one run of a
//! track's publisher). A track is *light* if it sends less than 16 kB/s to each child, and otherwise *heavy*. A track's
//! *members* are the nodes that subscribe to it or relay it. A *pull* receives a track from a parent, and a *feed* sends it to
//! a child.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{TrackName, backoff};
use banyan_proto::{
    mesh::{self, inspect},
    ms,
    relay::{
        Mode,
        epochs::YOUNG,
        memory::{Holding, RINGS_BYTES_MAX, Shares, history_share},
    },
    views::Event,
};
use banyan_system::logging;
use banyan_tree::{LIGHT_BYTES_PER_S, Tree};

use super::{
    GOSSIP_DELAY, IdleState, LocalTrack, Memory, REPUBLISH_WAIT_MAX, Repair, idle::MANY_TRACKS, named_subscribers::Stop,
};
use crate::{
    core::{Core, QUIET_TICK, TRACK_TICK},
    data::buffer::TrackBuffer,
};

/// How long a node keeps feeding its children an ended track after its own subscribers have left.
const LINGER: Duration = Duration::from_secs(5);

/// The first and the longest interval between Kademlia lookups for a track without a known origin.
const LOOKUP_INTERVALS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(320));

/// The intervals between reports of forwarded traffic: the usual one, and the one for a light track in a large mesh. On a
/// light track, frequent reports would cost more than the objects.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_INTERVAL_LIGHT: Duration = Duration::from_secs(10);

/// A track that receives this many bytes between two ticks counts as heavy, regardless of the origin's measurement.
const BURST_BYTES: u64 = 128 * 1024;

/// The visits of one tick end after this time, and the next tick, which continues them, is at least [`TICK_PAUSE_MIN`] later.
/// Otherwise thousands of tracks that wait for a parent would keep the core task from reading the answers that they wait for.
const VISITS_TIME_MAX: Duration = Duration::from_millis(10);
const TICK_PAUSE_MIN: Duration = Duration::from_millis(30);

/// How soon a track needs its next visit (its periodic work).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Urgency {
    /// No data has moved, and nothing is pending.
    Quiet,
    /// A few bytes have arrived on a low-rate track in a large mesh.
    Slow,
    /// The track is active, or something is pending.
    Soon,
}

impl Core {
    /// Visits every track that is not idle: reports the rings' bounds to the trees, evicts old objects, and detects
    /// dropped publishers and subscribers.
    pub(in crate::core) fn maintain_tracks(&mut self, now: Instant) {
        for track in self.mesh.take_concerned() {
            self.wake_track(&track);
        }
        let is_still_idle =
            |local: &LocalTrack| local.idle.as_ref().is_some_and(|idle| idle.is_still_idle(now, &local.shared));
        let mut awake: Vec<TrackName> =
            self.tracks.iter().filter(|(_, local)| !is_still_idle(local)).map(|(track, _)| track.clone()).collect();
        if let Some(first) = self.next_visit.take() {
            let visited = awake.partition_point(|track| *track < first);
            awake.rotate_left(visited);
        }
        self.announce_next_track();
        if !awake.is_empty() {
            self.share_memory();
        }
        let (mut most, mut all_slow) = (Urgency::Quiet, self.mesh.table().is_sparse(&self.mesh.me()));
        let visits_end = Instant::now() + VISITS_TIME_MAX;
        for (index, track) in awake.into_iter().enumerate() {
            if index > 0 && Instant::now() >= visits_end {
                self.next_visit = Some(track);
                break;
            }
            let Some(local) = self.tracks.get(&track) else { continue };
            // An ended publication must be closed on time, so treat it as just active. That gives the shortest visit interval.
            let silent_since = if local.ended.or(local.detached).is_some() { now } else { local.active.0 };
            let mut idle = IdleState::begin(now, silent_since, &local.shared);
            let mut need = self.maintain_track(now, &track);
            if need != Urgency::Quiet && self.tracks.len() > MANY_TRACKS && self.buffer_of(&track).is_none() {
                need = Urgency::Quiet;
                idle.end_soon(now);
            }
            most = most.max(need);
            all_slow &= need < Urgency::Soon && self.mesh.is_slow_in_large_mesh(&track);
            // A heavy track never counts as idle: even during a pause its traffic is sampled.
            let is_light = self.mesh.tree(&track).is_none_or(|tree| tree.load().is_light());
            let is_idle = need == Urgency::Quiet && is_light && !self.mesh.lacks_places(&track);
            if let Some(local) = self.tracks.get_mut(&track) {
                local.idle = (is_idle && local.unused_since.is_none()).then_some(idle);
            }
        }
        self.sample_traffic(now, all_slow);
        self.search_newest(now);
        self.judge_named_subscribers(now, false);
        self.maintain_spares(now);
        self.leave_if_handed_over();
        let interval = if most < Urgency::Soon && self.next_visit.is_none() { QUIET_TICK } else { TRACK_TICK };
        self.next_tick = (!self.tracks.is_empty()).then(|| (now + interval).max(Instant::now() + TICK_PAUSE_MIN));
    }

    /// Divides the memory budget for rings among all tracks.
    fn share_memory(&mut self) {
        let bytes_max = self.track_config.ring.bytes_max;
        if self.tracks.len() * bytes_max <= RINGS_BYTES_MAX {
            self.shares = Shares::default();
        } else {
            // Memory that a kept track uses beyond one ring is history, which has a separate budget.
            let held =
                |local: &LocalTrack| Holding { bytes: local.memory.bytes.min(bytes_max), live: local.memory.is_live };
            let holdings: Vec<Holding> = self.tracks.values().map(held).collect();
            self.shares = self.shares.next(&holdings, bytes_max, RINGS_BYTES_MAX);
        }
        let mut kept = Vec::new();
        let mut others = 0;
        for Memory { bytes, is_kept, .. } in self.tracks.values().map(|local| &local.memory) {
            if *is_kept {
                kept.push(*bytes);
            } else {
                others += bytes;
            }
        }
        self.history_share = history_share(&kept, others, bytes_max, RINGS_BYTES_MAX);
    }

    /// Whether the mesh may be too large for gossip to spread every row. Only then is Kademlia worth its cost of dozens
    /// of messages for each lookup or announcement.
    fn needs_kademlia(&self) -> bool {
        self.mesh.table().live_len() > self.mesh.config().gossip.table_rows_max / 2
    }

    /// Announces at most one of this node's tracks in Kademlia. Hundreds of announcements at once would flood the peers.
    fn announce_next_track(&mut self) {
        if self.needs_kademlia()
            && let Some((track, local)) =
                self.tracks.iter_mut().find(|(_, local)| local.published.is_some() && !local.provided)
        {
            local.provided = self.host.provide(track_key(track));
        }
    }

    fn stop_providing(&mut self, track: &TrackName) {
        if self.tracks.get_mut(track).is_some_and(|local| std::mem::take(&mut local.provided)) {
            self.host.stop_providing(track_key(track));
        }
    }

    /// Does the periodic work for `track`. Returns how soon the track needs the next visit.
    pub(in crate::core) fn maintain_track(&mut self, now: Instant, track: &TrackName) -> Urgency {
        let Some(local) = self.tracks.get_mut(track) else {
            return Urgency::Quiet;
        };
        let (mut finished, mut quiet, mut arrived) = (false, local.repair.is_none(), 0);
        let mut is_urgent = !quiet;
        let (mut brought, mut has_grown) = (Vec::new(), false);
        let age = local.shared.lock().epochs.age(now);
        if let Some(buffer) = local.shared.buffer() {
            let mut state = buffer.lock();
            finished = state.end().is_some();
            local.switch = state.take_switch().or(local.switch);
            local.memory.is_live = state.mode() == Mode::Live;
            state.set_share(self.shares.of(local.memory.is_live));
            let mut news = local.orphan_watch.update(now, &self.mesh, track, buffer.epoch, &mut state);
            news |= state.handle_timeout(now);
            if state.is_awaited() {
                // A resumed publication awaits its members as a new one does, but the node may not know its mesh yet.
                let resumed_for = local.resumed.map(|at| now.saturating_duration_since(at));
                let awaited = match resumed_for.or(age) {
                    Some(age) if age < state.await_max() => {
                        age < GOSSIP_DELAY + self.mesh.propagation_delay()
                            || resumed_for.is_some() && age < YOUNG && self.mesh.table().live_len() <= 1
                            || state.awaits_first_ack()
                            || self.mesh.is_awaited(track, buffer.epoch)
                    }
                    _ => false,
                };
                state.set_awaited(awaited);
                (news, quiet) = (news || !awaited, quiet && !awaited);
            }
            let bounds = (buffer.epoch, state.ring().oldest(), state.newest(), state.ring().verified().chunk > 0);
            quiet &= local.reported_bounds == bounds && state.has_consumed(state.newest());
            if local.reported_bounds != bounds || !quiet {
                let (_, before) = std::mem::replace(&mut local.active, (now, state.counters().bytes));
                arrived = local.active.1.saturating_sub(before);
                is_urgent |= buffer.held.is_running() || arrived >= LIGHT_BYTES_PER_S / 2;
            }
            if self.mesh.tree(track).is_some_and(Tree::on_trial) {
                brought.extend(state.stream_ends());
                has_grown = local.reported_bounds.2 != state.newest();
            }
            drop(state);
            if news {
                buffer.announce(now);
                buffer.acks.notify();
            }
            // Report the ring's bounds only if the ring belongs to the epoch that the tree follows now.
            let followed =
                self.mesh.tree(track).and_then(Tree::source).is_some_and(|source| source.epoch == buffer.epoch);
            if followed && std::mem::replace(&mut local.reported_bounds, bounds) != bounds {
                let (_, oldest, next, is_partial) = bounds;
                self.mesh
                    .handle_input(now, mesh::Input::Tree(track.clone(), banyan_tree::Input::Ring { oldest, next }));
                if is_partial {
                    self.mesh.handle_input(now, mesh::Input::Tree(track.clone(), banyan_tree::Input::NewestIsPartial));
                }
            }
        }
        // Expire claims only at this point, because the origin may just have begun to wait for the silent children.
        for ((child, _), feeding) in &local.feeds {
            let silence = self.mesh.links().link(child).and_then(|link| link.unanswered_for(now));
            feeding.set_lapsed(silence.is_some_and(|silence| silence >= self.track_config.hold));
        }
        self.report_trial(now, track, brought, has_grown);
        if arrived >= BURST_BYTES || self.mesh.tree(track).is_some_and(|tree| !tree.load().is_light()) {
            self.move_pulls_off_links(track);
        }
        self.limit_memory(now, track);
        if self.maintain_history(now, track) {
            (quiet, is_urgent) = (false, true);
        }
        self.report_forwarded(now, track);
        self.report_repair(track);
        self.watch_lag(now, track);
        self.yield_if_overtaken(now, track);
        self.abandon_if_detached(now, track);
        self.close_if_done(now, track, finished);
        let (lost, wide) = (!inspect::has_origin(&self.mesh, track), self.needs_kademlia());
        if let Some(local) = self.tracks.get_mut(track) {
            let (last, times) = local.lookups;
            if !lost {
                local.lookups.1 = 0;
            } else if wide && now.saturating_duration_since(last) >= backoff(LOOKUP_INTERVALS, times) {
                local.lookups = (now, times + 1);
                self.host.find_providers(track_key(track));
            }
            let rests = local.shared.buffer().is_some_and(|buffer| buffer.lock().is_suspended());
            let is_missed = lost && local.published.is_none() && !finished && !rests && local.expects_origin(now);
            local.shared.set_origin_lost(is_missed);
        }
        match quiet {
            true => Urgency::Quiet,
            false if !is_urgent && self.mesh.is_slow_in_large_mesh(track) => Urgency::Slow,
            false => Urgency::Soon,
        }
    }

    /// Limits all rings of `track` to the track's share of the memory, and records their usage.
    fn limit_memory(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        let share = self.shares.of(local.memory.is_live).min(self.track_config.ring.bytes_max);
        let mut state = local.shared.lock();
        state.epochs.set_room(now, share, self.history_share);
        (local.memory.bytes, local.memory.is_kept) = state.epochs.memory();
        let is_full = local.memory.is_kept && local.memory.bytes >= (share + self.history_share) / 16 * 15;
        if is_full && !std::mem::replace(&mut local.memory.was_full, true) {
            let bytes = local.memory.bytes;
            logging::warn!(%track, bytes, "the track's retained objects have reached their memory limit; older objects are dropped");
        }
    }

    fn report_forwarded(&mut self, now: Instant, track: &TrackName) {
        let interval = if self.mesh.is_light_in_large_mesh(track) { REPORT_INTERVAL_LIGHT } else { REPORT_INTERVAL };
        let due = |local: &&mut LocalTrack| now.saturating_duration_since(local.reported) >= interval;
        if let Some(local) = self.tracks.get_mut(track).filter(due) {
            local.reported = now;
            let (total, children) = local.forwarded();
            self.mesh.handle_input(now, mesh::Input::Forwarded { track: track.clone(), total, children });
        }
    }

    fn report_repair(&mut self, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else {
            return;
        };
        if let Some(switch) = local.switch
            && let Some((parent, _)) = local.pulls.keys().find(|(_, ticket)| *ticket == switch.ticket)
        {
            self.repairs.flows(track, *parent, switch.gap);
        }
        let matches = |repair: &mut Repair| local.switch.is_some_and(|switch| switch.ticket == repair.ticket);
        if let Some(repair) = local.repair.take_if(matches)
            && let Some(switch) = local.switch.take()
        {
            self.emit(Event::Repaired {
                track: track.to_string(),
                reason: repair.reason,
                gap_ms: ms(switch.gap),
                attach_ms: ms(repair.attach),
            });
        }
    }

    /// Ends this node's publication if another origin has taken over the track. The publisher is told, and the node
    /// becomes an ordinary member of the tree.
    fn yield_if_overtaken(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track).filter(|local| local.published.is_some()) else {
            return;
        };
        // Trees follow the greatest epoch, so an ended publication would hide a later one with a smaller epoch.
        let is_served = local.ended.is_some_and(|at| now.saturating_duration_since(at) >= REPUBLISH_WAIT_MAX);
        // Durable subscribers never return to an earlier epoch, so a publication that was resumed too late is over, even if the
        // later one has ended.
        let is_outdated = local.ended.is_none() && local.shared.lock().epochs.has_successor();
        let must_yield =
            is_outdated || self.mesh.is_overtaken(track) || is_served && self.mesh.other_origin(track).is_some();
        if !must_yield {
            return;
        }
        if let Some(buffer) = local.published.take() {
            buffer.take_over();
            self.publications.end(track, &buffer);
            local.take_charge(now);
            if let Some(ended) = buffer.ended.get() {
                self.yielded.add(track, *ended);
            }
        }
        local.leaving = true;
        self.retained.forget(track);
        self.stop_providing(track);
        self.mesh.end_publish(now, track);
        self.mesh.unsubscribe(now, track);
    }

    /// Gives up a publication whose publisher has a store, and has not come back at once. The track is then free for a standby,
    /// and the publisher resumes it as after a restart of its node.
    fn abandon_if_detached(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        if !local.published.as_ref().is_some_and(|buffer| buffer.is_detached())
            || now < *local.detached.get_or_insert(now) + REPUBLISH_WAIT_MAX
        {
            return;
        }
        if let Some(buffer) = local.published.take() {
            let mut state = buffer.lock();
            let objects = local.stored_objects.max(state.newest());
            self.followers.note_stop(track, Stop { epoch: buffer.epoch, objects, is_orderly: state.is_suspended() });
            state.resign();
        }
        local.detached = None;
        local.leaving = true;
        self.stop_providing(track);
        self.mesh.abandon(now, track);
        self.judge_named_subscribers(now, true);
    }

    /// Tells the mesh and the register, once, that this node's publication of `track` has ended.
    pub(in crate::core) fn note_end(&mut self, now: Instant, track: &TrackName) {
        if let Some(buffer) = self.tracks.get_mut(track).and_then(|local| local.take_end(now)) {
            self.publications.end(track, buffer);
            self.mesh.end_publish(now, track);
        }
    }

    /// As [`Core::note_end`], for all tracks.
    pub(super) fn note_ends(&mut self, now: Instant) {
        for (track, local) in &mut self.tracks {
            if let Some(buffer) = local.take_end(now) {
                self.publications.end(track, buffer);
                self.mesh.end_publish(now, track);
            }
        }
    }

    fn close_if_done(&mut self, now: Instant, track: &TrackName, finished: bool) {
        self.note_end(now, track);
        let Some(local) = self.tracks.get_mut(track).filter(|local| !local.leaving) else {
            return;
        };
        let fed = !local.feeds.is_empty();
        let done = if local.published.is_some() {
            local.ended.is_some_and(|at| now.saturating_duration_since(at) >= local.served_for) && !fed
        } else if self.mesh.is_volunteer(track) {
            // The tree itself decides when a volunteer (a relay without subscribers) is no longer needed.
            false
        } else if !local.is_needed(now, &self.mesh) {
            let since = *local.unused_since.get_or_insert(now);
            // On an ended track, a relay waits for its children to unsubscribe first, so that no child has to find a new
            // parent.
            !(finished && fed && now.saturating_duration_since(since) < LINGER)
        } else {
            local.unused_since = None;
            false
        };
        if done && let Some(local) = self.tracks.get_mut(track) {
            local.leaving = true;
            self.withdraw(now, track);
            self.stop_providing(track);
            self.mesh.unsubscribe(now, track);
        }
    }

    /// Handles the closing of a track's tree: resubscribes if the node is still needed, and otherwise removes the track.
    pub(in crate::core) fn on_track_closed(&mut self, track: &TrackName) {
        // The mesh may have evicted an ended publication to make room for another track.
        let is_evicted = self.mesh.tree(track).is_none() && self.published(track).is_some();
        if is_evicted {
            self.withdraw(Instant::now(), track);
        }
        self.report_losses(Instant::now(), track);
        let Some(local) = self.tracks.get_mut(track) else {
            return;
        };
        let is_needed = if is_evicted {
            local.shared.lock().epochs.subscribers() > 0
        } else {
            local.is_needed(Instant::now(), &self.mesh)
        };
        if is_needed && self.mesh.subscribe(Instant::now(), track).is_ok() {
            self.local_track(track).leaving = false;
        } else if let Some(local) = self.tracks.remove(track) {
            local.shared.close();
            // Without tracks there is no periodic work that would clear the problems of this track's durable subscribers.
            if self.tracks.is_empty() {
                self.judge_named_subscribers(Instant::now(), true);
            }
        }
    }
}

impl LocalTrack {
    /// Returns this node's publication once, when it is first found to have ended.
    fn take_end(&mut self, now: Instant) -> Option<&Arc<TrackBuffer>> {
        let buffer = self.published.as_ref()?;
        if self.ended.is_some() || buffer.lock().end().is_none() {
            return None;
        }
        self.ended = Some(now);
        Some(buffer)
    }
}

/// The Kademlia key of a track's providers.
fn track_key(track: &TrackName) -> [u8; 32] {
    *blake3::hash(track.as_str().as_bytes()).as_bytes()
}
