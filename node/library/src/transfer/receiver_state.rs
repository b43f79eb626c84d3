//! The state machine of a transfer's receiver. It makes *attempts*: each looks at the received folder, and then either removes
//! files, or fetches and commits. It makes further attempts if disk space is short, or if the received folder changes during one.
//!
//! A received folder is the destination that `banyan send` keeps up to date.

use std::collections::BTreeSet;

use crate::{
    batches::{SpaceNeed, deferred},
    changes::Changes,
    transaction::received::{Effects, Unfetched},
};

/// Maximum number of downloads for one commit. A further one is needed if a file that was in place changes meanwhile.
pub(super) const ATTEMPTS_MAX: usize = 3;

/// Decides what a receiver does next. An attempt is [`open`](Self::open), [`plan`](Self::plan), and the `handle_*` method
/// for its end. Nothing of this is saved: after a restart the received folder shows what is done.
#[derive(Debug, Default)]
pub struct ReceiverState {
    /// The number of consecutive attempts during which the received folder has changed.
    conflicts: usize,
    /// Whether the removals were carried out in advance, to free space.
    has_cleared: bool,
    /// The files that a batch has already covered, by index. One that has failed is not tried again.
    tried: BTreeSet<usize>,
    effects: Effects,
}

/// Where an unfinished download of the transfer lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PausedDownload {
    /// There is none.
    Nowhere,
    /// In the library to which the transfer goes.
    Here,
    /// In another one.
    Elsewhere,
}

/// What comes before the plan of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeforePlan {
    /// Nothing.
    Plan,
    /// Delete the unfinished download.
    Abandon,
    /// Finish the transfer now, if the received folder lacks at most its modes and modification times.
    ApplyMetadata,
}

/// The disk space that a transfer needs and has, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct DiskSpace {
    /// The free space, including what an unfinished download would reuse or free.
    pub free: u64,
    /// What the records of an update take.
    pub margin: u64,
    /// The content of all files.
    pub whole: u64,
    /// The most space that the unused ends of their last blocks can take.
    pub slack: u64,
    /// Whether a download of this same transfer is under way, and so has passed the check before.
    pub is_resumed: bool,
}

/// The disk space that an update takes and frees.
#[derive(Debug)]
pub struct SpaceDemand {
    /// Each file that is to be fetched.
    pub needs: Vec<SpaceNeed>,
    /// The bytes that its removals free; `None` if it has none.
    pub removed: Option<u64>,
}

/// The work of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Carry out the removals, to free space.
    RemoveInAdvance,
    /// Download and commit all files but the unfetched ones.
    Fetch,
    /// The files fit in no order: (bytes needed, bytes available).
    NoRoom(u64, u64),
}

/// What follows an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterAttempt {
    /// Nothing: the transfer is in place.
    Done,
    /// Another attempt.
    Again,
    /// Failure: the received folder keeps changing.
    GiveUp,
}

impl ReceiverState {
    /// Whether the transfer has changed the received folder already.
    pub fn has_begun(&self) -> bool {
        self.has_cleared || !self.tried.is_empty()
    }

    /// Begins an attempt.
    pub fn open(&self, download: PausedDownload) -> BeforePlan {
        match download {
            PausedDownload::Elsewhere => BeforePlan::Abandon,
            PausedDownload::Nowhere if !self.has_begun() => BeforePlan::ApplyMetadata,
            PausedDownload::Nowhere | PausedDownload::Here => BeforePlan::Plan,
        }
    }

    /// Chooses the work of the attempt, and the files that it defers. `unfetched` has the files that are here already.
    /// `demand` is costly, and is called only if space may be short.
    pub fn plan(
        &self,
        unfetched: &mut Unfetched,
        space: DiskSpace,
        demand: impl FnOnce(&Unfetched) -> SpaceDemand,
    ) -> Work {
        unfetched.deferred = self.tried.iter().copied().filter(|file| !unfetched.found.contains(*file)).collect();
        if space.whole + space.slack + space.margin <= space.free {
            return Work::Fetch;
        }
        let SpaceDemand { needs, removed } = demand(unfetched);
        let needed: u64 = needs.iter().map(|need| need.bytes).sum();
        if needed + space.margin <= space.free {
            return Work::Fetch;
        }
        let removed = if self.has_cleared { None } else { removed };
        let free = space.free + removed.unwrap_or(0);
        match deferred(needs, free, space.margin) {
            Some(_) if removed.is_some() => return Work::RemoveInAdvance,
            Some(later) => unfetched.deferred.extend(later),
            None if space.whole <= space.free || space.is_resumed => {}
            None => return Work::NoRoom(needed, free),
        }
        Work::Fetch
    }

    /// Whether the commit of a download without the `unfetched` files is the last.
    pub fn is_last(&self, unfetched: &Unfetched) -> bool {
        unfetched.deferred.is_subset(&self.tried)
    }

    /// The removals were carried out in advance, with these `changes`.
    pub fn handle_cleared(&mut self, changes: Changes) -> AfterAttempt {
        self.effects.add(Effects { changes, ..Effects::default() });
        (self.has_cleared, self.conflicts) = (true, 0);
        AfterAttempt::Again
    }

    /// A download is committed, with these `effects`. It had the source's `files` but the `unfetched` ones.
    pub fn handle_committed(
        &mut self,
        unfetched: &Unfetched,
        files: impl Iterator<Item = usize>,
        effects: Effects,
    ) -> AfterAttempt {
        self.effects.add(effects);
        if self.is_last(unfetched) {
            return AfterAttempt::Done;
        }
        // Each batch covers files that no earlier one has, so the loop ends.
        self.tried.extend(files.filter(|it| !unfetched.deferred.contains(it) && !unfetched.found.contains(*it)));
        self.conflicts = 0;
        AfterAttempt::Again
    }

    /// The received folder has changed since the plan, and the attempt has done nothing.
    pub const fn handle_conflict(&mut self) -> AfterAttempt {
        self.conflicts += 1;
        if self.conflicts < ATTEMPTS_MAX { AfterAttempt::Again } else { AfterAttempt::GiveUp }
    }

    /// Takes what all attempts have done.
    pub fn take_effects(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }
}
