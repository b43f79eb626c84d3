//! The frames of a topics stream. A frame is a length (4 bytes, big-endian), a type byte, and its fields. Unknown types and
//! bytes after the last known field are skipped.
//!
//! The reader opens the stream and is the client. A [`Source`] names one log: a writer and its epoch (process run). *Copies* are
//! messages that a third node has received, and replays while their writer is unreachable.

use std::{collections::VecDeque, sync::Arc};

use banyan_gossip::PeerId;
use bytes::{Buf, Bytes, BytesMut};

use crate::{
    Draft, Filter, LARGE_PAYLOAD_BYTES_MAX, MIB, Message, MessageId, Micros, PAYLOAD_BYTES_MAX, PROPERTIES_BYTES_MAX,
    SUBSCRIPTION_FILTERS_MAX, TIME_MAX, Topic, Will, WillKind, advert::Levels, legacy, message::Source,
};

/// Largest frame from a client, in bytes.
pub(crate) const FRAME_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + PROPERTIES_BYTES_MAX + 4096;
/// Largest frame from a server, in bytes.
pub(crate) const LARGE_FRAME_BYTES_MAX: usize = LARGE_PAYLOAD_BYTES_MAX + PROPERTIES_BYTES_MAX + 4096;
/// Maximum size of the frames queued for one stream; above it the stream is closed. Messages and values are never queued.
const OUTBOX_BYTES_MAX: usize = 160 * MIB;

/// A field of a frame. `now` is the local clock, needed because a message's write time is sent as an age.
pub(crate) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>, now: Micros);
    fn take(input: &mut &[u8], now: Micros) -> Option<Self>;
}

