//! The notices that `banyan subscribe` prints on standard error: missing objects, and the loss or return of the publisher.

use std::{future::pending, time::Duration};

use banyan_api::records::NoticeKind;
use banyan_gossip::TrackName;
use tokio::time::{Instant, sleep_until};

use crate::{
    client::{Exit, Failure, Outcome},
    views::problems::Severity,
};

/// The minimum time between two warnings of missing objects. A slow reader may skip at every read.
const GAP_INTERVAL: Duration = Duration::from_secs(1);

/// The notices of one subscription. Dropping the value prints those that are pending.
#[derive(Debug)]
pub(super) struct Notices {
    track: TrackName,
    /// The number of missing objects so far.
    missing: u64,
    /// Whether the node knows of a loss, possibly of unknown size.
    has_error: bool,
    /// Whether further objects may be missing.
    pub(super) may_lack_objects: bool,
    /// Whether the last notice was that the publisher is gone.
    pub(super) is_origin_lost: bool,
    unprinted: Option<Gaps>,
    quiet_until: Instant,
}

/// Gaps that are reported in one line.
#[derive(Debug)]
struct Gaps {
    objects: u64,
    /// The ids, if there is only one gap.
    ids: Option<(u64, u64)>,
}

impl Notices {
    pub(super) fn new(track: TrackName) -> Self {
        Self {
            track,
            missing: 0,
            has_error: false,
            may_lack_objects: false,
            is_origin_lost: false,
            unprinted: None,
            quiet_until: Instant::now(),
        }
    }

    pub(super) fn record(&mut self, notice: NoticeKind) {
        let track = &self.track;
        self.is_origin_lost = notice == NoticeKind::OriginLost;
        match notice.severity() {
            Some(Severity::Error) => self.has_error = true,
            // A lost publisher counts only if it is still gone at the end, so `is_origin_lost` records it instead.
            Some(Severity::Warning) if !self.is_origin_lost => self.may_lack_objects = true,
            Some(Severity::Warning) | None => {}
        }
        match notice {
            NoticeKind::Gap { from, to } => self.on_gap(from, to),
            NoticeKind::BrokenOff => {
                eprintln!(
                    "warning: a publication of {track} broke off before its end; its last objects may be missing"
                );
            }
            NoticeKind::Forgotten => {
                eprintln!(
                    "warning: no node knows this position in {track}; objects or whole publications may be missing"
                );
            }
            NoticeKind::PassedOver => {
                eprintln!(
                    "warning: a publication of {track} was unreachable, and is missing; --from oldest gets what is \
                     still retained"
                );
            }
            NoticeKind::OriginLost => {
                eprintln!(
                    "the publisher of {track} is gone; waiting for it. Unless it returns, its last objects may be missing"
                );
            }
            NoticeKind::OriginBack => eprintln!("{track} has a publisher again"),
            NoticeKind::Start
            | NoticeKind::Publication
            | NoticeKind::Repeats { .. }
            | NoticeKind::Framing { .. }
            | NoticeKind::Complete
            | NoticeKind::Unknown => {}
        }
    }

    /// The outcome of a durable subscriber, from its node's notices. A possible loss is a failure only if it `is_strict`.
    pub(super) fn verdict(&self, is_strict: bool) -> Outcome {
        const KEEP: &str = "publish with a longer --keep, or for a slow link with --mode reliable. Only running nodes retain a \
             track; after a reboot, a log can be recovered only from its remaining rotated files";
        const WARNINGS: &str = "the warnings above say where";
        let track = &self.track;
        let (message, hint) = match self.missing {
            0 if self.has_error => (format!("an unknown number of objects of {track} is missing"), WARNINGS),
            0 if self.may_lack_objects && is_strict => (format!("objects of {track} may be missing"), WARNINGS),
            0 => return Ok(()),
            1 => (format!("an object of {track} is missing"), KEEP),
            missing => (format!("{missing} objects of {track} are missing"), KEEP),
        };
        Err(Failure::new(Exit::Partial, message, hint))
    }

    fn on_gap(&mut self, from: u64, to: u64) {
        let objects = to.saturating_sub(from);
        self.missing = self.missing.saturating_add(objects);
        self.unprinted = Some(match self.unprinted.take() {
            Some(earlier) => Gaps { objects: earlier.objects.saturating_add(objects), ids: None },
            None => Gaps { objects, ids: Some((from, to)) },
        });
        if Instant::now() >= self.quiet_until {
            self.print_gaps();
        }
    }

    /// Waits until pending gaps are due, and prints them. Cancel-safe.
    pub(super) async fn print_when_due(&mut self) {
        if self.unprinted.is_none() {
            return pending().await;
        }
        sleep_until(self.quiet_until).await;
        self.print_gaps();
    }

    fn print_gaps(&mut self) {
        let Some(gaps) = self.unprinted.take() else { return };
        self.quiet_until = Instant::now() + GAP_INTERVAL;
        let track = &self.track;
        match (gaps.objects, gaps.ids) {
            (1, Some((id, _))) => eprintln!("warning: 1 object of {track} is missing (id {id})"),
            (objects, Some((from, to))) => {
                eprintln!("warning: {objects} objects of {track} are missing (ids {from} to {})", to.saturating_sub(1));
            }
            (objects, None) => eprintln!("warning: {objects} objects of {track} are missing, in several gaps"),
        }
    }
}

impl Drop for Notices {
    fn drop(&mut self) {
        self.print_gaps();
    }
}
