//! The sender's side of `banyan send`: makes a package of a file or folder where it lies, and begins to push it.

mod hashing;
mod listing;
mod parcel;
mod read_ahead;
mod relisting;
mod remembered;
mod roster;
mod saved;
mod unguarded;
mod walk;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    catalog::{Entry, Holding},
    unstable::{Audience, Known, Names, Question, Removal, Sender, Standing, Subject, Terms, Wishes},
};
use banyan_proto::views::library::JobView;
use banyan_system::logging;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

pub(super) use self::{
    hashing::Hashes,
    parcel::{Parcel, ParcelFile},
    roster::Roster,
    unguarded::{Clearance, Ledger},
};
pub use self::{listing::Listing, parcel::Errand};
pub use self::{listing::Unread, walk::Links};
use self::{
    parcel::{Files, Manner},
    saved::{Saved, SavedOrder},
};
use super::{
    Job, Kind, Library, LibraryError, Shared, lock,
    port::Rows,
    root::{now_ms, now_s},
};

/// A node that has just started gets this long to learn of a node that is meant.
const MEETING_TIME: Duration = Duration::from_secs(2);
/// The interval between checks while a sending waits to begin.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for the question whether a node carries out link lists.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of nodes that can catch up with a sending that is not for all: as many as a sender remembers.
const MEANT_MAX: usize = 1024;
/// Maximum length of any time in an [`Order`].
const TIME_MAX: Duration = Duration::from_secs(365 * 86_400);

/// An order to send something: what, to whom, and how.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    /// What is sent.
    pub listing: Listing,
    /// The choices of an [`Audience`]. A node of version 0.2.0 misses `to` and refuses the order, instead of ignoring the rest.
    #[serde(rename = "audience", alias = "choices", alias = "to")]
    pub to: Vec<String>,
    /// The sending fails if it has not ended after this time.
    pub timeout: Option<Duration>,
    /// For this long, nodes that come on later are sent to as well.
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
    /// The wishes that the user has named.
    #[serde(default)]
    pub wishes: Wishes,
    /// Whether the receivers only tell what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// The sending is complete only if at least this many nodes have it.
    #[serde(default)]
    pub expect: Option<usize>,
}

/// The state of the source when a sending is prepared.
#[derive(Debug)]
enum Reading {
    /// It is as the order lists it. Files that the node cannot open are asked for on the channel, if there is one.
    Listed(Option<mpsc::Sender<Errand>>),
    /// It cannot be listed now, and is kept on offer all the same.
    Missing,
}

/// A running sending.
#[derive(Debug, Clone)]
pub(super) struct Sending {
    pub(super) parcel: Arc<Parcel>,
    pub(super) audience: Audience,
    pub(super) deadline: Option<Instant>,
    pub(super) offered_until: Option<Instant>,
    pub(super) expect: Option<usize>,
    /// Whether the source is listed again for nodes that come on later.
    pub(super) is_relisted: bool,
    /// Set if the sending goes on after a restart.
    pub(super) saved: Option<Arc<Saved>>,
}

impl Sending {
    /// Whether the time for the sending is up.
    pub(super) fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Whether this sending is for the same nodes and the same place as the `earlier` one of its name.
    fn repeats(&self, earlier: &Self) -> bool {
        self.audience == earlier.audience && self.parcel.wishes.into == earlier.parcel.wishes.into
    }
}

