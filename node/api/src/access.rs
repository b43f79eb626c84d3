//! Authorization of API routes. A route is for the node's owner alone, unless its entry in [`ROUTES`] says otherwise.

use axum::{
    Extension,
    extract::Request,
    http::{Method, StatusCode},
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::{
    error::ApiError,
    routes::{HttpPort, ROUTES},
};

/// What a client may do. Each right includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    /// To read tracks and topics, and to see the mesh. A read-only token has it.
    Read,
    /// To publish, write, send requests and reply too. The socket's group and other tokens have it.
    Use,
    /// Everything. The node's user and root have it, on the socket.
    Administer,
}

impl Right {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Use => "use",
            Self::Administer => "administer",
        }
    }

    /// Fails for a topic or filter that nodes use to coordinate MQTT clients, unless this is the owner. No wildcard matches
    /// those.
    pub(crate) fn check_topic(self, name: &str) -> Result<(), ApiError> {
        self.check_name(name, banyan_topics::RECORDS)
    }

    /// The same for the name of a request. Names below `banyan/` are reserved, because nodes admit viewers by them.
    pub(crate) fn check_request_name(self, name: &str) -> Result<(), ApiError> {
        self.check_topic(name)?;
        self.check_name(name, "banyan/")
    }

    fn check_name(self, name: &str, reserved: &str) -> Result<(), ApiError> {
        if self == Self::Administer || !name.starts_with(reserved) {
            return Ok(());
        }
        let message = format!("names below {reserved} are reserved for the nodes");
        Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", message, "choose another name"))
    }

    /// Fails unless this right is enough for `method` at `path`.
    pub(crate) fn check(self, method: &Method, path: &str) -> Result<(), ApiError> {
        if self == Self::Administer {
            return Ok(());
        }
        let routes: Vec<_> = ROUTES.iter().filter(|route| fits(route.path, path)).collect();
        let is_meant = |known: &str| match *method {
            Method::GET | Method::HEAD => known == "get",
            // The routes that take payloads accept both methods.
            Method::PUT | Method::POST => known == "put" || known == "post",
            _ => method.as_str().eq_ignore_ascii_case(known),
        };
        // A name with slashes can make a path fit several routes, so the strictest decides.
        let (message, hint) = match routes.iter().filter(|route| is_meant(route.method)).map(|route| route.right).max()
        {
            Some(needed) if needed <= self => return Ok(()),
            Some(Self::Administer) => (
                "only the node's owner may do this; others may use tracks, topics and requests",
                "use the node's socket, as its user or as root",
            ),
            Some(_) => {
                ("this token is read-only", "use a token that is not marked `read-only` in the node's token file")
            }
            None if routes.is_empty() => return Err(ApiError::unknown_route(path)),
            None => {
                let methods: Vec<String> = routes.iter().map(|route| route.method.to_uppercase()).collect();
                return Err(ApiError::method_not_allowed(&methods.join(", ")));
            }
        };
        Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", message, hint))
    }
}

/// Middleware that passes on only what the right of the socket's client allows.
pub(crate) async fn guard_socket(Extension(right): Extension<Right>, request: Request, next: Next) -> Response {
    match right.check(request.method(), request.uri().path()) {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    }
}

/// Whether the HTTP port shows `path` without a token. `is_public` means that the port serves anonymous clients.
pub(crate) fn is_open_on_http_port(path: &str, is_public: bool) -> bool {
    ROUTES.iter().any(|route| {
        let is_open = match route.http_port {
            HttpPort::Closed => false,
            HttpPort::Guarded => !is_public,
            HttpPort::Open => true,
        };
        is_open && fits(route.path, path)
    })
}

/// Whether the page of `banyan open` may use the route at `path`.
pub(crate) fn is_open_to_library_page(path: &str) -> bool {
    ROUTES.iter().any(|route| route.is_for_library_page && fits(route.path, path))
}

