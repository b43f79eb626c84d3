//! One time line for streams whose sources start again.

use super::{Kind, Sample, TICKS_PER_S};

/// A step forth that is longer is no pause but another clock, in ticks.
const STEP_MAX: i64 = 10 * TICKS_PER_S;
/// A step back that is longer, too.
const BACK_MAX: i64 = TICKS_PER_S / 2;

/// Puts samples one after the other, beginning at 0, whatever their source's clock does. Players that got one beginning
/// cannot follow a clock that jumps. Before the first key frame of a video nothing is let through.
#[derive(Debug, Default)]
pub struct Timeline {
    /// Whether there is video, which decides where one can begin.
    has_video: bool,
    /// What is added to times, and what was before.
    shift: Option<i64>,
    before: Option<i64>,
    /// When the last sample began and was over: video, sound.
    lasts: [Option<(i64, i64)>; 2],
}

impl Timeline {
    /// Another source, or the same one started again, begins with the next sample.
    pub fn restart(&mut self, has_video: bool) {
        self.has_video = has_video;
        self.before = None;
        self.shift = None;
    }

    /// Puts a sample in its place; `None` if it has none.
    pub fn place(&mut self, mut sample: Sample) -> Option<Sample> {
        let last = self.lasts[sample.kind as usize];
        let newest = self.lasts.iter().flatten().map(|(_, end)| *end).max().unwrap_or(0);
        let fits = |shift: &i64| {
            let time = sample.time.saturating_add(*shift);
            // Sound may have paused, or come later, while the video went on.
            time.saturating_sub(last.map_or(0, |(_, end)| end)) >= -BACK_MAX && time.saturating_sub(newest) < STEP_MAX
        };
        let shift = match self.shift.filter(fits).or(self.before.filter(fits)) {
            Some(shift) => shift,
            None => {
                if self.has_video && !(sample.kind == Kind::Video && sample.key) {
                    return None;
                }
                let shift = self.next_source_at(newest).saturating_sub(sample.time);
                self.before = self.shift.replace(shift);
                shift
            }
        };
        let time = sample.time.saturating_add(shift);
        // Sound from before the first picture, or what comes twice.
        if time < 0 || last.is_some_and(|(begin, _)| time <= begin) {
            return None;
        }
        sample.time = time;
        self.lasts[sample.kind as usize] = Some((time, sample.end()));
        Some(sample)
    }

    /// When a source that has started again begins: after all that was placed, and where there is sound, two pictures after the
    /// last one. The sound mostly has a hole there, and at a hole browsers drop pictures up to the next key frame (Media Source
    /// Extensions, coded frame processing). So they have to meet a hole before the first key frame.
    fn next_source_at(&self, newest: i64) -> i64 {
        match self.lasts {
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
