//! Catch-up after an absence: asks the peers which transfers have targeted this node, and fetches the newest from them.
//!
//! A node does that automatically for the folders that it has, and only from peers whose own transfers it would accept.
//!
//! A *transfer* is what `banyan send` sends, and a *received folder* is a receiver's copy of it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    Query, ReceivedFolder, SUMMARIES_MAX, Sender, Subject, Summary, TransferName, TransferOptions, manifest::PackageId,
    version_file::Title,
};
use banyan_proto::views::library::JobView;
use banyan_system::logging;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout};

use super::destination::{held_for, received_around, sender_of};
use crate::library::{
    error::LibraryError,
    exchange::TICK_INTERVAL,
    jobs::{Job, Kind},
    packages::{Content, Root, Selector, now_ms},
    receiver::Receiver,
};

/// Maximum number of peers that are asked for one command, or after one absence. Each needs a link.
const PEERS_MAX: usize = 16;
/// Number of holders that are asked for the options of a transfer.
const HOLDERS_MAX: usize = 3;
/// The time that peers have to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of transfers that are caught up with at a time: half of the jobs that may run.
const TRANSFERS_MAX: usize = 32;
/// The interval at which new peers are asked. The delay lets a sender that still offers something come first.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// A machine has slept if an interval takes this long. A sender gives a target up after the same time.
const SLEPT_MS: i64 = 20_000;

/// A transfer that peers have reported.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    summary: Summary,
    /// When it began, by this node's clock.
    begun_ms: i64,
    /// The peers that have it whole.
    holders: Vec<PeerId>,
}

/// The newest transfers that peers have for each place, and that this node would take from their senders.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// Those for which this node has an older one, the newest first.
    updates: Vec<Candidate>,
    /// Those that it lacks within one of its received folders.
    parts: Vec<Candidate>,
    /// Those that it lacks elsewhere.
    lacking: Vec<Candidate>,
    /// The ids of those that are no newer than what is here, or than another of them.
    pub(in crate::library::receiver) outdated: BTreeSet<PackageId>,
}

impl Candidate {
    fn is_newer_than(&self, received: &ReceivedFolder) -> bool {
        let terms = received.receipt.attributes.as_ref().and_then(|it| it.terms);
        // The age and the senders' clocks must agree, so that no single wrong clock reverts a folder to an older transfer.
        if let (Some(sent_ms), Some(here_ms)) = (self.summary.sent_ms, received.options.sent_ms)
            && sent_ms < here_ms
        {
            return false;
        }
        // Ignore a time in the future: the clock was set back.
        received.receipt.manifest.id() != self.summary.package
            && terms.is_none_or(|terms| terms.serial != self.summary.serial)
            && (self.begun_ms > received.begun_ms || received.begun_ms > now_ms())
    }

    /// Whether it is called `name`, or was sent into a folder of that name.
    fn concerns(&self, name: &str) -> bool {
        self.summary.name == name || self.summary.into.iter().flat_map(|into| into.split('/')).any(|it| it == name)
    }
}

impl Transfers {
    /// Takes the transfers that bring what is here up to date.
    pub(in crate::library::receiver) fn take_updates(&mut self) -> Vec<Candidate> {
        self.updates.drain(..).chain(self.parts.drain(..)).collect()
    }

    /// Takes the newest transfer called `name` that this node has no place for yet.
    pub(in crate::library::receiver) fn take_lacking(&mut self, name: &str) -> Option<Candidate> {
        self.lacking.drain(..).find(|candidate| candidate.summary.name == name)
    }
}

