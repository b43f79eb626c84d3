//! The RTSP connection to a camera: sends authenticated requests, and receives responses and packets.

use std::{io, time::Duration};

use banyan_media::rtsp::{Message, Messages, Response};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{RtspAddress, RtspError, digest::Challenge};

/// The connect timeout. It is short, so that a camera that is switched on again is found soon.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Size of one read, in bytes.
const READ_BYTES: usize = 64 * 1024;

pub(super) struct Connection {
    pub(super) address: RtspAddress,
    pub(super) stream: TcpStream,
    /// The id of the session, once the camera has named one.
    pub(super) session: Option<String>,
    messages: Messages,
    buffer: Vec<u8>,
    /// Requests that are not written yet.
    outgoing: Vec<u8>,
    sequence: u32,
    /// The challenge that requests answer, and its index among those that the camera offers.
    login: Option<(Challenge, usize)>,
    own_nonce: String,
}

impl Connection {
    pub(super) async fn open(address: RtspAddress) -> Result<Self, RtspError> {
        let (stream, messages, buffer) = (connect(&address).await?, Messages::default(), vec![0; READ_BYTES]);
        let own_nonce = format!("{:032x}", fastrand::u128(..));
        Ok(Self {
            address,
            stream,
            session: None,
            messages,
            buffer,
            outgoing: Vec::new(),
            sequence: 0,
            login: None,
            own_nonce,
        })
    }

    /// Sends a request and returns the response. If the camera asks for a login, each of its challenges gets one try: some
    /// cameras offer algorithms that they then refuse. Packets that arrive before the response are passed to `early`.
    pub(super) async fn send_request(
        &mut self,
        method: &str,
        url: &str,
        headers: &str,
        mut early: impl FnMut(Message),
    ) -> Result<Response, RtspError> {
        let (mut choice, mut may_be_stale) = (self.login.as_ref().map_or(0, |(_, choice)| *choice), true);
        // Some cameras close the connection after a response that begins no session, such as a challenge.
        let mut may_reconnect = self.session.is_none() && self.sequence > 0;
        self.queue(method, url, headers);
        loop {
            let response = match self.next().await {
                Ok(Message::Response(response)) => response,
                Ok(packet) => {
                    early(packet);
                    continue;
                }
                Err(_) if std::mem::take(&mut may_reconnect) => {
                    (self.stream, self.messages, self.outgoing) =
                        (connect(&self.address).await?, Messages::default(), Vec::new());
                    self.queue(method, url, headers);
                    continue;
                }
                Err(error) => return Err(error),
            };
            let is_earlier = response
                .header("cseq")
                .and_then(|number| number.parse().ok())
                .is_some_and(|number: u32| (1..self.sequence).contains(&number));
            if response.status < 200 || is_earlier {
                continue;
            }
            let is_stale = Challenge::choose(response.headers("www-authenticate"))
                .iter()
                .any(|challenge| challenge.value("stale").is_some_and(|stale| stale.eq_ignore_ascii_case("true")));
            if is_stale && choice > 0 && std::mem::take(&mut may_be_stale) {
                choice -= 1;
            }
            if !self.take_challenge(&response, choice) {
                return Ok(response);
            }
            (choice, may_reconnect) = (choice + 1, self.session.is_none());
            self.queue(method, url, headers);
        }
    }

    /// Stores the new challenge of a response to a keep-alive. Returns `false` if it has none.
    pub(super) fn renew_challenge(&mut self, response: &Response) -> bool {
        self.take_challenge(response, self.login.as_ref().map_or(0, |(_, choice)| *choice))
    }

    fn take_challenge(&mut self, response: &Response, choice: usize) -> bool {
        if let (Some((challenge, _)), Some(info)) = (&mut self.login, response.header("authentication-info")) {
            challenge.renew(info);
        }
        let is_wanted = response.status == 401 && self.address.login().is_some();
        let challenge =
            Challenge::choose(response.headers("www-authenticate").filter(|_| is_wanted)).into_iter().nth(choice);
        challenge.map(|challenge| self.login = Some((challenge, choice))).is_some()
    }

    /// Queues a request. Each line of `headers` must end with CRLF.
    pub(super) fn queue(&mut self, method: &str, url: &str, headers: &str) {
        self.sequence = self.sequence.wrapping_add(1);
        let login = self.login.as_mut().zip(self.address.login()).map(|((challenge, _), (user, password))| {
            format!("Authorization: {}\r\n", challenge.answer((&user, &password), method, url, &self.own_nonce))
        });
        let login = login.unwrap_or_default();
        let session = self.session.as_ref().map(|id| format!("Session: {id}\r\n")).unwrap_or_default();
        let (sequence, version) = (self.sequence, env!("CARGO_PKG_VERSION"));
        let request = format!(
            "{method} {url} RTSP/1.0\r\nCSeq: {sequence}\r\nUser-Agent: banyan/{version}\r\n{login}{session}{headers}\r\n"
        );
        self.outgoing.extend(request.bytes());
    }

    /// Writes as much of the queued requests as possible without blocking.
    pub(super) fn try_write(&self) {
        let _ = self.stream.try_write(&self.outgoing);
    }

    /// Writes the queued requests, and returns the next response or packet. Answers the camera's own requests, by which some
    /// test whether the client is there. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Message, RtspError> {
        loop {
            while !self.outgoing.is_empty() {
                let written = self.stream.write(&self.outgoing).await.map_err(|error| self.protocol_error(&error))?;
                self.outgoing.drain(..written);
            }
            let malformed = |error| RtspError::Protocol(self.address.clone(), format!("{error}"));
            match self.messages.next_message().map_err(malformed)? {
                // The stream has moved or changed. A new session finds out how.
                Some(Message::Request(request)) if matches!(&*request.method, "REDIRECT" | "TEARDOWN") => {
                    return Err(RtspError::Ended(self.address.clone()));
                }
                Some(Message::Request(request)) => {
                    let is_ping = matches!(&*request.method, "OPTIONS" | "GET_PARAMETER" | "SET_PARAMETER");
                    self.outgoing.extend(
                        request.response(if is_ping { "200 OK" } else { "501 Not Implemented" }, "", "").bytes(),
                    );
                }
                Some(message) => return Ok(message),
                None => match self.stream.read(&mut self.buffer).await.map_err(|error| self.protocol_error(&error))? {
                    0 => return Err(RtspError::Ended(self.address.clone())),
                    length => self.messages.push(&self.buffer[..length]),
                },
            }
        }
    }

    pub(super) fn protocol_error(&self, error: &io::Error) -> RtspError {
        RtspError::Protocol(self.address.clone(), error.to_string())
    }
}

async fn connect(address: &RtspAddress) -> Result<TcpStream, RtspError> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address.target())).await;
    let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    connected.map_err(|error| RtspError::Unreachable(address.clone(), error))
}
