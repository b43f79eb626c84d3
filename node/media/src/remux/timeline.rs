//! One time line for streams whose clocks jump, stand still or start again.

use super::{Kind, Sample, TICKS_PER_S};

/// A forward step of more than this many ticks is a clock jump rather than a pause.
const STEP_MAX: i64 = 10 * TICKS_PER_S;
/// A backward step of more than this many ticks is a clock jump.
const BACK_STEP_MAX: i64 = TICKS_PER_S / 2;
/// If a stream begins more than this many ticks before its source's first sample, assume that it has a separate clock.
const EARLY_MAX: i64 = 2 * TICKS_PER_S;

/// Maps samples onto one continuous time line from 0, since players cannot follow a clock that jumps. Only pictures
/// before the first key frame, and audio before the beginning, are dropped.
#[derive(Debug, Default)]
pub struct Timeline {
    /// Whether pictures are dropped up to a key frame.
    waits_for_key: bool,
    /// The offsets added to the current source's times: video, audio. They differ if the streams have separate clocks.
    shifts: [Option<i64>; 2],
    /// The start time of the current source on the time line, in ticks.
    source_start: i64,
    /// The start and end time of the last sample of each kind: video, audio.
    last_spans: [Option<(i64, i64)>; 2],
}

impl Timeline {
    /// Notes that a new or restarted source begins with the next sample.
    pub fn restart(&mut self, has_video: bool) {
        (self.waits_for_key, self.shifts) = (has_video, [None; 2]);
    }

    /// Moves a sample onto the time line. `None` if it is dropped.
    pub fn place(&mut self, mut sample: Sample) -> Option<Sample> {
        let (index, is_video) = (sample.kind as usize, sample.kind == Kind::Video);
        if is_video {
            self.waits_for_key &= !sample.key;
            if self.waits_for_key {
                return None;
            }
        }
        let shift = self.choose_shift(&sample);
        let (due, last) = (sample.time.saturating_add(shift), self.last_spans[index]);
        // An audio packet may start a quarter of its duration after the previous one, so that late audio soon catches up.
        let step = if is_video { 1 } else { i64::from(sample.duration / 4).max(1) };
        let earliest = last.map_or(0, |(begin, _)| begin.saturating_add(step));
        if !is_video && due < earliest && self.shifts[index].is_none() {
            return None;
        }
        sample.time = due.max(earliest);
        let late = i32::try_from(sample.time.saturating_sub(due)).unwrap_or(i32::MAX);
        sample.delay = sample.delay.saturating_sub(late).max(0);
        // A picture may have a very long duration. But if no audio covers that time, treat it as a clock jump.
        if is_video
            && let (Some(_), Some((_, sound_end))) = (self.shifts[1], self.last_spans[1])
            && i64::from(sample.duration) > STEP_MAX
            && sample.end().saturating_sub(sound_end) > STEP_MAX
        {
            sample.duration = last.map_or(1, |(begin, end)| (end - begin).clamp(1, TICKS_PER_S) as u32);
        }
        (self.shifts[index], self.last_spans[index]) = (Some(shift), Some((sample.time, sample.end())));
        Some(sample)
    }

    /// Chooses the time offset for `sample`. Takes the video's or the audio's offset, whichever puts the sample nearer to
    /// its expected time. If neither fits, computes a new offset.
    fn choose_shift(&mut self, sample: &Sample) -> i64 {
        let index = sample.kind as usize;
        let (own, other) = (self.shifts[index], self.shifts[1 - index]);
        let newest = self.last_spans.iter().flatten().map(|(_, end)| *end).max().unwrap_or(0);
        let (floor, expected) = match (own, self.last_spans[index]) {
            (Some(_), Some((begin, end))) => (begin - BACK_STEP_MAX, end),
            _ => ((self.source_start - EARLY_MAX).max(newest - 3 * STEP_MAX), newest),
        };
        let time = |shift: &i64| sample.time.saturating_add(*shift);
        // Audio may have paused, or started late, while the video continued.
        let fits = |shift: &i64| time(shift) >= floor && time(shift).saturating_sub(newest) < STEP_MAX;
        let fitting =
            [own, other].into_iter().flatten().filter(fits).min_by_key(|shift| time(shift).abs_diff(expected));
        fitting.unwrap_or_else(|| {
            let at = if own.is_none() && other.is_some() { newest } else { self.next_source_at(newest) };
            if own.is_none() && other.is_none() {
                self.source_start = at;
            }
            at.saturating_sub(sample.time)
        })
    }

