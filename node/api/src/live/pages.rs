//! Pages for viewers: `/watch` lists the live tracks, and `/watch/{track}` plays one.

use std::fmt::Write;

use axum::{
    Router,
    http::{Extensions, HeaderValue, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use banyan_system::text::percent_decode;
use qrcodegen::{QrCode, QrCodeEcc};

use super::{
    super::{
        Shared,
        error::ApiError,
        page::{POLICY, SCRIPT, file},
    },
    Audience, path_to_root,
};

const PAGE: &str = include_str!("../page/viewer.html");
/// Maximum length of the text of a QR code, in bytes.
const QR_BYTES_MAX: usize = 512;
/// The light border that scanners need around a QR code, in modules.
const QR_BORDER: i32 = 4;

pub(super) fn routes() -> Router<Shared> {
    let part = |kind, text: &'static str| get(async move || file(kind, text));
    Router::new()
        .route("/watch", get(page))
        .route("/watch/{*track}", get(page))
        .route("/page/qr.svg", get(qr_code))
        .route("/page/viewer.js", part(SCRIPT, include_str!("../page/viewer.js")))
        .route("/page/previews.js", part(SCRIPT, include_str!("../page/previews.js")))
        .route("/page/archive.js", part(SCRIPT, include_str!("../page/archive.js")))
        .route("/page/seats.js", part(SCRIPT, include_str!("../page/seats.js")))
        .route("/page/invite.js", part(SCRIPT, include_str!("../page/invite.js")))
        .route("/page/viewer.css", part("text/css; charset=utf-8", include_str!("../page/viewer.css")))
}

async fn page(uri: Uri, extensions: Extensions) -> Response {
    let mut response = file("text/html; charset=utf-8", PAGE.replace("ROOT/", &path_to_root(&uri))).into_response();
    // The page may have to fetch from nodes that join later, so the policy cannot list them.
    if extensions.get().is_some_and(Audience::has_seats) {
        let policy = HeaderValue::try_from(POLICY.replace("connect-src 'self'", "connect-src 'self' http:"));
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.expect("it is plain text"));
    }
    response
}

/// The query as a QR code.
async fn qr_code(uri: Uri) -> Result<Response, ApiError> {
    let text = uri.query().and_then(percent_decode).filter(|text| text.len() <= QR_BYTES_MAX);
    let code = text.and_then(|text| QrCode::encode_text(&text, QrCodeEcc::Medium).ok()).ok_or_else(|| {
        ApiError::bad_argument(
            "a QR code needs a text of at most 512 bytes",
            "put the text after the ?, percent-encoded",
        )
    })?;
    let (size, mut path) = (code.size() + 2 * QR_BORDER, String::new());
    for (x, y) in (0..size).flat_map(|y| (0..size).map(move |x| (x, y))) {
        if code.get_module(x - QR_BORDER, y - QR_BORDER) {
            let _ = write!(path, "M{x} {y}h1v1h-1z");
        }
    }
    let image = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {size} {size}\" shape-rendering=\"crispEdges\">\
         <path fill=\"#fff\" d=\"M0 0h{size}v{size}H0z\"/><path d=\"{path}\"/></svg>"
    );
    Ok(file("image/svg+xml", image).into_response())
}
