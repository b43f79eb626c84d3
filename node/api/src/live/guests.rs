//! Guest access to a lesson (a screen share) without the password: requests with an [invitation](banyan_video::live::invitation)
//! or a [pass](banyan_video::live::audience).
//!
//! An invitation comes as `?only=CODE`, or at another node as `?pass=CODE`. A cookie carries it to the page's files.

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderValue, StatusCode, Uri, header},
    response::{Html, IntoResponse, Response},
};
use banyan_gossip::TrackName;
use banyan_runtime::Node;
use banyan_system::guessing::WRONG_SECRET_DELAY;
use banyan_video::live::{Audience, invitation::Code};

use super::{
    super::{error::ApiError, header_contains, password::cookies, track_path::parse_track},
    query_value, split_live_path, split_segment_path,
};

const COOKIE_PREFIX: &str = "banyan-only-";
/// Maximum number of a request's cookies that are checked.
const COOKIES_MAX: usize = 16;
/// How long a browser keeps the cookie: a school day.
const COOKIE_AGE_S: u64 = 12 * 3600;
/// The page for an invalid invitation. It retries, since the lesson may only be interrupted. Its style is inline, because the
/// browser may not fetch the page's files.
const CLOSED_PAGE: &str = concat!(
    "<!doctype html><html lang=en class=dark><meta charset=utf-8><meta name=viewport content='width=device-width'>\
    <meta http-equiv=refresh content=5><link rel=icon href=data:,><title>No lesson</title><style>",
    include_str!("../page/base.css"),
    "body { min-height: 100vh; display: grid; place-content: center; gap: .5rem; padding: 1.5rem; text-align: center; }</style>\
    <h1>This lesson is over, or its address is mistyped</h1><p class=soft>Each lesson has an address of its own."
);

/// An invitation that a request presents. It may be invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Invitation {
    track: TrackName,
    code: Code,
}

/// The extension of a request that an invitation has admitted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Guest {
    pub(super) code: Code,
    /// The number of the one publication that the guest may see.
    pub(super) epoch: u64,
}

impl Invitation {
    /// The invitation in the `parameter` of `uri`, if that is a route of the viewers' page.
    fn in_url(uri: &Uri, parameter: &str) -> Option<Self> {
        Some(Self { track: track_of(uri)?, code: Code::parse(&query_value(uri, parameter)?)? })
    }

    /// The invitations in the cookies that could open `uri`: that of its track, or all for a file of the page.
    fn in_cookies(uri: &Uri, headers: &HeaderMap) -> Vec<Self> {
        let wanted = track_of(uri);
        let mut found = Vec::new();
        for (name, value) in cookies(headers) {
            if name.starts_with(COOKIE_PREFIX)
                && let Some((code, track)) = value.split_once(':')
                && let (Some(code), Ok(track)) = (Code::parse(code), TrackName::new(track))
                && (wanted.as_ref() == Some(&track) || uri.path().starts_with("/page/"))
            {
                found.push(Self { track, code });
            }
        }
        // Browsers send the oldest cookie first.
        found.reverse();
        found.truncate(COOKIES_MAX);
        found
    }

    /// The value of `Set-Cookie`. Each track has a cookie of its own, so two lessons can be open side by side.
    fn cookie(&self) -> HeaderValue {
        let Self { track, code } = self;
        let name = &blake3::hash(track.as_str().as_bytes()).to_hex()[..8];
        let rules = format!("Path=/; Max-Age={COOKIE_AGE_S}; HttpOnly; SameSite=Strict");
        format!("{COOKIE_PREFIX}{name}={code}:{track}; {rules}").try_into().expect("both are plain ASCII")
    }

    /// Makes `request` that of a [`Guest`], if the invitation's lesson is running.
    async fn admit(&self, request: &mut Request) -> bool {
        let extensions = request.extensions_mut();
        let (Some(node), Some(audience)) = (extensions.get::<Node>().cloned(), extensions.get::<Audience>().cloned())
        else {
            return false;
        };
        let Some(epoch) = audience.invitations().check(&node, &self.track, self.code).await else { return false };
        extensions.insert(Guest { code: self.code, epoch });
        true
    }
}

