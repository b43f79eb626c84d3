//! The timers of topics: a short *tick* while work is pending, and a periodic *sweep* that evicts old state.

use super::{Now, StreamId, Topics, follow::epochs, listeners::Phase};
use crate::{Micros, advert::Levels, micros};

/// Number of sweeps per `Config::log_age`: by default one every 10 s.
pub(super) const SWEEPS_PER_LOG_AGE: Micros = 60;
/// One in this many sweeps also checks all retained values, peers and subscriptions.
const FULL_SWEEP_EVERY: u64 = 6;
/// Above this number of known peers, those with neither an entry in the peer table nor a stream are forgotten.
const PEERS_KEPT: usize = 1024;

impl Topics {
    /// Handles all timers that have expired.
    pub fn handle_timeout(&mut self, now: Now) {
        self.advance(now);
        let time = self.now;
        let is_due = |at: &mut Micros| *at <= time;
        self.expire_questions();
        if self.due.sweep.take_if(is_due).is_some() {
            self.sweep();
            self.mark_broker(now);
        }
        if self.due.tick.take_if(is_due).is_some() {
            self.tick();
        }
        if self.due.push_values.take_if(is_due).is_some() {
            self.push_values();
        }
        self.review_absent_brokers(now);
        self.settle();
        self.review_broker();
    }

    fn tick(&mut self) {
        self.due.interests.append(&mut self.due.timed);
        self.due.streams = true;
        if std::mem::take(&mut self.due.orphans) {
            self.review_orphans();
        }
        self.tick_broker();
        for listener in std::mem::take(&mut self.due.pending) {
            self.send_pending_values(listener, self.now);
        }
        let stalled = self.clients.values().filter(|client| client.out.is_overfull()).map(|client| client.stream);
        stalled.collect::<Vec<StreamId>>().into_iter().for_each(|stream| self.close(stream));
        if self.leaving && !self.is_handed_over() {
            self.woken.extend(self.served.values().map(|served| served.stream.handle));
            self.schedule_tick();
        }
    }

    pub(super) fn trim_log(&mut self) {
        let age = micros(self.config.log_age);
        self.log.shrink_to(self.config.log_bytes);
        while !self.wal.keeps_old_messages() && self.log.oldest().is_some_and(|written| self.now - written > age) {
            self.log.evict();
        }
        while self.log.index_bytes() > self.config.index_bytes {
            self.log.forget();
        }
    }

    fn sweep(&mut self) {
        self.sweep_wal();
        self.trim_log();
        self.sweep_copies();
        self.inbox.sweep();
        for served in self.served.values_mut() {
            served.progress_due = true;
            self.woken.insert(served.stream.handle);
        }
        while self.retired.front().is_some_and(|(at, _)| self.now - at > 2 * micros(self.config.log_age)) {
            self.forget_retired();
        }
        let active = self.interests.values().filter(|interest| interest.phase != Phase::Retired);
        self.wanted = active.map(|interest| interest.levels).fold(Levels::NONE, Levels::with);
        self.due.sweeps += 1;
        if self.due.sweeps.is_multiple_of(FULL_SWEEP_EVERY) {
            self.sweep_values();
            self.sweep_peers();
            self.sweep_writers();
            self.review_interests();
        }
        self.tick();
    }

    fn sweep_peers(&mut self) {
        let unlisted = self.peers.iter().filter(|(id, peer)| peer.presence.is_none() && !self.served.contains_key(id));
        let surplus = self.peers.len().saturating_sub(PEERS_KEPT);
        let gone: Vec<_> = unlisted.map(|(id, _)| *id).filter(|id| !self.copies.has_any(*id)).take(surplus).collect();
        for id in gone {
            self.peers.remove(&id);
            for interest in self.interests.values_mut() {
                interest.positions.retain(|source, _| !epochs(id).contains(source));
                interest.stands_in.remove(&id);
                interest.reported.remove(&id);
            }
        }
    }
}
