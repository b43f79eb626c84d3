//! The sources of `banyan publish`: standard input, a file, MPEG-TS over UDP, a camera, or a program's output.

use std::{
    ffi::OsString,
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use banyan_gossip::unstable::Backoff;
use banyan_media::unstable::rtsp::without_rtp;
use banyan_system::platform::network::bound_for_group;
use banyan_video::rtsp::{Camera, RtspAddress, RtspError};
use bytes::{Bytes, BytesMut};
use tokio::{
    io::AsyncReadExt,
    net::UdpSocket,
    process::Command,
    sync::{mpsc, oneshot},
};

use super::{
    exit::{Exit, Failure, Outcome},
    pipe::{self, CHUNKS, READ_BYTES},
    play::{self, Film},
};

/// Largest datagram, in bytes.
const DATAGRAM_BYTES: usize = 64 * 1024;
/// The initial delay before a source is restarted.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// The maximum delay before a program is restarted.
const PROGRAM_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The maximum delay before reconnecting to a camera. It is short, so that the picture returns quickly.
const CAMERA_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The pause after a permanent error. Cameras lock out clients that keep trying a wrong password.
const PERMANENT_ERROR_PAUSE: Duration = Duration::from_secs(60);
/// If a source has run for at least this long, the backoff is reset to its minimum.
const BACKOFF_RESET: Duration = Duration::from_secs(10);

/// Where a track comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    Stdin,
    File(PathBuf),
    Udp(SocketAddr),
    Rtsp(RtspAddress),
    Program(Vec<OsString>),
    Play(Film),
    /// One service (program) of another source's MPEG-TS, selected by its number.
    Service(Box<Self>, u16),
}

/// An open source: a queue of its chunks, and a channel for a read error. The queue closes when the source ends or fails.
pub(super) type Input = (mpsc::Receiver<Bytes>, oneshot::Receiver<io::Error>);

impl Source {
    /// The source that the arguments name.
    pub(super) fn new(source: Option<&OsString>, program: &[OsString]) -> Outcome<Self> {
        if !program.is_empty() {
            return Ok(Self::Program(program.to_vec()));
        }
        let Some(source) = source.filter(|source| *source != "-") else { return Ok(Self::Stdin) };
        match source.to_str().and_then(|source| source.split_once("://")) {
            Some(("udp", address)) => {
                let address = address.trim_start_matches('@');
                let all = address.strip_prefix(':').map(|port| format!("0.0.0.0:{port}"));
                let parsed = all.as_deref().unwrap_or(address).parse();
                parsed.map(Self::Udp).map_err(|_| {
                    Failure::usage(
                        format!("{address:?} is no address"),
                        "write udp://127.0.0.1:5000 or udp://239.0.0.1:5000",
                    )
                })
            }
            Some(("rtsp", _)) if cfg!(feature = "video") => {
                let address = RtspAddress::new(source.to_str().unwrap_or_default());
                address.map(Self::Rtsp).map_err(|error| Failure::usage(error.to_string(), "put quotes around it"))
            }
            Some((scheme, _)) => {
                let message = format!("{scheme}:// cannot be read by itself");
                let hint = "let a program read it: banyan publish TRACK -- ffmpeg -i URL -c copy -f mpegts -";
                Err(Failure::usage(message, hint))
            }
            None => Ok(Self::File(source.into())),
        }
    }

    /// Whether the source is restarted after a failure. If so, the publication does not start until the source produces data.
    pub(super) fn is_restartable(&self) -> bool {
        match self {
            Self::Stdin | Self::File(_) | Self::Udp(_) | Self::Play(_) => false,
            Self::Service(source, _) => source.is_restartable(),
            Self::Rtsp(_) => true,
            Self::Program(_) => true,
        }
    }

    /// Whether the source is a program's output.
    pub(super) fn is_program(&self) -> bool {
        match self {
            Self::Service(source, _) => source.is_program(),
            source => matches!(source, Self::Program(_)),
        }
    }