/// The result of checking a request's invitations.
#[derive(Debug)]
pub(in super::super) enum Invited {
    /// Its URL admits it. The response sets this cookie.
    Url(HeaderValue),
    /// A cookie admits it.
    Cookie,
    /// Its URL has an invalid invitation.
    Invalid,
    No,
}

/// Checks the invitation of a request of the viewers' page.
pub(in super::super) async fn admit(request: &mut Request) -> Invited {
    if query_value(request.uri(), "only").is_some_and(|code| !code.is_empty()) {
        let Some(invitation) = Invitation::in_url(request.uri(), "only") else { return Invited::Invalid };
        if !invitation.admit(request).await {
            // The pause slows guessing, and lets the news of a lesson that has just begun arrive.
            tokio::time::sleep(WRONG_SECRET_DELAY).await;
            if !invitation.admit(request).await {
                return Invited::Invalid;
            }
        }
        return Invited::Url(invitation.cookie());
    }
    for invitation in Invitation::in_cookies(request.uri(), request.headers()) {
        if invitation.admit(request).await {
            return Invited::Cookie;
        }
    }
    Invited::No
}

/// Whether `request` names a track below `/live/`, and has a pass for it. A guest's pass is the invitation. Any
/// other pass counts only if the port `trusts_passes`.
pub(in super::super) async fn has_pass(request: &mut Request, trusts_passes: bool) -> bool {
    let (Ok((track, _)), Some(pass)) = (split_live_path(request.uri()), query_value(request.uri(), "pass")) else {
        return false;
    };
    let Some(audience) = request.extensions().get::<Audience>() else { return false };
    match Code::parse(&pass) {
        Some(code) if audience.has_seats() => Invitation { track, code }.admit(request).await,
        _ => trusts_passes && audience.admits(&track, &pass),
    }
}

/// The response to an invalid invitation. It is not an authentication challenge, or every guest's browser would ask for the
/// password.
pub(in super::super) fn refusal(headers: &HeaderMap) -> Response {
    if header_contains(headers, header::ACCEPT, "text/html") {
        return (StatusCode::FORBIDDEN, Html(CLOSED_PAGE)).into_response();
    }
    let message = "this invitation is not valid: its lesson is over, or it is mistyped";
    ApiError::new(StatusCode::FORBIDDEN, "denied", message, "each lesson has an address of its own").into_response()
}

/// The track of a route that the viewers' page uses.
fn track_of(uri: &Uri) -> Option<TrackName> {
    if let Some(track) = uri.path().strip_prefix("/watch/") {
        return parse_track(track).ok();
    }
    let (track, _) = split_live_path(uri).or_else(|_| split_segment_path(uri)).ok()?;
    Some(track)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_carries_an_invitation_to_its_track_and_to_the_files_of_the_page() {
        let uri = |text: &str| text.parse::<Uri>().expect("an address");
        let invitation = Invitation::in_url(&uri("/watch/room/1?only=KQMTrtxa-pwde"), "only").expect("it has one");
        let headers = HeaderMap::from_iter([(header::COOKIE, invitation.cookie())]);
        for (path, is_covered) in [
            ("/page/viewer.js", true),
            ("/live/room%2F1.mp4", true),
            ("/segments/room/1/7.ts", true),
            ("/v1/tracks/room%2F1/subscribe", false),
            ("/v1/tracks", false),
            ("/watch", false),
            ("/", false),
            ("/live/room/2.mp4", false),
        ] {
            assert_eq!(Invitation::in_cookies(&uri(path), &headers).contains(&invitation), is_covered, "{path}");
        }
        assert_eq!(Invitation::in_url(&uri("/v1/status?only=kqmt-rtxa-pwde"), "only"), None);
    }
}
