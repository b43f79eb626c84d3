//! The ages of the objects in a track's ring buffer, sampled on an exponential scale. It turns a lag in objects into a lag in
//! time, without comparing the clocks of different nodes.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::relay::ring::Ring;

/// The age at the first step. Each further step doubles it.
const FIRST_AGE: Duration = Duration::from_millis(250);
/// The number of steps. The last, at 16 s, is followed by the ring's oldest object.
pub(super) const STEPS: usize = 7;

/// When the objects in a ring arrived.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Timeline {
    /// For each step, the first object that is younger than the step's age. Steps that the ring does not reach are left out.
    pub(super) steps: Vec<u64>,
    /// The ring's oldest object.
    pub(super) oldest: u64,
    #[serde(rename = "oldest_age_ms", with = "super::millis")]
    pub(super) oldest_age: Duration,
}

impl Timeline {
    /// The timeline of the objects in `ring`.
    pub(super) fn of(now: Instant, ring: &Ring) -> Self {
        Self {
            steps: step_ages().map_while(|age| ring.first_after(now.checked_sub(age)?)).collect(),
            oldest: ring.oldest(),
            oldest_age: now.saturating_duration_since(ring.holds_since().unwrap_or(now)),
        }
    }

    /// The age of object `id`; `next` is the id after the newest object. A member's own `estimate` is exact for a steady
    /// track, so it is taken if it lies between the two steps around the object. Otherwise the age is interpolated.
    pub(super) fn age_of(&self, id: u64, next: u64, estimate: Duration) -> Duration {
        if id >= next {
            return Duration::ZERO;
        }
        let mut end = next;
        let mut least = Duration::ZERO;
        for (first, age) in self.steps.iter().copied().zip(step_ages()).chain([(self.oldest, self.oldest_age)]) {
            let most = age.max(least);
            if id >= first {
                if (least..=most).contains(&estimate) {
                    return estimate;
                }
                let older_share = ((id - first) as f64 + 0.5) / (end - first) as f64;
                return most.saturating_sub((most - least).mul_f64(older_share));
            }
            end = first;
            least = most;
        }
        estimate.max(least)
    }
}

fn step_ages() -> impl Iterator<Item = Duration> {
    (0..STEPS).map(|step| FIRST_AGE * (1 << step))
}
