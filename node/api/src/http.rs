//! The API over TCP, for browsers, metrics scrapers and programs. It is off by default.
//!
//! [`Clients`] decides whom the port serves. Any web page that a user's browser visits can send requests too. So requests
//! cannot change anything. They must use an address or name of this machine, which prevents DNS rebinding. They must not come
//! from another web site, except for the streams that [admitted sites](Http::origins) read. Private data, such as the log, is
//! served only on the unix socket.
//!
//! With a password or tokens, the port answers only those who have one. A token also lets a program use tracks, topics and
//! requests.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, uri::Authority},
    middleware::{self, Next},
    response::{IntoResponse, Response},
};
use banyan_system::{
    guessing::WRONG_SECRET_DELAY,
    ports::{self, Clients},
};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};

use super::live::{
    Audience,
    guests::{self, Invited},
};
use super::{
    Shared, access,
    cors::AllowedOrigins,
    error::ApiError,
    listener::Listener,
    names,
    password::{Credentials, Password, without_parameter},
    tokens::{self, TokenCheck, Tokens},
};

/// TCP keep-alive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(15));
/// The routes for monitoring, which a port without a secret serves to everyone.
const MONITORING_PATHS: [&str; 3] = ["/livez", "/readyz", "/metrics"];

/// The error for a TCP address that could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on http://{address}: {source}")]
pub struct HttpError {
    /// The address as given.
    pub address: SocketAddr,
    /// The operating system's error.
    pub source: io::Error,
}

/// A TCP listener for the read-only API.
#[derive(Debug)]
pub struct Http {
    listener: TcpListener,
    address: SocketAddr,
    hosts: Vec<String>,
    origins: AllowedOrigins,
    password: Option<Password>,
    tokens: Option<Tokens>,
    is_anonymous: bool,
    audience: Audience,
}

/// The extension of the requests on a connection of the node's [owner](ports::is_owner).
#[derive(Debug, Clone, Copy)]
struct OwnConnection;

impl Http {
    /// Binds `address`; with port 0 the system chooses a port. The port serves only this process's user and root, on
    /// loopback, until it gets a [password](Self::password) or is made [anonymous](Self::anonymous).
    ///
    /// # Errors
    /// [`HttpError`].
    pub async fn bind(address: SocketAddr) -> Result<Self, HttpError> {
        let failed = |source| HttpError { address, source };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self {
            listener,
            address,
            hosts: Vec::new(),
            origins: AllowedOrigins::default(),
            password: None,
            tokens: None,
            is_anonymous: false,
            audience: Audience::new(address, 0, "", false),
        })
    }

    /// Sets extra host names that clients may use, such as a proxy's name. The machine's own names are always accepted.
    #[must_use]
    pub fn hosts(mut self, names: Vec<String>) -> Self {
        self.hosts = names;
        self
    }

    /// Sets the web origins whose pages may play and read tracks, such as `https://intranet.example`, or `*` for all. Without a
    /// token these origins can access no other routes.
    #[must_use]
    pub fn origins(mut self, origins: Vec<String>) -> Self {
        self.origins = AllowedOrigins(origins);
        self
    }

    /// Requires a password, given by HTTP Basic with any user name, or as `?key=` in the URL. An empty `password` turns the
    /// check off.
    #[must_use]
    pub fn password(mut self, password: &str) -> Self {
        self.password =
            Some(password).filter(|text| !text.is_empty()).map(|text| Password::new(text, self.address.port()));
        self
    }

    /// Lets everyone who can reach the port read, unless it has a password.
    #[must_use]
    pub fn anonymous(self, is_anonymous: bool) -> Self {
        Self { is_anonymous, ..self }
    }

    /// Counts the port's viewers in `audience`, and admits its passes.
    pub fn audience(self, audience: Audience) -> Self {
        Self { audience, ..self }
    }

    /// Admits the programs that have one of `tokens`, and nobody who has neither that nor the password.
    pub fn tokens(self, tokens: Option<Tokens>) -> Self {
        Self { tokens, ..self }
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    const fn clients(&self) -> Clients {
        Clients::of(self.password.is_some() || self.tokens.is_some(), self.is_anonymous)
    }
}