macro_rules! frames {
    ($($(#[$doc:meta])* $tag:literal $name:ident { $($field:ident: $kind:ty),* })*) => {
        /// One frame. An `id` field names a subscription or a question, and is chosen by the node that opened the stream.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub(crate) enum Frame {
            $($(#[$doc])* $name { $($field: $kind),* },)*
        }

        impl Frame {
            pub(crate) fn encode(&self, out: &mut Vec<u8>, now: Micros) {
                match self {
                    $(Self::$name { $($field),* } => put_frame($tag, out, |_out| { $($field.put(_out, now);)* }),)*
                }
            }

            /// Decodes one frame. Returns `Ok(None)` for an empty frame, or a frame of an unknown type.
            fn decode(mut input: &[u8], now: Micros) -> Result<Option<Self>, Malformed> {
                Ok(match input.split_off_first() {
                    $(Some(&$tag) => Some(Self::$name { $($field: Field::take(&mut input, now).ok_or(Malformed)?),* }),)*
                    _ => None,
                })
            }
        }
    };
}

frames! {
    /// Asks for [`Frame::Clock`].
    1 Ping {}
    /// Registers a subscription. With `values`, the peer also sends the matching retained values. With `absences`, it sends
    /// [`Frame::Absent`] for each absent writer that may concern the subscription.
    2 Want { id: u64, filters: Vec<Filter>, values: bool, absences: bool }
    3 Unwant { id: u64 }
    /// Requests the log from `start` on. Takes effect at the next [`Frame::Go`], so that subscriptions catch up together.
    4 Follow { id: u64, start: Start }
    5 Go {}
    /// Requests the retained values of all topics with these first levels, now and whenever they change.
    6 Keep { levels: Levels }
    /// Asks for copies that were offered.
    7 Replay { id: u64, source: Source, start: Start }
    /// Acknowledges a message.
    8 Ack { number: u64 }
    /// Confirms [`Frame::End`].
    9 EndSeen {}
    10 Ask { id: u64, name: Topic, payload: Bytes, timeout: Micros }

    /// The first frame of the serving side, and its answer to [`Frame::Ping`].
    32 Clock { epoch: u64, clock: Micros }
    /// Sent instead of the first `Clock` if the node has reached its limit of readers.
    33 Refused {}
    /// The stream's log cursor moves from `was` to `to`.
    34 Seek { was: u64, to: u64 }
    /// A subscription follows the log from `from`. With `unsure`, earlier messages that it asked for may be missing.
    35 Started { id: u64, from: u64, unsure: bool }
    /// The next message of the server's log.
    36 Message { message: Sourceless }
    /// The messages `first..end` had this topic, and have been evicted from the log. With `is_lossy`, all had QoS 0.
    37 Lost { first: u64, end: u64, topic: Topic, is_lossy: bool }
    /// The messages before `end` have been evicted, and their topics are no longer known. The last `lossy` of them had QoS 0.
    38 Forgotten { end: u64, lossy: u64 }
    /// The log has no further messages for this reader before message number `end`.
    39 Progress { end: u64 }
    /// The subscription has received all messages that were in the log when it started.
    40 CaughtUp { id: u64 }
    /// The writer is leaving, and has written `end` messages. `withholds` is set if access rules keep a retained value from this
    /// reader, or a file was damaged. `is_kept` is set if a [`Frame::Keep`] has come.
    41 End { end: u64, withholds: bool, is_kept: bool }
    42 Value { message: Arc<Message> }
    /// All retained values and offers of copies for subscription `id` have been sent.
    43 Listed { id: u64 }
    /// Access rules have withheld a message from this reader, so its copies are incomplete.
    44 Withheld { source: Source }
    /// Offers copies: the sender has every matching message in `start..end`. The range includes all messages written at
    /// or after `since`. The newest message was written at `newest`. With `is_log`, the copies are the sender's own
    /// log of an earlier epoch. With `is_wal`, they are only its write-ahead log.
    45 Offer { id: u64, source: Source, start: u64, end: u64, since: Micros, newest: Micros, clock: Micros, is_wal: bool, is_log: bool }
    /// Copies follow, beginning at message `from`. `unsure` has the same meaning as in [`Frame::Started`].
    46 Resumed { id: u64, source: Source, from: u64, unsure: bool }
    47 Copy { id: u64, message: Arc<Message> }
    48 CopyLost { id: u64, source: Source, first: u64, end: u64, topic: Topic, is_lossy: bool }
    /// All copies before `end` have been sent. `last` means that the writer's epoch ends there.
    49 Replayed { id: u64, source: Source, end: u64, last: bool }
    /// `outcome` is 0 for an answer, 1 if there is no responder, 2 for a failure with its reason as the payload.
    50 Answer { id: u64, outcome: u64, payload: Bytes }
    /// Names an absent writer that may concern subscription `id`, or the sender if it has lost values. Comes after the retained
    /// values, and before [`Frame::Listed`].
    52 Absent { id: u64, absence: Absence }
}

/// Appends a frame whose fields `put` writes.
fn put_frame(tag: u8, out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, tag]);
    put(out);
    let length = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

/// Appends a [`Frame::Message`] with a body that [`put_body`] has written.
pub(crate) fn put_message_frame(head: (u64, u64, Micros), body: &[u8], out: &mut Vec<u8>, now: Micros) {
    put_frame(36, out, |out| {
        put_head(head, out, now);
        out.extend_from_slice(body);
    });
}

/// A message whose writer and epoch are those of the stream's server, and are not sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sourceless(pub(crate) Arc<Message>);

impl Sourceless {
    pub(crate) fn set_source(&mut self, source: Source) {
        let id = &mut Arc::make_mut(&mut self.0).id;
        (id.writer, id.epoch) = (source.writer, source.epoch);
    }
}

/// A node's report on an epoch that its writer does not serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Absence {
    pub(crate) source: Source,
    /// The first levels of the writer's retained values, and of the epoch's messages.
    pub(crate) keeps: Levels,
    pub(crate) writes: Levels,
    /// When the node lost sight of the writer, or a time after its own last message. Times are local, and are sent as ages.
    pub(crate) gone: Micros,
    /// When the node has last seen the writer. It is earlier than `gone` if the node was off itself.
    pub(crate) seen: Micros,
    /// A time after the last matching message, if the node knows that the writer has stopped; else far in the future.
    pub(crate) quiet: Micros,
    /// Whether the node has all the writer's retained values for the subscription, as they were when the writer stopped.
    pub(crate) has_stand_in: bool,
    /// Whether the node was receiving these values until it lost the writer, which has not stopped gracefully.
    pub(crate) was_followed: bool,
}

/// Where a subscription begins in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Number(u64),
    /// At the first message written at or after this time of the serving node's clock.
    Time(Micros),
}

