//! One job: its kind, its progress, and what it has found out.
//!
//! A job works on a package that an author shares, or on a *transfer* (what `banyan send` sends). The steps of a job run on
//! several tasks and threads, and share it through an `Arc`.

use std::{
    collections::BTreeSet,
    ops::AddAssign,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    Description, Outcome, Permits, Sender, Subject, TransferOptions,
    download::{Bottleneck, Progress, SourceState},
    manifest::PackageId,
    transaction::Cancel,
    version_file::Title,
};
use banyan_proto::views::{
    Event,
    library::{ExplainView, JobView, LimitView, SourceView},
    sending::{ReceiverView, SkippedView, VerdictView, any_changed},
};
use banyan_system::{lock, logging};
use tokio_util::sync::CancellationToken;

use super::states::{Kind, Phase, State};
use crate::library::{context::Context, error::LibraryError, meters::Reading};

/// Maximum number of peers that a job learns of from further offers of its package.
const OFFERED_BY_MAX: usize = 512;
/// Minimum interval between two progress events of a job.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The details of a push that this node receives.
#[derive(Debug)]
pub(crate) struct Pushed {
    pub(crate) by: PeerId,
    /// The other targets of the push.
    pub(crate) peers: Vec<PeerId>,
    /// Whether the fully fetched package waits for [`Pushed::proceed`] before it is put in place.
    pub(crate) hold: bool,
    /// Triggered when the pushing peer allows the package to be put in place.
    pub(crate) proceed: CancellationToken,
    /// When the pushing peer was last connected.
    last_heard: Mutex<Instant>,
}

impl Pushed {
    pub(crate) fn new(by: PeerId, peers: Vec<PeerId>, hold: bool) -> Self {
        Self { by, peers, hold, proceed: CancellationToken::new(), last_heard: Mutex::new(Instant::now()) }
    }

    /// Notes that the pushing peer is connected.
    pub(crate) fn note_heard(&self) {
        *lock(&self.last_heard) = Instant::now();
    }

    /// The time since the pushing peer was last connected.
    pub(crate) fn silence(&self) -> Duration {
        lock(&self.last_heard).elapsed()
    }
}

/// The details of a transfer that come from a transfer record and a peer's description, instead of from its sender.
#[derive(Debug)]
pub(crate) struct Recorded {
    pub(crate) sender: PeerId,
    /// The description, verified against the record.
    pub(crate) description: Description,
    pub(crate) permits: Permits,
}

/// The size of pieces that were sent or received.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) plain_bytes: u64,
    /// After compression.
    pub(crate) wire_bytes: u64,
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, more: Self) {
        self.plain_bytes += more.plain_bytes;
        self.wire_bytes += more.wire_bytes;
    }
}

/// One operation on a package, running or finished.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) id: u64,
    pub(crate) kind: Kind,
    pub(crate) package: PackageId,
    pub(crate) subject: Subject,
    /// The name and the version by which the subject is shown and offered.
    pub(crate) name: String,
    pub(crate) version: String,
    /// Asks blocking operations to stop.
    pub(crate) cancel: Cancel,
    /// Asks the job's async tasks to stop.
    pub(crate) cancelled: CancellationToken,
    /// Set if a peer pushes the package to this node.
    pub(crate) pushed: Option<Pushed>,
    /// The first peer that has pushed the package while the job ran.
    pub(crate) first_offer: OnceLock<PeerId>,
    /// The place in the inbox at which the job has put a file that was sent.
    pub(crate) delivered: OnceLock<std::path::PathBuf>,
    /// At a receiver: the node that had made the last transfer to the place, before this one began to change it.
    pub(crate) earlier_sender: OnceLock<Option<PeerId>>,
    /// At a sender, once the job has ended: whether the transfer has succeeded.
    pub(crate) verdict: OnceLock<VerdictView>,
    /// At a receiver that catches up: the options that a peer has passed on.
    pub(crate) options: OnceLock<TransferOptions>,
    /// At a receiver that follows a transfer record.
    pub(crate) recorded: OnceLock<Recorded>,
    is_withdrawn: AtomicBool,
    may_link: AtomicBool,
    /// The meters at the start.
    pub(crate) begun: Reading,
    cx: Arc<Context>,
    findings: Mutex<Findings>,
    status: Mutex<Status>,
}

