//! Packetizing samples for RTP, and describing their streams in SDP: the reverse of the readers of RTP.

use data_encoding::{BASE64, HEXLOWER};

use super::{Codec, Kind, Sample, Stream, nals, rescale};

/// Largest payload of a packet, in bytes. A receiver can pass such packets on by UDP without fragmentation.
const PAYLOAD_BYTES_MAX: usize = 1400;

/// The RTP packetizer of one stream.
#[derive(Debug, Clone)]
pub(crate) struct Packetizer {
    stream: Stream,
    /// The codec's name in SDP.
    name: &'static str,
}

impl Packetizer {
    /// `None` if there is no payload format for the stream here.
    pub(crate) fn new(stream: &Stream) -> Option<Self> {
        let name = match stream.ts_type()? {
            0x1B => "H264",
            0x24 => "H265",
            0x0F => "MPEG4-GENERIC",
            0x06 if stream.channels <= 2 => "opus",
            0x03 => "MPA",
            0x81 => "AC3",
            _ => return None,
        };
        Some(Self { stream: stream.clone(), name })
    }

    /// Whether a receiver of `other`'s description can decode this stream. Key frames carry their parameter sets.
    pub(crate) fn can_follow(&self, other: &Self) -> bool {
        self.name == other.name && (self.stream.rate == 0 || self.stream == other.stream)
    }

    pub(crate) fn payload_type(&self) -> u8 {
        match self.name {
            "MPA" => 14,
            "H264" | "H265" => 96,
            _ => 97,
        }
    }

    /// The RTP timestamp of a time in ticks.
    pub(crate) fn stamp(&self, ticks: i64) -> u32 {
        rescale(ticks, 90_000, self.clock_rate()) as u32
    }

    fn clock_rate(&self) -> u32 {
        if self.stream.rate == 0 || self.name == "MPA" { 90_000 } else { self.stream.rate }
    }

    /// The stream's media section, without its control URL.
    pub(crate) fn describe(&self) -> String {
        let (number, name, rate) = (self.payload_type(), self.name, self.clock_rate());
        let sets = self.sets();
        let listed = |is_wanted: &dyn Fn(u8) -> bool| {
            let wanted = sets.iter().filter(|set| set.first().is_some_and(|head| is_wanted(*head)));
            wanted.map(|set| BASE64.encode(set)).collect::<Vec<_>>().join(",")
        };
        let (channels, parameters) = match name {
            "H264" => {
                let (profile, sets) =
                    (HEXLOWER.encode(self.stream.config.get(1..4).unwrap_or_default()), listed(&|_| true));
                (None, format!("packetization-mode=1;profile-level-id={profile};sprop-parameter-sets={sets}"))
            }
            "H265" => {
                let [vps, sps, pps] = [32, 33, 34].map(|kind| listed(&|head| head >> 1 & 0x3F == kind));
                (None, format!("sprop-vps={vps};sprop-sps={sps};sprop-pps={pps}"))
            }
            "MPEG4-GENERIC" => {
                let mode =
                    "streamtype=5;profile-level-id=1;mode=AAC-hbr;sizelength=13;indexlength=3;indexdeltalength=3";
                (Some(self.stream.channels), format!("{mode};config={}", HEXLOWER.encode(&self.stream.config)))
            }
            "opus" => (Some(2), format!("sprop-stereo={}", u8::from(self.stream.channels == 2))),
            "AC3" => (Some(self.stream.channels), String::new()),
            _ => (None, String::new()),
        };
        let kind = if self.stream.rate == 0 { "video" } else { "audio" };
        let channels = channels.map(|count| format!("/{count}")).unwrap_or_default();
        let parameters = if parameters.is_empty() { parameters } else { format!("a=fmtp:{number} {parameters}\r\n") };
        format!("m={kind} 0 RTP/AVP {number}\r\na=rtpmap:{number} {name}/{rate}{channels}\r\n{parameters}")
    }

    /// The payloads of the packets of a sample.
    pub(crate) fn payloads(&self, sample: &Sample) -> Vec<Vec<u8>> {
        let data = &sample.data[..];
        if sample.kind == Kind::Video {
            let sets = if sample.key { self.sets() } else { Vec::new() };
            let units = sets.iter().map(|set| &set[..]).chain(nals::length_prefixed(data, 4).0);
            return units.flat_map(|unit| self.unit_payloads(unit)).collect();
        }
        let count = data.len().div_ceil(PAYLOAD_BYTES_MAX);
        match self.name {
            "MPEG4-GENERIC" => parts(data, |_| [[0, 16], ((data.len() as u16) << 3).to_be_bytes()].concat()),
            "MPA" => parts(data, |at| ((at * PAYLOAD_BYTES_MAX) as u32).to_be_bytes().to_vec()),
            "AC3" => parts(data, |at| {
                let has_most = 8 * PAYLOAD_BYTES_MAX >= 5 * data.len();
                let kind = if count == 1 {
                    0
                } else if at > 0 {
                    3
                } else {
                    2 - u8::from(has_most)
                };
                vec![kind, count as u8]
            }),
            _ => vec![data.to_vec()],
        }
    }

    /// A NAL unit as one payload, or as fragmentation units.
    fn unit_payloads(&self, unit: &[u8]) -> Vec<Vec<u8>> {
        if unit.len() <= PAYLOAD_BYTES_MAX {
            return vec![unit.to_vec()];
        }
        let (head, kind, data) = match self.stream.codec {
            Codec::H265 => (vec![unit[0] & 0x81 | 49 << 1, unit[1]], unit[0] >> 1 & 0x3F, &unit[2..]),
            _ => (vec![unit[0] & 0xE0 | 28], unit[0] & 0x1F, &unit[1..]),
        };
        // A unit that is only just too long must still become two fragments.
        let size = PAYLOAD_BYTES_MAX.min(data.len() - 1);
        let last = data.len().div_ceil(size) - 1;
        let about = |at| u8::from(at == 0) << 7 | u8::from(at == last) << 6 | kind;
        data.chunks(size).enumerate().map(|(at, part)| [&head, &[about(at)][..], part].concat()).collect()
    }

    fn sets(&self) -> Vec<bytes::Bytes> {
        let record = nals::codec(&self.stream).and_then(|codec| nals::record(codec, &self.stream.config));
        record.map(|(sets, _)| sets).unwrap_or_default()
    }
}

/// Cuts `data` into payloads, each after the header that `head` gives for its index.
fn parts(data: &[u8], head: impl Fn(usize) -> Vec<u8>) -> Vec<Vec<u8>> {
    data.chunks(PAYLOAD_BYTES_MAX).enumerate().map(|(at, part)| [&head(at), part].concat()).collect()
}
