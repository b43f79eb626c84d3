//! The HTTP server: accepts connections and serves the routes on them.

use std::{convert::Infallible, future::Future, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::Request,
    http::{Extensions, StatusCode, header},
    response::{Html, IntoResponse, Response},
};
use banyan_runtime::{Node, service::Service};
use banyan_system::{logging, repeats::Repeats};
use futures::future::BoxFuture;
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    Shared, control::Controls, error::ApiError, header_contains, http::Http, listener::Listener, router,
    socket::Socket, sse,
};

/// Maximum number of excess connections that are sent an error response at a time. Further ones are closed without one.
const REFUSALS_MAX: usize = 16;
/// The timeout for sending the error response to an excess connection.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// What a browser shows in place of a page when all connections are taken.
const BUSY_PAGE: &str = "<!doctype html><meta name=viewport content='width=device-width'><meta http-equiv=refresh content=5>\
    <title>Busy</title><h1>Too many are connected at the moment</h1><p>This page tries again by itself.";
/// The maximum size of a connection's read buffer, in bytes.
const READ_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of headers in a request.
const HEADERS_MAX: usize = 64;
/// The timeout for receiving a request's head, which is also the idle timeout of a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The grace period for open connections when the server stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the API of a node until `stop` completes; then open connections have 2 s to end. The
/// socket file is removed in the end.
pub async fn serve(node: Node, socket: Socket, stop: impl Future<Output = ()>) {
    accept_all(node, socket, Controls::default(), stop).await;
}

/// Serves the read-only API until `stop` completes. Open connections then have 2 s to end.
pub async fn serve_http(node: Node, http: Http, stop: impl Future<Output = ()>) {
    accept_all(node, http, Controls::default(), stop).await;
}

/// The API on the socket of `banyan run`.
#[derive(Debug)]
pub struct LocalApi {
    /// The socket.
    pub socket: Socket,
    /// The hooks into the program.
    pub controls: Controls,
    /// How a request to leave stops the program.
    pub leaving: super::control::Leaving,
    /// The audience of the node's HTTP port. The page for sharing names that port to viewers.
    pub audience: super::live::Audience,
    /// The node's data directory. The page for sharing outlives a restart by a file in it.
    pub data_dir: std::path::PathBuf,
}

impl Service for LocalApi {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let controls = self.controls.clone();
        Box::pin(accept_all(node, self, controls, stop.cancelled_owned()))
    }
}

impl Service for Http {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(serve_http(node, self, stop.cancelled_owned()))
    }
}

/// Serves the API on `listener` until `stop` completes.
pub(super) async fn accept_all<L: Listener>(
    node: Node,
    mut listener: L,
    controls: Controls,
    stop: impl Future<Output = ()>,
) {
    let connections = Arc::new(Semaphore::new(L::CONNECTIONS_MAX));
    let refusals = Arc::new(Semaphore::new(REFUSALS_MAX));
    let (stopping, cut) = (CancellationToken::new(), CancellationToken::new());
    let shared = Shared {
        node: node.clone(),
        stopping: stopping.clone(),
        controls,
        pages: Default::default(),
        uploads: Default::default(),
        playlists: super::live::Playlists::new(node.clone(), stopping.clone()),
    };

    // The listener's own checks need the node too.
    let router = listener.start(router(shared.clone()), &shared).layer(axum::Extension(node));
    let tasks = TaskTracker::new();
    let mut failures = Repeats::default();
    let mut stop = std::pin::pin!(stop);
    loop {
        let accepted = tokio::select! {
            () = &mut stop => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(stream) => match Arc::clone(&connections).try_acquire_owned() {
                Ok(permit) => {
                    let client = listener.describe(&stream);
                    let keeps_alive = L::CONNECTIONS_MAX - connections.available_permits() <= L::KEEP_ALIVE_MAX;
                    let connection =
                        serve_connection(stream, client, keeps_alive, router.clone(), permit, stopping.clone());
                    tasks.spawn(cut.clone().run_until_cancelled_owned(connection));
                }
                Err(_) => {
                    if let Ok(permit) = Arc::clone(&refusals).try_acquire_owned() {
                        tasks.spawn(refuse(stream, permit));
                    }
                }
            },
            Err(error) => {
                failures.warn_of_accept("a connection", &error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    stopping.cancel();
    tasks.close();
    if timeout(SHUTDOWN_GRACE, tasks.wait()).await.is_err() {
        logging::debug!(connections = tasks.len(), "connections are being dropped");
        cut.cancel();
        tasks.wait().await;
    }
}

fn http_builder() -> http1::Builder {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_headers(HEADERS_MAX)
        .max_buf_size(READ_BYTES_MAX);
    http
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: Extensions,
    keeps_alive: bool,
    router: Router,
    permit: OwnedSemaphorePermit,
    stopping: CancellationToken,
) {
    let routes = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().extend(client.clone());
        routes.call(request)
    });
    let mut serving =
        std::pin::pin!(http_builder().keep_alive(keeps_alive).serve_connection(TokioIo::new(stream), service));
    let served = tokio::select! {
        served = &mut serving => served,
        () = stopping.cancelled() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = served {
        logging::debug!(%error, "a connection broke");
    }
    drop(permit);
}

async fn refuse(stream: impl AsyncRead + AsyncWrite + Unpin, permit: OwnedSemaphorePermit) {
    let service = service_fn(async |request: Request<Incoming>| -> Result<Response, Infallible> {
        if header_contains(request.headers(), header::ACCEPT, "text/html") {
            return Ok((StatusCode::SERVICE_UNAVAILABLE, Html(BUSY_PAGE)).into_response());
        }
        if sse::is_wanted(request.headers()) {
            return Ok(sse::refusal(ApiError::too_many_connections()));
        }
        Ok(ApiError::too_many_connections().into_response())
    });
    let mut http = http_builder();
    let refusing = http.keep_alive(false).serve_connection(TokioIo::new(stream), service);
    let _ = timeout(REFUSAL_TIMEOUT, refusing).await;
    drop(permit);
}
