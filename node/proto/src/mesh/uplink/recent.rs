//! A sliding time window of samples.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// The samples of the last `MILLIS` milliseconds, the newest last.
#[derive(Debug)]
pub(super) struct Recent<T, const MILLIS: u64>(VecDeque<(Instant, T)>);

impl<T, const MILLIS: u64> Default for Recent<T, MILLIS> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T: Copy, const MILLIS: u64> Recent<T, MILLIS> {
    pub(super) const SPAN: Duration = Duration::from_millis(MILLIS);

    /// Drops the samples that are too old at `now`, and adds one with the time `at`.
    pub(super) fn push(&mut self, now: Instant, at: Instant, value: T) {
        while self.0.pop_front_if(|(at, _)| now.saturating_duration_since(*at) > Self::SPAN).is_some() {}
        self.0.push_back((at, value));
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (Instant, T)> {
        self.0.iter().copied()
    }

    pub(super) fn sum(&self) -> T
    where
        T: std::iter::Sum,
    {
        self.iter().map(|(_, value)| value).sum()
    }
}

impl<const MILLIS: u64> Recent<u64, MILLIS> {
    /// The mean rate in the last `span`, if each sample has the time of its start. The oldest sample may reach further back.
    pub(super) fn per_second(&self, now: Instant, span: Duration) -> u64 {
        let mut took = Duration::ZERO;
        let mut sum = 0;
        for (since, value) in self.iter().rev() {
            took = now.saturating_duration_since(since);
            sum += value;
            if took >= span {
                break;
            }
        }
        if took.is_zero() { 0 } else { (sum as f64 / took.as_secs_f64()) as u64 }
    }
}
