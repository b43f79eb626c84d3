//! Pacing a stream without remuxing it: MPEG-TS by its video timestamps, Matroska by its block timestamps.

use bytes::{Buf, BytesMut};

use super::{
    super::{
        ebml::{Element, UNKNOWN, number},
        fields::u16_at,
        packets::Packets,
        psi,
        ts::{Packet, Pes},
    },
    PAUSE_MAX,
    programs::Programs,
};

/// A step longer than this in MPEG-TS is a clock jump, in ticks: 10 s.
const STEP_MAX: u64 = 900_000;
/// The Matroska elements whose children hold times: segment, info, cluster, block group.
const PARENTS: [u32; 4] = [0x1853_8067, 0x1549_A966, 0x1F43_B675, 0xA0];
const TIME_SCALE: u32 = 0x2A_D7B1;
const CLUSTER_TIME: u32 = 0xE7;
const BLOCKS: [u32; 2] = [0xA1, 0xA3];
/// Maximum size of an integer element, or of a block's track number and timestamp, in bytes.
const FIELD_BYTES_MAX: u64 = 10;

/// Cuts a stream into parts, and gives each part the time at which it is to be sent.
#[derive(Debug)]
pub(super) struct Pacer {
    format: Format,
    /// The last timestamp in the stream. `ticks` is the playing time from the beginning up to that timestamp.
    last: Option<i64>,
    ticks: i64,
}

#[derive(Debug)]
enum Format {
    Ts {
        packets: Packets,
        programs: Programs,
        pid: Option<u16>,
    },
    /// Matroska. `left` counts the remaining bytes of the current element; `unit_ns` is the time unit in nanoseconds.
    Matroska {
        held: BytesMut,
        left: u64,
        unit_ns: u64,
        cluster: u64,
    },
}

impl Pacer {
    pub(super) fn ts(stride: usize) -> Self {
        let format = Format::Ts { packets: Packets::new(stride), programs: Programs::default(), pid: None };
        Self { format, last: None, ticks: 0 }
    }

    pub(super) fn matroska() -> Self {
        Self {
            format: Format::Matroska { held: BytesMut::new(), left: 0, unit_ns: 1_000_000, cluster: 0 },
            last: None,
            ticks: 0,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        match &mut self.format {
            Format::Ts { packets, .. } => packets.push(bytes),
            Format::Matroska { held, .. } => held.extend_from_slice(bytes),
        }
    }

    /// Copies the stream to `out` up to its next timestamp, or to the end of the input. Returns the ticks since the
    /// beginning, or `None` if nothing was written.
    pub(super) fn next(&mut self, out: &mut Vec<u8>) -> Option<i64> {
        let before = out.len();
        let (time, step_max) = match &mut self.format {
            Format::Ts { packets, programs, pid } => (copy_to_next_stamp(packets, programs, pid, out), STEP_MAX),
            Format::Matroska { held, left, unit_ns, cluster } => {
                (copy_to_next_block(held, left, unit_ns, cluster, out), PAUSE_MAX as u64)
            }
        };
        if let Some(time) = time {
            let last = *self.last.get_or_insert(time);
            // Reordered pictures step back a little. Only a large step counts as a clock jump.
            if time.abs_diff(last) > step_max || time < last.saturating_sub(90_000) {
                self.last = Some(time);
            } else if time > last {
                (self.ticks, self.last) = (self.ticks.saturating_add(time - last), Some(time));
            }
        }
        (out.len() > before).then_some(self.ticks)
    }
}

/// Copies packets up to the next timestamp of the reference stream.
fn copy_to_next_stamp(
    packets: &mut Packets,
    programs: &mut Programs,
    pid: &mut Option<u16>,
    out: &mut Vec<u8>,
) -> Option<i64> {
    loop {
        let bytes = packets.next()?;
        out.extend_from_slice(&bytes);
        let Some(packet) = Packet::read(&bytes) else { continue };
        if programs.is_table_pid(packet.pid) {
            *pid = programs
                .push(&packet)
                .and_then(|map| psi::reference_stream(&map))
                .map(|reference| reference.pid)
                .or(*pid);
        } else if packet.is_unit_start
            && *pid == Some(packet.pid)
            && let Some(stamp) = Pes::read(packet.payload).and_then(|pes| pes.dts.or(pes.pts))
        {
            return Some(stamp as i64);
        }
    }
}

/// Writes elements up to the beginning of the next block.
fn copy_to_next_block(
    held: &mut BytesMut,
    left: &mut u64,
    unit_ns: &mut u64,
    cluster: &mut u64,
    out: &mut Vec<u8>,
) -> Option<i64> {
    loop {
        let length = usize::try_from(*left).unwrap_or(usize::MAX).min(held.len());
        out.extend_from_slice(&held[..length]);
        held.advance(length);
        *left -= length as u64;
        let element = Element::read(held)?;
        let field = element.body.get(..element.body_bytes.min(FIELD_BYTES_MAX) as usize)?;
        let is_parent = PARENTS.contains(&element.id) || element.body_bytes == UNKNOWN;
        *left = element.head_bytes as u64 + if is_parent { 0 } else { element.body_bytes };
        let value = field.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
        match element.id {
            TIME_SCALE => *unit_ns = value,
            CLUSTER_TIME => *cluster = value,
            id if BLOCKS.contains(&id) => {
                let offset = number(field).and_then(|(_, at)| u16_at(field, at)).unwrap_or(0) as i16;
                let ns = (i128::from(*cluster) + i128::from(offset)).saturating_mul((*unit_ns).into());
                // Write the element header now, so that the caller sees progress.
                let head_bytes = element.head_bytes;
                out.extend_from_slice(&held.split_to(head_bytes));
                *left -= head_bytes as u64;
                return Some(i64::try_from(ns / 100_000 * 9).unwrap_or(0));
            }
            _ => {}
        }
    }
}
