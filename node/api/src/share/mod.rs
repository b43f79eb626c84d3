//! Sharing a screen or a camera from a browser.
//!
//! The page encodes H.264 and Opus, and posts them as FLV tags. Browsers allow capture only on loopback and over HTTPS, so the
//! page has two ports: the loopback port that `banyan share` [opens](super::open), and the optional HTTPS port (`https`).
//! Neither serves any other part of the API.
//!
//! | route | answer |
//! |---|---|
//! | `GET /`, `/share/…`, `/page/…` | the page, the same for everybody |
//! | `GET /sharing?track=` | a name for the track, or whether this one is free; and where viewers can watch |
//! | `GET /sharing/{track}?session=` | how many watch, who records, and an invitation |
//! | `GET /sharing/{track}?session=&picture=` | the newest key frame as viewers get it, for the page to decode |
//! | `POST /sharing/{track}?session=&number=` | publishes the next tags. Number 0 begins a session: with `title=`, and with `invitation=` if its lesson has one already |
//! | `DELETE /sharing/{track}?session=` | ends a session, and clears the screens of its viewers; with `lost=` it has failed |
//!
//! The routes of `/sharing` need a secret in the header `Authorization`. No browser adds that header by itself, so other
//! sites can do nothing here, whatever host name they use.
//!
//! A *lesson* is one screen share, from Share to Stop. After an interruption the page continues it in a new *session*.

#[cfg(feature = "video")]
pub mod https;

use std::sync::Arc;

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, Uri, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use banyan_gossip::TrackName;
use banyan_proto::views::View;
use banyan_runtime::Node;
use banyan_system::{guessing::WRONG_SECRET_DELAY, text::percent_decode};
use banyan_video::{
    ingest::live_track::PauseReason,
    live::{
        balancer::{Origins, public_origins},
        invitation::Code,
        viewer_count::{self, ViewerCount},
    },
    share::{Lesson, Sessions, ShareError},
};
use serde::Serialize;

use super::{
    body::collect,
    error::ApiError,
    http::single_header,
    json_view,
    live::{Audience, query_value},
    not_allowed,
    page::{SCRIPT, file_routes},
    track_path::parse_track,
};

const FILES: [(&str, &str, &str); 11] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/share/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/share/main.js", SCRIPT, include_str!("page/main.js")),
    ("/share/share.js", SCRIPT, include_str!("page/share.js")),
    ("/share/proof.js", SCRIPT, include_str!("page/proof.js")),
    ("/share/board.js", SCRIPT, include_str!("page/board.js")),
    ("/share/encoder.js", SCRIPT, include_str!("page/encoder.js")),
    ("/share/groups.js", SCRIPT, include_str!("page/groups.js")),
    ("/share/uplink.js", SCRIPT, include_str!("page/uplink.js")),
    ("/share/ticker.js", SCRIPT, include_str!("page/ticker.js")),
    ("/share/tap.js", SCRIPT, include_str!("page/tap.js")),
];
/// Largest body of a request, in bytes.
const BODY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The test of a request's secret.
type Allows = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The state of the routes.
#[derive(Debug, Clone)]
struct ShareState {
    node: Node,
    audience: Audience,
    sessions: Sessions,
}

/// The answer to `GET /sharing`.
#[derive(Debug, Serialize)]
struct Sharing {
    track: String,
    /// Whether the track has a publisher.
    is_taken: bool,
    /// The first of the origins.
    address: Option<String>,
    #[serde(flatten)]
    origins: Origins,
    /// Whether this node has a port for viewers, if only on loopback.
    has_port: bool,
}

/// The answer to `GET /sharing/{track}`.
#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    viewer_count: ViewerCount,
    /// The invitation that opens the lesson (the screen share) on ports with a password.
    invitation: String,
}

impl View for Report {
    const SCHEMA: &'static str = "banyan.lesson/v1";
}

impl View for Sharing {
    const SCHEMA: &'static str = "banyan.sharing/v1";
}

/// The routes of a port for sharing. Of `api` only the files below `/page/` remain.
pub(super) fn routes(api: Router, node: Node, audience: Audience, allows: Allows) -> Router {
    file_routes(&FILES)
        .route("/sharing", get(describe))
        .route(
            "/sharing/{*track}",
            get(report).post(take).delete(take).fallback(async || not_allowed("GET, POST, DELETE")),
        )
        .with_state(ShareState { node, audience, sessions: Sessions::default() })
        .fallback_service(api)
        .layer(middleware::from_fn(move |request, next| guard_request(Arc::clone(&allows), request, next)))
}

