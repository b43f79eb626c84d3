//! Encodes a batch of blocks for a peer, and reads those of them that are not in memory.

use std::collections::BTreeSet;

use banyan_library::{
    is_zero,
    manifest::PackageId,
    piece::Piece,
    wire::{Block, Response},
};
use banyan_proto::streams::Batch;
use bytes::Bytes;

use crate::library::{
    exchange::buffers::Buffers,
    packages::{Held, Opened},
};

/// The next thing to send in response to a request for pieces.
#[derive(Debug)]
pub(crate) enum Part {
    /// Bytes of a piece that is still arriving at this node.
    InMemory(Block, Bytes),
    /// This many bytes of a stored piece.
    OnDisk(Block, Held, u32),
    /// The request with this id cannot be completed.
    Gone(u64),
    End(u64),
}

/// Encodes `parts`. If a block cannot be read, its request is answered with `Gone` and added to `gone`, and nothing more
/// of it is sent. This happens when a slow commit moves a download's files; the peer may then ask again. Blocks if
/// any part is on the disk.
pub(crate) fn encode(parts: Vec<Part>, gone: &mut BTreeSet<u64>, buffers: &Buffers) -> Batch {
    let (mut batch, mut head, mut open) = (Batch::default(), Vec::new(), None);
    for part in parts {
        let (id, content) = match part {
            Part::End(id) => {
                if !gone.remove(&id) {
                    Response::End { id }.put(&mut head);
                }
                continue;
            }
            Part::InMemory(Block { id, .. }, _) | Part::OnDisk(Block { id, .. }, ..) | Part::Gone(id)
                if gone.contains(&id) =>
            {
                continue;
            }
            Part::InMemory(block, bytes) => (block.id, Some((block, bytes))),
            Part::OnDisk(block, held, bytes) => {
                let mut buffer = buffers.take(bytes as usize);
                (block.id, read(&held, &mut open, block, &mut buffer).map(|()| (block, buffer.freeze())))
            }
            Part::Gone(id) => (id, None),
        };
        match content {
            Some((block, bytes)) if is_zero(&bytes) => block.put_zeros(&mut head, bytes.len() as u32),
            Some((block, bytes)) => {
                block.put(&mut head, bytes.len() as u32);
                batch.encode(|out| out.extend_from_slice(&head));
                batch.push(&bytes);
                head.clear();
            }
            None => {
                Response::Gone { id }.put(&mut head);
                gone.insert(id);
            }
        }
    }
    batch.encode(|out| out.extend_from_slice(&head));
    batch
}

/// Fills `buffer` with `block`. `open` is the file that was read last, with its package and its index there. Blocks.
fn read(held: &Held, open: &mut Option<((PackageId, usize), Opened)>, block: Block, buffer: &mut [u8]) -> Option<()> {
    let at = held.manifest().locate(Piece(block.piece))?;
    let file = (held.manifest().id(), at.file);
    if open.as_ref().is_none_or(|(last, _)| *last != file) {
        *open = Some((file, held.open(at.file)?));
    }
    open.as_ref()?.1.read(at.offset + u64::from(block.offset), buffer)
}
