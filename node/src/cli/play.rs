//! `banyan publish --play`, `--loop` and `--service`, and warnings about streams that viewers cannot play.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use banyan_media::unstable::{Inspector, Playback, PlaybackError, Service, Shortfall};
use bytes::Bytes;
use clap::Args;
use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

use super::{
    exit::{Failure, Outcome},
    pipe::CHUNKS,
    source::{Input, Source, cannot_read},
};

/// If playback falls behind by more than this, it resumes at normal speed instead of catching up.
const LAG_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct Play {
    /// Play the file in real time, as a live stream: MP4, MOV, MPEG-TS, FLV, WebM or Matroska
    #[arg(long, requires = "source", conflicts_with_all = ["framing", "object_size"])]
    play: bool,
    /// Play the file again and again
    #[arg(long = "loop", requires = "play")]
    repeats: bool,
    /// Publish only the program with this number of a multiplex of MPEG-TS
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
    /// Applies these flags to `source`.
    pub(super) fn apply(&self, source: Source) -> Outcome<Source> {
        match (source, self.service) {
            (Source::File(path), _) if self.play => Ok(Source::Play(Film { path, repeats: self.repeats })),
            _ if self.play => {
                Err(Failure::usage("--play takes a file", "a live source has its own pace: leave --play out"))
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
        let mut playback = Playback::new(file).map_err(|error| unplayable(&self.path, &error))?;
        let first = playback.next_part().map_err(|error| unplayable(&self.path, &error))?;
        let ((parts, mut due), (chunks, queue)) = (mpsc::channel(CHUNKS), mpsc::channel(CHUNKS));
        let ((failed, failure), repeats) = (oneshot::channel(), self.repeats);
        spawn_blocking(move || {
            if let Err(error) = read(playback, first, repeats, &parts, say) {
                let _ = failed.send(io::Error::other(error));
            }
        });
        tokio::spawn(async move {
            let mut begun = Instant::now();
            while let Some((after, part)) = due.recv().await {
                let late = begun.elapsed().saturating_sub(after);
                if late > LAG_MAX {
                    begun += late;
                }
                sleep_until(begun + after).await;
                if chunks.send(part).await.is_err() {
                    return;
                }
            }
        });
        Ok((queue, failure))
    }
}

/// Reads the file and queues its parts in `parts`. Each part has its send time, relative to the start of playback.
fn read(
    mut playback: Playback<File>,
    mut next: Option<(Duration, Bytes)>,
    repeats: bool,
    parts: &mpsc::Sender<(Duration, Bytes)>,
    say: fn(&str),
) -> Result<(), PlaybackError> {
    let mut said = 0;
    loop {
        for name in playback.left_out().iter().skip(said) {
            say(&format!("left out: {name}"));
            said += 1;
        }
        match next.map(|part| parts.blocking_send(part)) {
            Some(Ok(())) => {}
            None if repeats => playback.rewind()?,
            None | Some(Err(_)) => return Ok(()),
        }
        next = playback.next_part()?;
    }
}

fn unplayable(path: &Path, error: &PlaybackError) -> Failure {
    let hint = "let a program convert it: banyan publish TRACK -- ffmpeg -re -i FILE -c:v libx264 -c:a aac -f mpegts -";
    Failure::usage(format!("cannot play {}: {error}", path.display()), hint)
}

/// Filters an MPEG-TS `input` down to the service (program) with `number`.
pub(super) fn service(input: Input, number: u16) -> Input {
    let mut service = Service::new(number);
    map_chunks(input, move |chunk| service.push(&chunk).map(Bytes::from).map_err(io::Error::other))
}

/// Passes `input` through, and warns once if viewers would not get all of its streams.
pub(super) fn with_playback_warnings(input: Input, say: fn(&str)) -> Input {
    let mut inspector = Inspector::default();
    map_chunks(input, move |chunk| {
        match inspector.push(&chunk) {
            Some(Shortfall::WholeMp4) => say(
                "this MP4 is not in fragments and goes out as a file; to show it to viewers: banyan publish TRACK FILE --play",
            ),
            Some(Shortfall::LeftOut(names)) => say(&format!("left out for browsers and HLS: {}", names.join(", "))),
            None => {}
        }
        Ok(chunk)
    })
}

/// Applies `map` to each chunk of an input. Dropping the returned input closes the original one.
fn map_chunks((mut input, failure): Input, mut map: impl FnMut(Bytes) -> io::Result<Bytes> + Send + 'static) -> Input {
    let ((chunks, queue), (failed, mapped_failure)) = (mpsc::channel(1), oneshot::channel());
    tokio::spawn(async move {
        let mapping = async {
            while let Some(chunk) = input.recv().await {
                let chunk = map(chunk)?;
                if !chunk.is_empty() && chunks.send(chunk).await.is_err() {
                    return Ok(());
                }
            }
            failure.await.map_or(Ok(()), Err)
        };
        let result = tokio::select! {
            result = mapping => result,
            () = chunks.closed() => Ok(()),
        };
        if let Err(error) = result {
            let _ = failed.send(error);
        }
    });
    (queue, mapped_failure)
}
