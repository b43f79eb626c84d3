//! Offset tracking at the origin for *named subscribers*: durable subscribers that have a name.
//!
//! A named subscriber's node reports its position up the tree. The origin keeps the last report while the subscriber is away,
//! so it can say who is about to lose objects, and can make a publisher with a [store](super::Keep::is_stored) (its own copy on
//! disk) wait instead.
//!
//! The reports also reveal a *fork*: a store that has gone back to an earlier state, and reuses ids. A report that contradicts
//! the publication is never recorded, so the entries tell from where the next publication must repeat the store.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use banyan_gossip::{Label, TrackName};

use super::{Digest, Position};
use crate::relay::Track;

/// Maximum number of names that a node remembers: of one track, and in all. Further durable subscribers count as nameless.
const OF_TRACK_MAX: usize = 64;
const NAMES_MAX: usize = 8192;
/// How long a subscriber without progress may block those that make progress. A reliable track waits as long for any reader.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The named subscribers of a node's publications. The text has a line `TRACK NAME POSITION [DIGEST]` for each.
#[derive(Debug, Default)]
pub struct NamedSubscribers {
    tracks: BTreeMap<TrackName, BTreeMap<Label, Entry>>,
    /// The number of all entries.
    count: usize,
}

#[derive(Debug)]
struct Entry {
    position: Position,
    /// The last digest that the publication did not contradict.
    digest: Option<Digest>,
    /// When the subscriber last advanced, or reported that it has everything.
    progress_at: Instant,
}

impl Entry {
    /// The first object of the publication with the number `epoch` that the subscriber has not written.
    const fn next_in(&self, epoch: u64) -> u64 {
        if self.position.epoch == epoch { self.position.id } else { 0 }
    }
}

/// What a named subscriber's node tells the origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriberReport {
    /// The subscriber's name.
    pub name: Label,
    /// How far it has written.
    pub position: Position,
    /// The digest of the objects that it has received; `None` if it keeps no digest.
    pub digest: Option<Digest>,
}

/// A named subscriber's progress in one publication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reached {
    /// The subscriber's name.
    pub name: Label,
    /// The first object that the subscriber lacks.
    pub next: u64,
    /// The time since it last advanced, or reported that it has everything.
    pub idle: Duration,
}

/// The subscribers that are absent from all tracks of a machine, such as `logs/web/…`, each with the duration of its absence.
///
/// A log collector subscribes to all tracks below a prefix, but the origin is not told the prefix. So a collector that is away
/// counts as a subscriber of the machine's other tracks too: a new log may have begun in its absence.
#[derive(Debug, Default)]
pub struct AbsentSubscribers(BTreeMap<String, BTreeMap<Label, Duration>>);

impl AbsentSubscribers {
    /// Adds the absent subscribers of the machine of `track` to `reached`, unless they are listed there.
    pub fn add_to(&self, track: &TrackName, reached: &mut Vec<Reached>) {
        for (name, idle) in machine_of(track).and_then(|machine| self.0.get(machine)).into_iter().flatten() {
            if reached.iter().all(|known| known.name != *name) {
                reached.push(Reached { name: name.clone(), next: 0, idle: *idle });
            }
        }
    }
}

/// The first two segments of a name that has more.
fn machine_of(track: &TrackName) -> Option<&str> {
    let name = track.as_str();
    name.match_indices('/').nth(1).map(|(end, _)| &name[..end])
}

