//! Converts the RTP packets of a camera's streams to one MPEG-TS.
//!
//! Each stream's clock has its own offset. The offsets come from `RTP-Info` if that header is plausible, else from the
//! arrival times of the first packets. The first sender reports of both streams then correct the offsets in one step.
//! Later reports show how the clocks drift apart. The video is then moved in small steps, so that the sound has no gaps.

use std::time::Duration;

use super::{
    Description,
    packet::{Packet, sender_report},
    parameter,
    reorder::Reorder,
};
use crate::remux::{RtpPacket, RtpReader, TICKS_PER_S, TsMuxer};

/// `RTP-Info` and sender reports are ignored if they disagree with the arrival times by more than this, in ticks.
const SKEW_MAX: u64 = 5 * TICKS_PER_S as u64;
/// Minimum clock correction, in ticks: 20 ms. A smaller one is not worth the gap that it causes.
const CORRECTION_MIN: u64 = 1_800;
/// Maximum correction of drift from one picture to the next, in ticks: 4 ms.
const SLEW_MAX: i64 = 360;
/// A packet at most this many sequence numbers behind the newest one is late or a duplicate.
const LATE_MAX: u16 = 64;

/// Receives the streams of a [`Description`]. A stream is identified by its index in the description.
#[derive(Debug)]
pub struct Receiver {
    streams: Vec<Stream>,
    /// `None` if the only stream is MPEG-TS.
    reader: Option<RtpReader>,
    muxer: TsMuxer,
    out: Vec<u8>,
    /// By how many ticks the last pair of reports found the first stream early. `None` before the first pair.
    last_skew: Option<i64>,
    has_lost: bool,
}

#[derive(Debug, Default)]
struct Stream {
    control: String,
    payload_type: u8,
    rate: u32,
    /// The RTP timestamp at the moment of `PLAY`, from `RTP-Info`.
    play_stamp: Option<u32>,
    /// The last sender report: its wall clock time in ticks, and its RTP timestamp.
    report: Option<(i64, u32)>,
    /// The newest packet: its sequence number, its timestamp, and the clock units since the first packet.
    last: Option<(u16, u32, i64)>,
    /// The time of the first packet, in ticks.
    origin: i64,
    /// The ticks that are still to be added to `origin`.
    drift: i64,
    datagrams: Reorder,
}

impl Receiver {
    /// A receiver of these streams.
    #[must_use]
    pub fn new(description: &Description) -> Self {
        let streams = description.media.iter().map(|medium| Stream {
            control: medium.control.clone().unwrap_or_default(),
            payload_type: medium.payload_type,
            rate: medium.rate,
            ..Stream::default()
        });
        let formats: Option<Vec<_>> = description.media.iter().map(|medium| medium.format.clone()).collect();
        let (streams, reader) = (streams.collect(), formats.map(RtpReader::new));
        let names: Vec<String> = description.left_out.iter().map(|codec| format!("{codec} sound")).collect();
        let mut muxer = TsMuxer::default();
        muxer.name_left_out(&names.iter().map(String::as_str).collect::<Vec<_>>());
        Self { streams, reader, muxer, out: Vec::new(), last_skew: None, has_lost: false }
    }

    /// Applies the `RTP-Info` header of the `PLAY` response. The header is ignored unless it lists all streams.
    pub fn announce(&mut self, info: &str) {
        let play_stamp = |stream: &Stream| {
            let is_own = |entry: &&str| parameter(entry, "url").is_some_and(|url| url.ends_with(&stream.control));
            parameter(info.split(',').find(is_own)?, "rtptime")?.parse().ok()
        };
        let stamps: Option<Vec<u32>> = self.streams.iter().map(play_stamp).collect();
        self.streams
            .iter_mut()
            .zip(stamps.unwrap_or_default())
            .for_each(|(stream, stamp)| stream.play_stamp = Some(stamp));
    }

    /// Adds an RTCP packet of stream `index`. Only sender reports are used.
    pub fn report(&mut self, index: usize, bytes: &[u8]) {
        if let Some(stream) = self.streams.get_mut(index) {
            stream.report = sender_report(bytes).or(stream.report);
        }
    }

    /// Adds an RTP packet; `arrived` is the time since `PLAY`. Returns whether the packet belongs to stream `index`.
    pub fn packet(&mut self, index: usize, bytes: &[u8], arrived: Duration) -> bool {
        let (Some(stream), Some(packet)) = (self.streams.get_mut(index), Packet::read(bytes)) else { return false };
        if packet.payload_type != stream.payload_type {
            return false;
        }
        let Some(lost) = stream.advance(&packet, arrived) else { return true };
        self.has_lost |= lost;
        // If `RTP-Info` is wrong for one stream, do not trust it for the others.
        if stream.play_stamp.is_none() {
            self.streams.iter_mut().for_each(|stream| stream.play_stamp = None);
        }
        self.correct_skew();
        let Some(reader) = &mut self.reader else {
            self.out.extend_from_slice(packet.payload);
            return true;
        };
        let time = self.streams[index].time(packet.stamp).unwrap_or(0);
        reader.push(index, RtpPacket { time, ends: packet.has_marker, lost, payload: packet.payload });
        while let Some(event) = reader.next() {
            self.muxer.write(&mut self.out, event);
        }
        true
    }

