//! The sending side of the library: pushes one of its packages (`push`), or any file or folder for `banyan send`.
//!
//! An [`Order`] is hashed into a snapshot, which the [packages](super::packages) then hold. `push` offers that to the
//! targeted `nodes`, and they fetch it through the [exchange](super::exchange), like any package.
//!
//! A *transfer* is one such command. A *standing* transfer also holds for nodes that come later: they fetch it from its
//! receivers.

mod nodes;
mod push;
mod relisting;
mod saved;
mod targets;
mod transfer_records;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    Audience, Availability, Removal, Sender as SenderId, Subject, Terms, TransferOptions,
    catalog::{Entry, Holding},
    manifest::{MANIFEST_BYTES_MAX, PackageId},
};
use banyan_proto::views::library::JobView;
use banyan_system::{lock, logging};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Semaphore, mpsc},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use self::saved::{Saved, SavedOrder};
pub use self::transfer_records::Declaration;
use super::{
    context::Context,
    error::LibraryError,
    exchange::Exchange,
    jobs::{Job, Jobs, Kind},
    meters,
    packages::{Files, Listing, Packages, ReadRequest, SendSettings, SentHashes, Snapshot, now_ms, now_s},
    receiver::Receiver,
    records::Records,
};

/// Maximum number of transfers that are pushed at the same time. A receiver runs twice as many jobs.
const ROUNDS_MAX: usize = 32;
/// The interval between checks while a transfer waits to begin.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of nodes that can catch up with an ordinary transfer that is not for all.
const MEANT_MAX: usize = 4096;
/// Maximum length of any time in an [`Order`].
const TIME_MAX: Duration = Duration::from_secs(365 * 86_400);

/// The request of a `send` command: what to send, to whom, and how.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    /// What is sent.
    pub listing: Listing,
    /// The choices of an [`Audience`]. Saved orders have it under any of these names.
    #[serde(rename = "audience", alias = "choices", alias = "to")]
    pub to: Vec<String>,
    /// The transfer fails if it has not ended after this time.
    pub timeout: Option<Duration>,
    /// For this long, nodes that come online later are sent to as well.
    pub keep_offering: Option<Duration>,
    /// The limit of what leaves this node, in bytes a second.
    pub rate: Option<u64>,
    /// Whether the command ends once the job has begun, and so cannot read for the node.
    pub detach: bool,
    /// Whether the command can list the links as copies instead, if a receiver cannot hold them.
    pub can_copy_links: bool,
    /// What receivers may remove.
    #[serde(default)]
    pub removal: Removal,
    /// A random number that tells this order from a repeat.
    #[serde(default)]
    pub serial: u32,
    /// The options that the user has named.
    #[serde(default)]
    #[serde(rename = "wishes")]
    pub options: TransferOptions,
    /// Whether the receivers only report what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// The transfer is complete only if at least this many nodes have it.
    #[serde(default)]
    pub expect: Option<usize>,
    /// Whether the command asks for a standing transfer. The node also sets it for an order that updates one.
    #[serde(default)]
    pub standing: bool,
    /// Set by the node if this is a standing transfer.
    #[serde(default)]
    pub declaration: Option<Declaration>,
}

impl Order {
    /// Largest encoded order, in bytes. It may have each path of the manifest twice, and also the folders and links.
    pub const BYTES_MAX: u64 = 4 * MANIFEST_BYTES_MAX as u64;
}

/// The state of the source when a transfer is prepared.
#[derive(Debug)]
enum Reading {
    /// It is as the order lists it. Files that the node cannot open are requested on the channel, if there is one.
    Listed(Option<mpsc::Sender<ReadRequest>>),
    /// It cannot be listed now, and is kept on offer all the same.
    Missing,
}

/// A running transfer.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    pub(crate) snapshot: Arc<Snapshot>,
    audience: Audience,
    pub(crate) deadline: Option<Instant>,
    offered_until: Option<Instant>,
    pub(crate) expect: Option<usize>,
    /// Whether the source is listed again for nodes that come online later.
    is_relisted: bool,
    /// Set if the transfer resumes after a restart.
    pub(crate) saved: Option<Arc<Saved>>,
    /// Whether it is a standing transfer, or the dry run of one.
    is_standing: bool,
    /// Set if it is a standing transfer.
    declaration: Option<Declaration>,
    /// The meters before the files were hashed.
    begun: meters::Reading,
}

impl Transfer {
    /// Whether the time for the transfer is up.
    fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Whether this transfer is for the same nodes and the same place as the `earlier` one of its name.
    fn repeats(&self, earlier: &Self) -> bool {
        self.audience == earlier.audience && self.snapshot.options.into == earlier.snapshot.options.into
    }
}

