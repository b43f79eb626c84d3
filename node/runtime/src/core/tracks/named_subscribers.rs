//! The origin's record of named durable subscribers, like a broker's consumer offsets: their file, their lag, and their problems.
//!
//! A publication with a store is not over when its publisher stops, so its subscribers are checked until somebody publishes the
//! track again.
//!
//! A publisher's *store*, such as a log's files, can supply objects again that are no longer in memory. An *epoch* is the
//! number of a publication (one run of a track's publisher).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use banyan_gossip::{Label, TrackName};
use banyan_proto::{
    relay::history::{AbsentSubscribers, NamedSubscribers, Position, Reached},
    views::lag::{FollowerLag, Lag},
};
use banyan_system::{
    BlockingHandle, lock, logging,
    problems::{Kind, Problems, RESTART, Report},
    spawn_blocking,
    state_file::StateFile,
    text::some_of,
};

use crate::{core::Core, data::buffer::TrackBuffer, state::data_dir::DataDir};

/// A grace period: a durable subscriber that returns, or starts at the oldest objects, is briefly far behind.
const CATCHING_UP: Duration = Duration::from_secs(5);
pub(crate) const FOLLOWER_AWAY: Kind = Kind::warning("follower_away").after(CATCHING_UP).remote();
pub(crate) const FOLLOWER_BEHIND: Kind = Kind::error("follower_behind").after(CATCHING_UP);

/// An absence of this length is an error if the objects wait in the publisher's store: it is unknown when the store drops them. A
/// machine reboots in less.
const STORE_PATIENCE: Duration = Duration::from_secs(300);
/// The intervals at which the durable subscribers are checked, and at which new positions are written. A new name, or a durable
/// subscriber's first digest of a publication, is written at once.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum size of the file, in bytes. The largest valid file has 3 MiB.
const BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Maximum number of tracks that a problem names.
const TRACKS_NAMED_MAX: usize = 4;
/// Maximum number of stopped publications that are remembered, of about 200 bytes each. Further ones cause no problem.
const STOPS_MAX: usize = 4096;

/// How the publisher of a publication with a store has stopped.
#[derive(Debug)]
pub(super) struct Stop {
    pub(super) epoch: u64,
    /// The number of objects in the store, as far as the node knows.
    pub(super) objects: u64,
    pub(super) is_orderly: bool,
}

/// The named subscribers, and the file `followers` of the data directory.
#[derive(Debug)]
pub(in crate::core) struct Followers {
    named: NamedSubscribers,
    /// The absent subscribers as of the last check.
    absent: AbsentSubscribers,
    stops: BTreeMap<TrackName, Stop>,
    file: Option<StateFile>,
    /// When the file is to be written; `None` while it is up to date.
    save_at: Option<Instant>,
    saving: Option<BlockingHandle<()>>,
    judge_at: Instant,
    /// The names whose problem the user has dismissed, and which are to be dropped.
    dismissed: Arc<Mutex<Vec<Label>>>,
    /// The labels of the nodes that were forgotten since the last check. A durable subscriber is named after its node by default.
    forgotten: Vec<Label>,
}

impl Followers {
    pub(in crate::core) fn load(dir: Option<&DataDir>, problems: &Problems) -> Self {
        let now = Instant::now();
        let file = dir.map(|dir| StateFile::new(dir.path().join("followers"), BYTES_MAX));
        let parse =
            |bytes: &[u8]| NamedSubscribers::parse(now, &String::from_utf8_lossy(bytes)).ok_or("a line is malformed");
        let named = match file.as_ref().map(|file| file.read(parse)) {
            Some(Ok(Some(named))) => named,
            Some(Ok(None) | Err(_)) | None => NamedSubscribers::default(),
        };
        let dismissed = Arc::<Mutex<Vec<Label>>>::default();
        for kind in [FOLLOWER_AWAY, FOLLOWER_BEHIND] {
            let dismissed = Arc::clone(&dismissed);
            problems.on_dismiss(kind, move |name| lock(&dismissed).extend(Label::new(name)));
        }
        Self {
            named,
            absent: AbsentSubscribers::default(),
            stops: BTreeMap::new(),
            file,
            save_at: None,
            saving: None,
            judge_at: now,
            dismissed,
            forgotten: Vec::new(),
        }
    }

    /// Schedules the removal of the durable subscriber that is named after a forgotten node, unless another node now has the
    /// `label`.
    pub(in crate::core) fn on_node_forgotten(&mut self, label: Label) {
        if self.named.contains(&label) && !self.forgotten.contains(&label) {
            self.forgotten.push(label);
        }
    }

    pub(super) fn note_stop(&mut self, track: &TrackName, stop: Stop) {
        if self.stops.len() < STOPS_MAX {
            self.stops.insert(track.clone(), stop);
        }
    }

    /// The progress of the durable subscribers of `buffer`, including those that are expected to read it.
    fn reached(&self, now: Instant, track: &TrackName, buffer: &TrackBuffer) -> Vec<Reached> {
        let mut reached = self.named.reached(now, track, buffer.epoch);
        if buffer.lock().is_stored() {
            self.absent.add_to(track, &mut reached);
        }
        reached
    }

