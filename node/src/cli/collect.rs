//! `banyan subscribe PREFIX/`: a collector that writes all tracks below a prefix into a folder or into one stream.
//!
//! Each track has a [durable subscriber](super::follow) of its own, so none holds up another. They share one [connection](Below)
//! to the node, and a fixed number of [threads](Pool).

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    fs,
    io::Read,
    path::{Path, PathBuf},
    time::Duration,
};

use banyan_gossip::{TrackName, sort};
use banyan_runtime::logfile::track_of_position;
use banyan_system::platform::{
    files::{make_private_dir, open_plain},
    process,
};
use futures::{StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    feed_problems::ProblemReporter,
    follow::{Follower, StopSignals},
    output::{FileOptions, FileTarget, StdoutTarget, file_stem},
    position::PositionFile,
    reconnect::Absence,
    subscribe::Subscribe,
};
use crate::client::{
    Client, Exit, Failure, Outcome,
    below::{Below, SearchEvent},
    cannot_use,
    output::{Layout, Output, Pool, Work, no_thread},
};

/// Maximum number of tracks. The node needs room for those of its other users.
const TRACKS_MAX: usize = banyan_proto::mesh::TRACKS_MAX / 4 * 3;
/// The pause before the files of a refused track are tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The user is told after this time if the prefix has no tracks.
const EMPTY_AFTER: Duration = Duration::from_secs(10);
/// A position file of either form names its track within this many bytes.
const POSITION_BYTES_MAX: u64 = 16 * 1024;

/// Follows the tracks below `prefix` until a signal comes, or until one cannot be written.
pub(super) async fn collect(args: &Subscribe, client: &Client, prefix: &TrackName) -> Outcome {
    check(args)?;
    process::raise_open_files_max();
    for folder in args.output.iter().chain(&args.position) {
        make_private_dir(folder).map_err(|error| cannot_use(folder, "a folder", &error))?;
    }
    let end = CancellationToken::new();
    let stops = StopSignals::new(args, &end)?;
    let (below, events) = Below::start(client, prefix);
    let shared = Shared {
        args,
        client,
        prefix,
        below,
        problems: ProblemReporter::new(client),
        pool: Pool::start().map_err(|error| no_thread(&error))?,
        first_names: args.output.as_deref().and_then(names_in),
        end,
    };
    let mut collector = Collector::new(&shared);
    let mut outcome = collector.run(events, stops).await;
    let Collector { mut followers, refused, openings, .. } = collector;
    drop(openings);
    shared.end.cancel();
    while let Some(ended) = followers.next().await {
        outcome = outcome.and(ended);
    }
    outcome?;
    match refused.first() {
        Some(track) => {
            Err(Failure::new(Exit::Partial, format!("{track} was not followed"), "the warnings above say why"))
        }
        None => shared.problems.verdict(args.strict),
    }
}

/// What the durable subscribers of all tracks share.
struct Shared<'a> {
    args: &'a Subscribe,
    client: &'a Client,
    prefix: &'a TrackName,
    below: Below,
    problems: ProblemReporter,
    pool: Pool,
    /// The names in the output folder when the command began, if it could be listed.
    first_names: Option<BTreeSet<String>>,
    end: CancellationToken,
}

/// Starts a durable subscriber for each track that is found.
struct Collector<'a> {
    shared: &'a Shared<'a>,
    /// The tracks that are being opened or followed.
    taken: BTreeSet<TrackName>,
    /// The tracks whose last opening has failed, and when they are tried again.
    refused: BTreeSet<TrackName>,
    retry_at: Option<Instant>,
    openings: FuturesUnordered<LocalBoxFuture<'a, (TrackName, Outcome<Follower<'a>>)>>,
    followers: FuturesUnordered<LocalBoxFuture<'a, Outcome>>,
}

impl<'a> Collector<'a> {
    fn new(shared: &'a Shared<'a>) -> Self {
        Self {
            shared,
            taken: BTreeSet::new(),
            refused: BTreeSet::new(),
            retry_at: None,
            openings: FuturesUnordered::new(),
            followers: FuturesUnordered::new(),
        }
    }

    /// Returns when a signal has come, or one durable subscriber has ended.
    async fn run(&mut self, mut events: mpsc::Receiver<SearchEvent>, mut stops: StopSignals) -> Outcome {
        let Shared { args, prefix, .. } = *self.shared;
        let mut remembered = remembered(args, prefix);
        let mut absence = Absence::default();
        let empty_at = Instant::now() + EMPTY_AFTER;
        let mut may_be_empty = true;
        loop {
            tokio::select! {
                () = stops.next(None) => return Ok(()),
                Some(outcome) = self.followers.next() => return outcome,
                Some((track, opened)) = self.openings.next() => self.on_opened(track, opened)?,
                Some(event) = events.recv() => match event {
                    SearchEvent::Connected => {
                        absence.end();
                        // The tracks of retired machines must leave room for new ones.
                        for track in std::mem::take(&mut remembered).into_iter().take(TRACKS_MAX / 2) {
                            self.open(track);
                        }
                    }
                    SearchEvent::Track(track) if self.refused.contains(&track) => {}
                    SearchEvent::Track(track) => self.open(track),
                    SearchEvent::Away(failure) => absence.begin(&failure),
                    SearchEvent::Failed(failure) => return Err(failure),
                },
                () = sleep_until(self.retry_at.unwrap_or(empty_at)), if self.retry_at.is_some() => {
                    self.retry_at = None;
                    for track in self.refused.clone() {
                        self.open(track);
                    }
                }
                () = sleep_until(empty_at), if may_be_empty && !absence.is_away() => {
                    may_be_empty = false;
                    if self.taken.is_empty() && self.refused.is_empty() {
                        eprintln!("waiting for tracks below {prefix}/, which nobody publishes yet");
                    }
                }
            }
        }
    }

