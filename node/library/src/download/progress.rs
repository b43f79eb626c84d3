//! The progress of a job, and its bottleneck.

use std::time::Duration;

use banyan_gossip::PeerId;

use super::{Download, Fault, source::BackoffReason};

/// The progress of a job.
#[derive(Debug, Clone, PartialEq)]
pub struct Progress {
    /// Bytes of the package.
    pub bytes: u64,
    /// Bytes that are stored.
    pub stored_bytes: u64,
    /// Received bytes that wait for the disk.
    pub unstored_bytes: u64,
    /// Received bytes that were not needed.
    pub duplicate_bytes: u64,
    /// The receive rate, in bytes per second.
    pub rate: f64,
    /// Estimated remaining time at this rate; `None` if no data arrives.
    pub eta: Option<Duration>,
    /// The sources, sorted by peer id.
    pub sources: Vec<SourceProgress>,
}

/// One source's contribution to a job.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceProgress {
    /// The source's peer id.
    pub peer: PeerId,
    /// Stored bytes that came from this source.
    pub stored_bytes: u64,
    /// Bytes per second while requests were outstanding; 0 if unknown.
    pub rate: f64,
    /// Requested bytes that have not arrived yet.
    pub outstanding_bytes: u64,
    /// Estimated time for the outstanding bytes; `None` if unknown.
    pub eta: Option<Duration>,
    /// The source's state.
    pub state: SourceState,
}

/// The state of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceState {
    /// The source has outstanding requests.
    Sending,
    /// The source has no outstanding requests.
    Idle,
    /// The source has reported that it is busy, and is retried later.
    Busy,
    /// The source has stopped sending, and is retried with one piece after each backoff.
    Stalled,
    /// The source is excluded because of this fault.
    Quarantined(Fault),
}

/// The bottleneck of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Bottleneck {
    /// The job is complete.
    #[error("it is complete")]
    Complete,
    /// The job is paused.
    #[error("it is paused")]
    Paused,
    /// No source has any of the missing pieces.
    #[error("no source has the missing pieces")]
    NoSource,
    /// All sources that have missing pieces are busy.
    #[error("every source that has the missing pieces is busy")]
    PeersBusy,
    /// All sources that have missing pieces have stalled.
    #[error("every source that has the missing pieces has stopped sending")]
    PeersStalled,
    /// Over half of the window is waiting for the disk.
    #[error("the disk is slower than the sources")]
    Disk,
    /// The window is full, although the sources could deliver more.
    #[error("the window is full: the limit on data in flight keeps the sources from sending faster")]
    Window,
    /// The bottleneck is the sources, or the network path to them.
    #[error("the sources are sending as fast as they can")]
    Sources,
}

impl Download {
    /// The job's current progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let (bytes, stored_bytes) = (self.pieces.bytes(), self.pieces.stored_bytes());
        let rate = self.goodput.rate().unwrap_or(0.0);
        let sources = self.sources.iter().map(|(peer, source)| SourceProgress {
            peer: *peer,
            stored_bytes: source.record.stored_bytes,
            rate: source.goodput.rate().unwrap_or(0.0),
            outstanding_bytes: source.outstanding,
            eta: source.time(0),
            state: match (source.fault, source.failing) {
                (Some(fault), _) => SourceState::Quarantined(fault),
                (_, Some(BackoffReason::Busy)) => SourceState::Busy,
                (_, Some(BackoffReason::Stalled)) => SourceState::Stalled,
                _ if source.outstanding > 0 => SourceState::Sending,
                _ => SourceState::Idle,
            },
        });
        Progress {
            bytes,
            stored_bytes,
            unstored_bytes: self.pieces.arrived_bytes(),
            duplicate_bytes: self.duplicate_bytes,
            rate,
            eta: (rate > 1.0).then(|| Duration::from_secs_f64((bytes - stored_bytes) as f64 / rate)),
            sources: sources.collect(),
        }
    }

    /// The job's current bottleneck.
    #[must_use]
    pub fn explain(&self) -> Bottleneck {
        let window = self.window_bytes;
        let full = self.in_flight_bytes() + u64::from(crate::piece::PIECE_BYTES) > window;
        let useful =
            || self.sources.values().filter(|source| source.fault.is_none() && self.pieces.lacks_any(&source.have));
        let all = |why| useful().all(|source| source.failing == Some(why));
        if self.complete {
            Bottleneck::Complete
        } else if self.paused {
            Bottleneck::Paused
        } else if self.pieces.arrived_bytes() > window / 2 {
            Bottleneck::Disk
        } else if useful().next().is_none() {
            Bottleneck::NoSource
        } else if all(BackoffReason::Busy) {
            Bottleneck::PeersBusy
        } else if all(BackoffReason::Stalled) {
            Bottleneck::PeersStalled
        } else if full {
            Bottleneck::Window
        } else {
            Bottleneck::Sources
        }
    }
}
