//! Background tasks of the library: fetching the catalogs of peers, and building this node's catalog.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{LibraryDigest, PeerId, unstable::sort};
use banyan_library::{
    catalog::{Catalog, ENTRIES_MAX, Entry, Holding},
    manifest::PackageId,
    unstable::{Question, Sender, Subject},
};
use banyan_proto::views::Event;
use banyan_system::logging;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{
    LibraryError, Shared, State,
    held::Held,
    jobs::{Kind, Pushed},
    lock,
    root::{Content, Fault, Purpose, Root},
};

/// The revision of every catalog of this node. No reader orders catalogs by it, but the digest covers it. With one revision,
/// nodes with the same packages have the same digest, and a room fetches one catalog instead of one from each to each.
const REVISION: u64 = 0;
/// The interval between checks of the catalogs that peers advertise.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent catalog fetches.
const FETCHES_MAX: usize = 8;
/// Timeout for fetching a catalog from one peer.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before a further peer is asked for the same catalog. An answer may queue behind pieces in a full link, and until the
/// catalog is here, a download does not know its neighbours.
const CATALOG_HEDGE: Duration = Duration::from_millis(500);
/// Delay before a failed catalog fetch is retried.
const CATALOG_RETRY: Duration = Duration::from_secs(2);
/// Interval at which peers are asked for the manifests of folders that lack a receipt.
const RESTORE_RECEIPTS_EVERY: Duration = Duration::from_secs(1);

impl State {
    /// The digest for this node's row. A node that has only sent something has no library.
    fn advertised(&self) -> Option<LibraryDigest> {
        (!self.folders.is_empty() || !self.announced.entries().is_empty()).then(|| self.announced.digest())
    }
}

impl Shared {
    /// This node's complete or partial copy of `package`, if peers may fetch it.
    pub(super) fn held(&self, package: PackageId) -> Option<Held> {
        let state = lock(&self.state);
        let is_served = state.announced.entry(package).is_some() || state.unlisted.contains(&package);
        let sent = || state.sendings.get(&package).map(|sending| Held::Sent(Arc::clone(&sending.parcel)));
        state.held.get(&package).filter(|_| is_served).cloned().or_else(sent)
    }

    /// This node's advertised catalog, encoded, if its digest is `digest`.
    pub(super) fn own_catalog(&self, digest: [u8; 32]) -> Option<Vec<u8>> {
        let state = lock(&self.state);
        (state.announced.digest().digest == digest).then(|| state.announced.encode())
    }

