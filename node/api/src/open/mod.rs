//! The library's web page, on which the local user gets, installs, updates and removes packages.
//!
//! Unlike the [read-only port](super::http), this page changes state. So the node serves it only on a loopback address. A
//! `POST /v1/open` on the unix socket opens the page, and an idle timeout closes it. Every API request must carry a token
//! issued by the [gate] and must come from the page itself ([guard]).
//!
//! `POST /v1/share` opens the page for sharing a screen in the same way, on a port and with tokens of its own. That page
//! outlives a restart of the node: a file keeps its port and the hashes of its tokens until it closes.
//!
//! | route | answer |
//! |---|---|
//! | `GET /`, `/library/…` | the page, the same for everybody |
//! | `POST /session` | a token for a ticket: `{"ticket":…}` |
//! | `/v1/…` | the routes of the API that the page needs, with the token |

mod gate;
mod guard;
mod recordings;

use std::{
    collections::BTreeMap,
    env, io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Instant,
};

use axum::{Router, body::Body, extract::State, middleware, response::Response, routing::post};
use banyan_proto::views::{
    View,
    open::{OpenRequest, Opened},
};
use banyan_system::{lock, logging, platform::users, random, state_file::StateFile};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use self::gate::{Admitted, Gate};
use super::{
    Shared,
    body::read,
    control::Controls,
    error::ApiError,
    json_view,
    listener::Listener,
    not_allowed,
    page::{SCRIPT, file_routes},
    query::NoQuery,
    server::accept_all,
};

const FILES: [(&str, &str, &str); 8] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/library/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/library/main.js", SCRIPT, include_str!("page/main.js")),
    ("/library/node.js", SCRIPT, include_str!("page/node.js")),
    ("/library/titles.js", SCRIPT, include_str!("page/titles.js")),
    ("/library/folders.js", SCRIPT, include_str!("page/folders.js")),
    ("/library/recordings.js", SCRIPT, include_str!("page/recordings.js")),
    ("/library/jobs.js", SCRIPT, include_str!("page/jobs.js")),
];
/// The response to connections from other local users.
const REFUSAL: &[u8] =
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\ncontent-length: 53\r\nconnection: close\r\n\r\n\
    this page is for the user who ran `banyan open` alone";

/// The page for sharing is not opened again if its last browser was admitted longer ago than this.
const RESUME_AGE_MAX: std::time::Duration = std::time::Duration::from_hours(12);

/// What the page for sharing needs of the program around the node.
#[derive(Debug, Clone, Default)]
pub(super) struct Sharing {
    pub(super) audience: super::live::Audience,
    /// The file with the [`SavedPage`].
    pub(super) file: Option<PathBuf>,
}

/// Maximum size of the file of a [`SavedPage`], in bytes.
const SAVED_BYTES_MAX: u64 = 1024 * 1024;

/// An open page, as its file holds it.
#[derive(Debug, Serialize, Deserialize)]
struct SavedPage {
    port: u16,
    admitted: Admitted,
}

/// The pages that have been opened, by name.
#[derive(Debug, Clone, Default)]
pub(super) struct Pages(Arc<tokio::sync::Mutex<BTreeMap<&'static str, Arc<Page>>>>);

/// What a page is for.
#[derive(Debug)]
enum Purpose {
    Library,
    Sharing(Sharing),
}

impl Purpose {
    const fn name(&self) -> &'static str {
        match self {
            Self::Library => "of the library",
            Self::Sharing(..) => "for sharing",
        }
    }

    fn file(&self) -> Option<PathBuf> {
        match self {
            Self::Library => None,
            Self::Sharing(sharing) => sharing.file.clone(),
        }
    }
}

#[derive(Debug)]
struct Page {
    address: SocketAddr,
    gate: Mutex<Gate>,
    file: Option<PathBuf>,
}

/// The routes `POST /v1/open` and `POST /v1/share`, which are served only on the unix socket.
pub(super) fn routes() -> Router<Shared> {
    let library =
        async |State(shared): State<Shared>, _: NoQuery, body: Body| open(shared, Purpose::Library, body).await;
    let routes = Router::new().route("/v1/open", post(library).fallback(async || not_allowed("POST")));
    if !cfg!(feature = "video") {
        return routes;
    }
    routes.route("/v1/share", post(open_sharing).fallback(async || not_allowed("POST")))
}

async fn open_sharing(
    State(shared): State<Shared>,
    _: NoQuery,
    extensions: axum::http::Extensions,
    body: Body,
) -> Result<Response, ApiError> {
    let purpose = Purpose::Sharing(extensions.get().cloned().unwrap_or_default());
    open(shared, purpose, body).await
}