    /// The start time of a restarted source, which is after all earlier samples. With audio, it is also at least two picture
    /// durations after the last picture. Audio usually has a gap at a restart. After a gap, browsers drop pictures up to the
    /// next key frame (Media Source Extensions, coded frame processing). So the gap must come before the first key frame.
    fn next_source_at(&self, newest: i64) -> i64 {
        match self.last_spans {
            [Some((begin, end)), Some(_)] => newest.max(end.saturating_add((2 * (end - begin)).min(TICKS_PER_S))),
            _ => newest,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn sample(kind: Kind, second: i64) -> Sample {
        Sample { kind, time: second * TICKS_PER_S, delay: 0, duration: 1, key: second == 0, data: Bytes::new() }
    }

    #[test]
    fn after_a_restart_the_video_has_a_hole_before_its_key_frame() {
        let (mut timeline, picture) = (Timeline::default(), || Sample { duration: 3_600, ..sample(Kind::Video, 0) });
        let times = [(); 2].map(|()| {
            timeline.restart(true);
            [picture(), sample(Kind::Sound, 0)].map(|sample| timeline.place(sample).expect("it has a place").time)
        });
        assert_eq!(times, [[0, 0], [10_800, 10_800]]);
    }

    /// The output times of alternating 40 ms video and audio samples with the input `times`, in milliseconds.
    fn placed(times: impl Iterator<Item = [i64; 2]>) -> Vec<[i64; 2]> {
        let mut timeline = Timeline::default();
        timeline.restart(true);
        let mut is_first = true;
        let mut place = |kind, ms: i64| {
            let key = std::mem::take(&mut is_first);
            let sample = Sample { time: ms * 90, duration: 3_600, key, ..sample(kind, 0) };
            timeline.place(sample).expect("nothing is dropped").time
        };
        times.map(|[video, sound]| [place(Kind::Video, video), place(Kind::Sound, sound)]).collect()
    }

    #[test]
    fn clocks_that_stand_or_jump_cost_no_sample_and_leave_sound_in_step() {
        for jump_ms in [-40, -300, -700, -60_000, 9_990, 10_050, 13_000, 5_000_000] {
            let placed = placed((0..100).map(|at| [40 * at + if at < 50 { 0 } else { jump_ms }; 2]));
            for pair in placed.windows(2) {
                assert!(
                    (0..2).all(|kind| (1..=STEP_MAX + 3_600).contains(&(pair[1][kind] - pair[0][kind]))),
                    "{jump_ms}"
                );
            }
            assert_eq!(placed[99][0], placed[99][1], "{jump_ms}");
        }
    }

    #[test]
    fn sound_on_another_clock_is_put_beside_the_video() {
        for apart_ms in [-9_000_000, -20_000, 20_000, 9_000_000] {
            let placed = placed((0..100).map(|at| [40 * at, 40 * at + apart_ms]));
            assert!(placed.iter().all(|[video, sound]| (sound - video).abs() <= 3_600), "{apart_ms}");
        }
    }

    #[test]
    fn sound_comes_back_after_a_pause_while_the_video_goes_on() {
        let mut timeline = Timeline::default();
        timeline.restart(true);
        for second in 0..60 {
            assert!(timeline.place(sample(Kind::Video, second)).is_some(), "{second}");
            if !(5..40).contains(&second) {
                let placed = timeline.place(sample(Kind::Sound, second)).map(|sample| sample.time);
                assert_eq!(placed, Some(second * TICKS_PER_S));
            }
        }
    }
}
