//! A temporary deny list for the parent search: peers that have refused, failed or forged data.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, table::PeerTable};

use crate::{DetachReason, RefuseReason};

/// The excluded peers.
#[derive(Debug, Default)]
pub(crate) struct Exclusions(BTreeMap<PeerId, Exclusion>);

/// The reason why a peer is excluded for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExclusionReason {
    /// The peer refused.
    Refused(RefuseReason),
    /// The peer did not answer, or no link or stream to it came up.
    Unreachable,
    /// The peer was the parent until a moment ago.
    Lost(DetachReason),
    /// The peer accepted, but its place does not suit this node.
    Unusable(DetachReason),
    /// The peer does not want to relay the track.
    Unwilling,
    /// The peer has passed on, or promised, objects that the origin has not published.
    Forged,
}

impl ExclusionReason {
    const fn is_misbehaviour(self) -> bool {
        matches!(self, Self::Forged | Self::Lost(DetachReason::Withheld))
    }
}

impl fmt::Display for ExclusionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reason) => write!(f, "it refused: {reason}"),
            Self::Unreachable => f.write_str("it did not answer, or cannot be reached"),
            Self::Lost(reason) => write!(f, "it was the parent until a moment ago: {reason}"),
            Self::Unusable(reason) => write!(f, "its place did not fit: {reason}"),
            Self::Unwilling => f.write_str("it does not want to relay the track"),
            Self::Forged => f.write_str("it was found to pass on what the origin has not published"),
        }
    }
}

/// The reason and the end of a peer's exclusion.
#[derive(Debug, Clone, Copy)]
struct Exclusion {
    why: ExclusionReason,
    until: Instant,
    /// The (incarnation, version) of the peer's row (gossiped peer-table entry) when it refused. A newer row ends the exclusion.
    row: Option<(u64, u64)>,
}

/// Maximum number of excluded peers. Each takes about 100 bytes.
pub(crate) const EXCLUSIONS_MAX: usize = 512;
/// How long a peer is excluded after a refusal with a short-lived cause. For example, the peer is moving below this node,
/// does not know this node's tags yet, will soon have a leaf to replace, or is in a subtree under repair.
pub(super) const SHORT_EXCLUSION: Duration = Duration::from_millis(500);

impl Exclusions {
    /// Excludes `peer` until its row changes, or for `period` at most.
    pub(super) fn exclude_until_row_changes(
        &mut self,
        now: Instant,
        peers: &PeerTable,
        peer: PeerId,
        period: Duration,
        why: ExclusionReason,
    ) {
        self.insert(now, peer, Exclusion { why, until: now + period, row: row_version(peers, &peer) });
    }

    /// Excludes `peer` for `period`, whatever its row says.
    pub(crate) fn exclude(&mut self, now: Instant, peer: PeerId, period: Duration, why: ExclusionReason) {
        self.insert(now, peer, Exclusion { why, until: now + period, row: None });
    }

    fn insert(&mut self, now: Instant, peer: PeerId, exclusion: Exclusion) {
        // Do not replace an exclusion for forged data with a shorter one.
        if self
            .0
            .get(&peer)
            .is_some_and(|before| before.why == ExclusionReason::Forged && before.until > exclusion.until)
        {
            return;
        }
        if self.0.len() >= EXCLUSIONS_MAX {
            self.0.retain(|_, exclusion| exclusion.until > now);
        }
        if self.0.len() < EXCLUSIONS_MAX || self.0.contains_key(&peer) {
            self.0.insert(peer, exclusion);
        }
    }

    /// The reason for a peer's exclusion, and the time left.
    pub(crate) fn of(&self, now: Instant, peers: &PeerTable, peer: &PeerId) -> Option<(ExclusionReason, Duration)> {
        let exclusion = self.0.get(peer)?;
        if now >= exclusion.until || exclusion.row.is_some() && exclusion.row != row_version(peers, peer) {
            return None;
        }
        Some((exclusion.why, exclusion.until.saturating_duration_since(now)))
    }

    /// Ends the exclusion of `peer`, but only if a change of the peer's row would also end it.
    pub(crate) fn forget_refusal(&mut self, peer: &PeerId) {
        self.forget_if(peer, |exclusion| exclusion.row.is_some());
    }

    /// Ends the exclusion of a peer that was full.
    pub(super) fn forget_full(&mut self, peer: &PeerId) {
        self.forget_if(peer, |exclusion| exclusion.why == ExclusionReason::Refused(RefuseReason::Full));
    }

    /// Ends the exclusion of a peer whose link works again, unless the peer has refused or misbehaved.
    pub(super) fn forget_failure(&mut self, peer: &PeerId) {
        self.forget_if(peer, |exclusion| exclusion.row.is_none() && !exclusion.why.is_misbehaviour());
    }

    /// Ends the exclusions of peers that no longer held the needed object.
    pub(super) fn forget_all_behind(&mut self) {
        self.0.retain(|_, exclusion| exclusion.why != ExclusionReason::Refused(RefuseReason::Behind));
    }

    fn forget_if(&mut self, peer: &PeerId, test: impl FnOnce(&Exclusion) -> bool) {
        if self.0.get(peer).is_some_and(test) {
            self.0.remove(peer);
        }
    }
}

/// The (incarnation, version) of the row of `peer`.
fn row_version(peers: &PeerTable, peer: &PeerId) -> Option<(u64, u64)> {
    peers.row(peer).map(|row| (row.incarnation, row.version))
}
