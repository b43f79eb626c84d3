//! The streams of a camera, from its session description (RFC 8866).

use bytes::Bytes;
use data_encoding::{BASE64_NOPAD, HEXLOWER_PERMISSIVE, Specification};

use super::parameter;
use crate::remux::{
    rtp::RtpFormat,
    rtp_sound::{FieldBits, SoundFormat},
};

/// Maximum length of a codec name in messages, in characters, and maximum number of streams examined.
const NAME_MAX: usize = 24;
const MEDIA_MAX: usize = 32;

/// The streams used from a camera: the first supported video and the first supported audio.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    /// The control URL of the whole session, which may be relative.
    pub control: Option<String>,
    /// One or two streams.
    pub media: Vec<Medium>,
    /// The camera's audio codecs, if none of them is supported.
    pub left_out: Vec<String>,
}

/// A stream of a camera.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Medium {
    /// The stream's control URL, which may be relative.
    pub control: Option<String>,
    pub(super) payload_type: u8,
    /// The RTP clock rate, in Hz.
    pub(super) rate: u32,
    /// The payload format. `None` for MPEG-TS.
    pub(super) format: Option<RtpFormat>,
}

impl Description {
    /// Parses an SDP session description.
    ///
    /// # Errors
    /// The camera has video only in unsupported codecs, or has no supported stream at all. The error names its codecs.
    pub fn read(text: &str) -> Result<Self, String> {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let sections = || lines.chunk_by(|_, next| !next.starts_with("m=")).take(MEDIA_MAX);
        let session = sections().next().filter(|section| !section[0].starts_with("m="));
        let control = session.and_then(|section| attribute(section, "control:")).map(str::to_owned);
        let mut description = Self { control, media: Vec::new(), left_out: Vec::new() };
        for kind in ["m=video", "m=audio"] {
            let offers = sections().filter(|section| section[0].starts_with(kind)).flat_map(|section| {
                section[0]
                    .split_whitespace()
                    .skip(3)
                    .take(MEDIA_MAX)
                    .filter_map(|number| number.parse().ok())
                    .map(|number| Medium::read(section, number))
            });
            match offers.clone().find_map(Result::ok) {
                Some(medium) if medium.format.is_none() => return Ok(Self { media: vec![medium], ..description }),
                Some(medium) => description.media.push(medium),
                None => description.left_out.extend(offers.filter_map(Result::err).take(4)),
            }
            if kind == "m=video" && !description.left_out.is_empty() {
                break;
            }
        }
        match (description.media.is_empty(), description.left_out.is_empty()) {
            (false, _) => Ok(description),
            (true, false) => Err(description.left_out.join(" and ")),
            (true, true) => Err("neither video nor sound".to_owned()),
        }
    }
}

impl Medium {
    /// The stream for one payload type of a media section, or the name of its codec if that is unsupported.
    fn read(section: &[&str], payload_type: u8) -> Result<Self, String> {
        let fixed = match payload_type {
            0 => "PCMU",
            8 => "PCMA",
            14 => "MPA",
            26 => "JPEG",
            33 => "MP2T",
            _ => "an unnamed codec",
        };
        let mut map = attribute(section, &format!("rtpmap:{payload_type} ")).unwrap_or(fixed).split('/').map(str::trim);
        let name = map.next().unwrap_or_default();
        let rate = map.next().and_then(|rate| rate.parse().ok()).filter(|rate| *rate > 0).unwrap_or(90_000);
        let parameters = attribute(section, &format!("fmtp:{payload_type} ")).unwrap_or_default();
        let sets = |names: &[&str]| {
            names
                .iter()
                .filter_map(|name| parameter(parameters, name))
                .flat_map(|sets| sets.split(','))
                .map(base64)
                .collect()
        };
        let unknown = || name.chars().filter(|letter| (' '..='~').contains(letter)).take(NAME_MAX).collect::<String>();
        let config = parameter(parameters, "config").and_then(hexadecimal);
        let number = |name| parameter(parameters, name).and_then(|number| number.parse::<u32>().ok());
        let sound = |format| Some(RtpFormat::Sound(format));
        let format = match name.to_ascii_uppercase().as_str() {
            "H264" => Some(RtpFormat::H264(sets(&["sprop-parameter-sets"]))),
            "H265" | "HEVC" => Some(RtpFormat::H265(sets(&["sprop-vps", "sprop-sps", "sprop-pps"]))),
            "MPEG4-GENERIC" if section[0].starts_with("m=audio") => {
                let widths = match number("sizelength") {
                    None | Some(13) if number("indexlength").is_none() => FieldBits::HIGH_RATE,
                    Some(size @ 1..=16) => {
                        let index = number("indexlength").unwrap_or(0);
                        FieldBits { size, index, index_delta: number("indexdeltalength").unwrap_or(index) }
                    }
                    _ => return Err(unknown()),
                };
                sound(SoundFormat::Aac(config, widths))
            }
            "MP4A-LATM" => sound(SoundFormat::Latm(config.filter(|_| number("cpresent") != Some(1)))),
            "OPUS" => sound(SoundFormat::Opus(map.next().and_then(|channels| channels.parse().ok()).unwrap_or(2))),
            "MPA" => sound(SoundFormat::Mpeg),
            "AC3" | "EAC3" => sound(SoundFormat::Ac3),
            "MP2T" => None,
            _ => return Err(unknown()),
        };
        Ok(Self { control: attribute(section, "control:").map(str::to_owned), payload_type, rate, format })
    }
}

/// The value of the first attribute that starts with `beginning`.
fn attribute<'a>(section: &[&'a str], beginning: &str) -> Option<&'a str> {
    section.iter().find_map(|line| line.strip_prefix("a=")?.strip_prefix(beginning)).map(str::trim)
}

/// Decodes Base64 with or without padding. Strips a leading start code, which some cameras put before a parameter set.
fn base64(text: &str) -> Bytes {
    // One stray character, or bits that are set in the last digit, must not cost the whole video.
    let mut digits: Vec<u8> =
        text.bytes().filter(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte)).collect();
    if digits.len() % 4 == 1 {
        digits.pop();
    }
    let lenient = Specification { check_trailing_bits: false, ..BASE64_NOPAD.specification() };
    let bytes = lenient.encoding().expect("it is Base64").decode(&digits).unwrap_or_default();
    Bytes::copy_from_slice(bytes.strip_prefix(&[0, 0, 0, 1]).unwrap_or(&bytes))
}

fn hexadecimal(text: &str) -> Option<Bytes> {
    let pairs = text.as_bytes().as_chunks::<2>().0.as_flattened();
    HEXLOWER_PERMISSIVE.decode(pairs).ok().filter(|config| config.len() >= 2).map(Bytes::from)
}
