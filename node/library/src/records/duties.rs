//! The *duties* of a node: the desired state that the transfer records imply for it. Each node derives its own.
//!
//! A transfer record is a signed statement that some content belongs on some nodes. Duties are reconciled like any desired state.

use std::sync::Arc;

use banyan_gossip::{PeerId, sort};
use serde::{Deserialize, Serialize};

use super::{
    Body, SignedRecord,
    table::{Table, in_effect},
};
use crate::transfer::audience::{Audience, Names};

/// What one record asks of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Duty {
    /// The record.
    pub record: Arc<SignedRecord>,
    /// What to do.
    pub task: Task,
}

/// See [`Duty`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// Have the content of a standing transfer, now and later.
    Hold,
    /// Fetch a missed transfer, once.
    CatchUp,
    /// Delete the files of the standing transfers that the record withdraws.
    Delete,
    /// Nothing: a later standing transfer to the same location is for this node too.
    Outranked,
    /// Nothing, although the record is for this node: the node does not accept its signer.
    Refuse,
}

/// A node's progress with a duty, as reported to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The version of the record.
    pub version: u64,
    /// The node's progress.
    pub state: DutyState,
    /// Why it has not done the duty.
    pub reason: Option<String>,
    /// The bytes that a running download has.
    pub bytes: u64,
}

/// See [`Report`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DutyState {
    /// The files are in place, or are deleted if the record is a withdrawal.
    Done,
    /// A later transfer has taken the location.
    Replaced,
    /// The node is at work, or about to begin.
    Working,
    /// No source is online.
    Waiting,
    /// The node does not accept the record's signer.
    Refused,
    /// The last attempt has failed. An unknown value is read as this too.
    #[serde(other)]
    Failed,
}

impl Report {
    /// A report without a reason.
    #[must_use]
    pub const fn new(version: u64, state: DutyState) -> Self {
        Self { version, state, reason: None, bytes: 0 }
    }

    /// The same report with `reason`.
    #[must_use]
    pub fn because(self, reason: impl Into<String>) -> Self {
        Self { reason: Some(reason.into()), ..self }
    }
}

impl Table {
    /// The duties of the node `me`, which has `names` and takes transfers from those whom it `accepts`. The oldest come first,
    /// so that a folder arrives before the parts that were sent into it.
    #[must_use]
    pub fn duties(&self, me: PeerId, names: &Names, accepts: &dyn Fn(&PeerId) -> bool) -> Vec<Duty> {
        let is_for_me = |record: &SignedRecord| match &record.body {
            Body::Standing(standing) => Audience::new(&standing.to).includes(&me, names),
            Body::Missed(missed) => missed.missed_by.contains(&me),
            Body::Withdrawn(_) => true,
            Body::Receiver(_) => false,
        };
        let mut duties = Vec::new();
        for (_, mut records) in self.by_location() {
            // A sender that accepts nothing is no receiver of its own transfers.
            records.retain(|record| is_for_me(record) && (record.signer != me || accepts(&me)));
            let trusted: Vec<_> = records.iter().copied().filter(|record| accepts(&record.signer)).collect();
            let mut add = |record: &Arc<SignedRecord>, task| duties.push(Duty { record: Arc::clone(record), task });

            let in_force = in_effect(&trusted);
            let held = in_force.first().filter(|record| record.standing().is_some());
            for (index, record) in in_force.iter().enumerate() {
                match &record.body {
                    Body::Standing(_) => add(record, if index == 0 { Task::Hold } else { Task::Outranked }),
                    Body::Withdrawn(withdrawal) if withdrawal.deletes && index == 0 => add(record, Task::Delete),
                    _ => {}
                }
            }
            if let Some(latest) = trusted.first().filter(|record| matches!(record.body, Body::Missed(_))) {
                add(latest, Task::CatchUp);
            }
            // A withdrawal concerns only a node that would otherwise go on with the transfer.
            if let Some(latest) = in_effect(&records).first()
                && !accepts(&latest.signer)
                && (latest.standing().is_some() || held.is_some())
            {
                add(latest, Task::Refuse);
            }
        }
        sort::by_key(&mut duties, |duty| duty.record.rank());
        duties
    }
}
