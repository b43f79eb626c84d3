//! The register: an append-only log of a node's own recent publications, which survives the node's restart.
//!
//! Objects are held only in memory, so a publication can vanish with all nodes that had it while a durable subscriber is away.
//! Nothing would then show that the publication has existed. Its origin reports it along with the next publication, and the
//! subscriber is told of the gap.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    time::Instant,
};

use banyan_gossip::TrackName;

use super::{Ending, Extent, Held, Holdings};
use crate::relay::{Epochs, Mode, Track, epochs::Buffer};

/// Maximum number of publications in a register: of all tracks, and of one track. The oldest are evicted.
pub const REGISTERED_MAX: usize = 4096;
const OF_TRACK_MAX: usize = 64;

/// The recent publications of a node, the oldest first.
///
/// The text has one line for each: `TRACK EPOCH BEGAN_MS`, where the epoch is the publication's number, and after the end
/// `complete OBJECTS` or `interrupted OBJECTS`. A later line about a publication replaces the earlier one, so changes can be
/// appended.
#[derive(Debug, Default)]
pub struct Register {
    /// The keys count up in insertion order.
    entries: BTreeMap<u64, Entry>,
    keys_of_track: BTreeMap<TrackName, VecDeque<u64>>,
}

#[derive(Debug)]
struct Entry {
    track: TrackName,
    epoch: u64,
    /// The wall clock at the beginning. Only the distance to the same clock's present time is used.
    began_ms: u64,
    extent: Extent,
}

impl Register {
    /// Reads a register. Damaged lines are left out, and so is a last line that was not written to its end.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut register = Self::default();
        let whole_lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        for entry in whole_lines.filter_map(Entry::parse) {
            register.enter(entry);
        }
        register
    }

    /// Records a publication that begins or is resumed. Returns the line to append to the text.
    pub fn note_beginning(&mut self, track: &TrackName, epoch: u64, began_ms: u64) -> String {
        let entry = Entry { track: track.clone(), epoch, began_ms, extent: Extent::default() };
        let line = entry.to_string();
        self.enter(entry);
        line
    }

    /// Records the end of a publication, if its `ring` has one. Returns the line to append; `None` if nothing has changed.
    pub fn note_end(&mut self, track: &TrackName, epoch: u64, ring: &Track) -> Option<String> {
        let extent = ring.extent();
        let entry = self.find(track, epoch)?;
        if extent.ending.is_none() || entry.extent == extent {
            return None;
        }
        entry.extent = extent;
        Some(entry.to_string())
    }

    /// Adds the publications of `track` to those that this node knows of. The publication `current` is left out.
    pub fn recall<B: Buffer>(
        &self,
        now: Instant,
        wall_ms: u64,
        track: &TrackName,
        current: u64,
        epochs: &mut Epochs<B>,
    ) {
        let Some(keys) = self.keys_of_track.get(track) else { return };
        let mut earlier = Vec::new();
        for entry in keys.iter().rev().map(|key| &self.entries[key]).filter(|entry| entry.epoch != current) {
            let mut held = Held::without_objects(entry.epoch, entry.extent, Mode::default(), None);
            held.age_ms = wall_ms.saturating_sub(entry.began_ms);
            earlier.push(held);
        }
        epochs.archive.learn(now, now, &Holdings(earlier), None);
    }

    /// The greatest epoch of any track.
    #[must_use]
    pub fn greatest_epoch(&self) -> Option<u64> {
        self.entries.values().map(|entry| entry.epoch).max()
    }

    fn find(&mut self, track: &TrackName, epoch: u64) -> Option<&mut Entry> {
        let key = self.keys_of_track.get(track)?.iter().rfind(|key| self.entries[*key].epoch == epoch)?;
        self.entries.get_mut(key)
    }

    fn enter(&mut self, entry: Entry) {
        if let Some(known) = self.find(&entry.track, entry.epoch) {
            *known = entry;
            return;
        }
        let key = self.entries.last_key_value().map_or(0, |(last, _)| last + 1);
        let track = entry.track.clone();
        self.entries.insert(key, entry);
        let keys = self.keys_of_track.entry(track.clone()).or_default();
        keys.push_back(key);
        if keys.len() > OF_TRACK_MAX {
            self.remove_oldest_of(&track);
        } else if self.entries.len() > REGISTERED_MAX
            && let Some((_, oldest)) = self.entries.first_key_value()
        {
            self.remove_oldest_of(&oldest.track.clone());
        }
    }

    fn remove_oldest_of(&mut self, track: &TrackName) {
        let Some(keys) = self.keys_of_track.get_mut(track) else { return };
        if let Some(key) = keys.pop_front() {
            self.entries.remove(&key);
        }
        if keys.is_empty() {
            self.keys_of_track.remove(track);
        }
    }
}

