//! A node's MQTT server, for versions 3.1, 3.1.1 and 5 over TCP. Clients can read and write topics, and access nothing else.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, atomic::Ordering},
    time::{Duration, Instant},
};

use banyan_mqtt::{ConnectionId, Limits, Server};
use banyan_topics::{Handle, Now, Topics};
use futures::{StreamExt, stream::FuturesUnordered};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Notify,
    time::{sleep_until, timeout},
};

use crate::{
    Node,
    net::{system::lock, topics::Hub},
};

/// The maximum size of one read, and the approximate size of one write, in bytes.
const CHUNK_BYTES: usize = 32 * 1024;
/// Maximum number of connections in a graceful close. Each waits for its client to read the last packets and disconnect.
const CLOSING_MAX: usize = 256;
/// How long a closing connection waits for its client.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum interval between two warnings about clients. Notices in between are logged at debug level.
const WARNING_PAUSE: Duration = Duration::from_secs(1);
/// TCP keep-alive, to detect vanished clients that have disabled the MQTT keep-alive.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(15));

/// The error for a TCP address that could not be bound. The failed call has no side effects.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on mqtt://{address}: {source}")]
#[non_exhaustive]
pub struct MqttListenError {
    /// The address as given.
    pub address: SocketAddr,
    /// The operating system's error.
    pub source: io::Error,
}

/// A TCP port for MQTT clients.
#[derive(Debug)]
pub struct Mqtt {
    listener: TcpListener,
    address: SocketAddr,
    server: Server,
}

impl Mqtt {
    /// Listens on `address`. Clients from a non-loopback address need `password`, with any user name. If `password` is `None`
    /// or empty, such clients are refused.
    ///
    /// # Errors
    /// [`MqttListenError`].
    pub async fn bind(address: SocketAddr, password: Option<&str>) -> Result<Self, MqttListenError> {
        let failed = |source| MqttListenError { address, source };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let password = password.filter(|password| !password.is_empty());
        if !address.ip().is_loopback() && password.is_none() {
            tracing::warn!(%address, "without --mqtt-password only clients that connect to 127.0.0.1 or ::1 are admitted");
        }
        Ok(Self { listener, address, server: Server::new(password, Limits::default()) })
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves clients until `stop` completes or the node has left the mesh. Stop the server before the node, so that the
    /// clients' last-will messages can still be published.
    pub async fn serve(self, node: Node, stop: impl Future<Output = ()>) {
        let state = Mutex::new(State { server: self.server, wakers: BTreeMap::new(), clients: 0, last_warning: None });
        let close_permits = tokio::sync::Semaphore::new(CLOSING_MAX);
        let port = Arc::new(Port { hub: Arc::clone(&node.topics), state, timer: Notify::new(), close_permits });
        // One task serves all connections, so packets are handled in order of arrival. With a task per connection, a PUBLISH
        // would often overtake another client's SUBSCRIBE.
        let (mut clients, mut stop, mut pause) = (FuturesUnordered::new(), std::pin::pin!(stop), None);
        loop {
            let due = lock(&port.state).server.poll_timeout().into_iter().chain(pause).min();
            tokio::select! {
                () = &mut stop => break,
                () = node.closed() => break,
                Some(()) = clients.next() => {}
                () = port.timer.notified() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now).into()), if due.is_some() => {
                    pause = None;
                    port.with(Server::handle_timeout);
                }
                accepted = self.listener.accept(), if pause.is_none() => match accepted {
                    Ok((stream, from)) => clients.push(Client::accept(&port, from).serve(stream)),
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept an MQTT client");
                        pause = Some(Instant::now() + ACCEPT_PAUSE);
                    }
                },
            }
        }
        drop(self.listener);
        port.with(Server::shut_down);
        while clients.next().await.is_some() {}
    }
}

/// The state shared by the connections of one port. Lock order: `state` first, then the topics in `hub`.
#[derive(Debug)]
struct Port {
    hub: Arc<Hub>,
    state: Mutex<State>,
    timer: Notify,
    close_permits: tokio::sync::Semaphore,
}

#[derive(Debug)]
struct State {
    server: Server,
    wakers: BTreeMap<ConnectionId, Arc<Notify>>,
    /// The number of this port's clients that are counted in [`Hub::mqtt_clients`].
    clients: usize,
    last_warning: Option<Instant>,
}

