//! Stable sorting without monomorphisation, to reduce code size and build time.
//!
//! The sorts of the standard library are compiled anew for each element type and closure, and each copy is large. These
//! functions share one copy, which sorts indices. They allocate, and compare through a pointer, so code that sorts for each
//! message, or sorts all files of a package, uses the standard library instead.

use std::cmp::Ordering;

/// As [`slice::sort`].
pub fn ascending<T: Ord>(items: &mut [T]) {
    by(items, T::cmp);
}

/// As [`slice::sort_by_key`].
pub fn by_key<T, K: Ord>(items: &mut [T], mut key: impl FnMut(&T) -> K) {
    by(items, |a, b| key(a).cmp(&key(b)));
}

/// As [`slice::sort_by_cached_key`].
pub fn by_cached_key<T, K: Ord>(items: &mut [T], key: impl FnMut(&T) -> K) {
    if items.len() > 1 {
        let keys: Vec<K> = items.iter().map(key).collect();
        let order = order(items.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        arrange(order, &mut |a, b| items.swap(a, b));
    }
}

/// As [`slice::sort_by`].
pub fn by<T>(items: &mut [T], mut compare: impl FnMut(&T, &T) -> Ordering) {
    if items.len() > 1 {
        let order = order(items.len(), &mut |a, b| compare(&items[a], &items[b]));
        arrange(order, &mut |a, b| items.swap(a, b));
    }
}

/// The indices below `len`, sorted.
fn order(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the item at `order[index]` to `index`, one cycle of the permutation after the other.
fn arrange(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut index = start;
        while order[index] != start {
            let source = order[index];
            swap(index, source);
            order[index] = index;
            index = source;
        }
        order[index] = index;
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        // Few keys make many ties, in which the second field shows the order.
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(items in vec((0..8_u8, any::<u8>()), 0..100)) {
            let (mut expected, mut plain, mut cached) = (items.clone(), items.clone(), items);
            expected.sort_by_key(|item| item.0);
            by_key(&mut plain, |item| item.0);
            by_cached_key(&mut cached, |item| item.0);
            prop_assert_eq!(&plain, &expected);
            prop_assert_eq!(&cached, &expected);

            expected.sort();
            ascending(&mut plain);
            prop_assert_eq!(plain, expected);
        }
    }
}
