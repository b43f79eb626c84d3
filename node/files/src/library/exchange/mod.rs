//! The piece exchange: moves catalogs, manifests and pieces between peers. It does not know why a package is wanted.
//!
//! The `client` has one task for each peer that this node asks, and the `server` one for each peer that asks this node.
//! A `download` takes pieces from clients, has them verified and written (`disk`), and lets the server forward them
//! while they arrive (`cut_through`).

mod buffers;
mod catalogs;
mod client;
mod cut_through;
mod disk;
mod download;
mod manifests;
#[cfg(test)]
mod samples;
mod server;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex},
};

use banyan_gossip::PeerId;
use banyan_library::{bitfield::PieceSet, manifest::PackageId, piece::Piece, push::Offers};
use banyan_system::lock;
use tokio::sync::watch;

use self::{buffers::Buffers, client::Clients, cut_through::CutThrough, server::Sessions};
pub(crate) use self::{
    client::{Attachment, Command, EVENT_QUEUE_MAX, SourceEvent},
    disk::DiskDownload,
    download::TICK_INTERVAL,
    server::{Handler, PushReceiver},
};
use super::{
    context::Context,
    packages::{Held, Packages},
};

/// The owner of the streams to and from peers.
#[derive(Debug)]
pub(crate) struct Exchange {
    cx: Arc<Context>,
    packages: Arc<Packages>,
    clients: Clients,
    sessions: Sessions,
    buffers: Buffers,
    running: Mutex<Running>,
    /// Signals that peers have news which should not wait for the next periodic notification.
    news: watch::Sender<()>,
}

/// What the running downloads and pushes let the server see, by package.
#[derive(Debug, Default)]
struct Running {
    cut_through: BTreeMap<PackageId, Arc<CutThrough>>,
    offers: BTreeMap<PackageId, watch::Receiver<Offers>>,
}

impl Exchange {
    pub(crate) fn new(cx: Arc<Context>, packages: Arc<Packages>) -> Self {
        Self {
            cx,
            packages,
            clients: Clients::default(),
            sessions: Sessions::default(),
            buffers: Buffers::default(),
            running: Mutex::default(),
            news: watch::Sender::new(()),
        }
    }

    /// Tells the peers at once what has changed about the packages that they follow or push.
    pub(crate) fn announce(&self) {
        self.news.send_replace(());
    }

    /// Lets the targets of a push see only the pieces of `package` that its `offers` name. `None` ends that.
    pub(crate) fn set_offers(&self, package: PackageId, offers: Option<watch::Receiver<Offers>>) {
        let all = &mut lock(&self.running).offers;
        match offers {
            Some(offers) => all.insert(package, offers),
            None => all.remove(&package),
        };
    }

    fn set_cut_through(&self, package: PackageId, cut_through: Option<Arc<CutThrough>>) {
        let all = &mut lock(&self.running).cut_through;
        match cut_through {
            Some(cut_through) => all.insert(package, cut_through),
            None => all.remove(&package),
        };
    }

    fn cut_through(&self, package: PackageId) -> Option<Arc<CutThrough>> {
        lock(&self.running).cut_through.get(&package).cloned()
    }

    /// The pieces of `held` to advertise to `peer`: normally all. The target of a push sees only the pieces offered to it.
    fn advertised_pieces(&self, peer: &PeerId, held: &Held) -> PieceSet {
        let offers = lock(&self.running).offers.get(&held.manifest().id()).cloned();
        let offered = offers.and_then(|offers| offers.borrow().known(peer).cloned());
        offered.unwrap_or_else(|| self.promised_pieces(held))
    }

    /// The pieces that peers may ask for: those of `held`, and those that are [in transit](CutThrough).
    fn promised_pieces(&self, held: &Held) -> PieceSet {
        // In this order: a piece is on the disk before it is dropped from memory.
        let cut_through = self.cut_through(held.manifest().id()).map(|cut_through| cut_through.pieces());
        let mut pieces = held.pieces();
        for piece in cut_through.unwrap_or_default() {
            pieces.insert(piece);
        }
        pieces
    }

    /// Whether all of `pieces` are among the [promised](Self::promised_pieces) ones.
    fn promises(&self, held: &Held, mut pieces: Range<u32>) -> bool {
        if held.has(pieces.clone()) {
            return true;
        }
        let promised = self.promised_pieces(held);
        pieces.end <= promised.len() && pieces.all(|piece| promised.contains(Piece(piece)))
    }
}
