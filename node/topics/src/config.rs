//! The limits and settings of topics and questions.

use std::time::Duration;

/// Longest topic, filter or name of a question, in bytes.
pub const TOPIC_BYTES_MAX: usize = 1024;
/// Most levels of a filter with wildcards.
pub const WILDCARD_LEVELS_MAX: usize = 32;
/// Largest payload of a message, question or answer, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// Largest block of MQTT 5 properties of a message, in bytes.
pub const PROPERTIES_BYTES_MAX: usize = 64 * 1024;
/// Most filters of one subscription.
pub const SUBSCRIPTION_FILTERS_MAX: usize = 256;
/// Longest wait for the answers to a question.
pub const ASK_TIMEOUT_MAX: Duration = Duration::from_secs(3600);

pub(crate) const MIB: usize = 1 << 20;

/// The bounds of a node. Sizes include the bookkeeping of each entry. Only tests change the defaults.
#[derive(Debug, Clone)]
pub struct Config {
    /// Age at which a message leaves the log, and a copy leaves a reader's node.
    pub log_age: Duration,
    /// Size of the log of this node's own messages.
    pub log_bytes: usize,
    /// Size of the copies of all other writers together.
    pub copies_bytes: usize,
    /// Size of the index of evicted messages, for the own log and again for all copies. It makes the count of a gap exact.
    pub index_bytes: usize,
    /// Last values of topics that were written on this node.
    pub values: usize,
    /// Size of those values.
    pub values_bytes: usize,
    /// Last values of other topics.
    pub cached_values: usize,
    /// Size of those values.
    pub cached_values_bytes: usize,
    /// How long the removal of a last value is remembered.
    pub removal_age: Duration,
    /// Size of everything that waits for this node's listeners. Beyond it the longest queue loses its oldest entries.
    pub queue_bytes: usize,
    /// Filters of all listeners of a node.
    pub filters: usize,
    /// Writers that one node reads, and readers that one node serves.
    pub peers: usize,
    /// Further peers that are asked for copies of lost writers.
    pub holders: usize,
    /// Open questions of this node, open questions to it, its responders, and its waits for receipts: each by itself.
    pub questions: usize,
    /// Size of open questions in each direction, and of answers that wait for their asker.
    pub questions_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            log_age: Duration::from_secs(600),
            log_bytes: 32 * MIB,
            copies_bytes: 64 * MIB,
            index_bytes: 8 * MIB,
            values: 100_000,
            values_bytes: 64 * MIB,
            cached_values: 300_000,
            cached_values_bytes: 192 * MIB,
            removal_age: Duration::from_secs(7 * 24 * 3600),
            queue_bytes: 128 * MIB,
            filters: 16_384,
            peers: 256,
            holders: 48,
            questions: 1024,
            questions_bytes: 128 * MIB,
        }
    }
}
