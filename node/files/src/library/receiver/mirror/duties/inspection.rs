//! Compares duties with the mirrors that are here.

use std::{collections::BTreeSet, sync::Arc};

use banyan_library::{
    manifest::PackageId,
    unstable::{Duty, DutyState, Location, Mirror, SignedRecord, StandingTransfer, Task},
};

use crate::library::{
    error::LibraryError,
    packages::{Content, Root},
    receiver::{Receiver, mirror::site::held_for},
};

/// What the disk says of a duty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Found {
    /// No job would help. Has the state, and the reason for it.
    Settled(DutyState, Option<String>),
    /// The transfer is not in place as it was sent.
    Lacking {
        /// Whether its files are here all the same, so that the job may need no peer.
        has_package: bool,
    },
    /// Files of a withdrawn transfer are still here.
    Withdrawn,
}

impl Receiver {
    /// Blocks.
    pub(super) fn inspect(&self, duties: Vec<Duty>) -> Vec<(Duty, Found)> {
        let roots = self.packages.writable_roots();
        let owed: BTreeSet<(String, PackageId)> = roots.iter().flatten().flat_map(|root| self.owed_in(root)).collect();
        let inspect = |Duty { record, task }: &Duty| match (task, record.standing(), &roots) {
            (Task::Outranked, ..) => Found::Settled(DutyState::Replaced, None),
            (Task::Hold, Some(standing), _) if standing.is_source_in_place && record.signer == self.cx.me => {
                Found::Settled(DutyState::Done, None)
            }
            (Task::Delete, ..) if !self.packages.has_folders() => Found::Settled(DutyState::Done, None),
            (_, _, Err(error)) if *task != Task::Refuse || !self.packages.has_folders() => unusable(error),
            (Task::Hold, Some(standing), Ok(roots)) => self.inspect_standing(roots, record, standing, &owed),
            (Task::Delete, _, Ok(roots)) => match withdrawn_mirror(roots, record) {
                Some(_) => Found::Withdrawn,
                None => Found::Settled(DutyState::Done, None),
            },
            (Task::CatchUp, ..) => Found::Lacking { has_package: false },
            _ => Found::Settled(DutyState::Refused, Some("--library-accept does not allow its sender".to_owned())),
        };
        duties.into_iter().map(|duty| (duty.clone(), inspect(&duty))).collect()
    }

    fn inspect_standing(
        &self,
        roots: &[Arc<Root>],
        record: &SignedRecord,
        StandingTransfer { location, package, .. }: &StandingTransfer,
        owed: &BTreeSet<(String, PackageId)>,
    ) -> Found {
        let lacking = Found::Lacking { has_package: self.packages.held(*package).is_some() };
        let held = held_for(roots, &location.name, location.into.as_deref()).or_else(|| {
            // A name that this disk cannot store has been changed.
            let (root, top, _) = self.packages.find_local(*package).ok()?;
            let mirror = root.mirror(&top).filter(|mirror| mirror.wishes.record == record.bytes())?;
            Some((root, mirror))
        });
        let Some((root, mirror)) = held else { return lacking };
        let local = root.packages().get(&mirror.site.top).cloned();
        if mirror.wishes.record != record.bytes() {
            if mirror.wishes.version < record.version || mirror.receipt.manifest.id() == *package {
                return lacking;
            }
            return match local.and_then(|local| local.damage()) {
                Some(damage) => Found::Settled(
                    DutyState::Failed,
                    Some(format!("a later transfer in its place is incomplete: {damage}")),
                ),
                None => Found::Settled(DutyState::Replaced, None),
            };
        }
        match local.filter(|local| matches!(&local.content, Content::Sent(seen, _) if Arc::ptr_eq(seen, &mirror))) {
            // The folder has not been scanned yet.
            None => Found::Settled(DutyState::Working, None),
            Some(local) if local.damage().is_some() || owed.contains(&(mirror.site.top.clone(), *package)) => lacking,
            Some(_) => Found::Settled(DutyState::Done, None),
        }
    }
}

fn unusable(error: &LibraryError) -> Found {
    Found::Settled(DutyState::Failed, Some(error.to_string()))
}

/// The mirror that holds a standing transfer which `withdrawal` has ended. What an ordinary transfer has put there stays. Blocks.
pub(super) fn withdrawn_mirror(roots: &[Arc<Root>], withdrawal: &SignedRecord) -> Option<(Arc<Root>, Arc<Mirror>)> {
    let Location { into, name } = withdrawal.location()?;
    let (root, mirror) = held_for(roots, name, into.as_deref())?;
    (!mirror.wishes.record.is_empty() && mirror.wishes.version < withdrawal.version).then_some((root, mirror))
}
