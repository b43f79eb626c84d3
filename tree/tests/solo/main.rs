//! One tree machine, driven by hand.

mod admission;
mod asking;
mod chains;
mod hostile;
mod kit;
mod rules;
mod stripes;
mod volunteers;
mod withheld;
