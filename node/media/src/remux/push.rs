//! Converting an encoder's RTMP messages to MPEG-TS.

use bytes::Bytes;

use super::{FlvError, FlvReader, Kind, TsMuxer};

/// Converts the video and audio messages of an RTMP stream to MPEG-TS.
#[derive(Debug, Default)]
pub struct Pushed {
    reader: FlvReader,
    muxer: TsMuxer,
}

impl Pushed {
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
            self.muxer.write(&mut out, event);
        }
        out
    }

    /// The names of the streams left out, each once, in order of appearance.
    #[must_use]
    pub fn left_out(&self) -> &[String] {
        self.reader.queue.left_out()
    }
}