    /// Fails if the source is a file that does not exist. The file is not opened, since a named pipe would wait.
    pub(super) fn check_exists(&self) -> Outcome {
        match self {
            Self::File(path) => {
                path.metadata().map(drop).map_err(|error| cannot_read(&path.display().to_string(), &error))
            }
            Self::Service(source, _) => source.check_exists(),
            _ => Ok(()),
        }
    }

    pub(super) fn backoff(&self) -> RestartPauses {
        let longest = if matches!(self, Self::Program(_)) { PROGRAM_BACKOFF_MAX } else { CAMERA_BACKOFF_MAX };
        RestartPauses(Backoff::new((BACKOFF_MIN, longest)))
    }

    /// Starts reading. Notices for the user are passed to `say`.
    pub(super) async fn open(&self, say: fn(&str)) -> Outcome<Input> {
        Ok(play::with_playback_warnings(self.read(say).await?, say))
    }

    async fn read(&self, say: fn(&str)) -> Outcome<Input> {
        match self {
            Self::Stdin => Ok(pipe::stdin()),
            Self::File(path) => {
                let file = File::open(path).map_err(|error| cannot_read(&path.display().to_string(), &error))?;
                Ok(pipe::read(move || Ok(file)))
            }
            Self::Udp(address) => udp(*address).await.map_err(|error| cannot_read(&format!("udp://{address}"), &error)),
            Self::Rtsp(address) => Ok(camera(address.clone(), say)),
            Self::Program(words) => program(words),
            Self::Play(film) => film.open(say),
            Self::Service(source, number) => Ok(play::service(Box::pin(source.read(say)).await?, *number)),
        }
    }
}

/// Whether a retry would probably fail with `error` again: access is denied, or the stream is missing or unsupported.
pub(super) fn is_permanent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound | io::ErrorKind::Unsupported)
}

/// The exponential backoff between restarts of a source.
#[derive(Debug)]
pub(super) struct RestartPauses(Backoff);

impl RestartPauses {
    /// The pause before restarting a source that ran for `ran` and ended with `error`.
    pub(super) fn after_run(&mut self, ran: Duration, error: &io::Error) -> Duration {
        if ran >= BACKOFF_RESET {
            self.0.reset();
        }
        let pause = self.0.wait();
        self.0.fail();
        // Retry "not found" soon: an RTSP server may offer a path only while a camera is feeding that path.
        if is_permanent(error) && error.kind() != io::ErrorKind::NotFound { PERMANENT_ERROR_PAUSE } else { pause }
    }
}

async fn udp(address: SocketAddr) -> io::Result<Input> {
    let bound = match address.ip() {
        IpAddr::V4(ip) if ip.is_multicast() => {
            let socket = UdpSocket::bind((bound_for_group(ip.into()), address.port())).await?;
            socket.join_multicast_v4(ip, Ipv4Addr::UNSPECIFIED)?;
            socket
        }
        IpAddr::V6(ip) if ip.is_multicast() => {
            let socket = UdpSocket::bind((bound_for_group(ip.into()), address.port())).await?;
            socket.join_multicast_v6(&ip, 0)?;
            socket
        }
        _ => UdpSocket::bind(address).await?,
    };
    let (chunks, queue) = mpsc::channel(CHUNKS);
    let (failed, failure) = oneshot::channel();
    tokio::spawn(async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(DATAGRAM_BYTES);
            match bound.recv_buf(&mut buffer).await {
                Ok(_) => {
                    let datagram = buffer.split().freeze();
                    if chunks.send(datagram.slice_ref(without_rtp(&datagram))).await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    let _ = failed.send(error);
                    return;
                }
            }
        }
    });
    Ok((queue, failure))
}

