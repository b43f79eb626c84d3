//! Reads JSON lines.

use std::io;

use bytes::BytesMut;
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;

use super::{Client, Outcome, Streamed};
use crate::views::{Envelope, View};

/// The maximum length of a JSON line, in bytes. JSON escapes a control character as six bytes.
const LINE_BYTES_MAX: usize = 8 * banyan_topics::LARGE_PAYLOAD_BYTES_MAX;

/// A reader for a streaming response of JSON lines.
pub(crate) struct Lines {
    client: Client,
    streamed: Streamed,
    buffer: BytesMut,
    /// The length of the buffer's prefix that is known to contain no newline.
    searched: usize,
}

impl Lines {
    pub(crate) fn new(client: Client, streamed: Streamed) -> Self {
        Self { client, streamed, buffer: BytesMut::new(), searched: 0 }
    }

    /// The next line, if it is already buffered. Lines of an unknown schema are skipped.
    pub(crate) fn try_next<T: View + DeserializeOwned>(&mut self) -> Option<T> {
        while let Some(at) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
            let line = self.buffer.split_to(std::mem::take(&mut self.searched) + at + 1);
            if let Some(envelope) =
                serde_json::from_slice::<Envelope<T>>(&line).ok().filter(|line| line.schema == T::SCHEMA)
            {
                return Some(envelope.data);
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
            match self.streamed.body.frame().await.filter(|_| self.buffer.len() <= LINE_BYTES_MAX) {
                Some(Ok(frame)) => self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => return Err(self.client.connection_lost(&error)),
                None => return Err(self.client.connection_lost(&io::Error::other("its answer has ended"))),
            }
        }
    }
}
