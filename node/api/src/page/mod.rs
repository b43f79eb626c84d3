//! `GET /`: the node's status page. Its files are embedded in the program, and it sends requests only to the node.

use axum::{
    Router,
    http::{HeaderName, header},
    response::IntoResponse,
    routing::get,
};

use super::Shared;

/// The content security policy: only the page's own script and style, and connections only to the node. `blob:` is
/// needed for video.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self' blob:; media-src 'self' blob:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const FILES: [(&str, &str, &str); 19] = [
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    ("/page/base.css", "text/css; charset=utf-8", include_str!("base.css")),
    ("/page/style.css", "text/css; charset=utf-8", include_str!("style.css")),
    ("/page/icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("/page/main.js", SCRIPT, include_str!("main.js")),
    ("/page/node.js", SCRIPT, include_str!("node.js")),
    ("/page/tree.js", SCRIPT, include_str!("tree.js")),
    ("/page/charts.js", SCRIPT, include_str!("charts.js")),
    ("/page/direct.js", SCRIPT, include_str!("direct.js")),
    ("/page/lag.js", SCRIPT, include_str!("lag.js")),
    ("/page/panes.js", SCRIPT, include_str!("panes.js")),
    ("/page/problems.js", SCRIPT, include_str!("problems.js")),
    ("/page/sites.js", SCRIPT, include_str!("sites.js")),
    ("/page/mp4.js", SCRIPT, include_str!("mp4.js")),
    ("/page/player.js", SCRIPT, include_str!("player.js")),
    ("/page/recorded.js", SCRIPT, include_str!("recorded.js")),
    ("/page/replay.js", SCRIPT, include_str!("replay.js")),
    ("/page/reserve.js", SCRIPT, include_str!("reserve.js")),
    ("/page/watch.js", SCRIPT, include_str!("watch.js")),
];
/// The content type of JavaScript files.
pub(super) const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The routes of the page.
pub(super) fn routes() -> Router<Shared> {
    file_routes(&FILES)
}

/// The routes of static `files`, each given as path, content type and content.
pub(super) fn file_routes<S: Clone + Send + Sync + 'static>(
    files: &[(&'static str, &'static str, &'static str)],
) -> Router<S> {
    let mut router = Router::new();
    for &(path, kind, text) in files {
        router = router.route(path, get(async move || file(kind, text)));
    }
    router
}

/// The response for a static file with the content type `kind`, including the security headers.
pub(super) fn file(kind: &'static str, text: impl IntoResponse) -> impl IntoResponse {
    let headers: [(HeaderName, &str); 4] = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, text)
}

#[cfg(test)]
mod tests {
    #[test]
    fn page_follows_every_kind_of_event() {
        let schema = schemars::schema_for!(banyan_proto::views::Event).to_value();
        let variants = schema["oneOf"].as_array().expect("an enum has variants");
        let kinds: Vec<&str> =
            variants.iter().map(|variant| variant["properties"]["event"]["const"].as_str().expect("a tag")).collect();
        assert!(kinds.len() >= 19, "{kinds:?}");
        for kind in kinds {
            assert!(include_str!("node.js").contains(&format!("'{kind}'")), "node.js does not listen for {kind}");
            assert!(include_str!("panes.js").contains(&format!("{kind}: ")), "panes.js has no words for {kind}");
        }
    }
}
