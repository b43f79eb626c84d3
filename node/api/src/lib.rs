//! The local HTTP API of a node, served on a unix socket and over [TCP](http).
//!
//! | route | answer |
//! |---|---|
//! | `GET /` | a page for browsers |
//! | `GET /metrics` | OpenMetrics text |
//! | `GET /livez`, `/readyz?min_peers=` | [health](banyan_proto::views::Health), or an error with status 503 |
//! | `GET /v1/status`, `/v1/peers`, `/v1/tracks` | [views](banyan_proto::views) |
//! | `GET /v1/tracks/{track}/tree` | the tree of a track |
//! | `GET /v1/tracks/{track}/lag` | how far each member of a track is behind |
//! | `GET /v1/sites`, `/v1/tracks/{track}/sites` | the sites and the links between them |
//! | `GET /v1/events?since=&follow=` | server-sent events, starting after an event number or a given time ago |
//! | `GET /v1/why/{peer or track}` | explains a peer's state, or this node's place in a track's tree |
//! | `GET /v1/peers/{peer}` | what is known of one peer: by id, part of an id, or label |
//! | `GET /v1/peers/{peer}/ping` | measures one round trip to the peer |
//! | `GET /v1/wait/{ready or peers=N or track=T}?timeout=` | responds when the condition holds or the timeout expires |
//! | `GET /v1/log/lines` | the most recent log lines |
//! | `GET /v1/doctor` | the results of the node's checks of itself and its mesh |
//! | `GET /v1/problems`, `DELETE /v1/problems/{kind}?subject=` | the node's list of problems; dismisses some |
//! | `GET /v1/repairs` | this node's recent changes of parent |
//! | `POST /v1/events` | broadcasts a user event to the mesh: `{"name":…,"payload":…}` |
//! | `PUT /v1/capacity` | sets the number of slots: `{"capacity":…}` |
//! | `POST /v1/tags` | changes the node's tags: `{"set":{…},"unset":[…]}` |
//! | `POST /v1/join` | joins a mesh: `{"invitation":…}` or `{"address":…}` |
//! | `POST /v1/leave` | leaves the mesh and stops the node |
//! | `PUT /v1/log` | sets the log filter: `{"filter":…}` |
//! | `GET /live/{track}.mp4`, `.ts`, `.m3u8` | the video of a track for players |
//! | `GET /watch`, `/watch/{track}` | pages for viewers |
//! | `GET /v1/openapi.json` | all of this as an OpenAPI document |
//! | `GET /v1/config` | the settings, and where each comes from |
//! | `PUT` or `POST /v1/tracks/{track}/publish?framing=&mode=&object_size=&receivers=&keep=&reconnect=` | the body becomes the track |
//! | `POST /v1/tracks/{track}/publish?parts=true`, then `?upload=&offset=&end=` | the same through a proxy, with the body in parts |
//! | `GET /v1/tracks/{track}/subscribe?from=&framing=&timeout=` | the track becomes the body |
//! | `POST /v1/tracks/{prefix}/follow?below=true` | [all tracks below a prefix](below) |
//! | `GET /v1/tracks/{track}/follow?from=&position=`, or `POST` with `name=` | the objects of all publications, with notices between them; with `GET` also as server-sent events |
//! | `POST` or `DELETE /v1/topics/{topic}?retain=&wait=&timeout=` | writes the body to a topic; removes its last value |
//! | `POST /v1/topics?wait=&timeout=` | writes many messages: `{"messages":[…]}` |
//! | `GET /v1/topics?filter=&since=&position=&once=` | last values and messages, as JSON lines or server-sent events |
//! | `POST /v1/questions/{name}?to=&timeout=` | sends a question to nodes; returns one JSON line per node |
//! | `GET /v1/questions/{name}`, `POST /v1/answers/{id}?failed=` | the questions to this node as JSON lines; the answer to one |
//! | `GET /v1/status/topics` | counters of topics and questions |
//! | `GET /v1/status/clients` | the MQTT clients of this node |
//! | `DELETE /v1/clients/{id}` | ends the session of an MQTT client |
//! | `GET /v1/library` | the [library](banyan_proto::views::library): what the mesh has |
//! | `GET /v1/library/packages/{package}` | one package: name, name@version, or the first digits of its id |
//! | `GET /v1/library/jobs`, `/v1/library/jobs/{id}`, `/v1/library/jobs/{id}/explain` | the library's jobs |
//! | `POST /v1/library/get`, `install`, `update`, `uninstall`, `remove`, `verify`, `push` | starts a job: `{"package":…}` |
//! | `POST /v1/library/jobs/{id}/cancel` | stops a job |
//! | `POST` or `DELETE /v1/library/roots` | starts or stops sharing a folder: `{"path":…}` |
//! | `POST /v1/library/make` | turns a subfolder of a shared folder into a package: `{"path":…}` |
//! | `GET /v1/library/transfers`, `/v1/library/transfers/{name}` | the standing transfers, and which nodes have each |
//! | `POST /v1/library/withdraw` | ends a standing transfer: `{"name":…,"delete":…}` |
//! | `POST /v1/library/send` | starts the transfer of a file or folder: `{"path":…,"to":[…]}` |
//! | `POST /v1/send` | the dialogue of `banyan send` with its node |
//! | `POST /v1/open` | the URL of the library's page, for a local user: `{"uid":…}` |
//! | `POST /v1/share` | the URL of the page for sharing a screen, for a local user: `{"uid":…}` |
//! | `GET` or `POST /v1/keys` | lists the fingerprints of the mesh keys; adds a key: `{"key":…}` |
//! | `POST /v1/keys/{fingerprint}/use`, `DELETE /v1/keys/{fingerprint}` | switches to a key; removes a key |
//! | `POST /v1/invitations` | an invitation: `{"expires_s":…,"uses":…}` |
//! | `GET` or `DELETE /v1/invitations`, `DELETE /v1/invitations/{id}` | lists the open invitations; revokes all, or one |
//!
//! Responses, including errors, have the form `{"schema":"banyan.<thing>/v1","data":…}`. The exceptions are the page, the
//! metrics and streams.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any release.

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are read with their private items")]