/// The owner of this node's transfers and pushes.
#[derive(Debug)]
pub(crate) struct Sender {
    cx: Arc<Context>,
    jobs: Arc<Jobs>,
    packages: Arc<Packages>,
    exchange: Arc<Exchange>,
    records: Arc<Records>,
    receiver: Arc<Receiver>,
    transfers: Mutex<Transfers>,
    sent_hashes: SentHashes,
    /// Limits the transfers that are pushed at the same time.
    rounds: Semaphore,
    started: Instant,
}

#[derive(Debug, Default)]
struct Transfers {
    running: BTreeMap<PackageId, Arc<Transfer>>,
    /// The files of the saved transfers that have yet to be resumed.
    resumable: BTreeSet<PathBuf>,
}

impl Sender {
    pub(crate) fn new(
        (cx, jobs): (Arc<Context>, Arc<Jobs>),
        (packages, exchange, records): (Arc<Packages>, Arc<Exchange>, Arc<Records>),
        receiver: Arc<Receiver>,
    ) -> Self {
        let data_dir = cx.data_dir.as_deref();
        Self {
            transfers: Mutex::default(),
            sent_hashes: SentHashes::new(data_dir, Arc::clone(&cx.meters)),
            rounds: Semaphore::new(ROUNDS_MAX),
            started: Instant::now(),
            cx,
            jobs,
            packages,
            exchange,
            records,
            receiver,
        }
    }

    /// Hashes what `order` lists, and begins to push it. See [`Library::send`](super::Library::send).
    pub(crate) async fn send(
        self: &Arc<Self>,
        mut order: Order,
        command: Option<mpsc::Sender<ReadRequest>>,
    ) -> Result<JobView, LibraryError> {
        // The mount point of a share that is not mounted looks like this.
        if order.removal == Removal::Allowed && order.listing.file_count() == 0 {
            return Err(LibraryError::EmptySource(order.listing.source.display().to_string()));
        }
        order.options.begun_ms = Some(now_ms());
        order.options.sent_ms = order.options.begun_ms;
        let audience = Audience::new(&order.to);
        self.records.catch_up().await;
        if order.keep_offering.is_none() {
            self.wait_for_targets(&audience, order.standing).await?;
        }
        // A node that has just started may have met its first peer meanwhile.
        if !self.records.is_current() {
            self.records.catch_up().await;
        }
        self.declare(&mut order).await?;
        let known = self.candidates(&audience, order.standing).await?;
        if known.contains_key(&self.cx.me) {
            self.receiver.source_in_place(&order.listing, order.options.into.as_deref()).await?;
        }
        let able = audience.select(&known).filter(|(peer, _, it)| *it == Availability::Able && *peer != self.cx.me);
        let able: Vec<PeerId> = able.map(|(peer, ..)| peer).collect();
        if !audience.is_everybody() {
            order.options.meant = audience.select(&known).map(|(peer, ..)| peer).take(MEANT_MAX).collect();
        }
        order.options.part_of = order.listing.folders_above_among(order.options.into.as_deref().unwrap_or_default());
        if order.can_copy_links && order.listing.has_links() && !self.without_links(able.clone()).await.is_empty() {
            return Err(LibraryError::NoLinks);
        }
        let is_lasting = order.detach || order.keep_offering.is_some();
        let saved = self.cx.data_dir.as_deref().filter(|_| is_lasting).map(|dir| Saved::new(dir, &order.listing.name));
        let (saved, copy) = (saved.map(Arc::new), is_lasting.then(|| order.clone()));
        let command = command.filter(|_| !order.detach);
        let transfer = Arc::new(self.prepare(order, Reading::Listed(command), saved.clone()).await?);
        let job = self.begin_transfer(&transfer, false).await?;
        // From here on the job has to run, also if the caller goes away.
        let (starting, running) = (Arc::clone(self), Arc::clone(&job));
        let start = move || {
            if let Some((saved, order)) = saved.zip(copy)
                && let Err(error) = saved.write(&SavedOrder { order, begun_s: now_s(), awaited: able })
            {
                logging::warn!(%error, "a transfer will not resume after a restart");
            }
            starting.launch(running, transfer);
            Ok(())
        };
        self.cx.blocking(start).await?;
        Ok(job.view())
    }

    /// Hashes what `order` lists.
    async fn prepare(
        self: &Arc<Self>,
        order: Order,
        reading: Reading,
        saved: Option<Arc<Saved>>,
    ) -> Result<Transfer, LibraryError> {
        let after = |time: Duration| Instant::now() + time.min(TIME_MAX);
        let (audience, deadline) = (Audience::new(&order.to), order.timeout.map(after));
        let terms = Terms { removal: order.removal, source: order.listing.source_id(), serial: order.serial };
        let settings = SendSettings {
            sender: SenderId::of_peer(self.cx.me),
            is_dry_run: order.dry_run,
            is_for_all: audience.is_everybody() && !order.dry_run,
            rate: order.rate,
            terms,
            options: order.options,
        };
        let begun = self.cx.meters.read();
        let is_alone = !matches!(reading, Reading::Listed(Some(_)));
        let snapshot = Arc::new(match reading {
            Reading::Listed(command) => {
                self.pack((Files::new(order.listing, command), settings), order.declaration.clone(), deadline).await?
            }
            Reading::Missing => Snapshot::placeholder(order.listing, settings)?,
        });
        let packed = Arc::clone(&snapshot);
        let is_relisted = order.keep_offering.is_some()
            && (is_alone || self.cx.blocking(move || Ok(packed.listing().is_visible())).await?);
        let offered_until = order.keep_offering.map(after);
        let Order { expect, declaration, standing: is_standing, .. } = order;
        Ok(Transfer {
            snapshot,
            audience,
            deadline,
            offered_until,
            expect,
            is_relisted,
            saved,
            is_standing,
            declaration,
            begun,
        })
    }

