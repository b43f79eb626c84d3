//! The limits and settings of topics, and of questions (the manual's *requests*).

use std::time::Duration;

/// Longest topic, filter or name of a question, in bytes.
pub const TOPIC_BYTES_MAX: usize = 1024;
/// Most levels of a filter with wildcards.
pub const WILDCARD_LEVELS_MAX: usize = 32;
/// Largest payload of a question or answer, and of a message that does not come by MQTT, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// Largest payload of a message, in bytes.
pub const LARGE_PAYLOAD_BYTES_MAX: usize = 16 << 20;
/// Largest block of MQTT 5 properties of a message, in bytes.
pub const PROPERTIES_BYTES_MAX: usize = 64 * 1024;
/// Most filters of one subscription.
pub const SUBSCRIPTION_FILTERS_MAX: usize = 256;
/// Longest wait for the answers to a question.
pub const ASK_TIMEOUT_MAX: Duration = Duration::from_hours(1);

/// The prefix of *records*: the retained messages in which MQTT brokers share their state; see
/// [`Topics::become_broker`](crate::Topics::become_broker).
pub const RECORDS: &str = "$banyan/";
/// The least amount by which the timestamp of a retained value exceeds that of the value that it replaces, in microseconds. The
/// stamps in between are for wills, which must beat the old value and lose to the next.
pub const STAMP_STEP: u64 = 8;

pub(crate) const MIB: usize = 1 << 20;
/// Maximum size of the removals that are older than [`Config::removal_age`].
pub(crate) const OLD_REMOVALS_BYTES_MAX: usize = 16 * MIB;
/// Maximum size of the cached retained values.
pub(crate) const CACHED_VALUES_BYTES_MAX: usize = 192 * MIB;
/// Maximum number and size of records, which do not count as retained values.
pub(crate) const RECORDS_MAX: usize = 65_536;
pub(crate) const RECORDS_BYTES_MAX: usize = 64 * MIB;
/// Maximum size of the records that are replicas of MQTT sessions. They count apart, so that they crowd out no others.
pub(crate) const SESSION_REPLICAS_BYTES_MAX: usize = 32 * MIB;

/// The limits of a node. Sizes include the overhead of each entry.
#[derive(Debug, Clone)]
pub struct Config {
    /// Age at which a message is evicted from the writer's log and from the readers' copies.
    pub log_age: Duration,
    /// Size of the log of this node's own messages.
    pub log_bytes: usize,
    /// Maximum total size of the copies of other writers' messages.
    pub copies_bytes: usize,
    /// Maximum size of an index of evicted messages, which is kept to count lost messages exactly.
    /// The limit applies separately to this node's own log and to the copies.
    pub index_bytes: usize,
    /// Maximum number of stored retained values: those of topics that were written on this node, or all if it serves MQTT.
    pub values: usize,
    /// Maximum size of the stored retained values.
    pub values_bytes: usize,
    /// Maximum number of cached retained values. They are in memory only.
    pub cached_values: usize,

    /// The age from which the removal of a retained value may be forgotten. The newest 16 MiB of older ones are still kept.
    pub removal_age: Duration,
    /// Maximum total size of the listeners' queues. Above it, the longest queue drops its oldest entries.
    pub queue_bytes: usize,
    /// Maximum number of filters over all listeners of a node.
    pub filters: usize,
    /// Maximum number of writers that a node reads from. The same limit applies to the readers that it serves.
    pub peers: usize,

    /// A limit that applies separately to pending outgoing questions, pending incoming questions, responders, and
    /// messages that await acknowledgements.
    pub questions: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            log_age: Duration::from_secs(600),
            log_bytes: 32 * MIB,
            copies_bytes: 64 * MIB,
            index_bytes: 8 * MIB,
            values: 400_000,
            values_bytes: 256 * MIB,
            cached_values: 300_000,

            removal_age: Duration::from_hours(7 * 24),
            queue_bytes: 128 * MIB,
            filters: 16_384,
            peers: 256,

            questions: 1024,
        }
    }
}
