//! Which routes answer beyond the socket. A route is closed unless it is listed here.
//!
//! In a pattern, `{name}` stands for one segment of a path, and `{*name}` for one or more.

/// The routes of the HTTP port, which takes only `GET` and `HEAD`.
const HTTP_PORT: &[&str] = &[
    "/",
    "/page/{file}",
    "/watch",
    "/watch/{*track}",
    "/live/{*track}",
    "/segments/{*track}",
    "/metrics",
    "/livez",
    "/readyz",
    "/v1/status",
    "/v1/status/topics",
    "/v1/peers",
    // Not `/ping`, which sends traffic to the peer.
    "/v1/peers/{peer}",
    "/v1/events",
    "/v1/repairs",
    "/v1/sites",
    "/v1/why/{*what}",
    "/v1/tracks",
    "/v1/tracks/{*track}/tree",
    "/v1/tracks/{*track}/offload",
    "/v1/tracks/{*track}/lag",
    "/v1/tracks/{*track}/sites",
    "/v1/tracks/{*track}/subscribe",
    "/v1/tracks/{*track}/follow",
    "/v1/library",
    "/v1/library/packages/{*package}",
    "/v1/library/jobs",
    "/v1/library/jobs/{id}",
    "/v1/library/jobs/{id}/explain",
];

/// The routes that the HTTP port adds if it is bound to a loopback address, or has a password.
const GUARDED_HTTP_PORT: &[&str] = &[
    // A client id is all that another client needs to take over a session.
    "/v1/status/clients",
];

/// The routes that the page of `banyan open` may use with its token.
const LIBRARY_PAGE: &[&str] = &[
    "/v1/status",
    "/v1/peers",
    "/v1/library",
    "/v1/library/packages/{*package}",
    "/v1/library/jobs",
    "/v1/library/jobs/{id}",
    "/v1/library/jobs/{id}/explain",
    "/v1/library/jobs/{id}/cancel",
    "/v1/library/roots",
    "/v1/library/make",
    "/v1/library/get",
    "/v1/library/install",
    "/v1/library/update",
    "/v1/library/uninstall",
    "/v1/library/remove",
    "/v1/library/verify",
    "/v1/library/recordings/{package}",
    "/v1/library/recordings/{package}/index",
    "/v1/library/recordings/{package}/bytes",
];

/// Whether the HTTP port serves `path`. `is_public` means that other machines can use the port without a password.
pub(crate) fn is_open_on_http_port(path: &str, is_public: bool) -> bool {
    is_listed(HTTP_PORT, path) || (!is_public && is_listed(GUARDED_HTTP_PORT, path))
}

/// Whether the page of `banyan open` may use the route at `path`.
pub(crate) fn is_open_to_library_page(path: &str) -> bool {
    is_listed(LIBRARY_PAGE, path)
}

fn is_listed(patterns: &[&str], path: &str) -> bool {
    patterns.iter().any(|pattern| fits(pattern, path))
}

/// Whether `path` fits `pattern`, which has at most one placeholder.
fn fits(pattern: &str, path: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('{') else { return pattern == path };
    let (name, suffix) = rest.split_once('}').expect("a placeholder is closed");
    match path.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix)) {
        Some(value) => name.starts_with('*') || !value.contains('/'),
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
