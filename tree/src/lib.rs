//! The relay tree of a track: application-layer multicast, built without a coordinator.
//!
//! The origin feeds a few peers, and each of them feeds a few more. Every node runs one [`Tree`] per track,
//! chooses its own parent from the gossiped [`PeerTable`](banyan_gossip::table::PeerTable), and admits its own children.
//! No node plans a tree. The example `grow_and_repair` drives ten nodes.
//!
//! A *member* is a node that subscribes to the track or relays it. To *feed* a node is to forward the track to it.
//!
//! # Driving a tree
//! [`Tree`] is a sans-IO state machine: time, randomness, the table, the node's slots and its links are
//! arguments.
//!
//! 1. Pass each event to [`Tree::handle_input`], or call [`Tree::handle_timeout`] when
//!    [`Tree::poll_timeout`] is due (earlier or later does no harm).
//! 2. Take every [`Output`] with [`Tree::poll_output`] and carry it out, in order.
//! 3. On [`Output::RowChanged`], put [`Tree::entry`] into the node's own row (gossiped peer-table entry).
//! 4. After [`Output::Left`], drop the tree.
//!
//! The driver also watches the links: [`Input::LinkUp`], [`Input::LinkDown`], and for a parent that no longer answers
//! [`Input::Silent`] and then [`Input::Lost`]. The crate `banyan-proto` has the driver that a node uses.
//!
//! # Loops
//! A node's *root path* lists its ancestors, topmost first. A parent refuses any peer in its current root path, path changes
//! are pushed down at once, and a node that finds itself in its own path detaches. A path that does not begin at the origin
//! belongs to a *fragment*. Its nodes stay together, wait for the topmost one to find a parent, and accept no children
//! meanwhile.
//!
//! # Volunteers
//! If a node finds every slot of the track taken, it asks peers outside the track, one at a time, to relay it
//! ([`Message::RelayRequest`]). Such a *volunteer* takes part like any other member ([`Input::Volunteer`]), and leaves when
//! nobody has needed it for a while.
//!
//! # Large meshes
//! In a large mesh the table lists few members of a track. A node that looks for a parent also knows the
//! tree positions of its linked peers, and asks those peers at once. It dials a peer from the table only after a random delay,
//! which grows with the mesh.
//!
//! # Sites
//! If rows name several sites, a tree enters each site once. Inside a site the shallowest parent with room is chosen, as
//! usual.
//!
//! # Parents that withhold objects
//! After an unusually long pause, a node opens a stream from a second parent. If that stream delivers objects
//! ([`Input::Delivered`]) and the first parent does not, the first parent is dropped and reported.
//!
//! # Tracks that take most of an uplink
//! If an uplink carries one child, the tree is a *chain*. A tree becomes a chain in one step: each node keeps its first child,
//! and sends each other child to the end of the subtree before it.
//!
//! # Slots
//! Each node has one [`SlotPool`] for the children and reservations of all its tracks. A slot is reserved when a child is
//! accepted, and committed when the child's data stream opens.

mod candidates;
mod config;
mod event;
mod io;
mod load;
mod machine;
mod message;
mod rules;
mod slots;
mod source;

pub use config::{CONNECT_TIMEOUT, Config, JOIN_TIMEOUT, REFUSAL_EXCLUSION, REPAIR_SLOTS};
pub use event::{DetachReason, Event, MoveReason, ShedReason, State, StuckReason};
pub use io::{Context, Input, Links, Output};
pub use load::{ChildLimit, LIGHT_BYTES_PER_S, Load, SHARE, SHARE_ALONE, SHARE_OF_TWO};
pub use machine::{
    CANDIDATES_MAX, Candidate, ExclusionReason, Explanation, Search, Step, Tree, VOLUNTEER_SLOTS_MIN, Verdict,
    large_mesh::{DOUBLING, Offers},
    notice_delay,
};
pub use message::{BACKUPS_MAX, Message, PATH_MAX, RefuseReason, RelayRefusal, TRY_INSTEAD_MAX};
pub use rules::{RULE_BYTES_MAX, RULES_MAX, Right, Rule, RuleError, Rules};
pub use slots::SlotPool;
pub use source::Source;
