//! The messages on an RTSP connection: requests, responses, and interleaved packets.

use bytes::{Buf, Bytes, BytesMut};

/// Maximum size of a message's header section or body, in bytes.
const PART_BYTES_MAX: usize = 64 * 1024;
/// What a response or a request begins with.
const BEGINNINGS: [&str; 12] = [
    "RTSP/1.0 ",
    "ANNOUNCE ",
    "DESCRIBE ",
    "GET_PARAMETER ",
    "OPTIONS ",
    "PAUSE ",
    "PLAY ",
    "RECORD ",
    "REDIRECT ",
    "SETUP ",
    "SET_PARAMETER ",
    "TEARDOWN ",
];

/// The peer does not speak RTSP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not RTSP, or a message is larger than 64 KiB")]
pub struct Malformed;

/// A message on a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A request. Cameras send some too.
    Request(Request),
    /// The response to a request.
    Response(Response),
    /// A packet of RTP or RTCP, and its channel.
    Packet(u8, Bytes),
}

/// An RTSP request, without its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The method, such as `PLAY`.
    pub method: String,
    /// The URL, or `*`.
    pub url: String,
    /// Whether a body with more than white space came with it.
    pub has_body: bool,
    head: String,
}

/// An RTSP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: String,
    head: String,
}

/// Splitter of a connection's bytes into messages.
#[derive(Debug, Default)]
pub struct Messages {
    buffer: BytesMut,
    /// Bytes that were dropped since the last message.
    skipped: usize,
}

impl Response {
    /// The values of all headers called `name`, ignoring case.
    pub fn headers(&self, name: &str) -> impl Iterator<Item = &str> {
        headers(&self.head, name)
    }

    /// The value of the first header called `name`, ignoring case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers(name).next()
    }
}

impl Request {
    /// The value of the first header called `name`, ignoring case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        headers(&self.head, name).next()
    }

    /// The values of all headers called `name`, ignoring case.
    pub fn headers(&self, name: &str) -> impl Iterator<Item = &str> {
        headers(&self.head, name)
    }

    /// The response to this request. `status` is a code with its reason, and each line of `headers` ends with CRLF.
    #[must_use]
    pub fn response(&self, status: &str, headers: &str, body: &str) -> String {
        let sequence = self.header("cseq").and_then(|number| number.parse::<u64>().ok()).unwrap_or(0);
        let length = if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
        format!("RTSP/1.0 {status}\r\nCSeq: {sequence}\r\n{headers}{length}\r\n{body}")
    }
}

fn headers<'a>(head: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.filter(move |(found, _)| found.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// The value of a parameter in a list like `a=1; b=2`.
#[must_use]
pub fn parameter<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = list.split(';').filter_map(|pair| pair.split_once('='));
    pairs.find(|(found, _)| found.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

impl Messages {
    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next message, or `None` until more bytes arrive. Other bytes are skipped.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn next_message(&mut self) -> Result<Option<Message>, Malformed> {
        let begins = |rest: &[u8]| {
            rest[0] == b'$' || BEGINNINGS.iter().any(|word| word.bytes().zip(rest).all(|(known, byte)| known == *byte))
        };
        let at = (0..self.buffer.len()).find(|at| begins(&self.buffer[*at..])).unwrap_or(self.buffer.len());
        self.buffer.advance(at);
        self.skipped += at;
        if self.skipped > PART_BYTES_MAX {
            return Err(Malformed);
        }
        let message = match *self.buffer {
            [b'$', channel, high, low, ..] => {
                let end = 4 + usize::from(u16::from_be_bytes([high, low]));
                (self.buffer.len() >= end)
                    .then(|| Message::Packet(channel, self.buffer.split_to(end).freeze().slice(4..)))
            }
            [] | [b'$', ..] => None,
            _ => self.parse_text()?,
        };
        if message.is_some() {
            self.skipped = 0;
        }
        Ok(message)
    }

    fn parse_text(&mut self) -> Result<Option<Message>, Malformed> {
        let is_end = |end: &usize| self.buffer[..*end].ends_with(b"\n\r\n") || self.buffer[..*end].ends_with(b"\n\n");
        let Some(end) = (0..=self.buffer.len().min(PART_BYTES_MAX)).find(is_end) else {
            return if self.buffer.len() < PART_BYTES_MAX { Ok(None) } else { Err(Malformed) };
        };
        let head = String::from_utf8_lossy(&self.buffer[..end]).into_owned();
        let length = headers(&head, "content-length").next().map_or(Some(0), |length| length.parse().ok());
        let length: usize = length.filter(|length| *length <= PART_BYTES_MAX).ok_or(Malformed)?;
        let Some(body) = self.buffer.get(end..end + length) else { return Ok(None) };
        let body = String::from_utf8_lossy(body).into_owned();
        self.buffer.advance(end + length);
        let mut words = head.split_whitespace().map(|word| word.replace(char::is_control, ""));
        let (first, second) = words.next().zip(words.next()).ok_or(Malformed)?;
        Ok(Some(match &*first {
            "RTSP/1.0" => Message::Response(Response { status: second.parse().map_err(|_| Malformed)?, body, head }),
            _ => Message::Request(Request { method: first, url: second, has_body: !body.trim().is_empty(), head }),
        }))
    }
}