impl fmt::Display for Register {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for entry in self.entries.values() {
            entry.fmt(f)?;
        }
        Ok(())
    }
}

impl Entry {
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let ([track, epoch, began_ms], end) = words.split_first_chunk()?;
        let extent = match end {
            [] => Extent::default(),
            ["complete", objects] => Extent { next: objects.parse().ok()?, ending: Some(Ending::Complete) },
            ["interrupted", objects] => Extent { next: objects.parse().ok()?, ending: Some(Ending::Interrupted) },
            _ => return None,
        };
        Some(Self { track: track.parse().ok()?, epoch: epoch.parse().ok()?, began_ms: began_ms.parse().ok()?, extent })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.track, self.epoch, self.began_ms)?;
        match self.extent.ending {
            Some(Ending::Complete) => writeln!(f, " complete {}", self.extent.next),
            Some(Ending::Interrupted) => writeln!(f, " interrupted {}", self.extent.next),
            None => writeln!(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::TrackConfig;

    fn name(number: usize) -> TrackName {
        TrackName::new(&format!("t/{number}")).expect("valid")
    }

    #[test]
    fn appended_lines_read_as_the_register_wherever_the_text_is_cut() {
        let now = Instant::now();
        for seed in banyan_testkit::fresh_seeds(1) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut register = Register::default();
            let mut text = String::new();
            for epoch in 1..200 {
                let track = name(rng.usize(..2));
                text += &register.note_beginning(&track, epoch, rng.u64(..));
                let mut ring = Track::new_origin(TrackConfig::default(), Mode::Live);
                for _ in 0..rng.usize(..20) {
                    ring.publish(now, b"object");
                }
                match rng.u8(..3) {
                    0 => ring.finish(),
                    1 => ring.interrupt(now),
                    _ => {}
                }
                let before = register.to_string();
                let Some(line) = register.note_end(&track, epoch, &ring) else { continue };
                let torn = text.clone() + &line[..rng.usize(..line.len())];
                assert_eq!(Register::parse(&torn).to_string(), before, "seed {seed}");
                text += &line;
            }
            for text in [text, format!("nonsense\n{register}\0\0\0\n")] {
                assert_eq!(Register::parse(&text).to_string(), register.to_string(), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_busy_track_displaces_only_its_own_publications_and_all_stay_within_a_bound() {
        let mut register = Register::default();
        register.note_beginning(&name(0), 1, 0);
        for epoch in 0..2 * OF_TRACK_MAX {
            register.note_beginning(&name(1), epoch as u64, 0);
        }
        assert_eq!(register.entries.len(), 1 + OF_TRACK_MAX);
        assert!(register.find(&name(0), 1).is_some());
        for number in 2..2 + REGISTERED_MAX {
            register.note_beginning(&name(number), 1, 0);
        }
        assert_eq!(register.entries.len(), REGISTERED_MAX);
        assert_eq!(register.keys_of_track.len(), REGISTERED_MAX);
    }
}
