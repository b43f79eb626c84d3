//! `banyan subscribe PREFIX/`: all tracks below a prefix, into a folder or into one stream.
//!
//! Each track has a [follower](super::follow) of its own, so none holds up another.

use std::{cmp::Reverse, collections::BTreeSet, fs, io::Read, path::Path, time::Duration};

use banyan_api::framing::Framing;
use banyan_gossip::{TrackName, unstable::sort};
use banyan_runtime::logfile::track_of_position;
use banyan_system::platform::{files::open_plain, process};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    client::Client,
    exit::{Exit, Failure, Outcome},
    follow::{Follower, Stops},
    output::{FileTarget, Output, StdoutTarget, file_stem},
    position::{PositionFile, cannot_use},
    reconnect::Absence,
    subscribe::Subscribe,
    troubles::Troubles,
};
use crate::views::Tracks;

/// The interval at which the node's list of tracks is read, and at which the node asks the mesh for those that no row lists.
const LOOK_INTERVAL: Duration = Duration::from_millis(400);
const ASK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of tracks. Each takes one of the connections of the node's socket, and other commands need some too.
const TRACKS_MAX: usize = 1024;
/// Maximum number of tracks that are followed only for their position file. Retired machines must leave room for new ones.
const REMEMBERED_MAX: usize = TRACKS_MAX / 2;
/// A position file of either form names its track within so many bytes.
const POSITION_BYTES_MAX: u64 = 16 * 1024;

/// Follows the tracks below `prefix` until a signal comes, or until one cannot be written.
pub(super) async fn collect(args: &Subscribe, client: &Client, prefix: &TrackName) -> Outcome {
    check(args)?;
    process::raise_open_files_max();
    for folder in args.output.iter().chain(&args.position) {
        fs::create_dir_all(folder).map_err(|error| cannot_use(folder, "a folder", &error))?;
    }
    let end = CancellationToken::new();
    let mut stops = Stops::new(args, &end)?;
    let troubles = Troubles::new(client);
    let mut finder = Finder::new(client, prefix, remembered(args, prefix));
    let mut followed = BTreeSet::new();
    let mut refused = BTreeSet::new();
    let mut followers = FuturesUnordered::new();
    let mut outcome = 'collecting: loop {
        let found = tokio::select! {
            biased;
            () = stops.next(None) => break Ok(()),
            Some(outcome) = followers.next() => break outcome,
            found = finder.next() => found,
        };
        let found = match found {
            Ok(found) => found,
            Err(failure) => break Err(failure),
        };
        for track in found {
            if followed.contains(&track) {
                continue;
            }
            match open(args, client, &troubles, prefix, &track, followed.len()) {
                Ok(follower) => match Stops::new(args, &end) {
                    Ok(stops) => {
                        troubles.end(&track);
                        followers.push(follower.run(stops));
                        followed.insert(track);
                    }
                    Err(failure) => break 'collecting Err(failure),
                },
                // Two collectors in one folder would share the tracks between them by chance.
                Err(failure) if failure.exit == Exit::Conflict => break 'collecting Err(failure),
                Err(failure) => {
                    if refused.len() < TRACKS_MAX && refused.insert(track.clone()) {
                        let text = format!("{track} is paused for now: {}", failure.view.message);
                        troubles.stuck(&track, &text, "check the folder and its disk; the track will be retried");
                    }
                }
            }
        }
    };
    end.cancel();
    while let Some(ended) = followers.next().await {
        outcome = outcome.and(ended);
    }
    outcome?;
    match refused.difference(&followed).next() {
        Some(track) => {
            Err(Failure::new(Exit::Partial, format!("{track} was not followed"), "the warnings above say why"))
        }
        None => troubles.verdict(args.strict),
    }
}

/// The tracks that have a position file, the most recent first. Another member may have their last lines, though no publisher.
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
    found.into_iter().take(REMEMBERED_MAX).map(|(_, track)| track).collect()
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
    if args.output.is_none() && args.framing() != Framing::Lines {
        return Err(Failure::usage(
            "several tracks can share one output only with lines framing",
            "leave out --framing, or add --output FOLDER",
        ));
    }
    Ok(())
}

