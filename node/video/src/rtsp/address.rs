//! A camera's address and credentials.

use std::fmt;

use banyan_system::text::percent_decode;
use url::Url;

/// The default RTSP port.
const PORT: u16 = 554;

/// An address such as `rtsp://user:password@camera/path`. It is displayed without user, password and path, since some
/// cameras take credentials in the path.
#[derive(Clone, PartialEq, Eq)]
pub struct RtspAddress {
    url: Box<Url>,
    login: Option<Box<(String, String)>>,
}

/// The error for an invalid camera address. It does not quote the address, which may hold a password.
// The scheme comes last, because what follows it is redacted from every message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is no address of a camera: in a password, write %40 for @, %2F for /, %3F for ? and %23 for #; expected \
     HOST/PATH or USER:PASSWORD@HOST/PATH after rtsp://"
)]
pub struct InvalidRtspAddress;

impl RtspAddress {
    /// Reads an address.
    ///
    /// # Errors
    /// [`InvalidRtspAddress`].
    pub fn new(text: &str) -> Result<Self, InvalidRtspAddress> {
        let mut url = Url::parse(text).map_err(|_| InvalidRtspAddress)?;
        let has_host = url.host_str().is_some_and(|host| !host.is_empty());
        if url.scheme() != "rtsp" || !has_host || url.fragment().is_some() {
            return Err(InvalidRtspAddress);
        }
        let decoded = |text: &str| percent_decode(text).ok_or(InvalidRtspAddress);
        let login = (decoded(url.username())?, decoded(url.password().unwrap_or_default())?);
        url.set_username("").and_then(|()| url.set_password(None)).map_err(|()| InvalidRtspAddress)?;
        Ok(Self { url: Box::new(url), login: Some(Box::new(login)).filter(|login| **login != Default::default()) })
    }

    /// The address that a redirect names. The login goes along only to the same host. `None` if it is no camera's address.
    pub(super) fn redirected(&self, location: &str) -> Option<Self> {
        let mut next = Self::new(self.url.join(location).ok()?.as_str()).ok()?;
        if next.login.is_none() && next.target().0.eq_ignore_ascii_case(&self.target().0) {
            next.login.clone_from(&self.login);
        }
        Some(next)
    }

    pub(super) fn url(&self) -> &Url {
        &self.url
    }

    /// User and password.
    pub(super) fn login(&self) -> Option<(String, String)> {
        self.login.as_deref().cloned()
    }

    /// Host and port to connect to.
    pub(super) fn target(&self) -> (String, u16) {
        let host = self.url.host_str().unwrap_or_default();
        (host.trim_start_matches('[').trim_end_matches(']').to_owned(), self.url.port().unwrap_or(PORT))
    }
}

impl fmt::Display for RtspAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rtsp://{}", self.url.host_str().unwrap_or_default())?;
        self.url.port().map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl fmt::Debug for RtspAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_password_are_taken_and_never_shown() {
        let address = RtspAddress::new("rtsp://admin:p%40ss@camera:8554/live?password=x").expect("it is one");
        assert_eq!(address.login(), Some(("admin".to_owned(), "p@ss".to_owned())));
        assert_eq!(address.url().as_str(), "rtsp://camera:8554/live?password=x");
        assert_eq!(format!("{address} {address:?}"), "rtsp://camera:8554 rtsp://camera:8554");
        let plain = RtspAddress::new("rtsp://[fd00::7]/1").expect("it is one");
        assert_eq!((plain.login(), plain.target()), (None, ("fd00::7".to_owned(), 554)));
    }

    #[test]
    fn login_follows_a_redirect_only_to_the_same_host() {
        let address = RtspAddress::new("rtsp://a:b@camera/1").expect("it is one");
        let user =
            |location| address.redirected(location).map(|next| next.login().map(|(user, _)| user).unwrap_or_default());
        let users = ["/2", "rtsp://camera:8554/2", "rtsp://other/1", "rtsp://c:d@other/1", "http://camera/1"].map(user);
        assert_eq!(users, [Some("a"), Some("a"), Some(""), Some("c"), None].map(|user| user.map(str::to_owned)));
    }

    #[test]
    fn what_is_no_address_is_refused_without_repeating_it() {
        for text in
            ["rtsp://", "rtsp:///1", "http://camera/1", "camera", "rtsp://a:b#c@camera/1", "rtsp://a:%ff@camera"]
        {
            assert_eq!(RtspAddress::new(text), Err(InvalidRtspAddress), "{text}");
        }
    }
}