/// The error for a peer that violated the protocol or exceeded a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Cuts a byte stream into frames.
#[derive(Debug, Default)]
pub(crate) struct Decoder(BytesMut);

impl Decoder {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn next(&mut self, bytes_max: usize, now: Micros) -> Result<Option<Frame>, Malformed> {
        while let Some(length) = self.0.first_chunk().map(|length| u32::from_be_bytes(*length) as usize) {
            if length > bytes_max {
                return Err(Malformed);
            }
            let Some(body) = self.0.get(4..4 + length) else { return Ok(None) };
            let frame = Frame::decode(body, now)?;
            self.0.advance(4 + length);
            if frame.is_some() {
                return Ok(frame);
            }
        }
        if self.0.is_empty() {
            self.0 = BytesMut::new();
        }
        Ok(None)
    }
}

/// The send queue of one stream.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    frames: VecDeque<Frame>,
    bytes: usize,
}

impl Outbox {
    pub(crate) fn push(&mut self, frame: Frame) {
        self.bytes += Self::weight(&frame);
        self.frames.push_back(frame);
    }

    pub(crate) fn pop(&mut self) -> Option<Frame> {
        self.frames.pop_front().inspect(|frame| self.bytes -= Self::weight(frame))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(crate) const fn is_overfull(&self) -> bool {
        self.bytes > OUTBOX_BYTES_MAX
    }

    fn weight(frame: &Frame) -> usize {
        256 + match frame {
            Frame::Ask { name, payload, .. } => name.as_str().len() + payload.len(),
            Frame::Answer { payload, .. } => payload.len(),
            Frame::Want { filters, .. } => filters.iter().map(|filter| 32 + filter.as_str().len()).sum(),
            _ => 0,
        }
    }
}

/// Encoded as LEB128.
impl Field for u64 {
    fn put(&self, out: &mut Vec<u8>, _: Micros) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    fn take(input: &mut &[u8], _: Micros) -> Option<Self> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = *input.split_off_first()?;
            value |= Self::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

/// Encoded as LEB128 after a zigzag mapping, which keeps small negative numbers short.
impl Field for Micros {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        (((self << 1) ^ (self >> 63)) as u64).put(out, now);
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        let zigzag = u64::take(input, now)?;
        Some(((zigzag >> 1) as Self ^ -((zigzag & 1) as Self)).clamp(-TIME_MAX, TIME_MAX))
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>, _: Micros) {
        out.push(u8::from(*self));
    }

    fn take(input: &mut &[u8], _: Micros) -> Option<Self> {
        Some(*input.split_off_first()? != 0)
    }
}

pub(crate) fn put_slice(bytes: &[u8], out: &mut Vec<u8>) {
    (bytes.len() as u64).put(out, 0);
    if !bytes.is_empty() {
        out.extend_from_slice(bytes);
    }
}

pub(crate) fn take_slice<'a>(input: &mut &'a [u8], bytes_max: usize) -> Option<&'a [u8]> {
    let length = usize::try_from(u64::take(input, 0)?).ok().filter(|length| *length <= bytes_max)?;
    input.split_off(..length)
}

/// Copies the bytes, so that a small payload does not keep a large buffer alive.
fn take_bytes(input: &mut &[u8], bytes_max: usize) -> Option<Bytes> {
    take_slice(input, bytes_max)
        .map(|bytes| if bytes.is_empty() { Bytes::new() } else { Box::<[u8]>::from(bytes).into() })
}

fn take_text<T: std::str::FromStr>(input: &mut &[u8]) -> Option<T> {
    str::from_utf8(take_slice(input, usize::MAX)?).ok()?.parse().ok()
}

impl Field for Bytes {
    fn put(&self, out: &mut Vec<u8>, _: Micros) {
        put_slice(self, out);
    }

