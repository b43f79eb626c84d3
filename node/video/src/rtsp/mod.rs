//! The RTSP client for cameras.
//!
//! RTP packets are interleaved in the RTSP connection, so they need no other open port in a firewall. UDP is used if the
//! camera refuses interleaving. The packets are converted to MPEG-TS.

mod address;
mod connection;
mod digest;
mod ports;
pub mod server;

use std::{io, time::Duration};

use banyan_media::rtsp::{Description, Message, Receiver, Response, parameter};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};
use url::Url;

use self::{connection::Connection, ports::Ports};

pub use address::{InvalidRtspAddress, RtspAddress};

/// The timeout for setting up the session, and then for its first second of video or audio. A camera may have to wake up, or
/// wait for its next key frame.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// A camera counts as gone if it sends no video or audio for this long, even if it sends other messages. A camera that has
/// paused before gets twice its longest pause, up to [`START_TIMEOUT`].
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between receiver reports over UDP.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of redirects for one session.
const REDIRECTS_MAX: usize = 5;
/// The session timeout in seconds, unless the camera names a shorter one (RFC 2326, 12.37).
const SESSION_TIMEOUT_S: u64 = 60;
/// Maximum number of packets buffered before the response to `PLAY`.
const EARLY_PACKETS_MAX: usize = 256;
/// The entry for packet loss in [`Camera::left_out`].
const LOSS: &str = "a frame with lost packets";

/// Why a camera's stream could not be opened, or has ended.
#[derive(Debug, thiserror::Error)]
pub enum RtspError {
    /// The connection could not be established.
    #[error("{0} cannot be reached: {1}")]
    Unreachable(RtspAddress, io::Error),
    /// The camera requires a login, or rejected the given one.
    #[error("{0} wants another user or password")]
    Denied(RtspAddress),
    /// The camera has no such path.
    #[error("{0} has no stream at this path")]
    NotFound(RtspAddress),
    /// None of the camera's codecs is supported.
    #[error("{0} has {1}, which cannot be carried: H.264, H.265, AAC and Opus can")]
    Codecs(RtspAddress, String),
    /// The camera sent an unexpected response.
    #[error("{0} sent an unexpected response: {1}")]
    Protocol(RtspAddress, String),
    /// The camera was silent for too long.
    #[error("{0} has stopped sending")]
    Silent(RtspAddress),
    /// The camera closed the connection.
    #[error("{0} has ended the stream")]
    Ended(RtspAddress),
}

/// A playing RTSP session with a camera.
pub struct Camera {
    connection: Connection,
    ports: Ports,
    /// The RTP channel of each stream. The stream's RTCP uses the next higher channel.
    channels: Vec<u8>,
    /// The control URL of the session.
    url: String,
    receiver: Receiver,
    left_out: Vec<String>,
    play_started: Instant,
    /// When the first and the latest packet of video or audio came, and the longest pause between two.
    arrivals: Option<(Instant, Instant, Duration)>,
    report_due: Instant,
    /// The keep-alive request: its method, its interval, and the time at which it is next due.
    keep_alive: (&'static str, Duration, Instant),
    /// Whether a keep-alive that the camera refuses is repeated at once. That happens once in each interval.
    may_repeat: bool,
}

/// Why a session has not begun.
enum Refusal {
    Moved(RtspAddress),
    Failed(RtspError),
}

impl From<RtspError> for Refusal {
    fn from(error: RtspError) -> Self {
        Self::Failed(error)
    }
}

impl std::fmt::Debug for Camera {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Camera").field("address", &self.connection.address).finish_non_exhaustive()
    }
}

impl Camera {
    /// Connects to the camera and starts playback.
    ///
    /// # Errors
    /// [`RtspError`].
    pub async fn open(address: &RtspAddress) -> Result<Self, RtspError> {
        let mut target = address.clone();
        for _ in 0..=REDIRECTS_MAX {
            let begun = timeout(START_TIMEOUT, Self::begin(Connection::open(target.clone()).await?)).await;
            match begun.map_err(|_| RtspError::Silent(target))? {
                Ok(camera) => return Ok(camera),
                Err(Refusal::Moved(next)) => target = next,
                Err(Refusal::Failed(error)) => return Err(error),
            }
        }
        Err(RtspError::Protocol(address.clone(), "it redirects in a loop".to_owned()))
    }

