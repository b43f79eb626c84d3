//! The followers that have a name, as the origin of their tracks remembers them.
//!
//! A named follower's node reports its position up the tree. The origin keeps the last report while the follower is away, so
//! it can say who is about to lose objects, and can make a publisher with a [store](super::Keep::is_stored) wait instead.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use banyan_gossip::{Label, TrackName};

use super::Position;

/// Maximum number of names that a node remembers: of one track, and in all. Further followers count as nameless.
const OF_TRACK_MAX: usize = 64;
const NAMES_MAX: usize = 8192;
/// How long a follower without progress holds up those that have some. A reliable track waits as long for any reader.
const PATIENCE: Duration = Duration::from_secs(30);

/// The named followers of a node's publications. The text has a line `TRACK NAME POSITION` for each.
#[derive(Debug, Default)]
pub struct NamedFollowers {
    tracks: BTreeMap<TrackName, BTreeMap<Label, Entry>>,
}

#[derive(Debug)]
struct Entry {
    position: Position,
    /// When the follower last advanced, or reported that it has everything.
    progress_at: Instant,
}

/// How far a named follower has come in one publication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reached {
    /// The follower's name.
    pub name: Label,
    /// The first object that the follower lacks.
    pub next: u64,
    /// The time since it last advanced, or reported that it has everything.
    pub idle: Duration,
}

impl NamedFollowers {
    /// Reads the text; `None` if a line is malformed. Every follower has its full time to report again.
    #[must_use]
    pub fn parse(now: Instant, text: &str) -> Option<Self> {
        let mut followers = Self::default();
        for line in text.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let [track, name, position] = words[..] else { return None };
            let position = position.parse().ok()?;
            followers.note(now, &track.parse().ok()?, name.parse().ok()?, position, position);
        }
        Some(followers)
    }

    /// Enters a follower's report. `newest` is the position after the track's newest object. Returns whether the name is new.
    pub fn note(&mut self, now: Instant, track: &TrackName, name: Label, position: Position, newest: Position) -> bool {
        if let Some(entry) = self.tracks.get_mut(track).and_then(|names| names.get_mut(&name)) {
            let has_all = position.epoch == newest.epoch && position.id >= newest.id;
            if has_all || entry.position != position {
                *entry = Entry { position, progress_at: now };
            }
            return false;
        }
        let all: usize = self.tracks.values().map(BTreeMap::len).sum();
        if all >= NAMES_MAX || self.tracks.get(track).is_some_and(|names| names.len() >= OF_TRACK_MAX) {
            return false;
        }
        self.tracks.entry(track.clone()).or_default().insert(name, Entry { position, progress_at: now });
        true
    }

    /// Forgets a follower on all tracks.
    pub fn forget(&mut self, name: &Label) {
        self.tracks.retain(|_, names| {
            names.remove(name);
            !names.is_empty()
        });
    }

    /// How far each follower of `track` has come in the publication `epoch`. One that is in another publication lacks all of it.
    #[must_use]
    pub fn reached(&self, now: Instant, track: &TrackName, epoch: u64) -> Vec<Reached> {
        let mut all = Vec::new();
        for (name, entry) in self.tracks.get(track).into_iter().flatten() {
            let next = if entry.position.epoch == epoch { entry.position.id } else { 0 };
            all.push(Reached { name: name.clone(), next, idle: now.saturating_duration_since(entry.progress_at) });
        }
        all
    }

    /// The first object that a publisher with a store must not let expire: that of the last follower that makes progress, or
    /// else that of the foremost one. So a dead follower stops the publisher only if there is no other.
    #[must_use]
    pub fn needed(&self, now: Instant, track: &TrackName, epoch: u64) -> Option<u64> {
        let all = self.reached(now, track, epoch);
        match all.iter().filter(|reached| reached.idle < PATIENCE).map(|reached| reached.next).min() {
            Some(next) => Some(next),
            None => all.iter().map(|reached| reached.next).max(),
        }
    }
}

impl fmt::Display for NamedFollowers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (track, names) in &self.tracks {
            for (name, entry) in names {
                writeln!(f, "{track} {name} {}", entry.position)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(text: &str) -> Label {
        Label::new(text).expect("valid")
    }

    #[test]
    fn a_dead_follower_is_waited_for_only_while_no_other_goes_on() {
        let (start, track) = (Instant::now(), TrackName::new("log").expect("valid"));
        let mut followers = NamedFollowers::default();
        assert_eq!(followers.needed(start, &track, 7), None);
        let at = |id| Position::new(7, id);
        assert!(followers.note(start, &track, label("dead"), at(10), at(50)));
        assert!(followers.note(start, &track, label("well"), at(20), at(50)));
        assert_eq!(followers.needed(start, &track, 7), Some(10));

        let later = start + PATIENCE;
        // A report without progress is that of a follower whose disk is full.
        followers.note(later, &track, label("dead"), at(10), at(50));
        followers.note(later, &track, label("well"), at(30), at(50));
        assert_eq!(followers.needed(later, &track, 7), Some(30));
        assert_eq!(followers.needed(later + PATIENCE, &track, 7), Some(30));
        assert_eq!(followers.needed(later, &track, 8), Some(0));

        let text = followers.to_string();
        assert_eq!(NamedFollowers::parse(later, &text).map(|read| read.to_string()), Some(text));
        assert!(NamedFollowers::parse(later, "log dead\n").is_none());
        followers.forget(&label("well"));
        assert_eq!(followers.needed(later, &track, 7), Some(10));
    }

    #[test]
    fn names_are_bounded() {
        let (now, track) = (Instant::now(), TrackName::new("log").expect("valid"));
        let mut followers = NamedFollowers::default();
        for number in 0..2 * OF_TRACK_MAX {
            followers.note(now, &track, label(&number.to_string()), Position::FIRST, Position::FIRST);
        }
        assert_eq!(followers.reached(now, &track, 1).len(), OF_TRACK_MAX);
    }
}