    fn take(input: &mut &[u8], _: Micros) -> Option<Self> {
        take_bytes(input, PAYLOAD_BYTES_MAX)
    }
}

impl Field for Topic {
    fn put(&self, out: &mut Vec<u8>, _: Micros) {
        put_slice(self.as_str().as_bytes(), out);
    }

    fn take(input: &mut &[u8], _: Micros) -> Option<Self> {
        take_text(input)
    }
}

impl Field for Vec<Filter> {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        (self.len() as u64).put(out, now);
        self.iter().for_each(|filter| put_slice(filter.as_str().as_bytes(), out));
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        let count = u64::take(input, now).filter(|count| (1..=SUBSCRIPTION_FILTERS_MAX as u64).contains(count))?;
        (0..count).map(|_| take_text(input)).collect()
    }
}

impl Field for Source {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        out.extend(self.writer.key_bytes());
        self.epoch.put(out, now);
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        let writer = PeerId::from_key_bytes(input.split_off(..32)?.try_into().ok()?);
        Some(Self { writer, epoch: u64::take(input, now)? })
    }
}

impl Field for Absence {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        self.source.put(out, now);
        self.keeps.put(out, now);
        self.writes.put(out, now);
        (now - self.gone).put(out, now);
        (now - self.seen).put(out, now);
        (now - self.quiet).put(out, now);
        self.has_stand_in.put(out, now);
        self.was_followed.put(out, now);
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        Some(Self {
            source: Field::take(input, now)?,
            keeps: Field::take(input, now)?,
            writes: Field::take(input, now)?,
            gone: now - Micros::take(input, now)?,
            seen: now - Micros::take(input, now)?,
            quiet: now - Micros::take(input, now)?,
            has_stand_in: Field::take(input, now)?,
            was_followed: Field::take(input, now)?,
        })
    }
}

impl Field for Start {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        matches!(self, Self::Time(_)).put(out, now);
        match self {
            Self::Number(number) => number.put(out, now),
            Self::Time(time) => time.put(out, now),
        }
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        if bool::take(input, now)? {
            Field::take(input, now).map(Self::Time)
        } else {
            Field::take(input, now).map(Self::Number)
        }
    }
}

impl Field for Will {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        self.record.put(out, now);
        self.claim.put(out, now);
        out.push(self.kind as u8);
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        let record = Topic::take(input, now)?;
        let claim = u64::take(input, now)?;
        let kind = match input.split_off_first()? {
            0 => WillKind::Confirmed,
            1 => WillKind::Presumed,
            2 => WillKind::Retraction,
            _ => return None,
        };
        Some(Self { record, claim, kind })
    }
}

impl Field for Arc<Message> {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        self.id.source().put(out, now);
        put_message(self, out, now);
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        take_message(Source::take(input, now)?, input, now)
    }
}

impl Field for Sourceless {
    fn put(&self, out: &mut Vec<u8>, now: Micros) {
        put_message(&self.0, out, now);
    }

    fn take(input: &mut &[u8], now: Micros) -> Option<Self> {
        take_message(Source { writer: PeerId::default(), epoch: 0 }, input, now).map(Self)
    }
}

fn put_message(message: &Message, out: &mut Vec<u8>, now: Micros) {
    let Message { id, draft, stamp, written, will, .. } = message;
    put_head((id.number, *stamp, *written), out, now);
    put_body(draft, will.as_deref(), out);
}

fn put_head((number, stamp, written): (u64, u64, Micros), out: &mut Vec<u8>, now: Micros) {
    number.put(out, now);
    stamp.put(out, now);
    (now - written).put(out, now);
}

/// Appends the *body* of a message: the part of its encoding that depends neither on the reader nor on the time.
pub(crate) fn put_body(draft: &Draft, will: Option<&Will>, out: &mut Vec<u8>) {
    let flags = u8::from(draft.retain) << 2 | u8::from(draft.receipt) << 3 | u8::from(will.is_some()) << 5;
    out.push(draft.qos.min(2) | flags);
    draft.expiry_s.map_or(0, |seconds| u64::from(seconds) + 1).put(out, 0);
    draft.topic.put(out, 0);
    draft.properties.put(out, 0);
    draft.payload.put(out, 0);
    if let Some(will) = will {
        will.put(out, 0);
    }
}