    async fn begin(mut connection: Connection) -> Result<Self, Refusal> {
        let address = connection.address.clone();
        // Only `OPTIONS` is sure to be understood (RFC 2326, 10), but many cameras count only `GET_PARAMETER` as a sign of life.
        let mut options = connection.send_request("OPTIONS", address.url().as_str(), "", drop).await?;
        if matches!(options.status, 300..=399 | 401) {
            options = require_success(&address, options)?;
        }
        let is_listed = options.headers("public").any(|methods| methods.contains("GET_PARAMETER"));
        let keep_alive = if is_listed { "GET_PARAMETER" } else { "OPTIONS" };
        let described =
            connection.send_request("DESCRIBE", address.url().as_str(), "Accept: application/sdp\r\n", drop).await?;
        let described = require_success(&address, described)?;
        let description =
            Description::read(&described.body).map_err(|codecs| RtspError::Codecs(address.clone(), codecs))?;
        let base = described.header("content-base").or(described.header("content-location"));
        let base = base.and_then(|base| address.url().join(base).ok()).unwrap_or_else(|| address.url().clone());
        let now = Instant::now();
        let mut camera = Self {
            connection,
            ports: Ports::default(),
            channels: Vec::new(),
            url: control_url(&base, description.control.as_deref()),
            receiver: Receiver::new(&description),
            left_out: description.left_out,
            play_started: now,
            arrivals: None,
            report_due: now,
            may_repeat: false,
            keep_alive: (keep_alive, Duration::from_secs(SESSION_TIMEOUT_S / 2), now),
        };
        for medium in &description.media {
            camera.set_up(&control_url(&base, medium.control.as_deref())).await?;
        }
        camera.play().await?;
        Ok(camera)
    }

    /// Sets up a stream: interleaved over TCP, or over UDP if the camera refuses TCP for its first stream.
    async fn set_up(&mut self, url: &str) -> Result<(), Refusal> {
        let (mut channel, mut answer) = (2 * self.channels.len() as u8, None);
        if self.ports.is_empty() {
            let transport = format!("Transport: RTP/AVP/TCP;unicast;interleaved={channel}-{}\r\n", channel + 1);
            let response = self.connection.send_request("SETUP", url, &transport, drop).await?;
            answer = Some(response).filter(|response| channel > 0 || matches!(response.status, 200..=399 | 401));
        }
        let response = match answer {
            Some(response) => {
                let named = response.header("transport").and_then(|transport| parameter(transport, "interleaved"));
                channel = named.and_then(|pair| pair.split('-').next()?.parse().ok()).unwrap_or(channel);
                response
            }
            None => self.set_up_udp(url).await?,
        };
        if response.status == 461 {
            let text = "it sends neither over TCP nor by UDP".to_owned();
            return Err(RtspError::Protocol(self.connection.address.clone(), text).into());
        }
        let response = require_success(&self.connection.address, response)?;
        if let (Some(session), None) = (response.header("session"), &self.connection.session) {
            self.connection.session = session.split(';').next().map(|id| id.trim().replace(char::is_control, ""));
            let seconds =
                parameter(session, "timeout").and_then(|seconds| seconds.parse().ok()).unwrap_or(SESSION_TIMEOUT_S);
            self.keep_alive.1 = Duration::from_secs(seconds.clamp(2, SESSION_TIMEOUT_S)) / 2;
        }
        self.channels.push(channel);
        Ok(())
    }

    /// Asks for a stream by UDP: for this receiver alone, or else by multicast.
    async fn set_up_udp(&mut self, url: &str) -> Result<Response, RtspError> {
        let address = self.connection.address.clone();
        let failed = |error: io::Error| RtspError::Protocol(address.clone(), error.to_string());
        let local = self.connection.stream.local_addr().map_err(failed)?.ip();
        let port = self.ports.open_pair(local).await.map_err(failed)?;
        let transport = format!("Transport: RTP/AVP;unicast;client_port={port}-{}\r\n", port + 1);
        let mut response = self.connection.send_request("SETUP", url, &transport, drop).await?;
        if response.status == 461 {
            response = self.connection.send_request("SETUP", url, "Transport: RTP/AVP;multicast\r\n", drop).await?;
        }
        let transport = response.header("transport").unwrap_or_default();
        // Some cameras answer with multicast whatever they are asked for.
        if response.status < 300 && transport.split(';').any(|part| part.trim() == "multicast") {
            self.ports.join(local, transport).map_err(failed)?;
        }
        self.ports.connect(self.connection.stream.peer_addr().map_err(failed)?.ip(), transport);
        Ok(response)
    }

    async fn play(&mut self) -> Result<(), Refusal> {
        self.ports.punch_holes(true);
        let mut early = Vec::new();
        let keep = |packet| early.extend((early.len() < EARLY_PACKETS_MAX).then_some(packet));
        let response = self.connection.send_request("PLAY", &self.url, "Range: npt=0.000-\r\n", keep).await?;
        let response = require_success(&self.connection.address, response)?;
        self.receiver.announce(response.header("rtp-info").unwrap_or_default());
        self.play_started = Instant::now();
        (self.report_due, self.keep_alive.2) = (self.play_started, self.play_started + self.keep_alive.1);
        early.into_iter().for_each(|packet| self.handle_message(packet));
        Ok(())
    }

