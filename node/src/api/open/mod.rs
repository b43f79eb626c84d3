//! The library's page, on which the local user gets, installs, updates and removes packages.
//!
//! Unlike the [read-only port](super::http), this page changes state. So the node serves it only on a loopback address. A
//! `POST /v1/open` on the unix socket opens the page, and an idle timeout closes it. Every API request must carry a token
//! issued by the [gate] and must come from the page itself ([guard]).
//!
//! `POST /v1/share` opens the page for sharing a screen in the same way, on a port and with tokens of its own.
//!
//! | route | answer |
//! |---|---|
//! | `GET /`, `/library/…` | the page, the same for everybody |
//! | `POST /session` | a token for a ticket: `{"ticket":…}` |
//! | `/v1/…` | the routes of the API that the page needs, with the token |

mod gate;
mod guard;

use std::{
    collections::BTreeMap,
    env, io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Instant,
};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{StatusCode, Uri},
    middleware,
    response::Response,
    routing::{get, post},
};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use self::gate::Gate;
use super::{
    Shared,
    body::read,
    control::Controls,
    error::ApiError,
    json_view,
    listener::Listener,
    not_allowed,
    page::{SCRIPT, file},
    query,
    server::accept_all,
};
use crate::{
    net::system::{lock, random},
    platform::users,
    views::{
        View,
        open::{OpenRequest, Opened},
    },
};

const FILES: [(&str, &str, &str); 7] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/library/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/library/main.js", SCRIPT, include_str!("page/main.js")),
    ("/library/node.js", SCRIPT, include_str!("page/node.js")),
    ("/library/titles.js", SCRIPT, include_str!("page/titles.js")),
    ("/library/folders.js", SCRIPT, include_str!("page/folders.js")),
    ("/library/jobs.js", SCRIPT, include_str!("page/jobs.js")),
];
/// The response to connections from other local users.
const REFUSAL: &[u8] =
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\ncontent-length: 53\r\nconnection: close\r\n\r\n\
    this page is for the user who ran `banyan open` alone";

/// The pages that have been opened, by name.
#[derive(Debug, Clone, Default)]
pub(super) struct Pages(Arc<tokio::sync::Mutex<BTreeMap<&'static str, Arc<Page>>>>);

/// What a page is for.
#[derive(Debug)]
enum Purpose {
    Library,
    #[cfg(feature = "video")]
    Sharing(crate::Node, super::live::Audience),
}

impl Purpose {
    const fn name(&self) -> &'static str {
        match self {
            Self::Library => "of the library",
            #[cfg(feature = "video")]
            Self::Sharing(..) => "for sharing",
        }
    }
}

#[derive(Debug)]
struct Page {
    address: SocketAddr,
    gate: Mutex<Gate>,
}

/// The routes `POST /v1/open` and `POST /v1/share`, which are served only on the unix socket.
pub(super) fn routes() -> Router<Shared> {
    let library =
        async |State(shared): State<Shared>, uri: Uri, body: Body| open(shared, Purpose::Library, uri, body).await;
    let routes = Router::new().route("/v1/open", post(library).fallback(async || not_allowed("POST")));
    #[cfg(feature = "video")]
    let routes = routes.route("/v1/share", post(open_sharing).fallback(async || not_allowed("POST")));
    routes
}

#[cfg(feature = "video")]
async fn open_sharing(
    State(shared): State<Shared>,
    uri: Uri,
    extensions: axum::http::Extensions,
    body: Body,
) -> Result<Response, ApiError> {
    let purpose = Purpose::Sharing(shared.node.clone(), extensions.get().cloned().unwrap_or_default());
    open(shared, purpose, uri, body).await
}

async fn open(shared: Shared, purpose: Purpose, uri: Uri, body: Body) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
    let OpenRequest { uid } = read(body, "{}").await?;
    let uid = uid.unwrap_or_else(users::own);
    let ticket = new_secret().map_err(|error| open_failed(&error))?;
    let mut opened = shared.pages.0.lock().await;
    let name = purpose.name();
    let page = match opened.get(name) {
        Some(page) if lock(&page.gate).add_ticket(&ticket, uid, Instant::now()) => Arc::clone(page),
        _ => {
            let page = start(&shared, purpose).await.map_err(|error| open_failed(&error))?;
            lock(&page.gate).add_ticket(&ticket, uid, Instant::now());
            opened.insert(name, Arc::clone(&page));
            page
        }
    };
    let url = format!("http://{}/#{ticket}", page.address);
    Ok(json_view(Opened { url, expires_s: gate::TICKET_LIFETIME.as_secs() }))
}

