//! The parent's side of a data stream: sends (*feeds*) a track to a child, and reads its acknowledgements.
//!
//! A child's *claim* makes its parent keep the objects of a reliable track that the child has not acknowledged.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_proto::relay::{
    Decoder, Feed, Frame, Mode, Opening, take_ack,
    track::{Owner, ReaderId},
};
use banyan_system::{
    activity::Activity,
    pace::SharedPace,
    writing::{BATCH_BYTES, unless_stalled},
};
use bytes::BytesMut;
use futures::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::{
    task::yield_now,
    time::{sleep_until, timeout},
};

use super::{
    DataError, LEAVE_TIMEOUT,
    buffer::TrackBuffer,
    feeder::{Feeder, Fill, Sent},
};

/// A rate-limited child gets this many batches per second, so that each batch fits in the queue of a slow link.
const PACED_BATCHES_PER_S: u64 = 40;
/// The minimum size of such a batch: one packet. It also bounds the wait if a peer advertises an absurdly slow link.
const PACED_BYTES_MIN: u64 = 1_400;

/// A child to be fed, registered as a reader of the buffer.
pub(crate) struct Child {
    feed: Feed,
    reader: Reader,
}

impl Child {
    /// Registers a child as a reader until the result is dropped.
    pub(crate) fn new(buffer: Arc<TrackBuffer>, owner: Option<Owner>, opening: &Opening) -> Self {
        let feed = {
            let mut track = buffer.lock();
            let feed = Feed::answer(Instant::now(), &mut track, opening);
            if let Some(owner) = owner {
                track.set_owner(feed.reader(), owner);
            }
            feed
        };
        buffer.opened.notify();
        let reader = Reader { buffer, name: feed.reader(), hold: true };
        Self { feed, reader }
    }

    /// The child's reader id.
    pub(crate) const fn reader(&self) -> ReaderId {
        self.reader.name
    }
}

/// Feeds a child until the stream breaks or the child is cut off. Cancel by dropping.
pub(crate) async fn feed(
    child: Child,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    activity: Arc<Activity>,
    sent: Arc<Sent>,
    pace: SharedPace,
    remote: bool,
) -> DataError {
    let Child { feed, mut reader } = child;
    let buffer = Arc::clone(&reader.buffer);
    let (from_child, to_child) = stream.split();
    // A child on this machine does not use the uplink, so it need not yield to live tracks.
    let live = buffer.lock().mode() == Mode::Live;
    let yields = (!live && remote).then(|| pace.clone());
    let feeder = Arc::new(Feeder::new(feed, to_child, Arc::clone(&sent), live.then_some(pace), remote));
    let _offered = buffer.offer_to(feeder.clone());
    let writing = write_frames(&buffer, &feeder, &sent, yields);
    let mut reading = pin!(read_acks(&buffer, reader.name, from_child, &activity, &feeder));
    let error = tokio::select! {
        Err(error) = &mut reading => error,
        // A leaving child drops the stream, so a write may fail before its `Leave` frame has been read.
        Err(error) = writing => match error {
            DataError::Io(_) | DataError::Closed => match timeout(LEAVE_TIMEOUT, reading).await {
                Ok(Err(DataError::Left)) => DataError::Left,
                _ => error,
            },
            error => error,
        },
        else => DataError::Closed,
    };
    reader.hold = !matches!(error, DataError::Left);
    error
}

/// A guard that removes a child's reader from the buffer on drop. If the child may continue from another parent, its claim
/// is kept for a while.
struct Reader {
    buffer: Arc<TrackBuffer>,
    name: ReaderId,
    /// Whether the child's claim is kept for a while after the drop.
    hold: bool,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.buffer.acking(|track| track.close_reader(Instant::now(), self.name, self.hold));
    }
}

/// Writes frames to the child. If `yields` holds a rate limiter, live tracks get priority over this track.
async fn write_frames(
    buffer: &TrackBuffer,
    feeder: &Feeder<impl AsyncWrite + Unpin>,
    sent: &Sent,
    yields: Option<SharedPace>,
) -> Result<(), DataError> {
    let mut paced_until = Instant::now();
    loop {
        // Under load, yielding to other tasks lets more objects accumulate for one write. On a quiet track the delay is
        // harmless, because the task that appends an object writes it directly.
        yield_now().await;
        let seen = feeder.wake.count();
        let rate_max = sent.rate_max().map(|rate| rate.max(PACED_BYTES_MIN));
        let budget_bytes = match (&yields, rate_max) {
            (Some(pace), _) => pace.batch_bytes(),
            (None, Some(rate)) => (rate / PACED_BATCHES_PER_S).clamp(PACED_BYTES_MIN, BATCH_BYTES as u64) as usize,
            (None, None) => BATCH_BYTES,
        };
        match feeder.fill(buffer, budget_bytes) {
            Fill::Some(bytes) => {
                if let Some(pace) = &yields {
                    feeder.note_yielding();
                    pace.wait_for_live(bytes as u64).await;
                } else if let Some(rate) = rate_max {
                    feeder.note_yielding();
                    sleep_until(paced_until.into()).await;
                    // A timer's lateness is credited to the next batch, but a longer pause is not.
                    let takes = Duration::from_secs_f64(bytes as f64 / rate as f64);
                    paced_until = (paced_until + takes).max(Instant::now());
                }
                while !unless_stalled(poll_fn(|cx| feeder.poll_send(cx))).await? {}
            }
            Fill::None => feeder.wake.changed_since(seen).await,
            Fill::CutOff => return Err(DataError::ChildCutOff),
        }
    }
}

async fn read_acks(
    buffer: &TrackBuffer,
    reader: ReaderId,
    mut stream: impl AsyncRead + Unpin,
    activity: &Activity,
    feeder: &Feeder<impl AsyncWrite + Unpin>,
) -> Result<(), DataError> {
    let mut decoder = Decoder::default();
    let mut received = BytesMut::new();
    let mut chunk = [0; 1024];
    loop {
        let length = stream.read(&mut chunk).await?;
        if length == 0 {
            return Err(DataError::Closed);
        }
        activity.note();
        received.extend_from_slice(&chunk[..length]);
        while let Some(frame) = decoder.decode(&mut received)? {
            if frame == Frame::Leave {
                return Err(DataError::Left);
            }
            let was_held = buffer.acking(|track| {
                let was_held = track.waits_for_ack(reader);
                take_ack(Instant::now(), track, reader, &frame).map(|()| was_held)
            })?;
            if was_held {
                feeder.wake.notify();
            }
        }
    }
}