fn camera(address: RtspAddress, say: fn(&str)) -> Input {
    let (chunks, queue) = mpsc::channel(CHUNKS);
    let (failed, failure) = oneshot::channel();
    tokio::spawn(async move {
        let reading = async {
            let mut camera = Camera::open(&address).await?;
            let mut said = 0;
            loop {
                if let Some(names @ [_, ..]) = camera.left_out().get(said..) {
                    say(&format!("{address} also has {}, which is left out", names.join(" and ")));
                    said += names.len();
                }
                if chunks.send(camera.next().await?).await.is_err() {
                    return Ok::<(), RtspError>(());
                }
            }
        };
        let result = tokio::select! {
            result = reading => result,
            () = chunks.closed() => Ok(()),
        };
        if let Err(error) = result {
            let kind = match error {
                RtspError::Denied(_) => io::ErrorKind::PermissionDenied,
                RtspError::NotFound(_) => io::ErrorKind::NotFound,
                RtspError::Codecs(..) => io::ErrorKind::Unsupported,
                _ => io::ErrorKind::Other,
            };
            let _ = failed.send(io::Error::new(kind, error));
        }
    });
    (queue, failure)
}

fn program(words: &[OsString]) -> Outcome<Input> {
    let (name, arguments) = words.split_first().expect("clap gives none instead of an empty list");
    let mut command = Command::new(name);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| {
        let message = format!("cannot start {}: {error}", name.display());
        Failure::new(Exit::NotFound, message, "is it installed? its name and arguments follow --")
    })?;
    let mut output = child.stdout.take().expect("it is piped");
    let (chunks, queue) = mpsc::channel(CHUNKS);
    let (failed, failure) = oneshot::channel();
    tokio::spawn(async move {
        let reading = async {
            let mut buffer = BytesMut::new();
            loop {
                buffer.reserve(READ_BYTES);
                if output.read_buf(&mut buffer).await? == 0 {
                    return child.wait().await.and_then(check_exit_status);
                }
                if chunks.send(buffer.split().freeze()).await.is_err() {
                    return Ok(());
                }
            }
        };
        // If the receiver is dropped, stop reading, which kills the program.
        let result = tokio::select! {
            result = reading => result,
            () = chunks.closed() => Ok(()),
        };
        if let Err(error) = result {
            let _ = failed.send(error);
        }
    });
    Ok((queue, failure))
}

fn check_exit_status(status: ExitStatus) -> io::Result<()> {
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("the program ended with {status}"))) }
}

pub(super) fn cannot_read(what: &str, error: &io::Error) -> Failure {
    let exit = match error.kind() {
        io::ErrorKind::NotFound => Exit::NotFound,
        io::ErrorKind::PermissionDenied => Exit::Denied,
        io::ErrorKind::AddrInUse => Exit::Conflict,
        _ => Exit::Usage,
    };
    Failure::new(exit, format!("cannot read {what}: {error}"), "name a file, udp://IP:PORT, or a program behind --")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(text: &str) -> Result<Source, String> {
        Source::new(Some(&text.into()), &[]).map_err(|failure| failure.view.message)
    }

    #[test]
    fn sources_are_known_by_their_names() {
        assert_eq!(source("-"), Ok(Source::Stdin));
        assert_eq!(source("film.ts"), Ok(Source::File("film.ts".into())));
        assert_eq!(source("udp://239.0.0.1:5000"), Ok(Source::Udp(([239, 0, 0, 1], 5000).into())));
        assert_eq!(source("udp://@:5000"), Ok(Source::Udp(([0, 0, 0, 0], 5000).into())));
        assert!(source("udp://studio").is_err() && source("srt://camera/1").is_err());
        #[cfg(feature = "video")]
        assert!(matches!(source("rtsp://a:b@camera/1"), Ok(Source::Rtsp(_))) && source("rtsp:///1").is_err());
    }

    #[test]
    fn pauses_grow_and_begin_anew_after_a_good_run() {
        let mut backoff = Source::Program(Vec::new()).backoff();
        let error = io::Error::other("it is gone");
        let short: Vec<Duration> = (0..8).map(|_| backoff.after_run(Duration::ZERO, &error)).collect();
        assert_eq!((short[0], short[1], short[7]), (BACKOFF_MIN, 2 * BACKOFF_MIN, PROGRAM_BACKOFF_MAX));
        assert_eq!(backoff.after_run(BACKOFF_RESET, &error), BACKOFF_MIN);
        assert_eq!(backoff.after_run(BACKOFF_RESET, &io::ErrorKind::PermissionDenied.into()), PERMANENT_ERROR_PAUSE);
    }
}
