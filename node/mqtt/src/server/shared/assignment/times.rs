//! The time bounds on which all nodes of a shared subscription rely. A node's *share* is its weight in rendezvous hashing.

use std::time::Duration;

/// Time for the other nodes to learn that a share grows.
pub(crate) const GROWTH_DELAY: Duration = Duration::from_millis(300);
/// How far in the past a share can shrink. An older message must be assigned at once, while the shares of its time are known.
pub(crate) const SHRINK_MAX: Duration = Duration::from_secs(5);
/// Longest time to notice that a node is lost.
pub(crate) const NOTICE_US: u64 = 10_000_000;
/// How long a lost or ended share matters. After that the messages of its time have left the logs.
pub(crate) const MEMORY_US: u64 = 600_000_000;
