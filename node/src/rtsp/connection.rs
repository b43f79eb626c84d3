//! The RTSP connection to a camera: sends authenticated requests, and receives responses and packets.

use std::io;

use banyan_media::unstable::rtsp::{Message, Messages, Response};
use http_auth::{PasswordClient, PasswordParams};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{RtspAddress, RtspError};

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
    login: Option<PasswordClient>,
}

impl Connection {
    pub(super) fn new(address: RtspAddress, stream: TcpStream) -> Self {
        let (messages, buffer) = (Messages::default(), vec![0; READ_BYTES]);
        Self { address, stream, session: None, messages, buffer, outgoing: Vec::new(), sequence: 0, login: None }
    }

    /// Sends a request and returns the response. Repeats the request once if the camera asks for a login.
    /// Packets that arrive before the response are passed to `early`.
    pub(super) async fn send_request(
        &mut self,
        method: &str,
        url: &str,
        headers: &str,
        mut early: impl FnMut(Message),
    ) -> Result<Response, RtspError> {
        let mut may_log_in = self.address.login().is_some();
        self.queue(method, url, headers);
        loop {
            match self.next().await? {
                Message::Response(response) if std::mem::take(&mut may_log_in) && self.store_challenge(&response) => {
                    self.queue(method, url, headers);
                }
                Message::Response(response) => return Ok(response),
                packet @ Message::Packet(..) => early(packet),
            }
        }
    }

    /// Stores the authentication challenge of `response` for later requests. Returns `false` if it has no supported one.
    pub(super) fn store_challenge(&mut self, response: &Response) -> bool {
        let challenges = response.headers("www-authenticate").filter(|_| response.status == 401);
        let login = challenges.fold(PasswordClient::builder(), |builder, text| builder.challenges(text)).build();
        login.map(|login| self.login = Some(login)).is_ok()
    }

    /// Queues a request. Each line of `headers` must end with CRLF.
    pub(super) fn queue(&mut self, method: &str, url: &str, headers: &str) {
        self.sequence = self.sequence.wrapping_add(1);
        let login = self.login.as_mut().zip(self.address.login()).and_then(|(login, (username, password))| {
            login
                .respond(&PasswordParams {
                    username: &username,
                    password: &password,
                    uri: url,
                    method,
                    body: Some(&[]),
                })
                .ok()
        });
        let login = login.map(|login| format!("Authorization: {login}\r\n")).unwrap_or_default();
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

    /// Writes the queued requests, and returns the next message. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Message, RtspError> {
        loop {
            while !self.outgoing.is_empty() {
                let written = self.stream.write(&self.outgoing).await.map_err(|error| self.protocol_error(&error))?;
                self.outgoing.drain(..written);
            }
            let malformed = |error| RtspError::Protocol(self.address.clone(), format!("{error}"));
            if let Some(message) = self.messages.next_message().map_err(malformed)? {
                return Ok(message);
            }
            match self.stream.read(&mut self.buffer).await.map_err(|error| self.protocol_error(&error))? {
                0 => return Err(RtspError::Ended(self.address.clone())),
                length => self.messages.push(&self.buffer[..length]),
            }
        }
    }

    pub(super) fn protocol_error(&self, error: &io::Error) -> RtspError {
        RtspError::Protocol(self.address.clone(), error.to_string())
    }
}
