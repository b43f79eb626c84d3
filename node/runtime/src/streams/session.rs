//! The state of one connection's typed streams (a [`Link`]), shared by the connection's task and the stream handles.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_proto::streams::{CloseBehavior, Event, Key, Link, OpenError, StreamConfig, StreamId, TrySendError};
use banyan_system::{lock, logging};
use tokio::{sync::Notify, time::timeout};

use super::StreamHandle;
use crate::types::NodeError;

/// Timeout for opening a stream, connecting included.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The notifiers of a stream. Later streams with the same index reuse them.
#[derive(Debug, Default)]
pub(crate) struct Notifiers {
    pub(super) readable: Notify,
    pub(super) writable: Notify,
    /// Held by the sender that waits for credit. Other senders queue behind it.
    pub(super) sending: tokio::sync::Mutex<()>,
}

/// All streams to one peer, while one connection lasts.
#[derive(Debug)]
pub(crate) struct Session {
    peer: PeerId,
    inner: Mutex<Inner>,
    /// Signalled when there are frames to write.
    pub(super) work: Notify,
    /// Notified when a stream has been removed.
    gone: Notify,
    incoming: Arc<Incoming>,
}

#[derive(Debug, Default)]
struct Inner {
    link: Link,
    /// The notifiers of each stream, by the stream's index.
    notifiers: Vec<Arc<Notifiers>>,
    /// Whether this session is queued in [`Incoming`].
    listed: bool,
}

impl Inner {
    fn notifiers(&mut self, key: Key) -> &Arc<Notifiers> {
        if self.notifiers.len() <= key.index() {
            self.notifiers.resize_with(key.index() + 1, Arc::default);
        }
        &self.notifiers[key.index()]
    }
}

impl Session {
    pub(crate) fn new(peer: PeerId, incoming: Arc<Incoming>) -> Arc<Self> {
        let (inner, work, gone) = (Mutex::default(), Notify::new(), Notify::new());
        Arc::new(Self { peer, inner, work, gone, incoming })
    }

    pub(super) const fn peer(&self) -> PeerId {
        self.peer
    }

    /// Calls `act` on the streams, then wakes the tasks that can continue.
    pub(crate) fn act<T>(self: &Arc<Self>, act: impl FnOnce(&mut Link) -> T) -> T {
        let mut inner = lock(&self.inner);
        let result = act(&mut inner.link);
        while let Some(event) = inner.link.poll_event() {
            match event {
                Event::Readable(key) => inner.notifiers(key).readable.notify_waiters(),
                Event::Writable(key) => inner.notifiers(key).writable.notify_waiters(),
                Event::Gone(_) => self.gone.notify_waiters(),
                Event::Incoming => {
                    if !std::mem::replace(&mut inner.listed, true) {
                        self.incoming.push(self);
                    }
                }
            }
        }
        if inner.link.take_wake() {
            self.work.notify_one();
        }
        result
    }

    fn handle(self: &Arc<Self>, key: Key, id: StreamId) -> StreamHandle {
        let notifiers = Arc::clone(lock(&self.inner).notifiers(key));
        StreamHandle { session: Arc::clone(self), key, id, notifiers }
    }

    pub(crate) async fn open(self: &Arc<Self>, id: StreamId, config: StreamConfig) -> Result<StreamHandle, OpenError> {
        let open = async {
            loop {
                let gone = self.gone.notified();
                match self.act(|link| link.open(Instant::now(), id, config)) {
                    Err(OpenError::Closing) => gone.await,
                    done => return done,
                }
            }
        };
        let opened = timeout(OPEN_TIMEOUT, open).await.unwrap_or(Err(OpenError::Closing))?;
        if opened.config_ignored {
            logging::warn!(peer = %self.peer, stream = %id, "the stream is open with another configuration, which stays");
        }
        Ok(self.handle(opened.key, id))
    }

    pub(super) async fn close(self: &Arc<Self>, key: Key, behavior: CloseBehavior) -> Result<(), TrySendError> {
        if !self.act(|link| link.close(key, behavior)) {
            return Err(TrySendError::NotConnected);
        }
        loop {
            let gone = self.gone.notified();
            let (there, connected) = self.act(|link| (link.stats(key).is_some(), link.is_connected()));
            // An acknowledged close has succeeded, even if the connection broke afterwards.
            if !there {
                return Ok(());
            }
            if !connected {
                return Err(TrySendError::NotConnected);
            }
            gone.await;
        }
    }

    /// Whether any stream is open.
    pub(crate) fn in_use(self: &Arc<Self>) -> bool {
        self.act(|link| !link.is_empty())
    }

    /// Ends all streams, because the connection has closed.
    pub(crate) fn disconnect(self: &Arc<Self>) {
        self.act(Link::disconnect);
    }
}

/// The queue of sessions with incoming streams that have not been accepted yet.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    /// The queued sessions. Each session is listed at most once.
    sessions: Mutex<VecDeque<Weak<Session>>>,
    arrived: Notify,
    closed: AtomicBool,
}

impl Incoming {
    fn push(&self, session: &Arc<Session>) {
        let mut sessions = lock(&self.sessions);
        sessions.retain(|session| session.strong_count() > 0);
        sessions.push_back(Arc::downgrade(session));
        self.arrived.notify_waiters();
    }

    /// Makes pending and future calls of `accept` fail once the queue is empty. Called at shutdown.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.arrived.notify_waiters();
    }

    fn take(&self) -> Option<StreamHandle> {
        loop {
            let session = lock(&self.sessions).pop_front()?;
            let Some(session) = session.upgrade() else { continue };
            lock(&session.inner).listed = false;
            if let Some((key, id)) = session.act(|link| link.accept(Instant::now())) {
                return Some(session.handle(key, id));
            }
        }
    }

    pub(crate) async fn accept(&self) -> Result<StreamHandle, NodeError> {
        loop {
            let arrived = self.arrived.notified();
            if let Some(stream) = self.take() {
                return Ok(stream);
            }
            if self.closed.load(Ordering::Relaxed) {
                return Err(NodeError::Shutdown);
            }
            arrived.await;
        }
    }
}
