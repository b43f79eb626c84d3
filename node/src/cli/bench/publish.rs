//! `banyan bench publish`: publishes numbered objects on a track of a running mesh.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use super::{
    args,
    generator::{Clock, Generator},
    report::{per_second, rounded},
    show,
};
use crate::{
    client::{Exit, Failure, Outcome, runs::mode_name, signals::Signals},
    views::reports::{BenchResults, Publish},
};

/// Objects that are due at the same time are batched until the batch reaches this many bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// The timeout for the node to accept the publication.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn publish(args: args::Publish) -> Outcome {
    let args::Publish { track, at, load, format } = args;
    load.check()?;
    let client = at.client()?;
    let mut signals = Signals::listen()?;
    let (chunks, queue) = mpsc::channel(2);
    let mode = mode_name(load.mode);
    let mut publication = client.publish(format!("/v1/tracks/{track}/publish?framing=length&mode={mode}"), queue);
    tokio::select! {
        accepted = timeout(ACCEPT_TIMEOUT, publication.accepted()) => accepted.map_err(|_| {
            Failure::new(Exit::Timeout, "the node did not accept the track in time", "is its machine overloaded? try again")
        })??,
        () = signals.next() => return Err(interrupted("before anything was published", "let it start")),
    }

    let start = Instant::now();
    let sending = send_objects(Generator::start(&load, Clock::new()), &chunks);
    let is_interrupted = tokio::select! {
        failure = publication.failure() => return Err(failure),
        () = sending => false,
        () = signals.next() => true,
    };
    drop(chunks);
    let published = tokio::select! {
        answer = publication.answer() => answer?,
        () = signals.next() => {
            return Err(interrupted("before the node had taken everything", "wait, or interrupt once only"));
        }
    };
    let seconds = start.elapsed().as_secs_f64();
    let found = Publish {
        track: track.to_string(),
        mode: load.mode,
        size: load.size,
        rate: load.rate,
        sent: published.objects,
        seconds: rounded(seconds),
        objects_per_s: per_second(published.objects as f64, seconds),
        mb_per_s: per_second(published.bytes as f64 / 1e6, seconds),
    };
    show(format, is_interrupted, BenchResults::Publish(found))
}

/// Sends objects for the duration of the benchmark, batching those that are already due.
async fn send_objects(mut generator: Generator, chunks: &mpsc::Sender<Bytes>) {
    let length = u32::try_from(generator.size()).expect("objects are at most 16 MiB");
    while generator.wait_until_due().await {
        let mut chunk = BytesMut::new();
        loop {
            chunk.put_u32(length);
            generator.write(&mut chunk);
            if chunk.len() >= BATCH_BYTES || !generator.is_due() {
                break;
            }
        }
        if chunks.send(chunk.freeze()).await.is_err() {
            // The node has rejected the rest of the body; the caller gets the reason from the response.
            return std::future::pending().await;
        }
    }
}

fn interrupted(when: &str, hint: &str) -> Failure {
    Failure::new(Exit::Partial, format!("interrupted {when}"), hint)
}
