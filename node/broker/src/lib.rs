//! A node's MQTT server, for versions 3.1, 3.1.1 and 5 over TCP and WebSocket. Clients can read and write topics, and access
//! nothing else.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any release.

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are read with their private items")]

mod client;
mod client_hello;
pub mod files;
pub mod listen;
pub mod port;
mod problems;
mod saved;
mod splitter;
mod transport;
mod websocket;

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    task::Poll,
    time::{Duration, Instant},
};

use banyan_mqtt::{Access, Limits, Server};
use banyan_runtime::{Node, service::Service};
use banyan_system::{logging, ports::Clients, repeats::Repeats};
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use self::{client::Client, files::Files, listen::Listen, port::Port};

/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Longest wait at a stop for the exchanges of QoS 2 that have begun.
const WIND_DOWN_MAX: Duration = Duration::from_millis(500);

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
    /// The sockets, each with the settings of its port.
    listeners: Vec<(TcpListener, Listen)>,
    address: SocketAddr,
    settings: Settings,
}

/// The settings of a server, other than its addresses.
#[derive(Debug, Default)]
pub struct Settings {
    /// Who may connect, read and write.
    pub access: Access,
    /// The files from which `access` was read, and the certificate.
    pub files: Files,
    /// The limits of the server.
    pub limits: Limits,
    /// Whether the server shares no client ids with other nodes, and stores only the values that are written here.
    pub is_alone: bool,
}

impl Mqtt {
    /// Listens on `address`. All clients need `password`, with any user name. If `password` is `None` or empty, only this
    /// process's user and root are admitted, on loopback.
    ///
    /// # Errors
    /// [`MqttListenError`].
    pub async fn bind(address: SocketAddr, password: Option<&str>) -> Result<Self, MqttListenError> {
        let settings = Settings { access: Access::with_password(password), ..Settings::default() };
        Self::bind_all(Listen::at(address, false), &[], settings).await
    }

    /// Listens on several ports.
    pub async fn bind_all(first: Listen, others: &[Listen], settings: Settings) -> Result<Self, MqttListenError> {
        let (mut listeners, mut addresses) = (Vec::new(), Vec::new());
        for listen in [first].iter().chain(others) {
            for (listener, address) in listen.bind().await? {
                let is_anonymous = settings.access.anonymous || listen.exemptions.admits_nameless();
                let clients = Clients::of(settings.access.has_passwords(), is_anonymous);
                clients.log_restriction("mqtt", address, "mqtt-password or mqtt-password-file");
                if !addresses.is_empty() || listen.is_tls {
                    logging::info!(%address, "MQTT: listening{}", if listen.is_tls { " for TLS" } else { "" });
                }
                addresses.push(address);
                listeners.push((listener, *listen));
            }
        }
        if let Some(issuer) = settings.files.certificate.as_ref().and_then(|certificate| certificate.missing_issuer()) {
            logging::warn!(
                "MQTT: the certificate has no chain, so clients must trust {issuer:?} itself; --mqtt-ca-file adds a chain"
            );
        }
        Ok(Self { listeners, address: addresses[0], settings })
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves clients until `stop` completes or the node has left the mesh. Stop the server before the node, so that the
    /// clients' last-will messages can still be published.
    ///
    /// From this call on the node stores all retained values of the mesh. At the end persistent sessions are handed to another
    /// node, or saved in the data directory. If a node has several servers, only the first shares its clients with other nodes
    /// and saves its sessions.
    pub async fn serve(self, node: Node, stop: impl Future<Output = ()>) {
        let Self { listeners, settings, .. } = self;
        let (port, is_first) = Port::open(node.hub(), &settings);
        let Settings { access, files, is_alone, .. } = settings;
        if (access.has_passwords() || access.acl.is_some()) && node.admission().fingerprints().is_empty() {
            logging::warn!(
                "MQTT has passwords or an ACL, but the mesh has no key: any node on the network may join, and read and write all topics; see `banyan key new`"
            );
        }
        let file = node.hub().data_dir.as_deref().filter(|_| is_first).map(saved::path);
        if is_first && !is_alone {
            port.with(|server, topics, now| server.join(topics, now, node.hub().has_had_peers));
        }
        if let Some(file) = &file {
            saved::restore(&port, file).await;
        }
        let certificate = files.certificate.clone();
        // One task serves all connections, so packets are handled in order of arrival. With a task per connection, a PUBLISH
        // would often overtake another client's SUBSCRIBE.
        let mut clients = FuturesUnordered::new();
        let mut stop = std::pin::pin!(async {
            stop.await;
            wind_down(&port).await;
        });
        let mut pause = None;
        let mut turn = 0;
        let mut background = std::pin::pin!(async {
            tokio::join!(files.watch(&port, access), port.watch_disk(), port.heartbeat(), problems::keep_listed(&port))
        });
        let mut failures = Repeats::default();
        loop {
            let due = port.poll_timeout().into_iter().chain(pause).min();
            tokio::select! {
                () = &mut stop => break,
                () = node.closed() => break,
                _ = &mut background => break,
                Some(()) = clients.next() => {}
                () = port.woken.notified() => port.with(Server::handle_woken),
                () = sleep_until(due.unwrap_or_else(Instant::now).into()), if due.is_some() => {
                    pause = None;
                    port.with(Server::handle_timeout);
                }
                (accepted, listen) = accept(&listeners, &mut turn), if pause.is_none() => match accepted {
                    Ok((stream, from)) => {
                        clients.push(Client::accept(&port, from).serve(stream, listen, certificate.as_deref()));
                    }
                    Err(error) => {
                        failures.warn_of_accept("an MQTT client", &error);
                        pause = Some(Instant::now() + ACCEPT_PAUSE);
                    }
                },
            }
        }
        drop(listeners);
        port.close_permits.close();
        port.with(Server::hand_over);
        let closing = async { while clients.next().await.is_some() {} };
        let end = async {
            tokio::select! {
                () = finish_handover(&port) => {}
                () = node.closed() => {}
            }
            let (sessions, count) = port.with(Server::suspend);
            saved::save(node.hub(), file, sessions, count).await;
        };
        tokio::join!(closing, end);
    }
}

impl Service for Mqtt {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.serve(node, stop.cancelled_owned()))
    }
}

/// Lets the clients complete their exchanges of QoS 2.
async fn wind_down(port: &Port) {
    let until = Instant::now() + WIND_DOWN_MAX;
    while !port.with(|server, _, _| server.wind_down()) && Instant::now() < until {
        sleep(WIND_DOWN_MAX / 100).await;
    }
}

/// Drives a stopping server until no other node will take any more of its sessions.
async fn finish_handover(port: &Port) {
    while !port.with(|server, _, _| server.is_handed_over()) {
        let due = port.poll_timeout();
        tokio::select! {
            () = port.woken.notified() => port.with(Server::handle_woken),
            () = sleep_until(due.unwrap_or_else(Instant::now).into()), if due.is_some() => port.with(Server::handle_timeout),
        }
    }
}

/// The next connection on any of `listeners`, and its port. `turn` rotates the first to be asked.
async fn accept(
    listeners: &[(TcpListener, Listen)],
    turn: &mut usize,
) -> (io::Result<(TcpStream, SocketAddr)>, Listen) {
    *turn = (*turn + 1) % listeners.len();
    poll_fn(|context| {
        for (listener, listen) in listeners[*turn..].iter().chain(&listeners[..*turn]) {
            if let Poll::Ready(accepted) = listener.poll_accept(context) {
                return Poll::Ready((accepted, *listen));
            }
        }
        Poll::Pending
    })
    .await
}
