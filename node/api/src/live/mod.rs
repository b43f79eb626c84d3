//! Routes that serve tracks to players, televisions and browsers.
//!
//! | route | answer |
//! |---|---|
//! | `GET /live/{track}.mp4` | fragmented MP4 without an end; with `?sound=none` only its video |
//! | `GET /live/{track}.ts` | MPEG-TS without an end |
//! | `GET /live/{track}.webm` | a track that is WebM or Matroska, as it is |
//! | `GET /live/{track}.m3u8` | an HLS playlist |
//! | `GET /live/{track}.seats` | for the page: the nodes that serve the track, the best first |
//! | `GET /live/{track}.recordings`, `/recordings` | for the page: this node's [recordings] |
//! | `GET /segments/{track}/{number}.ts`, `.m4s`, `.mp4` | a segment that the playlist lists |
//! | `GET /watch`, `/watch/{track}` | pages for viewers |
//!
//! The serving node remuxes the stream into the requested container without decoding it. Every format starts at the newest
//! key frame (HLS a few seconds earlier) and continues when the source restarts. Other query parameters are ignored, since
//! players and portals add their own. URLs in playlists and pages are relative, so that a proxy can add a path prefix.

pub(super) mod guests;
mod pages;
mod recordings;

use std::{
    convert::Infallible,
    net::{IpAddr, Ipv4Addr},
};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use banyan_gossip::TrackName;
use banyan_system::text::percent_decode;
use banyan_video::live::{
    PlayError,
    balancer::{self, Viewer},
    hls,
    progressive::{Form, Progressive},
};
use bytes::Bytes;
use futures::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio_util::sync::CancellationToken;

use super::{Shared, error::ApiError, json_view, password::Key, subscribe::END_TRAILER, track_path::parse_track};

pub(super) use banyan_video::live::{Audience, hls::Playlists};

/// The value of the `Trailer` header that announces `END_TRAILER` and `MISSING_TRAILER`.
const TRAILERS: &str = "banyan-end, banyan-missing";

pub(super) fn routes() -> Router<Shared> {
    pages::routes()
        .route("/live/{*rest}", get(live))
        .route("/segments/{*rest}", get(segment))
        .route("/recordings", get(recordings::tracks))
}

async fn live(
    State(shared): State<Shared>,
    method: Method,
    uri: Uri,
    extensions: Extensions,
) -> Result<Response, ApiError> {
    let (track, form) = split_live_path(&uri)?;
    let audience: Audience = extensions.get().cloned().unwrap_or_default();
    let client = extensions.get().copied().unwrap_or(Ipv4Addr::LOCALHOST.into());
    let guest = extensions.get::<guests::Guest>().copied();
    let only_epoch = guest.map(|guest| guest.epoch);
    let form = match form {
        "mp4" if uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "sound=none")) => Form::MuteMp4,
        "mp4" => Form::Mp4,
        "ts" => Form::Ts,
        "webm" => Form::WebM,
        "m3u8" => {
            let query = match (extensions.get(), guest) {
                (Some(Key(key)), _) => format!("?{key}"),
                (None, Some(guest)) => format!("?only={}", guest.code),
                (None, None) => String::new(),
            };
            let listing =
                hls::playlist(&shared.playlists, track.clone(), only_epoch, &path_to_root(&uri), &query).await?;
            shared.node.video().note_poller(track, client);
            let response = media_response("application/vnd.apple.mpegurl", listing.text.into());
            return Ok(with_left_out_header(response, &listing.left_out));
        }
        "seats" => {
            let viewer = Viewer { invitation: guest.map(|guest| guest.code), ..viewer_of(&uri, client) };
            return Ok(json_view(balancer::seats(&shared.node, &audience, &track, &viewer).await?));
        }
        "recordings" => return recordings::answer(&shared.node, &track, guest, &uri).await,
        _ => return Err(ApiError::unknown_route(uri.path())),
    };
    // Players probe the content type with HEAD. Leave the length unknown: length 0 would mean an empty stream.
    if method == Method::HEAD {
        return Ok(media_response(
            form.content_type(),
            Body::new(StreamBody::new(stream::empty::<Result<Frame<Bytes>, Infallible>>())),
        ));
    }
    if audience.is_full() && extensions.get::<IpAddr>().is_some() {
        return Err(ApiError::too_many_connections());
    }
    let viewer = query_value(&uri, "viewer");
    let viewer_guard =
        audience.seat(viewer.as_ref().and_then(|id| id.parse().ok()), shared.node.video().add_viewer(track.clone()));
    let progressive = Progressive::begin(&shared.node, track, form, viewer_guard, viewer.is_some(), only_epoch).await?;
    let left_out = progressive.left_out();
    let mut response =
        with_left_out_header(media_response(progressive.content_type(), body(progressive, shared.stopping)), &left_out);
    response.headers_mut().insert(header::TRAILER, HeaderValue::from_static(TRAILERS));
    Ok(response)
}

