//! `banyan subscribe PREFIX/`: all tracks below a prefix, into a folder or into one stream.
//!
//! Each track has a [follower](super::follow) of its own, so none holds up another.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use banyan_api::framing::Framing;
use banyan_gossip::TrackName;
use banyan_system::platform::process;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    client::Client,
    exit::{Exit, Failure, Outcome, one_line},
    follow::{Follower, Stops},
    output::{FileTarget, Output, StdoutTarget, file_stem},
    position::{PositionFile, cannot_use},
    reconnect::Absence,
    subscribe::Subscribe,
};
use crate::views::Tracks;

/// The interval at which the node's list of tracks is read, and at which the node asks the mesh for those that no row lists.
const LOOK_INTERVAL: Duration = Duration::from_millis(400);
const ASK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of tracks. Each takes one of the connections of the node's socket, and other commands need some too.
const TRACKS_MAX: usize = 1024;

/// Follows the tracks below `prefix` until a signal comes, or until one cannot be written.
pub(super) async fn collect(args: &Subscribe, client: &Client, prefix: &TrackName) -> Outcome {
    check(args)?;
    process::raise_open_files_max();
    for folder in args.output.iter().chain(&args.position) {
        fs::create_dir_all(folder).map_err(|error| cannot_use(folder, "a folder", &error))?;
    }
    let end = CancellationToken::new();
    let mut stops = Stops::new(args, &end)?;
    let mut finder = Finder::new(client, prefix);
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
            match open(args, client, prefix, &track, followed.len()) {
                Ok(follower) => match Stops::new(args, &end) {
                    Ok(stops) => {
                        followers.push(follower.run(stops));
                        followed.insert(track);
                    }
                    Err(failure) => break 'collecting Err(failure),
                },
                // Two collectors in one folder would share the tracks between them by chance.
                Err(failure) if failure.exit == Exit::Conflict => break 'collecting Err(failure),
                Err(failure) => {
                    if refused.len() < TRACKS_MAX && refused.insert(track.clone()) {
                        eprintln!("warning: {track} is not followed for now: {}", one_line(&failure.view.message));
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
        None => Ok(()),
    }
}

fn check(args: &Subscribe) -> Outcome {
    if !args.program.is_empty() || args.timeout.is_some() {
        return Err(Failure::usage(
            "a program and --timeout are for one track",
            "name the track, without a last slash",
        ));
    }
    if args.output.is_none() && args.framing() != Framing::Lines {
        return Err(Failure::usage(
            "several tracks share a stream only as lines",
            "leave out --framing, or add --output FOLDER",
        ));
    }
    Ok(())
}

/// Opens the files of `track`, beside which `others` are followed.
fn open<'a>(
    args: &'a Subscribe,
    client: &'a Client,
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
            let target = FileTarget::open(&path, position.as_deref(), track, args.framing())?;
            let position = target.position();
            (Output::new(args.framing(), target)?, position)
        }
        None => {
            let (file, position) = PositionFile::open_if_named(position.as_deref(), track)?;
            let output = Output::new(Framing::Lines, StdoutTarget::new(file, true)?)?;
            (output.labelled(format!("{track} ")), position.at())
        }
    };
    Ok(Follower::new(args, client, track.clone(), output, position).one_of_many())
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
    absence: Absence,
    /// When the mesh was last asked; `None` before the first look.
    asked: Option<Instant>,
    is_empty_told: bool,
}

impl<'a> Finder<'a> {
    fn new(client: &'a Client, prefix: &'a TrackName) -> Self {
        Self { client, prefix, absence: Absence::default(), asked: None, is_empty_told: false }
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
        if (is_due || !found.is_empty()) && !std::mem::replace(&mut self.is_empty_told, true) && found.is_empty() {
            eprintln!("waiting for tracks below {}/, which nobody publishes yet", self.prefix);
        }
        Ok(found)
    }
}