    /// As [`Self::packet`], for packets that may come out of order. One that is early waits for [`Self::release`].
    pub fn datagram(&mut self, index: usize, bytes: &[u8], arrived: Duration) -> bool {
        let (Some(stream), Some(packet)) = (self.streams.get_mut(index), Packet::read(bytes)) else { return false };
        let is_own = packet.payload_type == stream.payload_type;
        stream.datagrams.push(packet.sequence, bytes, arrived);
        self.release(arrived);
        is_own
    }

    /// The time since `PLAY` at which [`Self::release`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        self.streams.iter().filter_map(|stream| stream.datagrams.deadline()).min()
    }

    /// Passes on the datagrams that are in order, or have waited long enough for an earlier one.
    pub fn release(&mut self, now: Duration) {
        for index in 0..self.streams.len() {
            while let Some((arrived, bytes)) = self.streams[index].datagrams.pop(now) {
                self.packet(index, &bytes, arrived);
            }
        }
    }

    /// Returns the MPEG-TS produced since the last call.
    pub fn output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Whether packets were missing.
    #[must_use]
    pub const fn has_lost(&self) -> bool {
        self.has_lost
    }

    /// Compares a new pair of sender reports. The first pair delays the stream that is early; moving the other stream back
    /// would overlap earlier output. Later pairs count only if two in a row agree: the camera's wall clock may have been set
    /// between the reports of one pair.
    fn correct_skew(&mut self) {
        let [first, second] = &mut self.streams[..] else { return };
        let wall_at_zero =
            |stream: &Stream| stream.report.and_then(|(wall, stamp)| wall.checked_sub(stream.time(stamp)?));
        let (Some(one), Some(other)) = (wall_at_zero(first), wall_at_zero(second)) else { return };
        (first.report, second.report) = (None, None);
        let is_plausible = (CORRECTION_MIN..SKEW_MAX).contains(&one.abs_diff(other));
        let skew = if is_plausible { one - other } else { 0 };
        match self.last_skew.replace(skew) {
            None => {
                let early = if skew > 0 { first } else { second };
                (early.origin, self.last_skew) = (early.origin.saturating_add(skew.abs()), Some(0));
            }
            Some(last) => first.drift = skew.clamp(last.min(0), last.max(0)),
        }
    }
}

impl Stream {
    /// Records a packet. Returns whether packets before it were lost, or `None` if it is late.
    fn advance(&mut self, packet: &Packet<'_>, arrived: Duration) -> Option<bool> {
        let Some((sequence, stamp, units)) = self.last else {
            let arrived = i64::try_from(arrived.as_micros() * 9 / 100).unwrap_or(0);
            let origin = |stamp| self.ticks(stamp_difference(stamp, packet.stamp));
            let play_stamp = self.play_stamp.filter(|stamp| origin(*stamp).abs_diff(arrived) < SKEW_MAX);
            (self.origin, self.play_stamp) = (play_stamp.map_or(arrived, origin), play_stamp);
            self.last = Some((packet.sequence, packet.stamp, 0));
            return Some(false);
        };
        if sequence.wrapping_sub(packet.sequence) <= LATE_MAX {
            return None;
        }
        // All packets of a picture must get the same time.
        let step_max = (self.ticks(stamp_difference(stamp, packet.stamp)) / 8).clamp(0, SLEW_MAX);
        let step = self.drift.clamp(-step_max, step_max);
        (self.origin, self.drift) = (self.origin.saturating_add(step), self.drift - step);
        self.last = Some((packet.sequence, packet.stamp, units.saturating_add(stamp_difference(stamp, packet.stamp))));
        Some(packet.sequence != sequence.wrapping_add(1))
    }

    /// Converts an RTP timestamp near the newest one to ticks. `None` before the first packet.
    fn time(&self, stamp: u32) -> Option<i64> {
        let (_, last, units) = self.last?;
        self.origin.checked_add(self.ticks(units.checked_add(stamp_difference(last, stamp))?))
    }

    fn ticks(&self, units: i64) -> i64 {
        i64::try_from(i128::from(units) * i128::from(TICKS_PER_S) / i128::from(self.rate)).unwrap_or(0)
    }
}

/// The signed difference between two nearby timestamps, allowing for wrap-around.
fn stamp_difference(from: u32, to: u32) -> i64 {
    (to.wrapping_sub(from) as i32).into()
}
