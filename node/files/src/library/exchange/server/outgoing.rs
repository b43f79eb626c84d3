//! A piece on its way to a peer. It comes from the disk, from the cache of compressed pieces, or from memory if it is
//! *in transit*: still arriving here, and forwarded at once.

use std::sync::Arc;

use banyan_library::{
    compression::{Cost, Level},
    manifest::PackageId,
    piece::Selection,
    wire::Format,
};
use tokio::{
    sync::{
        oneshot::{self, error::TryRecvError},
        watch,
    },
    time::Instant,
};

use crate::library::{
    exchange::{
        Exchange,
        cut_through::{Forward, Prefix},
        encoded::{Encoded, rest_of_segment},
    },
    meters::Stage,
};

/// Where the bytes of a piece come from.
pub(super) enum Body {
    /// It is being read and compressed. The channel is dropped if that fails.
    Loading(oneshot::Receiver<(Encoded, Cost)>),
    /// With its cost, unless it was cached.
    Loaded(Encoded, Option<Cost>),
    InTransit(watch::Receiver<Prefix>),
    /// This node cannot send it. That happens when a slow commit moves a download's files; the peer may then ask again.
    Gone,
}

impl Body {
    /// Finds `selection` of `package`, and begins to load it at `level` if that is needed.
    pub(super) fn locate(
        exchange: &Arc<Exchange>,
        key @ (package, selection): (PackageId, Selection),
        level: Level,
    ) -> Self {
        // In this order: a piece is stored before it is dropped from memory.
        let in_transit = exchange.cut_through(package).and_then(|cut_through| cut_through.subscribe(selection.piece));
        let Some(content) = exchange.content(package) else { return Self::Gone };
        if !exchange.can_read(&content, selection) {
            return in_transit.map_or(Self::Gone, Self::InTransit);
        }
        if let Some(encoded) = exchange.codec.cache.get(key) {
            return Self::Loaded(encoded, None);
        }
        let ((done, loading), shared) = (oneshot::channel(), Arc::clone(exchange));
        exchange.cx.spawn(async move {
            shared.packages.wait_while_moving(package, selection.piece).await;
            let (_turn, exchange) = (shared.sessions.loads.acquire().await, Arc::clone(&shared));
            let run = move || {
                // The piece may have been cancelled, or the session may have ended.
                if !done.is_closed()
                    && let Some(loaded) = load(&exchange, key, level)
                {
                    let _ = done.send(loaded);
                }
            };
            // A panic shows in the log, and the peer is told that the piece is gone.
            let _ = shared.cx.spawn_blocking(run).await;
        });
        Self::Loading(loading)
    }

    /// Whether the piece takes memory of its own.
    pub(super) const fn is_loaded(&self) -> bool {
        matches!(self, Self::Loading(_) | Self::Loaded(_, Some(_)))
    }

    /// Whether all of its bytes are here.
    pub(super) fn is_whole(&self) -> bool {
        match self {
            Self::Loaded(..) => true,
            Self::InTransit(prefix) => prefix.borrow().is_whole(),
            Self::Loading(_) | Self::Gone => false,
        }
    }

    /// The next bytes of `selection` from `offset`.
    pub(super) fn read(&mut self, selection: Selection, offset: usize) -> Forward {
        match self {
            Self::Loading(loading) => {
                *self = match loading.try_recv() {
                    Ok((encoded, cost)) => Self::Loaded(encoded, Some(cost)),
                    Err(TryRecvError::Closed) => Self::Gone,
                    Err(TryRecvError::Empty) => return Forward::NotYet,
                };
                self.read(selection, offset)
            }
            Self::Loaded(Encoded { format, segments }, _) => {
                rest_of_segment(segments, offset).map_or(Forward::Over, |bytes| Forward::Bytes(*format, bytes))
            }
            Self::InTransit(prefix) => prefix.borrow_and_update().read(selection, offset),
            Self::Gone => Forward::Over,
        }
    }

    /// Waits until a [`read`](Self::read) that has found nothing yet may find more. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        match self {
            Self::Loading(loading) => {
                *self = loading.await.map_or(Self::Gone, |(encoded, cost)| Self::Loaded(encoded, Some(cost)));
            }
            // A prefix is over before its channel is dropped.
            Self::InTransit(prefix) => drop(prefix.changed().await),
            Self::Loaded(..) | Self::Gone => {}
        }
    }
}

/// Reads and compresses a piece. Blocks.
fn load(
    exchange: &Exchange,
    key @ (package, selection): (PackageId, Selection),
    level: Level,
) -> Option<(Encoded, Cost)> {
    let (content, meters) = (exchange.content(package)?, &exchange.cx.meters);
    let plain = meters.time(Stage::Read, || content.read(selection, &exchange.codec.buffers))?;
    let (plain_bytes, begun) = (plain.len() as u64, Instant::now());
    let encoded = meters.time(Stage::Compress, || Encoded::new(plain, level));
    let Format { encoding, bytes } = encoded.format;
    let cost = Cost { level, encoding, plain_bytes, wire_bytes: bytes.into(), time: begun.elapsed() };
    exchange.codec.cache.insert(key, &encoded);
    Some((encoded, cost))
}
