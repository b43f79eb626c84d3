//! The control stream of a link: the greeting (handshake), then messages in both directions.
//!
//! A greeting is a 2-byte big-endian length and a [`Hello`] as CBOR; messages follow, each a 4-byte
//! big-endian length and a [`Control`] as CBOR. No message is handled until both greetings have been exchanged.
//! The greeting decides whether a peer is admitted.
//!
//! An *incarnation* is a number that grows with each start of a node.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use banyan_gossip::{MeshName, PeerId};
use banyan_proto::mesh::{Control, message::CONTROL_BYTES_MAX};
use banyan_system::logging;
use banyan_transport::host::{ConnectionId, Host, Stream};
use bytes::{BufMut, Bytes, BytesMut};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, io::WriteHalf};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::timeout};

use super::meters::{Meters, Queued};

/// Version of the control and data protocols. Peers of another version are refused.
pub const PROTOCOL_VERSION: u16 = 3;
/// Longest greeting, in bytes.
const HELLO_BYTES_MAX: usize = 1024;
/// The timeout for the exchange of greetings.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The capacity of one peer's outgoing queue, in messages. A child may request hundreds of tracks at once, and each track
/// has its own heartbeat.
const OUTBOX_MESSAGES: usize = 8192;
/// A peer's outgoing queue accepts no message once it holds this many bytes. A typical message has a few hundred bytes.
const OUTBOX_BYTES: usize = 32 * 1024 * 1024;
/// Queued messages are added to a write until it has this many bytes.
const WRITE_BYTES: usize = 64 * 1024;
/// A write that makes no progress for this long ends the link.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for writing the queued messages when a link is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The greeting that each end sends first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    pub(crate) mesh: MeshName,
    pub(crate) incarnation: u64,
    /// A random number drawn at each start. It distinguishes a second connection from a restarted peer.
    pub(crate) instance: u64,
    /// The receiver's address as the sender sees it on this connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) observed: Option<String>,
    /// The `instance` that the receiver's peer id had before its last restart, as the sender saw it. If that is the receiver's
    /// own instance, there was no restart: another process has the same key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaced: Option<u64>,
    /// The digest of the sender's table of forgotten members.
    #[serde(default)]
    pub(crate) forgotten: u64,
}

/// Why the exchange of greetings failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GreetError {
    #[error("the handshake broke off: {0}")]
    Io(#[from] io::Error),
    #[error("the handshake timed out")]
    TimedOut,
    #[error("the handshake cannot be parsed")]
    Malformed,
    #[error("the peer speaks protocol version {0}, this node {PROTOCOL_VERSION}")]
    Version(u16),
    #[error("the peer belongs to mesh {0}")]
    OtherMesh(MeshName),
}

/// Exchanges greetings.
pub(crate) async fn greet(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Hello,
) -> Result<Hello, GreetError> {
    let exchange = async {
        let mut cbor = Vec::new();
        ciborium::into_writer(own, &mut cbor).expect("writing to memory does not fail");
        let length = u16::try_from(cbor.len()).expect("a greeting is short");
        stream.write_all(&length.to_be_bytes()).await?;
        stream.write_all(&cbor).await?;
        stream.flush().await?;
        let mut length = [0; 2];
        stream.read_exact(&mut length).await?;
        let length = usize::from(u16::from_be_bytes(length));
        if length > HELLO_BYTES_MAX {
            return Err(GreetError::Malformed);
        }
        let mut cbor = vec![0; length];
        stream.read_exact(&mut cbor).await?;
        let hello: Hello = ciborium::from_reader(&cbor[..]).map_err(|_| GreetError::Malformed)?;
        if hello.version != PROTOCOL_VERSION {
            return Err(GreetError::Version(hello.version));
        }
        if hello.mesh != own.mesh {
            return Err(GreetError::OtherMesh(hello.mesh));
        }
        Ok(hello)
    };
    timeout(HELLO_TIMEOUT, exchange).await.map_err(|_| GreetError::TimedOut)?
}

