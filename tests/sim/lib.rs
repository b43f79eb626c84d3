//! A deterministic simulator: whole meshes of the program's own machines in one thread of virtual
//! time, with a network, disks and processes that fail as real ones do.
//!
//! [`world::World`] holds hosts and what is between them; [`check`] holds what must be true at every
//! step and at rest; [`scenarios`] are claims, each with a world that puts it to the test. The same
//! seed gives the same run, down to the last message, and a violation prints one line that shows it
//! again.

pub mod bounds;
pub mod check;
mod conn;
pub mod cost_plot;
mod costs;
mod data;
mod disk;
pub mod faults;
mod host;
mod keys;
pub mod liar;
mod links;
pub mod measure;
pub mod net;
pub mod plot;
mod processor;
pub mod queue;
pub mod scenarios;
pub mod sites;
pub mod sweep;
mod trace;
mod trunk;
mod uplink;
pub mod world;

/// Parses the seeds `A..B` of a command line, both included.
///
/// # Errors
/// A sentence for the person who typed them.
pub fn parse_seeds(text: &str) -> Result<std::ops::RangeInclusive<u64>, String> {
    let (first, last) = text.split_once("..").ok_or("write it as A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text:?}: {error}"));
    Ok(number(first)?..=number(last)?)
}
