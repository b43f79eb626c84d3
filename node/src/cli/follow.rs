//! `banyan subscribe --follow`: a durable subscriber, which survives restarts of its node, its publisher and, with a position
//! file, itself.
//!
//! A position is an offset in the track: an epoch (the number of a publication, which grows when the publisher restarts) and
//! an object id. After each lost connection, the subscriber asks again from its position.

use std::{fmt::Write as _, time::Duration};

use banyan_api::{
    below::FollowRequest,
    records::{Notice, NoticeKind, Record, RecordReader},
};
use banyan_gossip::TrackName;
use banyan_proto::relay::history::{Digest, Step};
use banyan_runtime::{ending::sleep_until_deadline, logfile::Overlap};
use banyan_system::platform::Signal;
use bytes::Bytes;
use hyper::Method;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    feed_problems::ProblemReporter,
    notices::Notices,
    output::{FileOptions, FileTarget, ProgramTarget, StdoutTarget},
    position::PositionFile,
    reconnect::Absence,
    subscribe::{Subscribe, from_name},
    waiting,
};
use crate::{
    Position, Start,
    client::{
        Client, Exit, Failure, Outcome, Progress, Streamed,
        below::Below,
        output::{Output, Reopener},
        signals::Signals,
        trailers::nothing_came,
    },
};

/// After a signal, the reader of the output has this long to take what is queued. The position file covers the rest.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes a track to its output until a signal, the timeout, or the end of the output's reader.
pub(super) async fn follow(args: &Subscribe, client: &Client, track: &TrackName) -> Outcome {
    let stops = StopSignals::new(args, &CancellationToken::new())?;
    let layout = args.layout();
    let problems = ProblemReporter::new(client);
    let (output, position) = match &args.output {
        Some(path) => {
            let (target, position) =
                FileTarget::open(path, args.position.as_deref(), track, FileOptions::of(args), &problems)?;
            (Output::new(layout, target)?, position)
        }
        None => {
            let (file, position) = PositionFile::open_if_named(args.position.as_deref(), track, &problems)?;
            let output = match args.program.split_first() {
                Some((name, arguments)) => Output::new(layout, ProgramTarget::start(name, arguments, file)?)?,
                None => Output::new(layout, StdoutTarget::new(file, false)?)?,
            };
            (output, position)
        }
    };
    let mut follower = Follower::new(args, client, &problems, track.clone(), output, position);
    follower.hint =
        Some(AbortOnDropHandle::new(banyan_system::spawn(waiting::print_hint(client.clone(), track.to_string()))));
    follower.run(stops).await?;
    problems.verdict(args.strict)
}

/// What ends a durable subscriber: a signal, or the end of the other durable subscribers of its command.
pub(super) struct StopSignals {
    signals: Signals,
    end: CancellationToken,
}

impl StopSignals {
    pub(super) fn new(args: &Subscribe, end: &CancellationToken) -> Outcome<Self> {
        let signals = if args.output.is_some() { Signals::listen()? } else { Signals::listen_for_end()? };
        Ok(Self { signals, end: end.clone() })
    }

    /// Waits for the next reason to end. SIGHUP does not end a durable subscriber that owns its output. Cancel-safe.
    pub(super) async fn next(&mut self, output: Option<&Reopener>) {
        loop {
            let signal = tokio::select! {
                biased;
                signal = self.signals.next_kind() => signal,
                () = self.end.cancelled() => return,
            };
            match (signal, output) {
                (Signal::Hangup, Some(output)) => output.reopen(),
                (Signal::Hangup, None) => {}
                (Signal::End | Signal::Terminate, _) => return,
            }
        }
    }
}

/// The records of a track.
enum Chunks {
    Own(Streamed),
    Shared(mpsc::Receiver<Outcome<Bytes>>),
}

impl Chunks {
    /// Cancel-safe.
    async fn next(&mut self) -> Outcome<Bytes> {
        let chunk = match self {
            Self::Own(stream) => stream.chunk().await.transpose(),
            Self::Shared(chunks) => chunks.recv().await,
        };
        chunk.unwrap_or_else(|| Err(Failure::new(Exit::Unreachable, "the node is shutting down", "start it again")))
    }
}

