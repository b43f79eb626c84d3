//! The packets of RTP and RTCP (RFC 3550).

use crate::{
    fields::{u16_at, u32_at, u64_at},
    ts::{PACKET_BYTES, SYNC},
};

const SENDER_REPORT: u8 = 200;

/// An RTP packet. The SSRC is left out, since the channel or port identifies the stream.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) has_marker: bool,
    pub(super) payload_type: u8,
    pub(super) sequence: u16,
    pub(super) stamp: u32,
    pub(super) payload: &'a [u8],
}

impl<'a> Packet<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        let head = bytes.first_chunk::<12>().filter(|head| head[0] >> 6 == 2)?;
        let mut begin = 12 + 4 * usize::from(head[0] & 0xF);
        if head[0] & 0x10 != 0 {
            begin += 4 + 4 * usize::from(u16_at(bytes, begin + 2)?);
        }
        let padding = if head[0] & 0x20 != 0 { usize::from(*bytes.last()?) } else { 0 };
        Some(Self {
            has_marker: head[1] & 0x80 != 0,
            payload_type: head[1] & 0x7F,
            sequence: u16_at(head, 2)?,
            stamp: u32_at(head, 4)?,
            payload: bytes.get(begin..bytes.len().checked_sub(padding)?)?,
        })
    }
}

/// The wall clock time of an RTCP sender report in ticks, and the matching RTP timestamp.
pub(super) fn sender_report(bytes: &[u8]) -> Option<(i64, u32)> {
    let wall = u64_at(bytes, 8).filter(|wall| bytes[1] == SENDER_REPORT && *wall > 0)?;
    Some((((u128::from(wall) * 90_000) >> 32) as i64, u32_at(bytes, 16)?))
}

/// An RTCP packet that says only that the receiver `source` is there (RFC 3550, 6.4.2).
#[must_use]
pub fn receiver_report(source: u32) -> Vec<u8> {
    let mut report = [[0x80, 201, 0, 1], source.to_be_bytes()].concat();
    put_name(&mut report, source);
    report
}

/// Appends the source description with a canonical name, which every report must be followed by (RFC 3550, 6.1).
pub(super) fn put_name(report: &mut Vec<u8>, source: u32) {
    report.extend([0x81, 202, 0, 4]);
    report.extend(source.to_be_bytes());
    report.extend(b"\x01\x06banyan\0\0\0\0");
}

/// Strips the RTP header from a datagram that carries whole MPEG-TS packets (RFC 2250). Returns other datagrams unchanged.
#[must_use]
pub fn without_rtp(datagram: &[u8]) -> &[u8] {
    let is_ts = |payload: &&[u8]| {
        !payload.is_empty()
            && payload.chunks(PACKET_BYTES).all(|packet| packet.len() == PACKET_BYTES && packet[0] == SYNC)
    };
    // Plain MPEG-TS that was cut mid-packet may look like an RTP header by chance. Payload type 33 is MPEG-TS.
    let packet = Packet::read(datagram).filter(|packet| matches!(packet.payload_type, 33 | 96..));
    packet.map(|packet| packet.payload).filter(is_ts).unwrap_or(datagram)
}
