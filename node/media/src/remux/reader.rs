//! A demuxer that detects the container by itself.

use super::{
    super::{
        container::{Container, Guess, guess},
        packets::{self, PROBE_BYTES},
        ts::PACKET_BYTES,
    },
    Event, FlvReader, RemuxError,
    event_queue::EventQueue,
    geometry::Geometry,
    mp4_in::Mp4Reader,
    ts_in::TsReader,
};

/// A stream of only printable bytes is rejected as text once it has this many bytes.
const TEXT_BYTES: usize = 8;

/// Demuxes MPEG-TS, MP4 or FLV. Push bytes in pieces of any size, then take events until there are none.
#[derive(Debug, Default)]
pub struct Reader {
    /// The first bytes, buffered until the container is detected.
    first_bytes: Vec<u8>,
    container: Option<Demuxer>,
}

#[derive(Debug)]
enum Demuxer {
    /// MPEG-TS, with its packet size.
    Ts(TsReader, usize),
    Mp4(Mp4Reader),
    Flv(Box<FlvReader>),
}

impl Reader {
    /// Adds the next bytes.
    ///
    /// # Errors
    /// The container or the codecs are unsupported. The stream cannot be read at all.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RemuxError> {
        if self.container.is_none() {
            self.first_bytes.extend_from_slice(bytes);
            let found = Demuxer::of(&self.first_bytes);
            self.container = found.inspect_err(|_| self.first_bytes.truncate(PROBE_BYTES))?;
            if self.container.is_some() {
                let first_bytes = std::mem::take(&mut self.first_bytes);
                self.read(&first_bytes);
            }
        } else {
            self.read(bytes);
        }
        if let Some(Demuxer::Ts(reader, _)) = &self.container
            && matches!(reader.stream_counts(), Some((0, 1..)))
        {
            return Err(RemuxError::Codecs);
        }
        Ok(())
    }

    /// Whether remuxing this MPEG-TS might lose some of its video or audio. `None` while that is unknown.
    #[must_use]
    pub fn leaves_out(&self) -> Option<bool> {
        match self.container.as_ref()? {
            Demuxer::Ts(reader, _) => {
                reader.stream_counts().map(|(_, left_out)| left_out > 0 || reader.has_broadcast_sound())
            }
            Demuxer::Mp4(_) | Demuxer::Flv(_) => Some(false),
        }
    }

    /// The next event, or `None` until more bytes come.
    #[expect(clippy::should_implement_trait, reason = "there may be more later")]
    pub fn next(&mut self) -> Option<Event> {
        self.queue()?.next()
    }

    /// Reports a gap after the bytes given so far. Incomplete samples are dropped.
    pub fn handle_loss(&mut self) {
        match &mut self.container {
            Some(Demuxer::Ts(reader, _)) => reader.handle_loss(),
            Some(Demuxer::Mp4(reader)) => reader.handle_loss(),
            Some(Demuxer::Flv(reader)) => reader.handle_loss(),
            None => {}
        }
    }

    /// Releases the samples that are waiting for more input, because the stream has ended or paused.
    pub(super) fn flush(&mut self) {
        match &mut self.container {
            Some(Demuxer::Ts(reader, _)) => reader.flush(),
            Some(Demuxer::Mp4(reader)) => reader.flush_fragment(),
            Some(Demuxer::Flv(reader)) => reader.flush(),
            None => {}
        }
        self.queue().map(EventQueue::flush);
    }

    /// Whether bytes have arrived, but too few to detect the container.
    pub(super) const fn is_undecided(&self) -> bool {
        !self.first_bytes.is_empty()
    }

    /// Whether this is MP4 whose data comes before its index.
    pub(super) const fn is_index_last(&self) -> bool {
        matches!(&self.container, Some(Demuxer::Mp4(reader)) if reader.is_index_last)
    }

    /// The packet size, if the stream is MPEG-TS.
    pub(super) const fn stride(&self) -> Option<usize> {
        if let Some(Demuxer::Ts(_, stride)) = self.container { Some(stride) } else { None }
    }

    pub(super) fn geometry(&self) -> Geometry {
        if let Some(Demuxer::Mp4(reader)) = &self.container { reader.geometry() } else { Geometry::default() }
    }

    /// The names of the streams that are left out.
    pub(super) fn left_out(&self) -> &[String] {
        match &self.container {
            Some(Demuxer::Ts(reader, _)) => reader.queue.left_out(),
            Some(Demuxer::Mp4(reader)) => reader.queue.left_out(),
            Some(Demuxer::Flv(reader)) => reader.queue.left_out(),
            None => &[],
        }
    }

    pub(super) fn queue(&mut self) -> Option<&mut EventQueue> {
        Some(match self.container.as_mut()? {
            Demuxer::Ts(reader, _) => &mut reader.queue,
            Demuxer::Mp4(reader) => &mut reader.queue,
            Demuxer::Flv(reader) => &mut reader.queue,
        })
    }

    fn read(&mut self, bytes: &[u8]) {
        match &mut self.container {
            Some(Demuxer::Ts(reader, _)) => reader.push(bytes),
            Some(Demuxer::Mp4(reader)) => reader.push(bytes),
            Some(Demuxer::Flv(reader)) => reader.push(bytes),
            None => {}
        }
    }
}

impl Demuxer {
    /// The demuxer for a stream that starts with `first_bytes`. `None` if more bytes are needed.
    fn of(first_bytes: &[u8]) -> Result<Option<Self>, RemuxError> {
        let ts = |stride| Self::Ts(TsReader::new(stride), stride);
        let is_text = |bytes: &[u8]| bytes.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
        Ok(Some(match guess(first_bytes) {
            Guess::More => return Ok(None),
            Guess::Known(Container::MpegTs) => ts(PACKET_BYTES),
            Guess::Known(Container::Mp4) => Self::Mp4(Mp4Reader::default()),
            Guess::Known(Container::Flv) => Self::Flv(Box::default()),
            Guess::Known(other) => return Err(RemuxError::Container(Some(other))),
            Guess::Unknown if first_bytes.len() >= TEXT_BYTES && is_text(first_bytes) => {
                return Err(RemuxError::Container(None));
            }
            Guess::Unknown if first_bytes.len() < PROBE_BYTES => return Ok(None),
            Guess::Unknown => ts(packets::stride(first_bytes).ok_or(RemuxError::Container(None))?),
        }))
    }
}
