//! Released items of *stripes*, which Banyan neither sends nor obeys: a tree that needs them is a chain, or feeds two children.
//! Nodes up to version 0.3.0 still send them, and [`crate::wire`] translates that.
#![expect(deprecated, reason = "the deprecated items are defined here")]

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::Tree;

/// Maximum number of lenders of one fork.
#[deprecated(note = "tracks are not striped")]
pub const LENDERS_MAX: u8 = 3;
/// Slots that a lender must have free: one for each child of the fork.
#[deprecated(note = "tracks are not striped")]
pub const LENDER_SLOTS: u16 = 2;

/// How an origin up to version 0.3.0 stripes a track. A *fork* feeds two children although its uplink carries one. The children
/// borrow the missing parts from the *lenders*, the nodes right above the fork.
#[deprecated(note = "tracks are not striped")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stripes {
    /// The number of lenders that a fork needs; set by the origin.
    #[serde(rename = "l")]
    pub lenders: u8,
    /// Whether the track is live. If so, a node that is invited to a new place moves there even if it misses objects.
    #[serde(rename = "v")]
    pub live: bool,
    /// Whether the tree is being rebuilt by inviting (*calling*) nodes to new places. No child is shed meanwhile.
    #[serde(rename = "c")]
    pub calling: bool,
    /// The number of consecutive nodes, from the sender upwards, that could lend.
    #[serde(rename = "s")]
    pub spare: u8,
    /// If the sender is a fork: the number of nodes right above it that its children borrow from.
    #[serde(rename = "b")]
    pub borrow: u8,
}

impl Stripes {
    /// Bytes a second that a fork, and each of its `lenders`, sends for a track of `rate` bytes a second.
    #[must_use]
    pub const fn sent(lenders: u8, rate: u64) -> u64 {
        rate.saturating_add(rate / (lenders as u64 + 1))
    }

    /// The depth of a tree of `followers` nodes in which every run of `lenders` lenders is followed by a fork.
    #[must_use]
    pub const fn depth(lenders: u8, followers: usize) -> usize {
        let mut depth = 0;
        let mut placed = 0_usize;
        while placed < followers {
            depth += 1;
            placed = placed.saturating_add(2_usize.saturating_pow((depth / (lenders as usize + 1)) as u32));
        }
        depth
    }
}

impl Tree {
    /// Always empty.
    #[deprecated(note = "tracks are not striped")]
    #[must_use]
    pub fn lenders(&self) -> &[PeerId] {
        &[]
    }

    /// The same as [`Tree::height`].
    #[deprecated(note = "use `height`")]
    #[must_use]
    pub fn delay_levels(&self) -> u8 {
        self.height()
    }

    /// Always `false`.
    #[deprecated(note = "no node calls others to their places")]
    #[must_use]
    pub fn is_calling(&self) -> bool {
        false
    }

    /// Always `false`.
    #[deprecated(note = "tracks are not striped")]
    #[must_use]
    pub fn is_narrow(&self) -> bool {
        false
    }
}
