//! The RTMP server: accepts encoders over TCP and publishes their streams.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_media::{
    remux::FlvError,
    rtmp::{EncoderEvent, Refusal, RtmpError, Session},
};
use banyan_runtime::{Node, NodeError, service::Service};
use banyan_system::{
    guessing::WRONG_SECRET_DELAY,
    logging,
    ports::{self, Clients},
};
use futures::future::BoxFuture;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::claims::{Claim, Claims};
use crate::{
    accept::accept_all,
    ingest::{flv::Publication, live_track::PauseReason},
};

/// Maximum number of concurrent encoders; each holds at most about 40 MiB.
const SESSIONS_MAX: usize = 16;
/// Size of one read, in bytes.
const READ_BYTES: usize = 64 * 1024;
/// An encoder's rate limit in bytes per second, and its initial burst.
const BYTES_PER_S: f64 = 25e6;
const BURST_BYTES: f64 = 25e6;
/// Idle timeout: a silent encoder is disconnected, which frees its track. Also the time limit for the `publish` command.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for the encoder to read a refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The error for a TCP address that could not be bound. The failed call has no side effects.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on rtmp://{address}: {source}")]
pub struct RtmpListenError {
    /// The address as given.
    pub address: SocketAddr,
    /// The operating system's error.
    pub source: io::Error,
}

/// A TCP port that encoders push to.
#[derive(Debug)]
pub struct Rtmp {
    listener: TcpListener,
    address: SocketAddr,
    key: Option<blake3::Hash>,
    is_anonymous: bool,
}

/// Why a session ended early.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("{0}")]
    Connection(#[from] io::Error),
    #[error("{0}")]
    Protocol(#[from] RtmpError),
    #[error("{1}")]
    Refused(Refusal, String),
    #[error("no publishable data arrived for 10 s")]
    Silent,
    #[error("it had fallen silent, and another connection has taken its track")]
    Replaced,
}

impl From<FlvError> for SessionError {
    fn from(error: FlvError) -> Self {
        Self::Refused(Refusal::Rejected, error.to_string())
    }
}

impl From<NodeError> for SessionError {
    fn from(error: NodeError) -> Self {
        Self::Refused(Refusal::BadName, error.to_string())
    }
}

impl Rtmp {
    /// Listens on `address`. All encoders need `key`. If it is `None` or empty, only this process's user and root may
    /// push, on loopback.
    ///
    /// # Errors
    /// [`RtmpListenError`].
    pub async fn bind(address: SocketAddr, key: Option<&str>) -> Result<Self, RtmpListenError> {
        let failed = |source| RtmpListenError { address, source };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let key = key.filter(|key| !key.is_empty()).map(|key| blake3::hash(key.as_bytes()));
        Ok(Self { listener, address, key, is_anonymous: false })
    }

    /// Lets everyone who can reach the port push, unless it has a key.
    #[must_use]
    pub fn anonymous(self, is_anonymous: bool) -> Self {
        Self { is_anonymous, ..self }
    }

    /// The address that the server listens on.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts encoders and publishes their streams, until `stop` completes.
    pub async fn serve(self, node: Node, stop: impl Future<Output = ()>) {
        let claims = Claims::default();
        let clients = Clients::of(self.key.is_some(), self.is_anonymous);
        clients.log_restriction("rtmp", self.address, "BANYAN_RTMP_KEY");
        let serve = |stream: TcpStream, from: SocketAddr| {
            let encoder = Encoder {
                node: node.clone(),
                needs_key: !clients.need_no_secret(ports::is_owner(&stream)),
                stream,
                from: from.ip().to_canonical(),
                key: self.key,
                session: Session::default(),
                publication: None,
                claims: claims.clone(),
                claim: None,
                has_ended_stream: false,
            };
            encoder.serve()
        };
        accept_all(&self.listener, "an encoder", SESSIONS_MAX, stop, serve).await;
    }
}

impl Service for Rtmp {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.serve(node, stop.cancelled_owned()))
    }
}

/// A connection of an encoder.
struct Encoder {
    node: Node,
    stream: TcpStream,
    from: IpAddr,
    key: Option<blake3::Hash>,
    /// Whether the encoder may push only with the key. If the port has none, it may not push at all.
    needs_key: bool,
    session: Session,
    publication: Option<Publication>,
    claims: Claims,
    /// Set from the first media of `publication` on. An encoder may take its time to begin.
    claim: Option<Claim>,
    /// Whether the encoder has ended its stream. The server then waits for the encoder to close the connection: some
    /// encoders report an error if the server closes first.
    has_ended_stream: bool,
}

impl Encoder {
    async fn serve(mut self) {
        let result = self.run().await;
        let track = self.publication.as_ref().map(|publication| publication.track.to_string());
        // An encoder that stops gracefully ends its stream first, so this is a lost source.
        self.unpublish(PauseReason::Lost).await;
        let Err(error) = result else { return };
        if self.has_ended_stream && track.is_none() && !matches!(error, SessionError::Refused(..)) {
            return;
        }
        logging::warn!(from = %self.from, track, "a pushed stream ended: {error}");
        if let SessionError::Refused(refusal, why) = error {
            if refusal == Refusal::Denied {
                // Slow down key guessing.
                sleep(WRONG_SECRET_DELAY).await;
            }
            self.session.refuse(refusal, &why);
            let refusing = async {
                self.stream.write_all(&self.session.output()).await?;
                self.stream.shutdown().await?;
                // Drain the input: closing with unread bytes resets the connection, and the response would be lost.
                let mut rest = [0; 4096];
                while self.stream.read(&mut rest).await? > 0 {}
                io::Result::Ok(())
            };
            let _ = timeout(REFUSAL_TIMEOUT, refusing).await;
        }
    }

