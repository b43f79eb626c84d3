//! `banyan subscribe --follow`: a subscription that outlives its node, its publisher and, with a position file, itself.

use std::time::Duration;

use banyan_api::records::{Notice, NoticeKind, Record, RecordReader};
use banyan_runtime::{ending::sleep_until_deadline, retrying::RETRY_PAUSE};
use http_body_util::BodyExt;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    client::Client,
    ending::nothing_came,
    exit::{Exit, Failure, Outcome},
    notices::Notices,
    output::Output,
    position::PositionFile,
    reconnect::Absence,
    signals::Signals,
    subscribe::{Subscribe, from_name},
    waiting,
};
use crate::{From, Position};

/// After a signal, the reader of the output has this long to take what is queued. The position file covers the rest.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes a track to standard output until a signal, the timeout, or the end of the output's reader.
pub(super) async fn follow(args: &Subscribe, client: &Client) -> Outcome {
    let (file, position) = match &args.position {
        Some(path) => PositionFile::open(path, &args.track).map(|(file, position)| (Some(file), position))?,
        None => (None, None),
    };
    let mut signals = Signals::listen_for_end()?;
    let mut following = Following {
        args,
        client,
        position,
        reached: position,
        awaits_oldest: position.is_none() && args.from == From::Oldest,
        output: Output::new(args.framing, file),
        notices: Notices::new(args.track.clone()),
        absence: Absence::default(),
        last_object_at: Instant::now(),
        hint: Some(AbortOnDropHandle::new(tokio::spawn(waiting::print_hint(client.clone(), args.track.to_string())))),
    };
    let (ended, patience) = tokio::select! {
        ended = following.run() => (ended, Duration::MAX),
        () = signals.next() => (Ok(()), FLUSH_TIMEOUT),
    };
    let Following { output, mut notices, reached, absence, .. } = following;
    let is_within_publication = reached.is_some_and(|position| position.id().is_some());
    notices.is_uncertain |= notices.is_origin_lost && is_within_publication;
    // With a position file, the next run learns what was published while the node was away.
    notices.is_uncertain |= absence.is_told() && reached.is_some() && args.position.is_none();
    let valve = output.valve();
    let written = tokio::select! {
        written = timeout(patience, output.finish()) => written.ok(),
        () = signals.next() => None,
    };
    if written.transpose()?.is_none() && !valve.close(FLUSH_TIMEOUT).await {
        let message = "the reader of the output has stalled, and the output may end within an object";
        return Err(Failure::new(
            Exit::Partial,
            message,
            "drop that part; with --position the next run writes the object whole",
        ));
    }
    match (ended, shortfall(&notices)) {
        (Err(failure), Some(shortfall)) if failure.exit == Exit::Timeout => Err(shortfall),
        (Err(failure), _) | (Ok(()), Some(failure)) => Err(failure),
        (Ok(()), None) => Ok(()),
    }
}

/// The failure for a subscription that has missed anything.
fn shortfall(notices: &Notices) -> Option<Failure> {
    const KEEP: &str = "publish with a longer --keep, or for a slow link with --mode reliable; \
        only running nodes that have a subscriber keep a track";
    let (message, hint) = match notices.missing {
        0 if !notices.is_uncertain => return None,
        0 => ("an unknown number of objects may be missing".to_owned(), "the warnings above say where"),
        1 => ("an object is missing".to_owned(), KEEP),
        missing if notices.is_uncertain => (format!("at least {missing} objects are missing"), KEEP),
        missing => (format!("{missing} objects are missing"), KEEP),
    };
    Some(Failure::new(Exit::Partial, message, hint))
}

struct Following<'a> {
    args: &'a Subscribe,
    client: &'a Client,
    /// The position to continue from; `None` as long as `--from` says where to begin.
    position: Option<Position>,
    /// The position that the node has told.
    reached: Option<Position>,
    /// Whether `--from oldest` counts, and no object has come yet.
    awaits_oldest: bool,
    output: Output,
    notices: Notices,
    absence: Absence,
    last_object_at: Instant,
    hint: Option<AbortOnDropHandle<()>>,
}

