//! One tree machine, driven by hand.

mod admission;
mod asking;
mod caution;
mod chains;
#[path = "../common/extended.rs"]
mod extended;
mod hostile;
mod kit;
mod rules;
mod sites;
mod volunteers;
mod withheld;
