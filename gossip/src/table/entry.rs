//! The table's entry for one peer, in two machine words: a shared row (the peer's description of itself), and a box for rare
//! fields.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use crate::{
    Presence, Role, Row, TrackEntry, TrackName,
    op::{Claim, Op, SignedOp},
    table::Status,
};

#[derive(Debug, Clone, Default)]
pub(crate) struct Entry {
    row: Option<SignedOp>,
    rare: Option<Box<Rare>>,
}

/// The fields that most live peers do not need.
#[derive(Debug, Clone, Default)]
struct Rare {
    death: Option<SignedOp>,
    suspect: bool,
    /// Whether the peer's death certificate is on hold because its link to this node still works. Soon the peer will
    /// refute the certificate, or the link will break. After a partition heals, certificates from the other side must not
    /// break the trees that use the link.
    is_death_deferred: bool,
    /// Time at which the peer died or left; its tombstone ages from then.
    tombstone_since: Option<Instant>,
    /// Whether the tombstone is too old to be shared.
    silent: bool,
    /// The row, extended by the peer's reported entries for tracks that the signed row does not list.
    shown: Option<Arc<Row>>,
}

/// Maximum number of unlisted tracks that are stored for one peer: about 4 MiB, with their index.
pub(super) const UNLISTED_MAX: usize = 8192;

impl Entry {
    /// The row, including the known entries for tracks that the signed row does not list.
    pub(crate) fn row(&self) -> Option<&Row> {
        self.rare.as_ref().and_then(|rare| rare.shown.as_deref()).or_else(|| self.row.as_ref()?.row())
    }

    /// The row as its owner signed it.
    pub(crate) const fn signed_row(&self) -> Option<&SignedOp> {
        self.row.as_ref()
    }

    /// Whether the row, as its owner signed it, has an entry for `track`.
    pub(super) fn lists(&self, track: &TrackName) -> bool {
        self.row.as_ref().and_then(SignedOp::row).is_some_and(|row| row.tracks.contains_key(track))
    }

    /// The row as it was signed and as it is known here, if the peer is live.
    pub(super) fn live_row(&self) -> Option<(&SignedOp, &Row)> {
        if self.is_live() { self.signed_row().zip(self.row()) } else { None }
    }

    pub(crate) fn row_version(&self) -> (u64, u64) {
        self.row().map_or((0, 0), |row| (row.incarnation, row.version))
    }

    /// The death certificate.
    pub(crate) fn death(&self) -> Option<(&Claim, &SignedOp)> {
        let signed = self.rare.as_ref()?.death.as_ref()?;
        let Some(Op::Death(claim)) = signed.op() else {
            return None;
        };
        Some((claim, signed))
    }

    /// The incarnation (restart counter, as in SWIM) that is certified dead.
    pub(crate) fn death_incarnation(&self) -> Option<u64> {
        self.death().map(|(claim, _)| claim.suspect_incarnation)
    }

    /// The time at which the peer died or left.
    pub(crate) fn tombstone_since(&self) -> Option<Instant> {
        self.rare.as_ref()?.tombstone_since
    }

    /// Whether anti-entropy includes this entry.
    pub(crate) fn is_shared(&self) -> bool {
        self.rare.as_ref().is_none_or(|rare| !rare.silent)
    }

    pub(super) fn stop_sharing(&mut self) {
        self.rare.get_or_insert_default().silent = true;
    }

    pub(crate) fn is_live(&self) -> bool {
        self.status().is_some_and(Status::is_live)
    }

    pub(crate) fn status(&self) -> Option<Status> {
        let row = self.row()?;
        let (suspect, is_death_deferred) =
            self.rare.as_ref().map_or((false, false), |rare| (rare.suspect, rare.is_death_deferred));
        Some(match self.death_incarnation() {
            _ if row.presence == Presence::Left => Status::Left,
            Some(incarnation) if incarnation >= row.incarnation && !is_death_deferred => Status::Dead,
            Some(incarnation) if incarnation >= row.incarnation => Status::Suspect,
            _ if suspect => Status::Suspect,
            _ => Status::Alive,
        })
    }

    /// Stores the row if it is newer than the stored one. Returns whether it was.
    pub(super) fn merge_row(&mut self, signed: SignedOp) -> bool {
        let Some(row) = signed.row() else {
            return false;
        };
        let known = self.row_version();
        if self.row.is_some() && (row.incarnation, row.version) <= known {
            return false;
        }
        let outlived = self.death_incarnation() < Some(row.incarnation);
        if let Some(rare) = self.rare.as_deref_mut() {
            // A suspicion applies to one incarnation, so a newer incarnation ends it.
            rare.suspect &= row.incarnation <= known.0;
            if outlived {
                // The death certificate of an earlier incarnation is obsolete.
                rare.death = None;
                rare.is_death_deferred = false;
            }
        }
        let kept = self.unlisted_to_keep(row);
        self.row = Some(signed);
        self.show(kept);
        true
    }

