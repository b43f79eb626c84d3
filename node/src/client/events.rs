//! Reads server-sent events.

use bytes::{Buf, BytesMut};

use super::{Client, Failure, Outcome, Streamed};
use crate::{
    Since,
    views::{Envelope, EventView},
};

/// Longest line of an event stream, in bytes.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// A client of a node's event stream.
#[derive(Debug)]
pub(crate) struct Events {
    stream: Streamed,
    lines: Lines,
}

impl Events {
    pub(crate) async fn open(client: &Client) -> Outcome<Self> {
        Self::open_since(client, Since::Now, true).await
    }

    /// Opens the node's event stream at `since`. With `follow`, future events are included.
    pub(crate) async fn open_since(client: &Client, since: Since, follow: bool) -> Outcome<Self> {
        let since = match since {
            Since::Now => String::new(),
            Since::After(seq) => format!("since={seq}&"),
            Since::Ago(ago) => format!("since={}s&", ago.as_secs()),
            Since::Oldest => "since=all&".to_owned(),
        };
        let stream = client.stream(&format!("/v1/events?{since}follow={follow}")).await?;
        Ok(Self { stream, lines: Lines::default() })
    }

    /// The next event; `None` when the node has shut down. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Outcome<Option<EventView>> {
        loop {
            while let Some(line) = self.lines.next_line() {
                let Some(data) = line.strip_prefix(b"data:") else { continue };
                // Skip unknown events, which a newer node may send.
                if let Ok(event) = serde_json::from_slice::<Envelope<EventView>>(data) {
                    return Ok(Some(event.data));
                }
            }
            let Some(chunk) = self.stream.chunk().await? else { return Ok(None) };
            self.lines.push(&chunk)?;
        }
    }
}

/// Splits a stream into lines.
#[derive(Debug, Default)]
struct Lines(BytesMut);

impl Lines {
    fn push(&mut self, chunk: &[u8]) -> Outcome {
        if self.0.len() > LINE_BYTES_MAX {
            return Err(Failure::incompatible("the node sends a line that does not end"));
        }
        self.0.extend_from_slice(chunk);
        Ok(())
    }

    fn next_line(&mut self) -> Option<BytesMut> {
        let end = self.0.iter().position(|byte| *byte == b'\n')?;
        let line = self.0.split_to(end);
        self.0.advance(1);
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_whole_however_they_arrive() {
        let mut lines = Lines::default();
        let mut found = Vec::new();
        for chunk in ["event: x\nda", "ta: 1\n", "\n", "rest"] {
            lines.push(chunk.as_bytes()).expect("they are short");
            while let Some(line) = lines.next_line() {
                found.push(String::from_utf8(line.to_vec()).expect("it is text"));
            }
        }
        assert_eq!(found, ["event: x", "data: 1", ""]);
    }
}
