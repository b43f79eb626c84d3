//! The child's side of a data stream: pulls a track from a parent.
//!
//! An *epoch* is the number of a publication (one run of a track's publisher). A *seal* is the origin's signature over a group
//! of objects. A child's *claim* makes its parent keep the objects of a reliable track that the child has not acknowledged.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use banyan_gossip::Keys;
use banyan_proto::relay::{
    AckStep, Acks, Begin, Decoder, Frame, Integrity, LIVE_ACK_BYTES, LIVE_ACK_INTERVAL, Mode, Opening, Pull, PullError,
    Terms, Track, TrackConfig, seal::Scope,
};
use banyan_system::activity::Activity;
use banyan_tree::notice_delay;
use bytes::BytesMut;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::{
    sync::{Notify, oneshot},
    time::{sleep_until, timeout},
};

use super::{
    DataError, LEAVE_TIMEOUT, OPENING_TIMEOUT,
    buffer::{SharedTrack, TrackBuffer},
    frames::Frames,
    write_flushed, write_opening,
};

/// How long to wait for a missing seal while the parent sends nothing. A dishonest node or repeated packet loss can delay
/// a seal.
const SEAL_TIMEOUT: Duration = Duration::from_millis(2_000);
/// Longest time for which the stream from a former parent stays open, whatever the new parent claims to hold.
const LEAVING_MAX: Duration = Duration::from_secs(30);

/// The callbacks of a pull task.
pub(crate) trait PullEvents {
    /// Called when the parent's first frame has arrived, which shows that the stream works.
    async fn opened(&mut self, begin: Begin);
    /// Called when the objects `from..to` are reported missing.
    fn gap(&mut self, from: u64, to: u64);
}

/// The publication to pull, and the key that verifies it.
pub(crate) struct Wanted {
    pub(crate) ticket: u64,
    pub(crate) scope: Scope,
    pub(crate) terms: Terms,
    /// Distance from the origin.
    pub(crate) depth: u8,
    pub(crate) keys: Arc<dyn Keys>,
}

/// Pulls a track from a parent until the stream breaks. Cancel by dropping, or leave gracefully by sending on `leave`.
/// The pull then ends once this node and its subtree have consumed all objects below the sent id. If `None` is sent, they
/// must consume all objects that have arrived.
pub(crate) async fn pull(
    shared: Arc<SharedTrack>,
    config: TrackConfig,
    wanted: Wanted,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    activity: Arc<Activity>,
    leave: oneshot::Receiver<Option<u64>>,
    events: impl PullEvents,
) -> DataError {
    let Err(error) = try_pull(&shared, config, &wanted, stream, activity, leave, events).await;
    error
}

async fn try_pull(
    shared: &SharedTrack,
    config: TrackConfig,
    wanted: &Wanted,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    activity: Arc<Activity>,
    leave: oneshot::Receiver<Option<u64>>,
    mut events: impl PullEvents,
) -> Result<Infallible, DataError> {
    let (ticket, epoch) = (wanted.ticket, wanted.scope.epoch);
    let (from, header) = {
        let state = shared.lock();
        (state.epochs.start_of(Instant::now(), epoch).into(), state.epochs.known_header(epoch))
    };
    let opening = Opening { track: shared.name.clone(), ticket: Some(ticket), epoch, from, header };
    write_opening(&mut stream, &opening).await?;
    let (from_parent, to_parent) = stream.split();
    let integrity = wanted.terms.integrity;
    // Frames of a signed track are hashed one by one, so small objects are not grouped into runs.
    let decoder = if integrity == Integrity::Signed { Decoder::default() } else { Decoder::with_runs() };
    let mut frames = Frames::new(from_parent, activity, decoder);
    let first = timeout(OPENING_TIMEOUT, frames.next()).await.map_err(|_| DataError::TimedOut)??;
    let begin = Begin::read(&first, epoch)?;
    if begin.mode != wanted.terms.mode {
        return Err(DataError::OtherTerms);
    }
    let buffer = shared.buffer_of(Instant::now(), epoch, begin.late(), || {
        let mut track = begin.track(config, integrity);
        track.set_framing(wanted.terms.framing);
        track
    });
    let buffer = buffer.ok_or(DataError::OtherEpoch)?;
    buffer.lock().unsuspend();
    events.opened(begin).await;
    let pull = if integrity == Integrity::Signed { Pull::new_signed(ticket) } else { Pull::new(ticket) };
    let signals = Signals::default();
    tokio::select! {
        result = read_frames(&buffer, pull, wanted, frames, events, &signals) => result,
        result = write_acks(&buffer, to_parent, leave, &config, &signals) => result,
    }
}

/// The signals between the reading and the writing half of a pull.
#[derive(Default)]
struct Signals {
    /// Whether this node is leaving the parent.
    is_leaving: AtomicBool,
    /// Notified when enough of a live track has arrived for an acknowledgement.
    received: Notify,
}

async fn read_frames<S: AsyncRead + Unpin>(
    buffer: &TrackBuffer,
    pull: Pull,
    wanted: &Wanted,
    mut frames: Frames<S>,
    mut events: impl PullEvents,
    signals: &Signals,
) -> Result<Infallible, DataError> {
    let mut source = Source { buffer, pull, unacked_bytes: 0 };
    loop {
        let first = if source.pull.waits_for_seal() {
            let patience = SEAL_TIMEOUT + notice_delay(wanted.depth);
            timeout(patience, frames.next()).await.map_err(|_| PullError::Late)?
        } else {
            frames.next().await
        };
        let mut next = Ok(Some(first?));
        while let Ok(Some(frame)) = next {
            // Ignore a gap from a parent that this node is leaving: the next parent may have those objects.
            if matches!(frame, Frame::Gap { .. }) && signals.is_leaving.load(Ordering::Relaxed) {
                next = Err(DataError::Closed);
                break;
            }
            next = apply_frames(&mut source, wanted, frame, &mut frames, &mut events);
        }
        buffer.announce(Instant::now());
        if source.unacked_bytes >= LIVE_ACK_BYTES && wanted.terms.mode == Mode::Live {
            source.unacked_bytes = 0;
            signals.received.notify_one();
        }
        next?;
    }
}

