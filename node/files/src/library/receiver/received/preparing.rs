//! The preflight of one attempt at a transfer, before anything is written: which files are here already, and which fit on
//! the disk.
//!
//! If the disk is too small for all new files at once, some are deferred to a later *instalment*, after a commit has freed
//! space.

use std::{collections::BTreeMap, path::Path};

use banyan_library::{
    DiskSpace, FreedSpace, HashCache, ReceiverState, SpaceDemand, SpaceNeed, Unfetched, Update, Work,
};
use banyan_system::platform::files::{free_bytes, identity};

use super::{Incoming, commit::plan, destination::Destination};
use crate::library::{error::LibraryError, jobs::Job, receiver::room};

/// The allocation unit of a disk, in bytes.
const BLOCK_BYTES: u64 = 4096;
/// The space reserved for the manifest, the plan and the record, in bytes: (minimum, per file, per piece).
const RECORDS_BYTES: (u64, u64, u64) = (64 * 1024, 768, 128);

/// What the attempts at one transfer have learned and done.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(super) survey: HashCache,
    pub(super) reception: ReceiverState,
    /// The space that each file takes, as far as it has been computed.
    needed_bytes: BTreeMap<usize, u64>,
}

/// The inputs of the disk space check, beside the free space.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SpaceCheck {
    /// The space that an unfinished download of this name takes, and would reuse or free.
    pub(super) paused_bytes: u64,
    /// Whether that download is of this same transfer, which then has passed the check before.
    pub(super) is_resumed: bool,
    /// Whether this node's user has asked for the transfer, and so gets past the check by asking again.
    pub(super) may_insist: bool,
}

impl Progress {
    /// Chooses the work for `incoming` at `to`, and the files that it leaves out. Fails if the transfer is refused, or cannot
    /// fit in any way. Blocks.
    pub(super) fn next_step(
        &mut self,
        (incoming, to): (&Incoming, &Destination),
        space_check: SpaceCheck,
        job: &Job,
    ) -> Result<(Work, Unfetched), LibraryError> {
        let mut unfetched =
            to.root
                .library
                .find_present_files(to.at(), &incoming.receipt, &mut self.survey, &mut |_| job.keep_going())?;
        to.check_users_folder(incoming, &unfetched)?;
        // A refusal costs no download.
        let update = match incoming.known_made(to) {
            Some(made) if !to.is_new() => plan(incoming, to, made, (&mut self.survey, None), job)?,
            _ => None,
        };
        let manifest = &incoming.receipt.manifest;
        let files = manifest.files().len() as u64;
        let margin = RECORDS_BYTES.0 + RECORDS_BYTES.1 * files + RECORDS_BYTES.2 * u64::from(manifest.extent_count());
        let free = free_bytes(&to.root.path).unwrap_or(u64::MAX).saturating_add(space_check.paused_bytes);
        // The sender knows of the holes that are smaller than a piece too.
        let whole_bytes = incoming.attributes().stored_bytes.unwrap_or(u64::MAX).min(manifest.bytes());
        let slack = BLOCK_BYTES * files;
        let room = DiskSpace { free, margin, whole: whole_bytes, slack, is_resumed: space_check.is_resumed };
        // Pointer files (such as `refs/main`, which only names a folder) are tiny, and always come with the last instalment.
        let pointers = update.as_ref().map(Update::pointers).unwrap_or_default();
        let work = self.reception.plan(&mut unfetched, room, |unfetched| {
            // Space that is freed on another disk is of no use to the download.
            let update = if is_on_disk_of(&to.root.path, &to.location.top) { update.as_ref() } else { None };
            let mut demand = demand(incoming, unfetched, update, &mut self.needed_bytes);
            demand.needs.retain(|need| !pointers.contains(&need.file));
            demand
        });
        if !self.reception.is_last(&unfetched) {
            unfetched.deferred.extend(pointers.into_iter().filter(|file| !unfetched.found.contains(*file)));
        }
        if let Work::NoRoom(needed, free) = work {
            room::refuse(&to.root, manifest.id(), (needed, free), space_check.may_insist)?;
            return Ok((Work::Fetch, unfetched));
        }
        Ok((work, unfetched))
    }
}

/// The space needed by each of the sender's files that is to be downloaded, and the space that `update` frees.
fn demand(
    incoming: &Incoming,
    unfetched: &Unfetched,
    update: Option<&Update>,
    needed_bytes: &mut BTreeMap<usize, u64>,
) -> SpaceDemand {
    let FreedSpace { removed, replaced } = update.map(|it| it.gains(unfetched)).unwrap_or_default();
    let manifest = &incoming.receipt.manifest;
    let mut needs = Vec::new();
    for file in (0..manifest.files().len()).filter(|file| incoming.is_from_source(*file)) {
        if unfetched.found.contains(file) || unfetched.deferred.contains(&file) {
            continue;
        }
        let bytes = *needed_bytes.entry(file).or_insert_with(|| room::written_bytes(manifest, file));
        let frees = replaced.get(&file).copied().unwrap_or(0);
        needs.push(SpaceNeed { file, bytes: bytes.next_multiple_of(BLOCK_BYTES), frees });
    }
    SpaceDemand { needs, removed: update.is_some_and(Update::removes).then_some(removed) }
}

/// Whether `top` in the library at `root` is on the library's own disk. Blocks.
fn is_on_disk_of(root: &Path, top: &str) -> bool {
    let device = |path: &Path| path.symlink_metadata().ok().map(|found| identity(&found).device);
    device(&root.join(top)) == device(root)
}
