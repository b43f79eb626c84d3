//! The checks on requests to the library's page.
//!
//! Any web page can make its visitor's browser send requests to this machine. So a request must use the loopback
//! address as its host (against DNS rebinding), must come from the library's page, and must carry its token. The token
//! is a header rather than a cookie, since browsers share cookies among all ports of a machine.

use std::{sync::Arc, time::Instant};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, uri::Authority},
    middleware::Next,
    response::{IntoResponse, Response},
};
use banyan_system::lock;

use super::{
    super::{access, error::ApiError, http::single_header},
    Page,
};

/// Middleware that passes on only requests that satisfy all checks.
pub(super) async fn guard_request(page: Arc<Page>, request: Request<Body>, next: Next) -> Response {
    let mut response = match check_request(&request, |token| lock(&page.gate).allows(token, Instant::now())) {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

fn check_request<T>(request: &Request<T>, allows: impl FnOnce(&str) -> bool) -> Result<(), ApiError> {
    let (headers, path) = (request.headers(), request.uri().path());
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let host = single_header(headers, &header::HOST).filter(|host| is_loopback(host)).ok_or_else(foreign_host)?;
    if !comes_from_page(headers, host, is_read) {
        return Err(foreign_origin());
    }
    // Require JSON: forms cannot send it, and cross-site scripts need a CORS preflight, which is refused.
    let kind = single_header(headers, &header::CONTENT_TYPE).and_then(|kind| kind.split(';').next());
    if !is_read && kind.is_none_or(|kind| !kind.trim().eq_ignore_ascii_case("application/json")) {
        return Err(not_json());
    }
    if !path.starts_with("/v1/") {
        // The static files and the ticket exchange (`/session`) need no token.
        return if is_page(path) { Ok(()) } else { Err(ApiError::unknown_route(path)) };
    }
    let token = single_header(headers, &header::AUTHORIZATION).and_then(|text| text.strip_prefix("Bearer "));
    if !token.is_some_and(allows) {
        return Err(unauthorized());
    }
    if access::is_open_to_library_page(path) { Ok(()) } else { Err(socket_only()) }
}

fn is_page(path: &str) -> bool {
    matches!(path, "/" | "/session") || path.starts_with("/library/") || path.starts_with("/page/")
}

/// Whether `host` is the loopback address. The port is ignored, since a tunnel may change it.
fn is_loopback(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|host| matches!(host.host(), "127.0.0.1" | "localhost"))
}

/// Whether a request comes from the library's page. A request that changes state needs a matching `Origin` header; a
/// read-only request passes unless its headers indicate another site.
fn comes_from_page(headers: &HeaderMap, host: &str, is_read: bool) -> bool {
    let origin = match headers.get(header::ORIGIN) {
        Some(_) => {
            single_header(headers, &header::ORIGIN).and_then(|origin| origin.strip_prefix("http://")) == Some(host)
        }
        None => is_read,
    };
    let fetch = |name| headers.get(name).map(HeaderValue::as_bytes);
    let near = matches!(fetch("sec-fetch-site"), None | Some(b"same-origin" | b"none"));
    origin && (near || is_read && fetch("sec-fetch-mode") == Some(b"navigate"))
}

/// The error for a request without a valid ticket or token.
pub(super) fn unauthorized() -> ApiError {
    let message = "this page has expired, or its address was already used";
    ApiError::new(StatusCode::UNAUTHORIZED, "denied", message, "run `banyan open` again")
}

fn foreign_host() -> ApiError {
    let message = "the host of the request is not this machine";
    ApiError::new(StatusCode::FORBIDDEN, "foreign_host", message, "open the address that `banyan open` prints")
}

fn foreign_origin() -> ApiError {
    let message = "the request does not come from the node's own page";
    ApiError::new(StatusCode::FORBIDDEN, "foreign_origin", message, "open the address that `banyan open` prints")
}

fn not_json() -> ApiError {
    let message = "the request has no JSON document";
    let hint = "send one with content-type: application/json";
    ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid_argument", message, hint)
}

fn socket_only() -> ApiError {
    let message = "the library's web UI cannot use this route";
    let hint = "use the unix socket: `banyan …` or `curl --unix-socket`";
    ApiError::new(StatusCode::FORBIDDEN, "socket_only", message, hint)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOST: (&str, &str) = ("host", "127.0.0.1:7");
    const ORIGIN: (&str, &str) = ("origin", "http://127.0.0.1:7");
    const JSON: (&str, &str) = ("content-type", "application/json");
    const TOKEN: (&str, &str) = ("authorization", "Bearer good");

    fn checked(line: &str, headers: &[(&str, &str)]) -> Result<(), String> {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(()).expect("it is a request");
        check_request(&request, |token| token == "good").map_err(|error| error.view.code)
    }

    #[test]
    fn page_is_for_everybody_and_what_it_shows_for_who_has_its_token() {
        for path in ["/", "/library/main.js", "/page/icon.svg"] {
            assert_eq!(checked(&format!("GET {path}"), &[HOST]), Ok(()), "{path}");
        }
        assert_eq!(checked("POST /session", &[HOST, ORIGIN, JSON]), Ok(()));
        for path in ["/v1/library", "/v1/status", "/v1/library/jobs/7"] {
            let line = format!("GET {path}");
            assert_eq!(checked(&line, &[HOST, TOKEN]), Ok(()), "{path}");
            for wrong in ["Bearer bad", "Bearer ", "good", "Basic good", ""] {
                assert_eq!(checked(&line, &[HOST, ("authorization", wrong)]), Err("denied".to_owned()), "{wrong}");
            }
            assert_eq!(checked(&line, &[HOST]), Err("denied".to_owned()));
            assert_eq!(checked(&line, &[HOST, TOKEN, TOKEN]), Err("denied".to_owned()));
        }
    }

    #[test]
    fn changes_need_host_origin_json_and_token() {
        let post = |headers: &[(&str, &str)]| checked("POST /v1/library/get", headers);
        assert_eq!(post(&[HOST, ORIGIN, JSON, TOKEN]), Ok(()));
        assert_eq!(post(&[HOST, ORIGIN, ("content-type", "Application/JSON; charset=utf-8"), TOKEN]), Ok(()));
        for (headers, code) in [
            ([HOST, ORIGIN, JSON, ("x", "")], "denied"),
            ([HOST, ORIGIN, TOKEN, ("x", "")], "invalid_argument"),
            ([HOST, ORIGIN, ("content-type", "text/plain"), TOKEN], "invalid_argument"),
            ([HOST, JSON, TOKEN, ("x", "")], "foreign_origin"),
            ([HOST, ("origin", "null"), JSON, TOKEN], "foreign_origin"),
            ([HOST, ("origin", "http://127.0.0.1:8"), JSON, TOKEN], "foreign_origin"),
            ([HOST, ("origin", "https://127.0.0.1:7"), JSON, TOKEN], "foreign_origin"),
            ([("host", "evil.example:7"), ("origin", "http://evil.example:7"), JSON, TOKEN], "foreign_host"),
            ([("x", ""), ORIGIN, JSON, TOKEN], "foreign_host"),
        ] {
            assert_eq!(post(&headers), Err(code.to_owned()), "{headers:?}");
        }
        let near = |site| post(&[HOST, ORIGIN, JSON, TOKEN, ("sec-fetch-site", site), ("sec-fetch-mode", "navigate")]);
        assert_eq!((near("same-origin"), near("same-site")), (Ok(()), Err("foreign_origin".to_owned())));
    }

    #[test]
    fn hosts_are_loopback_alone() {
        for good in ["127.0.0.1:1", "127.0.0.1", "localhost:9"] {
            assert_eq!(checked("GET /", &[("host", good)]), Ok(()), "{good}");
        }
        for bad in ["", "a b", "localhost.evil.example", "127.0.0.1.evil.example", "10.0.0.1:1", "[::1]:7", "studio"] {
            assert_eq!(checked("GET /", &[("host", bad)]), Err("foreign_host".to_owned()), "{bad}");
        }
        assert_eq!(checked("GET /", &[HOST, HOST]), Err("foreign_host".to_owned()));
    }

    #[test]
    fn everything_else_stays_with_the_socket() {
        for path in ["/v1/keys", "/v1/leave", "/v1/open", "/v1/log", "/v1/library/push", "/v1/tracks/a/publish", "/v1/"]
        {
            let checked = checked(&format!("POST {path}"), &[HOST, ORIGIN, JSON, TOKEN]);
            assert_eq!(checked, Err("socket_only".to_owned()), "{path}");
        }
        for path in ["/metrics", "/watch", "/live/a.mp4", "/session/", "/v1"] {
            assert_eq!(checked(&format!("GET {path}"), &[HOST, TOKEN]), Err("unknown_route".to_owned()), "{path}");
        }
    }

    proptest! {
        #[test]
        fn any_host_and_origin_are_judged_without_a_panic(host in "[\\x21-\\x7e]{0,30}", origin in "[\\x21-\\x7e]{0,30}") {
            let _ = checked("POST /v1/library/get", &[("host", &host), ("origin", &origin), JSON, TOKEN]);
        }
    }
}
