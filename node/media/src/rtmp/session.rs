//! One connection of an encoder, without IO.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::{
    RtmpError,
    amf::{self, Value},
    chunks::{self, Chunks, Message},
};
use crate::remux::Kind;

const HANDSHAKE_BYTES: usize = 1536;
const VERSION: u8 = 3;
/// The outgoing chunk size. No message of this server is longer.
const CHUNK_BYTES: u32 = 4096;
/// The acknowledgement window, in bytes.
const WINDOW_BYTES: u32 = 2_500_000;
/// Maximum size of a command, in bytes. Commands are parsed before the stream key is checked, and the parsed values take up
/// to 32 times the command's size in memory.
const COMMAND_BYTES_MAX: usize = 64 * 1024;
/// The message stream id that is assigned to every encoder.
const STREAM_ID: u32 = 1;

/// A request or a media message from the encoder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EncoderEvent {
    /// A request to publish, with the URL's path and the stream key joined by a slash. Answer with [`Session::accept`]
    /// or [`Session::refuse`].
    Publish(String),
    /// The body of an FLV audio or video tag.
    Media {
        /// Whether it is audio or video.
        kind: Kind,
        /// The decoding time, in milliseconds.
        time_ms: u32,
        /// The body of a tag.
        body: Bytes,
    },
    /// The stream has come to its end.
    End,
}

/// The reason for refusing a stream, as an RTMP status code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The name is wrong, or in use.
    BadName,
    /// Publishing is not allowed.
    Denied,
    /// The stream cannot be used.
    Rejected,
}

/// The protocol state of one connection. Pass received bytes to [`Session::push`], call [`Session::next`] until it
/// returns `None`, then send [`Session::output`].
#[derive(Debug, Default)]
pub struct Session {
    stage: Stage,
    buffer: BytesMut,
    chunks: Chunks,
    path: String,
    received: u32,
    acknowledged: u32,
    requests: VecDeque<EncoderEvent>,
    out: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    AwaitingC1,
    /// Waiting for the encoder's response to the server's handshake (C2).
    AwaitingC2,
    Messages,
}