impl Listener for Http {
    type Stream = TcpStream;
    const CONNECTIONS_MAX: usize = 1024;
    /// A browser keeps five idle connections after it has loaded a page, so a large audience would exhaust any connection limit.
    const KEEP_ALIVE_MAX: usize = 256;

    async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = self.listener.accept().await?;
        stream.set_nodelay(true)?;
        // A viewer's connection can be idle for long, and then only TCP keep-alive detects a dead client.
        let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
        Ok(stream)
    }

    fn describe(&self, stream: &TcpStream) -> Extensions {
        let mut known = Extensions::new();
        if let Ok(client) = stream.peer_addr() {
            known.insert(client.ip().to_canonical());
        }
        if ports::is_owner(stream) {
            known.insert(OwnConnection);
        }
        known
    }

    fn start(&mut self, routes: Router, shared: &Shared) -> Router {
        if let Some(tokens) = self.tokens.clone() {
            let following = tokens.keep_current(shared.node.problems().clone());
            banyan_system::spawn(shared.stopping.clone().run_until_cancelled_owned(following));
        }
        let (address, clients) = (self.address, self.clients());
        clients.log_restriction("http", address, "http-password");
        let (hosts, origins) = (std::mem::take(&mut self.hosts), std::mem::take(&mut self.origins));
        let guard = Guard {
            bound: address.ip(),
            clients,
            hosts,
            origins,
            password: self.password.take(),
            tokens: self.tokens.take(),
        };
        let guard = Arc::new(guard);
        let routes =
            routes.layer(middleware::from_fn(move |request, next| guard_request(Arc::clone(&guard), request, next)));
        routes.layer(axum::Extension(self.audience.clone()))
    }
}

/// The access rules of the port: accepted host names, allowed origins, the password and the tokens.
#[derive(Debug)]
struct Guard {
    bound: IpAddr,
    clients: Clients,
    hosts: Vec<String>,
    origins: AllowedOrigins,
    password: Option<Password>,
    tokens: Option<Tokens>,
}

impl Guard {
    /// Whether `request` is served without any secret.
    fn needs_no_secret(&self, request: &Request<Body>) -> bool {
        let is_owner = request.extensions().get::<OwnConnection>().is_some() && !self.is_proxied(request.headers());
        self.clients.need_no_secret(is_owner)
    }

    /// Whether a request has come through a proxy, as far as its headers show: the proxy has marked it, or has passed on a
    /// `Host` that is not this machine's.
    fn is_proxied(&self, headers: &HeaderMap) -> bool {
        let is_own = single_header(headers, &header::HOST).is_some_and(|host| is_own_host(self.bound, &[], host));
        !is_own || ports::PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
    }

    /// Whether only a token opens the port.
    const fn needs_token(&self) -> bool {
        self.tokens.is_some() && self.password.is_none()
    }
}

/// Answers a request whose password is checked. Without a `route` the path is closed, and is answered as if it had none.
async fn forward(route: Option<Next>, request: Request<Body>) -> Response {
    match route {
        Some(next) => next.run(request).await,
        None => ApiError::unknown_route(request.uri().path()).into_response(),
    }
}

