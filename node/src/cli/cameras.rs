//! Sources that `banyan run --source` publishes by itself, for as long as the node runs.

use std::{collections::BTreeSet, io, time::Duration};

use banyan_gossip::TrackName;
use banyan_video::ingest::restart::is_permanent;
use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    args::Secret,
    exit::{Failure, Outcome},
    source::Source,
};
use crate::{Node, NodeError, PublishOptions, Publisher, media::Cutter};

/// A source that is silent for this long counts as gone. Cameras have a shorter timeout of their own.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(7);
/// Largest object, in bytes.
const OBJECT_BYTES: usize = 64 * 1024;
const HINT: &str = "write \"cam/door = rtsp://HOST/PATH\" or \"cam/yard = udp://0.0.0.0:5000\"";

/// A track and its source.
#[derive(Debug)]
pub(super) struct Feed {
    track: TrackName,
    source: Source,
}

/// Parses settings like `cam/door = rtsp://…`. Errors never quote a setting, since it may contain a password.
pub(super) fn parse_feeds(settings: &[Secret]) -> Outcome<Vec<Feed>> {
    let mut tracks = BTreeSet::new();
    let mut read = |Secret(text): &Secret| {
        let (track, source) = text.split_once('=').ok_or_else(|| Failure::usage("a source has no track", HINT))?;
        let track = TrackName::new(track.trim())
            .map_err(|_| Failure::usage("a source has no valid name of a track before its =", HINT))?;
        let source = Source::new(Some(&source.trim().into()), &[]).map_err(|mut failure| {
            failure.view.message = format!("the source of {track}: {}", failure.view.message);
            failure
        })?;
        if !matches!(source, Source::Rtsp(_) | Source::Udp(_)) {
            let message = format!("the source of {track} is neither rtsp:// nor udp://");
            return Err(Failure::usage(message, "publish anything else with `banyan publish`"));
        }
        if !tracks.insert(track.clone()) {
            return Err(Failure::usage(format!("{track} has two sources"), "give each a track of its own"));
        }
        Ok(Feed { track, source })
    };
    settings.iter().map(&mut read).collect()
}

/// Publishes all `feeds` until `stop` is cancelled.
pub(super) async fn publish(node: Node, feeds: Vec<Feed>, stop: CancellationToken) {
    let tasks = TaskTracker::new();
    for feed in feeds {
        tasks.spawn(stop.clone().run_until_cancelled_owned(feed.run(node.clone())));
    }
    tasks.close();
    tasks.wait().await;
}

impl Feed {
    /// Publishes the source, and restarts it whenever it fails. Logs each start and stop, but not every failed retry.
    async fn run(self, node: Node) {
        let (mut backoff, mut last_error) = (self.source.backoff(), String::new());
        loop {
            let begun = Instant::now();
            let mut has_started = false;
            let error = match self.source.open(|text| tracing::warn!("{text}")).await {
                Ok((mut input, failure)) => self.publish_once(&node, &mut input, failure, &mut has_started).await,
                Err(failure) => io::Error::other(failure.view.message),
            };
            let text = error.to_string();
            if !has_started && (last_error.is_empty() || is_permanent(&error) && last_error != text) {
                tracing::warn!(track = %self.track, "the source does not come, and is tried again and again: {text}");
            }
            last_error = text;
            sleep(backoff.after_run(begun.elapsed(), &error)).await;
        }
    }

    /// Publishes the source until it fails, and returns the reason.
    async fn publish_once(
        &self,
        node: &Node,
        input: &mut mpsc::Receiver<Bytes>,
        failure: oneshot::Receiver<io::Error>,
        has_started: &mut bool,
    ) -> io::Error {
        while let Some(first) = input.recv().await {
            let publisher = match node.publish(self.track.clone(), PublishOptions::default()).await {
                Ok(publisher) => publisher.interrupt_on_drop(),
                Err(error) => return io::Error::other(error),
            };
            *has_started = true;
            tracing::info!(track = %self.track, "the source has come");
            if let Err(error) = forward(publisher, first, input).await {
                tracing::warn!(track = %self.track, "the source cannot be published: {error}");
                return io::Error::other(error);
            }
            if !input.is_closed() {
                tracing::warn!(track = %self.track, "the source has gone: nothing comes any more");
            }
        }
        let error = failure.await.unwrap_or_else(|_| io::ErrorKind::UnexpectedEof.into());
        if *has_started {
            tracing::warn!(track = %self.track, "the source has gone: {error}");
        }
        error
    }
}

/// Publishes `input` until it ends or times out.
async fn forward(mut publisher: Publisher, first: Bytes, input: &mut mpsc::Receiver<Bytes>) -> Result<(), NodeError> {
    let (mut cutter, mut next) = (Cutter::new(OBJECT_BYTES), Some(first));
    while let Some(chunk) = next {
        cutter.push(chunk);
        while let Some(piece) = cutter.next_piece() {
            publisher.send_marked(piece.payload, piece.mark).await?;
        }
        next = timeout(SILENCE_TIMEOUT, input.recv()).await.unwrap_or_default();
    }
    while let Some(piece) = cutter.finish() {
        publisher.send_marked(piece.payload, piece.mark).await?;
    }
    publisher.pause().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_feeds(settings: &[&str]) -> Result<Vec<String>, String> {
        let settings: Vec<Secret> = settings.iter().map(|text| Secret((*text).to_owned())).collect();
        let feeds = super::parse_feeds(&settings).map_err(|failure| failure.view.message)?;
        Ok(feeds.iter().map(|feed| format!("{} {:?}", feed.track, feed.source)).collect())
    }

    #[test]
    fn sources_have_a_track_and_an_address() {
        let sources = ["cam/door = rtsp://a:b=c@camera/1", "cam/yard=udp://0.0.0.0:5000"];
        assert_eq!(
            parse_feeds(&sources).expect("they are valid"),
            ["cam/door Rtsp(rtsp://camera)", "cam/yard Udp(0.0.0.0:5000)"]
        );
    }

    #[test]
    fn what_is_no_source_is_refused_without_repeating_it() {
        for wrong in [
            &["rtsp://a:secret@camera/1"][..],
            &["rtsp://a:secret@camera/1?x=1"],
            &["cam = rtsp://a:secret@/1"],
            &["a..b = rtsp://a:secret@camera/1"],
            &["cam = film.ts"],
            &["cam = -"],
            &["cam = http://a:secret@camera/1"],
            &["cam = udp://secret"],
            &["cam = udp://127.0.0.1:1", "cam = udp://127.0.0.1:2"],
        ] {
            let message = parse_feeds(wrong).expect_err("it is wrong");
            assert!(!message.contains("secret") || wrong[0].contains("udp://secret"), "{message}");
        }
    }
}
