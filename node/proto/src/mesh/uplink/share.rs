//! How many children of each track share an uplink.
//!
//! A track may take what the others leave, and its equal part in any case. Live tracks divide the uplink as if there were no
//! reliable ones. If that adds up to more than the uplink carries, whoever has more than its part sends children away.

use std::time::{Duration, Instant};

use banyan_tree::{Load, SHARE, SHARE_ALONE};

use super::gauge::Uplink;

/// Nobody lags for so long: one more child may fit, if somebody needs a place. Twice as long each time that it did not.
pub(super) const CALM: Duration = Duration::from_secs(1);
const CALM_MEASURED: Duration = Duration::from_secs(10);
/// Room that was tried in vain is tried again after this time at most.
const CALM_MAX: Duration = Duration::from_secs(960);

/// A track of which a child takes less than this part of an uplink does not count when that is divided.
const HEAVY: f64 = 0.01;
/// Such a track may always take this part.
const SPARE: f64 = 0.02;

/// One track of those that share an uplink.
#[derive(Debug, Clone, Copy)]
pub(super) struct Use {
    /// Bytes a second that a child takes; 0 if that is unknown, or whatever there is.
    pub(super) rate: u64,
    pub(super) staying: u16,
    /// Children that stay in any case.
    pub(super) least: u16,
    pub(super) reliable: bool,
    /// What those above say of their uplinks.
    pub(super) believed: Option<u64>,
    pub(super) wanted: bool,
}

impl Use {
    /// Bytes a second for all children that stay.
    pub(super) fn takes(&self) -> u64 {
        self.rate.saturating_mul(self.staying.into())
    }
}

/// What some tracks take together, and how many of them are [`HEAVY`].
#[derive(Debug, Clone, Copy)]
struct Rivals {
    take: f64,
    heavy: usize,
}

impl Rivals {
    fn of<'a>(uses: impl Iterator<Item = &'a Use> + Clone, carries: f64) -> Self {
        let heavy = uses.clone().filter(|of| of.rate as f64 >= HEAVY * carries).count();
        Self { take: uses.map(|of| of.takes() as f64).sum(), heavy }
    }
}

impl Uplink {
    /// Whether one more child may be tried although no more seem to fit.
    pub(super) fn grow(&mut self, now: Instant, wanted: bool) {
        let calm = if self.carries.is_some() { CALM_MEASURED } else { CALM };
        let calm = calm.saturating_mul(1 << self.vain.min(10)).min(CALM_MAX);
        let since = self.calm_since.max(self.bonus_at);
        if wanted && now.saturating_duration_since(since) >= calm {
            self.bonus_at = now;
            self.bonus =
                if self.carries.is_some() { self.bonus.saturating_add(1) } else { self.bonus.saturating_mul(2).max(1) };
        }
    }

    /// How many children of each track fit. That may be fewer than there are if the uplink was measured just now, or if another
    /// track has taken its part.
    pub(super) fn share(&self, uses: &[Use], measured: bool) -> Vec<u16> {
        let believed = uses.iter().filter_map(|of| of.believed).min();
        let Some(carries) = self.carries.or(believed).map(|carries| carries as f64) else {
            return vec![u16::MAX; uses.len()];
        };
        let mut uses = uses.to_vec();
        let fed = Rivals::of(uses.iter().filter(|of| of.staying > 0), carries);
        let is_overbooked = fed.heavy > 1 && fed.take > SHARE_ALONE * carries;
        if measured || is_overbooked && self.carries.is_some() && self.bonus == 0 {
            cut(&mut uses, carries);
        }
        let all = Rivals::of(uses.iter(), carries);
        let live = Rivals::of(uses.iter().filter(|of| !of.reliable), carries);
        let fit = |of: &Use| {
            let (rivals, room) = (if of.reliable { all } else { live }, SHARE * carries);
            let others = rivals.take - of.takes() as f64;
            let part = match (of.rate as f64 >= HEAVY * carries, of.reliable) {
                (false, _) => SPARE * carries,
                (true, false) => room / live.heavy as f64,
                (true, true) => (room - live.take) / (all.heavy - live.heavy) as f64,
            };
            let fitting = Load::fitting(of.rate, part.max(room - others), SHARE_ALONE * carries - others);
            fitting.saturating_add(self.bonus).max(of.staying).max(of.least)
        };
        uses.iter().map(fit).collect()
    }
}

/// Leaves as many children as fit. What is live stays longest, and the track that takes the most loses one first.
fn cut(uses: &mut [Use], carries: f64) {
    loop {
        let has_several = uses.iter().any(|of| of.staying > 1 && of.takes() as f64 > SPARE * carries);
        let room = if has_several { SHARE } else { SHARE_ALONE } * carries;
        if Rivals::of(uses.iter(), carries).take <= room {
            return;
        }
        let may_lose = uses.iter_mut().filter(|of| of.rate > 0 && of.staying > of.least);
        let Some(of) = may_lose.max_by_key(|of| (of.takes() as f64 > SPARE * carries, of.reliable, of.takes())) else {
            return;
        };
        of.staying -= 1;
    }
}
