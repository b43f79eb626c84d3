//! The origin's side of delivery receipts. A *collection* repeats inquiries until the receivers of a publication have reached
//! a goal or stopped making progress.
//!
//! An *inquiry* is a scatter-gather query to all nodes. An *epoch* is the number of a publication (one run of a track's
//! publisher).

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use banyan_gossip::{Backoff, TrackName};
use banyan_proto::{
    age_ms,
    mesh::{Goal, SUBJECTS_MAX, Subject, Tally},
    relay::Mode,
};
use banyan_system::lock;
use futures::future::try_join_all;
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use crate::{data::buffer::TrackBuffer, types::NodeError};

/// The pause before the second inquiry about a running publication. The pause doubles after each inquiry.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Maximum wait for receivers that follow another origin's publication of the same track.
pub(crate) const RIVAL_PATIENCE: Duration = Duration::from_secs(1);
/// Extra time for the check for rivals while inquiries are refused. A node at its limit of inquiries has room again within 3 s.
const REFUSED_PATIENCE: Duration = Duration::from_secs(4);
/// While the origin waits for receivers, the first pause between inquiries is the longest pause divided by this number.
const PAUSE_STEPS: u32 = 16;

/// A publication of this node, with the list of its receivers.
#[derive(Debug)]
pub(crate) struct Watch {
    pub(crate) track: TrackName,
    /// The publication's buffer. `None` if the publication has not begun.
    pub(crate) buffer: Option<Arc<TrackBuffer>>,
    /// Whether the origin keeps asking until the subscribers are done; see [`Subject::follows_up`].
    follows_up: bool,
    tally: Mutex<Tally>,
}

/// A request to the core task for one inquiry. The reply is the longest useful pause before the next round, or `None`
/// if the inquiry was skipped.
#[derive(Debug)]
pub(crate) struct Round {
    /// The publications to ask about; at most [`SUBJECTS_MAX`].
    pub(crate) watches: Vec<Arc<Watch>>,
    /// Whether to skip the inquiry in a large mesh, where it would cost too much, and rely on the peer table alone.
    pub(crate) skip_if_large: bool,
    pub(crate) reply: oneshot::Sender<Option<Duration>>,
}

/// The goal and the timeouts of a wait for a publication's receivers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    pub(crate) goal: Goal,
    /// The wait ends if no receiver has made progress for this long.
    pub(crate) patience: Duration,
    /// The maximum duration of the whole wait.
    pub(crate) limit: Duration,
}

/// A handle for requesting inquiries from the core task.
#[derive(Debug, Clone)]
pub(crate) struct ReceiptCollector(pub(crate) mpsc::Sender<Round>);

impl Watch {
    pub(crate) fn new(
        track: TrackName,
        buffer: Option<Arc<TrackBuffer>>,
        tally: Option<Tally>,
        follows_up: bool,
    ) -> Arc<Self> {
        let tally = Mutex::new(tally.unwrap_or_else(|| Tally::new(Instant::now())));
        Arc::new(Self { track, buffer, follows_up, tally })
    }

    /// Whether this is a live publication that has paused.
    pub(crate) fn is_paused_live(&self) -> bool {
        let Some(buffer) = &self.buffer else { return false };
        let state = buffer.lock();
        state.mode() == Mode::Live && state.is_paused()
    }

    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        lock(&self.tally)
    }

    /// Builds the subject of the next inquiry. Also records the ring's state in the tally (the list of receivers).
    pub(crate) fn subject(&self, now: Instant) -> Subject {
        let (track, follows_up) = (self.track.clone(), self.follows_up);
        let Some(buffer) = &self.buffer else {
            return Subject { track, epoch: None, objects: 0, ended_ms: None, follows_up };
        };
        self.tally().note_inquiry(now);
        let state = buffer.lock();
        let objects = state.ring().newest();
        let stable = if state.mode() == Mode::Live { 0 } else { state.stable() };
        self.tally().note_stable(now, stable);
        let ended_ms = state.end().map(|_| age_ms(now, *buffer.ended.get_or_init(|| now)));
        Subject { track, epoch: Some(buffer.epoch), objects, ended_ms, follows_up }
    }

    /// Whether another origin's publication has taken the place of this one.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.tally().is_overtaken() || self.buffer.as_ref().is_some_and(|buffer| buffer.is_taken_over())
    }

    fn is_over(&self, now: Instant, begun: Instant, wait: Wait) -> bool {
        let patience = if self.is_overtaken() { wait.patience.min(RIVAL_PATIENCE) } else { wait.patience };
        let tally = self.tally();
        let extra = if tally.is_refused() && wait.goal == Goal::Begun { REFUSED_PATIENCE } else { Duration::ZERO };
        let has_passed =
            |since: Instant, time: Duration| now.saturating_duration_since(since) >= time.saturating_add(extra);
        tally.is_settled(wait.goal) || has_passed(tally.moved().max(begun), patience) || has_passed(begun, wait.limit)
    }
}

impl ReceiptCollector {
    async fn round(&self, watches: &[Arc<Watch>], skip_if_large: bool) -> Result<Option<Duration>, NodeError> {
        let (reply, answer) = oneshot::channel();
        let round = Round { watches: watches.to_vec(), skip_if_large, reply };
        self.0.send(round).await.map_err(|_| NodeError::Shutdown)?;
        answer.await.map_err(|_| NodeError::Shutdown)
    }

    /// Records the receivers of a running publication, so that receivers that die before its end can be reported.
    pub(crate) async fn observe(self, watch: Arc<Watch>) {
        let mut pause = Backoff::new((FIRST_PAUSE, Duration::MAX));
        while self.round(std::slice::from_ref(&watch), pause.wait() == FIRST_PAUSE).await.is_ok() {
            sleep(pause.wait()).await;
            pause.fail();
        }
    }

    /// Repeats inquiries until each publication reaches the goal or times out. Afterwards, the tally of each watch holds
    /// its receivers' progress.
    pub(crate) async fn wait(&self, mut watches: Vec<Arc<Watch>>, wait: Wait) -> Result<(), NodeError> {
        let (begun, mut pause) = (Instant::now(), Duration::ZERO);
        loop {
            let rounds = watches.chunks(SUBJECTS_MAX).map(|chunk| self.round(chunk, wait.goal == Goal::Begun));
            let Some(longest) = try_join_all(rounds).await?.into_iter().max().flatten() else { return Ok(()) };
            let now = Instant::now();
            watches.retain(|watch| !watch.is_over(now, begun, wait));
            if watches.is_empty() {
                return Ok(());
            }
            // Quick retries would keep a busy mesh at its limit.
            let is_refused = watches.iter().any(|watch| watch.tally().is_refused());
            pause = if is_refused { longest } else { (2 * pause).clamp(longest / PAUSE_STEPS, longest) };
            sleep(pause).await;
        }
    }
}
