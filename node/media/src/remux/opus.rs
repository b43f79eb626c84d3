//! Opus: the duration of a packet (RFC 6716, 3.1), and the framing of packets in MPEG-TS.

use bytes::{BufMut, Bytes};

use super::{Codec, Stream};

/// The sample rate of Opus, in Hz. It does not depend on the rate of the encoder's input.
pub(super) const RATE: u32 = 48_000;

/// A packet of 20 ms whose CELT frame has the silence flag (RFC 6716, 4.3). It fits streams of one or two channels.
pub(super) const SILENCE: &[u8] = &[0xF8, 0xFF, 0xFE];
pub(super) const SILENCE_TICKS: i64 = super::TICKS_PER_S / 50;

/// Streams, coupled streams and their mapping for 3 to 8 channels (RFC 7845, 5.1.1.2).
const LAYOUTS: [&[u8]; 6] = [
    &[2, 1, 0, 2, 1],
    &[2, 2, 0, 1, 2, 3],
    &[3, 2, 0, 4, 1, 2, 3],
    &[4, 2, 0, 4, 1, 2, 3, 5],
    &[4, 3, 0, 4, 1, 2, 3, 5, 6],
    &[5, 3, 0, 6, 1, 2, 3, 4, 5, 7],
];

/// A stream with `channels` channels, at most 8, in the default layout.
pub(super) fn stream(channels: u8) -> Stream {
    let layout = usize::from(channels).checked_sub(3).and_then(|index| LAYOUTS.get(index).copied());
    let mut config = vec![0, channels];
    config.put_u16(0);
    config.put_u32(RATE);
    config.put_slice(&[0, 0, layout.is_some().into()]);
    config.put_slice(layout.unwrap_or_default());
    from_config(config.into())
}

/// Parses an identification header (RFC 7845, 5.1). The header's numbers are little-endian.
pub(super) fn from_head(head: &[u8]) -> Option<Stream> {
    let mut config = head.strip_prefix(b"OpusHead").filter(|fields| fields.len() >= 11)?.to_vec();
    config[0] = 0;
    [2..4, 4..8, 8..10].into_iter().for_each(|field| config[field].reverse());
    Some(from_config(config.into()))
}

/// The stream that the content of a `dOps` box describes.
pub(super) fn from_config(config: Bytes) -> Stream {
    let channels = config.get(1).copied().unwrap_or(2).into();
    Stream { codec: Codec::Opus, config, size: (0, 0), rate: RATE, channels }
}

/// The duration of `packet`, in audio samples.
pub(super) fn samples(packet: &[u8]) -> u32 {
    let Some(head) = packet.first() else { return 0 };
    let kind = u32::from(head >> 3);
    let frame = match kind {
        0..12 => [480, 960, 1920, 2880][kind as usize % 4],
        12..16 => [480, 960][kind as usize % 2],
        _ => [120, 240, 480, 960][kind as usize % 4],
    };
    let frames = match head & 3 {
        0 => 1,
        1 | 2 => 2,
        _ => packet.get(1).map_or(1, |count| u32::from(count & 0x3F)),
    };
    frame * frames
}

/// Removes the next control header from `rest`, and returns the packet that follows it.
pub(super) fn take_packet<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (head, mut behind) = rest.split_first_chunk::<2>()?;
    if head[0] != 0x7F || head[1] & 0xE0 != 0xE0 {
        return None;
    }
    let mut length = 0;
    loop {
        let (byte, more) = behind.split_first()?;
        (length, behind) = (length + usize::from(*byte), more);
        if *byte != 0xFF {
            break;
        }
    }
    // Skip the optional start and end trim fields.
    let trims = 2 * usize::from(head[1] >> 4 & 1) + 2 * usize::from(head[1] >> 3 & 1);
    let mut behind = behind.get(trims..)?;
    if head[1] & 4 != 0 {
        let (extension, more) = behind.split_first()?;
        behind = more.get(usize::from(*extension)..)?;
    }
    let (packet, behind) = behind.split_at_checked(length)?;
    *rest = behind;
    Some(packet)
}

/// Prefixes `packet` with its control header.
pub(super) fn with_head(packet: &[u8]) -> Vec<u8> {
    let mut out = vec![0x7F, 0xE0];
    out.resize(2 + packet.len() / 0xFF, 0xFF);
    out.push((packet.len() % 0xFF) as u8);
    out.put_slice(packet);
    out
}