/// Listens on a free port until the page is idle or the node's API stops.
async fn start(shared: &Shared, purpose: Purpose) -> io::Result<Arc<Page>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let page = Arc::new(Page { address: listener.local_addr()?, gate: Mutex::new(Gate::new(Instant::now())) });
    let (node, stopping) = (shared.node.clone(), shared.stopping.clone());
    let name = purpose.name();
    let port = Port { listener, page: Arc::clone(&page), purpose };
    let idle = Arc::clone(&page);
    tracing::info!(address = %page.address, "the page {name} is open for this machine's user");
    tokio::spawn(async move {
        accept_all(node, port, Controls::default(), until_idle(&idle, &stopping)).await;
        tracing::info!(address = %idle.address, "the page {name} is closed");
    });
    Ok(page)
}

async fn until_idle(page: &Page, stopping: &CancellationToken) {
    let idle = async {
        while let Some(due) = { lock(&page.gate).close_if_idle(Instant::now()) } {
            tokio::time::sleep_until(due.into()).await;
        }
    };
    tokio::select! {
        () = idle => {}
        () = stopping.cancelled() => {}
    }
}

/// The TCP listener of a page.
struct Port {
    listener: TcpListener,
    page: Arc<Page>,
    purpose: Purpose,
}

impl Listener for Port {
    type Stream = TcpStream;
    /// A browser opens up to six connections.
    const CONNECTIONS_MAX: usize = 64;

    async fn accept(&self) -> io::Result<TcpStream> {
        loop {
            let (stream, client) = self.listener.accept().await?;
            // Check the connecting user: other local users may see the URL, with its ticket, in the process list.
            let uid = users::of_connection(client, self.page.address);
            if uid.is_none_or(|uid| lock(&self.page.gate).allows_user(uid)) {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            // The refusal fits into a new connection's send buffer, so one non-blocking write is enough.
            let _ = stream.try_write(REFUSAL);
        }
    }

    fn routes(&mut self, api: Router) -> Router {
        let (page, guarded) = (Arc::clone(&self.page), Arc::clone(&self.page));
        let session = post(move |body: Body| create_session(page, body));
        match &self.purpose {
            Purpose::Library => {}
            #[cfg(feature = "video")]
            Purpose::Sharing(node, audience) => {
                let allows = Arc::new(move |token: &str| lock(&guarded.gate).allows(token, Instant::now()));
                return super::share::routes(api, node.clone(), audience.clone(), allows).route("/session", session);
            }
        }
        FILES
            .into_iter()
            .fold(Router::new(), |router, (path, kind, text)| router.route(path, get(async move || file(kind, text))))
            .route("/session", session)
            .method_not_allowed_fallback(async || not_allowed("GET"))
            .fallback_service(api)
            .layer(middleware::from_fn(move |request, next| guard::guard_request(Arc::clone(&guarded), request, next)))
    }
}

/// The body of `POST /session`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ticket {
    ticket: String,
}

/// The response to `POST /session`.
#[derive(Debug, Serialize)]
struct Session {
    token: String,
    /// The home folder of the node's user, from which the page builds folder paths.
    home: Option<String>,
}

impl View for Session {
    const SCHEMA: &'static str = "banyan.session/v1";
}

async fn create_session(page: Arc<Page>, body: Body) -> Result<Response, ApiError> {
    let Ticket { ticket } = read(body, r#"{"ticket":"…"}"#).await?;
    let token = new_secret().map_err(|error| open_failed(&error))?;
    if !lock(&page.gate).redeem(&ticket, &token, Instant::now()) {
        return Err(guard::unauthorized());
    }
    let home = env::home_dir().filter(|home| home.is_absolute()).map(|home| home.display().to_string());
    Ok(json_view(Session { token, home }))
}

/// 256 random bits as URL-safe text.
fn new_secret() -> io::Result<String> {
    Ok(bs58::encode(random()?).into_string())
}

fn open_failed(error: &io::Error) -> ApiError {
    let message = format!("the page cannot be opened: {error}");
    ApiError::new(
        StatusCode::INTERNAL_SERVER_ERROR,
        "internal",
        message,
        "are there too many open files or connections?",
    )
}