impl NamedSubscribers {
    /// The durable subscribers of the published `tracks` that have made no progress on any track of their machine for `away`.
    pub fn absent<'a>(
        &self,
        now: Instant,
        tracks: impl IntoIterator<Item = &'a TrackName>,
        away: Duration,
    ) -> AbsentSubscribers {
        let mut idles: BTreeMap<(&str, &Label), Duration> = BTreeMap::new();
        for track in tracks {
            let Some((machine, names)) = machine_of(track).zip(self.tracks.get(track)) else { continue };
            for (name, entry) in names {
                let idle = idles.entry((machine, name)).or_insert(Duration::MAX);
                *idle = now.saturating_duration_since(entry.progress_at).min(*idle);
            }
        }
        let mut absent = AbsentSubscribers::default();
        for ((machine, name), idle) in idles.into_iter().filter(|(_, idle)| *idle >= away) {
            absent.0.entry(machine.to_owned()).or_default().insert(name.clone(), idle);
        }
        absent
    }

    /// Parses the text; `None` if a line is malformed. Every subscriber's timeout starts anew.
    #[must_use]
    pub fn parse(now: Instant, text: &str) -> Option<Self> {
        let mut followers = Self::default();
        for line in text.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let (track, name, position, digest) = match words[..] {
                [track, name, position] => (track, name, position, None),
                [track, name, position, digest] => (track, name, position, Some(digest.parse().ok()?)),
                _ => return None,
            };
            let position = position.parse().ok()?;
            let report = SubscriberReport { name: name.parse().ok()?, position, digest };
            followers.note(now, &track.parse().ok()?, report, position);
        }
        Some(followers)
    }

    /// Whether `report` shows that the stored publication `epoch`, which is in `ring`, has forked. Do not record such a report.
    pub fn detect_fork(
        &mut self,
        now: Instant,
        track: &TrackName,
        report: &SubscriberReport,
        (epoch, ring): (u64, &mut Track),
    ) -> bool {
        let entry = self.tracks.get(track).and_then(|names| names.get(&report.name));
        let verified = entry.and_then(|entry| entry.digest);
        let newest = Position::new(epoch, ring.newest());
        let mut has_forked = has_overtaken(entry.map(|entry| entry.position), report.position, newest);
        if let Some(digest) = report.digest {
            has_forked |= has_overtaken(verified.map(|verified| verified.end()), digest.end(), newest)
                || digest.epoch == epoch && digest.contradicts(verified, ring);
        }
        if has_forked && entry.is_none() {
            // The subscriber is newer than the restored snapshot, so nothing that it has is verified.
            let nothing = SubscriberReport { name: report.name.clone(), position: Position::FIRST, digest: None };
            self.note(now, track, nothing, newest);
        }
        has_forked
    }

    /// Whether a subscriber has received objects of a publication from `end` on. If so, a store that ends there was rolled back.
    #[must_use]
    pub fn is_any_beyond(&self, track: &TrackName, end: Position) -> bool {
        self.entries(track).any(|entry| {
            is_beyond(entry.position, end) || entry.digest.is_some_and(|digest| is_beyond(digest.end(), end))
        })
    }

    /// The id below which every durable subscriber is known to have the objects of the publication `epoch`; `None` without
    /// durable subscribers.
    #[must_use]
    pub fn confirmed(&self, track: &TrackName, epoch: u64) -> Option<u64> {
        let confirmed = |entry: &Entry| match entry.digest {
            Some(digest) if digest.epoch == epoch => entry.next_in(epoch).min(digest.next),
            Some(_) => 0,
            None => entry.next_in(epoch),
        };
        self.entries(track).map(confirmed).min()
    }

    fn entries(&self, track: &TrackName) -> impl Iterator<Item = &Entry> {
        self.tracks.get(track).into_iter().flat_map(BTreeMap::values)
    }

    /// Records a durable subscriber's report. `newest` is the position after the track's newest object. Returns whether the
    /// durable subscriber is new, or new in its publication.
    pub fn note(&mut self, now: Instant, track: &TrackName, report: SubscriberReport, newest: Position) -> bool {
        let SubscriberReport { name, position, digest } = report;
        if let Some(entry) = self.tracks.get_mut(track).and_then(|names| names.get_mut(&name)) {
            let has_all = position.epoch == newest.epoch && position.id >= newest.id;
            if has_all || entry.position != position {
                entry.position = position;
                entry.progress_at = now;
            }
            let former = entry.digest.map(|digest| digest.epoch);
            entry.digest = digest.or(entry.digest);
            return former != entry.digest.map(|digest| digest.epoch);
        }
        if self.count >= NAMES_MAX || self.tracks.get(track).is_some_and(|names| names.len() >= OF_TRACK_MAX) {
            return false;
        }
        self.tracks.entry(track.clone()).or_default().insert(name, Entry { position, digest, progress_at: now });
        self.count += 1;
        true
    }

    /// Whether any track has a durable subscriber of this name.
    #[must_use]
    pub fn contains(&self, name: &Label) -> bool {
        self.tracks.values().any(|names| names.contains_key(name))
    }

    /// Forgets a durable subscriber on all tracks.
    pub fn forget(&mut self, name: &Label) {
        self.tracks.retain(|_, names| {
            self.count -= usize::from(names.remove(name).is_some());
            !names.is_empty()
        });
    }

    /// The progress of each subscriber of `track` in the publication `epoch`. One that is in another publication lacks all of it.
    #[must_use]
    pub fn reached(&self, now: Instant, track: &TrackName, epoch: u64) -> Vec<Reached> {
        let mut all = Vec::new();
        for (name, entry) in self.tracks.get(track).into_iter().flatten() {
            let next = entry.next_in(epoch);
            all.push(Reached { name: name.clone(), next, idle: now.saturating_duration_since(entry.progress_at) });
        }
        all
    }

    /// The first object that the most advanced subscriber lacks. If the store serves the others, the publisher waits only for
    /// this one.
    #[must_use]
    pub fn foremost(&self, track: &TrackName, epoch: u64) -> Option<u64> {
        self.entries(track).map(|entry| entry.next_in(epoch)).max()
    }

    /// The first object that a publisher with a store must not let expire: that of the slowest subscriber that makes progress, or
    /// else that of the most advanced one. So a dead subscriber stops the publisher only if there is no other.
    #[must_use]
    pub fn needed(&self, now: Instant, track: &TrackName, epoch: u64) -> Option<u64> {
        let all = self.reached(now, track, epoch);
        match all.iter().filter(|reached| reached.idle < STALL_TIMEOUT).map(|reached| reached.next).min() {
            Some(next) => Some(next),
            None => all.iter().map(|reached| reached.next).max(),
        }
    }
}