    /// Tells the publication `buffer` which durable subscribers it must wait for.
    fn set_needed(&self, now: Instant, track: &TrackName, buffer: &TrackBuffer) {
        let mut ring = buffer.lock();
        let needed = if ring.has_store() {
            self.named.foremost(track, buffer.epoch)
        } else {
            self.named.needed(now, track, buffer.epoch)
        };
        ring.set_needed(needed);
    }

    /// See [`NamedSubscribers::is_any_beyond`].
    pub(super) fn is_any_beyond(&self, track: &TrackName, end: Position) -> bool {
        self.named.is_any_beyond(track, end)
    }

    /// Writes the last positions. After a fork, lines are published again from these positions, and disk snapshots are often
    /// taken of a stopped machine.
    pub(in crate::core) async fn save_at_shutdown(&mut self) {
        self.finish_saving().await;
        if let Some(due) = self.save_at {
            self.save_if_due(due);
            self.finish_saving().await;
        }
    }

    async fn finish_saving(&mut self) {
        if let Some(task) = self.saving.take() {
            let _ = task.await;
        }
    }

    /// The tracks whose publisher at this node was killed, or has failed.
    pub(super) fn without_publisher(&self) -> impl Iterator<Item = &TrackName> {
        self.stops.iter().filter(|(_, stop)| !stop.is_orderly).map(|(track, _)| track)
    }

    /// For each durable subscriber, the stopped publications that it had not read to their end.
    fn left_behind(&self, now: Instant) -> BTreeMap<Label, Vec<String>> {
        let mut left: BTreeMap<Label, Vec<String>> = BTreeMap::new();
        for (track, stop) in self.stops.iter().filter(|(_, stop)| stop.is_orderly) {
            for reached in self.named.reached(now, track, stop.epoch) {
                if reached.next < stop.objects {
                    left.entry(reached.name).or_default().push(track.to_string());
                }
            }
        }
        left
    }

    fn save_if_due(&mut self, now: Instant) {
        let Some(file) = &self.file else { return };
        if self.save_at.is_none_or(|at| now < at) || self.saving.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        self.save_at = None;
        let (file, text) = (file.clone(), self.named.to_string());
        self.saving = Some(spawn_blocking(move || {
            if let Err(error) = file.write(text.as_bytes()) {
                logging::debug!(%error, "cannot store the list of durable subscribers");
            }
        }));
    }
}

impl Core {
    /// Records the progress reports that have arrived for `track`, and lets its publisher advance as far as they permit.
    pub(super) fn take_reports(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        let reports = local.history.replica.take_reports();
        let Some(buffer) = &local.published else { return };
        let newest = Position::new(buffer.epoch, buffer.lock().newest());
        let followers = &mut self.followers;
        for report in reports {
            // The entries must stay as they are until the publisher has learned where to begin again.
            if buffer.is_taken_over() {
                break;
            }
            let mut ring = buffer.lock();
            let is_open_store = ring.is_stored() && ring.end().is_none();
            if is_open_store && followers.named.detect_fork(now, track, &report, (buffer.epoch, &mut ring)) {
                drop(ring);
                logging::warn!(%track, follower = %report.name, "the publication has forked: a subscriber has other objects than the publisher");
                buffer.take_over();
            } else if followers.named.note(now, track, report, newest) {
                followers.save_at = Some(now);
            }
            followers.save_at.get_or_insert(now + SAVE_INTERVAL);
        }
        followers.set_needed(now, track, buffer);
        if buffer.is_unread() {
            buffer.followed.notify();
        }
    }

    /// Raises and clears the problems of the named subscribers, if that is due or `at_once`.
    pub(in crate::core) fn judge_named_subscribers(&mut self, now: Instant, at_once: bool) {
        if now < self.followers.judge_at && !at_once {
            return;
        }
        self.followers.judge_at = now + JUDGE_INTERVAL;
        let mut dropped = std::mem::take(&mut self.followers.forgotten);
        dropped.retain(|label| !self.is_label_taken(label));
        dropped.append(&mut lock(&self.followers.dismissed));
        for name in dropped {
            self.followers.named.forget(&name);
            self.followers.save_at = Some(now);
        }
        self.followers.save_if_due(now);
        self.followers.stops.retain(|track, _| {
            let is_published = self.tracks.get(track).is_some_and(|local| local.published.is_some());
            !is_published && self.mesh.other_origin(track).is_none()
        });
        let published = self.tracks.iter().filter(|(_, local)| local.published.is_some()).map(|(track, _)| track);
        self.followers.absent = self.followers.named.absent(now, published, RESTART);
        let mut away: BTreeMap<Label, Vec<String>> = BTreeMap::new();
        let mut behind: BTreeMap<Label, Vec<String>> = BTreeMap::new();
        for (track, local) in &self.tracks {
            let Some(buffer) = &local.published else { continue };
            self.followers.set_needed(now, track, buffer);
            for reached in self.followers.reached(now, track, buffer) {
                match judge(now, buffer, reached.next, reached.idle) {
                    SubscriberHealth::Well => {}
                    SubscriberHealth::Away => away.entry(reached.name).or_default().push(track.to_string()),
                    SubscriberHealth::Behind => behind.entry(reached.name).or_default().push(track.to_string()),
                }
            }
        }
        // A durable subscriber is named after its node by default. If that node left gracefully, the subscriber is reported only
        // when it is about to lose objects.
        away.retain(|name, _| !behind.contains_key(name) && !self.roster.has_label_left(name.as_str()));
        let mut left = self.followers.left_behind(now);
        left.retain(|name, _| !away.contains_key(name) && !behind.contains_key(name));
        let away = away
            .iter()
            .map(|(name, tracks)| report(FOLLOWER_AWAY, name, tracks, "is away or stalled, and is missing objects of"));
        self.problems.replace(FOLLOWER_AWAY, away.chain(left.iter().map(|(name, tracks)| report_left(name, tracks))));
        let behind =
            behind.iter().map(|(name, tracks)| report(FOLLOWER_BEHIND, name, tracks, "is about to lose objects of"));
        self.problems.replace(FOLLOWER_BEHIND, behind);
    }

