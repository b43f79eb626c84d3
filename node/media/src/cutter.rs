//! Cuts a stream into marked pieces.

use bytes::Bytes;

use super::{
    Container, Format, Kind, Mark, Piece, Step,
    buffer::Buffer,
    container::{Guess, guess},
    packets::{self, PROBE_BYTES},
    ts::Ts,
};

/// Cuts a stream into pieces, and marks each as header, start point or plain data. Concatenated, they equal the input.
///
/// Add input with [`Cutter::push`] and call [`Cutter::next_piece`] until it returns `None`. At the end of the stream,
/// get the remaining pieces with [`Cutter::finish`]. The cutter buffers only bytes that it cannot classify yet: at most
/// [`HEADER_BYTES_MAX`](super::HEADER_BYTES_MAX) for a header, or
/// [`OBJECT_BYTES_MAX`](banyan_proto::relay::OBJECT_BYTES_MAX) for a picture.
#[derive(Debug)]
pub struct Cutter {
    piece_bytes_max: usize,
    buffer: Buffer,
    /// The piece at the front of the buffer, which may still grow.
    open: OpenPiece,
    /// The scanned bytes that follow the open piece.
    span: Span,
    stage: Stage,
    container: Option<Container>,
    ended: bool,
}

#[derive(Debug, Clone, Copy)]
struct OpenPiece {
    bytes: usize,
    kind: Kind,
}

/// A run of bytes of one kind that is not yet in the open piece. It may extend beyond the bytes received.
#[derive(Debug, Clone, Copy)]
struct Span {
    bytes: u64,
    kind: Kind,
}

#[derive(Debug)]
enum Stage {
    /// The container is not detected yet.
    New,
    /// No container was detected at the beginning, but the stream may be MPEG-TS joined in the middle. Holds a copy of
    /// the bytes already passed on.
    Probing(Vec<u8>),
    Known(Box<dyn Format>),
    /// The stream is passed through without scanning.
    PassThrough,
}

impl Cutter {
    /// Creates a cutter. Pieces have at most `piece_bytes_max` bytes (at least 1), except JPEG pictures and audio
    /// sample frames, which are never split.
    #[must_use]
    pub fn new(piece_bytes_max: usize) -> Self {
        Self {
            piece_bytes_max: piece_bytes_max.max(1),
            buffer: Buffer::default(),
            open: OpenPiece { bytes: 0, kind: Kind::Plain },
            span: Span { bytes: 0, kind: Kind::Plain },
            stage: Stage::New,
            container: None,
            ended: false,
        }
    }

    /// Adds the next bytes of the stream. If all earlier pieces were taken, a piece ends where `bytes` ends.
    pub fn push(&mut self, bytes: Bytes) {
        self.buffer.push(bytes);
    }

    /// The next piece, or `None` until more bytes come.
    pub fn next_piece(&mut self) -> Option<Piece> {
        loop {
            if self.span.bytes == 0 {
                let Some(span) = self.scan_span() else { return self.close_piece() };
                self.span = span;
            }
            if self.open.bytes == 0 {
                self.open.kind = self.span.kind;
            } else if !self.span.kind.can_append_to(self.open.kind) {
                return self.close_piece();
            }
            let room = if self.open.kind == Kind::Whole { usize::MAX } else { self.piece_bytes_max };
            let room = (room - self.open.bytes).min(self.buffer.len() - self.open.bytes);
            if room == 0 {
                return self.close_piece();
            }
            let taken = usize::try_from(self.span.bytes).map_or(room, |bytes| bytes.min(room));
            self.open.bytes += taken;
            self.span.bytes -= taken as u64;
            if self.span.kind == Kind::Start {
                self.span.kind = Kind::Plain;
            }
        }
    }

    /// Ends the stream. Call it repeatedly for the remaining pieces, until it returns `None`.
    pub fn finish(&mut self) -> Option<Piece> {
        self.ended = true;
        self.next_piece()
    }

    /// The container, once it is detected.
    #[must_use]
    pub fn container(&self) -> Option<Container> {
        self.container
    }

    /// Scans the bytes after the open piece.
    fn scan_span(&mut self) -> Option<Span> {
        let rest = &self.buffer.as_slice()[self.open.bytes..];
        if rest.is_empty() {
            return None;
        }
        if matches!(self.stage, Stage::New) {
            self.stage = match guess(rest) {
                Guess::More if !self.ended => return None,
                Guess::More | Guess::Unknown => Stage::Probing(Vec::new()),
                Guess::Known(container) => {
                    self.container = Some(container);
                    Stage::Known(container.format(self.piece_bytes_max))
                }
            };
        }
        if let Stage::Probing(seen) = &mut self.stage {
            let taken = rest.len().min(PROBE_BYTES - seen.len());
            seen.extend_from_slice(&rest[..taken]);
            if seen.len() == PROBE_BYTES {
                let stride = packets::stride(seen);
                self.container = stride.map(|_| Container::MpegTs);
                self.stage =
                    stride.map_or(Stage::PassThrough, |stride| Stage::Known(Box::new(Ts::with_stride(stride))));
            }
            return Some(Span { bytes: taken as u64, kind: Kind::Plain });
        }
        if let Stage::Known(format) = &mut self.stage {
            // Limit the scanned bytes, so that the result does not depend on how much input is buffered.
            let shown = &rest[..rest.len().min(format.held_bytes_max())];
            match format.scan(shown) {
                Step::Take(bytes, kind) => {
                    debug_assert!(bytes > 0, "{format:?} goes on");
                    return Some(Span { bytes, kind });
                }
                Step::More if shown.len() < format.held_bytes_max() && !self.ended => return None,
                Step::More | Step::PassThrough => self.stage = Stage::PassThrough,
            }
        }
        Some(Span { bytes: u64::MAX, kind: Kind::Plain })
    }

    /// Ends the open piece.
    fn close_piece(&mut self) -> Option<Piece> {
        let payload = self.buffer.split_to(std::mem::take(&mut self.open.bytes));
        (!payload.is_empty()).then(|| Piece { payload, mark: self.open.kind.mark() })
    }
}

impl Kind {
    /// Whether bytes of this kind may be appended to a piece of the kind `begun`.
    fn can_append_to(self, begun: Self) -> bool {
        match self {
            Self::Plain => matches!(begun, Self::Plain | Self::Start),
            Self::Header => begun == Self::Header,
            Self::Start | Self::Whole => false,
        }
    }

    fn mark(self) -> Mark {
        match self {
            Self::Plain => Mark::Plain,
            Self::Start | Self::Whole => Mark::Start,
            Self::Header => Mark::Header,
        }
    }
}