/// A report from a link's reader task.
#[derive(Debug)]
pub(crate) struct FromLink {
    pub(crate) peer: PeerId,
    pub(crate) connection: ConnectionId,
    /// The next message. `None` at the end of the stream.
    pub(crate) message: Option<Control>,
}

/// A message's label in the metrics.
const fn kind(message: &Control) -> &'static str {
    match message {
        Control::Gossip(_) => "gossip",
        Control::Tree { .. } => "tree",
        Control::Report { .. } => "report",
        Control::Ping(_) | Control::Pong(_) => "ping",
        _ => "other",
    }
}

/// The writing end of a link. Dropping it closes the link once the queued messages are written.
#[derive(Debug)]
pub(crate) struct Outbox {
    messages: mpsc::Sender<(Bytes, Queued)>,
    meters: Arc<Meters>,
    /// Bytes that are queued and not yet written.
    waiting: Arc<AtomicUsize>,
}

impl Outbox {
    /// Queues a message; `false` if the peer does not keep up.
    pub(crate) fn try_send(&self, message: &Control) -> bool {
        if self.waiting.load(Relaxed) >= OUTBOX_BYTES {
            return false;
        }
        let bytes = Bytes::from(message.encode());
        let (length, queued) = (bytes.len(), self.meters.queued(bytes.len()));
        let taken = self.messages.try_send((bytes, queued)).is_ok();
        if taken {
            self.waiting.fetch_add(length, Relaxed);
            self.meters.on_message("out", kind(message), length);
        }
        taken
    }
}

/// Starts the reader and writer tasks of a link after the greeting. Returns the link's outgoing queue.
pub(crate) fn run(
    stream: Stream,
    peer: PeerId,
    connection: ConnectionId,
    host: Host,
    inbox: mpsc::Sender<FromLink>,
    meters: Arc<Meters>,
) -> Outbox {
    let (reading, writing) = stream.split();
    let (messages, queue) = mpsc::channel(OUTBOX_MESSAGES);
    let (counted, waiting) = (Arc::clone(&meters), Arc::new(AtomicUsize::new(0)));
    let outbox = Outbox { messages, meters, waiting: Arc::clone(&waiting) };
    let reader = banyan_system::spawn(async move {
        if let Err(error) = read_messages(reading, peer, connection, &inbox, &counted).await {
            logging::debug!(%peer, %error, "link broke while reading");
        }
        let _ = inbox.send(FromLink { peer, connection, message: None }).await;
    });
    banyan_system::spawn(async move {
        match write_messages(writing, queue, &waiting).await {
            // Wait for the peer to close its side, so that no message is lost. The peer closes once it has read everything.
            Ok(()) => drop(timeout(CLOSE_TIMEOUT, reader).await),
            Err(error) => logging::debug!(%peer, %error, "link broke while writing"),
        }
        host.close_link(connection);
    });
    outbox
}

async fn write_messages(
    mut stream: WriteHalf<Stream>,
    mut queue: mpsc::Receiver<(Bytes, Queued)>,
    waiting: &AtomicUsize,
) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    while let Some((message, _)) = queue.recv().await {
        put(&mut bytes, &message);
        let mut written = message.len();
        while bytes.len() < WRITE_BYTES {
            let Ok((message, _)) = queue.try_recv() else { break };
            put(&mut bytes, &message);
            written += message.len();
        }
        let write = async {
            stream.write_all(&bytes).await?;
            stream.flush().await
        };
        let patience = if queue.is_closed() { CLOSE_TIMEOUT } else { WRITE_TIMEOUT };
        timeout(patience, write).await.map_err(|_| io::ErrorKind::TimedOut)??;
        waiting.fetch_sub(written, Relaxed);
        bytes.clear();
    }
    timeout(CLOSE_TIMEOUT, stream.close()).await.map_err(|_| io::ErrorKind::TimedOut)?
}

fn put(bytes: &mut BytesMut, message: &[u8]) {
    bytes.put_u32(u32::try_from(message.len()).expect("messages are far below 4 GiB"));
    bytes.extend_from_slice(message);
}

