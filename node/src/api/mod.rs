//! The local HTTP API of a node, served on a unix socket and, read-only, over [TCP](http).
//!
//! | route | answer |
//! |---|---|
//! | `GET /` | a page for browsers |
//! | `GET /metrics` | OpenMetrics text |
//! | `GET /livez`, `/readyz?min_peers=` | [health](crate::views::Health), or an error with status 503 |
//! | `GET /v1/status`, `/v1/peers`, `/v1/tracks` | [views](crate::views) |
//! | `GET /v1/tracks/{track}/tree` | the tree of a track |
//! | `GET /v1/sites`, `/v1/tracks/{track}/sites` | the sites and the links between them |
//! | `GET /v1/events?since=&follow=` | server-sent events, from an event's number or from so long ago |
//! | `GET /v1/why/{peer or track}` | why a peer, or this node's place in a track, is as it is |
//! | `GET /v1/peers/{peer}` | what is known of one peer: by id, part of an id, or label |
//! | `GET /v1/peers/{peer}/ping` | one round trip to it |
//! | `GET /v1/wait/{ready or peers=N or track=T}?timeout=` | answers when it is so, or when the time is over |
//! | `GET /v1/log/lines` | what the node logged last |
//! | `GET /v1/doctor` | what the node finds when it looks at itself and its mesh |
//! | `GET /v1/repairs` | how this node found other parents |
//! | `POST /v1/events` | tells the whole mesh: `{"name":…,"payload":…}` |
//! | `PUT /v1/capacity` | offers other slots: `{"capacity":…}` |
//! | `POST /v1/tags` | changes what the node says of itself: `{"set":{…},"unset":[…]}` |
//! | `POST /v1/join` | joins by an address: `{"address":…}` |
//! | `POST /v1/leave` | says goodbye and ends the node |
//! | `PUT /v1/log` | logs by another filter: `{"filter":…}` |
//! | `GET /live/{track}.mp4`, `.ts`, `.m3u8` | the video of a track for players |
//! | `GET /watch`, `/watch/{track}` | pages for viewers |
//! | `GET /v1/openapi.json` | all of this as an OpenAPI document |
//! | `GET /v1/config` | the settings, and where each comes from |
//! | `PUT` or `POST /v1/tracks/{track}/publish?framing=&mode=&object_size=&receivers=` | the body becomes the track |
//! | `GET /v1/tracks/{track}/subscribe?from=&framing=&timeout=` | the track becomes the body |
//! | `POST` or `DELETE /v1/topics/{topic}?retain=&wait=&timeout=` | writes the body to a topic; removes its last value |
//! | `GET /v1/topics?filter=&since=&once=` | last values and messages, as JSON lines |
//! | `POST /v1/questions/{name}?to=&timeout=` | asks nodes; a JSON line for each |
//! | `GET /v1/questions/{name}`, `POST /v1/answers/{id}?failed=` | the questions to this node as JSON lines; the answer to one |
//! | `GET /v1/status/topics` | counters of topics and questions |
//! | `GET /v1/library` | the [library](crate::views::library): what the mesh has |
//! | `GET /v1/library/packages/{package}` | one package: name, name@version, or the first digits of its id |
//! | `GET /v1/library/jobs`, `/v1/library/jobs/{id}`, `/v1/library/jobs/{id}/explain` | what is being done |
//! | `POST /v1/library/get`, `install`, `update`, `uninstall`, `remove`, `verify`, `push` | starts a job: `{"package":…}` |
//! | `POST /v1/library/jobs/{id}/cancel` | stops a job |
//! | `POST` or `DELETE /v1/library/roots` | shares a folder, or no longer: `{"path":…}` |
//! | `POST /v1/library/make` | makes a folder in a shared one a package: `{"path":…}` |
//! | `POST /v1/open` | the address of a page to click on, for this machine's user: `{"uid":…}` |
//! | `GET` or `POST /v1/keys` | the mesh keys by their fingerprints; accepts one more: `{"key":…}` |
//! | `POST /v1/keys/{fingerprint}/use`, `DELETE /v1/keys/{fingerprint}` | uses a key; no longer accepts it |
//! | `POST /v1/invitations` | an invitation: `{"expires_s":…,"uses":…}` |
//!
//! Every response except the page, the metrics and streams is `{"schema":"banyan.<thing>/v1","data":…}`, even an error.

mod body;
pub mod control;
mod cut;
mod error;
mod events;
pub mod framing;
mod health;
pub mod http;
mod insight;
mod keys;
pub(crate) mod library;
mod listener;
#[cfg(feature = "video")]
mod live;
mod metrics;
mod names;
mod open;
pub mod openapi;
mod page;
mod password;
mod publish;
pub(crate) mod query;
mod questions;
pub(crate) mod receivers;
mod server;
pub(crate) mod sites;
pub mod socket;
pub mod subscribe;
mod topics;
mod track_path;
pub(crate) mod wait;