mod abort;
mod access;
mod batch;
pub mod below;
mod body;
pub mod clients;
pub mod control;
pub mod cors;
pub mod cutter;
mod diagnostics;
mod error;
mod events;
pub mod feed_problems;
mod follow;
pub mod framing;
mod health;
pub mod http;
mod json_string;
mod keys;
pub mod library;
mod listen;
mod listener;
mod live;
pub mod logs;
mod metrics;
pub mod monitoring;
mod names;
mod open;
pub mod openapi;
mod pace;
mod page;
mod password;
pub mod publish;
mod put;
pub mod query;
mod questions;
pub mod receivers;
mod recording_file;
pub mod records;
mod resume_token;
mod routes;
pub mod send;
mod server;
pub mod share;
pub mod socket;
mod sse;
pub mod store;
mod streaming;
pub mod subscribe;
pub mod tokens;
mod topics;
mod track_path;
mod unwritten;
mod uploads;
pub mod wait;

use axum::{
    Extension, Json, Router,
    body::Body,
    extract::State,
    http::{HeaderMap, Method, Uri, Version, header},
    response::{IntoResponse, Response},
    routing::{any, get, post},
};
use banyan_proto::views::View;
use banyan_runtime::Node;

use tokio_util::sync::CancellationToken;

use self::{
    control::Controls,
    error::ApiError,
    pace::{DrainHandle, Pace},
    query::NoQuery,
    streaming::Heartbeat,
    track_path::Action,
};

pub use server::{LocalApi, serve, serve_http};

/// The state that all routes share.
#[derive(Debug, Clone)]
struct Shared {
    node: Node,
    /// Cancelled when the server stops.
    stopping: CancellationToken,
    controls: Controls,
    pages: open::Pages,
    playlists: live::Playlists,
    uploads: uploads::Uploads,
}

fn router(shared: Shared) -> Router {
    let mut routes = page::routes();
    if cfg!(feature = "video") {
        routes = routes.merge(live::routes());
    }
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
        .merge(diagnostics::routes())
        .merge(keys::routes())
        .merge(open::routes())
        .merge(topics::routes())
        .merge(questions::routes())
        .route("/v1/send", post(send::send).fallback(async || not_allowed("POST")))
        .route("/v1/library/send", post(send::request::send).fallback(async || not_allowed("POST")))
        .route("/v1/library", any(library::answer))
        .route("/v1/library/{*rest}", any(library::answer))
        .fallback(async |uri: Uri| ApiError::unknown_route(uri.path()))
        .method_not_allowed_fallback(async || not_allowed("GET"))
        .with_state(shared)
}

async fn status(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(shared.node.status().await?))
}

async fn peers(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    Ok(json_view(shared.node.peers().await?))
}

async fn tracks(State(shared): State<Shared>, _: NoQuery, headers: HeaderMap) -> Result<Response, ApiError> {
    Ok(json_view(if is_cache_only(&headers) {
        shared.node.known_tracks().await?
    } else {
        shared.node.tracks().await?
    }))
}

