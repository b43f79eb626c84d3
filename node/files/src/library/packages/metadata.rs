//! Serves the metadata that a package's manifest lacks: its authors, its files' attributes, and the rolling checksums
//! (*anchors*) of its pieces.
//!
//! A package is a shared folder. Its *authors* are the nodes that made or sent it, as opposed to those that fetched a copy.
//! A copy has a *receipt*, the stored record of its download. A *snapshot* is the source of a running `banyan send`.

use std::time::{Duration, Instant};

use banyan_library::{
    ANCHOR_BYTES, anchor,
    attributes::Attributes,
    author::Author,
    catalog::CATALOG_BYTES_MAX,
    cbor,
    manifest::{MANIFEST_BYTES_MAX, Manifest, PackageId},
    piece::Extent,
};

use super::{
    Packages,
    held::{Held, Opened},
    root::Content,
};

/// A source reads anchors for this long, and answers with those that it has by then. Other requests of the peer wait.
const READ_TIME_MAX: Duration = Duration::from_secs(2);

impl Packages {
    /// The response to a request for the authors of `package`; `None` if this node does not offer it.
    pub(crate) fn authors_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        let authors = match self.held(package)? {
            Held::Complete { root, local, .. } if matches!(local.content, Content::Authored(..)) => {
                vec![Author::new(self.cx.me, root.library.id())]
            }
            Held::Complete { local, .. } => local.authors().to_vec(),
            Held::Partial(partial) => partial.authors.clone(),
            Held::Sent(_) => vec![Author::of_sender(self.cx.me)],
        };
        Some(cbor::encode(&authors))
    }

    /// The attributes of `package`. `None` if they are unknown.
    pub(crate) async fn attributes_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        // A running transfer has newer attributes than a copy of the same package on this node.
        let held = self.snapshot(package).map(Held::Sent).or_else(|| self.held(package))?;
        let encode = move || match &held {
            Held::Complete { root, folder, local, .. } => match &local.content {
                Content::Authored(manifest, known, _) => {
                    let read = || Attributes::read(root.library.store(), folder, manifest).ok().map(|it| it.encode());
                    known.get_or_init(read).clone()
                }
                _ => Some(local.receipt()?.attributes.clone()?.into_relayed().encode()),
            },
            Held::Partial(partial) => Some(partial.attributes.clone()?.into_relayed().encode()),
            Held::Sent(snapshot) => Some(snapshot.attributes.encode()),
        };
        self.cx.spawn_blocking(encode).await.ok()?.filter(|bytes| bytes.len() <= MANIFEST_BYTES_MAX)
    }

    /// The response to a request for anchors: a u64 BE for each. `None` if `package` is not complete here.
    pub(crate) async fn anchors_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        let held = self.held(package).filter(|held| held.pieces().is_full())?;
        let read = move || {
            let (until, mut open, mut start) =
                (Instant::now() + READ_TIME_MAX, None::<(usize, Opened)>, [0; ANCHOR_BYTES]);
            let anchor_of = |piece| {
                let at = held.manifest().locate(piece).filter(|_| Instant::now() < until)?;
                let opened = open
                    .take()
                    .filter(|(file, _)| *file == at.file)
                    .or_else(|| Some((at.file, held.open(at.file)?)))?;
                open.insert(opened).1.read(at.offset, &mut start)?;
                Some(anchor(&start).to_be_bytes())
            };
            anchored(held.manifest()).take(CATALOG_BYTES_MAX / 8).map_while(anchor_of).flatten().collect()
        };
        self.cx.spawn_blocking(read).await.ok()
    }
}

/// The pieces that have anchors, in the order in which these are sent: all of files with several pieces, unless too short.
pub(crate) fn anchored(manifest: &Manifest) -> impl Iterator<Item = Extent> {
    let of_large = (0..manifest.files().len()).map(|file| manifest.extents_of(file)).filter(|pieces| pieces.len() > 1);
    of_large
        .flatten()
        .map(Extent)
        .filter(|piece| manifest.locate(*piece).is_some_and(|at| at.bytes as usize >= ANCHOR_BYTES))
}
