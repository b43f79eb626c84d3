//! The borrower's side of loans. On a striped track the parent sends *stubs* (placeholders) for some chunks. A *loan* is
//! a stream on which this node fetches those chunks from a lender (see [`crate::relay::stripes`]).

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use bytes::{Bytes, BytesMut};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::{
    sync::{mpsc, watch},
    task::AbortHandle,
    time::{sleep, sleep_until, timeout},
};

use super::{DataError, OPENING_TIMEOUT, frames::Frames, write_flushed, write_opening};
use crate::{
    net::host::{Host, Multiaddr},
    relay::{
        Decoder, Frame, Opening, Terms,
        stripes::{Merger, Stub},
    },
};

/// The capacity of the queue of lenders' answers. While the queue is full, the lenders' streams are not read.
const ANSWERS_MAX: usize = 32;
/// The capacity of the queue of stubs for one lender. If it overflows, the loan ends.
const QUEUED_STUBS_MAX: usize = 8192;
/// The pause between the end of a loan and the next attempt.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The core task's handle of the loans (streams from lenders) of one pull task. The loans end with the pull task.
#[derive(Debug)]
pub(crate) struct Loans {
    tasks: BTreeMap<PeerId, AbortHandle>,
    answers: mpsc::Sender<Answer>,
}

/// The queue of the lenders' answers for one pull.
#[derive(Debug)]
pub(crate) struct Answers {
    parent: PeerId,
    answers: mpsc::Receiver<Answer>,
}

#[derive(Debug)]
enum Answer {
    /// The stream to a lender is open. Stubs sent to this queue are requested from that lender.
    Opened(PeerId, mpsc::Sender<Stub>),
    /// A lender's response to a request for a chunk.
    Lent(PeerId, Bytes),
}

impl Loans {
    pub(crate) fn new(parent: PeerId) -> (Self, Answers) {
        let (sender, answers) = mpsc::channel(ANSWERS_MAX);
        (Self { tasks: BTreeMap::new(), answers: sender }, Answers { parent, answers })
    }

    /// Starts borrowing from `peer`, unless a loan is already open.
    pub(crate) fn open(&mut self, peer: PeerId, host: &Host, way: impl FnOnce() -> (Vec<Multiaddr>, Opening)) {
        self.tasks.entry(peer).or_insert_with(|| {
            let (host, answers, (addresses, opening)) = (host.clone(), self.answers.clone(), way());
            let task = tokio::spawn(async move {
                while !answers.is_closed() {
                    if let Ok(Ok(stream)) = timeout(OPENING_TIMEOUT, host.open_data(peer, addresses.clone())).await {
                        let Err(error) = borrow(peer, stream, &opening, &answers).await;
                        tracing::debug!(track = %opening.track, lender = %peer, %error, "a loan ended");
                    }
                    sleep(RETRY_DELAY).await;
                }
            });
            task.abort_handle()
        });
    }

    /// Ends the loans from all peers for which `wanted` returns `false`.
    pub(crate) fn keep(&mut self, wanted: impl Fn(&PeerId) -> bool) {
        self.tasks.iter().filter(|(peer, _)| !wanted(peer)).for_each(|(_, task)| task.abort());
        self.tasks.retain(|peer, _| wanted(peer));
    }
}

/// Runs one loan until it fails: sends requests for chunks to `peer`, and forwards its responses to `answers`.
async fn borrow(
    peer: PeerId,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    opening: &Opening,
    answers: &mpsc::Sender<Answer>,
) -> Result<Infallible, DataError> {
    write_opening(&mut stream, opening).await?;
    let (from_lender, mut to_lender) = stream.split();
    let (asks, mut asked) = mpsc::channel(QUEUED_STUBS_MAX);
    answers.send(Answer::Opened(peer, asks)).await.map_err(|_| DataError::Left)?;
    let read = async {
        let mut frames = Frames::new(from_lender, Arc::default(), Decoder::default());
        while let Frame::Lent(wire) = frames.next().await? {
            answers.send(Answer::Lent(peer, wire)).await.map_err(|_| DataError::Left)?;
        }
        Err(DataError::NoLoan)
    };
    let write = async {
        let (mut stubs, mut bytes) = (Vec::new(), BytesMut::new());
        while asked.recv_many(&mut stubs, ANSWERS_MAX).await > 0 {
            stubs.drain(..).for_each(|stub| Frame::Borrow(stub).encode(&mut bytes));
            write_flushed(&mut to_lender, &bytes.split()).await?;
        }
        Err(DataError::Left)
    };
    tokio::select! {
        ended = read => ended,
        ended = write => ended,
    }
}

