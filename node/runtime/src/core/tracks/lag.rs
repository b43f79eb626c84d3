//! Lag measurement: this node's own progress in its tracks, and the members that hold up its publications.
//!
//! A track's *members* are the nodes that subscribe to it or relay it. An *inquiry* is a scatter-gather query to all nodes. An
//! *epoch* is the number of a publication (one run of a track's publisher).

use std::time::{Duration, Instant};

use banyan_gossip::TrackName;
use banyan_proto::{
    lag::{Gauge, HoldupWatch, LagMeter},
    views::lag::{Lag, MemberLag},
};

use super::LocalTrack;
use crate::core::Core;

/// The measurements of one track.
#[derive(Debug, Default)]
pub(super) struct TrackLag {
    /// The publication that `meter` and `watch` describe.
    epoch: u64,
    meter: LagMeter,
    watch: HoldupWatch,
}

impl TrackLag {
    /// The members that were last found to hold up this node's publication.
    pub(super) fn holders(&self) -> &[MemberLag] {
        self.watch.holders()
    }
}

/// What the metrics show of a track's lag. Collecting it sends nothing.
#[derive(Debug)]
pub struct LagFigures {
    /// The lag at this node.
    pub gauge: Gauge,
    /// See [`Gauge::unacknowledged`].
    pub unacknowledged: Option<(u64, Duration)>,
    /// The total time for which the publisher has been blocked. Zero except at the origin.
    pub blocked: Duration,
    /// The names of the members that hold up the publisher.
    pub holders: Vec<String>,
}

impl LocalTrack {
    pub(super) fn lag_figures(&self, now: Instant) -> Option<LagFigures> {
        let buffer = self.shared.buffer()?;
        let fresh = TrackLag::default();
        let lag = if self.lag.epoch == buffer.epoch { &self.lag } else { &fresh };
        let track = buffer.lock();
        let mut figures = LagFigures {
            gauge: lag.meter.gauge(now, &track, lag.watch.publisher_waits()),
            unacknowledged: Gauge::unacknowledged(now, &track),
            blocked: buffer.held.total(now),
            holders: lag.watch.holders().iter().map(|holder| holder.name().to_owned()).collect(),
        };
        drop(track);
        figures.gauge.count_durable_subscribers(&self.shared.lock().epochs);
        figures.gauge.missed = self.health.missed(now);
        Some(figures)
    }
}

impl Core {
    /// Samples the track's subscribers and its publisher, and asks the mesh if the publisher keeps waiting.
    pub(super) fn watch_lag(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        let Some(buffer) = local.shared.buffer() else { return };
        let lag = &mut local.lag;
        if lag.epoch != buffer.epoch {
            *lag = TrackLag { epoch: buffer.epoch, ..TrackLag::default() };
        }
        let mut state = buffer.lock();
        lag.meter.sample(now, &mut state);
        lag.watch.sample(now, &state, buffer.held.total(now));
        drop(state);
        if lag.watch.poll_inquiry(now, self.mesh.table().live_len()) {
            self.lag.enqueue(track);
        }
        self.ask_for_due_lag(now);
    }

    /// Takes the result of an inquiry about a publication of this node.
    pub(in crate::core) fn report_holders(&mut self, now: Instant, track: &TrackName, found: &Lag) {
        let Some(LocalTrack { lag, .. }) = self.tracks.get_mut(track) else { return };
        if lag.epoch != found.epoch {
            return;
        }
        lag.watch.handle_result(now, found);
    }

    /// This node's progress in a publication, if it has that publication.
    pub(in crate::core) fn gauge(&self, now: Instant, track: &TrackName, epoch: u64) -> Option<Gauge> {
        let local = self.tracks.get(track)?;
        if local.shared.buffer()?.epoch != epoch {
            return None;
        }
        local.lag_figures(now).map(|figures| figures.gauge)
    }

    pub(in crate::core) fn lag_figures(&self, track: &str) -> Option<LagFigures> {
        self.tracks.get(&track.parse::<TrackName>().ok()?)?.lag_figures(Instant::now())
    }

    /// A view with only the members that were last found to hold up this node's publication.
    pub(crate) fn known_holders(&self, track: &TrackName) -> Option<Lag> {
        let local = self.tracks.get(track)?;
        let mut known = Lag::default();
        known.track = track.to_string();
        known.epoch = local.lag.epoch;
        known.is_reliable = local.lag_figures(Instant::now()).is_some_and(|figures| figures.gauge.stable.is_some());
        known.publisher_waits = local.lag.watch.publisher_waits();
        known.members = local.lag.watch.holders().to_vec();
        Some(known)
    }

    /// The tracks that this node is publishing to others.
    pub(crate) fn running_publications(&self) -> Vec<TrackName> {
        let is_running =
            |local: &LocalTrack| local.published.is_some() && local.ended.is_none() && !local.feeds.is_empty();
        self.tracks.iter().filter(|(_, local)| is_running(local)).map(|(track, _)| track.clone()).collect()
    }
}