impl Receiver {
    /// Asks peers about the transfers called `name`, and those into it. The result is empty if `name` means a package.
    pub(in crate::library::receiver) async fn look_for_newer(self: &Arc<Self>, name: &str) -> Transfers {
        let mut peers: Vec<PeerId> = {
            let mut titles = self.packages.titles();
            titles.retain(|(_, title)| title.name == name);
            if titles.iter().any(|(sender, _)| sender.is_none())
                || self.packages.find(&Selector::from(name), |_| true).is_ok_and(|found| found.name != name)
            {
                return Transfers::default();
            }
            let mut peers: Vec<PeerId> = self.packages.members().into_iter().collect();
            fastrand::shuffle(&mut peers);
            // Catalogs list only what was sent to all. The holders of what is not here come first.
            let listed = titles.iter().flat_map(|(_, title)| &title.versions).filter(|it| it.here.is_none());
            let holders: BTreeSet<&PeerId> = listed.flat_map(|version| &version.peers).collect();
            sort::by_key(&mut peers, |peer| !holders.contains(peer));
            peers
        };
        peers.truncate(PEERS_MAX);
        let mut candidates = self.candidates(&peers).await;
        candidates.retain(|candidate| candidate.concerns(name));
        self.audit_sent(name).await;
        let mut transfers = self.compare(candidates).await;
        if self.sent_here().iter().any(|local| local.title.name == name) {
            transfers.lacking.clear();
        }
        transfers
    }

    /// Updates the received folders from the first peers that this node meets after each absence.
    pub(crate) async fn catch_up_after_absences(self: Arc<Self>) {
        let (mut asked, mut tried, mut back_ms) = (BTreeSet::new(), BTreeSet::new(), now_ms());
        loop {
            let before_ms = now_ms();
            sleep(CHECK_INTERVAL).await;
            let mut peers: Vec<PeerId> = self.packages.members().into_iter().collect();
            if peers.is_empty() || now_ms() - before_ms > SLEPT_MS {
                (asked, tried, back_ms) = (BTreeSet::new(), BTreeSet::new(), now_ms());
                // The peer table of a machine that has just woken is stale.
                continue;
            }
            peers.retain(|peer| !asked.contains(peer) && self.accept.permits(peer));
            fastrand::shuffle(&mut peers);
            peers.truncate(PEERS_MAX - asked.len());
            if peers.is_empty() || !self.has_received_before(back_ms) {
                continue;
            }
            asked.extend(peers.iter().copied());
            let candidates = self.candidates(&peers).await;
            let updates = self.compare(candidates).await.updates;
            // If a part came first, the older transfer of the whole folder would fail.
            for update in updates.into_iter().take(TRANSFERS_MAX).rev() {
                // Without a holder the job fails, which shows the user that the folder is outdated. A later peer may
                // still have it.
                if tried.insert((update.summary.package, update.summary.into.clone(), update.holders.is_empty())) {
                    self.catch_up_unasked(update).await;
                }
            }
        }
    }

    /// Fetches `update`, and returns when that has ended. Nobody would cancel the job, so it ends when its holders are gone.
    async fn catch_up_unasked(self: &Arc<Self>, update: Candidate) {
        let (package, holders) = (update.summary.package, update.holders.clone());
        if self.jobs.on_package(package).is_some() {
            return;
        }
        if let Err(error) = self.catch_up(Kind::Update, vec![update]) {
            logging::info!(%error, "not catching up on a missed transfer");
            return;
        }
        let Some(job) = self.jobs.on_package(package) else { return };
        while !job.is_over() {
            sleep(TICK_INTERVAL).await;
            let members = self.packages.members();
            // A sender that has offered the same meanwhile may still bring it.
            if job.pusher().is_none() && !holders.iter().any(|holder| members.contains(holder)) {
                job.withdraw();
            }
        }
    }