/// An upper bound for the size of a message's body.
pub(crate) fn body_bytes_max(Message { draft, will, .. }: &Message) -> usize {
    let will = will.as_ref().map_or(0, |will| 13 + will.record.as_str().len());
    16 + draft.topic.as_str().len() + draft.properties.len() + draft.payload.len() + will
}

/// The topic in a body that [`put_body`] has written.
pub(crate) fn topic_of_body(body: &[u8]) -> &[u8] {
    let mut input = &body[1..];
    u64::take(&mut input, 0).and_then(|_expiry| take_slice(&mut input, usize::MAX)).unwrap_or_default()
}

fn take_message(Source { writer, epoch }: Source, input: &mut &[u8], now: Micros) -> Option<Arc<Message>> {
    let number = u64::take(input, now).filter(|number| *number < u64::MAX)?;
    let (stamp, age) = (u64::take(input, now)?, Micros::take(input, now)?);
    let (draft, will) = take_body(input)?;
    let id = MessageId { writer, epoch, number };
    Some(Arc::new(Message { id, draft, stamp, written: now - age.max(0), lag: 0, will }))
}

pub(crate) fn take_body(input: &mut &[u8]) -> Option<(Draft, Option<Box<Will>>)> {
    let flags = *input.split_off_first()?;
    let draft = Draft {
        qos: (flags & 3).min(2),
        retain: flags & 4 != 0,
        receipt: flags & 8 != 0,
        expiry_s: u64::take(input, 0)?.checked_sub(1).map(u32::try_from).transpose().ok()?,
        topic: Topic::take(input, 0)?,
        properties: take_bytes(input, PROPERTIES_BYTES_MAX)?,
        payload: take_bytes(input, LARGE_PAYLOAD_BYTES_MAX)?,
        client: None,
    };
    let will = if flags & 32 != 0 {
        Some(Will::take(input, 0)?)
    } else if flags & legacy::WILL_FLAG != 0 {
        Some(legacy::take_will(input)?)
    } else {
        None
    };
    Some((draft, will.map(Box::new)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TOPIC_BYTES_MAX;

    #[test]
    fn the_largest_frames_pass_in_any_pieces_and_unknown_ones_are_skipped() {
        let topic = Topic::new(&"t".repeat(TOPIC_BYTES_MAX)).expect("valid");
        let filters = vec![Filter::new(topic.as_str()).expect("valid"); SUBSCRIPTION_FILTERS_MAX];
        let mut draft = Draft::new(topic, vec![1; PAYLOAD_BYTES_MAX].into());
        (draft.properties, draft.expiry_s) = (vec![2; PROPERTIES_BYTES_MAX].into(), Some(u32::MAX));
        let id = MessageId { writer: PeerId::from_key_bytes([3; 32]), epoch: u64::MAX, number: u64::MAX - 1 };
        let frames = [
            Frame::Copy {
                id: u64::MAX,
                message: Arc::new(Message { id, draft, stamp: u64::MAX, written: -5, lag: 0, will: None }),
            },
            Frame::Want { id: 1, filters, values: true, absences: true },
            Frame::Follow { id: 1, start: Start::Time(-TIME_MAX) },
        ];
        let mut bytes = vec![0, 0, 0, 0, 0, 0, 0, 2, 200, 7];
        frames.iter().for_each(|frame| frame.encode(&mut bytes, 9));
        let (mut decoder, mut read) = (Decoder::default(), Vec::new());
        for piece in bytes.chunks(999) {
            decoder.push(piece);
            read.extend(std::iter::from_fn(|| decoder.next(FRAME_BYTES_MAX, 9).expect("well formed")));
        }
        assert!(read == frames);
        decoder.push(&(FRAME_BYTES_MAX as u32 + 1).to_be_bytes());
        assert_eq!(decoder.next(FRAME_BYTES_MAX, 9), Err(Malformed));
    }
}
