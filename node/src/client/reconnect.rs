//! `banyan publish --reconnect`: a publication that survives restarts of its node.
//!
//! The command cuts its source into objects itself, and holds the recent ones. A restarted node gets them again, with their
//! ids, and continues the same epoch. Members drop the objects that they already have.

use std::{io, sync::Arc, time::Duration};

use banyan_api::{
    cutter::Cutter,
    framing::{self, FramingError},
};
use banyan_proto::relay::{
    Mark,
    history::{Fault, Replay, Resume, Step},
};
use banyan_runtime::retry::{self, Retry};
use bytes::{BufMut, Bytes, BytesMut};
use hyper::{HeaderMap, body::Frame};
use tokio::{
    sync::mpsc,
    task::yield_now,
    time::{Instant, sleep_until},
};

use super::{
    BodySender, Client, Exit, Failure, Outcome, Publication,
    publication::{Ends, resume_query},
};
use crate::{Keep, views::Published};

/// Objects are gathered into writes of this size, in bytes.
const WRITE_BYTES: usize = 64 * 1024;

/// What happens to a publication while it runs.
#[derive(Debug)]
pub(crate) enum News<'a> {
    /// A request has failed, and is repeated until the node accepts it.
    NodeAway(&'a Failure),
    /// A request is repeated until another publisher has ended.
    StandingBy(&'a Failure),
    Accepted,
    /// The source has failed, and is started again after this pause.
    Restarting(&'a io::Error, Duration),
    /// Objects may be lost.
    Warning(&'a str),
}

/// The receiver of [`News`].
pub(crate) type Tell = Arc<dyn Fn(News<'_>) + Send + Sync>;

/// Publishes the data from `chunks` as [`Client::deliver`] does, across restarts of the node. `path` has the query.
pub(super) fn publish(
    client: Client,
    path: String,
    (cutter, keep): (Cutter, Option<Keep>),
    is_standby: bool,
    chunks: mpsc::Receiver<Bytes>,
    tell: Tell,
) -> Publication {
    Publication::spawn(|ends| {
        let input = Input { chunks, cutter, ends: ends.clone(), replay: Replay::new(keep), bytes: 0, ended: None };
        Publishing { client, path, input, ends, begun: None, tell }.run(Resume::new().standby(is_standby))
    })
}

/// The source, cut into objects.
struct Input {
    chunks: mpsc::Receiver<Bytes>,
    cutter: Cutter,
    ends: Ends,
    replay: Replay,
    /// The payload bytes of all objects.
    bytes: u64,
    /// Set once no more objects come: an error if the source cannot be cut.
    ended: Option<Result<(), FramingError>>,
}

impl Input {
    fn may_read(&self) -> bool {
        self.ended.is_none() && self.replay.has_room()
    }

    /// Reads and cuts the next chunk. Cancel-safe.
    async fn read(&mut self) {
        let chunk = self.chunks.recv().await;
        let is_last = chunk.is_none();
        match chunk {
            Some(chunk) => self.cutter.push(chunk),
            None if self.ends.interrupted.is_cancelled() || self.ends.trailer().is_some() => self.cutter.break_off(),
            None => {}
        }
        let now = std::time::Instant::now();
        loop {
            match if is_last { self.cutter.finish() } else { self.cutter.next_object() } {
                Ok(Some((payload, mark))) => {
                    self.bytes += payload.len() as u64;
                    self.replay.push(now, payload, mark);
                }
                Ok(None) if !is_last => return,
                other => return self.ended = Some(other.map(drop)),
            }
        }
    }

    /// The next write of objects that no node has received yet.
    fn next_write(&mut self) -> Bytes {
        let now = std::time::Instant::now();
        let mut bytes = BytesMut::new();
        while bytes.len() < WRITE_BYTES
            && let Some((payload, mark)) = self.replay.next_unsent()
        {
            put_object(&mut bytes, &payload, mark);
            self.replay.mark_sent(now);
        }
        bytes.freeze()
    }
}

fn put_object(bytes: &mut BytesMut, payload: &[u8], mark: Mark) {
    bytes.put_u32(framing::marked_length(payload.len(), mark));
    bytes.put_slice(payload);
}

struct Publishing {
    client: Client,
    path: String,
    input: Input,
    ends: Ends,
    /// The epoch and the start of the publication, once a node has accepted it.
    begun: Option<(u64, Instant)>,
    tell: Tell,
}

impl Publishing {
    async fn run(mut self, mut resume: Resume) -> Outcome<Published> {
        match retry::publish(&mut self, &mut resume).await {
            Ok(_) if resume.has_broken_off() => {
                let message = "a publication was interrupted on the way, and objects may be missing";
                Err(Failure::new(Exit::Partial, message, "with --follow FILE, they stay in the file"))
            }
            Ok(published) => Ok(Published { bytes: self.input.bytes, ..published }),
            Err(failure) => Err(self.give_up(failure).await),
        }
    }

    /// The failure with which the command ends. If it was stopped, the failure reports the objects that reached no node.
    async fn give_up(&mut self, failure: Failure) -> Failure {
        if let Some(Err(error)) = self.input.ended {
            return banyan_api::framing_failure(error).into();
        }
        let is_stopped = self.ends.stopped.is_cancelled();
        while is_stopped && self.input.may_read() {
            self.input.read().await;
        }
        let unsent = self.input.replay.unsent_len();
        if unsent == 0 {
            return failure;
        }
        let message =
            format!("the last {unsent} objects that were read did not reach any node; earlier ones may be lost too");
        if is_stopped {
            return Failure::new(Exit::Partial, message, "with --follow FILE, unsent lines stay in the file");
        }
        (self.tell)(News::Warning(&message));
        failure
    }

    /// Sends the source's objects, and ends the body as the source has ended. Never returns: the node's answer ends the wait.
    async fn send_objects(&mut self, body: BodySender) -> std::convert::Infallible {
        while self.input.ended.is_none() || self.input.replay.unsent_len() > 0 {
            tokio::select! {
                biased;
                permit = body.reserve(), if self.input.replay.unsent_len() > 0 => match permit {
                    Ok(permit) => permit.send(Ok(Frame::data(self.input.next_write()))),
                    Err(_) => std::future::pending().await,
                },
                () = self.input.read(), if self.input.may_read() => {}
            }
        }
        if self.ends.interrupted.is_cancelled() || self.input.ended != Some(Ok(())) {
            // Yield, so that the earlier chunks are written before the request is aborted.
            drop(body.reserve().await);
            yield_now().await;
            let _ = body.send(Err(io::ErrorKind::Interrupted.into())).await;
        } else if let Some(trailer) = self.ends.trailer() {
            let _ = body.send(Ok(trailer)).await;
        }
        drop(body);
        std::future::pending().await
    }
}

impl Retry for Publishing {
    type Output = Published;
    type Error = Failure;

    /// Sends objects until the source ends or the node fails.
    async fn attempt(&mut self, resume: &mut Resume) -> Outcome<Published> {
        let (body, frames) = mpsc::channel(1);
        let client = self.client.clone();
        let mut path = self.path.clone();
        if let Some((epoch, at)) = self.begun {
            path += &resume_query(epoch, at.elapsed(), &self.input.replay.stretches());
        }
        let (epoch, stream) = tokio::select! {
            accepted = client.publish_resumable(&path, HeaderMap::new(), frames) => accepted?,
            never = send_replay(&self.input.replay, &body) => match never {},
        };
        self.begun.get_or_insert((epoch, Instant::now()));
        resume.on_accepted();
        (self.tell)(News::Accepted);
        tokio::select! {
            answer = client.read_late_answer(stream) => answer,
            never = self.send_objects(body) => match never {},
        }
    }

    fn fault(&self, failure: &Failure) -> Option<Fault> {
        let is_ending = self.ends.interrupted.is_cancelled() || self.ends.stopped.is_cancelled();
        if is_ending || matches!(self.input.ended, Some(Err(_))) { None } else { Some(failure.fault()) }
    }

    async fn begin_again(&mut self, _: &Failure) -> Outcome {
        (self.tell)(News::Warning("the node cannot continue the publication, so a new one begins"));
        self.begun = None;
        self.input.replay.begin_again();
        Ok(())
    }

    async fn wait(&mut self, step: Step, failure: &Failure) -> Outcome {
        match step {
            Step::WaitForNode | Step::WaitForTrack => (self.tell)(News::NodeAway(failure)),
            Step::StandBy => (self.tell)(News::StandingBy(failure)),
            Step::BeginAgain | Step::GiveUp => {}
        }
        // The source is read on meanwhile, so that its writer does not have to wait.
        let retry_at = Instant::now() + step.pause();
        loop {
            tokio::select! {
                biased;
                () = sleep_until(retry_at) => return Ok(()),
                () = self.input.read(), if self.input.may_read() => {}
            }
        }
    }
}

/// Sends the objects that earlier nodes received. Never returns: the node accepts or refuses afterwards.
async fn send_replay(replay: &Replay, body: &BodySender) -> std::convert::Infallible {
    let mut bytes = BytesMut::new();
    let mut objects = replay.sent().peekable();
    while let Some((_, payload, mark)) = objects.next() {
        put_object(&mut bytes, payload, mark);
        let is_due = bytes.len() >= WRITE_BYTES || objects.peek().is_none();
        if is_due && body.send(Ok(Frame::data(bytes.split().freeze()))).await.is_err() {
            break;
        }
    }
    std::future::pending().await
}
