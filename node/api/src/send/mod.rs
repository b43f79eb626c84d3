//! `POST /v1/send`: the bidirectional protocol between `banyan send` and its node.
//!
//! Both bodies are open at the same time, and consist of frames: a length (u32 BE), then that many bytes. The request
//! begins with an [`Order`] as CBOR, in as many [frames](order_frames) as it takes. The response has a [`NodeMessage`] as CBOR in
//! each frame. The command answers each [`NodeMessage::Read`] with a frame: [`DATA`] and the bytes, or [`UNREAD`] and an
//! [`Unread`] as CBOR. So a node that runs as a service sends files that only the command's user can read, and no copy is made.
//!
//! Programs use the simpler [request] instead. Both share the syntax of [targets], and the [listing] of a source.
//!
//! An *order* describes a transfer: its files, receivers and options.

pub mod listing;
pub(super) mod request;
pub mod targets;

use std::{pin::pin, time::Duration};

use axum::{
    body::Body,
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use banyan_files::library::{Library, Order, ReadRequest, Unread};
use banyan_library::piece::PIECE_BYTES;
use banyan_proto::views::{ErrorView, library::JobView};
use bytes::{Buf, Bytes, BytesMut};
use futures::stream;
use http_body_util::BodyExt;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{sync::mpsc, time::timeout};

use super::{Shared, error::ApiError, query::NoQuery, streaming};

/// The first byte of an answer with the bytes that were asked for.
pub const DATA: u8 = 0;
/// The first byte of an answer that says why they were not read.
pub const UNREAD: u8 = 1;
/// Largest frame, in bytes.
pub const FRAME_BYTES_MAX: usize = 1 + PIECE_BYTES as usize;
/// Maximum number of node selectors (choices) in an order, and the length of each in bytes.
pub const CHOICES_MAX: (usize, usize) = (4096, 256);
/// The lowest rate limit, in bytes per second. Below it, receivers would consider the sender stalled.
pub const RATE_MIN: u64 = 64 * 1024;
/// The time that the command has for each frame of its order, and for each answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// A message from the node to the command.
#[derive(Debug, Serialize, Deserialize)]
pub enum NodeMessage {
    /// Asks for `bytes` bytes from `offset` of the listing's file with the index `file`.
    Read {
        /// The file's index in the listing.
        file: usize,
        /// Where to begin in the file.
        offset: u64,
        /// How many bytes to read.
        bytes: usize,
    },
    /// The job has begun. Reads may follow until it ends.
    Begun(Box<JobView>),
    /// The names of the nodes that a [`Retire`] has selected.
    Retired(Vec<String>),
    /// No job has begun.
    Refused(ErrorView),
}

/// Sent in place of an [`Order`]: asks the node to forget the selected nodes that are offline.
#[derive(Debug, Serialize, Deserialize)]
pub struct Retire {
    /// The choices, as in `send --to`.
    pub retire: Vec<String>,
}

/// A reader of the frames in a body.
#[derive(Debug)]
pub struct Frames<B> {
    body: B,
    buffer: BytesMut,
}

impl<B: hyper::body::Body<Data = Bytes> + Unpin> Frames<B> {
    /// Reads the frames of `body`.
    pub fn new(body: B) -> Self {
        Self { body, buffer: BytesMut::new() }
    }

    /// The next frame. `None` if the body has ended or broken, or the frame is longer than `bytes_max`. Cancel-safe.
    pub async fn next(&mut self, bytes_max: usize) -> Option<Bytes> {
        loop {
            if let Some((head, rest)) = self.buffer.split_first_chunk::<4>() {
                let bytes = Some(u32::from_be_bytes(*head) as usize).filter(|bytes| *bytes <= bytes_max)?;
                if rest.len() >= bytes {
                    self.buffer.advance(4);
                    return Some(self.buffer.split_to(bytes).freeze());
                }
            }
            self.buffer.extend_from_slice(self.body.frame().await?.ok()?.data_ref()?);
        }
    }

    /// Joins the [`order_frames`]. `None` if one is late or broken, or they have more than `bytes_max` together.
    async fn order(&mut self, bytes_max: u64) -> Option<Vec<u8>> {
        let mut order = Vec::new();
        loop {
            let frame = timeout(ANSWER_TIMEOUT, self.next(FRAME_BYTES_MAX)).await.ok()??;
            if (order.len() + frame.len()) as u64 > bytes_max {
                return None;
            }
            order.extend_from_slice(&frame);
            if frame.len() < FRAME_BYTES_MAX {
                return Some(order);
            }
        }
    }
}

/// The frame that consists of `parts`.
pub fn frame(parts: &[&[u8]]) -> Bytes {
    let bytes = u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).unwrap_or(u32::MAX);
    [&[&bytes.to_be_bytes()[..]], parts].concat().concat().into()
}

/// The frames of an encoded order. All have [`FRAME_BYTES_MAX`] but the last, which may be empty.
pub fn order_frames(order: &[u8]) -> impl Iterator<Item = Bytes> {
    let (full, rest) = order.split_at(order.len() - order.len() % FRAME_BYTES_MAX);
    full.chunks(FRAME_BYTES_MAX).chain([rest]).map(|bytes| frame(&[bytes]))
}

