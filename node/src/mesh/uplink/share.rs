//! How many children of each track share an uplink.

use std::time::{Duration, Instant};

use banyan_tree::{Load, SHARE, SHARE_ALONE};

use super::gauge::Uplink;

/// Nobody lags for so long: one more child may fit, if somebody needs a place. Twice as long each time that it did not.
pub(super) const CALM: Duration = Duration::from_secs(1);
const CALM_MEASURED: Duration = Duration::from_secs(10);
/// Room that was tried in vain is tried again after this time at most.
const CALM_MAX: Duration = Duration::from_secs(960);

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

    /// How many children of each track fit. If the uplink was measured just now, that may be fewer than there are.
    pub(super) fn share(&self, uses: &[Use], measured: bool) -> Vec<u16> {
        let load = |uses: &[Use]| uses.iter().map(|of| u64::from(of.staying) * of.rate).sum::<u64>() as f64;
        let mut uses = uses.to_vec();
        let believed = uses.iter().filter_map(|of| of.believed).min();
        if let Some(carries) = self.carries.or(believed).filter(|_| measured) {
            let carries = carries as f64;
            loop {
                let children: u16 = uses.iter().map(|of| of.staying).sum();
                let room = if children > 1 { SHARE } else { SHARE_ALONE } * carries;
                if load(&uses) <= room {
                    break;
                }
                // What is live stays longest, and what takes the most goes first.
                let cut = uses.iter_mut().filter(|of| of.rate > 0 && of.staying > of.least);
                let Some(of) = cut.max_by_key(|of| (of.reliable, of.rate)) else { break };
                of.staying -= 1;
            }
        }
        let total = load(&uses);
        let fit = |of: &Use| {
            let Some(carries) = self.carries.or(of.believed) else { return u16::MAX };
            let others = total - u64::from(of.staying) as f64 * of.rate as f64;
            let alone = if others == 0.0 { SHARE_ALONE * carries as f64 } else { 0.0 };
            let fitting = Load::fitting(of.rate, (SHARE * carries as f64 - others).max(0.0), alone);
            fitting.saturating_add(self.bonus).max(of.staying).max(of.least)
        };
        uses.iter().map(fit).collect()
    }
}
