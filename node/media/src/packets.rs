//! Splits a byte stream into MPEG-TS packets. The stream may begin mid-packet, have gaps, or have bytes between packets.

use bytes::{Buf, BytesMut};

use super::ts::{PACKET_BYTES, SYNC};

/// Packet sizes in bytes: 188 (plain), 192 (with a timestamp, from camcorders and discs), 204 (with DVB error correction).
const STRIDES: [usize; 3] = [PACKET_BYTES, 192, 204];
/// Bytes examined to recognise MPEG-TS in a stream that does not begin with a packet.
pub(super) const PROBE_BYTES: usize = 2048;
/// The number of consecutive sync bytes that confirms a packet size.
const SYNC_RUN: usize = 7;

/// Detects the packet size from the first [`PROBE_BYTES`] of a stream. `None` if the stream is not MPEG-TS.
pub(super) fn stride(bytes: &[u8]) -> Option<usize> {
    let bytes = &bytes[..bytes.len().min(PROBE_BYTES)];
    // The second condition rejects a plain run of sync bytes: a packet's adaptation field control bits are never both 0.
    let is_packet = |at: usize| bytes.get(at) == Some(&SYNC) && bytes.get(at + 3).is_some_and(|bits| bits & 0x30 != 0);
    let is_text = bytes.iter().all(|byte| *byte != 0 && *byte != 0xFF);
    let has_run = |stride: &usize| (0..bytes.len()).any(|at| (0..SYNC_RUN).all(|index| is_packet(at + index * stride)));
    STRIDES.into_iter().find(has_run).filter(|_| !is_text)
}

/// Splitter of a byte stream into packets.
#[derive(Debug)]
pub(super) struct Packets {
    stride: usize,
    buffer: BytesMut,
    /// Whether the splitter is in sync: the next packet is expected after `skip` more bytes.
    in_sync: bool,
    skip: usize,
}

impl Packets {
    pub(super) fn new(stride: usize) -> Self {
        Self { stride, buffer: BytesMut::new(), in_sync: false, skip: 0 }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Drops the incomplete packet.
    pub(super) fn handle_loss(&mut self) {
        *self = Self::new(self.stride);
    }

    /// The next packet. While in sync, a packet is returned without waiting for the following sync byte.
    pub(super) fn next(&mut self) -> Option<[u8; PACKET_BYTES]> {
        let skip = self.skip.min(self.buffer.len());
        self.buffer.advance(skip);
        self.skip -= skip;
        self.in_sync &= *self.buffer.first()? == SYNC;
        if !self.in_sync {
            let is_sync = |at: usize| self.buffer.get(at).is_none_or(|byte| *byte == SYNC);
            let begins = |at: &usize| is_sync(*at) && is_sync(at + self.stride) && is_sync(at + 2 * self.stride);
            let at = (0..self.buffer.len()).find(begins).unwrap_or(self.buffer.len());
            self.buffer.advance(at);
            self.buffer.get(2 * self.stride)?;
            self.in_sync = true;
        }
        let packet = *self.buffer.first_chunk()?;
        self.buffer.advance(PACKET_BYTES);
        self.skip = self.stride - PACKET_BYTES;
        Some(packet)
    }
}