    async fn unpublish(&mut self, reason: PauseReason) {
        if let Some(publication) = self.publication.take() {
            publication.end(reason).await;
        }
        self.claim = None;
    }

    /// Reads the next bytes, unless the encoder stays silent for too long.
    async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, SessionError> {
        let reading = timeout(SILENCE_TIMEOUT, self.stream.read(buffer));
        let read = match &self.claim {
            Some(claim) => claim.read(reading).await.ok_or(SessionError::Replaced)?,
            None => reading.await,
        };
        Ok(read.map_err(|_| SessionError::Silent)??)
    }

    async fn run(&mut self) -> Result<(), SessionError> {
        let (begun, mut received) = (Instant::now(), 0.0);
        let (mut idle_since, mut buffer) = (begun, vec![0; READ_BYTES]);
        loop {
            let length = self.read(&mut buffer).await?;
            if length == 0 {
                return Ok(());
            }
            if self.publication.is_none() && idle_since.elapsed() >= SILENCE_TIMEOUT {
                return Err(SessionError::Silent);
            }
            received += length as f64;
            let ahead = (received - BURST_BYTES) / BYTES_PER_S - begun.elapsed().as_secs_f64();
            if ahead > 0.0 {
                sleep(Duration::from_secs_f64(ahead)).await;
            }
            self.session.push(&buffer[..length])?;
            while let Some(event) = self.session.next() {
                match event {
                    EncoderEvent::Publish(path) => self.publish(&path).await?,
                    EncoderEvent::Media { kind, time_ms, body } => {
                        if let Some(publication) = &mut self.publication {
                            publication.take(kind, time_ms, &body)?;
                            self.claim.get_or_insert_with(|| self.claims.add(publication.track.clone()));
                        }
                    }
                    EncoderEvent::End if self.publication.is_some() => {
                        self.unpublish(PauseReason::Stopped).await;
                        (self.has_ended_stream, idle_since) = (true, Instant::now());
                    }
                    EncoderEvent::End => {}
                }
            }
            if let Some(publication) = &mut self.publication {
                publication.forward().await?;
            }
            let output = self.session.output();
            timeout(SILENCE_TIMEOUT, self.stream.write_all(&output)).await.map_err(|_| SessionError::Silent)??;
        }
    }

    async fn publish(&mut self, path: &str) -> Result<(), SessionError> {
        if self.publication.is_some() {
            return Err(SessionError::Refused(
                Refusal::BadName,
                "only one stream per connection is allowed".to_owned(),
            ));
        }
        let (track, key) = split_path(path);
        if self.needs_key {
            check_key(self.key, key).map_err(|why| SessionError::Refused(Refusal::Denied, why))?;
        }
        let track = TrackName::new(track).map_err(|error| {
            SessionError::Refused(
                Refusal::BadName,
                format!("the stream key {:?} is not a valid track name", error.name),
            )
        })?;
        self.claims.evict_if_silent(&track).await;
        self.publication = Some(Publication::begin(&self.node, track.clone()).await?);
        logging::info!(from = %self.from, %track, "an encoder publishes");
        self.session.accept();
        Ok(())
    }
}

/// Splits a path such as `live/cam/1?key=secret` into track and key. The first segment is ignored, since encoders
/// require an application name.
fn split_path(path: &str) -> (&str, Option<&str>) {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let track = path.split_once('/').map_or(path, |(_, track)| track);
    (track.trim_matches('/'), query.split('&').find_map(|pair| pair.strip_prefix("key=")))
}

/// Checks that `given` is the `known` key. Keys are compared by hash, in constant time. The error is a message for the user.
fn check_key(known: Option<blake3::Hash>, given: Option<&str>) -> Result<(), String> {
    match known {
        None => Err(format!("{}; {}", ports::refusal("rtmp"), ports::remedy("rtmp", "BANYAN_RTMP_KEY"))),
        Some(known) if given.is_some_and(|given| blake3::hash(given.as_bytes()) == known) => Ok(()),
        Some(_) => Err("the stream key needs ?key= and the key of --rtmp-key".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn track_is_behind_the_first_part_of_the_path() {
        assert_eq!(split_path("live/cam/1"), ("cam/1", None));
        assert_eq!(split_path("live/cam/1?key=a"), ("cam/1", Some("a")));
        assert_eq!(split_path("live/cam?x=1&key=a=b"), ("cam", Some("a=b")));
        assert_eq!(split_path("live"), ("live", None));
        assert_eq!(split_path("/cam"), ("cam", None));
    }

    #[test]
    fn only_the_known_key_is_accepted() {
        let known = Some(blake3::hash(b"secret"));
        assert_eq!(check_key(known, Some("secret")), Ok(()));
        for (known, given) in [(known, None), (known, Some("")), (None, Some("")), (None, None)] {
            assert!(check_key(known, given).is_err(), "{given:?}");
        }
    }
}