/// A reader of a parent's frames that replaces each stub (placeholder) with the chunk from a lender.
pub(in crate::net) struct Merged<S> {
    frames: Frames<S>,
    merger: Merger,
    answers: mpsc::Receiver<Answer>,
    /// The queue of requests to each lender.
    asks: BTreeMap<PeerId, mpsc::Sender<Stub>>,
    lenders: watch::Sender<u8>,
}

impl<S: AsyncRead + Unpin> Merged<S> {
    /// Creates the merger of a parent's frames. Also returns a watch of the number of lenders, to report to the parent.
    pub(in crate::net) fn new(frames: Frames<S>, terms: Terms, answers: Answers) -> (Self, watch::Receiver<u8>) {
        let (Answers { parent, answers }, (lenders, told)) = (answers, watch::channel(0));
        (Self { frames, merger: Merger::new(parent, terms), answers, asks: BTreeMap::new(), lenders }, told)
    }

    /// Waits for the next frame. Cancel-safe.
    pub(in crate::net) async fn next(&mut self) -> Result<Frame, DataError> {
        loop {
            if let Some(frame) = self.ready()? {
                return Ok(frame);
            }
            if self.merger.is_full() {
                self.frames.pause().await;
            }
            let due = self.merger.poll_timeout();
            tokio::select! {
                biased;
                Some(answer) = self.answers.recv() => self.on_answer(answer),
                frame = self.frames.next(), if !self.merger.is_full() => {
                    if let Some(frame) = self.bypass_or_queue(frame?) {
                        return Ok(frame);
                    }
                }
                peer = closed(&self.asks) => self.close(peer),
                () = async { sleep_until(due.unwrap_or_else(Instant::now).into()).await }, if due.is_some() => {}
            }
            self.request_chunks()?;
        }
    }

    /// The next frame, if one is available without waiting.
    pub(in crate::net) fn ready(&mut self) -> Result<Option<Frame>, DataError> {
        loop {
            if let Some(frame) = self.merger.pop() {
                return Ok(Some(frame));
            }
            let frame = if self.merger.is_full() { None } else { self.frames.ready()? };
            let Some(frame) = frame else { return Ok(None) };
            if let Some(frame) = self.bypass_or_queue(frame) {
                return Ok(Some(frame));
            }
            self.request_chunks()?;
        }
    }

    /// Queues `frame` in the merger if it is a stub or the merger is not empty. Otherwise returns `frame`, so a track
    /// without stripes bypasses the merger.
    fn bypass_or_queue(&mut self, frame: Frame) -> Option<Frame> {
        if self.merger.is_empty() && !matches!(frame, Frame::Stub(_)) {
            return Some(frame);
        }
        self.merger.push(frame);
        None
    }

    fn on_answer(&mut self, answer: Answer) {
        match answer {
            Answer::Opened(peer, asks) => {
                self.close(peer);
                self.asks.insert(peer, asks);
            }
            Answer::Lent(peer, wire) if self.asks.contains_key(&peer) => self.merger.on_lent(peer, wire),
            Answer::Lent(..) => {}
        }
    }

    fn close(&mut self, peer: PeerId) {
        self.asks.remove(&peer);
        self.merger.on_closed(peer);
    }

    fn request_chunks(&mut self) -> Result<(), DataError> {
        while let Some((peer, stub)) = self.merger.poll_ask(Instant::now())? {
            if self.asks.get(&peer).is_none_or(|asks| asks.try_send(stub).is_err()) {
                self.close(peer);
            }
        }
        let lenders = self.merger.lenders();
        self.lenders.send_if_modified(|told| std::mem::replace(told, lenders) != lenders);
        Ok(())
    }
}

/// Waits until a loan has ended, and returns its lender.
async fn closed(asks: &BTreeMap<PeerId, mpsc::Sender<Stub>>) -> PeerId {
    let ends = asks.iter().map(|(peer, asks)| {
        Box::pin(async {
            asks.closed().await;
            *peer
        })
    });
    if asks.is_empty() { std::future::pending().await } else { futures::future::select_all(ends).await.0 }
}
