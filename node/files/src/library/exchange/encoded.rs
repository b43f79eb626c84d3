//! Pieces as they are on the wire, and a cache of the compressed ones.

use std::{
    collections::VecDeque,
    error::Error,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_library::{
    Verified,
    compression::{self, Encoding, Level},
    manifest::{Manifest, PackageId},
    piece::Selection,
    wire::Format,
};
use banyan_system::{lock, spawn};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::buffers::Buffers;
use crate::library::meters::{Meters, Stage};

/// The limits of the cache: (pieces, bytes).
const CACHED_MAX: (usize, usize) = (1024, 32 * 1024 * 1024);
/// The time for which a piece is cached. Nodes that fetch a package together ask for a piece at about the same time.
const CACHED_FOR: Duration = Duration::from_secs(10);

/// A piece in the encoding in which it is sent.
#[derive(Debug, Clone)]
pub(crate) struct Encoded {
    pub(super) format: Format,
    pub(super) segments: Vec<Bytes>,
}

/// The buffers, cache and meters for encoding and decoding pieces. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Codec {
    pub(super) buffers: Buffers,
    pub(super) cache: Cache,
    pub(super) meters: Arc<Meters>,
}

/// The compressed pieces that this node has received or made last, the oldest first. It passes them on as they are.
#[derive(Debug, Clone, Default)]
pub(super) struct Cache(Arc<Mutex<VecDeque<Cached>>>);

#[derive(Debug)]
struct Cached {
    key: (PackageId, Selection),
    encoded: Encoded,
    expires: Instant,
}

impl Encoded {
    /// Compresses `plain`, if that pays at `level`. Blocks.
    pub(super) fn new(plain: Bytes, level: Level) -> Self {
        let compressed = compression::compress(&plain, level).map(|(encoding, bytes)| (encoding, bytes.into()));
        let (encoding, bytes) = compressed.unwrap_or((Encoding::Plain, plain));
        Self { format: Format { encoding, bytes: bytes.len() as u32 }, segments: vec![bytes] }
    }

    /// Decompresses the piece, and verifies that it is `selection` of `manifest`.
    pub(super) fn verify(
        &self,
        (manifest, selection): (&Manifest, Selection),
        Codec { buffers, meters, .. }: &Codec,
    ) -> Result<Verified<Bytes>, Box<dyn Error>> {
        let mut parts = self.segments.clone();
        if self.format.encoding != Encoding::Plain {
            let mut plain = buffers.take(selection.bytes(manifest) as usize);
            meters
                .time(Stage::Compress, || compression::decompress(self.format.encoding, &parts.concat(), &mut plain))?;
            parts = vec![plain.freeze()];
        }
        Ok(meters.time(Stage::Hash, || Verified::new(manifest, selection.extents(manifest), parts))?)
    }
}

/// The bytes from `offset` of all `segments` in order, up to the end of the segment that they begin in.
pub(super) fn rest_of_segment(segments: &[Bytes], mut offset: usize) -> Option<Bytes> {
    for segment in segments {
        if offset < segment.len() {
            return Some(segment.slice(offset..));
        }
        offset -= segment.len();
    }
    None
}

impl Cache {
    pub(super) fn get(&self, key: (PackageId, Selection)) -> Option<Encoded> {
        lock(&self.0).iter().rfind(|cached| cached.key == key).map(|cached| cached.encoded.clone())
    }

    /// Keeps `encoded` for a while, if it is compressed.
    pub(super) fn insert(&self, key: (PackageId, Selection), encoded: &Encoded) {
        if encoded.format.encoding == Encoding::Plain {
            return;
        }
        let mut all = lock(&self.0);
        if all.is_empty() {
            spawn(self.clone().expire());
        }
        all.push_back(Cached { key, encoded: encoded.clone(), expires: Instant::now() + CACHED_FOR });
        let mut bytes: usize = all.iter().map(|cached| cached.encoded.format.bytes as usize).sum();
        while all.len() > CACHED_MAX.0 || bytes > CACHED_MAX.1 {
            bytes -= all.pop_front().map_or(0, |cached| cached.encoded.format.bytes as usize);
        }
    }

    /// Drops the pieces as they expire, until none is left.
    async fn expire(self) {
        loop {
            let next = {
                let mut all = lock(&self.0);
                all.retain(|cached| cached.expires > Instant::now());
                all.front().map(|cached| cached.expires)
            };
            let Some(next) = next else { return };
            sleep_until(next).await;
        }
    }
}