async fn stream_events(State(shared): State<Shared>, uri: Uri, headers: HeaderMap) -> Result<Response, ApiError> {
    let wanted = query::events(&uri, &headers)?;
    Ok(events::events(&shared.node, wanted, shared.stopping))
}

async fn describe(_: NoQuery) -> Result<Response, ApiError> {
    Ok(Json(openapi::document()).into_response())
}

async fn track(
    State(shared): State<Shared>,
    method: Method,
    uri: Uri,
    version: Version,
    headers: HeaderMap,
    drain_handle: Option<Extension<DrainHandle>>,
    body: Body,
) -> Result<Response, ApiError> {
    let (track, action) = track_path::parse(uri.path())?;
    let pace = Pace::new(drain_handle.map(|drain_handle| drain_handle.0));
    let heartbeat = Heartbeat::NOTICE.if_preferred(&headers);
    match (action, method) {
        (Action::Tree, Method::GET | Method::HEAD) => {
            query::expect_none(&uri)?;
            Ok(json_view(shared.node.tree(&track).await?))
        }
        (Action::Offload, Method::GET | Method::HEAD) => {
            query::expect_none(&uri)?;
            Ok(json_view(shared.node.offload(&track).await?))
        }
        (Action::Lag, Method::GET | Method::HEAD) => {
            query::expect_none(&uri)?;
            let node = &shared.node;
            Ok(json_view(if is_cache_only(&headers) {
                node.known_holders(&track).await?
            } else {
                node.lag(&track).await?
            }))
        }
        (Action::Sites, Method::GET | Method::HEAD) => {
            query::expect_none(&uri)?;
            Ok(json_view(shared.node.sites(Some(&track)).await?))
        }
        (Action::Subscribe, Method::GET) => {
            let form = subscribe::Form {
                aborts_on_loss: abort::is_needed(version, &headers),
                has_records: header_contains(&headers, header::ACCEPT, records::MEDIA_TYPE),
                heartbeat,
            };
            subscribe::subscribe(&shared.node, track, &uri, form, body, pace).await
        }
        (Action::Follow, Method::GET) if sse::is_wanted(&headers) => {
            sse::follow(&shared.node, track, &uri, &headers, pace).await
        }
        (Action::Follow, Method::GET) => {
            follow::follow(&shared.node, track, &uri, body, pace, follow::Naming::Nameless, heartbeat).await
        }
        (Action::Follow, Method::POST) if uri.query() == Some("below=true") => {
            below::follow_below(&shared.node, track, body, heartbeat).await
        }
        (Action::Follow, Method::POST) => {
            let digest = query::header(&headers, &subscribe::DIGEST_HEADER)?;
            let naming = follow::Naming::Named { digest, begins_in_store: headers.contains_key(store::STORE_HEADER) };
            follow::follow(&shared.node, track, &uri, body, pace, naming, heartbeat).await
        }
        (Action::Publish, Method::PUT | Method::POST) => {
            Ok(publish::publish(&shared, track, &uri, &headers, body).await)
        }
        (Action::Problem, Method::POST) => feed_problems::raise(&shared.node, &track, &uri, shared.stopping),
        (Action::Pause, Method::POST) => feed_problems::pause(&shared.node, &track, &uri).await,
        (Action::Problem | Action::Pause, _) => Ok(not_allowed("POST")),
        (Action::Tree | Action::Offload | Action::Lag | Action::Sites | Action::Subscribe, _) => Ok(not_allowed("GET")),
        (Action::Follow, _) => Ok(not_allowed("GET, POST")),
        (Action::Publish, _) => Ok(not_allowed("PUT, POST")),
    }
}

/// The error that a node would give for a stream that cannot be cut into objects.
pub fn framing_failure(error: framing::FramingError) -> banyan_proto::views::ErrorView {
    ApiError::from(error).view
}

/// Whether the client wants only what the node knows already, without a query to the mesh.
fn is_cache_only(headers: &HeaderMap) -> bool {
    headers.get(header::CACHE_CONTROL).is_some_and(|value| value == "only-if-cached")
}

fn json_view(view: impl View) -> Response {
    Json(view.enveloped()).into_response()
}

/// Whether the comma-separated header `name` contains `item`, ignoring case.
fn header_contains(headers: &HeaderMap, name: header::HeaderName, item: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|found| found.trim().eq_ignore_ascii_case(item))
}

fn not_allowed(methods: &'static str) -> Response {
    ([(header::ALLOW, methods)], ApiError::method_not_allowed(methods)).into_response()
}
