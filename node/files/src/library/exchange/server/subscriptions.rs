//! A peer's subscriptions to packages. Notifies it of new pieces (like BitTorrent's `have` messages), of removed packages,
//! and of the progress of its pushes to this node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{
    bitfield::PieceSet,
    manifest::PackageId,
    piece::{Piece, Selection},
    wire::{CHUNK_BYTES, PushState, RANGES_MAX, Request, Response, put_chunk},
};
use banyan_system::lock;
use tokio::{
    sync::{mpsc, watch},
    time::{MissedTickBehavior, interval, sleep},
};

use super::Handler;
use crate::library::exchange::{Exchange, lists::List};

/// Maximum number of packages that one peer may follow or push at a time.
const SUBSCRIPTIONS_MAX: usize = 256;
/// The interval between notifications of new pieces to the peers that follow a download.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two notifications, so that the pieces of many small files are announced together.
const NOTIFY_PAUSE: Duration = Duration::from_millis(4);

/// The server's handle on a push that a peer makes to this node. The library's receiver implements it.
pub(crate) trait PushReceiver: Send {
    /// The peer allows the package to be installed.
    fn install(&mut self);
    /// The peer no longer wants the package to be fetched.
    fn withdraw(&self);
    /// The state of the push, and the pieces that the peer need not offer, once they are known.
    fn poll(&mut self) -> (PushState, Option<PieceSet>);
}

/// The packages whose changes are reported to one peer, by request id.
pub(crate) struct Subscriptions {
    exchange: Arc<Exchange>,
    peer: PeerId,
    packages: BTreeMap<u64, Subscription>,
    pushes: BTreeMap<u64, Pushing>,
}

/// A peer's subscription to the new pieces of a package.
struct Subscription {
    package: PackageId,
    /// The pieces that the peer does not want whole.
    partial: Vec<Selection>,
    /// The pieces that were already announced to the peer. `None` until this node has any part of the package.
    announced: Option<PieceSet>,
    /// Keeps a list in memory while the peer follows it.
    list: Option<Arc<List>>,
}

/// A push of the peer, and what the peer has been told of it.
struct Pushing {
    receiver: Box<dyn PushReceiver>,
    state: Option<PushState>,
    announced: PieceSet,
}

impl Subscriptions {
    pub(crate) const fn new(exchange: Arc<Exchange>, peer: PeerId) -> Self {
        Self { exchange, peer, packages: BTreeMap::new(), pushes: BTreeMap::new() }
    }

    /// Handles a request that begins, changes or ends a subscription or a push. Returns the frames of the response.
    pub(crate) fn handle(&mut self, request: Request, handler: &dyn Handler) -> Vec<u8> {
        let mut out = Vec::new();
        match request {
            Request::Follow { id, .. } | Request::Push { id, .. }
                if self.packages.len() + self.pushes.len() >= SUBSCRIPTIONS_MAX =>
            {
                Response::Gone { id }.put(&mut out);
            }
            Request::Follow { id, package, partial } => {
                let mut subscription = Subscription { package, partial, announced: None, list: None };
                subscription.poll(id, (&self.exchange, &self.peer), &mut out);
                self.packages.insert(id, subscription);
            }
            Request::Unfollow { id } => {
                self.packages.remove(&id);
                self.pushes.remove(&id);
            }
            Request::Push { id, offer } => {
                let receiver = handler.receive(self.peer, offer);
                self.pushes.insert(id, Pushing { receiver, state: None, announced: PieceSet::empty(0) });
                self.exchange.announce();
            }
            Request::Install { id } => {
                if let Some(push) = self.pushes.get_mut(&id) {
                    push.receiver.install();
                }
            }
            Request::Withdraw { id } => {
                if let Some(push) = self.pushes.get(&id) {
                    push.receiver.withdraw();
                }
            }
            Request::Query { .. } | Request::Pieces { .. } | Request::Cancel { .. } | Request::Join { .. } => {}
        }
        out
    }

    /// The frames that tell the peer of new pieces, removed packages, and the state of its pushes.
    fn poll(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        for (id, push) in &mut self.pushes {
            let (state, have) = push.receiver.poll();
            if let Some(have) = have {
                if push.announced.len() != have.len() {
                    push.announced = PieceSet::empty(have.len());
                }
                put_new_pieces(*id, &mut push.announced, have, &mut out);
            }
            if push.state.as_ref() != Some(&state) {
                Response::Push { id: *id, state: state.clone() }.put(&mut out);
                push.state = Some(state);
            }
        }
        self.packages.retain(|id, subscription| subscription.poll(*id, (&self.exchange, &self.peer), &mut out));
        out
    }
}

impl Subscription {
    /// Appends the news for `peer` to `out`. Returns whether the subscription goes on.
    fn poll(&mut self, id: u64, (exchange, peer): (&Exchange, &PeerId), out: &mut Vec<u8>) -> bool {
        match (exchange.content(self.package), &mut self.announced) {
            // The targets of a push follow each other before all of them have begun to fetch.
            (None, None) => {}
            (None, Some(_)) => {
                Response::Gone { id }.put(out);
                return false;
            }
            (Some(content), None) => {
                let announced = self.announced.insert(exchange.advertised_pieces(peer, &content, &self.partial));
                out.extend(blob_frames(id, &announced.to_bytes()).flatten());
                self.list = exchange.lists.get(self.package);
            }
            (Some(_), Some(announced)) if announced.is_full() => {}
            (Some(content), Some(announced)) => {
                put_new_pieces(id, announced, exchange.advertised_pieces(peer, &content, &self.partial), out);
            }
        }
        true
    }
}

/// Tells a peer what has changed about its `subscriptions`: periodically, and soon after any `news`.
pub(crate) async fn notify(
    subscriptions: &Mutex<Subscriptions>,
    mut news: watch::Receiver<()>,
    answers: &mpsc::Sender<Vec<u8>>,
) {
    let mut tick = interval(NOTIFY_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            Ok(()) = news.changed() => {}
        }
        let out = lock(subscriptions).poll();
        if !out.is_empty() && answers.send(out).await.is_err() {
            return;
        }
        sleep(NOTIFY_PAUSE).await;
    }
}

/// Appends to `out` the `Has` messages for the pieces in `have` that are not in `announced`, and updates `announced`.
fn put_new_pieces(id: u64, announced: &mut PieceSet, have: PieceSet, out: &mut Vec<u8>) {
    if have.len() != announced.len() || have == *announced {
        return;
    }
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for Piece(piece) in have.without(announced) {
        match ranges.last_mut() {
            Some((_, end)) if *end == piece => *end += 1,
            _ => ranges.push((piece, piece + 1)),
        }
    }
    for ranges in ranges.chunks(RANGES_MAX) {
        Response::Has { id, ranges: ranges.to_vec() }.put(out);
    }
    *announced = have;
}

/// The frames of the blob `bytes` that answers the request `id`: its announcement, then each chunk.
pub(super) fn blob_frames(id: u64, bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mut announcement = Vec::new();
    Response::Blob { id, bytes: bytes.len() as u64 }.put(&mut announcement);
    let chunks = bytes.chunks(CHUNK_BYTES).map(move |chunk| {
        let mut frame = Vec::new();
        put_chunk(&mut frame, id, chunk);
        frame
    });
    std::iter::once(announcement).chain(chunks)
}
