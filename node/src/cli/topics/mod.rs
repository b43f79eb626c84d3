//! The commands of topics and requests.

pub(super) mod answer;
pub(super) mod ask;
pub(super) mod clients;
pub(super) mod import;
pub(super) mod listen;
pub(super) mod put;

use std::{
    ffi::OsString,
    io::{self, Write},
};

use banyan_api::logs;
use banyan_system::text::is_unprintable;
use banyan_topics::PAYLOAD_BYTES_MAX;
use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;

use super::{
    render::{amount, peer_name, table::pairs},
    show::json_line,
    watch::{Read, read},
};
use crate::{
    client::{Failure, Outcome, cannot_print, pipe},
    views::{
        peers::PeerName,
        topics::{Payload, TopicsView},
    },
};

pub(super) const EXAMPLES: &str = "EXAMPLES:
  banyan topics
  banyan topics --watch
  banyan listen '#' --once                        the topics themselves, with their retained messages";

/// `banyan topics`.
pub(super) async fn status(args: Read) -> Outcome {
    let table = |style, view: &TopicsView| {
        let bytes = |bytes: usize| amount(bytes as u64);
        let rows = [
            (
                "messages",
                format!(
                    "{} written, {} received, {} of those from copies",
                    view.written, view.received, view.recovered
                ),
            ),
            ("gaps", format!("{} reported, with {} messages known to be missing", view.gaps, view.missed)),
            (
                "listeners",
                format!(
                    "{} with {} filters; {} queued for them",
                    view.listeners,
                    view.filters,
                    bytes(view.queued_bytes)
                ),
            ),
            ("MQTT clients", view.mqtt_clients.to_string()),
            ("nodes", format!("this node receives from {}, and sends to {}", view.writers, view.readers)),
            (
                "log",
                format!(
                    "{} messages in {}; copies in {}",
                    view.log_messages,
                    bytes(view.log_bytes),
                    bytes(view.copies_bytes)
                ),
            ),
            ("retained messages", format!("{} stored, {} cached", view.stored_values, view.cached_values)),
            ("questions", format!("{} asked, {} answered, {} responders", view.asked, view.answered, view.responders)),
        ];
        pairs(style, &rows)
    };
    read(&args, "/v1/status/topics", table, json_line).await
}

/// A payload from the command line; `-` is all of standard input.
async fn payload(word: OsString) -> Outcome<Bytes> {
    if word != "-" {
        return Ok(word.into_encoded_bytes().into());
    }
    let ((mut chunks, mut failure), mut all) = (pipe::stdin(), BytesMut::new());
    while let Some(chunk) = chunks.recv().await {
        all.extend_from_slice(&chunk);
        if all.len() > PAYLOAD_BYTES_MAX {
            return Err(too_large("standard input"));
        }
    }
    failure.try_recv().map_or(Ok(all.freeze()), |error| Err(unreadable(&error)))
}

fn too_large(what: &str) -> Failure {
    Failure::usage(
        format!("{what} is larger than 1 MiB"),
        "use `banyan send` for files, and `banyan publish` for streams",
    )
}

fn unreadable(error: &io::Error) -> Failure {
    Failure::usage(format!("cannot read standard input: {error}"), "give the value as an argument")
}

fn bytes_of(content: Payload) -> Vec<u8> {
    let decoded = || BASE64.decode(content.payload_base64?.as_bytes()).ok();
    content.payload.map(String::into_bytes).or_else(decoded).unwrap_or_default()
}

/// Escapes `bytes` as one line without terminal control characters.
fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_unprintable(c) { text.extend(c.escape_default()) } else { text.push(c) }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

fn name(node: &PeerName) -> String {
    escaped(peer_name(&node.label, &node.peer_id).as_bytes())
}

fn warn(text: &str) {
    // Ignore write errors: there is nowhere else to report them.
    let _ = io::stderr().write_all(logs::error_text(&format!("warning: {text}\n")).as_bytes());
}

/// Flushes and closes the command's output. A broken pipe is not an error.
async fn finish(stdout: pipe::Stdout) -> Outcome {
    match stdout.finish().await {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(cannot_print(&error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_cannot_steer_a_terminal_or_forge_a_line() {
        assert_eq!(escaped(b"21 \xc2\xb0C\n\x1b[2J\xff\xe2\x80\xae"), "21 °C\\n\\u{1b}[2J\\xff\\u{202e}");
    }
}