/// Follows one track into an output.
pub(super) struct Follower<'a> {
    args: &'a Subscribe,
    client: &'a Client,
    problems: &'a ProblemReporter,
    /// Set if the track is one of those below a prefix.
    below: Option<&'a Below>,
    track: TrackName,
    /// The position to continue from; `None` as long as `from` says where to begin.
    position: Option<Position>,
    from: Start,
    /// The position that the node has reported.
    reached: Option<Position>,
    /// The digest of the objects that have come, by which the publisher's node detects a fork: a history that differs
    /// from its own.
    digest: Digest,
    /// Set while a publication repeats lines that the output may have.
    overlap: Option<Overlap>,
    /// Whether the subscriber starts at the oldest retained object, and has received none yet.
    awaits_oldest: bool,
    /// Whether the output is a new file, which its user expects to hold the whole track.
    is_new_file: bool,
    output: Output,
    notices: Notices,
    absence: Absence,
    last_object_at: Instant,
    hint: Option<AbortOnDropHandle<()>>,
}

impl<'a> Follower<'a> {
    /// A durable subscriber that begins at `position`, or else where the arguments say. [`Position::FIRST`] means the oldest
    /// object.
    pub(super) fn new(
        args: &'a Subscribe,
        client: &'a Client,
        problems: &'a ProblemReporter,
        track: TrackName,
        output: Output,
        position: Option<Position>,
    ) -> Self {
        let is_new_file = args.output.is_some() && position != Some(Position::FIRST);
        let (position, from) =
            if position == Some(Position::FIRST) { (None, Start::Oldest) } else { (position, args.start()) };
        Self {
            args,
            client,
            problems,
            below: None,
            is_new_file,
            position,
            from,
            reached: position,
            digest: output.digest().or(position.map(Digest::at)).unwrap_or_default(),
            overlap: None,
            awaits_oldest: position.is_none() && from == Start::Oldest,
            output,
            notices: Notices::new(track.clone()),
            track,
            absence: Absence::default(),
            last_object_at: Instant::now(),
            hint: None,
        }
    }

    /// The same durable subscriber, as one of the tracks of `below`. The collector itself reports when the node is away.
    pub(super) fn one_of(self, below: &'a Below) -> Self {
        Self { below: Some(below), absence: Absence::silent(), ..self }
    }

    /// Follows the track until the command ends, and returns the outcome.
    pub(super) async fn run(mut self, mut stops: StopSignals) -> Outcome {
        let reopener = self.output.reopener();
        let (ended, limit) = tokio::select! {
            ended = self.follow_nodes() => (ended, Duration::MAX),
            () = stops.next(Some(&reopener)) => (Ok(()), FLUSH_TIMEOUT),
        };
        let Self { args, output, mut notices, reached, absence, .. } = self;
        let is_within_publication = reached.is_some_and(|position| position.id().is_some());
        notices.may_lack_objects |= notices.is_origin_lost && is_within_publication;
        // With a position file, the next run learns what was published while the node was away.
        notices.may_lack_objects |=
            absence.is_away() && reached.is_some() && args.position.is_none() && args.output.is_none();
        let gate = output.gate();
        let written = tokio::select! {
            written = timeout(limit, output.finish()) => written.ok(),
            () = stops.next(None), if limit == Duration::MAX => None,
        };
        let is_torn = written.transpose()?.is_none() && !gate.close(FLUSH_TIMEOUT).await;
        // The next run repairs its own output file, and resends to a program what that has not acknowledged.
        if is_torn && args.output.is_none() && args.program.is_empty() {
            let message = "the reader of the output has stalled, and the output may end within an object";
            return Err(Failure::new(
                Exit::Partial,
                message,
                "discard the partial object; with --position, the next run writes the object in full",
            ));
        }
        match (ended, notices.verdict(args.strict)) {
            (Err(failure), Err(shortfall)) if failure.exit == Exit::Timeout => Err(shortfall),
            (ended, verdict) => ended.and(verdict),
        }
    }
}

