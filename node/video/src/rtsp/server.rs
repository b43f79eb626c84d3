//! The RTSP server: plays tracks to recorders and televisions, as RTP interleaved in the connection.
//!
//! A connection has one session of one track, at `rtsp://NODE:PORT/TRACK`. The session ends with the connection.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use banyan_gossip::TrackName;
use banyan_media::{
    TrackDemuxer,
    rtsp::{Message, Messages, Request, Sender, parameter},
};
use banyan_runtime::{Node, NodeError, Start, service::Service, video::Watching};
use banyan_system::{
    guessing::WRONG_SECRET_DELAY,
    logging,
    ports::{self, Clients},
    random,
    text::percent_decode,
};
use futures::future::BoxFuture;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::digest::Challenge;
use crate::{
    accept::accept_all,
    source::{FIRST_PICTURE_TIMEOUT, Source, SourceEvent},
};

/// Maximum number of concurrent clients. Each holds what a viewer of `.ts` does.
const CLIENTS_MAX: usize = 64;
/// The time from the connection to `PLAY`, and the time for which a client may take no data.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval of RTCP for a stream without data.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
const METHODS: &str = "Public: OPTIONS, DESCRIBE, SETUP, PLAY, GET_PARAMETER, SET_PARAMETER, TEARDOWN\r\n";

/// A TCP port from which players fetch tracks.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    password: Option<Arc<str>>,
    clients: Clients,
}

impl Server {
    /// Listens on `address`. With a `password`, clients must log in by Digest, with any user name. Without one, the
    /// port serves only the node's owner, unless it `is_anonymous`.
    pub async fn bind(address: SocketAddr, password: Option<&str>, is_anonymous: bool) -> io::Result<Self> {
        let (listener, password) = (TcpListener::bind(address).await?, password.filter(|text| !text.is_empty()));
        let address = listener.local_addr()?;
        logging::info!("players can fetch tracks from rtsp://{address}");
        let clients = Clients::of(password.is_some(), is_anonymous);
        clients.log_restriction("rtsp", address, "http-password");
        Ok(Self { listener, password: password.map(Arc::from), clients })
    }

    /// Serves clients until `stop` is cancelled.
    async fn serve(self, node: Node, stop: CancellationToken) {
        let serve = |stream: TcpStream, from: SocketAddr| {
            let needs_login = !self.clients.need_no_secret(ports::is_owner(&stream));
            let serving = serve_client(stream, node.clone(), self.password.clone(), needs_login);
            async move {
                if let Err(error) = serving.await {
                    logging::debug!(%from, "an RTSP session ended: {error}");
                }
            }
        };
        accept_all(&self.listener, "a player", CLIENTS_MAX, stop.cancelled(), serve).await;
    }
}

impl Service for Server {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.serve(node, stop))
    }
}

/// The state of one connection.
struct Client {
    node: Node,
    password: Option<Arc<str>>,
    /// Whether the client is served only with the password. If the port has none, it is not served at all.
    needs_login: bool,
    /// A random text: the nonce of the challenge, and the id of the session.
    nonce: String,
    track: Option<Track>,
    /// The wall time of `PLAY`, since 1970.
    began: Option<Duration>,
    watching: Option<Watching>,
    /// Whether `TEARDOWN` was accepted.
    has_left: bool,
}

struct Track {
    name: TrackName,
    source: Source,
    demuxer: TrackDemuxer,
    sender: Sender,
}