/// Whether `path` fits the `pattern` of a route. Each placeholder follows a slash, and only the first may be a `{*name}`.
fn fits(pattern: &str, path: &str) -> bool {
    let Some((before, placeholder)) = pattern.rsplit_once('{') else { return pattern == path };
    let Some((name, suffix)) = placeholder.split_once('}') else { return false };
    let Some(path) = path.strip_suffix(suffix) else { return false };
    if name.starts_with('*') {
        return path.starts_with(before);
    }
    match path.rfind('/') {
        Some(slash) => fits(before, &path[..=slash]),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::openapi;

    /// The described routes that `is_open` lets through. A test of `openapi` checks that every route is described.
    fn open_routes(is_open: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let document = openapi::document();
        let routes = document["paths"].as_object().expect("it has paths").keys();
        routes.filter(|route| is_open(&route.replace(['{', '}'], ""))).cloned().collect()
    }

    fn set(routes: &str) -> BTreeSet<String> {
        routes.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn of_all_routes_the_http_port_serves_only_these() {
        let mut expected = set("/metrics /livez /readyz /watch /watch/{track} /segments/{track}/{file}
            /live/{track}.mp4 /live/{track}.ts /live/{track}.webm /live/{track}.m3u8
            /v1/status /v1/status/topics /v1/peers /v1/peers/{peer} /v1/events /v1/repairs /v1/sites /v1/why/{what}
            /v1/problems
            /v1/tracks /v1/tracks/{track}/tree /v1/tracks/{track}/offload /v1/tracks/{track}/lag
            /v1/tracks/{track}/sites /v1/tracks/{track}/subscribe /v1/tracks/{track}/follow
            /v1/library /v1/library/packages/{package}
            /v1/library/jobs /v1/library/jobs/{id} /v1/library/jobs/{id}/explain");
        assert_eq!(open_routes(|path| is_open_on_http_port(path, true)), expected);
        expected.insert("/v1/status/clients".to_owned());
        assert_eq!(open_routes(|path| is_open_on_http_port(path, false)), expected);
    }

    #[test]
    fn of_all_routes_the_library_page_may_use_only_these() {
        let expected = set("/v1/status /v1/peers /v1/library /v1/library/packages/{package}
            /v1/library/jobs /v1/library/jobs/{id} /v1/library/jobs/{id}/explain /v1/library/jobs/{id}/cancel
            /v1/library/roots /v1/library/make /v1/library/get /v1/library/install /v1/library/update
            /v1/library/uninstall /v1/library/remove /v1/library/verify");
        assert_eq!(open_routes(is_open_to_library_page), expected);
    }

    #[test]
    fn routes_without_a_description_are_open_only_where_their_pages_are() {
        for path in [
            "/",
            "/page/main.js",
            "/live/a/b.seats",
            "/live/a/b.recordings",
            "/recordings",
            "/segments/7.m4s",
            "/segments/a/b/7.m4s",
        ] {
            assert!(is_open_on_http_port(path, true) && !is_open_to_library_page(path), "{path}");
        }
        for end in ["", "/index", "/bytes"] {
            let path = format!("/v1/library/recordings/a{end}");
            assert!(is_open_to_library_page(&path) && !is_open_on_http_port(&path, false), "{path}");
        }
        assert_eq!(ROUTES.iter().filter(|route| route.summary.is_none()).count(), 9, "a new one needs a case here");
    }

    #[test]
    fn a_name_that_looks_like_a_route_gives_no_right() {
        for (method, path) in [
            (Method::PUT, "/v1/tracks/a/follow/publish"),
            (Method::HEAD, "/v1/questions/a/follow"),
            (Method::POST, "/v1/topics/status"),
            (Method::DELETE, "/v1/topics/a/b"),
        ] {
            assert!(Right::Read.check(&method, path).is_err() && Right::Use.check(&method, path).is_ok(), "{path}");
        }
        for path in ["/v1/peers/a/ping", "/v1/clients/topics/a", "/v1/new", "//v1/keys", "/v1/keys/"] {
            assert!(
                [Method::GET, Method::DELETE].iter().all(|method| Right::Use.check(method, path).is_err()),
                "{path}"
            );
        }
    }

    #[test]
    fn a_new_route_is_closed() {
        for path in
            ["/new", "/v1/new", "/v1/status/new", "/v1/tracks/a/new", "/v1/library/new", "/v1/library/jobs/7/new"]
        {
            assert!(!is_open_on_http_port(path, false) && !is_open_to_library_page(path), "{path}");
        }
    }

    #[test]
    fn log_keys_and_round_trips_stay_with_the_socket() {
        for path in ["/", "/metrics", "/v1/peers/n1", "/v1/tracks/a/b/subscribe", "/v1/why/a/b", "/v1/library/jobs"] {
            assert!(is_open_on_http_port(path, true), "{path}");
        }
        for path in
            ["/v1/log/lines", "/v1/keys", "/v1/peers/n1/ping", "/v1/doctor", "/v1/config", "/v1/peers/n1/", "/v1/"]
        {
            assert!(!is_open_on_http_port(path, false), "{path}");
        }
    }
}
