//! The systems under test.

mod banyan;
mod certificate;
#[cfg(feature = "peers")]
mod gossipsub;
#[cfg(feature = "peers")]
mod iroh;
mod program;
mod relay_tree;
#[cfg(feature = "peers")]
mod zenoh;

use crate::system::System;

use self::{banyan::Banyan, program::Program, relay_tree::RelayTree};
#[cfg(feature = "peers")]
use self::{gossipsub::Gossipsub, iroh::Iroh, zenoh::Zenoh};

pub(crate) use self::{program::PROGRAM, relay_tree::chain};

/// What all others are compared with.
pub(crate) const REFERENCE: &str = "tls-tree";
/// What this is about.
pub(crate) const SUBJECT: &str = "banyan";

/// All of them, in the order of the tables.
pub(crate) static SYSTEMS: &[&dyn System] = &[
    &Banyan,
    &RelayTree { tls: true },
    &RelayTree { tls: false },
    #[cfg(feature = "peers")]
    &Zenoh { tls: true, star: false },
    #[cfg(feature = "peers")]
    &Zenoh { tls: true, star: true },
    #[cfg(feature = "peers")]
    &Zenoh { tls: false, star: false },
    #[cfg(feature = "peers")]
    &Zenoh { tls: false, star: true },
    #[cfg(feature = "peers")]
    &Iroh,
    #[cfg(feature = "peers")]
    &Gossipsub,
];

/// Those that take part only where every node has a host of its own.
static APART: [&dyn System; 1] = [&Program];

/// Finds a system by its name; the error lists what there is.
///
/// # Errors
/// A sentence for the person who gave the name.
pub(crate) fn find(name: &str) -> Result<&'static dyn System, String> {
    SYSTEMS.iter().copied().chain(APART).find(|system| system.name() == name).ok_or_else(|| {
        let names: Vec<_> = SYSTEMS.iter().map(|system| system.name()).collect();
        format!("no system is called {name:?}; there are {}", names.join(", "))
    })
}
