//! Tells subscribers that a damaged file has cost this node retained values.
//!
//! The node cannot know which topics the unreadable records had. So it reports itself to the subscribers of every first topic
//! level (`a` in `a/b`) that it has stored, for as long as an [absent writer](super::absences) is reported. If it cannot tell
//! whether it has lost anything, it reports a possible loss.

use super::{
    Now, Topics,
    writers::{MEMORY, WriterEntry},
};
use crate::{
    Filter, Micros, TIME_MAX,
    advert::{Advert, Levels},
    message::Source,
    wire::Absence,
};

/// The epoch (the number of a process run) under which a possible loss is entered in the writer table. No real run has it.
pub(super) const UNSURE: u64 = 0;

/// The first levels below which retained values may be lost, and when the loss was noticed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Damage {
    pub(super) levels: Levels,
    pub(super) at: Micros,
}

impl Topics {
    /// Says that this node has lost stored values, or, unless it `is_certain`, that it may have lost values or its writer table.
    /// Call it after [`Topics::unpack_writers`]. Returns whether it has had any. The table must then be saved before the values,
    /// whose rewrite ends the evidence.
    pub fn note_damaged_values(&mut self, now: Now, is_certain: bool) -> bool {
        self.advance(now);
        self.writers.stand_in_for_nobody();
        let levels = self.writers.kept_before.unwrap_or(Levels::ALL);
        if levels == Levels::NONE {
            return false;
        }
        // Otherwise the next start would find the damage anew.
        self.values.needs_rewrite = true;
        if is_certain {
            self.set_damage(Damage { levels, at: self.now });
        } else {
            let entry = WriterEntry { keeps: levels, gone: Some(self.now), ..WriterEntry::default() };
            self.writers.set(Source { epoch: UNSURE, ..self.me }, entry);
            self.review_writers();
        }
        self.settle();
        true
    }

    /// Whether this node tells listeners of a certain loss.
    #[must_use]
    pub fn has_lost_values(&self) -> bool {
        self.damaged_levels() != Levels::NONE
    }

    /// Stops telling them.
    pub fn dismiss_lost_values(&mut self) {
        self.set_damage(Damage::default());
    }

    /// Notes `damage`, and advertises its levels, so that their listeners ask this node.
    pub(super) fn set_damage(&mut self, damage: Damage) {
        self.writers.damage = damage;
        self.writers.is_unsaved = true;
        self.advertise(Advert { keeps: self.advert.keeps.with(self.damaged_levels()), ..self.advert });
    }

    /// The first levels below which this node names itself.
    pub(super) const fn damaged_levels(&self) -> Levels {
        if self.now - self.writers.damage.at <= MEMORY { self.writers.damage.levels } else { Levels::NONE }
    }

    /// The report of the damage, if `filters` may concern it: an absence of the present epoch, which its writer reports itself.
    pub(super) fn damage_report(&self, filters: &[Filter]) -> Option<Absence> {
        let keeps = self.damaged_levels();
        if !keeps.overlaps(Levels::matching_any(filters)) {
            return None;
        }
        let gone = self.writers.damage.at;
        Some(Absence {
            source: self.me,
            keeps,
            writes: Levels::NONE,
            gone,
            seen: gone,
            quiet: TIME_MAX,
            has_stand_in: false,
            was_followed: false,
        })
    }
}
