//! Splits a client's binary WebSocket frames into small complete messages.
//!
//! `tokio-websockets` holds a message until it is complete, and closes the connection beyond its limit. MQTT does not care where
//! messages end, so the server sees a large packet arrive, and can skip it as it does over TCP.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, ReadBuf};

/// Largest fragment, in bytes. It is a multiple of the length of a mask, so each fragment has the mask of its frame.
pub(super) const FRAGMENT_BYTES: usize = 32 * 1024;
/// The bits of a frame's first byte (RFC 6455, 5.2), and the bit of the second that announces a mask.
const FINAL: u8 = 0x80;
const OPCODE: u8 = 0x0f;
const CONTINUATION: u8 = 0;
const BINARY: u8 = 2;
const MASKED: u8 = 0x80;

/// The reading half of a connection, with its frames split.
pub(super) struct FrameSplitter<S> {
    stream: S,
    /// The header of the client's frame, as far as it has come.
    header: Vec<u8>,
    /// The unread rest of the header of a fragment.
    unread: Vec<u8>,
    /// The bytes of payload that are still to come in this fragment, and behind it in the frame.
    in_fragment: usize,
    behind: u64,
}

impl<S> FrameSplitter<S> {
    pub(super) const fn new(stream: S) -> Self {
        Self { stream, header: Vec::new(), unread: Vec::new(), in_fragment: 0, behind: 0 }
    }

    /// The lengths of the header's extended length and of its mask, if its first two bytes have come.
    fn fields(&self) -> (usize, usize) {
        let second = self.header.get(1).copied().unwrap_or(0);
        let extended = match second & !MASKED {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        (extended, if second & MASKED == 0 { 0 } else { 4 })
    }

    fn begin_fragment(&mut self) {
        let first = self.header[0];
        self.in_fragment = self.behind.min(FRAGMENT_BYTES as u64) as usize;
        self.behind -= self.in_fragment as u64;
        self.unread.push(if matches!(first & OPCODE, CONTINUATION | BINARY) {
            (first & !OPCODE) | FINAL | BINARY
        } else {
            first
        });
        let masked = self.header[1] & MASKED;
        if self.in_fragment < 126 {
            self.unread.push(masked | self.in_fragment as u8);
        } else {
            self.unread.push(masked | 126);
            self.unread.extend((self.in_fragment as u16).to_be_bytes());
        }
        let (extended, _) = self.fields();
        self.unread.extend_from_slice(&self.header[2 + extended..]);
        if self.behind == 0 {
            self.header.clear();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FrameSplitter<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.unread.is_empty() && this.in_fragment == 0 {
            let (extended, mask) = this.fields();
            let missing = 2 + extended + mask - this.header.len();
            if missing > 0 {
                let mut bytes = [0; 12];
                let mut part = ReadBuf::new(&mut bytes[..missing]);
                ready!(Pin::new(&mut this.stream).poll_read(context, &mut part))?;
                if part.filled().is_empty() {
                    return Poll::Ready(Ok(()));
                }
                this.header.extend_from_slice(part.filled());
                continue;
            }
            if this.behind == 0 {
                this.behind = match &this.header[2..2 + extended] {
                    [] => (this.header[1] & !MASKED).into(),
                    length => length.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
                };
            }
            this.begin_fragment();
        }
        if !this.unread.is_empty() {
            let length = this.unread.len().min(buffer.remaining());
            buffer.put_slice(this.unread.drain(..length).as_slice());
            return Poll::Ready(Ok(()));
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(this.in_fragment.min(buffer.remaining())));
        ready!(Pin::new(&mut this.stream).poll_read(context, &mut part))?;
        let length = part.filled().len();
        buffer.advance(length);
        this.in_fragment -= length;
        Poll::Ready(Ok(()))
    }
}
