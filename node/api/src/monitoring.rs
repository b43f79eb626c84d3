//! A TCP port for Prometheus and for health probes. It serves `/metrics`, `/livez` and `/readyz`, and no track.
//!
//! The port has no password. The metrics name tracks, so their `Host` is checked against DNS rebinding as on the
//! [HTTP port](super::http). Probes are answered with any `Host`, since load balancers send their own or none.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use axum::{
    Router,
    extract::Request,
    http::{StatusCode, header},
    middleware::{self, Next},
    response::IntoResponse,
};
use banyan_runtime::{Node, service::Service};
use futures::future::BoxFuture;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::{
    Shared,
    control::Controls,
    error::ApiError,
    http::{Http, HttpError, foreign_host, is_own_host, single_header},
    listener::Listener,
    server::accept_all,
};

/// A TCP listener for metrics and probes.
#[derive(Debug)]
pub struct Monitoring {
    port: Http,
    hosts: Arc<[String]>,
}

impl Monitoring {
    /// Binds `address`. Scrapers may call the port by the names in `hosts`, beside those of this machine.
    pub async fn bind(address: SocketAddr, hosts: &[String]) -> Result<Self, HttpError> {
        Ok(Self { port: Http::bind(address).await?, hosts: hosts.into() })
    }

    /// The address that the port listens on.
    pub const fn address(&self) -> SocketAddr {
        self.port.address()
    }
}

impl Service for Monitoring {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(accept_all(node, self, Controls::default(), stop.cancelled_owned()))
    }
}

impl Listener for Monitoring {
    type Stream = TcpStream;
    const CONNECTIONS_MAX: usize = 64;

    async fn accept(&self) -> io::Result<TcpStream> {
        self.port.accept().await
    }

    fn start(&mut self, routes: Router, _: &Shared) -> Router {
        let bound = self.address().ip();
        let hosts = Arc::clone(&self.hosts);
        routes.layer(middleware::from_fn(move |request: Request, next: Next| {
            let checked = check_request(bound, &hosts, &request);
            async move {
                match checked {
                    Ok(()) => next.run(request).await,
                    Err(error) => error.into_response(),
                }
            }
        }))
    }
}

fn check_request(bound: IpAddr, hosts: &[String], request: &Request) -> Result<(), ApiError> {
    match request.uri().path() {
        "/livez" | "/readyz" => Ok(()),
        "/metrics" => match single_header(request.headers(), &header::HOST) {
            Some(host) if is_own_host(bound, hosts, host) => Ok(()),
            _ => Err(foreign_host()),
        },
        _ => {
            let message = "this port serves only /metrics, /livez and /readyz";
            let hint = "the web UI, the tracks and the API need `banyan run --http IP:PORT`, or the unix socket";
            Err(ApiError::new(StatusCode::NOT_FOUND, "unknown_route", message, hint))
        }
    }
}