/// A guard that withdraws a stream's unsealed objects when the stream ends. Otherwise the children would wait for the
/// seals of those objects, and blame this node for withholding them.
struct Source<'a> {
    buffer: &'a TrackBuffer,
    pull: Pull,
    /// The bytes received since `write_acks` was last notified.
    unacked_bytes: usize,
}

impl Drop for Source<'_> {
    fn drop(&mut self) {
        if self.pull.waits_for_seal() {
            self.buffer.acking(Track::drop_tail);
            self.buffer.announce(Instant::now());
        }
    }
}

/// Applies `first` and the frames that arrived with it, under one lock. Stops at the next seal or gap and returns that
/// frame, because a seal is verified without the lock and the caller must check a gap. The caller notifies the children
/// only afterwards, so that objects are forwarded together with their seal.
fn apply_frames<S: AsyncRead + Unpin>(
    Source { buffer, pull, unacked_bytes }: &mut Source<'_>,
    wanted: &Wanted,
    first: Frame,
    frames: &mut Frames<S>,
    events: &mut impl PullEvents,
) -> Result<Option<Frame>, DataError> {
    if let Frame::Seal(seal) = &first {
        pull.verify(&wanted.scope, &*wanted.keys, seal)?;
    }
    // Appending can advance the acknowledged position: a node with no children and no subscribers consumes objects on
    // arrival.
    buffer.acking(|track| {
        let (now, mut next) = (Instant::now(), Some(first));
        let mut gap = None;
        while let Some(frame) = next {
            *unacked_bytes = unacked_bytes.saturating_add(frame.wire_bytes());
            gap = pull.take(now, track, frame)?.or(gap);
            next = frames.ready()?;
            if matches!(next, Some(Frame::Seal(_) | Frame::Gap { .. })) {
                break;
            }
        }
        // Other members may have the objects that a kept publication lacks here, so its gaps count only when a subscriber hits
        // them.
        if let Some((from, to)) = gap
            && track.keep().is_none()
        {
            // The end comes with the gap that marks an interruption, and shows that its last id is not an object.
            let to = to - u64::from(track.is_interrupted());
            if from < to {
                events.gap(from, to);
            }
        }
        Ok(next)
    })
}

/// Sends the parent this subtree's acknowledgements, and finally the `Leave` frame.
async fn write_acks(
    buffer: &TrackBuffer,
    mut stream: impl AsyncWrite + Unpin,
    mut leave: oneshot::Receiver<Option<u64>>,
    config: &TrackConfig,
    signals: &Signals,
) -> Result<Infallible, DataError> {
    let mut acks = Acks::default();
    let mut bytes = BytesMut::new();
    // While leaving: the id below which all objects must be consumed first, and the deadline for that. Without
    // progress since `progress_at`, this node gives up sooner.
    let (mut leaving, mut progress_at) = (None::<(u64, Instant)>, Instant::now());
    // On a live track: the earliest time of the next acknowledgement, and whether one is pending.
    let (mut live_ack_at, mut has_received) = (Instant::now(), false);
    loop {
        let seen = buffer.acks.count();
        let (step, settled) = {
            let track = buffer.lock();
            let settled = leaving.is_some_and(|(until, _)| track.has_consumed(until));
            (acks.poll(Instant::now(), &track), settled)
        };
        if settled {
            break;
        }
        let due = match step {
            AckStep::Send(ack) => {
                ack.encode(&mut bytes);
                write_flushed(&mut stream, &bytes.split()).await?;
                progress_at = Instant::now();
                continue;
            }
            AckStep::At(due) => Some(due),
            AckStep::Wait => None,
        };
        let over = leaving.map(|(_, over)| over.min(progress_at + config.drain_timeout()));
        if over.is_some_and(|over| over <= Instant::now()) {
            return Err(DataError::TimedOut);
        }
        let wake = due.into_iter().chain(over).min();
        tokio::select! {
            () = buffer.acks.changed_since(seen) => {}
            () = sleep_until(wake.unwrap_or_else(Instant::now).into()), if wake.is_some() => {}
            () = signals.received.notified(), if !has_received => has_received = true,
            () = sleep_until(live_ack_at.into()), if has_received => {
                (live_ack_at, has_received) = (Instant::now() + LIVE_ACK_INTERVAL, false);
                let next = buffer.lock().ring().next().id;
                Frame::Ack(next).encode(&mut bytes);
                write_flushed(&mut stream, &bytes.split()).await?;
            }
            until = &mut leave, if leaving.is_none() => {
                let until = until.map_err(|_| DataError::Closed)?.unwrap_or_else(|| buffer.lock().newest());
                progress_at = Instant::now();
                leaving = Some((until, progress_at + LEAVING_MAX));
                signals.is_leaving.store(true, Ordering::Relaxed);
                if let Some(moved) = acks.moved() {
                    moved.encode(&mut bytes);
                    write_flushed(&mut stream, &bytes.split()).await?;
                }
            }
        }
    }
    Frame::Leave.encode(&mut bytes);
    let write = async {
        stream.write_all(&bytes).await?;
        stream.flush().await
    };
    timeout(LEAVE_TIMEOUT, write).await.map_err(|_| DataError::TimedOut)??;
    Err(DataError::Left)
}
