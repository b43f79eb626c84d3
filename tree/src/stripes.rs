//! The shape of a tree in which each uplink carries more than one copy of the track, but less than two.
//!
//! A *fork* is a node that feeds two children although its uplink carries one. It sends each of them only a part of the track,
//! a *stripe*. They borrow the other stripes from the *lenders*, the nodes right above the fork, which feed one child each.
//! With three lenders every uplink carries the track 1¼ times, and the tree doubles its width every four levels.

use serde::{Deserialize, Serialize};

/// Maximum number of lenders of one fork.
pub const LENDERS_MAX: u8 = 3;
/// Slots that a lender must have free: one for each child of the fork.
pub const LENDER_SLOTS: u16 = 2;

/// How a track is striped; passed down the tree with its [`Load`](crate::Load).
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twice_the_followers_take_one_more_fork() {
        assert_eq!([0, 1, 3, 4, 5, 11, 12].map(|followers| Stripes::depth(3, followers)), [0, 1, 3, 4, 4, 7, 8]);
        for lenders in 1..=LENDERS_MAX {
            for followers in 50..2000 {
                let more = Stripes::depth(lenders, 2 * followers) - Stripes::depth(lenders, followers);
                assert!(more <= usize::from(lenders) + 1, "{lenders} lenders, {followers} followers");
            }
        }
    }
}
