//! A node's role in a [striped](crate::Stripes) track: whether it may be a fork or a lender, and which nodes it borrows from.
//!
//! | the core asks | when |
//! |---|---|
//! | `narrow_children_max`, `stands_in_for_fork` | it counts its room, or an orphan wants to join |
//! | `stripes_below`, `update_fork` | it sends or gets a pulse |

mod fork;

use std::time::Instant;

/// The state of a node in a striped track.
#[derive(Debug, Default)]
pub(crate) struct Fork {
    has_slots_to_lend: bool,
    /// Whether this node is the entry of a site that is large enough for lenders of its own.
    is_entry: bool,
    /// Time since which this node has too few lenders for its children.
    lacks_lenders_since: Option<Instant>,
    /// Time at which the lenders were last dialled.
    dialled: Option<Instant>,
}
