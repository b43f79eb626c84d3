//! Detects a sudden rise of a light (low-rate) track, such as a feed that bursts, or a slide show that turns into a film.
//!
//! A light track's tree may be as wide as the slots allow. The normal response to a full uplink comes too late for such a star:
//! it waits for an estimate, and the track's measured rate needs seconds to rise. So as soon as most children lag, the node keeps
//! only as many as it would have admitted to a track of unknown rate.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;

use super::widening::UNPROVEN_CHILDREN;

/// The time that a track's measured rate takes to follow a rise.
const RISE: Duration = Duration::from_secs(3);

/// The state of a track at one sample.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) is_light: bool,
    pub(super) children: u16,
    /// Whether most children of this node lag.
    pub(super) is_full: bool,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// The track is light, and has more children than a heavy one would get.
    Wide,
    /// The track has turned heavy at this time.
    Rising(Instant),
    /// The surplus children were shed at this time.
    Narrowed(Instant),
}

/// The tracks that are wide because they are light, or were so a moment ago.
#[derive(Debug, Default)]
pub(super) struct Surges(BTreeMap<TrackName, Stage>);

impl Surges {
    /// Records a sample of `track`, and returns the limit on its children.
    pub(super) fn limit(&mut self, now: Instant, track: &TrackName, sample: Sample) -> u16 {
        let stage = match self.0.get(track).copied() {
            Some(Stage::Narrowed(at)) if now < at + RISE => Stage::Narrowed(at),
            _ if sample.is_light && sample.children > UNPROVEN_CHILDREN => Stage::Wide,
            Some(Stage::Wide | Stage::Rising(_)) if !sample.is_light && sample.is_full => Stage::Narrowed(now),
            Some(Stage::Wide) if !sample.is_light => Stage::Rising(now),
            Some(Stage::Rising(at)) if now < at + RISE => Stage::Rising(at),
            _ => {
                self.0.remove(track);
                return u16::MAX;
            }
        };
        self.0.insert(track.clone(), stage);
        if matches!(stage, Stage::Narrowed(_)) { UNPROVEN_CHILDREN } else { u16::MAX }
    }

    /// Forgets the tracks for which `is_open` is false.
    pub(super) fn retain(&mut self, is_open: impl Fn(&TrackName) -> bool) {
        self.0.retain(|track, _| is_open(track));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit at each of the samples, which are a second apart: `l` is light, `h` heavy, and `f` heavy on a full uplink.
    fn limits(samples: &str) -> String {
        let track = TrackName::new("lesson").expect("valid");
        let mut surges = Surges::default();
        let mut now = Instant::now();
        let mut limits = String::new();
        for kind in samples.chars() {
            now += Duration::from_secs(1);
            let sample = Sample { is_light: kind == 'l', children: 24, is_full: kind == 'f' };
            limits.push(if surges.limit(now, &track, sample) == UNPROVEN_CHILDREN { '2' } else { '-' });
        }
        limits
    }

    #[test]
    fn only_a_track_that_has_just_turned_heavy_on_a_full_uplink_narrows() {
        assert_eq!(limits("llffhhh"), "--222--");
        assert_eq!(limits("lhhfhhh"), "---222-");
        assert_eq!(limits("lhhhhff"), "-------", "the uplink has carried the star, and its estimate decides");
        assert_eq!(limits("hhfffff"), "-------", "the track was never light");
    }
}
