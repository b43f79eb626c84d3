//! `GET /v1/tracks/{track}/follow`: a track becomes an endless body of [records](super::records), through all publications.
//!
//! The body ends only when the node shuts down. The client then asks the next node, with the position that it has reached.
//!
//! While the request's body is open, a publication counts as delivered only when the client has answered its end with a chunk.
//! A chunk that is a number and a newline is no such answer: it says how many objects of this response the client has written.
//! A named follower has come only that far. Its node also reports a digest of what it was given, so that a fork is detected.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
};

use axum::{
    body::Body,
    http::{Uri, header},
    response::{IntoResponse, Response},
};
use banyan_gossip::{Label, TrackName};
use banyan_proto::unstable::history::Digest;
use banyan_runtime::{Followed, Follower, Node, WrittenPosition, delivery::ledger::Written};
use banyan_system::lock;
use bytes::{BufMut, Bytes, BytesMut};
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    error::ApiError,
    framing,
    pace::Pace,
    query,
    records::{MEDIA_TYPE, Notice, NoticeKind},
    subscribe::{BATCH_BYTES, written_objects},
    unwritten::Unwritten,
};

/// Whether a follower has a name. That leaves a trace in the mesh, so reading alone gives no right to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    Nameless,
    /// Holds the digest of what the client has got in earlier requests, if it tells one.
    Named(Option<Digest>),
}

/// Follows a track.
pub(super) async fn follow(
    node: &Node,
    track: TrackName,
    uri: &Uri,
    request: Body,
    pace: Pace,
    naming: Naming,
) -> Result<Response, ApiError> {
    let is_named = naming != Naming::Nameless;
    let (from, mut name) = query::follow(uri, is_named)?;
    if is_named && name.is_none() {
        let status = node.status().await?;
        name = Some(Label::new(&status.label.unwrap_or(status.peer_id))?);
    }
    let mut follower = node.follow(track, from).await?;
    let digest = match naming {
        Naming::Named(Some(digest)) => digest,
        Naming::Named(None) | Naming::Nameless => Digest::at(follower.position()),
    };
    let mut progress = None;
    if let Some(name) = name {
        follower.set_name(name);
        progress = Some(Arc::new(Progress::new(&follower, digest)));
    }
    follower.need_confirmation();
    let gone = CancellationToken::new();
    let (confirm, confirmations) = mpsc::channel(1);
    banyan_system::spawn(read_confirmations(request, follower.written(), progress.clone(), confirm, gone.clone()));
    let mut start = BytesMut::new();
    write_notice(&mut start, NoticeKind::Start, &follower);
    let feed = Feed { follower, pace, progress, digest, confirmations, gone: gone.clone(), is_at_end: false };
    let batches = stream::unfold(feed, async |mut feed| Some((feed.next_batch().await?, feed)));
    let body =
        stream::iter([start.freeze()]).chain(batches).take_until(gone.cancelled_owned()).map(Ok::<_, Infallible>);
    let headers = [(header::CONTENT_TYPE, MEDIA_TYPE), (header::CACHE_CONTROL, "no-store")];
    Ok((headers, Body::from_stream(body)).into_response())
}

/// Passes on each chunk of `request` as a confirmation. Cancels `gone` if the body breaks off.
async fn read_confirmations(
    mut request: Body,
    written: Written,
    progress: Option<Arc<Progress>>,
    confirm: mpsc::Sender<()>,
    gone: CancellationToken,
) {
    let advance = |objects| {
        if let Some(progress) = &progress {
            progress.change(|unwritten| unwritten.confirm(objects));
        }
    };
    while let Some(frame) = request.frame().await {
        let Ok(frame) = frame else { return gone.cancel() };
        match written_objects(&frame) {
            Some(objects) => {
                written.set(objects);
                advance(objects);
            }
            // Only one end is unanswered at a time.
            None => drop(confirm.try_send(())),
        }
    }
    // A client without an open body has what it is given.
    advance(u64::MAX);
}

