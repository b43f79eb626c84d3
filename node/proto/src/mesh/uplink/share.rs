//! How many children of each track share an uplink.
//!
//! A track may take what the others leave, and its equal part in any case. Live tracks divide the uplink as if there were no
//! reliable ones. If that adds up to more than the uplink carries, the track with more than its part sheds children.
//!
//! An unpaced track goes at the rate of the busiest uplink on its way. So paced tracks make room for it: their trees become deeper.

use std::time::{Duration, Instant};

use banyan_gossip::unstable::Backoff;
use banyan_tree::{Load, SHARE, SHARE_ALONE};

/// A refusal for lack of a place counts for this long.
pub(super) const WANTED_FOR: Duration = Duration::from_secs(2);
/// First and longest time without a lag before one more child than fits is tried. Without an own estimate it is a tenth.
const CALM: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(960));
/// Time that the rate of a new track takes to become known.
const BEGUN: Duration = Duration::from_secs(2);

/// A track of which a child takes less than this part of an uplink does not count when that is divided.
const HEAVY: f64 = 0.01;
/// Such a track may always take this part.
const SPARE: f64 = 0.02;

/// Paced tracks leave an unpaced one room to grow by this factor, but may always take this share of the uplink.
const UNPACED_GROWTH: f64 = 1.5;
const BESIDE_UNPACED: f64 = 0.2;

/// One track of those that share an uplink.
#[derive(Debug, Clone, Copy)]
pub(super) struct Use {
    /// Bytes a second that a child takes; 0 if that is unknown, or the track is unpaced.
    pub(super) rate: u64,
    /// Bytes a second that all children of an unpaced track get now.
    pub(super) unpaced: u64,
    pub(super) staying: u16,
    /// Children that stay in any case.
    pub(super) least: u16,
    pub(super) reliable: bool,
    /// The estimate of the uplinks above.
    pub(super) inherited: Option<u64>,
    /// Whether a peer has found no place here lately.
    pub(super) wanted: bool,
}

impl Use {
    /// Bytes a second for all children that stay.
    pub(super) fn takes(&self) -> u64 {
        self.rate.saturating_mul(self.staying.into())
    }
}

/// Whether paced tracks with several children take so much beside an unpaced one that they may slow it down.
pub(super) fn crowd_out_unpaced(uses: &[Use]) -> bool {
    let unpaced: f64 = uses.iter().map(|of| of.unpaced as f64).sum();
    let further: f64 = uses.iter().map(|of| of.rate as f64 * f64::from(of.staying.saturating_sub(1))).sum();
    unpaced > 0.0 && further > BESIDE_UNPACED * unpaced
}

/// The bytes a second of some tracks together, and the number of [`HEAVY`] ones.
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

/// The state of the sharing.
#[derive(Debug)]
pub(super) struct Shares {
    /// Whether the next division sheds the children that do not fit.
    must_cut: bool,
    /// The time of the last cut, and the sum of the tracks' rates that it went by.
    cut: Option<(Instant, u64)>,
    /// Children that are tried beyond the estimate because a peer has no place, and when the last was added.
    bonus: u16,
    bonus_at: Instant,
    calm: Backoff,
}

impl Shares {
    pub(super) const fn new(now: Instant) -> Self {
        Self { must_cut: false, cut: None, bonus: 0, bonus_at: now, calm: Backoff::new(CALM) }
    }

    pub(super) const fn request_cut(&mut self) {
        self.must_cut = true;
    }

    /// The uplink is full, so a bonus was in vain.
    pub(super) const fn on_full(&mut self) {
        if std::mem::replace(&mut self.bonus, 0) > 0 {
            self.calm.fail();
        }
        self.must_cut = true;
    }

    /// The uplink carries more than was estimated: the new estimate includes the bonus, and former failures say nothing.
    pub(super) const fn on_raised(&mut self) {
        self.bonus = 0;
        self.calm.reset();
    }

    /// The number of children of each track that fit into an uplink with the `estimate`, and whether this is a cut. `lagged_at`
    /// is the last time at which a child lagged.
    pub(super) fn divide(
        &mut self,
        now: Instant,
        uses: &[Use],
        estimate: Option<u64>,
        lagged_at: Instant,
    ) -> (Vec<u16>, bool) {
        let calm = self.calm.wait() / if estimate.is_some() { 1 } else { 10 };
        if uses.iter().any(|of| of.wanted) && now >= lagged_at.max(self.bonus_at) + calm {
            if self.bonus > 0 {
                self.calm.reset();
            }
            self.bonus =
                if estimate.is_some() { self.bonus.saturating_add(1) } else { self.bonus.saturating_mul(2).max(1) };
            self.bonus_at = now;
        }
        // A cut that went by the first, too low rate of a new track is repeated.
        let rate: u64 = uses.iter().map(|of| of.rate).fold(0, u64::saturating_add);
        let repeated = self.cut.filter(|(at, before)| now < *at + BEGUN && rate / 51 > before / 50).map(|(at, _)| at);
        let cut_at = std::mem::take(&mut self.must_cut).then_some(now).or(repeated);
        self.cut = cut_at.map(|at| (at, rate)).or(self.cut);
        (self.fitting(uses, estimate, cut_at.is_some()), cut_at.is_some())
    }

    /// The number of children of each track that fit. It is below their present number only in a cut, or if another track has
    /// taken its part.
    pub(super) fn fitting(&self, uses: &[Use], estimate: Option<u64>, is_cut: bool) -> Vec<u16> {
        let inherited = uses.iter().filter_map(|of| of.inherited).min();
        let Some(carries) = estimate.or(inherited).map(|carries| carries as f64) else {
            return vec![u16::MAX; uses.len()];
        };
        let unpaced: f64 = uses.iter().map(|of| of.unpaced as f64).sum();
        let room = (SHARE * carries - UNPACED_GROWTH * unpaced).max(BESIDE_UNPACED * carries);
        let mut uses = uses.to_vec();
        let fed = Rivals::of(uses.iter().filter(|of| of.staying > 0), carries);
        let is_overbooked = (fed.heavy > 1 || unpaced > 0.0) && fed.take > room * SHARE_ALONE / SHARE;
        if is_cut || is_overbooked && estimate.is_some() && self.bonus == 0 {
            cut(&mut uses, carries, room);
        }
        let all = Rivals::of(uses.iter(), carries);
        let live = Rivals::of(uses.iter().filter(|of| !of.reliable), carries);
        let fit = |of: &Use| {
            let rivals = if of.reliable { all } else { live };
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

/// Leaves as many children as fit. Those of live tracks stay longest, and the track that takes the most loses one first.
fn cut(uses: &mut [Use], carries: f64, room: f64) {
    loop {
        let has_several = uses.iter().any(|of| of.staying > 1 && of.takes() as f64 > SPARE * carries);
        let room = if has_several { room } else { SHARE_ALONE * carries };
        if Rivals::of(uses.iter(), carries).take <= room {
            return;
        }
        // A track's only child goes only if the uplink cannot carry it.
        let is_over = Rivals::of(uses.iter(), carries).take > SHARE * carries;
        let may_lose = uses.iter_mut().filter(|of| of.rate > 0 && of.staying > of.least.max((!is_over).into()));
        let Some(of) = may_lose.max_by_key(|of| (of.takes() as f64 > SPARE * carries, of.reliable, of.takes())) else {
            return;
        };
        of.staying -= 1;
    }
}