async fn read_messages(
    mut stream: impl AsyncRead + Unpin,
    peer: PeerId,
    connection: ConnectionId,
    inbox: &mpsc::Sender<FromLink>,
    meters: &Meters,
) -> io::Result<()> {
    let mut stream = futures::io::BufReader::with_capacity(16 * 1024, &mut stream);
    let mut cbor = Vec::new();
    loop {
        let mut length = [0; 4];
        match stream.read_exact(&mut length).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            result => result?,
        }
        let length = u32::from_be_bytes(length) as usize;
        if length > CONTROL_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a message over the limit"));
        }
        cbor.clear();
        cbor.resize(length, 0);
        stream.read_exact(&mut cbor).await?;
        let message = Control::decode(&cbor).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        meters.on_message("in", kind(&message), length);
        if inbox.send(FromLink { peer, connection, message: Some(message) }).await.is_err() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use banyan_transport::host;
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;

    fn meters() -> Arc<Meters> {
        Arc::new(Meters::new(Arc::default()))
    }

    #[test]
    fn what_waits_for_a_link_that_does_not_read_is_bounded() {
        let (messages, mut queue) = mpsc::channel(OUTBOX_MESSAGES);
        let outbox = Outbox { messages, meters: meters(), waiting: Arc::default() };
        assert!((0..OUTBOX_MESSAGES).all(|_| outbox.try_send(&Control::Release)));
        assert!(!outbox.try_send(&Control::Release));
        queue.try_recv().expect("one is written");
        assert!(outbox.try_send(&Control::Release));
        queue.try_recv().expect("one is written");
        outbox.waiting.store(OUTBOX_BYTES, Relaxed);
        assert!(!outbox.try_send(&Control::Release), "there is room for a message, but not for its bytes");
    }

    /// Runs a link's reader on `bytes`, and returns its reports.
    async fn read(bytes: Vec<u8>) -> io::Result<()> {
        let (inbox, _from_links) = mpsc::channel(8);
        let peer = PeerId::from_key_bytes([1; 32]);
        read_messages(&bytes[..], peer, host::ConnectionId::new_unchecked(1), &inbox, &meters()).await
    }

    #[tokio::test]
    async fn a_message_is_read_up_to_the_bound_and_one_over_it_before_anything_is_kept_for_it() {
        let mut whole = BytesMut::new();
        put(&mut whole, &Control::Release.encode());
        read(whole.to_vec()).await.expect("it is a message");
        let zeros =
            |length: usize| [&u32::try_from(length).expect("short").to_be_bytes()[..], &vec![0; length]].concat();
        let said = |error: io::Error| error.to_string().contains("over the limit");
        assert!(!said(read(zeros(CONTROL_BYTES_MAX)).await.expect_err("it is no message")));
        assert!(said(read(zeros(CONTROL_BYTES_MAX + 1)).await.expect_err("it is too long")));
        // Nothing follows the length.
        assert!(said(read(u32::MAX.to_be_bytes().to_vec()).await.expect_err("it is too long")));
    }

    #[tokio::test]
    async fn a_greeting_has_at_most_1_kib() {
        let mesh = "a".parse().expect("a name");
        let own = Hello {
            version: PROTOCOL_VERSION,
            mesh,
            incarnation: 1,
            instance: 1,
            observed: None,
            replaced: None,
            forgotten: 0,
        };
        let mut hello = Vec::new();
        ciborium::into_writer(&own, &mut hello).expect("it is written");
        for (length, taken) in [(HELLO_BYTES_MAX, true), (HELLO_BYTES_MAX + 1, false)] {
            let (near, mut far) = tokio::io::duplex(8 * 1024);
            let mut greeting = u16::try_from(length).expect("short").to_be_bytes().to_vec();
            // What follows the map is not read.
            greeting.extend([&hello[..], &vec![0; length - hello.len()]].concat());
            tokio::io::AsyncWriteExt::write_all(&mut far, &greeting).await.expect("there is room");
            assert_eq!(greet(&mut near.compat(), &own).await.is_ok(), taken, "{length}");
        }
    }
}
