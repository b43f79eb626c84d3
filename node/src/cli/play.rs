//! `banyan publish --play`, `--loop` and `--service`: plays a media file in real time, or selects an MPEG-TS service.

use clap::Args;

use crate::client::{
    Failure, Outcome,
    source::{MediaFile, Source},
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

impl Play {
    /// Applies these flags to `source`.
    pub(super) fn apply(&self, source: Source) -> Outcome<Source> {
        match (source, self.service) {
            (Source::File(path), _) if self.play => Ok(Source::Play(MediaFile { path, repeats: self.repeats })),
            _ if self.play => {
                Err(Failure::usage("--play takes a file", "a live source sets its own pace: omit --play"))
            }
            (source, Some(number)) => Ok(Source::Service(Box::new(source), number)),
            (source, None) => Ok(source),
        }
    }
}
