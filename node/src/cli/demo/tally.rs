//! Counting the objects that a node received.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use banyan_api::records::{Record, RecordReader};
use banyan_system::lock;
use sha2::{Digest, Sha256};
use tokio_util::task::AbortOnDropHandle;

use crate::client::{Client, Outcome, Streamed};

/// The objects that a node delivered, counted by their ids.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Objects with an id not seen before.
    pub(super) objects: u64,
    /// Objects whose id is not above the highest id so far.
    pub(super) duplicates: u64,
    /// The number of gaps in the sequence of ids.
    pub(super) gaps: u64,
    /// The next expected id: the highest id so far, plus one.
    next: u64,
    digest: Sha256,
    /// When the last object arrived.
    last: Option<Instant>,
    /// The longest time between two objects since the last call of `take_pause`.
    pause: Duration,
    /// Whether the stream has ended, normally or with an error.
    pub(super) ended: bool,
}

impl Tally {
    fn record(&mut self, now: Instant, id: u64, payload: &[u8]) {
        self.digest.update(payload);
        let before = self.last.replace(now).unwrap_or(now);
        self.pause = self.pause.max(now.saturating_duration_since(before));
        if id < self.next {
            self.duplicates += 1;
            return;
        }
        self.gaps += u64::from(id > self.next);
        self.objects += 1;
        self.next = id.saturating_add(1);
    }

    /// The longest time between two objects since the last call.
    pub(super) fn take_pause(&mut self) -> Duration {
        std::mem::take(&mut self.pause)
    }

    /// The SHA-256 hash of all payloads, in order of arrival.
    pub(super) fn sha256(&self) -> [u8; 32] {
        self.digest.clone().finalize().into()
    }
}

/// A subscription whose objects are counted. Dropping this value unsubscribes.
#[derive(Debug)]
pub(super) struct Receiver {
    tally: Arc<Mutex<Tally>>,
    _task: AbortOnDropHandle<()>,
}

impl Receiver {
    /// Subscribes to a track from its start.
    pub(super) async fn start(client: &Client, track: &str) -> Outcome<Self> {
        let stream = client.stream(&format!("/v1/tracks/{track}/subscribe?from=oldest&framing=length")).await?;
        let tally = Arc::<Mutex<Tally>>::default();
        let task = banyan_system::spawn(receive(stream, Arc::clone(&tally)));
        Ok(Self { tally, _task: AbortOnDropHandle::new(task) })
    }

    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        lock(&self.tally)
    }
}

async fn receive(mut stream: Streamed, tally: Arc<Mutex<Tally>>) {
    let mut reader = RecordReader::default();
    // An error ends the stream too. That is expected for a killed node; for other nodes the digest reveals any loss.
    while let Ok(Some(chunk)) = stream.chunk().await {
        reader.push(chunk);
        let mut tally = lock(&tally);
        while let Ok(Some(Record::Object { id, payload })) = reader.next_record() {
            tally.record(Instant::now(), id, &payload);
        }
    }
    lock(&tally).ended = true;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_and_gaps_are_told_by_ids() {
        let mut tally = Tally::default();
        for id in [0, 1, 1, 4, 2, 5, 9] {
            tally.record(Instant::now(), id, b"x");
        }
        assert_eq!((tally.objects, tally.duplicates, tally.gaps), (5, 2, 2));
        assert_eq!(tally.sha256(), <[u8; 32]>::from(Sha256::digest(b"xxxxxxx")));
    }
}
