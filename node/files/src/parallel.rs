//! A parallel map: spreads blocking work on many small items, such as a `stat` of each file, over a few threads.

use std::{num::NonZero, panic::resume_unwind, sync::LazyLock, thread};

/// Maximum number of threads for work on folders. More would wait for each other in the kernel.
const THREADS_MAX: usize = 4;

/// The number of processors that this process may use.
pub(crate) fn cores() -> usize {
    // Finding it out reads several files of the control group.
    static CORES: LazyLock<usize> = LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get));
    *CORES
}

/// The number of threads for work on folders, the caller's included.
pub(crate) fn threads() -> usize {
    cores().min(THREADS_MAX)
}

/// Runs `work` on up to `count` threads at once, and on the caller's in any case. The caller's result is the first. Blocks.
pub(crate) fn on_threads<R: Send>(count: usize, work: impl Fn() -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let helpers: Vec<_> =
            (1..count).filter_map(|_| thread::Builder::new().spawn_scoped(scope, &work).ok()).collect();
        let mut all = vec![work()];
        all.extend(helpers.into_iter().map(|helper| helper.join().unwrap_or_else(|panic| resume_unwind(panic))));
        all
    })
}

/// The results of `work` for consecutive parts of `items`, in order. A part has at least `part_min` items. Blocks.
pub(crate) fn in_parts<T: Sync, R: Send>(items: &[T], part_min: usize, work: impl Fn(&[T]) -> Vec<R> + Sync) -> Vec<R> {
    if items.len() <= part_min {
        return work(items);
    }
    let (mut parts, work) = (items.chunks(items.len().div_ceil(threads()).max(part_min)), &work);
    thread::scope(|scope| {
        let own = parts.next().unwrap_or_default();
        let helpers: Vec<_> =
            parts.map(|part| (part, thread::Builder::new().spawn_scoped(scope, move || work(part)))).collect();
        let mut all = work(own);
        for (part, helper) in helpers {
            all.extend(helper.map_or_else(|_| work(part), |it| it.join().unwrap_or_else(|panic| resume_unwind(panic))));
        }
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_their_order() {
        for count in [0, 1, 3, 4, 1001] {
            let items: Vec<u32> = (0..count).collect();
            assert_eq!(in_parts(&items, 3, <[u32]>::to_vec), items);
        }
    }
}
