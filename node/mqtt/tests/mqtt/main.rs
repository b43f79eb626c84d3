//! The MQTT server of one node, driven by hand.

mod bounds;
mod kit;
mod sessions;
