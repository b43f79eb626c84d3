//! Tree aggregation of the bytes that a track's relays have forwarded, by reports that travel up the tree.
//!
//! Each relay counts the bytes sent to each child since its start. Once a second it reports changed totals to its
//! parent, together with its children's reports. So the origin knows all relays, and any other node its subtree. A
//! report replaces the known values; after a relay's restart, its new totals are added to those of its earlier runs.
//!
//! The connection authenticates the sender's own totals. The totals of relays further down are unverified, and are only
//! displayed.

use std::collections::BTreeMap;

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::Tree;
use serde::{Deserialize, Serialize};

use crate::mesh::{ByeReason, Control, Mesh};

/// Maximum number of *shares* in a report. A share is the total of one relay or of one child, and takes about 48 bytes. This
/// also limits the children listed for a relay.
pub const REPORT_SHARES_MAX: usize = 512;
/// Maximum number of totals stored for a track. At the limit they take roughly 600 KiB. Totals of further relays are dropped.
const SHARES_MAX: usize = 8192;

/// An amount of forwarded data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Volume {
    /// Whole objects.
    #[serde(rename = "o")]
    pub objects: u64,
    /// Payload bytes.
    #[serde(rename = "b")]
    pub bytes: u64,
}

impl Volume {
    /// The saturating sum.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self { objects: self.objects.saturating_add(other.objects), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

/// One relay's totals since its start.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Forwarded {
    /// Identifies the relay's process run; grows with each start.
    #[serde(rename = "l")]
    pub life: u64,
    /// The total over all present and former children.
    #[serde(rename = "t")]
    pub total: Volume,
    /// The total of each present child.
    #[serde(rename = "c")]
    pub children: Vec<(PeerId, Volume)>,
}

impl Forwarded {
    /// The number of totals: one for the relay and one for each child.
    fn shares(&self) -> usize {
        1 + self.children.len()
    }
}

/// A child's report to its parent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Report {
    /// The sender's totals, if they changed.
    #[serde(rename = "s")]
    pub own: Option<Forwarded>,
    /// The changed totals of relays in the sender's subtree.
    #[serde(rename = "b")]
    pub below: Vec<(PeerId, Forwarded)>,
}

/// The error for an oversized report, which no honest peer sends. The report is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a report of more shares than are allowed")]
pub struct TooLong;

/// The known totals of one relay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct RelayTotals {
    now: Forwarded,
    /// The sum of the relay's totals from before its last restart.
    earlier_runs: Volume,
    /// Whether the current totals have been reported to the parent.
    reported: bool,
}

/// The known forwarding totals of a track's relays.
#[derive(Debug, Default)]
pub(crate) struct Offload {
    relays: BTreeMap<PeerId, RelayTotals>,
    /// The number of totals stored in `relays`.
    shares: usize,
    /// The parent to which the totals were last reported.
    parent: Option<PeerId>,
}

impl Offload {
    /// Records this node's own forwarding totals.
    pub(crate) fn set_own(&mut self, me: PeerId, own: Forwarded) {
        self.update_relay(me, own);
    }

    /// Merges a child's report into the known totals.
    pub(crate) fn take(&mut self, me: PeerId, child: PeerId, report: Report) -> Result<(), TooLong> {
        let listed = report.own.iter().chain(report.below.iter().map(|(_, forwarded)| forwarded));
        if listed.map(Forwarded::shares).sum::<usize>() > REPORT_SHARES_MAX {
            return Err(TooLong);
        }
        if let Some(own) = report.own {
            self.update_relay(child, own);
        }
        for (relay, forwarded) in report.below.into_iter().filter(|(relay, _)| *relay != me && *relay != child) {
            self.update_relay(relay, forwarded);
        }
        Ok(())
    }

    fn update_relay(&mut self, relay: PeerId, mut new: Forwarded) {
        new.children.truncate(REPORT_SHARES_MAX - 1);
        let known = self.relays.get(&relay);
        // Ignore stale totals, which may arrive late by another path.
        if known.is_some_and(|known| (new.life, new.total) <= (known.now.life, known.now.total)) {
            return;
        }
        let shares = self.shares - known.map_or(0, |known| known.now.shares()) + new.shares();
        if shares > SHARES_MAX {
            return;
        }
        self.shares = shares;
        let known = self.relays.entry(relay).or_default();
        if new.life > known.now.life {
            known.earlier_runs = known.earlier_runs.plus(known.now.total);
        }
        known.now = new;
        known.reported = false;
    }

    /// The next report for `parent`, if anything changed. Totals that do not fit go into a later report.
    pub(crate) fn report(&mut self, me: PeerId, parent: PeerId) -> Option<Report> {
        if self.parent.replace(parent) != Some(parent) {
            for known in self.relays.values_mut() {
                known.reported = false;
            }
        }
        let mut report = Report::default();
        let mut room = REPORT_SHARES_MAX;
        for (relay, known) in self.relays.iter_mut().filter(|(relay, known)| !known.reported && **relay != parent) {
            let Some(left) = room.checked_sub(known.now.shares()) else { continue };
            room = left;
            known.reported = true;
            if *relay == me {
                report.own = Some(known.now.clone());
            } else {
                report.below.push((*relay, known.now.clone()));
            }
        }
        if report == Report::default() { None } else { Some(report) }
    }

