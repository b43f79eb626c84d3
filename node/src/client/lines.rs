//! Reads JSON lines.

use std::io;

use bytes::BytesMut;
use serde::de::DeserializeOwned;

use super::{Outcome, Streamed, connection::parse_view};
use crate::views::View;

/// The maximum length of a JSON line, in bytes. JSON escapes a control character as six bytes.
const LINE_BYTES_MAX: usize = 8 * banyan_topics::LARGE_PAYLOAD_BYTES_MAX;

/// A reader for a streaming response of JSON lines.
pub(crate) struct Lines {
    streamed: Streamed,
    buffer: BytesMut,
    /// The length of the buffer's prefix that is known to contain no newline.
    searched: usize,
}

impl Lines {
    pub(crate) fn new(streamed: Streamed) -> Self {
        Self { streamed, buffer: BytesMut::new(), searched: 0 }
    }

    /// The next line, if it is already buffered. Lines of an unknown schema are skipped.
    pub(crate) fn try_next<T: View + DeserializeOwned>(&mut self) -> Option<T> {
        while let Some(at) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
            let line = self.buffer.split_to(std::mem::take(&mut self.searched) + at + 1);
            if let Some(view) = parse_view(&line) {
                return Some(view);
            }
        }
        self.searched = self.buffer.len();
        None
    }

    /// Waits for the next line. Cancel-safe. Reaching the end of the body counts as a lost connection, because a normal end
    /// is announced by the stream's last line.
    pub(crate) async fn next<T: View + DeserializeOwned>(&mut self) -> Outcome<T> {
        loop {
            if let Some(line) = self.try_next() {
                return Ok(line);
            }
            match self.streamed.chunk().await? {
                Some(chunk) if self.buffer.len() <= LINE_BYTES_MAX => self.buffer.extend_from_slice(&chunk),
                _ => return Err(self.streamed.client.connection_lost(&io::Error::other("its answer has ended"))),
            }
        }
    }
}
