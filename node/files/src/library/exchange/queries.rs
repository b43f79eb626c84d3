//! Asks a peer a [`Query`]. If the answer is the index of a long list, fetches that list like a package.
//!
//! The targets of a push all need the same lists. They pass them along their ring, which is cut open into a line: the target with
//! the highest id fetches from the sender, and each other one from the target before it.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_library::{
    FOLLOWED, Query, Verified,
    answer::{self, Answer},
    bitfield::PieceSet,
    download::Input,
    piece::Piece,
    wire::WireError,
};
use banyan_system::lock;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, interval, sleep},
};

use super::{
    Exchange,
    client::{Command, OpenQuery},
    cut_through::Received,
    fetcher::{Fetcher, Sink},
    lists::{Chunks, List},
};
use crate::library::{error::LibraryError, jobs::Job, packages::Local};

/// A query fails when nothing of its answer has arrived for this time.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The same for a list that other targets pass on. The rest is then fetched from the peer that was asked.
const RELAY_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The time for a target in the line to show that it fetches the list. It may have refused the push, or not need the list.
const RELAY_WAIT: Duration = Duration::from_millis(500);
/// The interval at which the sources of a list are reconsidered.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of earlier lists whose chunks are reused.
const EARLIER_MAX: usize = 2;

/// The ways to get a list other than from the peer that is asked for it.
#[derive(Debug, Default)]
pub(crate) struct Shortcuts {
    /// The chunks of similar lists, and those that an earlier attempt has fetched.
    known: Chunks,
    /// The targets before this node in the line, the nearest first.
    relays: Vec<PeerId>,
}

impl Exchange {
    /// Asks `peer` a `query` whose answer is CBOR. `None` if no valid answer comes.
    pub(crate) async fn ask<T: DeserializeOwned>(self: &Arc<Self>, peer: PeerId, query: Query) -> Option<T> {
        let bytes = self.query(peer, query).await?.ok()?;
        ciborium::de::from_reader_with_recursion_limit(&bytes[..], 8).ok()
    }

    /// The answer of `peer` to `query`; `None` if the peer lacks it or is unreachable.
    ///
    /// # Errors
    /// The peer broke the protocol.
    pub(crate) async fn query(self: &Arc<Self>, peer: PeerId, query: Query) -> Option<Result<Vec<u8>, WireError>> {
        self.query_with(peer, query, &mut Shortcuts::default()).await
    }

    /// As [`Self::query`], for a list that has `shortcuts`.
    pub(crate) async fn query_with(
        self: &Arc<Self>,
        peer: PeerId,
        query: Query,
        shortcuts: &mut Shortcuts,
    ) -> Option<Result<Vec<u8>, WireError>> {
        let parts = self.resolve((peer, query), self.request(peer, query).await?, shortcuts).await?;
        self.cx.spawn_blocking(move || Ok(parts?.concat())).await.ok()
    }

    /// The shortcuts for a list of the package of `job`. `list_of` returns the same list of a local package.
    pub(crate) async fn shortcuts(&self, job: &Job, list_of: fn(&Local) -> Option<Vec<u8>>) -> Shortcuts {
        let mut earlier = Vec::new();
        for root in self.packages.roots() {
            earlier.extend(root.packages().values().filter(|local| local.title.name == job.name).cloned());
        }
        let cut = move || earlier.iter().filter_map(list_of).take(EARLIER_MAX).flat_map(answer::chunks).collect();
        let ring = job.pushed.iter().flat_map(|pushed| &pushed.peers).copied();
        Shortcuts {
            relays: ring.take_while(|peer| *peer > self.cx.me).take(FOLLOWED).collect(),
            known: self.cx.spawn_blocking(cut).await.unwrap_or_default(),
        }
    }

    /// Sends `query`, and waits for the answer for as long as that grows.
    pub(super) async fn request(self: &Arc<Self>, peer: PeerId, what: Query) -> Option<Result<Answer, WireError>> {
        let ((answer, answered), progress) = (oneshot::channel(), Arc::new(Notify::new()));
        let query = OpenQuery { what, answer, progress: Arc::clone(&progress) };
        let mut blob = std::pin::pin!(async {
            self.source(peer).send(Command::Query(query)).await.ok()?;
            answered.await.ok()
        });
        let blob = loop {
            tokio::select! {
                biased;
                blob = &mut blob => break blob?,
                () = progress.notified() => {}
                () = sleep(SILENCE_MAX) => return None,
            }
        };
        self.cx.spawn_blocking(move || Answer::decode(&blob?, what)).await.ok()
    }