impl Following<'_> {
    /// Follows the track on one node after the other. Succeeds only if the output fails.
    async fn run(&mut self) -> Outcome {
        loop {
            match self.follow_node().await {
                Err(failure) if failure.exit == Exit::Unreachable => {
                    if self.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
                        return Err(failure);
                    }
                    self.absence.begin(&failure);
                }
                ended => return ended,
            }
            tokio::select! {
                () = sleep(RETRY_PAUSE) => {}
                () = self.notices.say_when_due() => {}
                () = self.output.failed() => return Ok(()),
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.args.timeout.map(|timeout| self.last_object_at + timeout)
    }

    async fn follow_node(&mut self) -> Outcome {
        let query = match self.position {
            Some(position) => format!("position={position}"),
            None => format!("from={}", from_name(self.args.from)),
        };
        let path = format!("/v1/tracks/{}/follow?{query}", self.args.track);
        let (confirm, confirmations) = mpsc::channel(1);
        let mut stream = tokio::select! {
            biased;
            stream = self.client.stream_with_confirmations(&path, confirmations) => stream.map_err(name_old_node)?,
            () = sleep_until_deadline(self.deadline()), if !self.absence.is_told() => return Err(nothing_came()),
        };
        self.absence.end();
        let mut records = RecordReader::default();
        loop {
            let deadline = self.deadline();
            let frame = tokio::select! {
                biased;
                frame = stream.body.frame() => frame,
                () = self.notices.say_when_due() => continue,
                () = self.output.failed() => return Ok(()),
                () = sleep_until_deadline(deadline) => return Err(nothing_came()),
            };
            let frame =
                frame.ok_or_else(|| Failure::new(Exit::Unreachable, "the node shuts down", "start it again"))?;
            records.push(frame.map_err(|error| self.client.connection_lost(&error))?.into_data().unwrap_or_default());
            let mut has_objects = false;
            while let Some(record) = records.next_record().map_err(|_| self.client.not_understood())? {
                has_objects |= matches!(record, Record::Object { .. });
                let is_end =
                    matches!(record, Record::Notice(Notice { kind: NoticeKind::Complete | NoticeKind::BrokenOff, .. }));
                self.take(record).await;
                if is_end && self.output.drain().await {
                    // The node sends nothing more until it has this confirmation, so the queue has room.
                    let _ = confirm.try_send(());
                }
            }
            if !self.output.flush().await {
                return Ok(());
            }
            if has_objects {
                self.last_object_at = Instant::now();
                self.hint = None;
            }
        }
    }

    async fn take(&mut self, record: Record) {
        match record {
            Record::Object { id, payload } => {
                self.output.write(id, payload).await;
                self.awaits_oldest = false;
                // The header of a video has smaller ids than the position.
                let Some(reached) = self.reached else { return };
                self.reached = Some(reached.max(Position::new(reached.epoch(), id.saturating_add(1))));
            }
            Record::Notice(Notice { kind, position }) => {
                self.notices.tell(kind);
                self.reached = position.and_then(|position| position.parse().ok()).or(self.reached);
                // A position at a publication's beginning would turn the objects that nobody keeps any more into a gap.
                let is_in_publication = self.reached.is_some_and(|reached| reached.epoch() != Position::FIRST.epoch());
                if self.awaits_oldest && is_in_publication {
                    return;
                }
            }
        }
        self.position = self.reached;
        if let Some(position) = self.position {
            self.output.set_position(position);
        }
    }
}

/// Explains the refusal of a node that does not know the route.
fn name_old_node(failure: Failure) -> Failure {
    if failure.view.code != "unknown_route" {
        return failure;
    }
    Failure::usage("the running node is too old for --follow", "restart it with this version of banyan")
}
