//! Invitations, which open one track of a port with a password, and nothing else.
//!
//! An invitation is `EXPIRY.HASH`: a Unix time, and a keyed hash of that time and the track. It comes as `/watch/{track}?only=…`,
//! and a cookie carries it to the page's other requests. The key comes from the password and from a secret in the data directory.
//! So an invitation outlives a restart but not the password, and is of no use in guessing the password.

use std::{fs, io, path::Path};

use axum::http::{HeaderValue, Request, Uri};
use banyan_gossip::TrackName;
use banyan_system::{platform::files::write_private, random};

use super::{
    super::{
        password::cookies,
        track_path::{self, Action},
    },
    parse_track, query_value, split_live_path, split_segment_path,
};

/// The lifetime of an invitation: a school day.
const LIFETIME_S: u64 = 12 * 3600;
const KEY_CONTEXT: &str = "banyan 2026 invitation of a viewer";
const COOKIE_PREFIX: &str = "banyan-only-";
/// The bytes of the hash that an invitation has. More would make its QR code hard to scan from the last row.
const HASH_BYTES: usize = 16;

/// Makes and checks the invitations of a port.
#[derive(Debug)]
pub struct Invitations {
    key: [u8; 32],
}

/// How a request is admitted.
#[derive(Debug, PartialEq, Eq)]
pub(in super::super) enum Invited {
    /// By its URL. The response sets this cookie.
    Url(HeaderValue),
    Cookie,
}

impl Invitations {
    /// Reads the secret in `data_dir`, or makes it.
    pub fn load(data_dir: &Path, password: &str) -> io::Result<Self> {
        let path = data_dir.join("viewers.secret");
        if !path.exists() {
            write_private(&path, &random()?)?;
        }
        Ok(Self { key: blake3::derive_key(KEY_CONTEXT, &[&fs::read(path)?, password.as_bytes()].concat()) })
    }

    pub(in super::super) fn issue(&self, track: &TrackName, now_s: u64) -> String {
        self.sign(track, now_s + LIFETIME_S)
    }

    /// Whether `request` has an invitation, and asks for that invitation's track or for a file of the page.
    pub(in super::super) fn admit<T>(&self, request: &Request<T>, now_s: u64) -> Option<Invited> {
        let wanted = track_of(request.uri());
        if let (Some(track), Some(invitation)) = (&wanted, query_value(request.uri(), "only"))
            && self.is_valid(&invitation, track, now_s)
        {
            // Each track has a cookie of its own, so two lessons can be open side by side.
            let name = &blake3::keyed_hash(&self.key, track.as_str().as_bytes()).to_hex()[..8];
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
            if is_covered && self.is_valid(invitation, &track, now_s) {
                return Some(Invited::Cookie);
            }
        }
        None
    }

    fn sign(&self, track: &TrackName, expiry_s: u64) -> String {
        let hash = blake3::keyed_hash(&self.key, format!("{expiry_s} {track}").as_bytes());
        format!("{expiry_s}.{}", bs58::encode(&hash.as_bytes()[..HASH_BYTES]).into_string())
    }

    fn is_valid(&self, invitation: &str, track: &TrackName, now_s: u64) -> bool {
        let Some(Ok(expiry_s)) = invitation.split('.').next().map(str::parse) else { return false };
        // Hashes are compared in constant time.
        now_s < expiry_s && blake3::hash(self.sign(track, expiry_s).as_bytes()) == blake3::hash(invitation.as_bytes())
    }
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
        let Some(Invited::Url(cookie)) = load("one").admit(&page, 100) else { panic!("it is refused") };
        assert_eq!((load("one").admit(&page, 100 + LIFETIME_S), load("two").admit(&page, 100)), (None, None));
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
            assert_eq!(load("one").admit(&request(uri, cookie), 100).is_some(), is_open, "{uri}");
        }
        assert_eq!(load("one").admit(&request("/live/room/2.mp4", &cookie.replace("room/1", "room/2")), 100), None);
    }
}
