//! A media file as a live source.

use std::{fs::File, io, time::Duration};

use banyan_media::{Playback, PlaybackError};
use banyan_system::spawn_blocking;
use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use super::input::{CHUNKS, Input};

/// If playback falls behind by more than this, it resumes at normal speed instead of catching up.
const LAG_MAX: Duration = Duration::from_secs(1);

/// Plays `file` in real time, and with `repeats` again and again. A file that cannot be played fails here.
pub fn play(file: File, repeats: bool, warn_user: fn(&str)) -> Result<Input, PlaybackError> {
    let mut playback = Playback::new(file)?;
    let first = playback.next_part()?;
    let ((parts, mut due), (chunks, queue)) = (mpsc::channel(CHUNKS), mpsc::channel(CHUNKS));
    let (failed, failure) = oneshot::channel();
    spawn_blocking(move || {
        if let Err(error) = read(playback, first, repeats, &parts, warn_user) {
            let _ = failed.send(io::Error::other(error));
        }
    });
    banyan_system::spawn(async move {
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

/// Reads the file and queues its parts in `parts`. Each part has its send time, relative to the start of playback.
fn read(
    mut playback: Playback<File>,
    mut next: Option<(Duration, Bytes)>,
    repeats: bool,
    parts: &mpsc::Sender<(Duration, Bytes)>,
    warn_user: fn(&str),
) -> Result<(), PlaybackError> {
    let mut reported = 0;
    loop {
        for name in playback.left_out().iter().skip(reported) {
            warn_user(&format!("left out: {name}"));
            reported += 1;
        }
        match next.map(|part| parts.blocking_send(part)) {
            Some(Ok(())) => {}
            None if repeats => playback.rewind()?,
            None | Some(Err(_)) => return Ok(()),
        }
        next = playback.next_part()?;
    }
}