use axum::{
    Json, Router,
    body::Body,
    extract::State,
    http::{HeaderMap, Method, Uri, Version, header},
    response::{IntoResponse, Response},
    routing::{any, get},
};

use tokio_util::sync::CancellationToken;

use self::{control::Controls, error::ApiError, track_path::Action};
use crate::{Node, views::View};

pub use server::{serve, serve_http, serve_with};

/// The state that all routes share.
#[derive(Debug, Clone)]
struct Shared {
    node: Node,
    /// Cancelled when the server stops.
    stopping: CancellationToken,
    controls: Controls,
    pages: open::Pages,
    #[cfg(feature = "video")]
    playlists: live::Playlists,
}

fn router(shared: Shared) -> Router {
    let routes = page::routes();
    #[cfg(feature = "video")]
    let routes = routes.merge(live::routes());
    routes
        .route("/metrics", get(metrics::metrics))
        .route("/livez", get(health::livez))
        .route("/readyz", get(health::readyz))
        .route("/v1/status", get(status))
        .route("/v1/peers", get(peers))
        .route("/v1/tracks", get(tracks))
        .route("/v1/events", get(stream_events).post(control::tell).fallback(async || not_allowed("GET, POST")))
        .merge(control::routes())
        .route("/v1/openapi.json", get(describe))
        .route("/v1/tracks/{*rest}", any(track))
        .merge(insight::routes())
        .merge(keys::routes())
        .merge(open::routes())
        .merge(topics::routes())
        .merge(questions::routes())
        .route("/v1/library", any(library::answer))
        .route("/v1/library/{*rest}", any(library::answer))
        .fallback(async |uri: Uri| ApiError::unknown_route(uri.path()))
        .method_not_allowed_fallback(async || not_allowed("GET"))
        .with_state(shared)
}

async fn status(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    query::none(&uri)?;
    Ok(shown(shared.node.status().await?))
}

async fn peers(State(shared): State<Shared>, uri: Uri) -> Result<Response, ApiError> {
    query::none(&uri)?;
    Ok(shown(shared.node.peers().await?))
}

async fn tracks(State(shared): State<Shared>, uri: Uri, headers: HeaderMap) -> Result<Response, ApiError> {
    query::none(&uri)?;
    let asks_nobody = headers.get(axum::http::header::CACHE_CONTROL).is_some_and(|value| value == "only-if-cached");
    Ok(shown(if asks_nobody { shared.node.known_tracks().await? } else { shared.node.tracks().await? }))
}

async fn stream_events(State(shared): State<Shared>, uri: Uri, headers: HeaderMap) -> Result<Response, ApiError> {
    let wanted = query::events(&uri, &headers)?;
    Ok(events::events(&shared.node, wanted, shared.stopping))
}

async fn describe(uri: Uri) -> Result<Response, ApiError> {
    query::none(&uri)?;
    Ok(Json(openapi::document()).into_response())
}

async fn track(
    State(shared): State<Shared>,
    method: Method,
    uri: Uri,
    version: Version,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let (track, action) = track_path::parse(uri.path())?;
    match (action, method) {
        (Action::Tree, Method::GET | Method::HEAD) => {
            query::none(&uri)?;
            Ok(shown(shared.node.tree(&track).await?))
        }
        (Action::Offload, Method::GET | Method::HEAD) => {
            query::none(&uri)?;
            Ok(shown(shared.node.offload(&track).await?))
        }
        (Action::Sites, Method::GET | Method::HEAD) => {
            query::none(&uri)?;
            Ok(shown(shared.node.sites(Some(&track)).await?))
        }
        (Action::Subscribe, Method::GET) => {
            subscribe::subscribe(&shared.node, track, &uri, cut::is_needed(version, &headers), body).await
        }
        (Action::Publish, Method::PUT | Method::POST) => {
            Ok(publish::publish(&shared.node, track, &uri, &headers, body).await)
        }
        (Action::Tree | Action::Offload | Action::Sites | Action::Subscribe, _) => Ok(not_allowed("GET")),
        (Action::Publish, _) => Ok(not_allowed("PUT, POST")),
    }
}

fn shown(view: impl View) -> Response {
    Json(view.enveloped()).into_response()
}

/// Whether the comma-separated header `name` contains `item`, ignoring case.
fn lists(headers: &HeaderMap, name: header::HeaderName, item: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|found| found.trim().eq_ignore_ascii_case(item))
}

fn not_allowed(methods: &'static str) -> Response {
    ([(header::ALLOW, methods)], ApiError::method_not_allowed(methods)).into_response()
}