impl Session {
    /// Processes the next bytes received from the encoder.
    ///
    /// # Errors
    /// [`RtmpError`]: the connection must be closed.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RtmpError> {
        self.buffer.extend_from_slice(bytes);
        self.received = self.received.wrapping_add(bytes.len() as u32);
        if self.stage == Stage::AwaitingC1 {
            if self.buffer.first().is_some_and(|version| *version != VERSION) {
                return Err(RtmpError::Handshake);
            }
            if self.buffer.len() <= HANDSHAKE_BYTES {
                return Ok(());
            }
            let hello = self.buffer.split_to(1 + HANDSHAKE_BYTES);
            self.out.push(VERSION);
            self.out.resize(self.out.len() + HANDSHAKE_BYTES, 0);
            self.out.extend_from_slice(&hello[1..]);
            self.stage = Stage::AwaitingC2;
        }
        if self.stage == Stage::AwaitingC2 {
            if self.buffer.len() < HANDSHAKE_BYTES {
                return Ok(());
            }
            let _ = self.buffer.split_to(HANDSHAKE_BYTES);
            self.stage = Stage::Messages;
        }
        while let Some(message) = self.chunks.parse_chunk(&mut self.buffer)? {
            if let Some(message) = message {
                self.handle_message(message)?;
            }
        }
        if self.received.wrapping_sub(self.acknowledged) >= WINDOW_BYTES / 2 {
            self.acknowledged = self.received;
            self.send_control(3, &self.received.to_be_bytes());
        }
        Ok(())
    }

    /// The encoder's next request or media message.
    #[expect(clippy::should_implement_trait, reason = "there may be more later")]
    pub fn next(&mut self) -> Option<EncoderEvent> {
        self.requests.pop_front()
    }

    /// The bytes to send to the encoder.
    pub fn output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Lets the encoder publish.
    pub fn accept(&mut self) {
        self.send_status("status", "NetStream.Publish.Start", "go on");
    }

    /// Tells the encoder that its stream is refused. Close the connection afterwards.
    pub fn refuse(&mut self, refusal: Refusal, why: &str) {
        let code = match refusal {
            Refusal::BadName => "NetStream.Publish.BadName",
            Refusal::Denied => "NetStream.Publish.Denied",
            Refusal::Rejected => "NetStream.Publish.Rejected",
        };
        let why: String = why.chars().take(200).collect();
        self.send_status("error", code, &why);
    }

    fn handle_message(&mut self, message: Message) -> Result<(), RtmpError> {
        let Message { kind, time_ms, body } = message;
        let number = body.first_chunk().map(|number| u32::from_be_bytes(*number));
        match (kind, number) {
            (1, Some(size)) => self.chunks.set_chunk_size(size),
            (2, Some(id)) => self.chunks.abort(id),
            (8, _) => self.requests.push_back(EncoderEvent::Media { kind: Kind::Sound, time_ms, body }),
            (9, _) => self.requests.push_back(EncoderEvent::Media { kind: Kind::Video, time_ms, body }),
            (22, _) => self.handle_aggregate(time_ms, body),
            (20, _) => self.handle_command(&body)?,
            // An AMF3 command: an AMF0 command after one format byte.
            (17, _) => self.handle_command(body.get(1..).unwrap_or_default())?,
            _ => {}
        }
        Ok(())
    }

    /// Unpacks an aggregate message, which holds FLV tags. Their times are relative to the first tag's.
    fn handle_aggregate(&mut self, begun_ms: u32, mut rest: Bytes) {
        let mut first_ms = None;
        while let Some(head) = rest.first_chunk::<11>().copied() {
            let end = 11 + u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
            let own_ms = u32::from_be_bytes([head[7], head[4], head[5], head[6]]);
            let time_ms = begun_ms.wrapping_add(own_ms.wrapping_sub(*first_ms.get_or_insert(own_ms)));
            match head[0] {
                _ if end > rest.len() => return,
                8 => self.requests.push_back(EncoderEvent::Media {
                    kind: Kind::Sound,
                    time_ms,
                    body: rest.slice(11..end),
                }),
                9 => self.requests.push_back(EncoderEvent::Media {
                    kind: Kind::Video,
                    time_ms,
                    body: rest.slice(11..end),
                }),
                _ => {}
            }
            rest = rest.slice(rest.len().min(end + 4)..);
        }
    }

    fn handle_command(&mut self, body: &[u8]) -> Result<(), RtmpError> {
        if body.len() > COMMAND_BYTES_MAX {
            return Err(RtmpError::TooLarge);
        }
        let values = amf::read(body).ok_or(RtmpError::Command)?;
        let name = values.first().and_then(Value::text).ok_or(RtmpError::Command)?;
        let call = match values.get(1) {
            Some(Value::Number(call)) => *call,
            _ => 0.0,
        };
        match name {
            "connect" => {
                let path = values.get(2).and_then(|object| object.field("app")).and_then(Value::text);
                self.path = path.unwrap_or_default().trim_matches('/').to_owned();
                self.send_control(5, &WINDOW_BYTES.to_be_bytes());
                self.send_control(6, &[&WINDOW_BYTES.to_be_bytes()[..], &[2]].concat());
                self.send_control(1, &CHUNK_BYTES.to_be_bytes());
                let status = Value::texts(&[
                    ("level", "status"),
                    ("code", "NetConnection.Connect.Success"),
                    ("description", "welcome"),
                ]);
                self.respond("_result", call, &[Value::Null, status]);
            }
            "createStream" => self.respond("_result", call, &[Value::Null, Value::Number(STREAM_ID.into())]),
            "publish" => {
                let key = values.get(3).and_then(Value::text).ok_or(RtmpError::Command)?;
                self.requests.push_back(EncoderEvent::Publish(format!("{}/{key}", self.path)));
            }
            "deleteStream" | "closeStream" | "FCUnpublish" => self.requests.push_back(EncoderEvent::End),
            // This server does not support playback.
            "play" => {
                self.send_status("error", "NetStream.Play.StreamNotFound", "this node only accepts published streams")
            }
            _ if call > 0.0 => self.respond("_result", call, &[Value::Null, Value::Null]),
            _ => {}
        }
        Ok(())
    }

    fn respond(&mut self, name: &str, call: f64, values: &[Value]) {
        let body = amf::write(&[&[Value::Text(name.to_owned()), Value::Number(call)], values].concat());
        chunks::put(&mut self.out, 3, 20, 0, &body);
    }

    fn send_status(&mut self, level: &str, code: &str, description: &str) {
        let status = Value::texts(&[("level", level), ("code", code), ("description", description)]);
        let body = amf::write(&[Value::Text("onStatus".to_owned()), Value::Number(0.0), Value::Null, status]);
        chunks::put(&mut self.out, 5, 20, STREAM_ID, &body);
    }

    fn send_control(&mut self, kind: u8, body: &[u8]) {
        chunks::put(&mut self.out, 2, kind, 0, body);
    }
}
