//! The RTSP client for cameras.
//!
//! RTP packets are interleaved in the RTSP connection, so they need no other open port in a firewall. UDP is used if the
//! camera refuses interleaving. The packets are converted to MPEG-TS.

mod address;
mod connection;
mod ports;

use std::{io, net::IpAddr, time::Duration};

use banyan_media::unstable::rtsp::{Description, Message, Receiver, Response, parameter};
use bytes::Bytes;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep_until, timeout},
};
use url::Url;

use self::{connection::Connection, ports::Ports};

pub use address::{InvalidRtspAddress, RtspAddress};

/// The connect timeout. It is short, so that a camera that is switched on again is found soon.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout for setting up the session: from the established connection to the response to `PLAY`.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// A camera counts as gone if it sends no video or audio for this long, even if it sends other messages.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The session timeout in seconds, unless the camera names a shorter one (RFC 2326, 12.37).
const SESSION_TIMEOUT_S: u64 = 60;
/// Maximum number of packets buffered before the response to `PLAY`.
const EARLY_PACKETS_MAX: usize = 256;

/// Why a camera's stream could not be opened, or has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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
    #[error("{0} does not answer as it should: {1}")]
    Protocol(RtspAddress, String),
    /// The camera was silent for too long.
    #[error("{0} has fallen silent")]
    Silent(RtspAddress),
    /// The camera closed the connection.
    #[error("{0} has ended the stream")]
    Ended(RtspAddress),
}

/// A playing RTSP session with a camera.
pub struct Camera {
    connection: Connection,
    ip: IpAddr,
    ports: Ports,
    /// The RTP channel of each stream. The stream's RTCP uses the next higher channel.
    channels: Vec<u8>,
    /// The control URL of the session.
    url: String,
    receiver: Receiver,
    left_out: Vec<String>,
    play_started: Instant,
    /// The deadline for the next video or audio packet.
    deadline: Instant,
    /// The keep-alive request: its method, its interval, and the time at which it is next due.
    keep_alive: (&'static str, Duration, Instant),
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
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address.target())).await;
        let unreachable = |error| RtspError::Unreachable(address.clone(), error);
        let stream = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(unreachable)?;
        let ip = stream.peer_addr().map_err(unreachable)?.ip();
        let begun = timeout(SETUP_TIMEOUT, Self::begin(Connection::new(address.clone(), stream), ip)).await;
        begun.unwrap_or_else(|_| Err(RtspError::Silent(address.clone())))
    }

    async fn begin(mut connection: Connection, ip: IpAddr) -> Result<Self, RtspError> {
        let address = connection.address.clone();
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
            ip,
            ports: Ports::default(),
            channels: Vec::new(),
            url: control_url(&base, description.control.as_deref()),
            receiver: Receiver::new(&description),
            left_out: description.left_out,
            play_started: now,
            deadline: now,
            keep_alive: ("GET_PARAMETER", Duration::from_secs(SESSION_TIMEOUT_S / 2), now),
        };
        for medium in &description.media {
            camera.set_up(&control_url(&base, medium.control.as_deref())).await?;
        }
        camera.play().await?;
        Ok(camera)
    }

    /// Sets up a stream: interleaved over TCP, or over UDP if the camera refuses TCP for its first stream.
    async fn set_up(&mut self, url: &str) -> Result<(), RtspError> {
        let (mut channel, mut answer) = (2 * self.channels.len() as u8, None);
        if self.ports.is_empty() {
            let transport = format!("Transport: RTP/AVP/TCP;unicast;interleaved={channel}-{}\r\n", channel + 1);
            let response = self.connection.send_request("SETUP", url, &transport, drop).await?;
            answer = Some(response).filter(|response| channel > 0 || matches!(response.status, 200..300 | 401 | 403));
        }
        let response = match answer {
            Some(response) => {
                let named = response.header("transport").and_then(|transport| parameter(transport, "interleaved"));
                channel = named.and_then(|pair| pair.split('-').next()?.parse().ok()).unwrap_or(channel);
                response
            }
            None => {
                let local =
                    self.connection.stream.local_addr().map_err(|error| self.connection.protocol_error(&error))?;
                let port =
                    self.ports.open_pair(local.ip()).await.map_err(|error| self.connection.protocol_error(&error))?;
                let transport = format!("Transport: RTP/AVP;unicast;client_port={port}-{}\r\n", port + 1);
                self.connection.send_request("SETUP", url, &transport, drop).await?
            }
        };
        if response.status == 461 {
            let text = "it sends neither over TCP nor by UDP to one receiver".to_owned();
            return Err(RtspError::Protocol(self.connection.address.clone(), text));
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

    async fn play(&mut self) -> Result<(), RtspError> {
        let mut early = Vec::new();
        let keep = |packet| early.extend((early.len() < EARLY_PACKETS_MAX).then_some(packet));
        let response = self.connection.send_request("PLAY", &self.url, "Range: npt=0.000-\r\n", keep).await?;
        let response = require_success(&self.connection.address, response)?;
        self.receiver.announce(response.header("rtp-info").unwrap_or_default());
        self.play_started = Instant::now();
        (self.deadline, self.keep_alive.2) =
            (self.play_started + SILENCE_TIMEOUT, self.play_started + self.keep_alive.1);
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
            let (method, every, due) = self.keep_alive;
            let message = tokio::select! {
                // Pending packets take priority over the deadline, however long the caller has paused.
                biased;
                () = sleep_until(due) => {
                    self.connection.queue(method, &self.url, "");
                    self.keep_alive.2 = Instant::now() + every;
                    continue;
                }
                message = self.connection.next() => message?,
                (channel, packet) = self.ports.next(self.ip) => Message::Packet(channel, packet.into()),
                () = sleep_until(self.deadline) => return Err(RtspError::Silent(self.connection.address.clone())),
            };
            self.handle_message(message);
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            // The response to a keep-alive. Store any new authentication challenge; on other errors, switch to `OPTIONS`.
            Message::Response(response) => {
                if !self.connection.store_challenge(&response) && response.status >= 400 {
                    self.keep_alive.0 = "OPTIONS";
                }
            }
            Message::Packet(channel, packet) => {
                let index = |channel| self.channels.iter().position(|known| *known == channel);
                let had_lost = self.receiver.has_lost();
                if let Some(index) = index(channel) {
                    if self.receiver.packet(index, &packet, self.play_started.elapsed()) {
                        self.deadline = Instant::now() + SILENCE_TIMEOUT;
                    }
                } else if let Some(index) = index(channel.wrapping_sub(1)) {
                    self.receiver.report(index, &packet);
                }
                if self.receiver.has_lost() && !had_lost {
                    self.left_out.push("a frame with lost packets".to_owned());
                }
            }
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

/// Returns `response` if its status is 2xx, and otherwise the matching error.
fn require_success(address: &RtspAddress, response: Response) -> Result<Response, RtspError> {
    match response.status {
        200..300 => Ok(response),
        401 | 403 => Err(RtspError::Denied(address.clone())),
        404 => Err(RtspError::NotFound(address.clone())),
        status => Err(RtspError::Protocol(address.clone(), format!("status {status}"))),
    }
}