    /// Begins the jobs that fetch the `newer` transfers, the oldest first. Returns the last, which fails if any does.
    pub(in crate::library::receiver) fn catch_up(
        self: &Arc<Self>,
        kind: Kind,
        mut newer: Vec<Candidate>,
    ) -> Result<JobView, LibraryError> {
        sort::by_key(&mut newer, |candidate| candidate.begun_ms);
        // Each job with what it is to fetch, or with `None` if it was running already.
        let (mut jobs, mut failure): (Vec<(Arc<Job>, Option<Candidate>)>, _) = (Vec::new(), None);
        for candidate in newer.into_iter().take(TRANSFERS_MAX) {
            let Summary { package, name, into, sender, .. } = candidate.summary.clone();
            // One name may have been sent into several folders, also with the same content.
            let is_same = |job: &Arc<Job>| {
                jobs.iter().all(|(own, _)| own.id != job.id) && job.options.get().is_none_or(|it| it.into == into)
            };
            if let Some(job) = self.jobs.on_package(package).filter(is_same) {
                job.note_offered_by(candidate.holders);
                jobs.push((job, None));
                continue;
            }
            let subject = Subject::Transfer(TransferName { name, sender: Sender::of_peer(sender), is_dry_run: false });
            match self.jobs.enqueue(kind, package, subject) {
                Ok(job) => {
                    job.note_offered_by(candidate.holders.iter().copied());
                    jobs.push((job, Some(candidate)));
                }
                Err(error) => failure = Some(error),
            }
        }
        let Some(last) = jobs.iter().rfind(|(_, candidate)| candidate.is_some()).map(|(job, _)| Arc::clone(job)) else {
            return match failure {
                Some(error) => Err(error),
                None => jobs.last().map(|(job, _)| job.view()).ok_or(LibraryError::Unavailable),
            };
        };
        let (receiver, view) = (Arc::clone(self), last.view());
        self.cx.spawn(async move {
            // If a part came first, the older transfer of the whole folder would fail. So the jobs run in order.
            for (job, candidate) in jobs {
                let result = match candidate {
                    Some(candidate) => receiver.fetch_missed(&job, candidate).await,
                    // Jobs wait only for earlier ones, so they cannot wait for each other.
                    None if job.id > last.id => continue,
                    None => {
                        failure = failure.or(receiver.wait_for(&job, &last).await.err()).or(job.error());
                        continue;
                    }
                };
                if let Err(error) = &result {
                    logging::info!(job = job.id, name = job.name, %error, "cannot catch up on a missed transfer");
                    failure.get_or_insert_with(|| error.clone());
                }
                if job.id != last.id {
                    job.end(result);
                    receiver.exchange.announce();
                }
            }
            last.end(failure.map_or(Ok(()), Err));
            receiver.exchange.announce();
        });
        Ok(view)
    }

    /// Waits until no earlier job works on the title of `job`, which was [enqueued](crate::library::jobs::Jobs::enqueue).
    pub(super) async fn wait_for_turn(&self, job: &Job) -> Result<(), LibraryError> {
        while let Some(earlier) = self.jobs.ahead_of(job) {
            self.wait_for(&earlier, job).await?;
        }
        Ok(())
    }

    /// Waits until `earlier` has ended. Fails if the `waiting` job is cancelled first.
    async fn wait_for(&self, earlier: &Job, waiting: &Job) -> Result<(), LibraryError> {
        let mut had_source_at = Instant::now();
        while !earlier.is_over() {
            if waiting.cancelled.is_cancelled() || self.cx.stop.is_cancelled() {
                return Err(LibraryError::Cancelled);
            }
            if !earlier.is_waiting() {
                had_source_at = Instant::now();
            } else if had_source_at.elapsed() > TIMEOUT && earlier.is_catching_up() {
                // Its sources may have replaced what it asks for, and then it would wait for ever.
                earlier.withdraw();
            }
            sleep(TICK_INTERVAL).await;
        }
        Ok(())
    }

    /// Carries out the `job` for `candidate`, with the options from one of its holders.
    async fn fetch_missed(self: &Arc<Self>, job: &Arc<Job>, candidate: Candidate) -> Result<(), LibraryError> {
        self.wait_for_turn(job).await?;
        // Another job may have brought it meanwhile.
        if !self.compare(vec![candidate.clone()]).await.outdated.is_empty() {
            job.note([format!("{} is here already", job.name)]);
            return Ok(());
        }
        let Candidate { summary: Summary { package, name, into, .. }, begun_ms, holders } = candidate;
        let mut answers = FuturesUnordered::new();
        for peer in holders.into_iter().take(HOLDERS_MAX) {
            answers.push(timeout(
                TIMEOUT,
                self.exchange.ask::<(u32, TransferOptions)>(peer, Query::TransferOptions(package)),
            ));
        }
        let told = loop {
            match answers.next().await {
                Some(Ok(Some((_, told)))) => break told,
                Some(_) => {}
                None => return Err(LibraryError::NoSource(format!("an unchanged copy of the newest {name}"))),
            }
        };
        drop(answers);
        // The peer is not the sender, so ignore any permissions in its options, and any other destination than its
        // summary has named. Ignore the record too: the description of a standing transfer would have to be verified.
        let allowed =
            TransferOptions { link_list: told.link_list.clone(), record: Vec::new(), version: 0, ..told.lasting() };
        job.options.get_or_init(|| TransferOptions { name, into, begun_ms: Some(begun_ms), ..allowed });
        self.fetch_or_repair(job, false).await
    }

