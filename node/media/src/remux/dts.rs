//! Deriving decoding times from presentation times.
//!
//! Pictures may arrive out of presentation order. A picture's decoding time is the earliest presentation time among the
//! pictures still waiting. The reorder depth is learned from the stream; for most cameras it is zero.

/// The maximum reorder depth of H.264 and H.265.
const WAITING_MAX: usize = 16;
/// A step longer than this is a clock jump, in ticks: 10 s.
const STEP_MAX: i64 = 900_000;

/// A generator of decoding times.
#[derive(Debug, Default)]
pub(super) struct DtsGenerator {
    /// The presentation times of the waiting pictures, earliest first.
    waiting: Vec<i64>,
    /// The reorder depth: the number of pictures that wait.
    depth: usize,
    last: Option<i64>,
}

impl DtsGenerator {
    /// Whether pictures have come out of order.
    pub(super) const fn reorders(&self) -> bool {
        self.depth > 0
    }

    /// The decoding time and composition offset of the next picture, whose presentation time is `pts`.
    pub(super) fn place(&mut self, pts: i64, is_key: bool) -> (i64, i32) {
        if self.last.is_some_and(|last| pts.abs_diff(last) > STEP_MAX as u64 || is_key && pts < last) {
            self.waiting.clear();
            self.last = None;
        }
        if self.last.is_some_and(|last| pts < last) {
            self.depth = (self.depth + 1).min(WAITING_MAX);
        }
        let at = self.waiting.partition_point(|waiting| *waiting <= pts);
        self.waiting.insert(at, pts);
        let earliest = self.waiting[0];
        while self.waiting.len() > self.depth {
            self.waiting.remove(0);
        }
        let time = self.last.map_or(earliest, |last| earliest.max(last.saturating_add(1)));
        self.last = Some(time);
        (time, i32::try_from(pts.saturating_sub(time)).unwrap_or(0).max(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(pts: &[i64]) -> Vec<(i64, i32)> {
        let mut order = DtsGenerator::default();
        pts.iter().map(|pts| order.place(pts * 100, false)).collect()
    }

    #[test]
    fn pictures_in_their_order_are_decoded_when_they_are_shown() {
        assert_eq!(placed(&[0, 1, 2, 3]), [(0, 0), (100, 0), (200, 0), (300, 0)]);
        assert_eq!(placed(&[5, 6, 90_000, 90_001]), [(500, 0), (600, 0), (9_000_000, 0), (9_000_100, 0)]);
    }

    #[test]
    fn pictures_out_of_order_are_shown_at_their_time_once_that_is_learned() {
        // Two pictures refer to the one that comes before them and is shown after them.
        let pts: Vec<i64> = (0..10).flat_map(|group| [3, 1, 2].map(|at| 3 * group + at)).collect();
        let placed = placed(&pts);
        assert!(placed.windows(2).all(|pair| pair[0].0 < pair[1].0), "{placed:?}");
        for ((time, delay), pts) in placed.iter().zip(&pts).skip(6) {
            assert_eq!(time + i64::from(*delay), pts * 100, "{placed:?}");
        }
    }
}
