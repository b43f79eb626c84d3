//! Rates computed from successive readings of counters.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use crate::views::Track;

/// Maximum number of rate samples kept. They are about a second apart.
const POINTS_MAX: usize = 300;
/// The minimum interval between two readings that give a rate.
const INTERVAL_MIN: Duration = Duration::from_millis(900);

/// The counters of one publication of a track. They start at 0 again when its number, the epoch, changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Counters {
    epoch: u64,
    /// The totals so far: `[bytes received or published, bytes sent, objects received or published]`.
    counts: [u64; 3],
}

/// The node's throughput, summed over all its tracks.
#[derive(Debug, Default)]
pub(super) struct Rates {
    /// The previous reading: its time, and the counters of each track.
    before: Option<(Instant, BTreeMap<String, Counters>)>,
    /// Bytes per second received or published, the oldest first.
    pub(super) bytes_in: VecDeque<u64>,
    /// Bytes per second sent to children.
    pub(super) bytes_out: VecDeque<u64>,
    /// Objects per second received or published at present.
    pub(super) objects_in: f64,
}

impl Rates {
    pub(super) fn record(&mut self, now: Instant, tracks: &[Track]) {
        if self.before.as_ref().is_some_and(|(at, _)| now.saturating_duration_since(*at) < INTERVAL_MIN) {
            return;
        }
        let counters = |track: &Track| {
            let here = track.here.as_ref()?;
            let counts = [here.bytes, here.sent_bytes, here.objects];
            Some((track.track.clone(), Counters { epoch: track.epoch, counts }))
        };
        let counted: BTreeMap<String, Counters> = tracks.iter().filter_map(counters).collect();
        if let Some((at, before)) = &self.before {
            let took = now.saturating_duration_since(*at).as_secs_f64();
            let grown = counted.iter().filter_map(|(track, now)| {
                let before = before.get(track).filter(|before| before.epoch == now.epoch)?;
                Some([0, 1, 2].map(|which| now.counts[which].saturating_sub(before.counts[which])))
            });
            let sums = grown.fold([0; 3], |sums, more| [0, 1, 2].map(|which| sums[which] + more[which]));
            let [bytes_in, bytes_out, objects_in] = sums.map(|sum| sum as f64 / took);
            push_sample(&mut self.bytes_in, bytes_in as u64);
            push_sample(&mut self.bytes_out, bytes_out as u64);
            self.objects_in = objects_in;
        }
        self.before = Some((now, counted));
    }
}

fn push_sample(rates: &mut VecDeque<u64>, rate: u64) {
    if rates.len() == POINTS_MAX {
        rates.pop_front();
    }
    rates.push_back(rate);
}