    /// Starts the task of a transfer that is registered.
    fn launch(self: &Arc<Self>, job: Arc<Job>, transfer: Arc<Transfer>) {
        self.packages.add_snapshot(Arc::clone(&transfer.snapshot), None);
        self.cx.spawn(Arc::clone(self).run_transfer(job, transfer));
    }

    async fn pack(
        self: &Arc<Self>,
        (files, settings): (Files, SendSettings),
        declaration: Option<Declaration>,
        deadline: Option<Instant>,
    ) -> Result<Snapshot, LibraryError> {
        let (sender, unwanted): (_, CancellationToken) = (Arc::clone(self), self.cx.stop.child_token());
        let _when_dropped = unwanted.clone().drop_guard();
        self.cx
            .blocking(move || {
                let is_late = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
                let keep_going = || !unwanted.is_cancelled() && !is_late();
                let mut snapshot = match Snapshot::pack(files, settings, &sender.sent_hashes, &keep_going) {
                    Err(LibraryError::Cancelled) if is_late() => {
                        Err(LibraryError::TimedOut("the timeout expired before it was read".to_owned()))
                    }
                    packed => packed,
                }?;
                declaration.map_or(Ok(()), |declaration| sender.sign(&mut snapshot, &declaration))?;
                Ok(snapshot)
            })
            .await
    }

    /// Registers a transfer and its job. It replaces an earlier transfer of that name to the same nodes and place. It
    /// waits for any other of that name, unless that is kept on offer. One that `is_resumed` is refused if a newer one
    /// has begun since the restart.
    async fn begin_transfer(&self, transfer: &Arc<Transfer>, is_resumed: bool) -> Result<Arc<Job>, LibraryError> {
        let Snapshot { transfer_name, manifest, .. } = &*transfer.snapshot;
        let title = transfer_name.title();
        if !self.packages.permits(&Entry::new(manifest, title.clone(), Holding::Complete)) {
            return Err(LibraryError::NotFound(format!(
                "{} is not offered to others: see --library-allow",
                title.name
            )));
        }
        let subject = Subject::Transfer(transfer_name.clone());
        let data_dir = if transfer_name.is_dry_run { None } else { self.cx.data_dir.as_deref() };
        let files = data_dir.map(|dir| Saved::new(dir, &transfer.snapshot.listing().name));
        let mut ended_offer = None;
        loop {
            {
                let mut transfers = lock(&self.transfers);
                let waiting = files.as_ref().filter(|files| transfers.resumable.contains(files.file()));
                if is_resumed && waiting.is_none() {
                    return Err(LibraryError::Busy(format!("{} was sent again", title.name)));
                }
                let running = self.jobs.offering(&subject);
                let earlier =
                    transfers.running.values().find(|earlier| earlier.snapshot.transfer_name == *transfer_name);
                match (running, earlier) {
                    (Some(job), None) => job.cancel(),
                    (Some(job), Some(earlier)) if transfer.repeats(earlier) => {
                        if earlier.offered_until.is_some() && transfer.offered_until.is_none() {
                            ended_offer = Some(job.id);
                        }
                        job.cancel();
                    }
                    (Some(_), Some(earlier)) if earlier.offered_until.is_none() => {
                        if transfer.is_late() {
                            let text = format!("the timeout expired while {} was being sent to others", title.name);
                            return Err(LibraryError::TimedOut(text));
                        }
                    }
                    (Some(job), Some(_)) => {
                        return Err(LibraryError::Busy(format!(
                            "{0} is kept on offer for other nodes or another place by job {1}; `banyan library cancel {1}` ends that",
                            title.name, job.id
                        )));
                    }
                    (None, _) => {
                        let job = self.jobs.begin(Kind::Push, manifest.id(), subject, None)?;
                        if let Some(id) = ended_offer {
                            job.note([format!(
                                "this has ended the offer of job {id}: --keep-offering makes a new one"
                            )]);
                        }
                        transfers.running.insert(manifest.id(), Arc::clone(transfer));
                        if let Some(waiting) = waiting {
                            transfers.resumable.remove(waiting.file());
                            if !is_resumed {
                                waiting.remove();
                            }
                        }
                        return Ok(job);
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