/// The headers and body of a response with status 200, or another status with its headers.
type Reply = Result<(String, String), (&'static str, String)>;

async fn serve_client(
    mut stream: TcpStream,
    node: Node,
    password: Option<Arc<str>>,
    needs_login: bool,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // While a track pauses, only this detects a dead client.
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(CLIENT_TIMEOUT))?;
    let nonce = data_encoding::HEXLOWER.encode(&random()?[..12]);
    let mut client =
        Client { node, password, needs_login, nonce, track: None, began: None, watching: None, has_left: false };
    let mut reports = interval(REPORT_INTERVAL);
    reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut messages, mut buffer, deadline) = (Messages::default(), [0; 4096], Instant::now() + CLIENT_TIMEOUT);
    loop {
        let (mut out, mut is_over, mut is_report_due) = (Vec::new(), false, false);
        if let Some(message) = messages.next_message().map_err(io::Error::other)? {
            let Message::Request(request) = message else { continue };
            out.extend(client.answer(&request).await.bytes());
            is_over = client.has_left;
        } else {
            let playing = client.track.as_mut().filter(|_| client.began.is_some());
            let is_playing = playing.is_some();
            tokio::select! {
                length = stream.read(&mut buffer) => match length? {
                    0 => return Ok(()),
                    length => messages.push(&buffer[..length]),
                },
                Some(goes_on) = async { Some(playing?.read().await) } => is_over = !goes_on?,
                _ = reports.tick(), if is_playing => is_report_due = true,
                () = sleep_until(deadline), if !is_playing => return Err(io::ErrorKind::TimedOut.into()),
            }
        }
        if let (Some(track), Some(began)) = (&mut client.track, client.began) {
            is_over |= track.sender.write(&mut track.demuxer, began, &mut out).is_err();
            if is_report_due {
                track.sender.keep_alive(&mut out);
            }
        }
        timeout(CLIENT_TIMEOUT, stream.write_all(&out)).await??;
        if is_over {
            return stream.shutdown().await;
        }
    }
}

impl Track {
    /// Takes the next object. Returns `false` at the end of the track. Cancel-safe.
    async fn read(&mut self) -> io::Result<bool> {
        let event = self.source.next().await;
        event.feed(&mut self.demuxer).map_err(io::Error::other)?;
        Ok(!matches!(event, SourceEvent::End) || self.source.await_return())
    }

    /// Subscribes, and waits until the streams are known. The error is a status.
    async fn open(node: &Node, name: TrackName) -> Result<Self, &'static str> {
        let refused = |error| {
            if matches!(error, NodeError::Forbidden { .. }) { "403 Forbidden" } else { "503 Service Unavailable" }
        };
        let mut source = Source::open_for_viewer(node, name.clone(), Start::Latest).await.map_err(refused)?;
        let mut demuxer = TrackDemuxer::default();
        loop {
            let event = source.next().await;
            event.feed(&mut demuxer).map_err(|_| "415 Unsupported Media Type")?;
            match Sender::begin(&mut demuxer, fastrand::u32(..)).map_err(|_| "415 Unsupported Media Type")? {
                Some(sender) => return Ok(Self { name, source, demuxer, sender }),
                None if matches!(event, SourceEvent::End) => return Err("404 Not Found"),
                None => {}
            }
        }
    }
}

impl Client {
    async fn answer(&mut self, request: &Request) -> String {
        match self.reply(request).await {
            Ok((headers, body)) => request.response("200 OK", &headers, &body),
            Err((status, headers)) => request.response(status, &headers, ""),
        }
    }

