//! AAC in LATM and LOAS (ISO/IEC 14496-3, 1.7), as DVB and ISDB broadcast it.

use super::{
    Stream, aac,
    bits::{Bits, Writer},
    event_queue::EventQueue,
    frames::{Frame, HEAD_BYTES},
};

/// Maximum size of an `AudioSpecificConfig`, in bytes.
const CONFIG_BYTES_MAX: usize = 64;

/// The state of a stream. Only some of its frames repeat the configuration.
#[derive(Debug, Default)]
pub(super) struct Latm {
    stream: Option<Stream>,
}

/// The length of the frame that begins with `head`, if that is a valid header.
pub(super) fn frame_bytes(head: &[u8; HEAD_BYTES]) -> Option<usize> {
    (head[0] == 0x56 && head[1] >> 5 == 7).then(|| 3 + (usize::from(head[1] & 0x1F) << 8 | usize::from(head[2])))
}

impl Latm {
    /// Parses a whole frame. `None` if it is malformed, or comes before the first configuration.
    pub(super) fn frame(&mut self, queue: &mut EventQueue, bytes: &[u8]) -> Option<Frame<'static>> {
        self.element(queue, bytes.get(3..)?)
    }

    /// Parses an `AudioMuxElement`, which is a frame without its sync word and length.
    pub(super) fn element(&mut self, queue: &mut EventQueue, bytes: &[u8]) -> Option<Frame<'static>> {
        let mut bits = Bits::new(bytes);
        if !bits.bit()? {
            self.stream = read_mux_config(&mut bits);
            if self.stream.is_none() {
                queue.leave_out("AAC sound in an unusual form of LATM");
            }
        }
        let stream = self.stream.clone()?;
        let mut length = 0;
        loop {
            let part = bits.number(8)?;
            length += part;
            if part < 0xFF {
                break;
            }
        }
        let data: Vec<u8> = (0..length).map(|_| bits.number(8).map(|byte| byte as u8)).collect::<Option<_>>()?;
        Some(Frame { stream, samples: aac::FRAME_SAMPLES, data: data.into() })
    }
}

/// The stream that a `StreamMuxConfig` from SDP describes. In version 0, what follows the codec's configuration is ignored:
/// GStreamer omits those fields, or puts extensions of the configuration in their place.
pub(super) fn from_config(config: &[u8]) -> Option<Stream> {
    let mut bits = Bits::new(config);
    if bits.bit()? {
        return read_mux_config(&mut Bits::new(config));
    }
    // A packet may hold several frames, but there must be only one program with one layer.
    bits.skip(7);
    bits.number(7).filter(|further| *further == 0)?;
    let config_bits = aac::config_bits(&copy_bits(&mut bits.clone(), 8 * CONFIG_BYTES_MAX))?;
    aac::from_config(copy_bits(&mut bits, config_bits).into())
}

/// Reads a `StreamMuxConfig`. `None` unless it has one program with one layer, and one AAC frame in each LATM frame.
fn read_mux_config(bits: &mut Bits<'_>) -> Option<Stream> {
    let is_version_1 = bits.bit()?;
    if is_version_1 {
        bits.bit().filter(|is_reserved| !is_reserved)?;
        read_value(bits)?;
    }
    bits.skip(1);
    // The counts of additional frames, programs and layers must all be 0.
    bits.number(13).filter(|further| *further == 0)?;
    let config_bits = if is_version_1 {
        read_value(bits)? as usize
    } else {
        aac::config_bits(&copy_bits(&mut bits.clone(), 8 * CONFIG_BYTES_MAX))?
    };
    let config = (config_bits <= 8 * CONFIG_BYTES_MAX).then(|| copy_bits(bits, config_bits))?;
    bits.number(3).filter(|length_type| *length_type == 0)?;
    // The buffer fullness, the length of other data, and a checksum.
    bits.skip(8);
    if bits.bit()? {
        if is_version_1 {
            read_value(bits)?;
        } else {
            while bits.number(9)? >> 8 == 1 {}
        }
    }
    if bits.bit()? {
        bits.skip(8);
    }
    aac::from_config(config.into())
}

/// Reads a number of one to four bytes (`LatmGetValue`).
fn read_value(bits: &mut Bits<'_>) -> Option<u32> {
    let bytes = bits.number(2)? + 1;
    bits.number(8 * bytes)
}

/// Copies up to `count` bits to the beginning of a byte string.
fn copy_bits(bits: &mut Bits<'_>, count: usize) -> Vec<u8> {
    let mut out = Writer::default();
    std::iter::from_fn(|| bits.bit()).take(count).for_each(|bit| out.put(bit.into(), 1));
    out.finish()
}