    /// Rebuilds this node's catalog, and advertises it if it has changed.
    pub(super) fn refresh(&self) {
        let mut state = lock(&self.state);
        let mut found: BTreeMap<PackageId, (Entry, Held)> = BTreeMap::new();
        let mut senders = BTreeMap::new();
        for (package, partial) in &state.partials {
            let sender = Sender::of_package(&partial.title, &partial.manifest, &partial.authors);
            senders.extend(sender.map(|sender| (*package, sender)));
            let entry = Entry::new(&partial.manifest, partial.title.clone(), Holding::Partial);
            found.insert(*package, (entry, Held::Partial(Arc::clone(partial))));
        }
        let (mut withheld, mut damaged) = (BTreeMap::new(), BTreeSet::new());
        for root in state.roots() {
            for (folder, local) in &*root.packages() {
                let entry = local.entry();
                let sender = if root.is_outbox { Some(Sender::of_peer(self.me)) } else { local.sender() };
                senders.extend(sender.map(|sender| (entry.package, sender)));
                let Some(manifest) = local.intact_manifest().cloned() else {
                    if !local.has_only_newer_parts() {
                        damaged.insert(entry.package);
                    }
                    withheld.insert(entry.package, entry);
                    continue;
                };
                let is_first = found.get(&entry.package).is_none_or(|(_, known)| match known {
                    Held::Complete { folder: other, local: known, .. } => local.rank(folder) < known.rank(other),
                    Held::Partial(_) | Held::Sent(_) => true,
                });
                if is_first {
                    let (root, folder, local) = (Arc::clone(root), folder.clone(), local.clone());
                    found.insert(entry.package, (entry, Held::Complete { root, folder, manifest, local }));
                }
            }
        }
        withheld.retain(|package, _| found.get(package).is_none_or(|(entry, _)| entry.holding == Holding::Partial));
        damaged.retain(|package| withheld.contains_key(package));
        let (mut offered, held): (Vec<Entry>, _) =
            found.into_iter().map(|(package, (entry, held))| (entry, (package, held))).unzip();
        (state.held, state.senders) = (held, senders);
        // A copy that differs from its manifest is listed for the node's user, but not offered to peers.
        let mut entries: Vec<Entry> =
            offered.iter().filter(|it| !withheld.contains_key(&it.package)).cloned().collect();
        entries.extend(withheld.into_values());
        sort::by_key(&mut entries, |entry| entry.package);
        offered.retain(|entry| self.allow.permits(entry));
        let is_unlisted = |entry: &Entry| {
            Sender::of_version(&entry.title.version).is_some()
                && !state.held.get(&entry.package).is_some_and(Held::is_for_all)
        };
        let unlisted: BTreeSet<PackageId> = offered.iter().filter(|it| is_unlisted(it)).map(|it| it.package).collect();
        offered.retain(|entry| !unlisted.contains(&entry.package));
        state.unlisted = unlisted;
        let parcels = state.sendings.values().map(|sending| &sending.parcel).filter(|it| it.attributes.is_for_all());
        let parcels = parcels.filter(|parcel| !state.held.contains_key(&parcel.manifest.id()));
        offered.extend(parcels.map(|parcel| Entry::new(&parcel.manifest, parcel.heading.title(), Holding::Complete)));
        sort::by_key(&mut offered, |entry| entry.package);
        // Version 0.1.1 sends with the time as the version, which peers would take for an author's newest.
        for entry in &mut offered {
            if let Some(sender) = state.senders.get(&entry.package) {
                entry.title.version = sender.version();
            }
        }
        let is_known = |state: &State, own: &[Entry], offered: &[Entry]| {
            state.has_announced
                && state.own.entries() == own
                && state.announced.entries() == offered
                && state.damaged == damaged
        };
        if is_known(&state, &entries, &offered) {
            return;
        }
        let own = Catalog::new(REVISION, entries.clone()).unwrap_or_else(|_| self.truncated_catalog(&state, entries));
        for root in state.roots() {
            let packages = root.packages();
            let mut left_out = packages.values().filter(|local| own.entry(local.package()).is_none());
            let text = left_out.next().map(|local| {
                let which = match left_out.count() {
                    0 => local.title.name.clone(),
                    more => format!("{} and {more} more", local.title.name),
                };
                format!("{which}: left out, since a node lists and shares at most {ENTRIES_MAX} packages")
            });
            root.set_fault(Fault::TooMany, text);
        }
        offered.retain(|entry| own.entry(entry.package).is_some() || state.sendings.contains_key(&entry.package));
        if is_known(&state, own.entries(), &offered) {
            return;
        }
        (state.own, state.announced) = (own, Catalog::fitting(REVISION, offered));
        (state.damaged, state.has_announced) = (damaged, true);
        state.has_unreported_change = true;
        drop(state);
        self.catalog_changed.notify_one();
    }

    /// Builds a truncated catalog when not all packages fit. Packages on the allow list have priority, then packages that
    /// the previous catalog listed; ties are ordered by title.
    fn truncated_catalog(&self, state: &State, mut entries: Vec<Entry>) -> Catalog {
        let all = entries.len();
        sort::by_cached_key(&mut entries, |entry| {
            (!self.allow.permits(entry), state.own.entry(entry.package).is_none(), entry.title.clone())
        });
        let catalog = Catalog::fitting(REVISION, entries);
        logging::warn!(
            packages = all,
            listed = catalog.entries().len(),
            "there are too many packages to list them all"
        );
        catalog
    }

    /// Emits a `LibraryChanged` event if anything has changed since the last call.
    fn report_changes(&self) {
        let mut state = lock(&self.state);
        if !std::mem::take(&mut state.has_unreported_change) {
            return;
        }
        let titles = state.merged.titles(&state.own);
        drop(state);
        let packages = titles.iter().map(|title| title.versions.len() as u64).sum();
        self.port.tell(Event::LibraryChanged { packages });
    }