    /// The known entries of unlisted tracks that stay valid when `new` replaces the stored row. There are two cases: the digest
    /// of `new` contains the track, or `new` is sparse and the peer has reported the entry directly.
    fn unlisted_to_keep(&self, new: &Row) -> BTreeMap<TrackName, TrackEntry> {
        let lives_on = new.incarnation == self.row_version().0 && new.presence == Presence::Alive;
        let before = match self.row() {
            Some(before) if lives_on && (new.is_sparse || new.has_digest()) => before,
            _ => return BTreeMap::new(),
        };
        let unlisted = before.tracks.iter().filter(|(track, _)| !new.tracks.contains_key(*track));
        let kept = unlisted.filter(|(track, entry)| {
            new.may_have(track) || new.is_sparse && entry.role == Role::Member && !self.lists(track)
        });
        kept.take(UNLISTED_MAX).map(|(track, entry)| (track.clone(), entry.clone())).collect()
    }

    /// Stores the entry that the peer reports for an unlisted track; `None` removes it. If that is a change, returns the
    /// former entry.
    pub(super) fn merge_unlisted(
        &mut self,
        track: &TrackName,
        reported: Option<&TrackEntry>,
    ) -> Option<Option<TrackEntry>> {
        let listed = self.row.as_ref()?.row()?;
        let known = &self.row()?.tracks;
        let former = known.get(track);
        let is_full = former.is_none() && known.len() >= listed.tracks.len() + UNLISTED_MAX;
        if former == reported || is_full || listed.tracks.contains_key(track) {
            return None;
        }
        let rare = self.rare.get_or_insert_default();
        let shown = Arc::make_mut(rare.shown.get_or_insert_with(|| Arc::new(listed.clone())));
        let former = match reported {
            Some(entry) => shown.tracks.insert(track.clone(), entry.clone()),
            None => shown.tracks.remove(track),
        };
        if shown.tracks.len() == listed.tracks.len() {
            rare.shown = None;
        }
        Some(former)
    }

    /// Overrides the row's entries for the tracks in `unlisted`, in the local view only.
    pub(super) fn overlay(&mut self, unlisted: impl IntoIterator<Item = (TrackName, TrackEntry)>) -> bool {
        let mut known = self.row().map(|row| row.tracks.clone()).unwrap_or_default();
        known.extend(unlisted);
        self.show(known);
        true
    }

    /// Sets the local view of the row to the signed row plus `unlisted`.
    fn show(&mut self, unlisted: BTreeMap<TrackName, TrackEntry>) {
        let mut shown = None;
        if !unlisted.is_empty()
            && let Some(row) = self.row.as_ref().and_then(SignedOp::row)
        {
            let mut row = row.clone();
            row.tracks.extend(unlisted);
            shown = Some(Arc::new(row));
        }
        if shown.is_some() || self.rare.is_some() {
            self.rare.get_or_insert_default().shown = shown;
        }
    }

    /// Stores a death certificate if it is new, and returns whether it was. With `spare`, a live peer only becomes a
    /// suspect.
    pub(super) fn merge_death(&mut self, signed: SignedOp, spare: bool) -> bool {
        let Some(Op::Death(claim)) = signed.op() else {
            return false;
        };
        let refuted = self.row().is_some_and(|row| row.incarnation > claim.suspect_incarnation);
        if refuted || Some(claim.suspect_incarnation) <= self.death_incarnation() {
            return false;
        }
        let is_death_deferred = spare && self.is_live();
        let rare = self.rare.get_or_insert_default();
        rare.death = Some(signed);
        rare.is_death_deferred = is_death_deferred;
        true
    }

    pub(super) fn set_suspect(&mut self, suspect: bool) -> bool {
        if self.rare.is_none() && !suspect {
            return false;
        }
        std::mem::replace(&mut self.rare.get_or_insert_default().suspect, suspect) != suspect
    }

    pub(super) fn confirm_death(&mut self) -> bool {
        self.rare.as_mut().is_some_and(|rare| std::mem::take(&mut rare.is_death_deferred))
    }

    /// Sets or clears the tombstone's time to match the status.
    pub(super) fn settle(&mut self, now: Instant) {
        if !self.is_live() {
            self.rare.get_or_insert_default().tombstone_since.get_or_insert(now);
        } else if let Some(rare) = self.rare.as_deref_mut() {
            rare.tombstone_since = None;
            rare.silent = false;
            if rare.death.is_none() && !rare.suspect && rare.shown.is_none() {
                self.rare = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_takes_two_words() {
        assert_eq!(size_of::<Entry>(), 2 * size_of::<usize>());
    }
}