impl Follower<'_> {
    /// Follows the track across restarts of the node. Succeeds only if the output fails.
    async fn follow_nodes(&mut self) -> Outcome {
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
                () = sleep(Step::WaitForNode.pause()) => {}
                () = self.notices.print_when_due() => {}
                () = self.output.failed() => return Ok(()),
            }
        }
    }

    const fn is_named(&self) -> bool {
        self.args.name.is_some() || self.args.output.is_some()
    }

    fn deadline(&self) -> Option<Instant> {
        self.args.timeout.map(|timeout| self.last_object_at + timeout)
    }

    async fn follow_node(&mut self) -> Outcome {
        let connection = match self.below {
            Some(below) => loop {
                tokio::select! {
                    connection = below.connection() => break Some(connection),
                    () = self.notices.print_when_due() => {}
                    () = self.output.failed() => return Ok(()),
                }
            },
            None => None,
        };
        // The next node assumes that everything before the position is written.
        if self.args.output.is_some() {
            self.output.written().await;
        }
        let mut query = match self.position {
            Some(position) => format!("position={position}"),
            None => format!("from={}", from_name(self.from)),
        };
        if let Some(name) = &self.args.name {
            write!(query, "&name={name}").expect("a string takes everything");
        }
        let (confirm, confirmations) = mpsc::channel(1);
        let mut chunks = if let Some(connection) = connection {
            let digest = Some(self.digest.to_string());
            let request = FollowRequest {
                track: self.track.clone(),
                query,
                durable: self.is_named(),
                digest,
                store: self.is_new_file,
            };
            Chunks::Shared(connection.follow(request, confirmations, self.output.progress()))
        } else {
            Chunks::Own(self.request(&query, confirmations).await?)
        };
        self.absence.end();
        // Each response announces the framing again.
        self.output.set_source(None);
        let mut records = RecordReader::default();
        loop {
            let deadline = self.deadline();
            let chunk = tokio::select! {
                biased;
                chunk = chunks.next() => chunk?,
                () = self.notices.print_when_due() => continue,
                () = self.output.failed() => return Ok(()),
                () = sleep_until_deadline(deadline) => return Err(nothing_came()),
            };
            records.push(chunk);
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

    /// Follows the track on a connection of its own.
    async fn request(&self, query: &str, confirmations: mpsc::Receiver<()>) -> Outcome<Streamed> {
        let method = if self.is_named() { Method::POST } else { Method::GET };
        let path = format!("/v1/tracks/{}/follow?{query}", self.track);
        let progress = Progress::new(self.output.progress());
        tokio::select! {
            biased;
            stream = self.client.stream_with_confirmations(method, &path, (self.digest, self.is_new_file), confirmations, progress) => stream,
            () = sleep_until_deadline(self.deadline()), if !self.absence.is_away() => Err(nothing_came()),
        }
    }

    async fn take(&mut self, record: Record) {
        match record {
            Record::Object { id, payload } => {
                if let Some(reached) = self.reached
                    && self.is_named()
                {
                    self.digest.add(reached.epoch(), id, &payload);
                }
                self.overlap.take_if(|overlap| !overlap.reaches(id));
                if self.overlap.as_mut().is_some_and(|overlap| overlap.has(id, &payload)) {
                    self.output.skip();
                } else {
                    self.output.write(id, payload).await;
                }
                if std::mem::take(&mut self.awaits_oldest) && id > 0 && self.is_new_file {
                    let text = format!("the first {id} objects of {} are no longer retained", self.track);
                    self.problems.warning(&self.track, &text);
                }
                // A video's header is sent again with its old ids, which must not move the position back.
                let Some(reached) = self.reached else { return };
                self.reached = Some(reached.max(Position::new(reached.epoch(), id.saturating_add(1))));
            }
            Record::Notice(Notice { kind, position }) => {
                self.notices.record(kind);
                match kind {
                    NoticeKind::Framing { framing } => self.output.set_source(framing),
                    NoticeKind::Complete => self.output.close_line(true).await,
                    NoticeKind::Gap { .. } | NoticeKind::BrokenOff => self.output.close_line(false).await,
                    _ => {}
                }
                let former = self.reached.map(|reached| reached.epoch());
                self.reached = position.and_then(|position| position.parse().ok()).or(self.reached);
                if self.reached.map(|reached| reached.epoch()) != former {
                    self.overlap = None;
                }
                let end = self.digest.end();
                if let NoticeKind::Repeats { epoch, from } = kind
                    && end.epoch() == epoch
                    && let Some(count) = end.id().and_then(|next| next.checked_sub(from))
                {
                    self.overlap = self.output.overlap(count).await;
                }
                // Save no position before the first object: resuming from id 0 would report expired objects as a gap.
                let is_in_publication = self.reached.is_some_and(|reached| reached.epoch() != Position::FIRST.epoch());
                if self.awaits_oldest && is_in_publication {
                    return;
                }
            }
        }
        self.position = self.reached;
        if let Some(position) = self.position {
            self.output.set_position(position, self.digest);
        }
    }
}