    /// Describes what the output omits: the codecs of streams that are not converted, and an entry for packet loss, if any.
    #[must_use]
    pub fn left_out(&self) -> &[String] {
        &self.left_out
    }

    /// The next bytes of MPEG-TS. The stream's video begins with a key frame. Cancel-safe.
    ///
    /// # Errors
    /// The camera is gone: [`RtspError`].
    pub async fn next(&mut self) -> Result<Bytes, RtspError> {
        loop {
            let out = self.receiver.output();
            if !out.is_empty() {
                return Ok(out.into());
            }
            let ((method, every, due), deadline) = (self.keep_alive, self.deadline());
            let release = self.receiver.deadline().map(|after| self.play_started + after);
            let message = tokio::select! {
                // Pending packets take priority over the deadlines, however long the caller has paused.
                biased;
                () = sleep_until(self.report_due), if !self.ports.is_empty() => {
                    self.ports.punch_holes(self.arrivals.is_none());
                    self.report_due = Instant::now() + REPORT_INTERVAL;
                    continue;
                }
                () = sleep_until(due) => {
                    self.connection.queue(method, &self.url, "");
                    (self.keep_alive.2, self.may_repeat) = (Instant::now() + every, true);
                    continue;
                }
                message = self.connection.next() => message?,
                (channel, packet) = self.ports.next() => Message::Packet(channel, packet.into()),
                () = sleep_until(release.unwrap_or(deadline)), if release.is_some() => {
                    self.receiver.release(self.play_started.elapsed());
                    continue;
                }
                () = sleep_until(deadline) => return Err(RtspError::Silent(self.connection.address.clone())),
            };
            self.handle_message(message);
        }
    }

    /// The time by which the next video or audio packet has to come.
    fn deadline(&self) -> Instant {
        match self.arrivals {
            Some((first, last, pause)) if last - first >= Duration::from_secs(1) => {
                last + (2 * pause).clamp(SILENCE_TIMEOUT, START_TIMEOUT)
            }
            Some((_, last, _)) => last + START_TIMEOUT,
            None => self.play_started + START_TIMEOUT,
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            // The response to a keep-alive. Store any new authentication challenge; on other errors, switch to `OPTIONS`.
            Message::Response(response) => {
                if !self.connection.renew_challenge(&response) && response.status >= 400 {
                    self.keep_alive.0 = "OPTIONS";
                }
                if response.status >= 400 && std::mem::take(&mut self.may_repeat) {
                    self.connection.queue(self.keep_alive.0, &self.url, "");
                }
            }
            Message::Packet(channel, packet) => {
                let index = |channel| self.channels.iter().position(|known| *known == channel);
                if let Some(index) = index(channel) {
                    let take = if self.ports.is_empty() { Receiver::packet } else { Receiver::datagram };
                    if take(&mut self.receiver, index, &packet, self.play_started.elapsed()) {
                        let now = Instant::now();
                        let (first, last, pause) = self.arrivals.unwrap_or((now, now, Duration::ZERO));
                        self.arrivals = Some((first, now, pause.max(now - last)));
                    }
                } else if let Some(index) = index(channel.wrapping_sub(1)) {
                    self.receiver.report(index, &packet);
                }
                if self.receiver.has_lost() && self.left_out.last().is_none_or(|last| last != LOSS) {
                    self.left_out.push(LOSS.to_owned());
                }
            }
            Message::Request(_) => {}
        }
    }
}

impl Drop for Camera {
    /// Ends the session. A camera that sends by UDP would otherwise continue until the session expires.
    fn drop(&mut self) {
        self.connection.queue("TEARDOWN", &self.url, "");
        self.connection.try_write();
    }
}

/// The URL of a session or a stream. A relative `control` is appended to `base`, even after a query, as cameras expect.
fn control_url(base: &Url, control: Option<&str>) -> String {
    match control.filter(|control| !matches!(*control, "" | "*")) {
        None => base.to_string(),
        Some(control) if control.contains("://") => control.replace(char::is_control, ""),
        Some(control) => format!("{}/{}", base.as_str().trim_end_matches('/'), control.replace(char::is_control, "")),
    }
}

/// Returns `response` if its status is 2xx, and otherwise the matching redirect or error.
fn require_success(address: &RtspAddress, response: Response) -> Result<Response, Refusal> {
    let moved = response.header("location").and_then(|location| address.redirected(location));
    Err(match (response.status, moved) {
        (200..300, _) => return Ok(response),
        (300..=399, Some(next)) => Refusal::Moved(next),
        (401 | 403, _) => RtspError::Denied(address.clone()).into(),
        (404, _) => RtspError::NotFound(address.clone()).into(),
        (status, _) => RtspError::Protocol(address.clone(), format!("status {status}")).into(),
    })
}
