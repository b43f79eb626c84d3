//! The node's side of a publisher's store, such as a log's files: requests the objects that readers need and the track's
//! ring buffer has evicted.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_proto::relay::track::{ReaderId, StoredObjects};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use crate::data::buffer::TrackBuffer;

/// The intervals at which the readers are polled: while one of them reads from the store, and while the track is busy.
const LOOK_INTERVALS: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(50));

/// A fetch's request for the objects from an id on.
pub(crate) type Ask = (u64, oneshot::Sender<StoredObjects>);

/// The reader or fetch that needs objects.
#[derive(Debug)]
enum Requester {
    Reader(ReaderId),
    Fetch(oneshot::Sender<StoredObjects>),
}

/// The read requests for a store. Call [`Store::wanted`] and [`Store::give`] in turn.
#[derive(Debug)]
pub struct Store {
    buffer: Arc<TrackBuffer>,
    asks: mpsc::Receiver<Ask>,
    /// The pending requests, served round-robin: each reader and each fetch gets a turn before any gets a second.
    round: VecDeque<(u64, Requester)>,
}

impl Store {
    /// Replaces the former store of `buffer`.
    pub(crate) fn attach(buffer: Arc<TrackBuffer>) -> Self {
        let (sender, asks) = mpsc::channel(64);
        buffer.set_store(sender);
        Self { buffer, asks, round: VecDeque::new() }
    }

    /// The id from which the store is to read next; `None` if another store has replaced this one.
    pub async fn wanted(&mut self) -> Option<u64> {
        while self.round.is_empty() {
            let (data, opened) = (self.buffer.data.count(), self.buffer.opened.count());
            let (store_readers, is_behind) = {
                let track = self.buffer.lock();
                (track.store_readers(), track.has_reader_behind())
            };
            self.round.extend(store_readers.into_iter().map(|(reader, id)| (id, Requester::Reader(reader))));
            while let Ok((id, reply)) = self.asks.try_recv() {
                self.round.push_back((id, Requester::Fetch(reply)));
            }
            let is_busy = async {
                self.buffer.data.changed_since(data).await;
                sleep(LOOK_INTERVALS.1).await;
            };
            if self.round.is_empty() {
                tokio::select! {
                    ask = self.asks.recv() => self.round.push_back(ask.map(|(id, reply)| (id, Requester::Fetch(reply)))?),
                    () = sleep(LOOK_INTERVALS.0), if is_behind => {}
                    () = self.buffer.opened.changed_since(opened) => {}
                    () = is_busy => {}
                }
            }
        }
        self.round.front().map(|(id, _)| *id)
    }

    /// Answers with the `objects` from the id `first` on, which is the first that the store has from the wanted one on.
    pub fn give<'a>(&mut self, first: u64, objects: impl IntoIterator<Item = &'a [u8]>) {
        let Some((wanted, borrower)) = self.round.pop_front() else { return };
        let now = Instant::now();
        let objects = StoredObjects::new(now, first, objects);
        match borrower {
            Requester::Reader(reader) => self.buffer.lock().take_stored(wanted, &objects, Some(reader)),
            Requester::Fetch(reply) => {
                self.buffer.lock().take_stored(wanted, &objects, None);
                let _ = reply.send(objects);
            }
        }
        self.buffer.announce(now);
    }
}