async fn guard_request(allows: Allows, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if path == "/sharing" || path.starts_with("/sharing/") {
        let secret =
            single_header(request.headers(), &header::AUTHORIZATION).and_then(|text| text.strip_prefix("Bearer "));
        if !secret.and_then(percent_decode).is_some_and(|secret| allows(&secret)) {
            tokio::time::sleep(WRONG_SECRET_DELAY).await;
            let hint = "give the key of --share-key, or run `banyan share` again";
            return ApiError::new(StatusCode::UNAUTHORIZED, "denied", "sharing needs a key", hint).into_response();
        }
    } else if !path.starts_with("/page/") && !FILES.iter().any(|(known, ..)| *known == path) {
        return ApiError::unknown_route(path).into_response();
    }
    let mut response = next.run(request).await;
    response.headers_mut().insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

async fn describe(State(state): State<ShareState>, uri: Uri) -> Result<Response, ApiError> {
    let track = match (query_value(&uri, "track"), state.node.status().await?.label) {
        (Some(track), _) => TrackName::new(&track)?.into(),
        (None, Some(label)) => format!("screen/{label}"),
        (None, None) => "screen".to_owned(),
    };
    let is_taken =
        state.node.known_tracks().await?.tracks.iter().any(|known| known.track == track && known.state == "live");
    let origins = public_origins(&state.node, &state.audience).await;
    let address = origins.addresses.first().cloned();
    Ok(json_view(Sharing { track, is_taken, address, origins, has_port: state.audience.has_port() }))
}

/// Answers only for a running session, so that the key for sharing opens nobody else's track.
async fn report(State(state): State<ShareState>, uri: Uri) -> Result<Response, ApiError> {
    let track = track_of(&uri)?;
    let session = number(&uri, "session")?;
    if query_value(&uri, "picture").is_none() {
        let invitation = state.sessions.code(&track, session)?.to_string();
        return Ok(json_view(Report { viewer_count: viewer_count::survey(&state.node, &track).await, invitation }));
    }
    let Some((config, picture)) = state.sessions.key_frame(&track, session)? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    Ok([&(config.len() as u32).to_be_bytes()[..], &config, &picture].concat().into_response())
}

fn track_of(uri: &Uri) -> Result<TrackName, ApiError> {
    parse_track(uri.path().strip_prefix("/sharing/").unwrap_or_default())
}

fn number(uri: &Uri, name: &str) -> Result<u64, ApiError> {
    let number = query_value(uri, name).and_then(|number| number.parse().ok());
    number
        .ok_or_else(|| ApiError::bad_argument(format!("{name} is missing, or no number"), "write ?session=7&number=0"))
}

async fn take(State(state): State<ShareState>, method: Method, uri: Uri, body: Body) -> Result<StatusCode, ApiError> {
    let track = track_of(&uri)?;
    if method == Method::DELETE {
        let reason = if query_value(&uri, "lost").is_some() { PauseReason::Lost } else { PauseReason::Stopped };
        state.sessions.end(&track, number(&uri, "session")?, reason).await;
    } else {
        let (session, number) = (number(&uri, "session")?, number(&uri, "number")?);
        let too_large = || {
            let message = "the body of the request is larger than 8 MiB";
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message, "send fewer frames at once")
        };
        let tags = collect(body, BODY_BYTES_MAX, too_large).await?;
        if number == 0 {
            state.sessions.begin(&state.node, track.clone(), session, lesson_of(&uri)?)?;
        }
        state.sessions.take(&track, session, number, tags).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The lesson that a session's first request begins, or continues.
fn lesson_of(uri: &Uri) -> Result<Lesson, ApiError> {
    let code = match query_value(uri, "invitation") {
        Some(text) => Code::parse(&text).ok_or_else(|| {
            ApiError::bad_argument("this is not an invitation", "send the one that the node has given, or none")
        })?,
        None => Code::draw().map_err(|error| {
            let message = format!("no invitation can be made: {error}");
            ApiError::internal(message, "check the node's log")
        })?,
    };
    Ok(Lesson { title: query_value(uri, "title").unwrap_or_default(), code })
}

impl From<ShareError> for ApiError {
    fn from(error: ShareError) -> Self {
        match error {
            ShareError::Node(error) => error.into(),
            ShareError::TooManySessions => {
                let message = "this node has reached its limit of screen shares";
                let hint = "end one, or share at another node";
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "too_many_connections", message, hint)
            }
            ShareError::Over => Self::not_found("this session is over", "begin another with number=0"),
            ShareError::Tags(why) => Self::bad_argument(why, "send whole tags of FLV with H.264 and Opus"),
        }
    }
}