async fn guard_request(guard: Arc<Guard>, mut request: Request<Body>, next: Next) -> Response {
    let needs_no_secret = guard.needs_no_secret(&request);
    // Without a password, any node with seats can create a pass, so a pass must not admit anyone who is otherwise refused.
    let trusts_passes = needs_no_secret || guard.password.is_some();
    let has_pass = guests::has_pass(&mut request, trusts_passes).await;
    let token =
        guard.tokens.as_ref().map_or(TokenCheck::Nothing, |tokens| tokens.find(request.headers(), request.uri()));
    // Before a page of another site sends a header or a write, the browser sends a CORS preflight without the token.
    let is_preflight = request.method() == Method::OPTIONS;
    let site = match token {
        TokenCheck::Nothing if has_pass => Some(HeaderValue::from_static("*")),
        TokenCheck::Nothing if !is_preflight || guard.tokens.is_none() => guard.origins.admit(&request),
        _ => guard.origins.admit_anywhere(&request),
    };
    let mut response = match token {
        _ if is_preflight && site.is_some() => preflight(),
        // A page that has rebound a name to this machine has no token, so any `Host` will do.
        TokenCheck::Valid(grant) => match check_origin(site.is_some(), request.headers()) {
            Ok(()) => grant.run(request, next).await,
            Err(error) => error.into_response(),
        },
        TokenCheck::Wrong => {
            tokio::time::sleep(WRONG_SECRET_DELAY).await;
            tokens::refusal("the token is not valid on this node")
        }
        TokenCheck::Nothing if guard.needs_token() => tokens::refusal("this node requires a token"),
        TokenCheck::Nothing => match check_request(&guard, site.is_some(), &request) {
            Ok(is_open) => {
                let route = is_open.then_some(next);
                match &guard.password {
                    _ if needs_no_secret || has_pass => forward(route, request).await,
                    Some(password) => require_password(password, request, route).await,
                    None if MONITORING_PATHS.contains(&request.uri().path()) => forward(route, request).await,
                    None => require_invitation(request, route, false, owner_only().into_response()).await,
                }
            }
            Err(error) => error.into_response(),
        },
    };
    let headers = response.headers_mut();
    let policy = if site.is_some() { "cross-origin" } else { "same-origin" };
    if site.is_some() {
        let exposed = if has_pass { "banyan-left-out" } else { "banyan-heartbeat, banyan-upload" };
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(exposed));
    }
    headers.extend(site.map(|site| (header::ACCESS_CONTROL_ALLOW_ORIGIN, site)));
    for (name, value) in [
        (HeaderName::from_static("cross-origin-resource-policy"), policy),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// The response to a CORS preflight: it tells a browser what the pages of an admitted site may send. Each request is still
/// checked by itself.
fn preflight() -> Response {
    let allowed = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, DELETE"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, cache-control, content-type, last-event-id, prefer"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    (StatusCode::NO_CONTENT, allowed).into_response()
}

/// Middleware that passes on only requests with the password.
async fn require_password(password: &Password, mut request: Request<Body>, route: Option<Next>) -> Response {
    match password.find_credentials(request.headers(), request.uri()) {
        Credentials::Header => forward(route, request).await,
        Credentials::Url(key) => {
            *request.uri_mut() = without_parameter(request.uri(), "key=");
            request.extensions_mut().insert(key);
            let mut response = forward(route, request).await;
            response.headers_mut().append(header::SET_COOKIE, password.set_cookie());
            response
        }
        refused => {
            let wanted = HeaderValue::from_static("Basic realm=\"Banyan\", charset=\"UTF-8\"");
            let challenge = ([(header::WWW_AUTHENTICATE, wanted)], password_required()).into_response();
            require_invitation(request, route, refused == Credentials::Wrong, challenge).await
        }
    }
}

/// Middleware that passes on only requests with the invitation to a lesson (a screen share). A request without any gets
/// `refusal`.
async fn require_invitation(
    mut request: Request<Body>,
    route: Option<Next>,
    has_wrong_password: bool,
    refusal: Response,
) -> Response {
    let invited = guests::admit(&mut request).await;
    // An invalid invitation must not make guessing the password any faster.
    if has_wrong_password && matches!(invited, Invited::Invalid | Invited::No) {
        tokio::time::sleep(WRONG_SECRET_DELAY).await;
    }
    match invited {
        Invited::Url(cookie) => ([(header::SET_COOKIE, cookie)], forward(route, request).await).into_response(),
        Invited::Cookie => forward(route, request).await,
        Invited::Invalid => guests::refusal(request.headers()),
        Invited::No => refusal,
    }
}

/// Checks a request's host and origin. `is_admitted` skips the origin check, for a web site that may play tracks.
///
/// Returns whether the path is open on the port. A closed path below `/v1/` is an error, which points to the socket.
fn check_request<T>(guard: &Guard, is_admitted: bool, request: &Request<T>) -> Result<bool, ApiError> {
    let headers = request.headers();
    if !single_header(headers, &header::HOST).is_some_and(|host| is_own_host(guard.bound, &guard.hosts, host)) {
        return Err(foreign_host());
    }
    check_origin(is_admitted, headers)?;
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(read_only());
    }
    let path = request.uri().path();
    let is_open = access::is_open_on_http_port(path, guard.clients == Clients::Anyone);
    if !is_open && path.starts_with("/v1/") {
        return Err(socket_only());
    }
    Ok(is_open)
}

