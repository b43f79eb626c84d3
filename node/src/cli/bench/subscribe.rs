//! `banyan bench subscribe`: receives a track in a running mesh, and reports losses and latency.

use std::time::Duration;

use banyan_api::records::{Record, RecordReader};
use tokio::time::{Instant, sleep, sleep_until};

use super::{args, check_delivery, generator::Clock, report::delivery_of, show, tally::Tally};
use crate::{
    client::{Exit, Failure, Outcome, signals::Signals, trailers},
    views::reports::{BenchResults, Subscribe},
};

/// The delay before resubscribing to a track that has ended.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Why receiving ended.
enum Ended {
    /// The node ended the stream. The trailers give the reason.
    Stream,
    Time,
    Signal,
}

pub(super) async fn subscribe(args: args::Subscribe) -> Outcome {
    let args::Subscribe { track, at, seconds, timeout, format } = args;
    let client = at.client()?;
    let mut signals = Signals::listen()?;
    let give_up = Instant::now() + timeout;
    let wait = timeout.as_secs_f64();
    let path = format!("/v1/tracks/{track}/subscribe?from=latest&framing=length&timeout={wait}");
    let mut stream = client.stream(&path).await?;
    let clock = Clock::new();
    let mut tally = Tally::default();
    let mut objects = RecordReader::default();
    let mut deadline = None;
    let ended = loop {
        let chunk = tokio::select! {
            chunk = stream.chunk() => chunk?,
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => break Ended::Time,
            () = signals.next() => break Ended::Signal,
        };
        let Some(chunk) = chunk else {
            if tally.objects > 0
                || trailers::subscription_outcome(&stream.trailers).is_err()
                || Instant::now() >= give_up
            {
                break Ended::Stream;
            }
            // The track ended before this subscription began: wait for a new publication.
            sleep(RETRY_INTERVAL).await;
            stream = client.stream(&path).await?;
            continue;
        };
        objects.push(chunk);
        while let Some(Record::Object { payload, .. }) =
            objects.next_record().map_err(|error| Failure::incompatible(format!("the node sends {error}")))?
        {
            if !tally.record(clock.now_ns(), &payload) {
                let message = format!("track {track} carries other objects than those of `banyan bench publish`");
                return Err(Failure::usage(message, "choose a separate track, or use `banyan subscribe`"));
            }
            deadline.get_or_insert_with(|| Instant::now() + seconds);
        }
    };

    let end_ns = if matches!(ended, Ended::Stream) { tally.last_ns } else { clock.now_ns() };
    let (interrupted, outcome) = match ended {
        Ended::Stream => {
            // Losses at the end of a track leave no gap in the sequence numbers, so use the node's count too.
            tally.lost = tally.lost.max(trailers::missing_objects(&stream.trailers));
            (false, trailers::subscription_outcome(&stream.trailers))
        }
        Ended::Time => (false, Ok(())),
        Ended::Signal => (true, Ok(())),
    };
    if tally.objects == 0 {
        outcome?;
        return Err(if interrupted {
            Failure::new(Exit::Partial, "interrupted before any object came", "let it receive")
        } else {
            let message = "the track has ended, and was not published again in time";
            Failure::new(Exit::Timeout, message, "publish with `banyan bench publish`, or wait longer with --timeout")
        });
    }
    let seconds = end_ns.saturating_sub(tally.first_ns.unwrap_or(end_ns)) as f64 / 1e9;
    // The first object starts the clock, so it does not count towards the rates.
    let share = (tally.objects - 1) as f64 / tally.objects as f64;
    let delivery = delivery_of(&tally, seconds, share);
    let found = Subscribe { track: track.to_string(), bytes: tally.bytes, early: tally.early, delivery };
    show(format, interrupted, BenchResults::Subscribe(found))?;
    outcome?;
    check_delivery(tally.lost, tally.doubled)
}
