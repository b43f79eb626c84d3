//! Finds and follows the tracks below a prefix, across restarts of the node.
//!
//! All tracks are multiplexed over [one HTTP request](banyan_api::below), each on a numbered channel.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    sync::{Arc, Mutex},
};

use banyan_api::{
    below::{Command, FollowRequest, REPORTS, Report},
    records::{Record, RecordReader},
};
use banyan_gossip::TrackName;
use banyan_proto::relay::history::Step;
use banyan_system::lock;
use bytes::Bytes;
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;

use super::{Client, Exit, Failure, Outcome};

/// The number of commands that may wait for the connection, and of events that may wait for the caller.
const QUEUED_MAX: usize = 1024;
/// Maximum number of records that wait for the reader of a channel. The node sends only a few batches until they are written.
const CHANNEL_RECORDS_MAX: usize = 65_536;

/// An event of the search for tracks.
#[derive(Debug)]
pub(crate) enum SearchEvent {
    /// A node answers.
    Connected,
    /// A track has a publisher. This may be reported more than once.
    Track(TrackName),
    /// The node is away, and is waited for.
    Away(Failure),
    /// The search is over.
    Failed(Failure),
}

/// The search for the tracks below a prefix, and the connection that they share. Dropping it ends both.
#[derive(Debug)]
pub(crate) struct Below {
    /// `None` while no node answers.
    connection: watch::Receiver<Option<Arc<Connection>>>,
    _task: AbortOnDropHandle<()>,
}

impl Below {
    /// The caller must keep taking the events, or no track makes progress.
    pub(crate) fn start(client: &Client, prefix: &TrackName) -> (Self, mpsc::Receiver<SearchEvent>) {
        let (events, queue) = mpsc::channel(QUEUED_MAX);
        let (set_connection, connection) = watch::channel(None);
        let search = Search { client: client.clone(), prefix: prefix.clone(), connection: set_connection, events };
        (Self { connection, _task: AbortOnDropHandle::new(banyan_system::spawn(search.run())) }, queue)
    }

    /// Waits for a node, and returns the connection to it. Cancel-safe.
    pub(crate) async fn connection(&self) -> Arc<Connection> {
        let mut current = self.connection.clone();
        loop {
            if let Some(connection) = &*current.borrow_and_update() {
                return Arc::clone(connection);
            }
            if current.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// The request that the tracks share.
#[derive(Debug)]
pub(crate) struct Connection {
    commands: mpsc::Sender<Bytes>,
    channels: Mutex<Channels>,
}

#[derive(Debug, Default)]
struct Channels {
    open: BTreeMap<u64, mpsc::Sender<Outcome<Bytes>>>,
    last: u64,
    is_closed: bool,
}

impl Connection {
    /// Follows a track until the sender of `confirmations` is dropped. Each of them says that a publication was written to its
    /// end. `progress` has the number of objects that the output had before, and the number of those that it has written.
    /// Returns the chunks of the track's records, which end with the connection.
    pub(crate) fn follow(
        self: Arc<Self>,
        request: FollowRequest,
        mut confirmations: mpsc::Receiver<()>,
        (before, mut written): (u64, watch::Receiver<u64>),
    ) -> mpsc::Receiver<Outcome<Bytes>> {
        let (sender, chunks) = mpsc::channel(CHANNEL_RECORDS_MAX);
        let mut channels = lock(&self.channels);
        if channels.is_closed {
            return chunks;
        }
        channels.last += 1;
        let channel = channels.last;
        channels.open.insert(channel, sender);
        drop(channels);
        banyan_system::spawn(async move {
            self.send(&Command::Follow { channel, request }).await;
            loop {
                let command = tokio::select! {
                    biased;
                    Ok(()) = written.changed() => {
                        Command::Written { channel, objects: written.borrow_and_update().saturating_sub(before) }
                    }
                    confirmation = confirmations.recv() => match confirmation {
                        Some(()) => Command::Confirm { channel },
                        None => break,
                    },
                };
                self.send(&command).await;
            }
            lock(&self.channels).open.remove(&channel);
            self.send(&Command::Close { channel }).await;
        });
        chunks
    }

    async fn send(&self, command: &Command) {
        let mut line = serde_json::to_vec(command).expect("a command has text keys");
        line.push(b'\n');
        // The reader of the response notices a lost connection.
        let _ = self.commands.send(line.into()).await;
    }

    /// Passes a chunk to the reader of `channel`. One that is too far behind is cut off, and resumes from its position.
    fn deliver(&self, channel: u64, chunk: Outcome<Bytes>) {
        let open = &mut lock(&self.channels).open;
        if open.get(&channel).is_some_and(|reader| reader.try_send(chunk).is_err()) {
            open.remove(&channel);
        }
    }

    fn close(&self) {
        let mut channels = lock(&self.channels);
        channels.is_closed = true;
        channels.open.clear();
    }
}

struct Search {
    client: Client,
    prefix: TrackName,
    connection: watch::Sender<Option<Arc<Connection>>>,
    events: mpsc::Sender<SearchEvent>,
}

impl Search {
    async fn run(self) {
        loop {
            let Err(failure) = self.search_node().await;
            if let Some(connection) = self.connection.send_replace(None) {
                connection.close();
            }
            if !matches!(failure.exit, Exit::Unreachable | Exit::Timeout) {
                return self.emit(SearchEvent::Failed(failure)).await;
            }
            self.emit(SearchEvent::Away(failure)).await;
            sleep(Step::WaitForNode.pause()).await;
        }
    }

    async fn emit(&self, event: SearchEvent) {
        let _ = self.events.send(event).await;
    }

    async fn search_node(&self) -> Outcome<Infallible> {
        let (commands, body) = mpsc::channel(QUEUED_MAX);
        let path = format!("/v1/tracks/{}/follow?below=true", self.prefix);
        let mut response = self.client.converse(&path, body).await?;
        let connection = Arc::new(Connection { commands, channels: Mutex::default() });
        self.connection.send_replace(Some(Arc::clone(&connection)));
        self.emit(SearchEvent::Connected).await;
        let mut records = RecordReader::default();
        loop {
            let chunk = response.chunk().await?;
            records.push(chunk.ok_or_else(|| self.client.connection_lost(&io::Error::other("it is shutting down")))?);
            while let Some(record) = records.next_record().map_err(|_| self.client.not_understood())? {
                match record {
                    Record::Object { id: REPORTS, payload } => self.on_report(&connection, &payload).await?,
                    Record::Object { id, payload } => connection.deliver(id, Ok(payload)),
                    Record::Notice(_) => {}
                }
            }
        }
    }

    async fn on_report(&self, connection: &Connection, json: &[u8]) -> Outcome {
        match serde_json::from_slice(json).map_err(|_| self.client.not_understood())? {
            Report::Track { track } => self.emit(SearchEvent::Track(track)).await,
            Report::Closed { channel: REPORTS, error } => return Err(error.into()),
            Report::Closed { channel, error } => connection.deliver(channel, Err(error.into())),
            Report::Unknown => {}
        }
        Ok(())
    }
}
