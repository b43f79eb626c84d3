//! A node's MQTT server, for versions 3.1, 3.1.1 and 5 over TCP and WebSocket. Clients can read and write topics, and access
//! nothing else.

#[doc(inline)]
pub use banyan_broker::{Mqtt, MqttListenError};
