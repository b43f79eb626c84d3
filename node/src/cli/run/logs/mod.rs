//! The setting `logs`: the node publishes the log files that its patterns match, and lists a problem for each that it cannot.

mod patterns;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use banyan_api::feed_problems::{FEED_MISHAP, FEED_STUCK, LINES_MISSING, LINES_REMEDY, LOG_MISSING, MISHAP_REMEDY};
use banyan_gossip::{TrackName, sort};
use banyan_runtime::logfile::{DiskFile, Start};
use banyan_system::{
    platform::files::make_private_dir,
    problems::{Alarm, Problems, Report},
    spawn_blocking,
    state_file::StateFile,
};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::patterns::Logs;
use crate::{
    Keep, Node,
    cli::output::file_stem,
    client::{
        Client, Failure,
        log::{self, News, Plan, SharedTail, Tell},
    },
};

/// Maximum number of logs. Each takes two of the connections of the node's socket.
const LOGS_MAX: usize = 512;
/// The interval at which the patterns are matched.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// The polling interval of a log that has not grown for a while.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before retrying a log that the node has refused.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A log that has had no file, not even a rotated one, for this long is forgotten, as that of a container that was removed.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// Maximum size of the file `logs/index`, in bytes.
const INDEX_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The options for logs.
#[derive(Debug, Clone, Args)]
pub(crate) struct LogArgs {
    /// Publish the log files that match this pattern, also those that appear later, as the tracks logs/LABEL/PATH:
    /// '/var/log/nginx/*.log'; may be repeated
    #[arg(long, value_name = "PATTERN", value_parser = patterns::parse)]
    logs: Vec<String>,
    /// Where to begin in the files that exist when a pattern is first used. Later files are published from their start
    #[arg(long, value_name = "PLACE", default_value = "start", ignore_case = true)]
    logs_from: LogsFrom,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LogsFrom {
    /// At the first line
    Start,
    /// After the last line
    End,
}

/// The file `logs/index` of the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Index {
    /// The patterns that have been searched completely.
    patterns: BTreeSet<String>,
    /// The logs that should be published, even if no pattern matches one of their files at the moment.
    logs: BTreeMap<PathBuf, Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    pattern: String,
    /// Whether the log's rotated files are read too if it has no position. They are skipped if the log has been there since
    /// the pattern's first use, and could be opened at once.
    with_rotated: bool,
    /// Whether the log begins at its end. That holds only for the first attempt, or lines written since would be skipped.
    #[serde(skip)]
    at_end: bool,
}

/// A log that is being published.
struct Running {
    tail: SharedTail,
    stop: CancellationToken,
    /// When the log last had a file.
    seen_at: Instant,
}

/// Publishes the logs until `stopping`, and then gives their last lines a few seconds.
pub(super) async fn publish(node: Node, args: LogArgs, client: Client, data_dir: PathBuf, stopping: CancellationToken) {
    if args.logs.is_empty() {
        return;
    }
    let Ok(status) = node.status().await else { return };
    let (folder, tasks) = (data_dir.join("logs"), TaskTracker::new());
    let mut shipper = Shipper {
        args,
        label: status.label.unwrap_or(status.peer_id),
        client,
        problems: node.problems().clone(),
        index_file: StateFile::new(folder.join("index"), INDEX_BYTES_MAX),
        folder,
        index: None,
        running: BTreeMap::new(),
        alarms: Vec::new(),
        tasks: tasks.clone(),
        stopping: stopping.clone(),
    };
    while !stopping.is_cancelled() {
        let searched = spawn_blocking(move || {
            shipper.search();
            shipper
        });
        let Ok(back) = searched.await else { break };
        shipper = back;
        stopping.run_until_cancelled(sleep(SEARCH_INTERVAL)).await;
    }
    tasks.close();
    tasks.wait().await;
}