/// Whether `position` lies in the publication of `end`, and after it.
fn is_beyond(position: Position, end: Position) -> bool {
    position.epoch == end.epoch && position.id().is_some_and(|id| id > end.id)
}

/// Whether a subscriber that has moved from `former` to `position` has objects that its origin, which is at `newest`, cannot have
/// sent. A move on to a later publication counts too: it means that the same snapshot was restored before.
fn has_overtaken(former: Option<Position>, position: Position, newest: Position) -> bool {
    let has_left = position.epoch > newest.epoch && former.is_some_and(|former| former.epoch == newest.epoch);
    has_left || is_beyond(position, newest)
}

impl fmt::Display for NamedSubscribers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (track, names) in &self.tracks {
            for (name, entry) in names {
                match entry.digest {
                    Some(digest) => writeln!(f, "{track} {name} {} {digest}", entry.position)?,
                    None => writeln!(f, "{track} {name} {}", entry.position)?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_owed_a_new_log_of_its_machine_only_while_it_is_away() {
        let (start, away) = (Instant::now(), Duration::from_secs(25));
        let [old, new, other] = ["logs/web/a", "logs/web/b", "logs/db/a"].map(|name| name.parse().expect("valid"));
        let position = Position::new(1, 3);
        let report = SubscriberReport { name: "store".parse().expect("valid"), position, digest: None };
        let mut followers = NamedSubscribers::default();
        followers.note(start, &old, report.clone(), position);
        let nexts = |followers: &NamedSubscribers, now: Instant, track: &TrackName| {
            let mut reached = followers.reached(now, track, 1);
            followers.absent(now, [&old, &new, &other], away).add_to(track, &mut reached);
            reached.iter().map(|reached| reached.next).collect::<Vec<_>>()
        };
        assert_eq!(nexts(&followers, start + away / 2, &new), [0; 0]);
        assert_eq!([&old, &new, &other].map(|it| nexts(&followers, start + away, it)), [vec![3], vec![0], vec![]]);
        followers.note(start + away, &old, report, position);
        assert_eq!(nexts(&followers, start + away, &new), [0; 0]);
    }
    use crate::relay::{Mark, Mode, TrackConfig, history::Keep};

    fn label(text: &str) -> Label {
        Label::new(text).expect("valid")
    }

    fn report(name: &str, position: Position) -> SubscriberReport {
        SubscriberReport { name: label(name), position, digest: None }
    }

    #[test]
    fn a_dead_follower_is_waited_for_only_while_no_other_goes_on() {
        let (start, track) = (Instant::now(), TrackName::new("log").expect("valid"));
        let mut followers = NamedSubscribers::default();
        assert_eq!(followers.needed(start, &track, 7), None);
        let at = |id| Position::new(7, id);
        assert!(followers.note(start, &track, report("dead", at(10)), at(50)));
        assert!(followers.note(start, &track, report("well", at(20)), at(50)));
        assert_eq!(followers.needed(start, &track, 7), Some(10));

        let later = start + STALL_TIMEOUT;
        // A report without progress is that of a durable subscriber whose disk is full.
        followers.note(later, &track, report("dead", at(10)), at(50));
        followers.note(later, &track, report("well", at(30)), at(50));
        assert_eq!(followers.needed(later, &track, 7), Some(30));
        assert_eq!(followers.needed(later + STALL_TIMEOUT, &track, 7), Some(30));
        assert_eq!(followers.needed(later, &track, 8), Some(0));

        let text = followers.to_string();
        assert_eq!(NamedSubscribers::parse(later, &text).map(|read| read.to_string()), Some(text));
        assert!(NamedSubscribers::parse(later, "log dead\n").is_none());
        followers.forget(&label("well"));
        assert_eq!(followers.needed(later, &track, 7), Some(10));
    }

    #[test]
    fn names_are_bounded() {
        let (now, track) = (Instant::now(), TrackName::new("log").expect("valid"));
        let mut followers = NamedSubscribers::default();
        for number in 0..2 * OF_TRACK_MAX {
            followers.note(now, &track, report(&number.to_string(), Position::FIRST), Position::FIRST);
        }
        assert_eq!(followers.reached(now, &track, 1).len(), OF_TRACK_MAX);
    }

    const EPOCH: u64 = 7;

    /// An origin with a store.
    struct Origin {
        track: TrackName,
        objects: Vec<Vec<u8>>,
        ring: Track,
        followers: NamedSubscribers,
    }

    impl Origin {
        /// Starts with the `objects` of its store, of which it replays those from `first` on, and its list of `followers`.
        fn start(objects: &[Vec<u8>], first: usize, followers: &str) -> Self {
            let now = Instant::now();
            let mut ring = Track::new_resumed_origin(TrackConfig::default(), Mode::Reliable, first as u64);
            ring.set_keep(Some(Keep::OF_STORE.stored()));
            for (id, object) in objects.iter().enumerate().skip(first) {
                ring.replay(now, id as u64, object, Mark::Plain);
            }
            let followers = NamedSubscribers::parse(now, followers).expect("it is read back");
            Self { track: TrackName::new("log").expect("valid"), objects: objects.to_vec(), ring, followers }
        }

        /// Few different objects, so that two branches are often equal in parts. Some take several chunks.
        fn publish(&mut self, rng: &mut fastrand::Rng, count: usize) {
            for _ in 0..count {
                let object = vec![rng.u8(..2); if rng.u8(..40) == 0 { 70_000 } else { 9 * rng.usize(..2) }];
                self.ring.publish(Instant::now(), &object);
                self.objects.push(object);
            }
        }

        /// Handles the report of a durable subscriber that has `objects`. Returns whether it reveals a fork.
        fn hear(&mut self, name: &str, objects: &[Vec<u8>]) -> bool {
            let mut digest = Digest::at(Position::new(EPOCH, 0));
            for (id, object) in (0..).zip(objects) {
                digest.add(EPOCH, id, object);
            }
            self.take(SubscriberReport { digest: Some(digest), ..report(name, digest.end()) })
        }

        fn take(&mut self, report: SubscriberReport) -> bool {
            let now = Instant::now();
            let has_forked = self.followers.detect_fork(now, &self.track, &report, (EPOCH, &mut self.ring));
            if !has_forked {
                self.followers.note(now, &self.track, report, Position::new(EPOCH, self.ring.newest()));
            }
            has_forked
        }
    }

    #[test]
    fn a_fork_is_detected_exactly_if_a_follower_has_other_objects_and_nothing_after_it_counts_as_confirmed() {
        for seed in banyan_testkit::fresh_seeds(300) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut origin = Origin::start(&[], 0, "");
            let mut snapshots = Vec::new();
            // Ordinary life: durable subscribers advance and go back, and the origin restarts with any history and an outdated list.
            let mut saved = String::new();
            for _ in 0..12 {
                let count = rng.usize(..6);
                origin.publish(&mut rng, count);
                let had = origin.objects[..rng.usize(..=origin.objects.len())].to_vec();
                assert!(!origin.hear(if rng.bool() { "a" } else { "b" }, &had), "seed {seed}");
                match rng.u8(..4) {
                    0 => saved = origin.followers.to_string(),
                    1 => origin = Origin::start(&origin.objects, rng.usize(..=origin.objects.len()), &saved),
                    _ => {}
                }
                let end = Position::new(EPOCH, origin.objects.len() as u64);
                assert!(!origin.followers.is_any_beyond(&origin.track, end), "seed {seed}");
                snapshots.push((origin.objects.clone(), saved.clone()));
            }

            let (objects, saved) = &snapshots[rng.usize(..snapshots.len())];
            let mut restored = Origin::start(objects, 0, saved);
            let count = rng.usize(..50);
            restored.publish(&mut rng, count);
            for name in ["a", "b"] {
                // Before its report arrives, a durable subscriber may read on past the ids that were reused.
                let mut had = origin.objects[..rng.usize(..=origin.objects.len())].to_vec();
                had.extend(restored.objects.iter().skip(had.len()).take(rng.usize(..20)).cloned());
                let common = had.iter().zip(&restored.objects).take_while(|(old, new)| old == new).count();
                assert_eq!(restored.hear(name, &had), common < had.len(), "seed {seed}");
                let confirmed = restored.followers.confirmed(&restored.track, EPOCH);
                assert!(confirmed.is_some_and(|id| id <= common as u64), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_follower_without_a_digest_reveals_a_fork_by_being_ahead_or_in_a_later_publication() {
        let mut origin = Origin::start(&vec![Vec::new(); 20], 0, "log old 7:15\n");
        assert!(origin.take(report("old", Position::new(EPOCH, 21))));
        assert!(origin.take(report("old", Position::new(EPOCH + 1, 0))));
        assert_eq!(origin.followers.confirmed(&origin.track, EPOCH), Some(15));
        assert!(origin.followers.is_any_beyond(&origin.track, Position::new(EPOCH, 14)));
        assert!(!origin.take(report("old", Position::new(EPOCH, 20))));
        // An earlier publication has a greater epoch if its origin's clock was ahead.
        assert!(!origin.take(report("other", Position::new(EPOCH + 1, 50))));
    }
}
