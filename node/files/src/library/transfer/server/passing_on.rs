//! Serves the pieces that are still arriving, as far as they have come.

use banyan_library::{
    piece::Piece,
    unstable::is_zero,
    wire::{Answer, Block},
};
use banyan_system::lock;

use super::{Blocks, Part, PeerSession, batch::Batch};
use crate::library::transfer::{Transfers, passing::Beginning};

/// The [passing](crate::library::transfer::passing) piece that a session has begun to send.
pub(crate) struct Begun {
    pub(crate) request: u64,
    pub(crate) piece: Piece,
    bytes: Beginning,
}

impl Transfers {
    /// Dequeues what has arrived of the next block, which is of a passing piece. `None` if there was nothing to take; by
    /// then that may have changed.
    pub(super) async fn pass_on(&self, session: &PeerSession, begun: &mut Option<Begun>) -> Option<Blocks> {
        let is_idle = lock(&session.send_queue).parts.is_empty();
        if is_idle {
            session.wake.notified().await;
            return None;
        }
        let Some(waiting) = self.take_passed(session, begun) else {
            if let Some(begun) = begun {
                tokio::select! {
                    _ = begun.bytes.changed() => {}
                    () = session.wake.notified() => {}
                }
            }
            return None;
        };
        Some(waiting)
    }

    /// As [`pass_on`](Self::pass_on), but does not wait. Afterwards `begun` is the piece to wait for, if there is one.
    fn take_passed(&self, session: &PeerSession, begun: &mut Option<Begun>) -> Option<Blocks> {
        let mut send_queue = lock(&session.send_queue);
        let before = begun.take();
        let Part::Block { request, manifest, piece, offset, bytes } = send_queue.parts.front_mut()? else {
            return None;
        };
        *begun = before.filter(|it| (it.request, it.piece) == (*request, *piece));
        if begun.is_none() {
            let beginning = self.passing(manifest.id()).and_then(|passing| passing.beginning(*piece));
            *begun = beginning.map(|bytes| Begun { request: *request, piece: *piece, bytes });
            if begun.is_none() && self.packages.held(manifest.id()).is_none_or(|held| held.has(piece.0..piece.0 + 1)) {
                return None;
            }
        }
        let (mut batch, mut gone) = (Batch::new(&self.buffers), lock(&session.gone));
        let size = manifest.locate(*piece).map_or(0, |at| at.bytes as usize);
        let mut taken = None;
        if let Some(begun) = begun.as_mut().filter(|_| !gone.contains(request)) {
            let is_over = begun.bytes.has_changed().is_err();
            let arrived = begun.bytes.borrow_and_update();
            if !is_over || arrived.len() == size {
                let rest = arrived.get(*offset as usize..).unwrap_or_default();
                let block = &rest[..rest.len().min(*bytes as usize)];
                if block.is_empty() {
                    self.buffers.give(batch.bytes);
                    return None;
                }
                let (at, length) = (Block { id: *request, piece: piece.0, offset: *offset }, block.len() as u32);
                if is_zero(block) {
                    batch.put(|head| at.put_zeros(head, length));
                } else {
                    batch.put(|head| at.put(head, length));
                    batch.room(block.len()).copy_from_slice(block);
                }
                taken = Some(block.len() as u32);
            }
        }
        if taken.is_none() && gone.insert(*request) {
            batch.put(|head| Answer::Gone(*request).put(head));
        }
        let taken = taken.unwrap_or(*bytes);
        (*offset, *bytes) = (*offset + taken, *bytes - taken);
        if *offset as usize == size {
            *begun = None;
        }
        if *bytes == 0 {
            send_queue.parts.pop_front();
        }
        Some(Blocks { batch, bytes: taken.into(), parcel: None })
    }
}