    /// What `peers` have that was meant for this node, the newest first.
    async fn candidates(self: &Arc<Self>, peers: &[PeerId]) -> Vec<Candidate> {
        let ask = |peer: PeerId| async move {
            let told = timeout(TIMEOUT, self.exchange.ask::<Vec<Summary>>(peer, Query::Transfers)).await;
            (peer, now_ms(), told.ok().flatten().unwrap_or_default())
        };
        let mut found: BTreeMap<(PackageId, Option<String>), Candidate> = BTreeMap::new();
        for (peer, heard_ms, summaries) in join_all(peers.iter().copied().map(ask)).await {
            for summary in summaries.into_iter().take(SUMMARIES_MAX).filter(|it| Title::new(&it.name, "0").is_ok()) {
                let begun_ms = heard_ms.saturating_sub_unsigned(summary.age_ms).max(0);
                let first = Candidate { summary: summary.clone(), begun_ms, holders: Vec::new() };
                let candidate = found.entry((summary.package, summary.into.clone())).or_insert(first);
                if summary.is_whole {
                    candidate.holders.push(peer);
                }
                // The same content may have been sent twice.
                if begun_ms > candidate.begun_ms {
                    (candidate.summary, candidate.begun_ms) = (summary, begun_ms);
                }
            }
        }
        let mut candidates: Vec<Candidate> = found.into_values().collect();
        sort::by_key(&mut candidates, |candidate| Reverse(candidate.begun_ms));
        candidates
    }

    /// Compares `candidates`, of which the newest is the first, with the received folders here.
    async fn compare(self: &Arc<Self>, candidates: Vec<Candidate>) -> Transfers {
        let receiver = Arc::clone(self);
        let compare = move || {
            let roots = receiver.packages.writable_roots()?;
            let (mut transfers, mut places) = (Transfers::default(), BTreeSet::new());
            for candidate in candidates {
                let Summary { package, name, into, sender, .. } = candidate.summary.clone();
                let held = held_for(&roots, &name, into.as_deref()).map(|(_, received)| received);
                let here = held.clone().or_else(|| received_around(&roots, into.as_deref()?));
                let is_same_sender = held.as_deref().and_then(sender_of) == Some(Sender::of_peer(sender));
                if !is_same_sender && !receiver.accept.permits(&sender) {
                    continue;
                }
                // The records decide what replaces a standing transfer.
                let is_standing = held.as_ref().is_some_and(|held| !held.options.record.is_empty());
                if !places.insert((name, into))
                    || is_standing
                    || here.as_ref().is_some_and(|here| !candidate.is_newer_than(here))
                {
                    transfers.outdated.insert(package);
                } else if held.is_some() {
                    transfers.updates.push(candidate);
                } else if here.is_some() {
                    transfers.parts.push(candidate);
                } else {
                    transfers.lacking.push(candidate);
                }
            }
            Ok(transfers)
        };
        self.cx.blocking(compare).await.unwrap_or_default()
    }

    /// Compares the received folders called `name` with the disk, which the user may have changed a moment ago.
    pub(crate) async fn audit_sent(self: &Arc<Self>, name: &str) {
        for local in self.sent_here().into_iter().filter(|local| local.title.name == name) {
            let Ok((root, top, _)) = self.packages.find_local(local.package()) else { continue };
            let audit = move |root: &Root| match root.received(&top) {
                Some(received) => root.set_received(received, false).is_some(),
                None => root.forget_if_gone(&top),
            };
            root.operate(&self.cx, audit).await;
        }
        self.packages.refresh();
    }

    /// Whether a received folder here has had no transfer since the Unix time `since_ms`.
    fn has_received_before(&self, since_ms: i64) -> bool {
        self.sent_here()
            .iter()
            .any(|it| matches!(&it.content, Content::Received(received, _) if received.begun_ms < since_ms))
    }
}
