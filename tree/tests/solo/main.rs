//! One tree machine, driven by hand.

mod admission;
mod asking;
mod caution;
mod chains;
mod hostile;
mod kit;
mod rules;
mod sites;
mod volunteers;
mod withheld;
