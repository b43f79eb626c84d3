//! Max-min fair sharing of memory among the ring buffers of a node, of which each track has one.
//!
//! Each ring keeps recent objects for late readers and for children that change their parent, up to [`RingConfig::bytes_max`].
//! With hundreds of tracks that would be gigabytes, so all rings together are limited to [`RINGS_BYTES_MAX`]. Above that, the
//! largest rings shrink, those of live tracks first. A reliable track still keeps its unacknowledged objects; its publisher
//! blocks sooner instead.
//!
//! [`RingConfig::bytes_max`]: super::ring::RingConfig::bytes_max

use banyan_gossip::sort;

/// Maximum total bytes in a node's rings. On a reliable track, unacknowledged objects are kept even beyond this limit.
pub const RINGS_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The minimum share of a ring: enough for a burst of small objects.
const SHARE_BYTES_MIN: usize = 64 * 1024;

/// The size and the mode of a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holding {
    /// The bytes in the ring.
    pub bytes: usize,
    /// Whether the track is live.
    pub live: bool,
}

/// The bytes that each ring of a node may keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shares {
    /// The share of a live track's ring.
    pub live: usize,
    /// The share of a reliable track's ring, in addition to unacknowledged objects.
    pub reliable: usize,
}

impl Default for Shares {
    fn default() -> Self {
        Self { live: usize::MAX, reliable: usize::MAX }
    }
}

impl Shares {
    /// The share of a live or a reliable track.
    #[must_use]
    pub const fn of(&self, live: bool) -> usize {
        if live { self.live } else { self.reliable }
    }

    /// Computes new shares from the rings' current sizes, `holdings`. `bytes_max` is one ring's limit when memory is
    /// plentiful, and `total_max` is the limit for all rings together.
    #[must_use]
    pub fn next(&self, holdings: &[Holding], bytes_max: usize, total_max: usize) -> Self {
        // Assume that a ring that has filled three quarters of its share wants the maximum.
        let request = |held: &Holding| {
            let share = self.of(held.live);
            if held.bytes >= share - share / 4 { held.bytes.max(bytes_max) } else { held.bytes }
        };
        let requests =
            |live: bool| -> Vec<usize> { holdings.iter().filter(|held| held.live == live).map(request).collect() };
        let (live, reliable) = (requests(true), requests(false));
        let least = |requests: &[usize]| requests.iter().map(|request| (*request).min(SHARE_BYTES_MIN)).sum::<usize>();
        let for_reliable = total_max.saturating_sub(least(&live));
        let kept: usize = reliable.iter().sum::<usize>().min(for_reliable);
        Self { live: fair_share(live, total_max.saturating_sub(kept)), reliable: fair_share(reliable, for_reliable) }
    }
}

/// The memory that each *kept* track (one with a retention) may take beyond its share. `kept` is what each takes now, and
/// `others` is the memory of the remaining tracks. Repairs need the ordinary share of `bytes_max`, so history gets only what
/// those shares leave.
#[must_use]
pub fn history_share(kept: &[usize], others: usize, bytes_max: usize, total_max: usize) -> usize {
    let ordinary: usize = kept.iter().map(|memory| bytes_max.min(*memory)).sum();
    let left = total_max.saturating_sub(others + ordinary);
    // A track that has filled its ordinary share is taken to want one more, so that it can grow until the next call.
    let requests = kept.iter().filter(|memory| **memory >= bytes_max / 2).copied().collect();
    fair_share(requests, left).min(left)
}

/// The greatest per-ring limit, at least [`SHARE_BYTES_MIN`], that keeps the sum of the requested sizes within `total`.
fn fair_share(mut requests: Vec<usize>, total: usize) -> usize {
    if requests.iter().sum::<usize>() <= total {
        return usize::MAX;
    }
    sort::ascending(&mut requests);
    let (mut left, mut count) = (total, requests.len());
    for request in requests {
        if request > left / count {
            break;
        }
        (left, count) = (left - request, count - 1);
    }
    (left / count.max(1)).max(SHARE_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: usize = 1024 * 1024;

    /// What rings hold in the end that would keep so much each.
    fn settle(requests: &[(usize, bool)], total_max: usize) -> Vec<usize> {
        let mut shares = Shares::default();
        let mut held = requests.to_vec();
        for _ in 0..8 {
            let holdings: Vec<_> = held.iter().map(|(bytes, live)| Holding { bytes: *bytes, live: *live }).collect();
            shares = shares.next(&holdings, 8 * MIB, total_max);
            held = requests.iter().map(|(request, live)| ((*request).min(shares.of(*live)), *live)).collect();
        }
        held.into_iter().map(|(bytes, _)| bytes).collect()
    }

    #[test]
    fn few_rings_keep_what_they_like() {
        assert_eq!(settle(&[(8 * MIB, true); 32], 256 * MIB), [8 * MIB; 32]);
    }

    #[test]
    fn live_tracks_give_way_first_and_small_rings_last() {
        let mut requests = vec![(8 * MIB, false); 20];
        requests.extend([(8 * MIB, true); 100]);
        requests.extend([(10_000, true); 300]);
        let held = settle(&requests, 256 * MIB);
        assert!(held[..20].iter().all(|bytes| *bytes == 8 * MIB));
        assert!(held[20..120].iter().all(|bytes| *bytes < MIB));
        assert!(held[120..].iter().all(|bytes| *bytes == 10_000));
    }

    #[test]
    fn kept_tracks_share_what_the_others_leave() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let total = 256 * MIB;
            let mut rng = fastrand::Rng::with_seed(seed);
            let others = rng.usize(..128 * MIB);
            let wanted: Vec<usize> = (0..rng.usize(1..12)).map(|_| 1 << rng.usize(10..30)).collect();
            let mut kept = vec![0; wanted.len()];
            for _ in 0..200 {
                let room = 8 * MIB + history_share(&kept, others, 8 * MIB, total);
                for (memory, wanted) in kept.iter_mut().zip(&wanted) {
                    *memory = (*memory + 2 * MIB).min(*wanted).min(room);
                }
            }
            let (held, requested) = (kept.iter().sum::<usize>(), wanted.iter().sum::<usize>());
            assert!(held + others <= total, "seed {seed}: {kept:?}");
            assert!(held >= requested.min((total - others) / 2), "seed {seed}: {kept:?} of {wanted:?}");
        }
    }

    proptest! {
        #[test]
        fn together_they_keep_no_more_than_the_bound(
            requests in proptest::collection::vec((0..8 * MIB, any::<bool>()), 1..600)
        ) {
            let held: usize = settle(&requests, 256 * MIB).into_iter().sum();
            let requested: usize = requests.iter().map(|(request, _)| request).sum();
            prop_assert!(held <= 256 * MIB, "{held}");
            prop_assert!(held >= requested.min(128 * MIB), "{held} of {requested}");
        }
    }
}