impl Library {
    /// Hashes what `order` lists, and begins to push it. The job outlives the caller. Files that this node cannot open
    /// are asked for on `command`. Dropping the future stops the hashing.
    ///
    /// # Errors
    /// The source cannot be read or has changed, no node is meant, or the same name is kept on offer for other nodes.
    #[doc(hidden)]
    pub async fn send(&self, mut order: Order, command: mpsc::Sender<Errand>) -> Result<JobView, LibraryError> {
        drop(self.state()?);
        order.wishes.begun_ms = Some(now_ms());
        order.wishes.sent_ms = order.wishes.begun_ms;
        let shared = &self.shared;
        let audience = Audience::new(&order.to);
        shared.activate();
        if order.keep_offering.is_none() {
            shared.meet(&audience).await?;
        }
        let known = shared.known_nodes().await?;
        let able = audience.select(&known).filter(|(.., standing)| *standing == Standing::Able);
        let able: Vec<PeerId> = able.map(|(peer, ..)| peer).collect();
        if !audience.is_everybody() {
            order.wishes.meant = audience.select(&known).map(|(peer, ..)| peer).take(MEANT_MAX).collect();
        }
        order.wishes.part_of = order.listing.folders_above_among(order.wishes.into.as_deref().unwrap_or_default());
        if order.can_copy_links && order.listing.has_links() && !shared.without_links(able.clone()).await.is_empty() {
            return Err(LibraryError::NoLinks);
        }
        let is_lasting = order.detach || order.keep_offering.is_some();
        let saved = shared.data_dir.as_deref().filter(|_| is_lasting).map(|dir| Saved::new(dir, &order.listing.name));
        let (saved, copy) = (saved.map(Arc::new), is_lasting.then(|| order.clone()));
        let command = (!order.detach).then_some(command);
        let sending = Arc::new(shared.prepare(order, Reading::Listed(command), saved.clone()).await?);
        let job = shared.begin_sending(&sending, false).await?;
        // From here on the job has to run, also if the caller goes away.
        let (starting, running) = (Arc::clone(shared), Arc::clone(&job));
        let start = move || {
            if let Some((saved, order)) = saved.zip(copy)
                && let Err(error) = saved.write(&SavedOrder { order, begun_s: now_s(), awaited: able })
            {
                logging::warn!(%error, "a transfer will not resume after a restart");
            }
            starting.launch(running, sending);
            Ok(())
        };
        shared.blocking(start).await?;
        Ok(job.view())
    }

    /// Stops counting the nodes that `choices` select, and that are off, among those that are meant. Returns their names.
    ///
    /// # Errors
    /// A choice selects no node that is off, or the data directory cannot be written.
    #[doc(hidden)]
    pub async fn retire(&self, choices: &[String]) -> Result<Vec<String>, LibraryError> {
        let mut gone = self.shared.known_nodes().await?;
        gone.retain(|_, (_, standing)| *standing == Standing::Gone);
        let audience = Audience::new(choices);
        let unmatched = audience.unmatched(&gone);
        if !unmatched.is_empty() {
            return Err(LibraryError::NoTarget(format!("no offline node is known as {}", unmatched.join(" or "))));
        }
        let shared = Arc::clone(&self.shared);
        let retire = move || {
            let mut roster = lock(&shared.roster);
            let mut retired = Vec::new();
            for (peer, names, _) in audience.select(&gone) {
                roster.retire(peer);
                retired.push(names.label.clone().unwrap_or_else(|| peer.to_string()));
            }
            roster.save().map(|()| retired).map_err(|error| LibraryError::Io(error.to_string()))
        };
        self.shared.blocking(retire).await
    }
}

impl Shared {
    /// Hashes what `order` lists.
    async fn prepare(
        self: &Arc<Self>,
        order: Order,
        reading: Reading,
        saved: Option<Arc<Saved>>,
    ) -> Result<Sending, LibraryError> {
        let after = |time: Duration| Instant::now() + time.min(TIME_MAX);
        let (audience, deadline) = (Audience::new(&order.to), order.timeout.map(after));
        let terms = Terms { removal: order.removal, source: order.listing.source_id(), serial: order.serial };
        let manner = Manner {
            sender: Sender::of_peer(self.me),
            is_dry_run: order.dry_run,
            is_for_all: audience.is_everybody() && !order.dry_run,
            rate: order.rate,
            terms,
            wishes: order.wishes,
        };
        let is_alone = !matches!(reading, Reading::Listed(Some(_)));
        let parcel = Arc::new(match reading {
            Reading::Listed(command) => self.pack(Files::new(order.listing, command), manner, deadline).await?,
            Reading::Missing => Parcel::stand_in(order.listing, manner)?,
        });
        let packed = Arc::clone(&parcel);
        let is_relisted = order.keep_offering.is_some()
            && (is_alone || self.blocking(move || Ok(packed.listing().is_visible())).await?);
        let offered_until = order.keep_offering.map(after);
        Ok(Sending { parcel, audience, deadline, offered_until, expect: order.expect, is_relisted, saved })
    }

    /// Lets the next sending of the source of `sending` read all its files.
    pub(super) fn distrust_hashes(&self, sending: &Sending) {
        self.sent_hashes.forget(sending.parcel.listing());
    }

