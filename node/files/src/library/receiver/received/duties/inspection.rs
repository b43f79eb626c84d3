//! Compares the desired state with the disk. A *duty* is what one replicated transfer record asks of this node: to hold the
//! files of a standing transfer, to catch up on a missed one, or to delete a withdrawn one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_library::{
    Duty, DutyState, Location, ReceivedFolder, SignedRecord, StandingTransfer, Task, manifest::PackageId,
};

use crate::library::{
    error::LibraryError,
    packages::{Content, Local, Root},
    receiver::{
        Receiver,
        received::destination::{held_for, occupies},
    },
};

/// What the disk says of a duty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Found {
    /// No job would help. Has the state, and the reason for it.
    Settled(DutyState, Option<String>),
    /// The transfer is not in place as it was sent.
    Lacking {
        /// Whether its manifest is here, so that a job can begin without a peer.
        is_known: bool,
        /// The files that differ, if an earlier job has put it in place.
        damage: Option<String>,
    },
    /// Files of a withdrawn transfer are still here.
    Withdrawn,
}

impl Receiver {
    /// Blocks.
    pub(super) fn inspect(&self, duties: Vec<Duty>) -> Vec<(Duty, Found)> {
        let roots = self.packages.writable_roots();
        let pending_runs: BTreeSet<(String, PackageId)> =
            roots.iter().flatten().flat_map(|root| self.pending_runs_in(root)).collect();
        let sent: BTreeMap<PackageId, Local> =
            self.sent_here().into_iter().map(|local| (local.package(), local)).collect();
        let inspect = |Duty { record, task }: &Duty| match (task, record.standing(), &roots) {
            (Task::Outranked, ..) => Found::Settled(DutyState::Replaced, None),
            (Task::Hold, Some(standing), _) if standing.is_source_in_place && record.signer == self.cx.me => {
                Found::Settled(DutyState::Done, None)
            }
            (Task::Delete, ..) if !self.packages.has_folders() => Found::Settled(DutyState::Done, None),
            (_, _, Err(error)) if *task != Task::Refuse || !self.packages.has_folders() => unusable(error),
            (Task::Hold, Some(standing), Ok(roots)) => {
                inspect_standing(roots, (record, standing), sent.get(&standing.package), &pending_runs)
            }
            (Task::Delete, _, Ok(roots)) => inspect_withdrawal(roots, record),
            (Task::CatchUp, ..) => Found::Lacking { is_known: false, damage: None },
            _ => Found::Settled(DutyState::Refused, Some("--library-accept does not allow its sender".to_owned())),
        };
        duties.into_iter().map(|duty| (duty.clone(), inspect(&duty))).collect()
    }
}

/// `copy` is a copy of the transfer's package, in whichever place.
fn inspect_standing(
    roots: &[Arc<Root>],
    (record, StandingTransfer { location, package, .. }): (&SignedRecord, &StandingTransfer),
    copy: Option<&Local>,
    pending_runs: &BTreeSet<(String, PackageId)>,
) -> Found {
    let lacking = |damage| Found::Lacking { is_known: copy.is_some(), damage };
    let held = held_for(roots, &location.name, location.into.as_deref()).or_else(|| {
        // A name that this disk cannot store has been changed.
        let Content::Received(received, _) = &copy?.content else { return None };
        let found = roots.iter().find_map(|root| Some((Arc::clone(root), root.received(&received.location.top)?)));
        found.filter(|(_, received)| received.options.record == record.bytes())
    });
    let Some((root, received)) = held else { return lacking(None) };
    let local = root.packages().get(&received.location.top).cloned();
    let damage = local.as_ref().and_then(Local::damage);
    if received.options.record != record.bytes() {
        return match damage {
            _ if received.options.version < record.version || received.receipt.manifest.id() == *package => {
                lacking(None)
            }
            Some(damage) => Found::Settled(
                DutyState::Failed,
                Some(format!("a later transfer in its place is incomplete: {damage}")),
            ),
            None => Found::Settled(DutyState::Replaced, None),
        };
    }
    if !local
        .is_some_and(|local| matches!(&local.content, Content::Received(scanned, _) if Arc::ptr_eq(scanned, &received)))
    {
        // The folder has not been scanned yet.
        return Found::Settled(DutyState::Working, None);
    }
    if damage.is_some() || pending_runs.contains(&(received.location.top.clone(), *package)) {
        return lacking(damage);
    }
    Found::Settled(DutyState::Done, None)
}

fn inspect_withdrawal(roots: &[Arc<Root>], withdrawal: &SignedRecord) -> Found {
    if withdrawn_received(roots, withdrawal).is_some() {
        return Found::Withdrawn;
    }
    let Some(location) = withdrawal.location() else { return Found::Settled(DutyState::Done, None) };
    if held_for(roots, &location.name, location.into.as_deref()).is_some() {
        return Found::Settled(DutyState::Replaced, None);
    }
    let has_others = occupies(roots, location.into.as_deref(), &location.name);
    Found::Settled(DutyState::Done, has_others.then(|| "its own files in that place are kept".to_owned()))
}

fn unusable(error: &LibraryError) -> Found {
    Found::Settled(DutyState::Failed, Some(error.to_string()))
}

/// The received folder that holds a standing transfer which `withdrawal` has ended. What an ordinary transfer has put there
/// stays. Blocks.
pub(super) fn withdrawn_received(
    roots: &[Arc<Root>],
    withdrawal: &SignedRecord,
) -> Option<(Arc<Root>, Arc<ReceivedFolder>)> {
    let Location { into, name } = withdrawal.location()?;
    let (root, received) = held_for(roots, name, into.as_deref())?;
    (!received.options.record.is_empty() && received.options.version < withdrawal.version).then_some((root, received))
}