/// What a job has learned about peers, and what it has to report to them or to its user.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The peers that have had the complete package at any time since the job began.
    past_holders: BTreeSet<PeerId>,
    /// The peers of every offer that the job has answered: those who pushed, and their other targets.
    offered_by: BTreeSet<PeerId>,
    /// At a receiver: what the transfer has done here.
    pub(crate) outcome: Option<Outcome>,
    /// At a sender: the nodes that are targeted, and what has changed at each.
    pub(crate) receivers: Vec<ReceiverView>,
    /// At a sender: the first of the paths that could not be sent.
    pub(crate) skipped: Vec<SkippedView>,
    /// At a sender: what has limited the speed.
    pub(crate) limit: Option<LimitView>,
    /// Remarks for the pushing peer beside the outcome, such as on users' files that were renamed.
    remarks: Vec<String>,
}

#[derive(Debug)]
struct Status {
    state: State,
    phase: Phase,
    bytes: u64,
    bytes_total: u64,
    duplicate_bytes: u64,
    traffic: Traffic,
    rate: f64,
    eta: Option<Duration>,
    error: Option<LibraryError>,
    note: Option<String>,
    sources: Vec<SourceView>,
    why: Bottleneck,
    ended: Option<Instant>,
    last_event_at: Option<Instant>,
}

impl Job {
    pub(crate) fn new(
        id: u64,
        kind: Kind,
        package: PackageId,
        subject: Subject,
        cx: Arc<Context>,
        pushed: Option<Pushed>,
    ) -> Self {
        let Title { name, version } = subject.title();
        let status = Status {
            state: State::Running,
            phase: match kind {
                Kind::Get | Kind::Install | Kind::Update => Phase::Manifest,
                Kind::Uninstall | Kind::Remove => Phase::Removing,
                Kind::Verify => Phase::Checking,
                Kind::Push => Phase::Pushing,
            },
            bytes: 0,
            bytes_total: 0,
            duplicate_bytes: 0,
            traffic: Traffic::default(),
            rate: 0.0,
            eta: None,
            error: None,
            note: None,
            sources: Vec::new(),
            why: Bottleneck::NoSource,
            ended: None,
            last_event_at: None,
        };
        Self {
            id,
            kind,
            package,
            subject,
            name,
            version,
            cancel: Cancel::default(),
            cancelled: CancellationToken::new(),
            pushed,
            first_offer: OnceLock::new(),
            delivered: OnceLock::new(),
            earlier_sender: OnceLock::new(),
            verdict: OnceLock::new(),
            options: OnceLock::new(),
            recorded: OnceLock::new(),
            is_withdrawn: AtomicBool::new(false),
            may_link: AtomicBool::new(true),
            begun: cx.meters.read(),
            cx,
            findings: Mutex::default(),
            status: Mutex::new(status),
        }
    }

    /// The job, with what it has changed at each receiver if it is a transfer.
    pub(crate) fn report(&self) -> JobView {
        // The job is read first: once it has ended, its receivers are final.
        let view = self.view();
        let Findings { receivers, skipped, limit, .. } = &*self.findings();
        let (skipped, limit, verdict) = (skipped.clone(), limit.clone(), self.verdict.get().cloned());
        let changed = any_changed(receivers.iter().map(|receiver| receiver.changed));
        JobView { changed, receivers: receivers.clone(), skipped, dry_run: self.is_dry_run(), verdict, limit, ..view }
    }

