//! Takes a stream out of whatever container it is in.

use super::{
    super::container::{Container, Guess, guess},
    Event, FlvReader, RemuxError,
    mp4_in::Mp4Reader,
    ts_in::TsReader,
};

/// Takes streams out of MPEG-TS, fragmented MP4 or FLV: give it bytes in any pieces, and take events until there are none.
#[derive(Debug, Default)]
pub struct Reader {
    /// The beginning, until the container is known.
    begun: Vec<u8>,
    container: Option<Inner>,
}

#[derive(Debug)]
enum Inner {
    Ts(TsReader),
    Mp4(Mp4Reader),
    Flv(FlvReader),
}

impl Reader {
    /// Takes the next bytes.
    ///
    /// # Errors
    /// The stream is in none of the known containers, or coded otherwise. Nothing can be read of it.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RemuxError> {
        if self.container.is_none() {
            self.begun.extend_from_slice(bytes);
            self.container = Some(match guess(&self.begun) {
                Guess::More => return Ok(()),
                Guess::Known(Container::MpegTs) => Inner::Ts(TsReader::default()),
                Guess::Known(Container::Mp4) => Inner::Mp4(Mp4Reader::default()),
                Guess::Known(Container::Flv) => Inner::Flv(FlvReader::default()),
                Guess::Known(other) => return Err(RemuxError::Container(Some(other))),
                Guess::Unknown => return Err(RemuxError::Container(None)),
            });
            let begun = std::mem::take(&mut self.begun);
            self.read(&begun);
        } else {
            self.read(bytes);
        }
        if let Some(Inner::Ts(reader)) = &self.container
            && matches!(reader.counts(), Some((0, 1..)))
        {
            return Err(RemuxError::Codecs);
        }
        Ok(())
    }

    /// Whether some of the video and sound cannot be taken out of MPEG-TS. `None` while that is unknown.
    #[must_use]
    pub fn leaves_out(&self) -> Option<bool> {
        match self.container.as_ref()? {
            Inner::Ts(reader) => reader.counts().map(|(_, left_out)| left_out > 0),
            Inner::Mp4(_) | Inner::Flv(_) => Some(false),
        }
    }

    /// The next event, or `None` until more bytes come.
    #[expect(clippy::should_implement_trait, reason = "there may be more later")]
    pub fn next(&mut self) -> Option<Event> {
        match self.container.as_mut()? {
            Inner::Ts(reader) => reader.next(),
            Inner::Mp4(reader) => reader.next(),
            Inner::Flv(reader) => reader.next(),
        }
    }

    /// Something is missing behind what was given: what goes on with a beginning that has come is left out.
    pub fn lose(&mut self) {
        match &mut self.container {
            Some(Inner::Mp4(reader)) => reader.lose(),
            Some(Inner::Flv(reader)) => reader.lose(),
            // Its packets count themselves.
            Some(Inner::Ts(_)) | None => {}
        }
    }

    fn read(&mut self, bytes: &[u8]) {
        match &mut self.container {
            Some(Inner::Ts(reader)) => reader.push(bytes),
            Some(Inner::Mp4(reader)) => reader.push(bytes),
            Some(Inner::Flv(reader)) => reader.push(bytes),
            None => {}
        }
    }
}
