//! Pages for viewers: `/watch` lists the live tracks, and `/watch/{track}` plays one.

use axum::{Router, http::Uri, routing::get};

use super::{
    super::{
        Shared,
        page::{SCRIPT, file},
    },
    path_to_root,
};

const PAGE: &str = include_str!("../page/viewer.html");

pub(super) fn routes() -> Router<Shared> {
    let page = || get(async |uri: Uri| file("text/html; charset=utf-8", PAGE.replace("ROOT/", &path_to_root(&uri))));
    let part = |kind, text: &'static str| get(async move || file(kind, text));
    Router::new()
        .route("/watch", page())
        .route("/watch/{*track}", page())
        .route("/page/viewer.js", part(SCRIPT, include_str!("../page/viewer.js")))
        .route("/page/previews.js", part(SCRIPT, include_str!("../page/previews.js")))
        .route("/page/viewer.css", part("text/css; charset=utf-8", include_str!("../page/viewer.css")))
}
