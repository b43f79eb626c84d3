//! Muxing a source's events into one MPEG-TS.

use super::{super::psi, Event, Timeline, TsWriter};

/// The private descriptor that comes first in the program map of a share (a screen or camera that a browser sends).
const SHARE: &[u8] = b"\xBB\x09BNYNshare";
/// The tag of the private descriptor that follows it, and holds the share's title in UTF-8.
const TITLE_TAG: u8 = 0xBC;
/// Longest title of a share, in bytes. The program map has to fit one packet.
pub(super) const TITLE_BYTES_MAX: usize = 112;

/// Writes the events of a source as MPEG-TS, on one time line.
#[derive(Debug, Default)]
pub struct TsMuxer {
    timeline: Timeline,
    writer: Option<TsWriter>,
    descriptors: Vec<u8>,
    /// The title of a share, which may be empty; `None` for other sources.
    pub(super) share: Option<String>,
}

/// Whether `object` begins with the tables of a share: a screen or camera that a browser sends.
#[must_use]
pub fn is_share(object: &[u8]) -> bool {
    behind_share_mark(object).is_some()
}

/// The title in the tables with which `object` begins, if they are those of a share that has one.
#[must_use]
pub fn share_title(object: &[u8]) -> Option<&str> {
    let [TITLE_TAG, length, rest @ ..] = behind_share_mark(object)? else { return None };
    str::from_utf8(rest.get(..usize::from(*length))?).ok()
}

fn behind_share_mark(object: &[u8]) -> Option<&[u8]> {
    if object.first() != Some(&0x47) {
        return None;
    }
    // The program map is the second packet. Its descriptors follow the packet's header, the pointer and 12 bytes of the section.
    object.get(188 + 4 + 1 + 12..)?.strip_prefix(SHARE)
}

impl TsMuxer {
    /// Lists the dropped streams `names` in the program map, so that viewers can be told about them.
    pub(crate) fn name_left_out(&mut self, names: &[&str]) {
        let left_out = psi::left_out_descriptor(names);
        self.descriptors = match &self.share {
            None => left_out,
            Some(title) if title.is_empty() => [SHARE, &left_out].concat(),
            // There is no room for both, and a browser sends no sound that would be dropped.
            Some(title) => [SHARE, &[TITLE_TAG, title.len() as u8], title.as_bytes()].concat(),
        };
    }

    /// Writes the packets for `event`. Pictures before the first key frame are dropped.
    pub fn write(&mut self, out: &mut Vec<u8>, event: Event) {
        match event {
            Event::Streams(streams) => match &mut self.writer {
                Some(writer) => writer.change(streams),
                None => {
                    self.timeline.restart(streams.video.is_some());
                    self.writer = Some(TsWriter::new(streams));
                }
            },
            Event::Sample(sample) => {
                if let (Some(writer), Some(sample)) = (&mut self.writer, self.timeline.place(sample)) {
                    writer.set_descriptors(&self.descriptors);
                    writer.write(out, &sample);
                }
            }
        }
    }
}