/// Fails for a request from a page of another site, unless that `is_admitted`.
fn check_origin(is_admitted: bool, headers: &HeaderMap) -> Result<(), ApiError> {
    let host = single_header(headers, &header::HOST).ok_or_else(foreign_host)?;
    // Accept an `https://` origin too: the node may be behind a proxy that terminates TLS.
    let is_own = |origin: &str| origin.strip_prefix("http://").or(origin.strip_prefix("https://")) == Some(host);
    let is_foreign_script = headers.get(header::ORIGIN).is_some_and(|origin| !origin.to_str().is_ok_and(is_own));
    // Cross-site requests made without a script, such as for an image, have no `Origin` header.
    let fetch = |name| headers.get(name).map(HeaderValue::as_bytes);
    let is_foreign_part = fetch("sec-fetch-site").is_some_and(|site| site == b"cross-site" || site == b"same-site")
        && fetch("sec-fetch-mode") != Some(b"navigate");
    if (is_foreign_script || is_foreign_part) && !is_admitted {
        return Err(foreign_origin());
    }
    Ok(())
}

/// The value of a header that occurs exactly once.
pub(super) fn single_header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    let value = values.next()?.to_str().ok()?;
    values.next().is_none().then_some(value)
}

/// Whether `host` names this machine. The port is ignored, since a tunnel may change it.
pub(super) fn is_own_host(bound: IpAddr, hosts: &[String], host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host();
    match name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() || bound.is_unspecified() || ip.to_canonical() == bound.to_canonical(),
        Err(_) => names::is_own_name(name, bound, hosts),
    }
}

fn password_required() -> ApiError {
    let message = "this node requires a password";
    let hint = "send it by HTTP Basic authentication with any user name, or append ?key=PASSWORD to the URL";
    ApiError::new(StatusCode::UNAUTHORIZED, "password_wanted", message, hint)
}

fn owner_only() -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, "forbidden", ports::refusal("http"), &ports::remedy("http", "http-password"))
}

pub(super) fn foreign_host() -> ApiError {
    let message = "the request's Host header does not name this node";
    let hint = "use its address or its host name, or add the name: banyan run --http-host NAME";
    ApiError::new(StatusCode::FORBIDDEN, "foreign_host", message, hint)
}

fn foreign_origin() -> ApiError {
    let message = "the request comes from another origin";
    let hint = "`banyan run --http-origin https://SITE` lets that site read tracks; for more it needs a token too";
    ApiError::new(StatusCode::FORBIDDEN, "foreign_origin", message, hint)
}

fn read_only() -> ApiError {
    let message = "the HTTP port is read-only without a token: it accepts only GET and HEAD";
    let hint = "use the unix socket, or a token of `banyan run --http-token-file`";
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "read_only", message, hint)
}

