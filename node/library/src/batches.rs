//! Splits an update into batches on a disk that has no space for all new files at once.

use std::{cmp::Reverse, collections::BTreeSet};

use banyan_gossip::sort;

/// What it takes to put one file in place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceNeed {
    /// The file's index in the manifest.
    pub file: usize,
    /// The space that the new file takes, which must be free while the old file is still there.
    pub bytes: u64,
    /// The space that the old file frees.
    pub frees: u64,
}

/// The files of `needs` that have to wait for a later batch, if `room` bytes are free and a batch should leave
/// `margin` of them. `None` if no order fits.
///
/// Files that free at least what they take go first, the smallest first: each makes the next more likely to fit. The others
/// follow by what they free, the most first. If any order fits, this one does.
#[must_use]
pub(crate) fn deferred(mut needs: Vec<SpaceNeed>, room: u64, margin: u64) -> Option<BTreeSet<usize>> {
    sort::by_key(&mut needs, |need| {
        if need.frees >= need.bytes { (false, need.bytes, Reverse(0)) } else { (true, 0, Reverse(need.frees)) }
    });
    let mut left = room;
    for need in &needs {
        left = left.checked_sub(need.bytes)?.saturating_add(need.frees);
    }
    if needs.iter().all(|need| need.frees == 0) {
        return Some(BTreeSet::new());
    }
    // The margin is an upper estimate, and must not shrink the batches to single files.
    let bytes_max = room - margin.min(room / 2);
    let mut bytes = 0;
    for (at, need) in needs.iter().enumerate() {
        if at > 0 && bytes + need.bytes > bytes_max {
            return Some(needs[at..].iter().map(|need| need.file).collect());
        }
        bytes += need.bytes;
    }
    Some(BTreeSet::new())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fits_in_some_order(needs: &[SpaceNeed], room: u64) -> bool {
        needs.is_empty()
            || (0..needs.len()).any(|first| {
                let mut rest = needs.to_vec();
                let need = rest.remove(first);
                need.bytes <= room && fits_in_some_order(&rest, room - need.bytes + need.frees)
            })
    }

    proptest! {
        #[test]
        fn instalments_fit_and_end_whenever_any_order_does(
            sizes in prop::collection::vec((0..9_u64, 0..9_u64), 0..6),
            mut room in 0..20_u64,
            margin in 0..5_u64,
        ) {
            let mut needs: Vec<SpaceNeed> =
                sizes.into_iter().enumerate().map(|(file, (bytes, frees))| SpaceNeed { file, bytes, frees }).collect();
            let fits = fits_in_some_order(&needs, room);
            prop_assert_eq!(deferred(needs.clone(), room, margin).is_some(), fits);
            while fits && !needs.is_empty() {
                let later = deferred(needs.clone(), room, margin).expect("the rest fits too");
                let (rest, now): (Vec<SpaceNeed>, Vec<SpaceNeed>) = needs.iter().partition(|need| later.contains(&need.file));
                let bytes: u64 = now.iter().map(|need| need.bytes).sum();
                prop_assert!(!now.is_empty() && bytes <= room);
                room = room - bytes + now.iter().map(|need| need.frees).sum::<u64>();
                needs = rest;
            }
        }
    }
}