impl Port {
    /// Runs `call` on the server, then wakes the affected connections, logs notices and updates the timer and client count.
    fn with<T>(&self, call: impl FnOnce(&mut Server, &mut Topics, Now) -> T) -> T {
        let state = &mut *lock(&self.state);
        let due = state.server.poll_timeout();
        let result = self.hub.with(|topics, now| call(&mut state.server, topics, now));
        while let Some(id) = state.server.poll_woken() {
            state.wakers.get(&id).into_iter().for_each(|waker| waker.notify_one());
        }
        while let Some(notice) = state.server.poll_notice() {
            if state.last_warning.is_some_and(|at| at.elapsed() < WARNING_PAUSE) {
                tracing::debug!("MQTT: {notice}");
            } else {
                state.last_warning = Some(Instant::now());
                tracing::warn!("MQTT: {notice}");
            }
        }
        if state.server.poll_timeout() != due {
            self.timer.notify_one();
        }
        let before = std::mem::replace(&mut state.clients, state.server.clients());
        self.hub.mqtt_clients.fetch_add(state.clients.wrapping_sub(before), Ordering::Relaxed);
        result
    }
}

/// One connection.
struct Client {
    port: Arc<Port>,
    id: ConnectionId,
    wake: Arc<Notify>,
    listener: Option<Handle>,
    /// Outgoing packets. The first `written` bytes have been sent.
    out: Vec<u8>,
    written: usize,
}

impl Client {
    fn accept(port: &Arc<Port>, from: SocketAddr) -> Self {
        let id = port.with(|server, _, now| server.accept(now, from.ip().to_canonical().is_loopback()));
        let wake = Arc::<Notify>::default();
        lock(&port.state).wakers.insert(id, Arc::clone(&wake));
        Self { port: Arc::clone(port), id, wake, listener: None, out: Vec::new(), written: 0 }
    }

    async fn serve(mut self, mut stream: TcpStream) {
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
        let ended = self.read_and_write(&mut stream).await;
        self.port.with(|server, topics, now| server.handle_closed(topics, now, self.id));
        lock(&self.port.state).wakers.remove(&self.id);
        self.listener.into_iter().for_each(|listener| self.port.hub.unset_waker(listener, &self.wake));
        let rest = &self.out[self.written..];
        if ended.is_err() || rest.is_empty() {
            return;
        }
        let Ok(_permit) = self.port.close_permits.try_acquire() else { return drop(stream.try_write(rest)) };
        // Drain the input: closing with unread bytes resets the connection, and the client could miss the disconnect reason.
        let farewell = async {
            stream.write_all(rest).await?;
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        let _ = timeout(CLOSE_TIMEOUT, farewell).await;
    }

    async fn read_and_write(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        let (mut reader, mut writer) = stream.split();
        // The buffer grows with the traffic: most clients are nearly idle.
        let mut buffer = vec![0; 1024];
        // Keep reading after a write error: the client may have sent more packets before it closed the connection.
        let mut is_writable = true;
        loop {
            tokio::task::coop::consume_budget().await;
            if self.written == self.out.len() || !is_writable {
                (self.out, self.written) = (Vec::new(), 0);
            }
            let enough = if self.out.is_empty() { CHUNK_BYTES } else { 0 };
            let (is_open, reads, deadline, listener) = self.port.with(|server, topics, now| {
                let is_open = server.poll_bytes(topics, now, self.id, &mut self.out, enough);
                (is_open, server.wants_bytes(self.id), server.deadline(self.id), server.listener(self.id))
            });
            if !is_open {
                return Ok(());
            }
            if let Some(listener) = listener.filter(|_| self.listener.is_none()) {
                self.listener = Some(listener);
                self.port.hub.set_waker(listener, Some(&self.wake));
                continue;
            }
            tokio::select! {
                written = writer.write(&self.out[self.written..]), if self.written < self.out.len() => match written {
                    Ok(length) => self.written += length,
                    Err(_) => is_writable = false,
                },
                read = reader.read(&mut buffer), if reads => {
                    let length = read?;
                    if length == 0 {
                        return Ok(());
                    }
                    self.handle_input(&buffer[..length]).await;
                    if length == buffer.len() {
                        buffer.resize(CHUNK_BYTES, 0);
                        tokio::task::yield_now().await;
                    }
                }
                () = self.wake.notified() => {}
                () = sleep_until(deadline.unwrap_or_else(Instant::now).into()), if deadline.is_some() => {}
            }
        }
    }

    /// Passes received `bytes` to the server. Waits until new retained values are on disk, to delay their acknowledgement.
    async fn handle_input(&self, bytes: &[u8]) {
        let mark = self.port.with(|server, topics, now| {
            let before = topics.value_mark();
            server.handle_bytes(topics, now, self.id, bytes);
            Some(topics.value_mark()).filter(|mark| *mark != before)
        });
        if let Some(mark) = mark {
            // Ignore a failed save, which is logged elsewhere. MQTT has no response for "published, but not stored".
            let _ = self.port.hub.saved(mark).await;
        }
    }
}