    /// Fetches the catalogs that peers advertise, and advertises this node's catalog, until the node stops.
    pub(super) async fn follow_catalogs(self: Arc<Self>) {
        let mut tick = interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (done, mut fetched) = mpsc::channel::<([u8; 32], bool)>(FETCHES_MAX);
        let (mut revision, mut known) = (None, BTreeMap::<PeerId, LibraryDigest>::new());
        let mut fetching = BTreeSet::new();
        let mut failed: BTreeMap<[u8; 32], Instant> = BTreeMap::new();
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return,
                _ = tick.tick() => self.report_changes(),
                () = self.catalog_changed.notified() => {
                    let digest = lock(&self.state).advertised();
                    self.port.offer(digest).await;
                }
                Some((digest, ok)) = fetched.recv() => {
                    fetching.remove(&digest);
                    if !ok {
                        failed.insert(digest, Instant::now());
                    }
                }
            }
            let served = std::mem::take(&mut *lock(&self.serving.served));
            self.port.served(served).await;
            if let Some(rows) = self.port.rows(revision).await {
                revision = Some(rows.revision);
                let now: BTreeMap<PeerId, LibraryDigest> =
                    rows.rows.iter().filter_map(|row| Some((row.peer, row.library.clone()?))).collect();
                let mut state = lock(&self.state);
                for gone in known.keys().filter(|peer| !now.contains_key(*peer)) {
                    state.merged.handle_row(*gone, None);
                }
                // A catalog that another peer has too is taken without a fetch.
                state.has_unreported_change |= now != known;
                state.labels.clear();
                state.members.clear();
                for row in rows.rows {
                    if row.library.is_some() {
                        state.members.insert(row.peer);
                    }
                    state.merged.handle_row(row.peer, row.library);
                    if let Some(label) = row.label {
                        state.labels.insert(row.peer.to_string(), label);
                    }
                }
                known = now;
            }
            failed.retain(|_, at| at.elapsed() < CATALOG_RETRY);
            let wanted = lock(&self.state).merged.wanted();
            for (digest, mut peers) in wanted {
                if fetching.len() >= FETCHES_MAX {
                    break;
                }
                if failed.contains_key(&digest) || !fetching.insert(digest) {
                    continue;
                }
                fastrand::shuffle(&mut peers);
                let (shared, done) = (Arc::clone(&self), done.clone());
                self.spawn(async move {
                    let ok = tokio::select! {
                        ok = shared.fetch_catalog(digest, &peers) => ok,
                        () = shared.stop.cancelled() => false,
                    };
                    let _ = done.send((digest, ok)).await;
                });
            }
        }
    }

    /// Gets the catalog with `digest` from the first of `peers` that answers. Nodes that begin a download together often have
    /// equal catalogs, so this node's own may do.
    async fn fetch_catalog(self: &Arc<Self>, digest: [u8; 32], peers: &[PeerId]) -> bool {
        let ask = |(turn, peer): (u32, PeerId)| async move {
            sleep(CATALOG_HEDGE * turn).await;
            if let Some(own) = self.own_catalog(digest) {
                return Some((self.me, own));
            }
            Some((peer, timeout(CATALOG_TIMEOUT, self.question(peer, Question::Catalog(digest))).await.ok()??.ok()?))
        };
        let mut answers: FuturesUnordered<_> = (0..3).zip(peers.iter().copied()).map(ask).collect();
        while let Some(answer) = answers.next().await {
            let Some((peer, bytes)) = answer else { continue };
            let mut state = lock(&self.state);
            let taken = state.merged.handle_catalog(&bytes);
            state.has_unreported_change |= taken.is_ok();
            drop(state);
            match taken {
                Ok(()) => return true,
                Err(error) => logging::debug!(%peer, %error, "refused a catalog"),
            }
        }
        false
    }

    /// Until the node stops, periodically restores the missing receipts of fetched packages, using manifests from peers.
    pub(super) async fn restore_receipts(self: Arc<Self>) {
        let identify = async {
            loop {
                sleep(RESTORE_RECEIPTS_EVERY).await;
                let damaged = lock(&self.state).damaged.clone();
                for package in damaged {
                    self.restore_receipt(package).await;
                }
            }
        };
        self.stop.run_until_cancelled(identify).await;
    }

    /// Restores the missing receipt of `package`, if a peer can supply the manifest.
    pub(super) async fn restore_receipt(self: &Arc<Self>, package: PackageId) {
        let Ok((root, folder, local)) = self.find_local(package) else { return };
        if !matches!(local.content, Content::Unknown(_)) {
            return;
        }
        let holders = lock(&self.state).merged.holders(package).map(|(peer, _)| peer).collect();
        let manifest = self.manifest_of_any(holders, package, &mut BTreeSet::new()).await;
        let (Some(manifest), stop) = (manifest, self.stop.clone()) else { return };
        root.operate(self, move |root| root.restore_receipt(&folder, manifest, &|| !stop.is_cancelled())).await;
        self.refresh();
    }

    /// Resumes an interrupted download.
    pub(super) async fn resume(self: &Arc<Self>, root: &Arc<Root>, folder: String, package: PackageId) {
        let (reading, name) = (Arc::clone(root), folder.clone());
        let wanted = self.blocking(move || Ok::<_, LibraryError>(reading.saved_purpose(&name, package))).await;
        let Ok(Some(purpose)) = wanted else {
            logging::warn!(root = %root.path.display(), %package, "the purpose of a download is not known");
            return;
        };
        let Purpose { name, version, install, held_by, withdrawn_s, .. } = purpose;
        if let Some(withdrawn_s) = withdrawn_s {
            return self.expire(root, folder, package, withdrawn_s);
        }
        let kind = if install { Kind::Install } else { Kind::Get };
        let pushed = held_by.map(|by| Pushed::new(by, Vec::new(), true));
        match self.begin_fetch(kind, package, Subject::of_title(&name, &version), install, pushed) {
            Ok(job) => logging::info!(job = job.id, name, "resuming a download"),
            Err(error) => logging::warn!(name, %error, "cannot resume a download"),
        }
    }
}