    fn open(&mut self, track: TrackName) {
        if self.taken.contains(&track) {
            return;
        }
        if self.taken.len() >= TRACKS_MAX {
            let message = format!("a subscriber follows at most {TRACKS_MAX} tracks");
            return self.refuse(track, &Failure::usage(message, "use longer prefixes"));
        }
        self.taken.insert(track.clone());
        let shared = self.shared;
        self.openings.push(Box::pin(async move {
            let opened = shared.open(&track).await;
            (track, opened)
        }));
    }

    fn on_opened(&mut self, track: TrackName, opened: Outcome<Follower<'a>>) -> Outcome {
        match opened {
            Ok(follower) => {
                self.refused.remove(&track);
                self.shared.problems.end(&track);
                self.followers.push(Box::pin(follower.run(StopSignals::new(self.shared.args, &self.shared.end)?)));
            }
            // Two collectors in one folder would share the tracks between them by chance.
            Err(failure) if failure.exit == Exit::Conflict => return Err(failure),
            Err(failure) => {
                self.taken.remove(&track);
                self.refuse(track, &failure);
            }
        }
        Ok(())
    }

    fn refuse(&mut self, track: TrackName, failure: &Failure) {
        self.retry_at.get_or_insert(Instant::now() + RETRY_PAUSE);
        if self.refused.len() < TRACKS_MAX && self.refused.insert(track.clone()) {
            let text = format!("{track} is paused for now: {}", failure.view.message);
            self.shared.problems.stuck(&track, &text, "check the folder and its disk; the track will be retried");
        }
    }
}

impl Shared<'_> {
    /// Opens the files of `track`.
    async fn open(&self, track: &TrackName) -> Outcome<Follower<'_>> {
        let Self { args, problems, pool, .. } = self;
        let stem = file_stem(track.as_str().trim_prefix(&format!("{}/", self.prefix)));
        let position = args.position.as_ref().map(|folder| folder.join(format!("{stem}.position")));
        let (output, position) = match args.output.clone() {
            Some(folder) => {
                let mut options = FileOptions::of(args);
                options.may_be_rotated = self.first_names.as_ref().is_none_or(|names| has_files_of(names, &stem));
                let (track, problems) = (track.clone(), problems.clone());
                let open = move || {
                    FileTarget::open(&output_path(&folder, &stem)?, position.as_deref(), &track, options, &problems)
                };
                let (target, position) = pool.reserve(Work::Sync).await.run(open).await?;
                (Output::pooled(args.layout(), target, pool)?, position)
            }
            None => {
                let (file, position) = PositionFile::open_if_named(position.as_deref(), track, problems)?;
                let output = Output::pooled(Layout::Lines, StdoutTarget::new(file, true)?, pool)?;
                (output.labelled(format!("{track} ")), position)
            }
        };
        Ok(Follower::new(args, self.client, problems, track.clone(), output, position).one_of(&self.below))
    }
}

fn names_in(folder: &Path) -> Option<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(folder).ok()? {
        names.extend(entry.ok()?.file_name().into_string());
    }
    Some(names)
}

/// Whether any of `names` may be the output with this `stem`, or a rotated file of it.
fn has_files_of(names: &BTreeSet<String>, stem: &str) -> bool {
    let mut rests = names.range(stem.to_owned()..).map_while(|name| name.strip_prefix(stem));
    rests.any(|rest| rest.starts_with(['.', '-', '_']))
}

/// The tracks that have a position file, the most recent first. Another node may hold their last lines even if they have no
/// publisher.
fn remembered(args: &Subscribe, prefix: &TrackName) -> Vec<TrackName> {
    let (folder, before, after) = match (&args.position, &args.output) {
        (Some(folder), _) => (folder, "", ".position"),
        (None, Some(folder)) => (folder, ".", ".log.position"),
        (None, None) => return Vec::new(),
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if let Some(stem) = name.to_str().and_then(|name| name.strip_prefix(before)?.strip_suffix(after))
            && let Ok(track) = TrackName::new(&format!("{prefix}/{}", stem.replace('+', "/")))
            && is_position_of(&entry.path(), &track)
        {
            found.push((Reverse(entry.metadata().and_then(|about| about.modified()).ok()), track));
        }
    }
    sort::ascending(&mut found);
    found.into_iter().map(|(_, track)| track).collect()
}

/// Whether the file at `path` names `track`. A collector of another prefix may share the folder.
fn is_position_of(path: &Path, track: &TrackName) -> bool {
    let mut bytes = Vec::new();
    open_plain(path).and_then(|file| file.take(POSITION_BYTES_MAX).read_to_end(&mut bytes)).is_ok()
        && track_of_position(&bytes).as_ref() == Some(track)
}

fn check(args: &Subscribe) -> Outcome {
    if !args.program.is_empty() || args.timeout.is_some() {
        let what = if args.program.is_empty() { "--timeout is for" } else { "a program takes" };
        return Err(Failure::usage(format!("{what} one track"), "give one track, without a trailing slash"));
    }
    if args.output.is_none() && !args.may_write_lines() {
        return Err(Failure::usage(
            "several tracks can share one output only with lines framing",
            "leave out --framing, or add --output FOLDER",
        ));
    }
    Ok(())
}

/// The file of a track in `folder`. A link is refused: whoever names the track would choose where it leads.
fn output_path(folder: &Path, stem: &str) -> Outcome<PathBuf> {
    let path = folder.join(format!("{stem}.log"));
    if path.is_symlink() {
        return Err(Failure::usage(format!("{} is a link", path.display()), "remove it"));
    }
    Ok(path)
}