    /// For each relay: `(relay, total including the time before its restarts, totals by child since its last start)`.
    pub(crate) fn relays(&self) -> impl Iterator<Item = (PeerId, Volume, &[(PeerId, Volume)])> {
        self.relays
            .iter()
            .map(|(relay, known)| (*relay, known.earlier_runs.plus(known.now.total), &*known.now.children))
    }
}

impl Mesh {
    pub(in crate::mesh) fn on_forwarded(&mut self, track: TrackName, own: Forwarded) {
        let Some(parent) = self.trees.get(&track).map(Tree::parent) else {
            return;
        };
        let offload = self.offload.entry(track.clone()).or_default();
        // A leaf has nothing to report.
        if own.total != Volume::default() {
            offload.set_own(self.me, own);
        }
        if let Some(parent) = parent
            && let Some(report) = offload.report(self.me, parent)
        {
            self.send(parent, Control::Report { track, report });
        }
    }

    /// Handles a report. Reports from peers that are not children are ignored: a child that was just dropped may still send
    /// one.
    pub(in crate::mesh) fn on_report(&mut self, from: PeerId, track: &TrackName, report: Report) {
        let is_child = self.trees.get(track).is_some_and(|tree| tree.has_child(&from));
        if is_child && self.offload.entry(track.clone()).or_default().take(self.me, from, report).is_err() {
            self.close_link(from, ByeReason::Misbehaved, "a report beyond its bound");
        }
    }

    /// The forwarding totals of a track's relays, as far as this node knows them.
    pub(crate) fn offload(&self, track: &TrackName) -> Option<&Offload> {
        self.offload.get(track)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u8) -> PeerId {
        PeerId::from_key_bytes([id; 32])
    }

    fn forwarded(life: u64, objects: u64) -> Forwarded {
        let total = Volume { objects, bytes: 10 * objects };
        Forwarded { life, total, children: vec![(peer(99), total)] }
    }

    fn own(life: u64, objects: u64) -> Report {
        Report { own: Some(forwarded(life, objects)), below: Vec::new() }
    }

    fn objects(offload: &Offload) -> Vec<(PeerId, u64)> {
        offload.relays().map(|(relay, total, _)| (relay, total.objects)).collect()
    }

    const ME: PeerId = PeerId::from_key_bytes([1; 32]);
    const PARENT: PeerId = PeerId::from_key_bytes([2; 32]);

    #[test]
    fn totals_are_replaced_and_survive_a_reset() {
        let mut offload = Offload::default();
        for (life, total, shown) in [(1, 5, 5), (1, 5, 5), (1, 9, 9), (1, 7, 9), (2, 3, 12), (1, 20, 12), (2, 4, 13)] {
            offload.take(ME, peer(3), own(life, total)).expect("short");
            assert_eq!(objects(&offload), [(peer(3), shown)], "life {life}, total {total}");
        }
    }

    #[test]
    fn the_sender_is_whose_connection_it_is() {
        let mut offload = Offload::default();
        offload.set_own(ME, forwarded(1, 1));
        let below = [ME, peer(3), peer(4)].map(|relay| (relay, forwarded(9, 1_000))).to_vec();
        offload.take(ME, peer(3), Report { own: Some(forwarded(1, 2)), below }).expect("short");
        assert_eq!(objects(&offload), [(ME, 1), (peer(3), 2), (peer(4), 1_000)]);
    }

    #[test]
    fn what_did_not_change_is_not_told_again_unless_the_parent_is_new() {
        let mut offload = Offload::default();
        assert_eq!(offload.report(ME, PARENT), None);
        offload.set_own(ME, forwarded(1, 1));
        offload.take(ME, peer(3), own(1, 2)).expect("short");
        let report = offload.report(ME, PARENT).expect("news");
        assert_eq!((report.own, report.below.len()), (Some(forwarded(1, 1)), 1));
        offload.set_own(ME, forwarded(1, 1));
        assert_eq!(offload.report(ME, PARENT), None);
        offload.take(ME, peer(3), own(1, 3)).expect("short");
        let report = offload.report(ME, PARENT).expect("news");
        assert_eq!((report.own, report.below.len()), (None, 1));
        assert!(offload.report(ME, peer(5)).is_some_and(|report| report.own.is_some() && report.below.len() == 1));
    }

    #[test]
    fn reports_and_memory_are_bounded_and_nothing_is_starved() {
        let mut offload = Offload::default();
        let name = |id: u16| {
            let mut key = [7; 32];
            key[..2].copy_from_slice(&id.to_be_bytes());
            PeerId::from_key_bytes(key)
        };
        let long = (0..300).map(|id| (name(id), forwarded(1, 1))).collect();
        assert_eq!(offload.take(ME, peer(3), Report { own: None, below: long }), Err(TooLong));
        assert!(objects(&offload).is_empty());
        for id in 0..u16::try_from(SHARES_MAX).expect("small") {
            offload.take(ME, peer(3), Report { own: None, below: vec![(name(id), forwarded(1, 1))] }).expect("short");
        }
        assert_eq!(objects(&offload).len(), SHARES_MAX / 2);
        let reports: Vec<Report> = std::iter::from_fn(|| offload.report(ME, PARENT)).collect();
        assert!(reports.iter().all(|report| 2 * report.below.len() <= REPORT_SHARES_MAX));
        assert_eq!(reports.iter().map(|report| report.below.len()).sum::<usize>(), SHARES_MAX / 2);
    }
}
