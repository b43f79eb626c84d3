//! Replaces a folder by an atomic swap (`RENAME_EXCHANGE`), so that programs find one version or the other at every moment.
//!
//! The two folders may hold the same package, so only a marker in the outgoing one tells recovery whether the exchange has
//! happened. The exchange goes through `swap/` because peers are served the new version's pieces from `new/`.
//!
//! The *intent* is an operation's commit record. `new/` and `old/` hold the incoming and the outgoing version in its work folder.

use super::{Intent, Library, Report, TransactionError, Work, carry, layout::OUTGOING_MARKER};
use crate::store::{Access, Store, StoreError, parent, path_of};

impl<S: Store> Library<S> {
    /// Carries out the replacement `intent` up to the removal of `old/`. If the disk cannot exchange folders, this leaves
    /// the target and `new/` in their places.
    pub(super) fn exchange(
        &self,
        work: &Work,
        intent: Intent,
        again: bool,
        report: &mut Report,
    ) -> Result<(), TransactionError> {
        let (store, target, swap) = (&self.store, intent.place(&work.name), work.swap());
        let is_exchanged = store.metadata(&path_of(&swap, OUTGOING_MARKER))?.is_some();
        if !is_exchanged && !self.try_exchange(work, intent, report)? {
            return Ok(());
        }
        store.sync_dir(parent(&target))?;
        store.sync_dir(&work.dir)?;
        if store.metadata(&target)?.is_none() {
            // Somebody has taken the new version away after a crash. The old one may still hold users' files.
            return Ok(store.rename(&swap, &target)?);
        }
        if self.target_marker(intent, &target)? != intent.new {
            return Err(TransactionError::NotOwned(target));
        }
        self.for_users_files((&swap, &target), intent, again, &mut |what| carry::carry_over(store, what, report))?;
        Ok(store.rename(&swap, &work.old())?)
    }

    /// Exchanges `new/` with the target, and moves the users' files after it. Returns whether it has.
    fn try_exchange(&self, work: &Work, intent: Intent, report: &mut Report) -> Result<bool, TransactionError> {
        let (store, target, new, swap) = (&self.store, intent.place(&work.name), work.fresh(), work.swap());
        if store.metadata(&swap)?.is_some() {
            self.undo_swap(work)?;
        }
        if store.metadata(&new)?.is_none() || self.target_marker(intent, &target)? != intent.old {
            return Ok(false);
        }
        match store.open(&path_of(&target, OUTGOING_MARKER), Access::Create) {
            Ok(_) | Err(StoreError::Exists(_)) => store.sync_dir(&target)?,
            // The plain renames need no space.
            Err(StoreError::Full(_)) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        // Finding the users' files takes long. Done first, it leaves them absent only for the time of their renames.
        let mut found = Vec::new();
        self.for_users_files((&target, &new), intent, false, &mut |what| {
            found.push(carry::find(store, what)?);
            Ok(())
        })?;
        store.rename(&new, &swap)?;
        store.sync_dir(&work.dir)?;
        if !store.exchange(&swap, &target)? {
            self.undo_swap(work)?;
            return Ok(false);
        }
        let mut found = found.into_iter();
        self.for_users_files((&swap, &target), intent, false, &mut |what| {
            carry::carry_found(store, what, found.next().unwrap_or_default(), report)
        })?;
        Ok(true)
    }

    /// Moves the new version from `swap/` back to `new/`, durably.
    fn undo_swap(&self, work: &Work) -> Result<(), StoreError> {
        self.store.rename(&work.swap(), &work.fresh())?;
        self.store.sync_dir(&work.dir)
    }
}
