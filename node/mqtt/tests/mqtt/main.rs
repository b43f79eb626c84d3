//! The MQTT server of one node, driven by hand, and meshes of them in virtual time.

mod abandoned;
mod access;
mod bounds;
mod copies;
mod crashes;
mod device;
#[cfg(unix)]
mod differential;
mod durability;
mod failover;
mod group_faults;
mod groups;
mod handover;
mod kit;
mod mesh;
mod races;
mod random;
mod rights;
mod rolling;
mod saved;
mod sessions;
mod stalls;
mod wills;
