//! Converting an encoder's RTMP messages to MPEG-TS.

use bytes::Bytes;

use super::{Event, FlvError, FlvReader, Kind, TsMuxer, muxer::TITLE_BYTES_MAX};

/// Converts the video and audio messages of an RTMP stream to MPEG-TS.
#[derive(Debug, Default)]
pub struct FlvToTs {
    reader: FlvReader,
    muxer: TsMuxer,
    /// The decoder configuration of the video.
    config: Bytes,
    key_frame: Option<Bytes>,
}

impl FlvToTs {
    /// Marks the output for [`is_share`](crate::is_share), and gives it as much of `title` as fits.
    pub fn mark_as_share(&mut self, title: &str) {
        self.muxer.share = Some(title[..title.floor_char_boundary(TITLE_BYTES_MAX)].to_owned());
    }

    /// Adds an RTMP message with its time in milliseconds. Unsupported audio and malformed messages are dropped.
    ///
    /// # Errors
    /// [`FlvError::Video`]: the video codec is unsupported.
    pub fn take(&mut self, kind: Kind, time_ms: u32, body: &Bytes) -> Result<(), FlvError> {
        let taken =
            if kind == Kind::Video { self.reader.video(time_ms, body) } else { self.reader.sound(time_ms, body) };
        taken.or_else(|error| if error == FlvError::Video { Err(error) } else { Ok(()) })
    }

    /// Releases the last picture at the end of the stream.
    pub fn flush(&mut self) {
        self.reader.flush();
        self.reader.queue.flush();
    }

    /// Returns the MPEG-TS packets produced since the last call.
    pub fn output(&mut self) -> Vec<u8> {
        let names = self.reader.queue.left_out().iter().map(String::as_str);
        // List only dropped audio streams. The other names describe single dropped messages.
        self.muxer.name_left_out(&names.filter(|name| name.contains("sound")).collect::<Vec<_>>());
        let mut out = Vec::new();
        while let Some(event) = self.reader.next() {
            match &event {
                Event::Streams(streams) => {
                    self.config = streams.video.as_ref().map(|video| video.config.clone()).unwrap_or_default();
                    self.key_frame = None;
                }
                Event::Sample(sample) if sample.kind == Kind::Video && sample.key => {
                    self.key_frame = Some(sample.data.clone());
                }
                Event::Sample(_) => {}
            }
            self.muxer.write(&mut out, event);
        }
        out
    }

    /// The decoder configuration and the newest key frame of the output, as in MP4. Viewers begin with these.
    #[must_use]
    pub fn key_frame(&self) -> Option<(Bytes, Bytes)> {
        Some((self.config.clone(), self.key_frame.clone()?))
    }

    /// The names of the streams left out, each once, in order of appearance.
    #[must_use]
    pub fn left_out(&self) -> &[String] {
        self.reader.queue.left_out()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            Reader, h264,
            muxer::{is_share, share_title},
        },
        *,
    };

    /// The key frame that comes out for a real one, whose configuration record has the parameter sets as `spoil` leaves them.
    fn key_frame(spoil: impl Fn(&[u8]) -> Vec<u8>) -> Option<(Bytes, Bytes)> {
        let mut reader = Reader::default();
        reader.push(include_bytes!("black.flv")).expect("it is FLV");
        reader.flush();
        let (Some(Event::Streams(streams)), Some(Event::Sample(picture))) = (reader.next(), reader.next()) else {
            panic!("it begins with its streams")
        };
        let config = streams.video.expect("it has video").config;
        let sets: Vec<Vec<u8>> =
            h264::parameter_sets(&config).expect("it is whole").iter().map(|set| spoil(set)).collect();
        let record =
            [&config[..6], &[0, sets[0].len() as u8], &sets[0], &[1, 0, sets[1].len() as u8], &sets[1]].concat();
        let mut pushed = FlvToTs::default();
        for (packet, body) in [(0, &record[..]), (1, &picture.data)] {
            pushed.take(Kind::Video, 0, &[&[0x17, packet, 0, 0, 0], body].concat().into()).expect("it is H.264");
        }
        pushed.flush();
        pushed.output();
        pushed.key_frame()
    }

    #[test]
    fn title_of_a_share_is_cut_between_letters_so_that_the_tables_fit() {
        let file = &include_bytes!("black.flv")[13..];
        for (title, expected) in [(String::new(), None), (format!("a{}", "ü".repeat(99)), Some(TITLE_BYTES_MAX - 1))] {
            let (mut pushed, mut rest) = (FlvToTs::default(), file);
            pushed.mark_as_share(&title);
            while let Some(head) = rest.first_chunk::<11>() {
                let end = 11 + usize::from(u16::from_be_bytes([head[2], head[3]]));
                if head[0] == 9 {
                    pushed.take(Kind::Video, 0, &Bytes::from_static(&rest[11..end])).expect("it is H.264");
                }
                rest = &rest[end + 4..];
            }
            pushed.flush();
            let out = pushed.output();
            assert!(is_share(&out));
            assert_eq!(share_title(&out), expected.map(|length| &title[..length]));
        }
    }

    #[test]
    fn doubled_first_bytes_of_parameter_sets_are_mended() {
        let plain = key_frame(<[u8]>::to_vec);
        assert!(plain.is_some());
        assert_eq!(key_frame(|set| [&set[..1], set].concat()), plain);
    }

    #[test]
    fn there_is_no_key_frame_without_usable_parameter_sets() {
        assert_eq!(key_frame(|set| set[..2].to_vec()), None);
    }
}