struct Shipper {
    args: LogArgs,
    label: String,
    client: Client,
    problems: Problems,
    /// The folder of the index and the position files.
    folder: PathBuf,
    index_file: StateFile,
    /// The index as it is on the disk, once it is read.
    index: Option<Index>,
    running: BTreeMap<PathBuf, Running>,
    /// The problems of the last search, each with its subject.
    alarms: Vec<((&'static str, String), Alarm)>,
    tasks: TaskTracker,
    stopping: CancellationToken,
}

/// A problem that a search has found.
type Found = (banyan_system::problems::Kind, String, String, &'static str);

const LABEL_REMEDY: &str = "give each node a label of its own, and check that no command publishes this log too";
const ACCESS_REMEDY: &str = "give the node's user read access, for example with the group adm or with setfacl";

impl Shipper {
    /// Starts the logs that are new, and stops those that are gone. Blocks.
    fn search(&mut self) {
        let mut index = self.index.clone().unwrap_or_else(|| {
            let read = self.index_file.read(|bytes| serde_json::from_slice(bytes));
            read.ok().flatten().unwrap_or_default()
        });
        index.patterns.retain(|pattern| self.args.logs.contains(pattern));
        index.logs.retain(|_, entry| self.args.logs.contains(&entry.pattern));
        self.forget_vanished(&mut index);
        let mut found = Vec::new();
        let (matched, mut wanted) = self.match_patterns(&mut index, &mut found);
        // A log comes before its rotated files, which may look like logs of their own until it has found them.
        sort::by_cached_key(&mut wanted, |(path, _)| (!index.logs.contains_key(path), path.as_os_str().len()));
        for (path, entry) in wanted {
            let is_known = index.logs.contains_key(&path);
            let files = matched.get(&path).cloned().unwrap_or_default();
            if self.running.contains_key(&path) || !is_known && self.is_part_of_another(&path, &files, &matched) {
                continue;
            }
            if !is_known && index.logs.len() >= LOGS_MAX {
                let text = format!("{} is not published: a node publishes at most {LOGS_MAX} logs", path.display());
                found.push((FEED_STUCK, entry.pattern, text, "use narrower patterns, or delete old logs"));
                continue;
            }
            let start = Start { at_end: entry.at_end, with: files.clone(), with_rotated: entry.with_rotated };
            let started = self.start(&path, start);
            let with_rotated = entry.with_rotated || started.is_err();
            index.logs.insert(path.clone(), Entry { with_rotated, at_end: false, ..entry });
            if let Err(error) = started {
                let text = format!("{} is not published: {error}", path.display());
                found.push((FEED_STUCK, self.track(&path).to_string(), text, ACCESS_REMEDY));
                if files.is_empty() {
                    index.logs.remove(&path);
                }
            }
        }
        if self.index.as_ref() != Some(&index) {
            let bytes = serde_json::to_vec(&index).expect("the paths are UTF-8");
            // Without the index, the next start finds the same logs by their patterns.
            if let Err(error) = make_private_dir(&self.folder).map(|()| self.index_file.write(&bytes).map(drop)) {
                tracing::debug!(%error, "cannot store the list of logs");
            }
            self.index = Some(index);
        }
        self.raise(found);
    }

    /// Returns the logs that the patterns match, and these together with those of the index.
    fn match_patterns(&self, index: &mut Index, found: &mut Vec<Found>) -> (Logs, Vec<(PathBuf, Entry)>) {
        let (mut matched, mut wanted) = (Logs::new(), index.logs.clone());
        for pattern in &self.args.logs {
            let (logs, obstacle) = patterns::search(pattern);
            let with_rotated = index.patterns.contains(pattern);
            let at_end = self.args.logs_from == LogsFrom::End && !with_rotated;
            let mut own =
                self.running.iter().filter(|(path, _)| index.logs.get(*path).is_some_and(|it| it.pattern == *pattern));
            if let Some(obstacle) = obstacle {
                let text = format!("the logs of {pattern} may be incomplete: {obstacle}");
                found.push((FEED_STUCK, pattern.clone(), text, ACCESS_REMEDY));
            } else {
                if logs.is_empty() && own.all(|(_, running)| running.tail.lock().is_missing()) {
                    let remedy = "check the setting logs, and that the node's user may enter the folders";
                    found.push((LOG_MISSING, pattern.clone(), format!("no log matches {pattern}"), remedy));
                }
                index.patterns.insert(pattern.clone());
            }
            for (path, files) in logs {
                wanted.entry(path.clone()).or_insert_with(|| Entry { pattern: pattern.clone(), with_rotated, at_end });
                matched.entry(path).or_default().extend(files);
            }
        }
        (matched, wanted.into_iter().collect())
    }

    /// Whether the `files` of what looks like the log `path` are another log's: rotated files, or a link to it.
    fn is_part_of_another(&self, path: &Path, files: &BTreeSet<String>, matched: &Logs) -> bool {
        let target = if path.is_symlink() { path.canonicalize().ok() } else { None };
        if target
            .and_then(|target| patterns::log_of(&target))
            .is_some_and(|(log, _)| log != path && matched.contains_key(&log))
        {
            return true;
        }
        let stem = |other: &Path| other.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default().to_owned();
        let is_related =
            |other: &Path| other.parent() == path.parent() && files.iter().any(|it| it.starts_with(&stem(other)));
        self.running.iter().filter(|(other, _)| is_related(other)).any(|(_, running)| {
            let mut tail = running.tail.lock();
            let has_any = |tail: &log::DiskTail| tail.paths().any(|name| files.contains(name));
            // After a failure, the next search decides.
            has_any(&tail) || tail.scan_now(Instant::now()).is_err() || has_any(&tail)
        })
    }

    fn start(&mut self, path: &Path, start: Start) -> io::Result<()> {
        make_private_dir(&self.folder)?;
        let track = self.track(path);
        let tail = SharedTail::open(path, DiskFile::lock(&self.position(path))?, &track, Keep::OF_STORE, start)?;
        let stuck = Arc::new(self.problems.alarm(FEED_STUCK, &track));
        let plan = Plan {
            target: format!("/v1/tracks/{track}/publish?mode=reliable&framing=lines&stored=true"),
            tell: self.tell(&track, path, Arc::clone(&stuck)),
            track,
            path: path.to_owned(),
            is_standby: false,
            idle_interval: IDLE_INTERVAL,
        };
        tracing::info!(track = %plan.track, path = %path.display(), "publishing a log");
        let stop = self.stopping.child_token();
        self.tasks.spawn(keep_publishing(self.client.clone(), plan, tail.clone(), stuck, stop.clone()));
        self.running.insert(path.to_owned(), Running { tail, stop, seen_at: Instant::now() });
        Ok(())
    }

    fn tell(&self, track: &TrackName, path: &Path, stuck: Arc<Alarm>) -> Tell {
        let (problems, track) = (self.problems.clone(), track.clone());
        let raise = move |kind, text: &str, remedy: &str| {
            problems.raise(kind, Report::new(&track, format!("{track}: {text}"), remedy));
        };
        let (path, was_refused) = (path.to_owned(), AtomicBool::new(false));
        Arc::new(move |news| match news {
            News::Stuck(text) => stuck.raise(text, "check the log's permissions, and the data directory's disk"),
            News::Loss(text) => raise(LINES_MISSING, text, LINES_REMEDY),
            News::Mishap(text) => raise(FEED_MISHAP, text, MISHAP_REMEDY),
            // A log that is gone is a problem only if its pattern matches no other.
            News::Reading | News::Missing => stuck.clear(),
            News::NodeAway(failure) => stuck.raise(not_published(&path, failure), "see the node's log"),
            News::Refused(failure) => {
                was_refused.store(true, Ordering::Relaxed);
                stuck.raise(not_published(&path, failure), LABEL_REMEDY);
            }
            News::Accepted { is_new: true } if was_refused.swap(false, Ordering::Relaxed) => {
                let text = "this node has taken the track over from another publisher, so collectors have the lines of \
                            both in one file";
                raise(FEED_MISHAP, text, MISHAP_REMEDY);
            }
            News::Accepted { .. } => was_refused.store(false, Ordering::Relaxed),
            News::StandingBy(_) => {}
        })
    }

    fn forget_vanished(&mut self, index: &mut Index) {
        let now = Instant::now();
        // Without its position, a log that returns would publish its rotated files again.
        let has_file = |tail: &log::DiskTail| !tail.is_missing() || tail.paths().next().is_some();
        for running in self.running.values_mut().filter(|running| has_file(&running.tail.lock())) {
            running.seen_at = now;
        }
        let vanished = self.running.iter().filter(|(_, running)| now >= running.seen_at + FORGET_AFTER);
        for path in vanished.map(|(path, _)| path.clone()).collect::<Vec<_>>() {
            self.running.remove(&path).inspect(|running| running.stop.cancel());
            index.logs.remove(&path);
            let _ = fs::remove_file(self.position(&path));
        }
    }

    /// Raises the problems that were `found`, and ends those of the search before.
    fn raise(&mut self, found: Vec<Found>) {
        let mut former = std::mem::take(&mut self.alarms);
        for (kind, subject, text, remedy) in found {
            let key = (kind.name(), subject);
            if self.alarms.iter().any(|(other, _)| *other == key) {
                continue;
            }
            let known = former.iter().position(|(other, _)| *other == key).map(|index| former.swap_remove(index).1);
            let alarm = known.unwrap_or_else(|| self.problems.alarm(kind, &key.1));
            alarm.raise(text, remedy);
            self.alarms.push((key, alarm));
        }
    }

    fn track(&self, path: &Path) -> TrackName {
        patterns::track(&self.label, path)
    }

    fn position(&self, path: &Path) -> PathBuf {
        self.folder.join(format!("{}.position", file_stem(self.track(path).as_str())))
    }
}

/// Publishes one log until `stop`, and tries again after every refusal.
async fn keep_publishing(client: Client, plan: Plan, tail: SharedTail, stuck: Arc<Alarm>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        match log::publish(client.clone(), plan.clone(), tail.clone(), stop.clone()).await {
            Ok(Some(lacking)) => {
                tracing::info!("{lacking}; the next start sends those that the log's files still have")
            }
            Ok(None) => {}
            Err(failure) => {
                stuck.raise(not_published(&plan.path, &failure), LABEL_REMEDY);
                stop.run_until_cancelled(sleep(RETRY_PAUSE)).await;
            }
        }
    }
}

fn not_published(path: &Path, failure: &Failure) -> String {
    format!("{} is not published: {}", path.display(), failure.view.message)
}