    async fn reply(&mut self, request: &Request) -> Reply {
        let refusal = |status| (status, String::new());
        let session = format!("Session: {};timeout=60\r\n", self.nonce);
        self.check_headers(request)?;
        match &*request.method {
            "OPTIONS" => return Ok((METHODS.to_owned(), String::new())),
            // Without a body the request only keeps the session alive.
            "SET_PARAMETER" if request.has_body => return Err(refusal("451 Parameter Not Understood")),
            "GET_PARAMETER" | "SET_PARAMETER" | "TEARDOWN" => {
                self.has_left = request.method == "TEARDOWN";
                return Ok((session, String::new()));
            }
            "DESCRIBE" | "SETUP" | "PLAY" => self.check_login(request).await?,
            _ => return Err(("405 Method Not Allowed", METHODS.replace("Public", "Allow"))),
        }
        let (base, name, index) = split_url(&request.url).ok_or_else(|| refusal("404 Not Found"))?;
        if self.track.as_ref().is_none_or(|track| track.name != name) {
            if self.began.is_some() || request.method == "PLAY" {
                return Err(refusal("455 Method Not Valid in This State"));
            }
            let opened = timeout(FIRST_PICTURE_TIMEOUT, Track::open(&self.node, name)).await;
            self.track = Some(opened.unwrap_or(Err("404 Not Found")).map_err(refusal)?);
        }
        let Track { name, sender, .. } = self.track.as_mut().expect("it has just been opened");
        match &*request.method {
            "DESCRIBE" => {
                Ok((format!("Content-Base: {base}/\r\nContent-Type: application/sdp\r\n"), sender.describe()))
            }
            "SETUP" => {
                let mut offers = request.header("transport").unwrap_or_default().split(',');
                let offer = offers.find(|offer| offer.trim().starts_with("RTP/AVP/TCP"));
                let offer = offer.ok_or_else(|| refusal("461 Unsupported Transport"))?;
                let named = parameter(offer, "interleaved").and_then(|pair| pair.split('-').next()?.parse::<u8>().ok());
                let channel = named.filter(|channel| *channel < u8::MAX).unwrap_or(2 * u8::from(index > 0));
                if !sender.set_up(index, channel) {
                    return Err(refusal("404 Not Found"));
                }
                Ok((
                    format!("{session}Transport: RTP/AVP/TCP;unicast;interleaved={channel}-{}\r\n", channel + 1),
                    String::new(),
                ))
            }
            // A repeated `PLAY` changes nothing.
            _ if self.began.is_some() => Ok((session, String::new())),
            _ => {
                let streams: Vec<String> =
                    sender.streams().map(|index| format!("url={base}/stream={index};seq=0;rtptime=0")).collect();
                if streams.is_empty() {
                    return Err(refusal("455 Method Not Valid in This State"));
                }
                self.watching = Some(self.node.video().add_viewer(name.clone()));
                self.began = Some(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
                Ok((format!("{session}Range: npt=0.000-\r\nRTP-Info: {}\r\n", streams.join(",")), String::new()))
            }
        }
    }

    /// Refuses every extension (RFC 2326, 12.32), and a session other than that of this connection (12.37).
    fn check_headers(&self, request: &Request) -> Result<(), (&'static str, String)> {
        let required: Vec<&str> = request.headers("require").filter(|tags| !tags.is_empty()).collect();
        if !required.is_empty() {
            let tags = required.join(", ").replace(char::is_control, "");
            return Err(("551 Option not supported", format!("Unsupported: {tags}\r\n")));
        }
        match request.header("session").and_then(|session| session.split(';').next()).map(str::trim) {
            Some(id) if !id.is_empty() && id != self.nonce => Err(("454 Session Not Found", String::new())),
            _ => Ok(()),
        }
    }

    /// Checks the login. The nonce belongs to this connection, so an answer that was overheard is of no use on another.
    async fn check_login(&mut self, request: &Request) -> Result<(), (&'static str, String)> {
        if !self.needs_login {
            return Ok(());
        }
        let Some(password) = &self.password else {
            // Players show only the status line.
            return Err(("403 Forbidden: the node needs http-password or --anonymous rtsp", String::new()));
        };
        let challenge = format!("Digest realm=\"Banyan\", nonce=\"{}\"", self.nonce);
        if let Some(given) =
            request.header("authorization").and_then(|header| Challenge::read(header).into_iter().next())
        {
            let [user, url, response] =
                ["username", "uri", "response"].map(|name| given.value(name).unwrap_or_default());
            let right = Challenge::read(&challenge).remove(0).answer((user, password), &request.method, url, "");
            let right = Challenge::read(&right).remove(0);
            // Hashes are compared in constant time.
            if right
                .value("response")
                .is_some_and(|right| blake3::hash(right.as_bytes()) == blake3::hash(response.as_bytes()))
            {
                return Ok(());
            }
            sleep(WRONG_SECRET_DELAY).await;
        }
        Err(("401 Unauthorized", format!("WWW-Authenticate: {challenge}\r\n")))
    }
}

/// Splits a URL into that of the track without a login or query, the track, and the index of the stream.
fn split_url(url: &str) -> Option<(String, TrackName, usize)> {
    let (url, index) = match url.rsplit_once("/stream=") {
        Some((url, index)) => (url, index.split('?').next()?.parse().ok()?),
        None => (url, 0),
    };
    let url = Url::parse(url).ok()?;
    let (path, port) = (url.path().trim_matches('/'), url.port().map(|port| format!(":{port}")).unwrap_or_default());
    let name = TrackName::new(&percent_decode(path)?).ok()?;
    Some((format!("rtsp://{}{port}/{path}", url.host_str()?), name, index))
}
