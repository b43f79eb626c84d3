//! The optional password for reading over TCP.
//!
//! Players and browsers send it by HTTP Basic, with any user name. Players that cannot do so put `?key=` in the URL. A
//! browser then gets a cookie for the page's other requests, and HLS playlists repeat the key in their segment URLs.
//! Passwords are compared by hash, in constant time.

use axum::http::{HeaderMap, HeaderValue, Uri, header};
use data_encoding::BASE64;

/// The key derivation context that makes the cookie's hash differ from the password's.
const COOKIE_CONTEXT: &str = "banyan 2026 cookie of the HTTP port";

/// The password and the cookie derived from it.
#[derive(Debug)]
pub(super) struct Password {
    hash: blake3::Hash,
    /// The cookie's name and value. The name includes the port, since browsers share cookies among all ports of a
    /// machine.
    cookie: (String, blake3::Hash),
}

/// The credentials found in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Credentials {
    /// The right password or cookie, given in a header.
    Header,
    /// The right password, given in the URL as `key=…`.
    Url(Key),
    /// A wrong password.
    Wrong,
    Nothing,
}

/// The query parameter with the password or the token, to be repeated in the URLs of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Key(pub(super) String);

impl Password {
    pub(super) fn new(password: &str, port: u16) -> Self {
        let cookie = blake3::derive_key(COOKIE_CONTEXT, password.as_bytes());
        Self { hash: blake3::hash(password.as_bytes()), cookie: (format!("banyan-{port}"), cookie.into()) }
    }

    /// Finds the credentials in a request's headers and URL.
    pub(super) fn find_credentials(&self, headers: &HeaderMap, uri: &Uri) -> Credentials {
        let key = uri.query().unwrap_or_default().split('&').find(|pair| pair.starts_with("key="));
        if let Some(key) = key
            && self.is_password(&banyan_system::text::percent_decode(&key[4..]).unwrap_or_default())
        {
            return Credentials::Url(Key(key.to_owned()));
        }
        let basic = basic_password(headers);
        if basic.as_ref().is_some_and(|password| self.is_password(password)) || self.has_cookie(headers) {
            return Credentials::Header;
        }
        if key.is_some() || basic.is_some() { Credentials::Wrong } else { Credentials::Nothing }
    }

    /// The `Set-Cookie` value for a client that gave the password in the URL.
    pub(super) fn set_cookie(&self) -> HeaderValue {
        let (name, value) = &self.cookie;
        let cookie = format!("{name}={value}; Path=/; HttpOnly; SameSite=Strict");
        cookie.try_into().expect("a hash is written in letters and digits")
    }

    fn is_password(&self, password: &str) -> bool {
        blake3::hash(password.as_bytes()) == self.hash
    }

    fn has_cookie(&self, headers: &HeaderMap) -> bool {
        let (name, known) = &self.cookie;
        cookies(headers)
            .any(|(found, value)| found == name && blake3::Hash::from_hex(value).is_ok_and(|value| value == *known))
    }
}

/// The names and values of a request's cookies.
pub(super) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    // Other programs on this host set cookies too. One of theirs that is not ASCII must not hide the rest of its line.
    let pairs = headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='))
}

/// The URL without the secret whose parameter begins with `prefix`, as the routes expect it.
pub(super) fn without_parameter(uri: &Uri, prefix: &str) -> Uri {
    let query: Vec<&str> =
        uri.query().unwrap_or_default().split('&').filter(|pair| !pair.starts_with(prefix)).collect();
    let path = uri.path();
    let rest = if query.join("").is_empty() { path.to_owned() } else { format!("{path}?{}", query.join("&")) };
    rest.parse().unwrap_or_else(|_| uri.clone())
}

/// The password in the header of HTTP Basic.
fn basic_password(headers: &HeaderMap) -> Option<String> {
    let (scheme, text) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = BASE64.decode(text.trim().as_bytes()).ok()?;
    let (_, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some(password.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brought(uri: &str, lines: &[(&'static str, &str)]) -> Credentials {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).expect("a value"));
        }
        Password::new("a b:c", 7070).find_credentials(&headers, &uri.parse().expect("an address"))
    }

    #[test]
    fn password_comes_by_basic_address_or_cookie() {
        let basic = |text: &str| format!("Basic {}", BASE64.encode(text.as_bytes()));
        assert_eq!(brought("/watch", &[("authorization", &basic("anybody:a b:c"))]), Credentials::Header);
        assert_eq!(brought("/watch?key=a%20b:c", &[]), Credentials::Url(Key("key=a%20b:c".to_owned())));
        let cookie = Password::new("a b:c", 7070).set_cookie();
        let cookie = cookie.to_str().expect("text").split(';').next().expect("a pair").to_owned();
        assert_eq!(brought("/watch", &[("cookie", &format!("x=y; name=Müller; {cookie}"))]), Credentials::Header);
        for line in [("authorization", basic("a b:d")), ("authorization", basic(":a b"))] {
            assert_eq!(brought("/watch", &[(line.0, &line.1)]), Credentials::Wrong, "{line:?}");
        }
        assert_eq!(brought("/watch?key=", &[]), Credentials::Wrong);
        let others = [("authorization", "Bearer a"), ("authorization", "Basic §"), ("cookie", "banyan-7070=a b:c")];
        for line in others {
            assert_eq!(brought("/watch?keys=a", &[line]), Credentials::Nothing, "{line:?}");
        }
        let other = Password::new("x", 7070).set_cookie();
        assert_eq!(brought("/watch", &[("cookie", other.to_str().expect("text"))]), Credentials::Nothing);
    }

    #[test]
    fn routes_do_not_see_the_password() {
        for (with, without) in
            [("/a?key=b", "/a"), ("/a?x=1&key=b&y=2", "/a?x=1&y=2"), ("/a?x=1", "/a?x=1"), ("/a", "/a")]
        {
            assert_eq!(without_parameter(&with.parse().expect("an address"), "key=").to_string(), without);
        }
    }
}