/// Opens the page for sharing again, on the same port, if it was open when the node stopped.
pub(super) async fn resume_sharing(shared: Shared, sharing: Sharing) {
    let mut opened = shared.pages.0.lock().await;
    let Some(file) = &sharing.file else { return };
    let Ok(modified) = tokio::fs::metadata(file).await.and_then(|about| about.modified()) else { return };
    let file = StateFile::new(file.clone(), SAVED_BYTES_MAX);
    let read = banyan_system::spawn_blocking(move || file.read(|bytes| serde_json::from_slice(bytes))).await;
    let Ok(Ok(Some(SavedPage { port, admitted }))) = read else { return };
    let purpose = Purpose::Sharing(sharing);
    let name = purpose.name();
    if modified.elapsed().unwrap_or_default() > RESUME_AGE_MAX || opened.contains_key(name) {
        return;
    }
    match start(&shared, purpose, port, Gate::resume(admitted, Instant::now())).await {
        Ok(page) => drop(opened.insert(name, page)),
        Err(error) => logging::warn!(%error, "the page {name} cannot be opened again: run `banyan share`"),
    }
}

async fn open(shared: Shared, purpose: Purpose, body: Body) -> Result<Response, ApiError> {
    let OpenRequest { uid } = read(body, "{}").await?;
    let uid = uid.unwrap_or_else(users::own);
    let ticket = new_secret().map_err(|error| open_failed(&error))?;
    let mut opened = shared.pages.0.lock().await;
    let name = purpose.name();
    let page = match opened.get(name) {
        Some(page) if lock(&page.gate).add_ticket(&ticket, uid, Instant::now()) => Arc::clone(page),
        _ => {
            let page =
                start(&shared, purpose, 0, Gate::new(Instant::now())).await.map_err(|error| open_failed(&error))?;
            lock(&page.gate).add_ticket(&ticket, uid, Instant::now());
            opened.insert(name, Arc::clone(&page));
            page
        }
    };
    let url = format!("http://{}/#{ticket}", page.address);
    Ok(json_view(Opened { url, expires_s: gate::TICKET_LIFETIME.as_secs() }))
}

/// Listens on `port`, or on a free one for 0, until the page is idle or the node's API stops.
async fn start(shared: &Shared, purpose: Purpose, port: u16, gate: Gate) -> io::Result<Arc<Page>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let page = Arc::new(Page { address: listener.local_addr()?, gate: Mutex::new(gate), file: purpose.file() });
    let (node, stopping) = (shared.node.clone(), shared.stopping.clone());
    let name = purpose.name();
    let port = Port { listener, page: Arc::clone(&page), purpose };
    let idle = Arc::clone(&page);
    logging::info!(address = %page.address, "the page {name} is open for this machine's user");
    banyan_system::spawn(async move {
        accept_all(node, port, Controls::default(), until_idle(&idle, &stopping)).await;
        logging::info!(address = %idle.address, "the page {name} is closed");
    });
    Ok(page)
}

async fn until_idle(page: &Page, stopping: &CancellationToken) {
    let idle = async {
        while let Some(due) = { lock(&page.gate).close_if_idle(Instant::now()) } {
            tokio::time::sleep_until(due.into()).await;
        }
        if let Some(file) = &page.file {
            let _ = tokio::fs::remove_file(file).await;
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

    fn start(&mut self, api: Router, shared: &Shared) -> Router {
        let (page, guarded) = (Arc::clone(&self.page), Arc::clone(&self.page));
        let session = post(move |body: Body| create_session(page, body));
        if let Purpose::Sharing(Sharing { audience, .. }) = &self.purpose {
            let allows = Arc::new(move |token: &str| lock(&guarded.gate).allows(token, Instant::now()));
            return super::share::routes(api, shared.node.clone(), audience.clone(), allows).route("/session", session);
        }
        let routes = if cfg!(feature = "video") { recordings::routes(shared.node.clone()) } else { Router::new() };
        routes
            .merge(file_routes(&FILES))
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
    if let Some(file) = page.file.clone() {
        let saved = SavedPage { port: page.address.port(), admitted: lock(&page.gate).admitted() };
        let file = StateFile::new(file, SAVED_BYTES_MAX);
        let written = banyan_system::spawn_blocking(move || file.write(&serde_json::to_vec(&saved)?)).await;
        if let Ok(Err(error)) = written {
            logging::warn!(%error, "the page will not survive a restart of the node");
        }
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
    ApiError::internal(message, "are there too many open files or connections?")
}