/// How far the client of a named follower has written.
struct Progress {
    unwritten: Mutex<Unwritten>,
    position: WrittenPosition,
}

impl Progress {
    fn new(follower: &Follower, digest: Digest) -> Self {
        let position = follower.written_position();
        position.set_digest(digest);
        position.set(follower.position());
        Self { unwritten: Mutex::new(Unwritten::new(follower.position())), position }
    }

    fn change(&self, change: impl FnOnce(&mut Unwritten)) {
        let mut unwritten = lock(&self.unwritten);
        let before = unwritten.position();
        change(&mut unwritten);
        let after = unwritten.position();
        if after != before {
            self.position.set(after);
        }
    }
}

struct Feed {
    follower: Follower,
    pace: Pace,
    progress: Option<Arc<Progress>>,
    /// The digest of what a named follower was given.
    digest: Digest,
    /// Closed if the client confirms nothing.
    confirmations: mpsc::Receiver<()>,
    gone: CancellationToken,
    /// Whether the last batch has told the end of a publication.
    is_at_end: bool,
}

impl Feed {
    /// The records that are available, at least one; `None` if the node shuts down or the client is gone.
    async fn next_batch(&mut self) -> Option<Bytes> {
        if self.is_at_end {
            if self.confirmations.recv().await.is_none() && self.gone.is_cancelled() {
                return None;
            }
            self.follower.confirm();
        }
        self.pace.wait(self.follower.max_delay()).await;
        let mut batch = BytesMut::new();
        let mut followed = self.follower.next().await.ok()?;
        loop {
            self.is_at_end = matches!(followed, Followed::Complete | Followed::BrokenOff);
            let mut object = None;
            if let Followed::Object { id, payload } = &followed {
                object = Some(*id);
                self.pace.count();
                if self.progress.is_some() {
                    self.digest.add(self.follower.position().epoch(), *id, payload);
                }
            }
            if let Some(progress) = &self.progress {
                progress.change(|unwritten| unwritten.give(object, self.follower.position()));
            }
            write(&mut batch, followed, &self.follower);
            if self.is_at_end || batch.len() >= BATCH_BYTES || !self.pace.has_room() {
                break;
            }
            match self.follower.next_ready() {
                Ok(Some(next)) => followed = next,
                Ok(None) | Err(_) => break,
            }
        }
        if let Some(progress) = &self.progress {
            progress.position.set_digest(self.digest);
        }
        Some(batch.freeze())
    }
}

fn write(batch: &mut BytesMut, followed: Followed, follower: &Follower) {
    #[deny(clippy::wildcard_enum_match_arm)]
    let kind = match followed {
        Followed::Object { id, payload } => {
            batch.put_slice(&framing::head(id, payload.len()));
            return batch.put_slice(&payload);
        }
        Followed::Publication { epoch } => {
            write_notice(batch, NoticeKind::Publication, follower);
            let Some(earlier) = follower.repeats(epoch) else { return };
            NoticeKind::Repeats { epoch: earlier.epoch(), from: earlier.id().unwrap_or(0) }
        }
        Followed::Gap { from, to } => NoticeKind::Gap { from, to },
        Followed::Complete => NoticeKind::Complete,
        Followed::BrokenOff => NoticeKind::BrokenOff,
        Followed::Forgotten => NoticeKind::Forgotten,
        Followed::PassedOver => NoticeKind::PassedOver,
        Followed::Placed => NoticeKind::Start,
        Followed::OriginLost(true) => NoticeKind::OriginLost,
        Followed::OriginLost(_) => NoticeKind::OriginBack,
        _ => return,
    };
    write_notice(batch, kind, follower);
}

fn write_notice(batch: &mut BytesMut, kind: NoticeKind, follower: &Follower) {
    Notice { kind, position: Some(follower.position().to_string()) }.encode(batch);
}
