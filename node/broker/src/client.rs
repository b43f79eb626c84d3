//! One connection: it moves bytes between a client and the server's state machine.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_mqtt::{ConnectionId, Origin};
use banyan_system::ports;
use banyan_topics::Handle;
use banyan_transport::tls::Certificate;
use futures::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::Notify,
    time::{sleep_until, timeout},
};

use super::{
    listen::Listen,
    port::Port,
    transport::{self, Stream},
};

/// The maximum size of one read, and the approximate size of one write, in bytes.
const CHUNK_BYTES: usize = 32 * 1024;
/// How long a closing connection waits for its client.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// TCP keep-alive, to detect vanished clients that have disabled the MQTT keep-alive.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(15));

pub(super) struct Client {
    port: Arc<Port>,
    id: ConnectionId,
    address: SocketAddr,
    wake: Arc<Notify>,
    listener: Option<Handle>,
    /// Outgoing packets. The first `written` bytes have been sent.
    out: Vec<u8>,
    written: usize,
}

impl Client {
    pub(super) fn accept(port: &Arc<Port>, from: SocketAddr) -> Self {
        let address = SocketAddr::new(from.ip().to_canonical(), from.port());
        let id = port.with(|server, _, now| server.accept(now, false));
        let wake = Arc::<Notify>::default();
        port.set_waker(id, Some(&wake));
        Self { port: Arc::clone(port), id, address, wake, listener: None, out: Vec::new(), written: 0 }
    }

    pub(super) async fn serve(mut self, stream: TcpStream, listen: Listen, certificate: Option<&Certificate>) {
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
        let mut stream = self.handshake(stream, listen, if listen.is_tls { certificate } else { None }).await;
        let is_orderly = match &mut stream {
            Some(stream) => self.read_and_write(stream).await.is_ok(),
            None => false,
        };
        self.port.with(|server, topics, now| server.handle_closed(topics, now, self.id));
        self.port.set_waker(self.id, None);
        if let Some(listener) = self.listener {
            self.port.hub.unset_waker(listener, &self.wake);
        }
        let (Some(mut stream), true) = (stream, is_orderly) else { return };
        let rest = &self.out[self.written..];
        let is_stopping = self.port.close_permits.is_closed();
        // Drain the input: closing with unread bytes resets the connection, and the client could miss the last packets.
        let close_gracefully = async {
            stream.write_all(rest).await?;
            stream.shutdown().await?;
            if rest.is_empty() && !is_stopping {
                return Ok(0);
            }
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        let permit = self.port.close_permits.try_acquire();
        if permit.is_ok() || is_stopping {
            drop(timeout(CLOSE_TIMEOUT, close_gracefully).await);
        } else {
            drop(close_gracefully.now_or_never());
        }
    }

    /// Sets up TLS and WebSocket. The connection counts as one without CONNECT meanwhile, with the same limits of number and
    /// time.
    async fn handshake(&self, stream: TcpStream, listen: Listen, tls: Option<&Certificate>) -> Option<Stream> {
        let deadline = self.port.with(|server, _, _| server.deadline(self.id))?;
        let is_own_connection = ports::is_owner(&stream);
        let opened = tokio::select! {
            opened = transport::open(stream, tls, listen.takes_websocket) => opened,
            () = sleep_until(deadline.into()) => Err(io::Error::other("it did not start its handshake in time")),
            () = self.wake.notified() => return None,
        };
        match opened {
            Ok(opened) => {
                // A browser or a proxy runs as the node's user, but acts for any web page or remote client. So it is not trusted.
                let is_owner = is_own_connection && !opened.is_foreign;
                let origin = Origin {
                    address: self.address,
                    transport: opened.transport,
                    is_owner,
                    exemptions: listen.exemptions,
                };
                self.port.with(|server, _, _| server.set_origin(self.id, origin));
                return Some(opened.stream);
            }
            // A health check connects and closes, which is not worth a warning.
            Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {}
            Err(error) => self.port.warn(&format!("{} is refused: {error}", self.address)),
        }
        None
    }

    async fn read_and_write(&mut self, stream: &mut Stream) -> io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        // The buffer grows with the traffic: most clients are nearly idle.
        let mut buffer = vec![0; 1024];
        // Keep reading after a write error: the client may have sent more packets before it closed the connection.
        let (mut is_writable, mut is_flushed) = (true, true);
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
            let unsent = &self.out[self.written..];
            // TLS and WebSocket have buffers of their own.
            let send =
                async { if unsent.is_empty() { writer.flush().await.map(|()| 0) } else { writer.write(unsent).await } };
            tokio::select! {
                written = send, if !(unsent.is_empty() && is_flushed) => match written {
                    Ok(length) => (self.written, is_flushed) = (self.written + length, length == 0),
                    Err(_) => (is_writable, is_flushed) = (false, true),
                },
                read = reader.read(&mut buffer), if reads => {
                    let length = read?;
                    if length == 0 {
                        return Ok(());
                    }
                    self.port.with(|server, topics, now| server.handle_bytes(topics, now, self.id, &buffer[..length]));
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
}
