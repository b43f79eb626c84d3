//! Sharing a screen or a camera from a browser.
//!
//! The page encodes H.264 and Opus, and posts them as FLV tags. Browsers allow capture only on loopback and over HTTPS, so the
//! page has two ports: the loopback port that `banyan share` [opens](super::open), and the optional [HTTPS port](https).
//! Neither serves any other part of the API.
//!
//! | route | answer |
//! |---|---|
//! | `GET /`, `/share/…`, `/page/…` | the page, the same for everybody |
//! | `GET /sharing` | a name for the track, and where viewers can watch |
//! | `POST /sharing/{track}?session=&number=` | publishes the next tags; number 0 begins a session |
//! | `DELETE /sharing/{track}?session=` | ends a session, and clears the screens of its viewers |
//!
//! The routes of `/sharing` need a secret in the header `Authorization`. No browser adds that header by itself, so other
//! sites can do nothing here, whatever host name they use.

pub(crate) mod https;
mod sessions;

use std::sync::Arc;

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, Uri, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use serde::Serialize;

use self::sessions::Sessions;
use super::{
    body::collect,
    error::ApiError,
    http::single_header,
    json_view,
    live::{Audience, parse_track, public_origin, query_value},
    not_allowed,
    page::{SCRIPT, file},
};
use crate::{Node, net::guessing::WRONG_SECRET_DELAY, text::percent_decode, views::View};

const FILES: [(&str, &str, &str); 7] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/share/style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("/share/main.js", SCRIPT, include_str!("page/main.js")),
    ("/share/encoder.js", SCRIPT, include_str!("page/encoder.js")),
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
struct Desk {
    node: Node,
    audience: Audience,
    sessions: Sessions,
}

/// The answer to `GET /sharing`.
#[derive(Debug, Serialize)]
struct Sharing {
    track: String,
    /// An origin at which other machines can open `/watch`.
    address: Option<String>,
}

impl View for Sharing {
    const SCHEMA: &'static str = "banyan.sharing/v1";
}

/// The routes of a port for sharing. Of `api` only the files below `/page/` remain.
pub(super) fn routes(api: Router, node: Node, audience: Audience, allows: Allows) -> Router {
    FILES
        .into_iter()
        .fold(Router::new(), |router, (path, kind, text)| router.route(path, get(async move || file(kind, text))))
        .route("/sharing", get(describe))
        .route("/sharing/{*track}", post(take).delete(take).fallback(async || not_allowed("POST, DELETE")))
        .with_state(Desk { node, audience, sessions: Sessions::default() })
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

async fn describe(State(desk): State<Desk>) -> Result<Response, ApiError> {
    let track = desk.node.status().await?.label.map_or_else(|| "screen".to_owned(), |label| format!("screen/{label}"));
    Ok(json_view(Sharing { track, address: public_origin(&desk.node, &desk.audience).await }))
}

async fn take(State(desk): State<Desk>, method: Method, uri: Uri, body: Body) -> Result<StatusCode, ApiError> {
    let track = parse_track(uri.path().strip_prefix("/sharing/").unwrap_or_default())?;
    let number = |name| {
        let number = query_value(&uri, name).and_then(|number| number.parse::<u64>().ok());
        number.ok_or_else(|| {
            ApiError::bad_argument(format!("{name} is missing, or no number"), "write ?session=7&number=0")
        })
    };
    if method == Method::DELETE {
        desk.sessions.end(&track, number("session")?).await;
    } else {
        let (session, number) = (number("session")?, number("number")?);
        let too_large = || {
            let message = "the body of the request has more than 8 MiB";
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message, "send fewer pictures at once")
        };
        desk.sessions
            .take(&desk.node, track, (session, number), collect(body, BODY_BYTES_MAX, too_large).await?)
            .await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