fn socket_only() -> ApiError {
    let message = "this route is not available on the HTTP port";
    let hint =
        "use the unix socket; topics and requests are also available with a token from `banyan run --http-token-file`";
    ApiError::new(StatusCode::FORBIDDEN, "socket_only", message, hint)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LOOPBACK: &str = "127.0.0.1";

    fn guard(bound: &str, password: Option<&str>) -> Guard {
        let password = password.map(|password| Password::new(password, 80));
        Guard {
            bound: bound.parse().expect("an address"),
            clients: Clients::of(password.is_some(), false),
            hosts: Vec::new(),
            origins: AllowedOrigins::default(),
            password,
            tokens: None,
        }
    }

    fn checked(bound: &str, method: Method, lines: &[(&str, &str)]) -> Result<(), String> {
        let mut request = Request::builder().method(method).uri("/v1/status");
        for (name, value) in lines {
            request = request.header(*name, *value);
        }
        let request = request.body(()).expect("it is a request");
        check_request(&guard(bound, None), false, &request)
            .map(|is_open| assert!(is_open))
            .map_err(|error| error.view.code)
    }

    fn host(bound: &str, host: &str) -> Result<(), String> {
        checked(bound, Method::GET, &[("host", host)])
    }

    #[test]
    fn hosts_are_loopback_or_the_address_bound() {
        for good in ["localhost", "LOCALHOST:80", "127.0.0.1:1", "127.0.0.2", "[::1]:7070"] {
            assert_eq!(host(LOOPBACK, good), Ok(()), "{good}");
        }
        for bad in
            ["", "evil.example", "localhost.evil.example", "10.0.0.1:1", "127.0.0.1.evil.example", "[::2]", "a b"]
        {
            assert_eq!(host(LOOPBACK, bad), Err("foreign_host".to_owned()), "{bad}");
        }
        assert_eq!(host("10.0.0.1", "10.0.0.1:9"), Ok(()));
        assert_eq!(host("10.0.0.1", "10.0.0.2:9"), Err("foreign_host".to_owned()));
        assert_eq!((host("0.0.0.0", "10.0.0.2:9"), host("::", "[fd00::1]:9")), (Ok(()), Ok(())));
        assert_eq!(host("0.0.0.0", "evil.example:9"), Err("foreign_host".to_owned()));
        assert_eq!((host("10.0.0.1", "studio:9"), host("10.0.0.1", "studio.local:9")), (Ok(()), Ok(())));
        assert_eq!(checked(LOOPBACK, Method::GET, &[]), Err("foreign_host".to_owned()));
        let twice = [("host", "localhost"), ("host", "localhost")];
        assert_eq!(checked(LOOPBACK, Method::GET, &twice), Err("foreign_host".to_owned()));
    }

    #[test]
    fn other_sites_scripts_and_images_are_refused() {
        let own = ("host", "127.0.0.1:7");
        let get = |lines: &[(&str, &str)]| checked(LOOPBACK, Method::GET, lines);
        assert_eq!(get(&[own, ("origin", "http://127.0.0.1:7")]), Ok(()));
        assert_eq!(get(&[own, ("origin", "https://127.0.0.1:7")]), Ok(()));
        for origin in ["http://127.0.0.1:8", "https://127.0.0.1:8", "null", "http://evil.example"] {
            assert_eq!(get(&[own, ("origin", origin)]), Err("foreign_origin".to_owned()), "{origin}");
        }
        let image = [own, ("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "no-cors")];
        assert_eq!(get(&image), Err("foreign_origin".to_owned()));
        assert_eq!(get(&[own, ("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")]), Ok(()));
        assert_eq!(get(&[own, ("sec-fetch-site", "same-origin"), ("sec-fetch-mode", "cors")]), Ok(()));
    }

    #[test]
    fn nothing_is_changed_over_tcp() {
        for method in [Method::POST, Method::PUT, Method::DELETE, Method::OPTIONS] {
            assert_eq!(checked(LOOPBACK, method, &[("host", "localhost")]), Err("read_only".to_owned()));
        }
        assert_eq!(checked(LOOPBACK, Method::HEAD, &[("host", "localhost")]), Ok(()));
    }

    #[test]
    fn mqtt_clients_are_not_listed_on_a_port_that_is_open_to_everyone() {
        let get = |path, guard: Guard| {
            let request = Request::builder().uri(path).header("host", "localhost").body(()).expect("it is a request");
            check_request(&guard, false, &request).map(|is_open| assert!(is_open)).map_err(|error| error.view.code)
        };
        for bound in ["0.0.0.0", "10.0.0.1"] {
            let anonymous = || Guard { clients: Clients::Anyone, ..guard(bound, None) };
            assert_eq!(get("/v1/status/clients", anonymous()), Err(socket_only().view.code), "{bound}");
            assert_eq!(get("/v1/status/topics", anonymous()), Ok(()), "{bound}");
            assert_eq!(get("/v1/status/clients", guard(bound, Some("secret"))), Ok(()), "{bound}");
        }
        assert_eq!(get("/v1/status/clients", guard(LOOPBACK, None)), Ok(()));
    }

    proptest! {
        #[test]
        fn any_host_is_judged_without_a_panic(host in "[\\x21-\\x7e]{0,30}") {
            let _ = is_own_host(LOOPBACK.parse().expect("an address"), &[], &host);
        }
    }
}
