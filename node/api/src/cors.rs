//! Cross-origin access: the web sites whose pages may play and read tracks, and use a token.

use axum::http::{HeaderValue, Request, header};

use super::track_path::{self, Action};

/// The allowed web origins, such as `https://intranet.example`, or `*` for all.
#[derive(Debug, Default)]
pub(super) struct AllowedOrigins(pub(super) Vec<String>);

impl AllowedOrigins {
    /// The value of `Access-Control-Allow-Origin` for `request`. `None` unless an allowed origin requests a stream.
    pub(super) fn admit<T>(&self, request: &Request<T>) -> Option<HeaderValue> {
        let path = request.uri().path();
        let is_stream = path.starts_with("/live/")
            || path.starts_with("/segments/")
            || path == "/v1/topics"
            || matches!(track_path::parse(path), Ok((_, Action::Subscribe | Action::Follow)));
        if is_stream { self.admit_anywhere(request) } else { None }
    }

    /// As [`AllowedOrigins::admit`], for any route. That is for requests whose token decides what they may do.
    pub(super) fn admit_anywhere<T>(&self, request: &Request<T>) -> Option<HeaderValue> {
        if self.0.iter().any(|site| site == "*") {
            return Some(HeaderValue::from_static("*"));
        }
        // A video element sends no `Origin` header, only a `Referer`.
        let page =
            [header::ORIGIN, header::REFERER].iter().find_map(|name| request.headers().get(name))?.to_str().ok()?;
        let origin = page.match_indices('/').nth(2).map_or(page, |(at, _)| &page[..at]);
        let is_admitted = self.0.iter().any(|site| site.trim_end_matches('/').eq_ignore_ascii_case(origin));
        origin.parse().ok().filter(|_| is_admitted)
    }
}

/// Validates an origin, and normalises it to the form that browsers send.
pub fn parse_origin(text: &str) -> Result<String, &'static str> {
    let text = text.trim_end_matches('/');
    let is_host =
        |host: &str| !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
    match text.split_once("://") {
        Some(("http", host)) if is_host(host) => Ok(text.strip_suffix(":80").unwrap_or(text).to_owned()),
        Some(("https", host)) if is_host(host) => Ok(text.strip_suffix(":443").unwrap_or(text).to_owned()),
        None if text == "*" => Ok(text.to_owned()),
        _ => Err(
            "write an origin without a path, such as https://intranet.example or http://10.0.0.7:8080, or * for all",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(site: &str, path: &str, (name, value): (&str, &str)) -> bool {
        let request = Request::builder().uri(path).header(name, value).body(()).expect("it is a request");
        AllowedOrigins(Vec::from_iter(parse_origin(site).ok())).admit(&request).is_some()
    }

    #[test]
    fn only_named_sites_are_admitted_and_only_to_streams() {
        let site = "https://School.example:443/";
        for line in [("origin", "https://school.example"), ("referer", "https://school.example/class/1?a=/b")] {
            assert!(admitted(site, "/live/a.mp4", line) && admitted(site, "/segments/a/1.ts", line), "{line:?}");
            assert!(!admitted("", "/live/a.mp4", line) && admitted("*", "/live/a.mp4", line), "{line:?}");
            assert!(!admitted(site, "/v1/tracks", line) && !admitted("*", "/metrics", line), "{line:?}");
        }
        for other in ["http://school.example", "https://school.example:8", "https://school.example.org/", "null", ""] {
            assert!(!admitted(site, "/live/a.mp4", ("referer", other)), "{other}");
        }
        assert!(
            ["school.example", "https://", "https://a/b", "https://*.a"].iter().all(|text| parse_origin(text).is_err())
        );
    }
}
