//! `GET /v1/tracks/{track}/follow`: a durable subscription, as an endless body of [records](super::records) across all
//! publications.
//!
//! The body ends only when the node shuts down. The client then asks the next node, with the position that it has reached.
//!
//! While the request's body is open, a publication counts as delivered only when the client has answered its end with a chunk. A
//! chunk that is a number and a newline is no such answer: it says how many objects of this response the client has written. A
//! named subscriber's position advances only that far. Its node also reports a digest of what it was given, so that a fork is
//! detected.
//!
//! A *publication* is one run of a track's publisher, and its *epoch* is its number. A *position* is an epoch and an object id.
//! A publication has *forked* if two nodes hold different objects under the same ids.

use std::sync::{Arc, Mutex};

use axum::{body::Body, http::Uri, response::Response};
use banyan_gossip::{Label, TrackName};
use banyan_proto::relay::{
    Rope,
    history::{Digest, Position},
};
use banyan_runtime::{Followed, Follower, Node, Taken, WrittenPosition, delivery::ledger::Written};
use banyan_system::lock;
use bytes::{BufMut, Bytes};
use futures::{Stream, StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    batch::Batch,
    error::ApiError,
    framing::{self, Framing},
    pace::Pace,
    query,
    records::{MEDIA_TYPE, Notice, NoticeKind},
    streaming::{self, Heartbeat},
    subscribe::written_objects,
    unwritten::Unwritten,
};

/// The format in which a durable subscriber gets objects and notices.
pub(super) trait Format: Send + 'static {
    /// Whether the format is for browsers. No publisher waits for them, and they restore no byte stream.
    const IS_FOR_BROWSERS: bool = false;

    fn put_object(&mut self, batch: &mut Batch, id: u64, payload: Rope);
    /// `position` is the durable subscriber's position after the notice.
    fn put_notice(&mut self, batch: &mut Batch, kind: NoticeKind, position: Position);
}

/// The format of [`records`](super::records).
pub(super) struct Records;

impl Format for Records {
    fn put_object(&mut self, batch: &mut Batch, id: u64, payload: Rope) {
        batch.bytes.put_slice(&framing::head(id, payload.bytes()));
        batch.put_payload(payload, b"");
    }

    fn put_notice(&mut self, batch: &mut Batch, kind: NoticeKind, position: Position) {
        Notice { kind, position: Some(position.to_string()) }.encode(&mut batch.bytes);
    }
}

/// Whether a durable subscriber has a name. The publisher's node remembers a name, so the right to read is not enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    Nameless,
    Named {
        /// The digest of what the client has got in earlier requests, if it sends one.
        digest: Option<Digest>,
        /// Whether the oldest object of a log is the oldest one in its files.
        begins_in_store: bool,
    },
}

/// Follows a track, as records.
pub(super) async fn follow(
    node: &Node,
    track: TrackName,
    uri: &Uri,
    request: Body,
    pace: Pace,
    naming: Naming,
    heartbeat: Option<Heartbeat>,
) -> Result<Response, ApiError> {
    let chunks = chunks(node, track, uri, request, pace, naming, Records).await?;
    Ok(streaming::response(MEDIA_TYPE, heartbeat, streaming::body(chunks)))
}

/// Follows a track, in any `format`.
pub(super) async fn chunks<F: Format>(
    node: &Node,
    track: TrackName,
    uri: &Uri,
    request: Body,
    pace: Pace,
    naming: Naming,
    format: F,
) -> Result<impl Stream<Item = Bytes> + use<F>, ApiError> {
    let is_named = naming != Naming::Nameless;
    let (from, mut name) = query::follow(uri, is_named)?;
    if is_named && name.is_none() {
        name = Some(default_name(node).await?);
    }
    let digest = match naming {
        Naming::Named { digest, .. } => digest,
        Naming::Nameless => None,
    };
    let mut follower = node.follow(track, from).await?;
    if F::IS_FOR_BROWSERS {
        follower.set_passive();
    }
    if matches!(naming, Naming::Named { begins_in_store: true, .. }) {
        follower.begin_in_store();
    }
    let (confirm, confirmations) = mpsc::channel(1);
    let output = Output::new(format, follower, name, digest, pace, confirmations);
    let gone = output.gone.clone();
    banyan_system::spawn(read_confirmations(request, output.receipts(), confirm, gone.clone()));
    let chunks = stream::unfold(output, async |mut output| Some((output.next_chunk().await?, output)));
    Ok(chunks.take_until(gone.cancelled_owned()))
}

/// The name of a durable subscriber whose client gives none.
pub(super) async fn default_name(node: &Node) -> Result<Label, ApiError> {
    let status = node.status().await?;
    Ok(Label::new(&status.label.unwrap_or(status.peer_id))?)
}

/// Passes on each chunk of `request` as a confirmation. Cancels `gone` if the body breaks off.
async fn read_confirmations(mut request: Body, receipts: Receipts, confirm: mpsc::Sender<()>, gone: CancellationToken) {
    if request.is_end_stream() {
        // A client without a body never confirms, so all that it is sent counts as written, even if it leaves early.
        return receipts.set_written(u64::MAX);
    }
    while let Some(frame) = request.frame().await {
        let Ok(frame) = frame else { return gone.cancel() };
        match written_objects(&frame) {
            Some(objects) => receipts.set_written(objects),
            // Only one end is unanswered at a time.
            None => drop(confirm.try_send(())),
        }
    }
    // A client without an open body cannot confirm, so everything that is sent counts as written.
    receipts.advance(u64::MAX);
}

