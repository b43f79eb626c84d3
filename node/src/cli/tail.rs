//! `banyan publish --follow`: [publishes a log](crate::client::log) until a signal comes, and prints its status.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use banyan_proto::relay::history::Step;
use banyan_runtime::logfile::{DiskFile, DiskFolder, Folder, Start};
use banyan_system::{
    lock,
    platform::{files::make_private_dir, folders},
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    feed_problems::ProblemReporter,
    output::file_stem,
    publish::Publish,
    reconnect::{Absence, Standby},
    render::one_line,
};
use crate::{
    Keep,
    client::{
        Client, Exit, Failure, Outcome, cannot_use,
        log::{self, News, POLL_INTERVAL, Plan, SharedTail, Tell},
        signals::Signals,
    },
};

/// Publishes the log at `path` until a signal comes. `target` is the request's path with its query.
pub(super) async fn publish_log(client: &Client, args: &Publish, path: &Path, target: String) -> Outcome {
    let mut signals = Signals::listen_for_end()?;
    let problems = ProblemReporter::new(client);
    let tell = print_news(args, path, &problems);
    let tail = tokio::select! {
        tail = open(args, path, &tell) => tail?,
        () = signals.next() => return Ok(()),
    };
    let (track, is_standby) = (args.track.clone(), args.standby);
    let plan = Plan { track, path: path.to_owned(), target, is_standby, idle_interval: POLL_INTERVAL, tell };
    let stop = CancellationToken::new();
    let stopping = async {
        signals.next().await;
        stop.cancel();
        std::future::pending().await
    };
    let ended = tokio::select! {
        ended = log::publish(client.clone(), plan, tail, stop.clone()) => ended,
        never = stopping => never,
    };
    // A service manager starts the command again and again, and nobody reads what it prints.
    if let Err(failure) = &ended
        && failure.exit == Exit::Conflict
    {
        let text = format!("{} could not be published: {}", path.display(), failure.view.message);
        ProblemReporter::report_before_exit(
            client,
            &args.track,
            &text,
            "give each machine's log a track name of its own",
        )
        .await;
    }
    if let Some(lacking) = ended? {
        let hint = format!("they remain in {} for the next run", path.display());
        if args.strict {
            return Err(Failure::new(Exit::Partial, lacking, hint));
        }
        eprintln!("{}", one_line(&format!("{lacking}; {hint}")));
    }
    problems.verdict(args.strict)
}

fn print_news(args: &Publish, path: &Path, problems: &ProblemReporter) -> Tell {
    let (track, path, problems) = (args.track.clone(), path.to_owned(), problems.clone());
    let state = Mutex::new((Absence::default(), Standby::default(), false));
    Arc::new(move |news| {
        let (absence, standby, is_missing) = &mut *lock(&state);
        match news {
            News::NodeAway(failure) => absence.begin(failure),
            News::StandingBy(failure) => standby.begin(failure),
            News::Accepted { .. } => {
                absence.end();
                standby.end();
            }
            News::Missing if !std::mem::replace(is_missing, true) => {
                problems.missing(&track, &format!("waiting for {}, which does not exist yet", path.display()));
            }
            News::Missing | News::Refused(_) => {}
            News::Reading => {
                *is_missing = false;
                problems.end(&track);
            }
            News::Stuck(text) => {
                *is_missing = false;
                problems.stuck(&track, text, "check the permissions and the disks of both files");
            }
            News::Loss(text) => problems.loss(&track, text),
            News::Mishap(text) => problems.warning(&track, text),
        }
    })
}

/// Opens the log and its position. A standby waits while another publisher has the position.
async fn open(args: &Publish, path: &Path, tell: &Tell) -> Outcome<SharedTail> {
    let unusable = |error: io::Error| cannot_use(path, "a log", &error);
    let (folder, name) = DiskFolder::of(path).map_err(unusable)?;
    if folder.open(&name).map_err(unusable)?.is_none() {
        tell(News::Missing);
    }
    let position = match &args.position {
        Some(position) => position.clone(),
        None => default_position(args, path)?,
    };
    let unusable = |error: io::Error| cannot_use(&position, "a position file", &error);
    let mut standby = Standby::default();
    let checkpoint = loop {
        match DiskFile::lock(&position) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let message = format!("another publisher is following {}", path.display());
                let failure = Failure::new(Exit::Conflict, message, "stop it, or wait for it to end with --standby");
                if !args.standby {
                    return Err(failure);
                }
                standby.begin(&failure);
                sleep(Step::StandBy.pause()).await;
            }
            checkpoint => break checkpoint.map_err(unusable)?,
        }
    };
    standby.end();
    let keep = args.keep.unwrap_or(Keep::OF_STORE);
    SharedTail::open(path, checkpoint, &args.track, keep, Start::default()).map_err(unusable)
}

/// A file in the user's state folder, since the log's own folder is seldom writable.
fn default_position(args: &Publish, log: &Path) -> Outcome<PathBuf> {
    let Some(state) = folders::state() else {
        return Err(Failure::usage(
            "this user has no home folder for the log's position",
            "name a file with --position",
        ));
    };
    // No mesh has a dot in its name, so this cannot be a node's data directory.
    let folder = state.join("banyan").join("positions.d");
    make_private_dir(&folder).map_err(|error| cannot_use(&folder, "a folder for --position", &error))?;
    let log = std::path::absolute(log).map_err(|error| cannot_use(log, "a log", &error))?;
    let hash = blake3::hash(log.as_os_str().as_encoded_bytes()).to_hex();
    Ok(folder.join(format!("{}.{}.{}", file_stem(args.track.as_str()), args.at.mesh, &hash[..8])))
}
