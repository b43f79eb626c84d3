//! Inquiries about the lag of a track's members. A user starts one, or an origin whose publisher stays blocked.
//!
//! An *inquiry* is a scatter-gather query to all nodes. A track's *members* are the nodes that subscribe to it or relay it. An
//! *epoch* is the number of a publication (one run of a track's publisher).

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::{
    lag::judge_lag,
    mesh::{Answers, Inquiry, Query, inspect},
    views::lag::Lag,
};
use tokio::sync::oneshot;

use super::{Core, inquiries::Purpose};
use crate::types::NodeError;

/// How long a result is cached, per live peer, so that open web pages do not flood a large mesh.
const REUSE_PER_PEER: Duration = Duration::from_millis(10);
/// Maximum number of results that are kept for reuse. Each takes about 200 bytes for each member.
const RESULTS_MAX: usize = 16;
/// The shortest interval between the inquiries that this node starts by itself. One stuck node may hold up hundreds of tracks,
/// and the mesh's limit on inquiries must leave room for receipts.
const OWN_INTERVAL: Duration = Duration::from_millis(250);

type Reply = oneshot::Sender<Result<Lag, NodeError>>;

/// The inquiries for lag that are queued, under way, or recent.
#[derive(Debug, Default)]
pub(super) struct LagInquiries {
    /// The inquiries under way by `(track, epoch)`, with the users that wait for each.
    pending: BTreeMap<(TrackName, u64), Vec<Reply>>,
    /// Recent results, each with the end of its reuse.
    results: BTreeMap<(TrackName, u64), (Instant, Lag)>,
    /// This node's publications that are due for an inquiry, each at most once.
    due: VecDeque<TrackName>,
    /// When the node last started an inquiry by itself.
    started: Option<Instant>,
}

impl LagInquiries {
    pub(super) fn enqueue(&mut self, track: &TrackName) {
        if !self.due.contains(track) {
            self.due.push_back(track.clone());
        }
    }

    /// The next publication to ask about, if its turn has come.
    fn poll_due(&mut self, now: Instant) -> Option<TrackName> {
        if self.started.is_some_and(|at| now < at + OWN_INTERVAL) {
            return None;
        }
        let track = self.due.pop_front()?;
        self.started = Some(now);
        Some(track)
    }

    fn keep(&mut self, now: Instant, key: (TrackName, u64), until: Instant, lag: Lag) {
        self.results.retain(|_, (until, _)| now < *until);
        if self.results.len() < RESULTS_MAX {
            self.results.insert(key, (until, lag));
        }
    }
}

impl Core {
    /// Asks the mesh for the lag of a track's members, unless a recent result is cached.
    pub(crate) fn ask_for_members(&mut self, track: TrackName, reply: Reply) {
        let now = Instant::now();
        let Some(tree) = inspect::tree(&self.mesh, &track) else {
            return drop(reply.send(Err(NodeError::UnknownTrack(track))));
        };
        let key = (track, tree.epoch);
        match self.lag.results.get(&key) {
            Some((until, lag)) if now < *until => drop(reply.send(Ok(lag.clone()))),
            _ => self.ask_for_lag(now, key, Some(reply)),
        }
    }

    /// Starts the inquiry of the next publication that is due for one.
    pub(super) fn ask_for_due_lag(&mut self, now: Instant) {
        let Some(track) = self.lag.poll_due(now) else { return };
        let Some(epoch) = self.published(&track).map(|buffer| buffer.epoch) else { return };
        // In a large mesh, only a census shows who is whose parent.
        self.mesh.take_census(now, &Query::Track(track.clone()));
        self.ask_for_lag(now, (track, epoch), None);
    }

    /// Starts an inquiry about `(track, epoch)`, or joins the one that is under way.
    fn ask_for_lag(&mut self, now: Instant, key: (TrackName, u64), reply: Option<Reply>) {
        if let Some(replies) = self.lag.pending.get_mut(&key) {
            replies.extend(reply);
            return;
        }
        let (track, epoch) = key.clone();
        self.lag.pending.insert(key, Vec::from_iter(reply));
        self.inquire(now, Inquiry::Lag { track: track.clone(), epoch }, Some(Purpose::Lag(track, epoch)));
    }

    pub(super) fn on_lag_found(&mut self, now: Instant, track: TrackName, epoch: u64, answers: &Answers) {
        let mut lag = judge_lag(&self.mesh, &track, epoch, answers);
        lag.publisher_is_gone = self.is_publisher_gone(&track, epoch);
        lag.followers = self.follower_lags(now, &track, 0);
        self.report_holders(now, &track, &lag);
        let key = (track, epoch);
        for reply in self.lag.pending.remove(&key).unwrap_or_default() {
            drop(reply.send(Ok(lag.clone())));
        }
        let peers = u32::try_from(self.mesh.table().live_len()).unwrap_or(u32::MAX);
        self.lag.keep(now, key, now + REUSE_PER_PEER.saturating_mul(peers), lag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn track(n: usize) -> TrackName {
        TrackName::new(&format!("t{n}")).expect("valid")
    }

    #[test]
    fn held_up_tracks_are_asked_about_in_turn() {
        let (mut inquiries, start) = (LagInquiries::default(), Instant::now());
        [2, 1, 2].into_iter().for_each(|n| inquiries.enqueue(&track(n)));
        let asked = [0, 0, 1, 2].map(|turn| inquiries.poll_due(start + turn * OWN_INTERVAL));
        assert_eq!(asked, [Some(track(2)), None, Some(track(1)), None]);
    }

    #[test]
    fn results_of_lag_are_bounded_and_expire() {
        let (mut inquiries, start) = (LagInquiries::default(), Instant::now());
        let until = start + REUSE_PER_PEER;
        (0..2 * RESULTS_MAX).for_each(|n| inquiries.keep(start, (track(n), 1), until, Lag::default()));
        assert_eq!(inquiries.results.len(), RESULTS_MAX);
        inquiries.keep(until, (track(0), 2), until + REUSE_PER_PEER, Lag::default());
        assert_eq!(inquiries.results.len(), 1);
    }
}