/// Encodes a message. `None` if it has a path that is not UTF-8.
pub fn encode(message: &impl Serialize) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    ciborium::into_writer(message, &mut bytes).ok().map(|()| bytes)
}

/// Reads a message. `None` if it is malformed.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    ciborium::from_reader(bytes).ok()
}

pub(super) async fn send(State(shared): State<Shared>, _: NoQuery, body: Body) -> Result<Response, ApiError> {
    let mut answers = Frames::new(body);
    let order = answers.order(Order::BYTES_MAX).await;
    let short = order.as_ref().filter(|bytes| bytes.len() <= FRAME_BYTES_MAX);
    if let Some(Retire { retire }) = short.and_then(|bytes| decode(bytes)) {
        check_choices(&retire)?;
        let message = match shared.node.sender().offline_nodes(&retire).await {
            Ok(nodes) => {
                let names =
                    nodes.iter().map(|(peer, label)| label.clone().unwrap_or_else(|| peer.to_string())).collect();
                shared.node.forget_peers(nodes).await?;
                NodeMessage::Retired(names)
            }
            Err(error) => NodeMessage::Refused(error.view()),
        };
        let bytes = frame(&[&encode(&message).unwrap_or_default()]);
        return Ok(([(header::CONTENT_TYPE, "application/octet-stream")], bytes).into_response());
    }
    let order = banyan_system::spawn_blocking(move || decode::<Order>(&order?)).await.ok().flatten();
    let order = order.filter(|order| order.listing.source.is_absolute()).ok_or_else(|| {
        ApiError::bad_argument(
            "the transfer request is not understood, or too large",
            "use the `banyan send` of this node's version",
        )
    })?;
    check_choices(&order.to)?;
    let (messages, outbox) = mpsc::channel(1);
    let library = shared.node.sender();
    banyan_system::spawn(async move {
        shared.stopping.run_until_cancelled(run_transfer(library, order, answers, messages)).await
    });
    let frames = stream::unfold(outbox, async |mut outbox| {
        let bytes = encode(&outbox.recv().await?)?;
        Some((frame(&[&bytes]), outbox))
    });
    Ok(streaming::response("application/octet-stream", None, streaming::body(frames)))
}

fn check_choices(choices: &[String]) -> Result<(), ApiError> {
    if choices.is_empty() || choices.len() > CHOICES_MAX.0 || choices.iter().any(|it| it.len() > CHOICES_MAX.1) {
        return Err(ApiError::bad_argument(
            "--to takes 1 to 4096 names of at most 256 bytes",
            "use a pattern or a tag",
        ));
    }
    Ok(())
}

/// Begins the transfer, and passes the node's reads on to the command. Ends when the command or the transfer does.
async fn run_transfer(
    library: Library,
    order: Order,
    mut answers: Frames<Body>,
    messages: mpsc::Sender<NodeMessage>,
) -> Option<()> {
    let (command, mut reads) = mpsc::channel(1);
    let (mut beginning, mut has_begun) = (pin!(library.send(order, Some(command))), false);
    loop {
        tokio::select! {
            begun = &mut beginning, if !has_begun => {
                has_begun = true;
                let message = match begun {
                    Ok(job) => NodeMessage::Begun(Box::new(job)),
                    Err(error) => NodeMessage::Refused(error.view()),
                };
                messages.send(message).await.ok()?;
            }
            request = reads.recv(), if has_begun || !reads.is_closed() => match request {
                Some(ReadRequest { file, offset, bytes, answer }) => {
                    messages.send(NodeMessage::Read { file, offset, bytes }).await.ok()?;
                    let frame = timeout(ANSWER_TIMEOUT, answers.next(FRAME_BYTES_MAX)).await.ok()??;
                    let read = match frame.split_first()? {
                        (&DATA, bytes) => Ok(bytes.to_vec()),
                        (_, unread) => Err(decode::<Unread>(unread)?),
                    };
                    // The reader waits until it is answered.
                    let _ = answer.send(read);
                }
                None if has_begun => return Some(()),
                None => {}
            },
            // The command sends nothing unprompted, so it has disconnected.
            _ = answers.next(0) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_are_read_across_chunks_and_are_bounded() {
        let bytes = [frame(&[b"ab", b"c"]), frame(&[]), frame(&[b"long"])].concat();
        let chunks = bytes.chunks(3).map(<[u8]>::to_vec).collect::<Vec<_>>();
        let mut frames = Frames::new(streaming::body(stream::iter(chunks)));
        for expected in [Some(&b"abc"[..]), Some(b""), None] {
            assert_eq!(frames.next(3).await.as_deref(), expected);
        }
    }

    #[tokio::test]
    async fn an_order_may_take_several_frames_and_is_bounded() {
        for length in [0, 1, FRAME_BYTES_MAX, 2 * FRAME_BYTES_MAX + 1] {
            let order: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let sent: Vec<Bytes> = order_frames(&order).chain(order_frames(&[&order[..], b"x"].concat())).collect();
            let mut frames = Frames::new(streaming::body(stream::iter(sent)));
            assert!(frames.order(length as u64).await == Some(order), "{length}");
            assert!(frames.order(length as u64).await.is_none(), "{length}");
        }
    }
}
