//! `POST /v1/tracks/{prefix}/follow?below=true`: multiplexes all tracks below a prefix over one request.
//!
//! The node names each track that has a publisher. The client opens a *channel* for each track that it wants, which carries what
//! the [response for that track alone](super::follow) would. The request's body consists of [`Command`]s, as JSON lines. The
//! response consists of [records](super::records) whose ids are channels, and each record of [`REPORTS`] is a [`Report`].
//!
//! Flow control is per channel: more is sent only when the client has written what it was given. So the client can always read
//! the response, and a track that cannot be written holds up no other.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{body::Body, http::StatusCode, response::Response};
use banyan_gossip::{Label, TrackName};
use banyan_proto::{mesh::TRACKS_MAX, views::ErrorView};
use banyan_runtime::Node;
use banyan_system::lock;
use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt,
    future::{join, poll_immediate},
    stream,
};
use http_body_util::BodyExt;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    task::{AbortHandle, JoinSet},
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    error::ApiError,
    follow::{self, Output, Receipts, Records},
    framing,
    pace::Pace,
    query,
    records::MEDIA_TYPE,
    streaming::{self, Heartbeat},
};

/// The channel of the node's [`Report`]s.
pub const REPORTS: u64 = 0;
/// Maximum number of batches that a channel is sent before the client has written the first.
const WINDOW_BATCHES: usize = 8;
/// Maximum number of unwritten batches of all channels, besides the first of each.
const SHARED_BATCHES: usize = 256;
/// Maximum size of a record, in bytes.
const RECORD_BYTES_MAX: usize = 1024 * 1024;
/// The number of records that may wait for the connection.
const QUEUED_MAX: usize = 64;
/// Maximum number of channels that have subscribed and have no parent yet. If thousands of tracks sought one at once, their
/// requests would time out in the queues of the nodes.
const STARTING_MAX: usize = 384;
/// For how long a channel counts as starting: if its track has a publisher, and if none is known.
const START_TIME: Duration = Duration::from_secs(2);
const START_TIME_UNPUBLISHED: Duration = Duration::from_millis(200);
/// Maximum length of a command, in bytes.
const COMMAND_BYTES_MAX: usize = 1024;

/// A line of the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    /// Opens a channel.
    Follow {
        /// A number above 0 that the client has not used yet.
        channel: u64,
        /// What the channel carries.
        #[serde(flatten)]
        request: FollowRequest,
    },
    /// Says how many objects of a channel the client has written.
    Written {
        /// The channel.
        channel: u64,
        /// The number of objects since the channel was opened.
        objects: u64,
    },
    /// Answers the end of a publication: the client has stored all of it.
    Confirm {
        /// The channel.
        channel: u64,
    },
    /// Closes a channel.
    Close {
        /// The channel.
        channel: u64,
    },
}

/// The arguments of a request that follows one track.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowRequest {
    /// The track.
    pub track: TrackName,
    /// The request's query, such as `position=7:100`.
    #[serde(default)]
    pub query: String,
    /// Whether the durable subscriber has a name, as with `POST`.
    #[serde(default)]
    pub durable: bool,
    /// The value of the header `banyan-digest`.
    #[serde(default)]
    pub digest: Option<String>,
    /// Whether a durable subscriber starts in a log's files, as with the header `banyan-store`.
    #[serde(default)]
    pub store: bool,
}

/// A control message from the node, between the tracks' records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "report", rename_all = "snake_case")]
pub enum Report {
    /// A track below the prefix has a publisher. This may be reported more than once.
    Track {
        /// The track.
        track: TrackName,
    },
    /// The node has closed a channel. For [`REPORTS`], the response ends.
    Closed {
        /// The channel.
        channel: u64,
        /// The reason.
        error: ErrorView,
    },
    /// A report that this version does not know.
    #[serde(other)]
    Unknown,
}

