//! The limits of a server.

use std::time::Duration;

use banyan_topics::{Message, PROPERTIES_BYTES_MAX, Topics};

use crate::session::DeliveryKind;

/// The limits of one MQTT server.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of sessions, connected or not. At the limit, the session that has been disconnected longest is evicted.
    pub sessions: usize,
    /// Maximum number of connections that have not sent CONNECT. At the limit, the oldest is closed.
    pub unauthenticated: usize,
    /// Maximum number of subscriptions per session.
    pub subscriptions: usize,
    /// Largest payload of a client's message, in bytes. Each client may have one in its input.
    pub payload_bytes: usize,
    /// Longest time for which a session outlives its connection, in seconds; `u32::MAX` means forever.
    pub expiry_s: u32,
    /// Age above which a message is no longer delivered with QoS 0, unless it is retained.
    pub qos0_age: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            sessions: 4096,
            unauthenticated: 2048,
            subscriptions: 16_384,
            payload_bytes: 4 << 20,
            expiry_s: u32::MAX,
            qos0_age: Duration::from_secs(10),
        }
    }
}

impl Limits {
    /// Largest packet, in bytes: a message with the maximum payload, properties and topic.
    #[must_use]
    pub const fn packet_bytes(&self) -> usize {
        self.payload_bytes + PROPERTIES_BYTES_MAX + 2048
    }

    /// How a message from a log is delivered. One that is too old may be a command, which must not be carried out any more.
    pub(crate) fn kind_of(&self, topics: &Topics, message: &Message) -> DeliveryKind {
        if !message.is_retained() && topics.age(message) > self.qos0_age {
            DeliveryKind::Late
        } else {
            DeliveryKind::Live
        }
    }
}