/// Receives a client's progress reports.
pub(super) struct Receipts {
    written: Written,
    progress: Option<Arc<Progress>>,
}

impl Receipts {
    /// Records that the client has written so many objects of this response.
    pub(super) fn set_written(&self, objects: u64) {
        self.written.set(objects);
        self.advance(objects);
    }

    fn advance(&self, objects: u64) {
        if let Some(progress) = &self.progress {
            progress.change(|unwritten| unwritten.confirm(objects));
        }
    }
}

/// How far the client of a named subscriber has written.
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

/// The output for one durable subscriber.
pub(super) struct Output<F> {
    format: F,
    pub(super) batch: Batch,
    follower: Follower,
    pace: Pace,
    progress: Option<Arc<Progress>>,
    /// The digest of what a named subscriber was given.
    digest: Digest,
    /// Closed if the client confirms nothing.
    confirmations: mpsc::Receiver<()>,
    gone: CancellationToken,
    /// Whether the last batch has reported the end of a publication.
    is_at_end: bool,
    /// The number of objects in all batches so far.
    given: u64,
    /// The position after the last item.
    position: Position,
    /// The publication of the last object, and the framing of its source.
    epoch: Option<u64>,
    source_framing: Option<Framing>,
}

impl<F: Format> Output<F> {
    /// An output whose batch has the start. `digest` covers what a durable subscriber with a `name` has got in earlier requests.
    pub(super) fn new(
        mut format: F,
        mut follower: Follower,
        name: Option<Label>,
        digest: Option<Digest>,
        pace: Pace,
        confirmations: mpsc::Receiver<()>,
    ) -> Self {
        let digest = digest.unwrap_or_else(|| Digest::at(follower.position()));
        let mut progress = None;
        if let Some(name) = name {
            follower.set_name(name);
            progress = Some(Arc::new(Progress::new(&follower, digest)));
        }
        follower.need_confirmation();
        let mut batch = Batch::default();
        format.put_notice(&mut batch, NoticeKind::Start, follower.position());
        let gone = CancellationToken::new();
        let position = follower.position();
        Self {
            position,
            epoch: None,
            source_framing: None,
            format,
            batch,
            follower,
            pace,
            progress,
            digest,
            confirmations,
            gone,
            is_at_end: false,
            given: 0,
        }
    }

    pub(super) fn receipts(&self) -> Receipts {
        Receipts { written: self.follower.written(), progress: self.progress.clone() }
    }

    pub(super) const fn given(&self) -> u64 {
        self.given
    }

    /// Whether the durable subscriber skips objects if it falls behind.
    pub(super) fn may_skip(&self) -> bool {
        self.follower.max_delay().is_some()
    }

    /// The next bytes; `None` if the node shuts down or the client is gone.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.batch.next() {
                return Some(chunk);
            }
            self.fill_batch().await?;
        }
    }

    /// Takes the items that are available, at least one.
    pub(super) async fn fill_batch(&mut self) -> Option<()> {
        if self.is_at_end {
            if self.confirmations.recv().await.is_none() && self.gone.is_cancelled() {
                return None;
            }
            self.follower.confirm();
        }
        self.pace.wait(self.follower.max_delay()).await;
        let first = self.follower.take_next().await.ok()?;
        self.put(first);
        while !self.is_at_end
            && !self.batch.is_full()
            && self.pace.has_room()
            && let Ok(Some(next)) = self.follower.take_ready()
        {
            self.put(next);
        }
        if let Some(progress) = &self.progress {
            progress.position.set_digest(self.digest);
        }
        Some(())
    }

    fn put(&mut self, taken: Taken<Followed>) {
        let position = self.follower.position();
        self.is_at_end = matches!(taken, Taken::Other(Followed::Complete | Followed::BrokenOff));
        let object = match taken {
            Taken::Object(id, payload) => {
                self.pace.count();
                self.given += 1;
                if self.progress.is_some() {
                    self.digest.add_pieces(position.epoch(), id, payload.pieces());
                }
                if self.epoch.replace(position.epoch()) != Some(position.epoch()) && !F::IS_FOR_BROWSERS {
                    self.put_framing();
                }
                self.format.put_object(&mut self.batch, id, payload);
                Some(id)
            }
            Taken::Other(followed) => {
                self.put_notices(&followed, position);
                None
            }
        };
        self.position = position;
        if let Some(progress) = &self.progress {
            progress.change(|unwritten| unwritten.give(object, position));
        }
    }

    /// Announces the framing of the object that was just taken, if it has changed. The notice of a publication is too early for
    /// that: the node may not know the framing yet.
    fn put_framing(&mut self) {
        let framing = self.follower.framing();
        if std::mem::replace(&mut self.source_framing, framing) != framing {
            self.format.put_notice(&mut self.batch, NoticeKind::Framing { framing }, self.position);
        }
    }

    fn put_notices(&mut self, followed: &Followed, position: Position) {
        #[deny(clippy::wildcard_enum_match_arm)]
        let kind = match *followed {
            Followed::Publication { epoch } => {
                self.format.put_notice(&mut self.batch, NoticeKind::Publication, position);
                let Some(earlier) = self.follower.repeats(epoch) else { return };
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
            Followed::Object { .. } => return debug_assert!(false, "an object is taken as a rope"),
            _ => return,
        };
        self.format.put_notice(&mut self.batch, kind, position);
    }
}
