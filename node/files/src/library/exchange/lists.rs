//! The long lists that this node sends or fetches in [chunks](banyan_library::answer), such as manifests. They are in memory,
//! and only while peers use them.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use banyan_library::{
    Query,
    answer::{self, Answer, INLINE_LIST_BYTES_MAX},
    bitfield::{ExtentSet, PieceSet},
    manifest::{FileEntry, Manifest, PackageId},
    piece::{Extent, Hash},
};
use banyan_system::lock;
use bytes::Bytes;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};

use super::Exchange;
use crate::library::packages::Snapshot;

/// The time that a peer has to begin with a list whose index it was sent.
const RESERVED_FOR: Duration = Duration::from_secs(10);
/// The interval at which a list is dropped unless it is in use or reserved.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// Chunks by their hashes.
pub(super) type Chunks = HashMap<Hash, Bytes>;

/// The lists that peers can fetch.
#[derive(Debug, Default)]
pub(super) struct Lists {
    /// By the id of the index.
    by_id: Mutex<BTreeMap<PackageId, Arc<List>>>,
    /// The answers that cannot change. All receivers of a transfer ask at once, and share the work.
    shared: Mutex<Vec<(Subject, Shared)>>,
}

/// The source of a shared answer.
#[derive(Debug)]
enum Subject {
    Manifest(PackageId),
    Attributes(Weak<Snapshot>),
}

/// An answer as a blob, and the list if that is an index.
type Prepared = (Bytes, Option<Weak<List>>);
/// An answer that is made once for all who ask.
type Shared = Arc<OnceCell<Option<Prepared>>>;

/// A list, or the part of it that is here.
#[derive(Debug)]
pub(super) struct List {
    pub(super) index: Arc<Manifest>,
    chunks: Box<[OnceLock<Bytes>]>,
    /// The pieces whose chunks are all here.
    pub(super) have: Mutex<PieceSet>,
    reserved_until: Mutex<Instant>,
}

impl List {
    /// The list of `index`, with those of its chunks that are `known`.
    pub(super) fn new(index: Manifest, known: &Chunks) -> Self {
        // An index may state a wrong size for a right hash.
        let find = |file: &FileEntry| known.get(&file.root).filter(|chunk| chunk.len() as u64 == file.size).cloned();
        let chunks = index.files().iter().map(|file| find(file).map_or_else(OnceLock::new, OnceLock::from)).collect();
        let have = Mutex::new(PieceSet::empty(0));
        let list = Self { index: Arc::new(index), chunks, have, reserved_until: Mutex::new(Instant::now()) };
        *lock(&list.have) = list.index.whole_pieces(&list.extents());
        list
    }

    pub(super) fn chunk(&self, number: usize) -> Option<Bytes> {
        self.chunks.get(number)?.get().cloned()
    }

    pub(super) fn set_chunk(&self, number: usize, chunk: Bytes) {
        self.chunks[number].get_or_init(|| chunk);
    }

    /// The chunks that are here, with their hashes.
    pub(super) fn chunks(&self) -> impl Iterator<Item = (Hash, Bytes)> {
        self.index.files().iter().zip(&self.chunks).filter_map(|(file, chunk)| Some((file.root, chunk.get()?.clone())))
    }

    /// The chunks that are here, as a set. Each chunk is one extent.
    pub(super) fn extents(&self) -> ExtentSet {
        let mut extents = ExtentSet::empty(self.index.extent_count());
        for (number, _) in (0..).zip(&self.chunks).filter(|(_, chunk)| chunk.get().is_some()) {
            extents.insert(Extent(number));
        }
        extents
    }

    fn reserve(&self) {
        *lock(&self.reserved_until) = Instant::now() + RESERVED_FOR;
    }
}

impl Lists {
    pub(super) fn get(&self, id: PackageId) -> Option<Arc<List>> {
        lock(&self.by_id).get(&id).cloned()
    }

    /// The place of the answer about `subject`. An answer is kept while it is being made, and then for as long as its list is.
    fn shared_answer(&self, subject: Subject) -> Shared {
        let mut shared = lock(&self.shared);
        shared.retain(|(_, answer)| match answer.get() {
            Some(answer) => matches!(answer, Some((_, Some(list))) if list.strong_count() > 0),
            None => Arc::strong_count(answer) > 1,
        });
        let is_same = |other: &Subject| match (other, &subject) {
            (Subject::Manifest(one), Subject::Manifest(other)) => one == other,
            (Subject::Attributes(one), Subject::Attributes(other)) => one.ptr_eq(other),
            _ => false,
        };
        match shared.iter().find(|(other, _)| is_same(other)) {
            Some((_, answer)) => Arc::clone(answer),
            None => Arc::clone(&shared.push_mut((subject, Arc::default())).1),
        }
    }
}

impl Exchange {
    /// Lets peers fetch `list` for as long as anything refers to it. Returns it, or an equal list that is complete.
    pub(super) fn share_list(self: &Arc<Self>, list: List) -> Arc<List> {
        let (id, mut all) = (list.index.id(), lock(&self.lists.by_id));
        if let Some(other) = all.get(&id).filter(|other| lock(&other.have).is_full()) {
            return Arc::clone(other);
        }
        let list = Arc::new(list);
        if all.insert(id, Arc::clone(&list)).is_none() {
            let expire = self.cx.stop.clone().run_until_cancelled_owned(Arc::clone(self).expire_list(id));
            self.cx.spawn(async move { expire.await.unwrap_or_default() });
        }
        list
    }

    async fn expire_list(self: Arc<Self>, id: PackageId) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let mut all = lock(&self.lists.by_id);
            let is_needed =
                |list: &Arc<List>| Arc::strong_count(list) > 1 || *lock(&list.reserved_until) > Instant::now();
            if !all.get(&id).is_some_and(is_needed) {
                all.remove(&id);
                return;
            }
        }
    }

    /// The blob that answers `query`, with the bytes that `make` returns.
    pub(super) async fn answer(
        self: &Arc<Self>,
        query: Query,
        make: impl Future<Output = Option<Vec<u8>>>,
    ) -> Option<Bytes> {
        let prepare = || async {
            let (bytes, exchange) = (make.await?, Arc::clone(self));
            self.cx.spawn_blocking(move || exchange.prepare(query, bytes)).await.ok()
        };
        let subject = match query {
            Query::Manifest(package) => Some(Subject::Manifest(self.packages.held(package)?.manifest().id())),
            Query::Attributes(package) => {
                self.packages.snapshot(package).map(|snapshot| Subject::Attributes(Arc::downgrade(&snapshot)))
            }
            _ => None,
        };
        let Some(subject) = subject else { return Some(prepare().await?.0) };
        let (blob, list) = self.lists.shared_answer(subject).get_or_init(prepare).await.clone()?;
        if let Some(list) = list.and_then(|list| list.upgrade()) {
            list.reserve();
        }
        Some(blob)
    }

    /// Blocks.
    fn prepare(self: &Arc<Self>, query: Query, bytes: Vec<u8>) -> Prepared {
        if !query.is_list() || bytes.len() <= INLINE_LIST_BYTES_MAX {
            return (Answer::encode_inline(&bytes).into(), None);
        }
        let chunks = answer::chunks(bytes);
        let index = answer::index(&chunks);
        let blob = Answer::encode_index(&index).into();
        let list = self.share_list(List::new(index, &chunks.into_iter().collect()));
        list.reserve();
        (blob, Some(Arc::downgrade(&list)))
    }
}
