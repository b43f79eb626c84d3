//! Locality-aware trees: one copy of a track enters each site. A member with a parent in another site is its site's *entry*. A
//! peer is *near* if it is in the same site, and *far* if it is in another.
//!
//! - A joining node asks the members of its own site while any of them can feed it. After a timeout it also asks other sites, so
//!   it is still fed if its site is full or wrongly named.
//! - A parent that already has a child in the joining node's site refers the joining node to that child. So simultaneous joining
//!   nodes share one entry.
//! - If a site has several entries, the shallowest stays, and the others move below it.
//! - A full parent without a child in its own site replaces a far child with a near joining node. Otherwise far children could
//!   take every slot.
//!
//! None of these rules applies in a mesh of one site, or to a node that is alone in its site.
//!
//! Where sites form a chain, their `Rank` gives the order. A node that is alone in its site is ranked if it has an egress limit.
//!
//! | the core calls | when |
//! |---|---|
//! | `narrow_to_site`, `nearest_first`, `full_peer_in_site`, `referral_in` ([`child`]) | a search picks its next candidate, or is refused |
//! | `referral_for`, `belongs_below` ([`parent`]) | a peer wants to join |
//! | `merge_entries`, `yield_entry_to` ([`entries`]), `let_earlier_site_pass` ([`redirect`]) | the table has changed, or a near peer is far ahead |
//! | `on_narrow_path`, `on_redirect` ([`redirect`]) | a link between sites is full |

mod child;
mod entries;
mod order;
mod parent;
mod redirect;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, table::PeerTable};

/// How long a joining node that is not an orphan (a node that has lost its parent) searches only in its own site.
const IN_SITE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Interval between requests to a near peer that is not attached yet.
pub(crate) const RETRY: Duration = Duration::from_millis(25);
/// How long a referral is remembered. If the referred peer asks again within this time, it has found no place in its site.
const REFERRAL_LIFETIME: Duration = Duration::from_secs(10);
/// Most referrals that are remembered.
const REFERRALS_MAX: usize = 256;

/// A node's state about sites, for one publication.
#[derive(Debug, Default)]
pub(crate) struct Sites {
    /// The entry of this node's site, if a far peer has referred the running search to it.
    referred_to: Option<PeerId>,
    /// For each referred peer: (the child of this node that it was referred to, the time of the referral).
    referrals: BTreeMap<PeerId, (PeerId, Instant)>,
    /// Set while this node's site has a better entry: (time of the next try to move below a near peer, number of tries).
    merge: Option<(Instant, u32)>,
    /// Until this time, this entry counts as surplus because a near peer is far ahead of it.
    outrun_until: Option<Instant>,
    /// For each redirected child: the time of its last redirect.
    redirected: BTreeMap<PeerId, Instant>,
    /// The number of redirects from the present parent that this node could not follow.
    redirects_failed: u32,
    /// The failed redirects in which the named site no longer held the needed object.
    redirects_too_late: u32,
}

impl Sites {
    // --- Referrals ---------------------------------------------------------------------------

    /// Records that `asker` is referred to the child `entry`.
    pub(crate) fn note_referral(&mut self, now: Instant, asker: PeerId, entry: PeerId) {
        self.referrals.retain(|_, (_, at)| now < *at + REFERRAL_LIFETIME);
        if self.referrals.len() == REFERRALS_MAX {
            self.referrals.pop_first();
        }
        self.referrals.insert(asker, (entry, now));
    }

    fn was_referred(&self, now: Instant, asker: &PeerId, entry: PeerId) -> bool {
        self.referrals.get(asker).is_some_and(|(to, at)| *to == entry && now < *at + REFERRAL_LIFETIME)
    }

    /// Records that the running search was referred to the `entry` of this node's site.
    pub(crate) const fn follow_referral(&mut self, entry: PeerId) {
        self.referred_to = Some(entry);
    }

    pub(crate) fn is_referred_to(&self, peer: &PeerId) -> bool {
        self.referred_to == Some(*peer)
    }

    // --- Moves -------------------------------------------------------------------------------

    /// Whether this node is an entry of a site that has a better one. Its optional search then accepts any place in the site.
    pub(crate) const fn is_merging(&self) -> bool {
        self.merge.is_some()
    }

    pub(crate) const fn on_redirect_failed(&mut self, is_too_late: bool) {
        self.redirects_failed = self.redirects_failed.saturating_add(1);
        if is_too_late {
            self.redirects_too_late = self.redirects_too_late.saturating_add(1);
        }
    }

    /// The number of the next try to follow a redirect. A failure counts fully if the named site no longer held the needed
    /// object, and otherwise half: if that site lags, its entry should rather move here first.
    fn redirect_tries(&self) -> u32 {
        self.redirects_too_late.max(self.redirects_failed / 2).saturating_add(1)
    }

    // --- Resetting ---------------------------------------------------------------------------

    /// Called when a search begins.
    pub(crate) const fn forget_referral(&mut self) {
        self.referred_to = None;
    }

    /// Called when the node has a new parent.
    pub(crate) const fn forget_parent(&mut self) {
        self.redirects_failed = 0;
        self.redirects_too_late = 0;
    }

    /// Called when a child's session ends.
    pub(crate) fn forget_child(&mut self, child: &PeerId) {
        self.redirected.remove(child);
    }

    /// Called when the node follows another publication. The running search may go on.
    pub(crate) fn forget_publication(&mut self) {
        *self = Self { referred_to: self.referred_to, ..Self::default() };
    }
}

/// Whether the mesh has several sites and the site of `peer` has more than one member.
fn has_site(peers: &PeerTable, peer: &PeerId) -> bool {
    peers.site_members(peer).is_some_and(|members| members.len() > 1)
}

/// Whether `other` is outside the site of `peer`, and that site has more than one member.
pub(crate) fn is_beyond_site(peers: &PeerTable, peer: &PeerId, other: &PeerId) -> bool {
    has_site(peers, peer) && peers.is_far(peer, other)
}
