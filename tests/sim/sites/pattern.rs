//! When the bytes of a track with a rate are published.

/// Pictures a second.
const PICTURES_PER_S: f64 = 25.0;
/// The pictures from one key frame to the next.
const GROUP: u64 = 50;
/// A key frame is so many times as large as another picture.
const KEY_FRAME: u64 = 8;
/// The pictures of a film are so many times as large as those of a slide.
const FILM_TO_SLIDE: f64 = 25.0;

/// How a track's bytes are spread over time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Pattern {
    /// Evenly.
    Steady,
    /// As 25 pictures a second, with a key frame every two seconds.
    Video,
    /// As video that shows a still slide for so many seconds, and then a film.
    SlideThenFilm(f64),
}

impl Pattern {
    /// The bytes that are due `seconds` after the start of a track of `mbit`.
    #[must_use]
    pub fn bytes_due(self, mbit: f64, seconds: f64) -> f64 {
        let played = match self {
            Self::Steady => seconds,
            Self::Video => video_due(seconds),
            Self::SlideThenFilm(slide) => {
                let of_slide = video_due(seconds.min(slide));
                of_slide / FILM_TO_SLIDE + video_due(seconds) - of_slide
            }
        };
        played * mbit * 125_000.0
    }

    /// The time since the start at which more than `bytes` are due, to a microsecond.
    #[must_use]
    pub fn time_of(self, mbit: f64, bytes: f64) -> f64 {
        let mut early = 0.0;
        let mut late = 1.0;
        while self.bytes_due(mbit, late) <= bytes {
            late *= 2.0;
        }
        while late - early > 1e-6 {
            let middle = f64::midpoint(early, late);
            if self.bytes_due(mbit, middle) > bytes {
                late = middle;
            } else {
                early = middle;
            }
        }
        late
    }
}

/// The size of the pictures up to `seconds`, as seconds at the mean rate. The first picture is a key frame.
fn video_due(seconds: f64) -> f64 {
    let pictures = (seconds * PICTURES_PER_S) as u64 + 1;
    let size = pictures + pictures.div_ceil(GROUP) * (KEY_FRAME - 1);
    let mean = (GROUP + KEY_FRAME - 1) as f64 / GROUP as f64;
    size as f64 / mean / PICTURES_PER_S
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn video_keeps_its_mean_rate_and_has_key_frames() {
        let due = |seconds| Pattern::Video.bytes_due(2.0, seconds);
        assert!((due(19.99) / 5e6 - 1.0).abs() < 1e-9);
        assert!(((due(2.01) - due(1.99)) / (due(2.05) - due(2.01)) - 8.0).abs() < 1e-9);
        assert!((Pattern::Video.time_of(2.0, due(1.99)) - 2.0).abs() < 1e-5);
        assert!((Pattern::SlideThenFilm(10.0).bytes_due(2.0, 9.99) / 100_000.0 - 1.0).abs() < 1e-9);
    }
}
