//! The price list: processor time and bytes on the wire of each kind of work.
//!
//! The figures are those of a release build on one core. `docs/internals/simulation.md` says how each was measured.

use crate::queue::Nanos;

const US: Nanos = 1_000;

/// Processor time of a wake-up: the context switch, cold caches, the runtime's polling.
pub(crate) const WAKE: Nanos = 70 * US;
/// Processor time of one write to a socket, through TLS and the kernel's TCP.
pub(crate) const WRITE: Nanos = 35 * US;
/// Processor time of one read from a socket.
pub(crate) const READ: Nanos = 20 * US;
/// Processor time to decode and handle one message or batch of frames, apart from its length.
pub(crate) const MESSAGE: Nanos = 5 * US;
/// Processor time to encode, encrypt and copy one byte of a control message.
pub(crate) const CONTROL_BYTE_OUT: Nanos = 4;
/// Processor time to decrypt, decode and apply one byte of a control message.
pub(crate) const CONTROL_BYTE_IN: Nanos = 28;
/// Processor time for one byte of a data stream or of a probe's padding, at either end.
pub(crate) const BULK_BYTE: Nanos = 1;
/// Processor time of one Ed25519 signature.
pub(crate) const SIGN: Nanos = 25 * US;
/// Processor time to verify one Ed25519 signature.
pub(crate) const VERIFY: Nanos = 50 * US;
/// Processor time to look after one track at a tick.
pub(crate) const TEND_TRACK: Nanos = 3 * US;

/// Processor time of the cryptography of a handshake, at either end.
pub(crate) const HANDSHAKE_CRYPTO: Nanos = 600 * US;
/// Processor time of each flight of a handshake at its receiver, apart from cryptography and the wake-up.
pub(crate) const FLIGHT: Nanos = 400 * US;
/// Round trips of a handshake after that of TCP: protocol negotiation, TLS, the multiplexer, admission, the first stream.
pub(crate) const HANDSHAKE_ROUND_TRIPS: u8 = 5;
/// Bytes on the wire for a connection, both directions together, from the SYN to the last FIN.
pub(crate) const HANDSHAKE_BYTES: u64 = 8_500;
/// Processor time to open a stream on an existing connection, at either end.
pub(crate) const STREAM: Nanos = 100 * US;
/// Bytes on the wire to open a stream, from either end.
pub(crate) const STREAM_BYTES: u64 = 200;

/// Bytes that the multiplexer (12) and a TLS record (22) add to a write.
pub(crate) const RECORD_BYTES: u64 = 34;
/// Bytes of the Ethernet, IP and TCP headers of a segment, and so of a bare ACK.
pub(crate) const HEADER_BYTES: u64 = 66;
/// Payload of a full TCP segment.
pub(crate) const SEGMENT_BYTES: u64 = 1_448;
/// Bytes of bare ACKs for each segment: about every second one is acknowledged by a packet of its own.
pub(crate) const ACK_BYTES: u64 = HEADER_BYTES / 2;