/// Opens the files of `track`, beside which `others` are followed.
fn open<'a>(
    args: &'a Subscribe,
    client: &'a Client,
    troubles: &'a Troubles,
    prefix: &TrackName,
    track: &TrackName,
    others: usize,
) -> Outcome<Follower<'a>> {
    if others >= TRACKS_MAX {
        return Err(Failure::usage(format!("a subscriber follows at most {TRACKS_MAX} tracks"), "use longer prefixes"));
    }
    let stem = file_stem(below(prefix, track.as_str()).unwrap_or(track.as_str()));
    let position = args.position.as_ref().map(|folder| folder.join(format!("{stem}.position")));
    let (output, position) = match &args.output {
        Some(folder) => {
            let path = output_path(folder, &stem)?;
            let (target, position) = FileTarget::open(&path, position.as_deref(), track, args, troubles)?;
            (Output::new(args.framing(), target)?, position)
        }
        None => {
            let (file, position) = PositionFile::open_if_named(position.as_deref(), track, troubles)?;
            let output = Output::new(Framing::Lines, StdoutTarget::new(file, true)?)?;
            (output.labelled(format!("{track} ")), position)
        }
    };
    Ok(Follower::new(args, client, troubles, track.clone(), output, position).one_of_many())
}

/// The file of a track in `folder`. A link is refused: whoever names the track would choose where it leads.
fn output_path(folder: &Path, stem: &str) -> Outcome<std::path::PathBuf> {
    let path = folder.join(format!("{stem}.log"));
    if path.is_symlink() {
        return Err(Failure::usage(format!("{} is a link", path.display()), "remove it"));
    }
    Ok(path)
}

/// What `track` has after `prefix` and a slash.
fn below<'a>(prefix: &TrackName, track: &'a str) -> Option<&'a str> {
    track.strip_prefix(prefix.as_str())?.strip_prefix('/')
}

/// Looks for tracks, on one node after the other.
struct Finder<'a> {
    client: &'a Client,
    prefix: &'a TrackName,
    remembered: Vec<TrackName>,
    absence: Absence,
    /// When the mesh was last asked; `None` before the first look.
    asked: Option<Instant>,
    is_empty_told: bool,
}

impl<'a> Finder<'a> {
    fn new(client: &'a Client, prefix: &'a TrackName, remembered: Vec<TrackName>) -> Self {
        Self { client, prefix, remembered, absence: Absence::default(), asked: None, is_empty_told: false }
    }

    /// The tracks below the prefix that have had a publisher, at the next look.
    async fn next(&mut self) -> Outcome<Vec<TrackName>> {
        if self.asked.is_some() {
            sleep(LOOK_INTERVAL).await;
        }
        let is_due = self.asked.get_or_insert_with(Instant::now).elapsed() >= ASK_INTERVAL;
        let tracks =
            if is_due { self.client.view::<Tracks>("/v1/tracks").await } else { self.client.known_tracks().await };
        if is_due {
            self.asked = Some(Instant::now());
        }
        let tracks = match tracks {
            Ok(tracks) => tracks.tracks,
            Err(failure) if matches!(failure.exit, Exit::Unreachable | Exit::Timeout) => {
                self.absence.begin(&failure);
                return Ok(Vec::new());
            }
            Err(failure) => return Err(failure),
        };
        self.absence.end();
        let mut found = Vec::new();
        // A name for which somebody merely waits may be a typing error, and gets no file.
        for track in
            tracks.iter().filter(|track| track.state != "waiting" && below(self.prefix, &track.track).is_some())
        {
            found.extend(TrackName::new(&track.track));
        }
        found.extend_from_slice(&self.remembered);
        if (is_due || !found.is_empty()) && !std::mem::replace(&mut self.is_empty_told, true) && found.is_empty() {
            eprintln!("waiting for tracks below {}/, which nobody publishes yet", self.prefix);
        }
        Ok(found)
    }
}
