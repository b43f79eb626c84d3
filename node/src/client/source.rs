//! The sources of `banyan publish`: standard input, a file, MPEG-TS over UDP, a camera, or a program's output.

use std::{
    ffi::OsString,
    fs::File,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use banyan_media::PlaybackError;
use banyan_video::{
    ingest::{
        film,
        input::{self, Input},
        restart::RestartPauses,
    },
    rtsp::RtspAddress,
};

use super::{Exit, Failure, Outcome, pipe};

/// Where a track comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    Stdin,
    File(PathBuf),
    Udp(SocketAddr),
    Rtsp(RtspAddress),
    Program(Vec<OsString>),
    Play(MediaFile),
    /// One service (program) of another source's MPEG-TS, selected by its number.
    Service(Box<Self>, u16),
}

impl Source {
    /// The source that the arguments name.
    pub(crate) fn new(source: Option<&OsString>, program: &[OsString]) -> Outcome<Self> {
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
                        format!("{address:?} is not an address"),
                        "write udp://127.0.0.1:5000 or udp://239.0.0.1:5000",
                    )
                })
            }
            Some(("rtsp", _)) if cfg!(feature = "video") => {
                let address = RtspAddress::new(source.to_str().unwrap_or_default());
                address.map(Self::Rtsp).map_err(|error| Failure::usage(error.to_string(), "put quotes around it"))
            }
            Some((scheme, _)) => {
                let message = format!("{scheme}:// cannot be read directly");
                let hint = "let a program read it: banyan publish TRACK -- ffmpeg -i URL -c copy -f mpegts -";
                Err(Failure::usage(message, hint))
            }
            None => Ok(Self::File(source.into())),
        }
    }

    /// Whether the source is restarted after a failure. If so, the publication does not start until the source produces data.
    pub(crate) fn is_restartable(&self) -> bool {
        match self {
            Self::Stdin | Self::File(_) | Self::Udp(_) | Self::Play(_) => false,
            Self::Service(source, _) => source.is_restartable(),
            Self::Rtsp(_) => true,
            Self::Program(_) => true,
        }
    }

    /// Whether the source is audio or video in real time, whatever its first bytes are.
    pub(crate) const fn is_live(&self) -> bool {
        matches!(self, Self::Udp(_) | Self::Rtsp(_) | Self::Play(_) | Self::Service(..))
    }

    /// Whether the source is a program's output.
    pub(crate) fn is_program(&self) -> bool {
        match self {
            Self::Service(source, _) => source.is_program(),
            source => matches!(source, Self::Program(_)),
        }
    }

    /// Fails if the source is a file that does not exist. The file is not opened, since a named pipe would wait.
    pub(crate) fn check_exists(&self) -> Outcome {
        match self {
            Self::File(path) => {
                path.metadata().map(drop).map_err(|error| cannot_read(&path.display().to_string(), &error))
            }
            Self::Service(source, _) => source.check_exists(),
            _ => Ok(()),
        }
    }

    pub(crate) fn backoff(&self) -> RestartPauses {
        if matches!(self, Self::Program(_)) { RestartPauses::of_program() } else { RestartPauses::of_camera() }
    }

    /// Starts reading. Notices for the user are passed to `say`.
    pub(crate) async fn open(&self, say: fn(&str)) -> Outcome<Input> {
        Ok(input::with_playback_warnings(self.read(say).await?, say))
    }

    async fn read(&self, say: fn(&str)) -> Outcome<Input> {
        match self {
            Self::Stdin => Ok(pipe::stdin()),
            Self::File(path) => {
                let file = File::open(path).map_err(|error| cannot_read(&path.display().to_string(), &error))?;
                Ok(pipe::read(move || Ok(file)))
            }
            Self::Udp(address) => {
                input::udp(*address).await.map_err(|error| cannot_read(&format!("udp://{address}"), &error))
            }
            Self::Rtsp(address) => Ok(input::camera(address.clone(), say)),
            Self::Program(words) => program(words),
            Self::Play(film) => film.open(say),
            Self::Service(source, number) => Ok(input::service(Box::pin(source.read(say)).await?, *number)),
        }
    }
}

/// A media file to publish in real time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MediaFile {
    pub(crate) path: PathBuf,
    pub(crate) repeats: bool,
}

impl MediaFile {
    /// Begins to play. A file that cannot be played fails here, before anything is published.
    fn open(&self, say: fn(&str)) -> Outcome<Input> {
        let file = File::open(&self.path).map_err(|error| cannot_read(&self.path.display().to_string(), &error))?;
        film::play(file, self.repeats, say).map_err(|error| unplayable(&self.path, &error))
    }
}

fn unplayable(path: &Path, error: &PlaybackError) -> Failure {
    let hint = "let a program convert it: banyan publish TRACK -- ffmpeg -re -i FILE -c:v libx264 -c:a aac -f mpegts -";
    Failure::usage(format!("cannot play {}: {error}", path.display()), hint)
}

fn program(words: &[OsString]) -> Outcome<Input> {
    let (name, arguments) = words.split_first().expect("clap gives none instead of an empty list");
    input::program(name, arguments).map_err(|error| {
        let message = format!("cannot start {}: {error}", name.display());
        Failure::new(Exit::NotFound, message, "is it installed? its name and arguments follow --")
    })
}

fn cannot_read(what: &str, error: &io::Error) -> Failure {
    let exit = match error.kind() {
        io::ErrorKind::NotFound => Exit::NotFound,
        io::ErrorKind::PermissionDenied => Exit::Denied,
        io::ErrorKind::AddrInUse => Exit::Conflict,
        _ => Exit::Usage,
    };
    Failure::new(
        exit,
        format!("cannot read {what}: {error}"),
        "give a file, udp://IP:PORT, or a program after --; `banyan put TOPIC VALUE` writes one message",
    )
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
}