/// Serves the tracks below `prefix` until the request ends, or the node shuts down.
pub(super) async fn follow_below(
    node: &Node,
    prefix: TrackName,
    request: Body,
    heartbeat: Option<Heartbeat>,
) -> Result<Response, ApiError> {
    let found = node.watch_prefix(prefix.clone()).await?.ok_or_else(|| {
        let message = "the node has reached its limit of subscriptions to prefixes";
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "too_many_connections", message, "end some of them")
    })?;
    let (records, queue) = mpsc::channel(QUEUED_MAX);
    let shared = Shared {
        node: node.clone(),
        default_name: follow::default_name(node).await?,
        records,
        window: Arc::new(Semaphore::new(SHARED_BATCHES)),
        starting: Semaphore::new(STARTING_MAX),
        published: Mutex::default(),
    };
    let mut session = Session { shared: Arc::new(shared), channels: BTreeMap::new(), tasks: JoinSet::new() };
    session.tasks.spawn(Arc::clone(&session.shared).report_tracks(prefix, found));
    let task = AbortOnDropHandle::new(banyan_system::spawn(session.run(request)));
    let records = stream::unfold((queue, task), async |(mut queue, task)| Some((queue.recv().await?, (queue, task))));
    let body = records.flat_map(|(channel, payload): (u64, Bytes)| {
        stream::iter([Bytes::copy_from_slice(&framing::head(channel, payload.len())), payload])
    });
    Ok(streaming::response(MEDIA_TYPE, heartbeat, streaming::body(body)))
}

/// One request.
struct Session {
    shared: Arc<Shared>,
    channels: BTreeMap<u64, Channel>,
    /// One task for each channel, which it returns.
    tasks: JoinSet<u64>,
}

/// The queues from the client's commands to the task of a channel.
struct Channel {
    written: watch::Sender<u64>,
    confirm: mpsc::Sender<()>,
    task: AbortHandle,
}

impl Session {
    async fn run(mut self, mut request: Body) {
        let mut buffer = BytesMut::new();
        loop {
            let frame = tokio::select! {
                frame = request.frame() => frame,
                ended = self.tasks.join_next() => {
                    match ended {
                        Some(Ok(channel)) => drop(self.channels.remove(&channel)),
                        Some(Err(_)) => {}
                        None => return,
                    }
                    continue;
                }
            };
            let Some(Ok(frame)) = frame else { return };
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            if let Err(error) = self.execute_lines(&mut buffer) {
                self.tasks.shutdown().await;
                return self.shared.report(&Report::Closed { channel: REPORTS, error: error.view }).await;
            }
        }
    }

    /// Executes the complete lines in `buffer`, and removes them.
    fn execute_lines(&mut self, buffer: &mut BytesMut) -> Result<(), ApiError> {
        while let Some(end) = buffer.iter().take(COMMAND_BYTES_MAX).position(|byte| *byte == b'\n') {
            let line = buffer.split_to(end + 1);
            if !line.trim_ascii().is_empty() {
                self.execute(serde_json::from_slice(&line).map_err(|error| bad_command(&error.to_string()))?)?;
            }
        }
        if buffer.len() < COMMAND_BYTES_MAX { Ok(()) } else { Err(bad_command("it is too long")) }
    }

    /// A command for a channel that is not open is ignored: the node may just have closed it.
    fn execute(&mut self, command: Command) -> Result<(), ApiError> {
        match command {
            Command::Follow { channel, request } => return self.open(channel, request),
            Command::Written { channel, objects } => {
                if let Some(channel) = self.channels.get(&channel) {
                    channel.written.send_replace(objects);
                }
            }
            Command::Confirm { channel } => {
                if let Some(channel) = self.channels.get(&channel) {
                    // Only one end is unanswered at a time.
                    let _ = channel.confirm.try_send(());
                }
            }
            Command::Close { channel } => {
                if let Some(channel) = self.channels.remove(&channel) {
                    channel.task.abort();
                }
            }
        }
        Ok(())
    }

    fn open(&mut self, channel: u64, request: FollowRequest) -> Result<(), ApiError> {
        if channel == REPORTS || self.channels.contains_key(&channel) {
            return Err(bad_command("its channel is in use"));
        }
        if self.channels.len() >= TRACKS_MAX {
            return Err(bad_command(&format!("at most {TRACKS_MAX} channels can be open")));
        }
        let (written, progress) = watch::channel(0);
        let (confirm, confirmations) = mpsc::channel(1);
        let shared = Arc::clone(&self.shared);
        let task = self.tasks.spawn(async move {
            let Err(error) = shared.serve(channel, request, progress, confirmations).await;
            shared.report(&Report::Closed { channel, error: error.view }).await;
            channel
        });
        self.channels.insert(channel, Channel { written, confirm, task });
        Ok(())
    }
}

fn bad_command(reason: &str) -> ApiError {
    ApiError::bad_argument(format!("a command is invalid: {reason}"), "send one JSON object in each line")
}

/// What the tasks of a request share.
struct Shared {
    node: Node,
    default_name: Label,
    /// The records of the response, each with its channel.
    records: mpsc::Sender<(u64, Bytes)>,
    /// Has a permit for each of the [`SHARED_BATCHES`].
    window: Arc<Semaphore>,
    /// Has a permit for each of the [`STARTING_MAX`] channels.
    starting: Semaphore,
    /// The tracks that were reported and have no channel yet, up to [`TRACKS_MAX`].
    published: Mutex<BTreeSet<TrackName>>,
}

