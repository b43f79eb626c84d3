//! `banyan publish --play`, `--loop` and `--service`.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use banyan_media::unstable::PlaybackError;
use banyan_video::ingest::{film, input::Input};
use clap::Args;

use super::{
    exit::{Failure, Outcome},
    source::{Source, cannot_read},
};

#[derive(Debug, Args)]
pub(crate) struct Play {
    /// Play the file in real time, as a live stream: MP4, MOV, MPEG-TS, FLV, WebM or Matroska
    #[arg(long, requires = "source", conflicts_with_all = ["framing", "object_size"])]
    play: bool,
    /// Play the file in a loop
    #[arg(long = "loop", requires = "play")]
    repeats: bool,
    /// Publish only the program with this number from an MPEG-TS multiplex
    #[arg(long, value_name = "N", conflicts_with_all = ["framing", "play"])]
    service: Option<u16>,
}

/// A media file to publish in real time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Film {
    path: PathBuf,
    repeats: bool,
}

impl Play {
    /// Whether a file is played in real time.
    pub(super) const fn is_film(&self) -> bool {
        self.play
    }

    /// Applies these flags to `source`.
    pub(super) fn apply(&self, source: Source) -> Outcome<Source> {
        match (source, self.service) {
            (Source::File(path), _) if self.play => Ok(Source::Play(Film { path, repeats: self.repeats })),
            _ if self.play => {
                Err(Failure::usage("--play takes a file", "a live source sets its own pace: omit --play"))
            }
            (source, Some(number)) => Ok(Source::Service(Box::new(source), number)),
            (source, None) => Ok(source),
        }
    }
}

impl Film {
    /// Begins to play. A file that cannot be played fails here, before anything is published.
    pub(super) fn open(&self, say: fn(&str)) -> Outcome<Input> {
        let file = File::open(&self.path).map_err(|error| cannot_read(&self.path.display().to_string(), &error))?;
        film::play(file, self.repeats, say).map_err(|error| unplayable(&self.path, &error))
    }
}

fn unplayable(path: &Path, error: &PlaybackError) -> Failure {
    let hint = "let a program convert it: banyan publish TRACK -- ffmpeg -re -i FILE -c:v libx264 -c:a aac -f mpegts -";
    Failure::usage(format!("cannot play {}: {error}", path.display()), hint)
}