    /// The bytes that `answer` is or stands for, in parts. A list is asked for again for as long as each attempt brings more
    /// of it.
    pub(super) async fn resolve(
        self: &Arc<Self>,
        (peer, query): (PeerId, Query),
        mut answer: Result<Answer, WireError>,
        shortcuts: &mut Shortcuts,
    ) -> Option<Result<Vec<Bytes>, WireError>> {
        loop {
            let list = match answer {
                Ok(Answer::Index(index)) => self.share_list(List::new(index, &shortcuts.known)),
                Ok(Answer::Inline(bytes)) => return Some(Ok(vec![bytes.into()])),
                Err(error) => return Some(Err(error)),
            };
            let (relays, before) = (std::mem::take(&mut shortcuts.relays), list.extents().count());
            let fetched = self.fetch_list(&list, peer, &relays).await;
            if list.extents().is_full() {
                shortcuts.known = Chunks::new();
                return Some(Ok(list.chunks().map(|(_, chunk)| chunk).collect()));
            }
            shortcuts.known.extend(list.chunks());
            if let Err(error) = fetched {
                return Some(Err(error));
            }
            if relays.is_empty() && list.extents().count() == before {
                return None;
            }
            answer = self.request(peer, query).await?;
        }
    }

    /// Fetches what `list` lacks from the `relays` or else from `origin`, until it is complete or nothing comes any more.
    ///
    /// # Errors
    /// `origin` has sent something that its own index does not have.
    async fn fetch_list(
        self: &Arc<Self>,
        list: &Arc<List>,
        origin: PeerId,
        relays: &[PeerId],
    ) -> Result<(), WireError> {
        let none = PieceSet::empty(list.index.piece_count());
        let mut fetcher = Fetcher::new(self, Arc::clone(&list.index), list.extents(), none);
        fetcher.planner.join_ring(relays.to_vec());
        fetcher.cut_through.set_in_ring(true);
        let mut sink = ListSink { exchange: self, list, received: VecDeque::new() };
        let silence = if relays.is_empty() { SILENCE_MAX } else { RELAY_SILENCE_MAX };
        let (begun, mut tick, mut uses_origin) = (Instant::now(), interval(TICK_INTERVAL), false);
        loop {
            tokio::select! {
                biased;
                _ = tick.tick() => {}
                _ = fetcher.run(&mut sink) => return Ok(()),
            }
            if fetcher.left_out.contains(&origin) {
                return Err(WireError::Unasked("a list that differs from its index"));
            }
            // A source is detached when it no longer has the list, or its stream has ended.
            if fetcher.received_at.elapsed() > silence || (uses_origin && !fetcher.sources.contains_key(&origin)) {
                return Ok(());
            }
            let relays = relays.iter().copied().filter(|relay| !fetcher.left_out.contains(relay));
            let mut sources: Vec<PeerId> = relays.collect();
            let is_relayed = fetcher.planner.progress().sources.iter().any(|source| sources.contains(&source.peer));
            uses_origin = sources.is_empty() || (!is_relayed && begun.elapsed() > RELAY_WAIT);
            sources.extend(uses_origin.then_some(origin));
            fetcher.set_sources(Instant::now().into_std(), sources.into_iter().collect());
        }
    }
}

/// Puts the pieces of a list into it.
struct ListSink<'a> {
    exchange: &'a Exchange,
    list: &'a List,
    received: VecDeque<Received>,
}

impl ListSink<'_> {
    fn put(&self, piece: Piece, verified: &Verified<Bytes>) {
        for (_, at, parts) in verified.extents() {
            self.list.set_chunk(at.file, parts.collect::<Vec<_>>().concat().into());
        }
        lock(&self.list.have).insert(piece);
    }
}

impl Sink for ListSink<'_> {
    fn store(&mut self, received: Received) {
        self.received.push_back(received);
    }

    async fn results(&mut self) -> Result<Vec<Input>, LibraryError> {
        let Some(mut received) = self.received.pop_front() else { return std::future::pending().await };
        let (source, piece) = (received.source, received.selection.piece);
        let Some(verified) = received.verify(&self.list.index, &self.exchange.codec) else {
            return Ok(vec![Input::Corrupt { source, piece }]);
        };
        self.put(piece, &verified);
        Ok(vec![Input::Stored { source, piece }])
    }
}