    pub(crate) fn findings(&self) -> MutexGuard<'_, Findings> {
        lock(&self.findings)
    }

    /// Adds `peers` to those that have had the complete package.
    pub(crate) fn note_holders(&self, peers: impl IntoIterator<Item = PeerId>) {
        self.findings().past_holders.extend(peers);
    }

    pub(crate) fn past_holders(&self) -> BTreeSet<PeerId> {
        self.findings().past_holders.clone()
    }

    /// Adds `peers` to those that have offered the package, or are said to have it.
    pub(crate) fn note_offered_by(&self, peers: impl IntoIterator<Item = PeerId>) {
        let offered_by = &mut self.findings().offered_by;
        let room = OFFERED_BY_MAX.saturating_sub(offered_by.len());
        offered_by.extend(peers.into_iter().take(room));
    }

    pub(crate) fn offered_by(&self) -> BTreeSet<PeerId> {
        self.findings().offered_by.clone()
    }

    pub(crate) fn view(&self) -> JobView {
        let status = lock(&self.status);
        let took = status.ended.unwrap_or_else(Instant::now).saturating_duration_since(self.begun.at);
        // The last measured rate says nothing of a job that waits.
        let (rate, eta) = if status.state == State::Waiting { (0.0, None) } else { (status.rate, status.eta) };
        JobView {
            id: self.id,
            kind: self.kind.word().to_owned(),
            name: self.name.clone(),
            version: Some(self.version.clone()),
            package: Some(self.package.to_string()),
            state: status.state.word().to_owned(),
            phase: status.phase.word().to_owned(),
            bytes: status.bytes,
            bytes_total: status.bytes_total,
            duplicate_bytes: status.duplicate_bytes,
            plain_bytes: status.traffic.plain_bytes,
            wire_bytes: status.traffic.wire_bytes,
            rate,
            eta_s: eta.map(|eta| eta.as_secs_f64()),
            took_s: took.as_secs_f64(),
            error: status.error.as_ref().map(LibraryError::view),
            note: status.note.clone(),
            sources: status.sources.clone(),
            ..JobView::default()
        }
    }

    /// Whether the job may keep unchanged files of the old version as hard links.
    pub(crate) fn may_link(&self) -> bool {
        self.may_link.load(Ordering::Relaxed)
    }

    /// Notes that a linked file has changed during the download. The job tries once more, with copies.
    pub(crate) fn stop_linking(&self) {
        self.may_link.store(false, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self) -> bool {
        lock(&self.status).ended.is_some()
    }

    /// Whether the job is fetching pieces.
    pub(crate) fn is_downloading(&self) -> bool {
        lock(&self.status).phase == Phase::Fetching
    }

    /// Whether the job waits for a peer.
    pub(crate) fn is_waiting(&self) -> bool {
        lock(&self.status).state == State::Waiting
    }

    /// Whether the package is fully fetched and waits for the other targets of its push.
    pub(crate) fn is_holding(&self) -> bool {
        lock(&self.status).phase == Phase::Holding
    }

    /// The job's error, if it has failed.
    pub(crate) fn error(&self) -> Option<LibraryError> {
        lock(&self.status).error.clone()
    }

    /// Updates the progress of a push: the `bytes` that the targets have together, their `total` if that has changed,
    /// and the state of each target.
    pub(crate) fn set_push_progress(&self, (bytes, total): (u64, Option<u64>), targets: Vec<SourceView>) {
        let seconds = self.begun.at.elapsed().as_secs_f64();
        self.change(true, |status| {
            (status.bytes, status.bytes_total) = (bytes, total.unwrap_or(status.bytes_total));
            status.rate = if status.state == State::Waiting { 0.0 } else { bytes as f64 / seconds.max(0.1) };
            let rest = status.bytes_total.saturating_sub(bytes) as f64 / status.rate;
            status.eta = Duration::try_from_secs_f64(rest).ok();
            (status.why, status.sources) = (Bottleneck::Sources, targets);
        });
    }

    /// Asks the job to stop.
    pub(crate) fn cancel(&self) {
        self.cancel.cancel();
        self.cancelled.cancel();
    }

    /// Whether blocking work should go on: the job is not cancelled, and the node is not stopping.
    pub(crate) fn keep_going(&self) -> bool {
        !self.cancel.is_cancelled() && !self.cx.stop.is_cancelled()
    }

    /// Waits until the job is cancelled or the node stops, and returns the error that the job then ends with.
    pub(crate) async fn interrupted(&self) -> LibraryError {
        tokio::select! {
            biased;
            () = self.cancelled.cancelled() => LibraryError::Cancelled,
            () = self.cx.stop.cancelled() => LibraryError::Unavailable,
        }
    }

    /// Asks the job to stop because its pusher no longer wants it. The pieces of a transfer stay for a repeat.
    pub(crate) fn withdraw(&self) {
        self.is_withdrawn.store(self.is_transfer(), Ordering::Relaxed);
        self.cancel();
    }

    /// Whether the job's package is a transfer that its sender has withdrawn.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Whether the job's package is a transfer, whose id stays the same when it is repeated.
    pub(crate) fn is_transfer(&self) -> bool {
        self.subject.transfer().is_some()
    }

    /// Whether the job offers a transfer to its receivers. It changes no folder here, so other jobs can run beside it.
    pub(crate) fn is_outgoing(&self) -> bool {
        self.kind == Kind::Push && self.is_transfer()
    }

    /// Whether the job fetches a transfer that its sender has not pushed.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.is_transfer() && self.pushed.is_none() && matches!(self.kind, Kind::Get | Kind::Update)
    }

    /// Whether the job's package is a transfer of `peer`.
    pub(crate) fn is_sent_by(&self, peer: PeerId) -> bool {
        self.subject.transfer().is_some_and(|transfer_name| transfer_name.sender == Sender::of_peer(peer))
    }

    /// Whether the job's package is the dry run of a transfer.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.subject.transfer().is_some_and(|transfer_name| transfer_name.is_dry_run)
    }

    /// The peer that has pushed the package, before the job began or while it ran.
    pub(crate) fn pusher(&self) -> Option<PeerId> {
        self.pushed.as_ref().map(|pushed| pushed.by).or(self.first_offer.get().copied())
    }

    pub(crate) fn add_remark(&self, remark: String) {
        self.findings().remarks.push(remark);
    }

    /// The remarks for the pushing peer, on one line.
    pub(crate) fn remark(&self) -> String {
        self.findings().remarks.join(", and ")
    }

    /// Appends the remarks to the `text` of a failure, since the pushing peer asks for them only after a success.
    pub(crate) fn with_remarks(&self, text: String) -> String {
        let remark = self.remark();
        if remark.is_empty() { text } else { format!("{text}; {remark}") }
    }

    /// Applies `change` and emits a job event. If `progress` is set, the event is rate-limited.
    fn change(&self, progress: bool, change: impl FnOnce(&mut Status)) {
        let mut status = lock(&self.status);
        change(&mut status);
        let now = Instant::now();
        if progress && status.last_event_at.is_some_and(|last_event_at| now < last_event_at + PROGRESS_INTERVAL) {
            return;
        }
        status.last_event_at = Some(now);
        let event = Event::LibraryJob {
            id: self.id,
            kind: self.kind.word().to_owned(),
            name: self.name.clone(),
            state: status.state.word().to_owned(),
            phase: status.phase.word().to_owned(),
            bytes: status.bytes,
            bytes_total: status.bytes_total,
        };
        drop(status);
        self.cx.port.emit(event);
    }

    /// Marks the job as running in `phase`.
    pub(crate) fn set_running(&self, phase: Phase) {
        self.set_state(State::Running, phase);
    }

    /// Marks the job as waiting for a peer in `phase`.
    pub(crate) fn set_waiting(&self, phase: Phase) {
        self.set_state(State::Waiting, phase);
    }

    fn set_state(&self, state: State, phase: Phase) {
        let before = {
            let status = lock(&self.status);
            (status.state, status.phase)
        };
        if before != (state, phase) {
            self.change(false, |status| (status.state, status.phase) = (state, phase));
        }
    }

    /// Sets the note on the job's outcome to `clauses`, joined by semicolons.
    pub(crate) fn note(&self, clauses: impl IntoIterator<Item = String>) {
        let note = clauses.into_iter().collect::<Vec<_>>().join("; ");
        if self.pushed.is_some() {
            // No local user waits for a pushed job, so log the note.
            logging::info!(job = self.id, "{note}");
        }
        lock(&self.status).note = Some(note);
    }

    pub(crate) fn set_bytes(&self, bytes: u64, bytes_total: u64) {
        self.change(true, |status| (status.bytes, status.bytes_total) = (bytes, bytes_total));
    }

    /// Counts pieces that the job has received, or that this node has sent for its push.
    pub(crate) fn note_traffic(&self, traffic: Traffic) {
        lock(&self.status).traffic += traffic;
    }

    /// Updates the progress of a download.
    pub(crate) fn set_fetch_progress(
        &self,
        progress: Progress,
        why: Bottleneck,
        label: impl Fn(&PeerId) -> Option<String>,
    ) {
        let source = |source: banyan_library::download::SourceProgress| {
            let peer_id = source.peer.to_string();
            SourceView {
                label: label(&source.peer),
                peer_id,
                bytes: source.stored_bytes,
                rate: if source.state == SourceState::Sending { source.rate } else { 0.0 },
                state: match source.state {
                    SourceState::Sending => "sending".to_owned(),
                    SourceState::Idle => "idle".to_owned(),
                    SourceState::Busy => "busy".to_owned(),
                    SourceState::Stalled => "stalled".to_owned(),
                    SourceState::Quarantined(fault) => format!("quarantined: {fault}"),
                },
            }
        };
        let sources = progress.sources.into_iter().map(source).collect();
        self.change(true, |status| {
            status.state = if why == Bottleneck::NoSource { State::Waiting } else { State::Running };
            (status.bytes, status.bytes_total) = (progress.stored_bytes, progress.bytes);
            status.duplicate_bytes = progress.duplicate_bytes;
            (status.rate, status.eta, status.why, status.sources) = (progress.rate, progress.eta, why, sources);
        });
    }

    pub(crate) fn end(&self, result: Result<(), LibraryError>) {
        self.change(false, |status| {
            (status.rate, status.eta, status.ended) = (0.0, None, Some(Instant::now()));
            status.state = match &result {
                Ok(()) => State::Done,
                Err(LibraryError::Cancelled) => State::Cancelled,
                Err(_) => State::Failed,
            };
            if result.is_ok() {
                status.bytes = status.bytes_total;
                status.why = Bottleneck::Complete;
            }
            status.error = result.err();
        });
    }

    pub(crate) fn explain(&self) -> ExplainView {
        let status = lock(&self.status);
        let (why, text, hint) = match (&status.error, status.ended, status.phase) {
            (Some(error), ..) => ("done", error.to_string(), Some(error.hint())),
            (None, Some(_), _) => ("done", "it is done".to_owned(), None),
            (None, None, Phase::Fetching | Phase::Manifest) => {
                let (word, hint) = match status.why {
                    Bottleneck::Complete => ("done", None),
                    Bottleneck::Paused => ("paused", None),
                    Bottleneck::NoSource => ("no_source", Some("start a node that has all of the package")),
                    Bottleneck::PeersBusy => ("peers_busy", Some("it goes faster once more peers have the package")),
                    Bottleneck::PeersStalled => {
                        ("peers_slow", Some("check the network between this node and the sources"))
                    }
                    Bottleneck::Disk => ("disk", Some("a faster disk would help")),
                    Bottleneck::Window => ("window", None),
                    Bottleneck::Sources => ("peers_slow", None),
                };
                (word, status.why.to_string(), hint)
            }
            (None, None, Phase::Holding) => {
                ("peers_slow", "the download is complete; it waits for the other targets".to_owned(), None)
            }
            (None, None, Phase::Pushing) => ("peers_slow", "the targets have not downloaded it yet".to_owned(), None),
            (None, None, phase) => {
                ("disk", format!("it is {}, which is limited by the speed of the disk", phase.word()), None)
            }
        };
        ExplainView { id: self.id, why: why.to_owned(), text, hint: hint.map(Into::into) }
    }
}