    /// See [`NamedSubscribers::confirmed`].
    pub(crate) fn confirmed_objects(&self, track: &TrackName, epoch: u64) -> Option<u64> {
        self.followers.named.confirmed(track, epoch)
    }

    /// Pauses the publication `epoch`, whose store has `objects`. Returns what the named subscribers lack of them; `None` if this
    /// node has no such publication.
    pub(crate) fn pause_stored(&mut self, track: &TrackName, epoch: u64, objects: u64) -> Option<Lag> {
        let now = Instant::now();
        let local = self.tracks.get_mut(track)?;
        let buffer = local.published.as_ref().filter(|buffer| buffer.epoch == epoch && buffer.lock().is_stored())?;
        buffer.lock().suspend();
        buffer.announce(now);
        let mut lag = Lag::default();
        lag.track = track.to_string();
        lag.epoch = epoch;
        lag.publisher_waits = buffer.lock().newest() < objects;
        let is_unread = objects > 0 && buffer.lock().awaits_follower();
        local.stored_objects = objects;
        lag.followers = self.follower_lags(now, track, objects);
        // A publisher that has resumed has filled the ring again, although nobody has ever read it.
        lag.publisher_waits |= is_unread && lag.followers.is_empty();
        Some(lag)
    }

    /// The lag of the named subscribers of `track`, if this node publishes it. The publication has at least `objects`.
    pub(in crate::core) fn follower_lags(&self, now: Instant, track: &TrackName, objects: u64) -> Vec<FollowerLag> {
        let Some(buffer) = self.published(track) else { return Vec::new() };
        // A publisher that waits for a durable subscriber has at least one more object in its store.
        let newest = (buffer.lock().newest() + u64::from(buffer.is_unread())).max(objects);
        let mut lags = Vec::new();
        for reached in self.followers.reached(now, track, buffer) {
            let mut lag = FollowerLag::default();
            lag.name = reached.name.to_string();
            lag.behind_objects = newest.saturating_sub(reached.next);
            if reached.idle >= RESTART {
                lag.away_s = Some(reached.idle.as_secs());
            }
            lags.push(lag);
        }
        lags
    }
}

enum SubscriberHealth {
    Well,
    Away,
    Behind,
}

/// Assesses a durable subscriber that lacks the objects of `buffer` from `next` on, and has made no progress for `idle`.
fn judge(now: Instant, buffer: &TrackBuffer, next: u64, idle: Duration) -> SubscriberHealth {
    let track = buffer.lock();
    if track.keep().is_none() || next >= track.newest() && !buffer.is_unread() {
        return SubscriberHealth::Well;
    }
    let is_away = idle >= RESTART;
    // A publisher with a store waits for a durable subscriber that makes progress, or serves it, however far behind that is.
    let is_expiring = track.is_half_expired(now, next) && (is_away || !track.is_stored());
    let is_in_store = buffer.is_unread() || is_expiring && track.has_store();
    if is_expiring && !track.has_store() || is_in_store && idle >= STORE_PATIENCE {
        SubscriberHealth::Behind
    } else if is_away {
        SubscriberHealth::Away
    } else {
        SubscriberHealth::Well
    }
}

fn report(kind: Kind, name: &Label, tracks: &[String], what: &str) -> Report {
    let text = format!("the durable subscriber {name} {what} {}", some_of(tracks, TRACKS_NAMED_MAX, ", "));
    let remedy = format!(
        "check its machine and its disk. If the machine is gone permanently, run `banyan forget {name}`; if only the subscriber is, run: banyan dismiss {} {name}",
        kind.name()
    );
    Report::new(name, text, remedy)
}

fn report_left(name: &Label, tracks: &[String]) -> Report {
    let tracks = some_of(tracks, TRACKS_NAMED_MAX, ", ");
    let text = format!("the durable subscriber {name} was missing objects of {tracks} when the publisher stopped");
    let remedy = format!("restart the publisher, or run: banyan dismiss {} {name}", FOLLOWER_AWAY.name());
    Report::new(name, text, remedy)
}