    /// Starts the task of a sending that is registered.
    fn launch(self: &Arc<Self>, job: Arc<Job>, sending: Arc<Sending>) {
        self.refresh();
        self.spawn(Arc::clone(self).run_sending(job, sending));
    }

    /// Fails if `audience` selects no node. Waits briefly for one that can take something.
    async fn meet(&self, audience: &Audience) -> Result<(), LibraryError> {
        loop {
            let known = self.known_nodes().await?;
            let standings: Vec<Standing> = audience.select(&known).map(|(.., standing)| standing).collect();
            let is_new = self.started.elapsed() < MEETING_TIME;
            if standings.is_empty() && !is_new {
                let which = match audience.is_everybody() {
                    true => "no other node is known".to_owned(),
                    false => format!("no node is known as {}", audience.unmatched(&known).join(" or ")),
                };
                return Err(LibraryError::NoTarget(which));
            }
            if !is_new || standings.contains(&Standing::Able) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn pack(
        self: &Arc<Self>,
        files: Files,
        manner: Manner,
        deadline: Option<Instant>,
    ) -> Result<Parcel, LibraryError> {
        let (shared, unwanted): (_, CancellationToken) = (Arc::clone(self), self.stop.child_token());
        let _when_dropped = unwanted.clone().drop_guard();
        self.blocking(move || {
            let is_late = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
            let keep_going = || !unwanted.is_cancelled() && !is_late();
            match Parcel::pack(files, manner, &shared.sent_hashes, &keep_going) {
                Err(LibraryError::Cancelled) if is_late() => {
                    Err(LibraryError::TimedOut("the timeout expired before it was read".to_owned()))
                }
                packed => packed,
            }
        })
        .await
    }

    /// Registers a sending and its job. An earlier sending of that name to the same nodes and place makes way. Any other
    /// goes first, unless it is kept on offer. One that `is_resumed` is refused if a newer one has begun since the restart.
    async fn begin_sending(&self, sending: &Arc<Sending>, is_resumed: bool) -> Result<Arc<Job>, LibraryError> {
        let Parcel { heading, manifest, .. } = &*sending.parcel;
        let title = heading.title();
        if !self.allow.permits(&Entry::new(manifest, title.clone(), Holding::Complete)) {
            return Err(LibraryError::NotFound(format!(
                "{} is not offered to others: see --library-allow",
                title.name
            )));
        }
        let subject = Subject::Sending(heading.clone());
        let data_dir = if heading.is_dry_run { None } else { self.data_dir.as_deref() };
        let files = data_dir.map(|dir| Saved::new(dir, &sending.parcel.listing().name));
        let mut ended_offer = None;
        loop {
            {
                let mut state = lock(&self.state);
                let waiting = files.as_ref().filter(|files| state.resumable.contains(files.file()));
                if is_resumed && waiting.is_none() {
                    return Err(LibraryError::Busy(format!("{} was sent again", title.name)));
                }
                let running = state.jobs.on_subject(&subject).filter(|job| job.kind == Kind::Push);
                let earlier = state.sendings.values().find(|earlier| earlier.parcel.heading == *heading);
                match (running, earlier) {
                    (Some(job), None) => job.cancel(),
                    (Some(job), Some(earlier)) if sending.repeats(earlier) => {
                        if earlier.offered_until.is_some() && sending.offered_until.is_none() {
                            ended_offer = Some(job.id);
                        }
                        job.cancel();
                    }
                    (Some(_), Some(earlier)) if earlier.offered_until.is_none() => {
                        if sending.is_late() {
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
                        let job = state.jobs.begin(Kind::Push, manifest.id(), subject, &self.port, None)?;
                        if let Some(id) = ended_offer {
                            job.note([format!(
                                "this has ended the offer of job {id}: --keep-offering makes a new one"
                            )]);
                        }
                        state.sendings.insert(manifest.id(), Arc::clone(sending));
                        if let Some(waiting) = waiting {
                            state.resumable.remove(waiting.file());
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

    /// The other nodes: those of the peer table, and those of the roster.
    pub(super) async fn known_nodes(&self) -> Result<Known, LibraryError> {
        let Rows { rows: live, without_library, .. } = self.port.rows(None).await.ok_or(LibraryError::Unavailable)?;
        let peers = self.port.peers().await.ok_or(LibraryError::Unavailable)?;
        let mut known: Known = lock(&self.roster)
            .nodes(now_s())
            .map(|(peer, names)| (peer, (Names { has_taken: true, ..names.clone() }, Standing::Gone)))
            .collect();
        for view in peers {
            if let Ok(peer) = view.peer_id.parse() {
                let (names, _) = known.entry(peer).or_insert((Names::default(), Standing::Gone));
                (names.label, names.tags) = (view.label, view.tags);
            }
        }
        let mut bearers: BTreeMap<Option<String>, usize> = BTreeMap::new();
        live.iter().for_each(|row| *bearers.entry(row.label.clone()).or_default() += 1);
        for row in live {
            let (names, standing) = known.entry(row.peer).or_insert((Names::default(), Standing::Gone));
            names.has_twin |= bearers.get(&row.label).is_some_and(|count| *count > 1);
            (names.label, names.site) = (row.label, row.site);
            *standing = if row.library.is_some() { Standing::Able } else { Standing::NoLibrary };
        }
        for peer in without_library {
            if let Some((names, _)) = known.get_mut(&peer) {
                names.lacks_library = true;
            }
        }
        known.remove(&self.me);
        let roster = lock(&self.roster);
        known.retain(|peer, (_, standing)| *standing != Standing::Gone || !roster.is_retired(peer));
        Ok(known)
    }

    /// Those of `peers` that carry out no link lists: nodes of version 0.1.1 or older, and those on Windows. A peer
    /// that does not answer at all is not among them.
    pub(super) async fn without_links(self: &Arc<Self>, peers: Vec<PeerId>) -> Vec<PeerId> {
        let is_without = |peer| async move { (!self.knows(peer, Question::KnowsLinks).await?).then_some(peer) };
        let asked = join_all(peers.into_iter().map(|peer| timeout(QUESTION_TIMEOUT, is_without(peer)))).await;
        asked.into_iter().filter_map(|answer| answer.ok().flatten()).collect()
    }

    /// Whether `peer` knows `question`. It does not if it answers only another one. `None` if it has no library or is gone.
    async fn knows(self: &Arc<Self>, peer: PeerId, question: Question) -> Option<bool> {
        while self.question(peer, question).await.is_none() {
            let catalog = self.port.rows(None).await?.rows.into_iter().find(|row| row.peer == peer)?.library?;
            if self.question(peer, Question::Catalog(catalog.digest)).await.is_some() {
                // The first question may have been lost with a stream.
                return Some(self.question(peer, question).await.is_some());
            }
            // Its catalog may have just changed, as by an earlier sending.
            sleep(POLL_INTERVAL).await;
        }
        Some(true)
    }

    /// Those of `peers` that do not confirm in time that they carry out link lists.
    pub(super) async fn unconfirmed_links(self: &Arc<Self>, peers: Vec<PeerId>) -> Vec<PeerId> {
        let ask = |peer| async move {
            let confirmed = async {
                while !self.holds_links(peer).await {
                    sleep(POLL_INTERVAL).await;
                }
            };
            timeout(QUESTION_TIMEOUT, confirmed).await.is_err().then_some(peer)
        };
        join_all(peers.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Whether `peer` answers that it carries out link lists.
    async fn holds_links(self: &Arc<Self>, peer: PeerId) -> bool {
        self.question(peer, Question::KnowsLinks).await.is_some()
    }

    /// Fails if the roster may lack nodes, so that a sending cannot tell whether all that are meant have it.
    pub(super) async fn check_roster(self: &Arc<Self>) -> Result<(), LibraryError> {
        let shared = Arc::clone(self);
        self.blocking(move || match lock(&shared.roster).loss() {
            Some(loss) => Err(LibraryError::ReceiversForgotten(format!(
                "offline receivers may have been forgotten, since {loss}"
            ))),
            None => Ok(()),
        })
        .await
    }

    /// Adds nodes that have taken something to the roster.
    pub(super) async fn remember_receivers(self: &Arc<Self>, receivers: Vec<(PeerId, Names)>) {
        let shared = Arc::clone(self);
        let save = move || {
            let mut roster = lock(&shared.roster);
            receivers.into_iter().for_each(|(peer, names)| roster.note(now_s(), peer, names));
            if let Err(error) = roster.save() {
                logging::warn!(%error, "cannot record which nodes received the transfer");
            }
        };
        // A panic shows in the log.
        let _ = self.spawn_blocking(save).await;
    }
}