async fn segment(State(shared): State<Shared>, uri: Uri, extensions: Extensions) -> Result<Response, ApiError> {
    let (track, name) = split_segment_path(&uri)?;
    let only_epoch = extensions.get::<guests::Guest>().map(|guest| guest.epoch);
    let (content_type, data) = hls::segment(&shared.playlists, &track, only_epoch, name)?;
    Ok(media_response(content_type, data.into()))
}

/// The viewer at `ip` who asks for the nodes that serve a track (its seats) with `uri`.
fn viewer_of(uri: &Uri, ip: IpAddr) -> Viewer {
    let avoids = query_value(uri, "avoid").unwrap_or_default();
    let avoids = avoids.split(',').filter_map(|peer| peer.parse().ok()).take(balancer::NODES_MAX).collect();
    Viewer { id: query_value(uri, "viewer").and_then(|id| id.parse().ok()), ip, avoids, invitation: None }
}

/// A response body that lasts until the stream ends or `stopping` is cancelled.
fn body(progressive: Progressive, stopping: CancellationToken) -> Body {
    let frames = stream::unfold(Some((progressive, stopping)), |state| async move {
        let (mut progressive, stopping) = state?;
        let next = stopping.run_until_cancelled(progressive.next()).await;
        match next {
            Some(Ok(Some(part))) => Some((Ok::<_, Infallible>(Frame::data(part)), Some((progressive, stopping)))),
            Some(Err(_)) => None,
            Some(Ok(None)) | None => {
                let trailers = HeaderMap::from_iter([(END_TRAILER, HeaderValue::from_static(progressive.end()))]);
                Some((Ok(Frame::trailers(trailers)), None))
            }
        }
    });
    Body::new(StreamBody::new(frames))
}

/// The track and the file name of a path below `/segments/`.
fn split_segment_path(uri: &Uri) -> Result<(TrackName, &str), ApiError> {
    let rest = uri.path().strip_prefix("/segments/").ok_or_else(|| ApiError::unknown_route(uri.path()))?;
    // A path without a track name means the track ".", because clients remove a `.` component from a path.
    let (track, name) = rest.rsplit_once('/').unwrap_or((".", rest));
    Ok((parse_track(track)?, name))
}

/// The track and the file extension of a path below `/live/`.
fn split_live_path(uri: &Uri) -> Result<(TrackName, &str), ApiError> {
    let parts = uri.path().strip_prefix("/live/").and_then(|rest| rest.rsplit_once('.'));
    let parts = parts.filter(|(_, form)| matches!(*form, "mp4" | "ts" | "webm" | "m3u8" | "seats" | "recordings"));
    let (track, form) = parts.ok_or_else(|| ApiError::unknown_route(uri.path()))?;
    Ok((parse_track(track)?, form))
}

/// The value of a query parameter.
pub(super) fn query_value(uri: &Uri, name: &str) -> Option<String> {
    percent_decode(uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?)
}

/// The relative path from `uri` to the server's root.
fn path_to_root(uri: &Uri) -> String {
    "../".repeat(uri.path().matches('/').count().saturating_sub(1))
}

/// Adds the header `banyan-left-out`, which lists `names`: the track's streams that the response omits.
fn with_left_out_header(mut response: Response, names: &[String]) -> Response {
    let value = HeaderValue::try_from(names.join(", ")).ok().filter(|_| !names.is_empty());
    response.headers_mut().extend(value.map(|value| (HeaderName::from_static("banyan-left-out"), value)));
    response
}

fn media_response(content_type: &'static str, body: Body) -> Response {
    ([(header::ACCEPT_RANGES, "none")], crate::streaming::response(content_type, None, body)).into_response()
}

impl From<PlayError> for ApiError {
    fn from(error: PlayError) -> Self {
        match error {
            PlayError::Node(error) => error.into(),
            PlayError::Unplayable(track, error) => {
                let message = format!("track {track} cannot be played in this format: {error}");
                let hint = "publish H.264 or H.265 with AAC or Opus, in MPEG-TS, fragmented MP4 or FLV; \
                    a film with `banyan publish TRACK FILE --play`";
                Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unplayable", message, hint)
            }
            PlayError::NothingToPlay(track) => {
                let message = format!("no data is arriving on track {track}");
                let hint = "list the tracks with `banyan tracks`, or at /watch";
                Self::new(StatusCode::NOT_FOUND, "unknown_track", message, hint)
            }
            PlayError::TooManyPlaylists => {
                let message = "this node has reached its limit of HLS tracks";
                let hint = "ask another node, or for .mp4 or .ts instead of .m3u8";
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "too_many_connections", message, hint)
            }
            PlayError::SegmentGone(track) => {
                let message = format!("this segment of track {track} has expired");
                Self::not_found(message, "ask for the playlist again")
            }
        }
    }
}
