//! Requests that need no password: those with an [invitation](banyan_video::live::invitation) or a
//! [pass](banyan_video::live::audience).

use axum::http::{HeaderValue, Request, Uri};
use banyan_gossip::TrackName;
use banyan_video::live::{
    Audience,
    invitation::{Invitations, LIFETIME_S},
};

use super::{
    super::{
        password::cookies,
        track_path::{self, Action},
    },
    parse_track, query_value, split_live_path, split_segment_path,
};

const COOKIE_PREFIX: &str = "banyan-only-";

/// How a request is admitted.
#[derive(Debug, PartialEq, Eq)]
pub(in super::super) enum Invited {
    /// By its URL. The response sets this cookie.
    Url(HeaderValue),
    Cookie,
}

/// Whether `uri` names a track below `/live/`, and has a pass for it.
pub(in super::super) fn has_pass(audience: &Audience, uri: &Uri) -> bool {
    match (split_live_path(uri), query_value(uri, "pass")) {
        (Ok((track, _)), Some(pass)) => audience.admits(&track, &pass),
        _ => false,
    }
}

/// Whether `request` has an invitation, and asks for that invitation's track or for a file of the page.
pub(in super::super) fn admit<T>(invitations: &Invitations, request: &Request<T>, now_s: u64) -> Option<Invited> {
    let wanted = track_of(request.uri());
    if let (Some(track), Some(invitation)) = (&wanted, query_value(request.uri(), "only"))
        && invitations.is_valid(&invitation, track, now_s)
    {
        // Each track has a cookie of its own, so two lessons can be open side by side.
        let name = invitations.alias(track);
        let rules = format!("Path=/; Max-Age={LIFETIME_S}; HttpOnly; SameSite=Strict");
        return format!("{COOKIE_PREFIX}{name}={invitation}:{track}; {rules}").try_into().ok().map(Invited::Url);
    }
    for (name, value) in cookies(request.headers()) {
        if !name.starts_with(COOKIE_PREFIX) {
            continue;
        }
        let Some((invitation, track)) = value.split_once(':') else { continue };
        let Ok(track) = TrackName::new(track) else { continue };
        let is_covered = wanted.as_ref() == Some(&track) || request.uri().path().starts_with("/page/");
        if is_covered && invitations.is_valid(invitation, &track, now_s) {
            return Some(Invited::Cookie);
        }
    }
    None
}

/// The track of a route that the viewers' page uses.
fn track_of(uri: &Uri) -> Option<TrackName> {
    if let Some(track) = uri.path().strip_prefix("/watch/") {
        return parse_track(track).ok();
    }
    if let Ok((track, _)) = split_live_path(uri).or_else(|_| split_segment_path(uri)) {
        return Some(track);
    }
    match track_path::parse(uri.path()) {
        Ok((track, Action::Subscribe)) if uri.path().starts_with("/v1/tracks/") => Some(track),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invitation_opens_one_track_for_a_while_and_as_long_as_the_password_stays() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let load = |password| Invitations::load(folder.path(), password).expect("it is made");
        let request = |uri: &str, cookie: &str| Request::get(uri).header("cookie", cookie).body(()).expect("a request");
        let invitation = load("one").issue(&TrackName::new("room/1").expect("a name"), 100);
        let page = request(&format!("/watch/room/1?only={invitation}"), "");
        let Some(Invited::Url(cookie)) = admit(&load("one"), &page, 100) else { panic!("it is refused") };
        assert_eq!((admit(&load("one"), &page, 100 + LIFETIME_S), admit(&load("two"), &page, 100)), (None, None));
        let cookie = cookie.to_str().expect("it is text");
        for (uri, is_open) in [
            ("/page/viewer.js", true),
            ("/live/room%2F1.mp4", true),
            ("/segments/room/1/7.ts", true),
            ("/v1/tracks/room%2F1/subscribe", true),
            ("/v1/tracks/room/1/tree", false),
            ("/v1/tracks", false),
            ("/watch", false),
            ("/", false),
            ("/live/room/2.mp4", false),
            (&format!("/watch/room/2?only={invitation}"), false),
        ] {
            assert_eq!(admit(&load("one"), &request(uri, cookie), 100).is_some(), is_open, "{uri}");
        }
        assert_eq!(admit(&load("one"), &request("/live/room/2.mp4", &cookie.replace("room/1", "room/2")), 100), None);
    }
}
