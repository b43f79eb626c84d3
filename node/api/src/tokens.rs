//! Bearer tokens, which authenticate programs on the HTTP port.
//!
//! Each line of their file is `TOKEN` or `TOKEN read-only`. The node keeps only hashes, which are compared in constant time, and
//! no message quotes a line. The file is read again every second, since a mounted secret changes without a signal. Revoking a
//! token ends its requests.

use std::{
    io::Read,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use banyan_runtime::settings_file::note_reading;
use banyan_system::{
    lock, logging,
    platform::files::open_secret,
    problems::Problems,
    spawn_blocking,
    text::{self, percent_decode},
};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::{
    access::Right,
    error::ApiError,
    password::{Key, without_parameter},
};

/// The maximum size of the file, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// The minimum length of a token. A port answers about a thousand guesses a second.
const TOKEN_BYTES_MIN: usize = 16;
/// The interval at which the file is read.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// A change counts if it lasts this long. A file that is being rewritten is empty or gone for a moment.
const SETTLE_TIME: Duration = Duration::from_millis(100);
/// The query parameter for clients that cannot set a header, such as `EventSource`.
const PARAMETER: &str = "token=";

/// The tokens that a file lists, or what is wrong with it.
type Listed = Result<Vec<(blake3::Hash, Right)>, String>;

/// The tokens of a port.
#[derive(Debug, Clone)]
pub struct Tokens {
    path: PathBuf,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// The last reading of the file.
    listed: Listed,
    grants: Vec<Grant>,
}

/// What one token allows.
#[derive(Debug, Clone)]
pub(super) struct Grant {
    hash: blake3::Hash,
    right: Right,
    revoked: CancellationToken,
}

/// The token of a request.
#[derive(Debug)]
pub(super) enum TokenCheck {
    Nothing,
    Wrong,
    Valid(Grant),
}

impl Tokens {
    /// Reads the file at `path`. The error is a message for the user.
    pub fn load(path: &Path) -> Result<Self, String> {
        let mut state = State { listed: Ok(Vec::new()), grants: Vec::new() };
        state.replace(&read(path)?);
        Ok(Self { path: path.to_owned(), state: Arc::new(Mutex::new(state)) })
    }

    /// Reads the file again, and returns whether it has changed. One that is gone has no tokens; one with an error changes
    /// nothing.
    pub async fn reload(&self) -> bool {
        let listed = self.read_again().await;
        if listed == lock(&self.state).listed {
            return false;
        }
        sleep(SETTLE_TIME).await;
        if listed != self.read_again().await {
            return true;
        }
        let mut state = lock(&self.state);
        if let Ok(tokens) = &listed {
            logging::info!(tokens = tokens.len(), "the token file has changed");
            state.replace(tokens);
        }
        state.listed = listed;
        true
    }

    /// Watches the file for ever, and lists its error among `problems`.
    pub(super) async fn keep_current(self, problems: Problems) {
        loop {
            sleep(READ_INTERVAL).await;
            self.reload().await;
            let error = lock(&self.state).listed.clone().err();
            let error = error.map(|reason| format!("cannot use {}: {reason}", self.path.display()));
            note_reading(&problems, "http-token-file", error.as_deref());
        }
    }

    async fn read_again(&self) -> Listed {
        let path = self.path.clone();
        let reading =
            spawn_blocking(move || if matches!(path.try_exists(), Ok(false)) { Ok(Vec::new()) } else { read(&path) });
        reading.await.map_err(|error| error.to_string())?
    }

    /// Finds the token in a request's headers or URL.
    pub(super) fn find(&self, headers: &HeaderMap, uri: &Uri) -> TokenCheck {
        let token = match (bearer(headers), parameter(uri)) {
            (Some(token), _) => token.to_owned(),
            (None, Some(pair)) => percent_decode(&pair[PARAMETER.len()..]).unwrap_or_default(),
            (None, None) => return TokenCheck::Nothing,
        };
        let hash = blake3::hash(token.as_bytes());
        match lock(&self.state).grants.iter().find(|grant| grant.hash == hash) {
            Some(grant) => TokenCheck::Valid(grant.clone()),
            None => TokenCheck::Wrong,
        }
    }
}

impl State {
    fn replace(&mut self, tokens: &[(blake3::Hash, Right)]) {
        for grant in self.grants.extract_if(.., |grant| !tokens.contains(&(grant.hash, grant.right))) {
            grant.revoked.cancel();
        }
        for &(hash, right) in tokens {
            if !self.grants.iter().any(|grant| grant.hash == hash) {
                self.grants.push(Grant { hash, right, revoked: CancellationToken::new() });
            }
        }
        self.listed = Ok(tokens.to_vec());
    }
}

fn read(path: &Path) -> Listed {
    // Opening a named pipe would wait for ever.
    if path.metadata().is_ok_and(|found| !found.is_file() || found.len() > FILE_BYTES_MAX) {
        return Err("it is not a file of at most 64 KiB".to_owned());
    }
    let file = open_secret(path, false)?.ok_or("it is gone")?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    parse(&text::decode(&bytes).ok_or("it is not text")?)
}

fn parse(text: &str) -> Listed {
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let words: Vec<&str> = line.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
        let (token, right) = match words[..] {
            [] => continue,
            [token] => (token, Right::Use),
            [token, "read-only"] => (token, Right::Read),
            _ => return Err(format!("line {number} is neither TOKEN nor TOKEN read-only")),
        };
        if token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "the token in line {number} must have at least {TOKEN_BYTES_MIN} characters, of ASCII"
            ));
        }
        let hash = blake3::hash(token.as_bytes());
        if tokens.iter().any(|(known, _)| *known == hash) {
            return Err(format!("the token in line {number} is in an earlier line too"));
        }
        tokens.push((hash, right));
    }
    Ok(tokens)
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

fn parameter(uri: &Uri) -> Option<&str> {
    uri.query()?.split('&').find(|pair| pair.starts_with(PARAMETER))
}

impl Grant {
    /// Answers `request` as far as this token allows, and for as long as it holds.
    pub(super) async fn run(self, mut request: Request<Body>, next: Next) -> Response {
        if let Err(error) = self.right.check(request.method(), request.uri().path()) {
            return error.into_response();
        }
        request.extensions_mut().insert(self.right);
        if let Some(pair) = parameter(request.uri()).map(str::to_owned) {
            *request.uri_mut() = without_parameter(request.uri(), PARAMETER);
            request.extensions_mut().insert(Key(pair));
        }
        let Some(response) = self.revoked.run_until_cancelled(next.run(request)).await else {
            return refusal("the token was revoked");
        };
        response.map(|body| Body::new(Revocable { body, revoked: Box::pin(self.revoked.cancelled_owned()) }))
    }
}

/// The answer to a request without a valid token.
pub(super) fn refusal(message: &str) -> Response {
    let hint = "send a token of the node's --http-token-file, as `Authorization: Bearer TOKEN` or as ?token=TOKEN";
    let error = ApiError::new(StatusCode::UNAUTHORIZED, "token_wanted", message, hint);
    ([(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"Banyan\""))], error).into_response()
}

/// A response body that is aborted when its token is revoked.
struct Revocable {
    body: Body,
    revoked: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl hyper::body::Body for Revocable {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.revoked.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(axum::Error::new("the token was revoked"))));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