impl Shared {
    async fn send(&self, channel: u64, mut bytes: Bytes) {
        while !bytes.is_empty() {
            // The end of the response aborts all tasks.
            let _ = self.records.send((channel, bytes.split_to(bytes.len().min(RECORD_BYTES_MAX)))).await;
        }
    }

    async fn report(&self, report: &Report) {
        self.send(REPORTS, serde_json::to_vec(report).expect("a report has text keys").into()).await;
    }

    /// Names the tracks below `prefix` until the node shuts down.
    async fn report_tracks(self: Arc<Self>, prefix: TrackName, mut found: mpsc::Receiver<TrackName>) -> u64 {
        loop {
            while let Some(track) = found.recv().await {
                self.note_published(&track);
                self.report(&Report::Track { track }).await;
            }
            // The node also ends a watch that has fallen far behind.
            let Ok(Some(anew)) = self.node.watch_prefix(prefix.clone()).await else { return REPORTS };
            found = anew;
        }
    }

    fn note_published(&self, track: &TrackName) {
        let mut published = lock(&self.published);
        if published.len() < TRACKS_MAX {
            published.insert(track.clone());
        }
    }

    /// Follows a track on `channel`.
    async fn serve(
        &self,
        channel: u64,
        request: FollowRequest,
        written: watch::Receiver<u64>,
        confirmations: mpsc::Receiver<()>,
    ) -> Result<Infallible, ApiError> {
        let uri = format!("/?{}", request.query).parse().map_err(|_| bad_command("its query cannot be read"))?;
        let digest = request.digest.map(|digest| digest.parse()).transpose();
        let digest = digest.map_err(|_| bad_command("its digest cannot be read"))?;
        let (from, name) = query::follow(&uri, request.durable)?;
        let name = if request.durable { name.or_else(|| Some(self.default_name.clone())) } else { None };
        let starting = self.starting.acquire().await.expect("nobody closes the semaphore");
        let start_time = if lock(&self.published).remove(&request.track) { START_TIME } else { START_TIME_UNPUBLISHED };
        let mut follower = self.node.follow(request.track, from).await?;
        if request.durable && request.store {
            follower.begin_in_store();
        }
        let fed = follower.until_fed();
        let output = Output::new(Records, follower, name, digest, Pace::new(None), confirmations);
        let receipts = output.receipts();
        let start = async {
            let _ = timeout(start_time, fed).await;
            drop(starting);
        };
        tokio::select! {
            _ = join(start, record_receipts(receipts, written.clone())) => {}
            _ = self.send_batches(channel, output, written) => {}
        }
        Err(banyan_runtime::NodeError::Shutdown.into())
    }

    /// Returns `None` when the node shuts down.
    async fn send_batches(
        &self,
        channel: u64,
        mut output: Output<Records>,
        mut written: watch::Receiver<u64>,
    ) -> Option<Infallible> {
        // For each unwritten batch: the number of objects at its end, and its permit.
        let mut unwritten: VecDeque<(u64, Option<OwnedSemaphorePermit>)> = VecDeque::new();
        loop {
            // The backlog of a live track must stay in the ring buffer, where it can be skipped.
            let may_send_ahead = output.batch.is_full() && !output.may_skip();
            for chunk in output.batch.by_ref() {
                self.send(channel, chunk).await;
            }
            let mut permit = loop {
                let objects = *written.borrow_and_update();
                unwritten.retain(|(end, _)| *end > objects);
                if unwritten.is_empty() {
                    break None;
                }
                if may_send_ahead
                    && unwritten.len() < WINDOW_BATCHES
                    && let Ok(permit) = Arc::clone(&self.window).try_acquire_owned()
                {
                    break Some(permit);
                }
                written.changed().await.ok()?;
            };
            {
                let mut filling = pin!(output.fill_batch());
                match poll_immediate(&mut filling).await {
                    Some(filled) => filled?,
                    // A quiet track keeps no permits.
                    None => {
                        permit = None;
                        for (_, permit) in &mut unwritten {
                            *permit = None;
                        }
                        filling.await?;
                    }
                }
            }
            unwritten.push_back((output.given(), permit));
        }
    }
}

async fn record_receipts(receipts: Receipts, mut written: watch::Receiver<u64>) {
    while written.changed().await.is_ok() {
        let objects = *written.borrow_and_update();
        receipts.set_written(objects);
    }
}
