//! The task of one topics stream: it moves bytes between the stream and the state machine.

use std::{io, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_system::{activity::Activity, logging};
use banyan_topics::{StreamId, Tags};
use banyan_transport::host::Stream;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::{
    sync::{Notify, oneshot},
    task::{coop::consume_budget, yield_now},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{Hub, TopicsRequest};

/// Timeout for establishing the link and opening the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Size of one read, and about that of one write, in bytes.
const CHUNK_BYTES: usize = 32 * 1024;
/// An empty frame. It is the first frame of a stream, and is sent as a keepalive after every [`CHUNK_BYTES`] received. On
/// a slow uplink the writer's pings queue behind its messages, so the writer needs other evidence that this node is
/// alive.
const EMPTY_FRAME: [u8; 4] = [0; 4];

/// The signals from the state machine to the task of one stream.
#[derive(Debug, Default)]
pub(super) struct End {
    pub(super) wake: Arc<Notify>,
    pub(super) closed: CancellationToken,
}

impl Hub {
    /// Starts the task for a stream that the linked `peer` has opened.
    pub fn accept(self: &Arc<Self>, peer: PeerId, tags: Option<&Tags>, stream: Stream, activity: Arc<Activity>) {
        let (id, end) = self.with_state(|state, now| {
            let id = state.topics.accept(now, peer, tags);
            (id, state.add_stream(id))
        });
        let hub = Arc::clone(self);
        self.spawn(async move {
            let ended = end.closed.run_until_cancelled(transfer(&hub, id, stream, &end.wake, &activity)).await;
            finish(&hub, id, ended);
        });
    }

    /// Closes all streams to `peer`, whose link has gone down.
    pub(crate) fn on_link_down(self: &Arc<Self>, peer: &PeerId) {
        self.with_state(|state, now| {
            let streams: Vec<StreamId> = state.streams.keys().filter(|stream| stream.peer == *peer).copied().collect();
            streams.into_iter().for_each(|stream| state.topics.handle_closed(now, stream));
        });
    }
}

pub(super) async fn open(hub: Arc<Hub>, id: StreamId, end: End) {
    let connect = async {
        let (reply, link) = oneshot::channel();
        let _ = hub.requests.send(TopicsRequest::Link(id, reply)).await;
        let activity = link.await.map_err(|_| io::Error::other("there is no link"))?.activity;
        let mut stream = hub.host.open_topics(id.peer).await.map_err(io::Error::other)?;
        stream.write_all(&EMPTY_FRAME).await?;
        stream.flush().await?;
        io::Result::Ok((stream, activity))
    };
    let run = async {
        let (stream, activity) = timeout(OPEN_TIMEOUT, connect).await??;
        transfer(&hub, id, stream, &end.wake, &activity).await
    };
    finish(&hub, id, end.closed.run_until_cancelled(run).await);
    let _ = hub.requests.send(TopicsRequest::LetGo(id)).await;
}

fn finish(hub: &Arc<Hub>, id: StreamId, ended: Option<io::Result<()>>) {
    if let Some(Err(error)) = ended {
        logging::debug!(peer = %id.peer, serving = id.serving, %error, "a topics stream has failed");
    }
    hub.with(|topics, now| topics.handle_closed(now, id));
}

async fn transfer(hub: &Arc<Hub>, id: StreamId, stream: Stream, wake: &Notify, activity: &Activity) -> io::Result<()> {
    let ((reader, writer), heard) = (stream.split(), Notify::new());
    tokio::select! {
        ended = read(hub, id, reader, activity, &heard) => ended,
        ended = write(hub, id, writer, wake, &heard) => ended,
    }
}

async fn read(
    hub: &Arc<Hub>,
    id: StreamId,
    mut reader: impl AsyncRead + Unpin,
    activity: &Activity,
    heard: &Notify,
) -> io::Result<()> {
    // The buffer grows with the traffic: most streams are nearly idle.
    let (mut buffer, mut unanswered) = (vec![0; 1024], 0);
    loop {
        let length = reader.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        activity.note();
        hub.with(|topics, now| topics.handle_bytes(now, id, &buffer[..length]));
        if length == buffer.len() {
            buffer.resize(CHUNK_BYTES, 0);
        }
        unanswered += length;
        if unanswered >= CHUNK_BYTES {
            unanswered = 0;
            heard.notify_one();
            yield_now().await;
        }
    }
}

async fn write(
    hub: &Arc<Hub>,
    id: StreamId,
    mut writer: impl AsyncWrite + Unpin,
    wake: &Notify,
    heard: &Notify,
) -> io::Result<()> {
    loop {
        consume_budget().await;
        let mut bytes = Vec::new();
        hub.with(|topics, now| topics.poll_bytes(now, id, &mut bytes, CHUNK_BYTES));
        if bytes.is_empty() {
            tokio::select! {
                () = wake.notified() => continue,
                () = heard.notified() => bytes.extend(EMPTY_FRAME),
            }
        }
        writer.write_all(&bytes).await?;
        writer.flush().await?;
        if bytes.len() >= CHUNK_BYTES {
            yield_now().await;
        }
    }
}
