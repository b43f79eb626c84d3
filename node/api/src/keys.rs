//! `/v1/keys…` and `/v1/invitations…`: mesh keys and invitations.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{Method, StatusCode, Uri},
    response::Response,
    routing::any,
};
use banyan_proto::{
    admission::{Fingerprint, KeyringError, MeshKey, parse_invite_id},
    views::keys::{InstallRequest, InvitationList, InviteRequest, InviteView},
};
use banyan_runtime::INVITE_MAX;
use banyan_transport::keys::KeyError;

use super::{
    Shared,
    body::read,
    error::ApiError,
    json_view, not_allowed,
    query::{self, NoQuery},
};

/// Maximum number of nodes that one invitation admits.
const USES_MAX: u32 = 10_000;

/// The routes of this module.
pub(super) fn routes() -> Router<Shared> {
    Router::new()
        .route("/v1/keys", any(keys))
        .route("/v1/keys/{*rest}", any(keys))
        .route("/v1/invitations", any(invitations))
        .route("/v1/invitations/{id}", any(invitation))
}

async fn keys(State(shared): State<Shared>, method: Method, uri: Uri, body: Body) -> Result<Response, ApiError> {
    query::expect_none(&uri)?;
    let admission = shared.node.admission();
    let rest = uri.path().strip_prefix("/v1/keys").unwrap_or_default();
    let segments: Vec<&str> = rest.split('/').skip(1).take(3).collect();
    match (segments.as_slice(), &method) {
        ([], &Method::GET | &Method::HEAD) => {}
        ([], &Method::POST) => {
            let InstallRequest { key } = read(body, r#"{"key":"KEY"}"#).await?;
            let key: MeshKey = key.parse().map_err(|error| invalid_key(&error))?;
            admission.install(key)?;
        }
        ([], _) => return Ok(not_allowed("GET, POST")),
        ([key, "use"], &Method::POST) => admission.select(fingerprint(key)?)?,
        ([_, "use"], _) => return Ok(not_allowed("POST")),
        ([key], &Method::DELETE) => admission.remove(fingerprint(key)?)?,
        ([_], _) => return Ok(not_allowed("DELETE")),
        _ => return Err(ApiError::unknown_route(uri.path())),
    }
    Ok(json_view(shared.node.keys().await?))
}

async fn invitations(
    State(shared): State<Shared>,
    method: Method,
    _: NoQuery,
    body: Body,
) -> Result<Response, ApiError> {
    match method {
        Method::GET | Method::HEAD => {}
        Method::POST => return invite(&shared, body).await,
        Method::DELETE => shared.node.admission().revoke_all()?,
        _ => return Ok(not_allowed("GET, POST, DELETE")),
    }
    Ok(list_invitations(&shared))
}

async fn invitation(State(shared): State<Shared>, method: Method, uri: Uri) -> Result<Response, ApiError> {
    const HINT: &str = "see `banyan invite list` on the node that has issued it";
    query::expect_none(&uri)?;
    if method != Method::DELETE {
        return Ok(not_allowed("DELETE"));
    }
    let text = uri.path().strip_prefix("/v1/invitations/").unwrap_or_default();
    let id = parse_invite_id(text)
        .ok_or_else(|| ApiError::bad_argument("an invitation is named by its id, 16 hexadecimal digits", HINT))?;
    match shared.node.admission().revoke(id) {
        Err(KeyError::Keyring(KeyringError::Spent)) => {
            let message = format!("this node has no open invitation {text}");
            return Err(ApiError::not_found(message, HINT));
        }
        revoked => revoked?,
    }
    Ok(list_invitations(&shared))
}

fn list_invitations(shared: &Shared) -> Response {
    json_view(InvitationList { invitations: shared.node.admission().invitations() })
}

async fn invite(shared: &Shared, body: Body) -> Result<Response, ApiError> {
    let InviteRequest { expires_s, uses } = read(body, r#"{"expires_s":86400,"uses":1}"#).await?;
    let expires = Duration::from_secs(expires_s);
    if expires.is_zero() || expires > INVITE_MAX || uses == 0 || uses > USES_MAX {
        let message = "an invitation can be valid for 1 s to 365 days, and for 1 to 10,000 nodes";
        return Err(ApiError::bad_argument(message, r#"send {"expires_s":86400,"uses":1}"#));
    }
    let status = shared.node.status().await?;
    let token = shared.node.admission().invite(shared.node.peer_id(), status.addresses, expires, uses)?;
    Ok(json_view(InviteView { token: token.to_string(), expires_s, uses }))
}

fn fingerprint(text: &str) -> Result<Fingerprint, ApiError> {
    text.parse().map_err(|()| invalid_key(&"a key is named by its fingerprint, eight hexadecimal digits"))
}

fn invalid_key(reason: &dyn std::fmt::Display) -> ApiError {
    ApiError::bad_argument(
        reason.to_string(),
        "see the fingerprints with `banyan key list`; make a key with `banyan key new`",
    )
}

impl From<KeyError> for ApiError {
    fn from(error: KeyError) -> Self {
        let message = error.to_string();
        #[deny(clippy::wildcard_enum_match_arm)]
        let (status, code, hint) = match error {
            KeyError::Keyring(error) => match error {
                KeyringError::Unknown(_) => {
                    (StatusCode::NOT_FOUND, "not_found", "see the fingerprints with `banyan key list`")
                }
                KeyringError::InUse(_) => {
                    (StatusCode::CONFLICT, "conflict", "use another key first: `banyan key use FINGERPRINT`")
                }
                KeyringError::TooManyKeys => {
                    (StatusCode::CONFLICT, "conflict", "remove keys that are no longer needed")
                }
                KeyringError::Known(_) => (StatusCode::CONFLICT, "conflict", "there is nothing to do"),
                KeyringError::TooManyInvites | KeyringError::Spent => {
                    (StatusCode::CONFLICT, "conflict", "revoke some: see `banyan invite list`")
                }
            },
            KeyError::File(_) => (
                StatusCode::INTERNAL_SERVER_ERROR,
                "unkept",
                "nothing was changed; is the disk full or the folder gone?",
            ),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "internal", "see the node's log"),
        };
        Self::new(status, code, message, hint)
    }
}
