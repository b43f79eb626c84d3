//! Libraries of several nodes on real sockets and disks.

mod as_they_are;
mod copies;
mod faults;
mod fetching;
mod folders;
mod keeping;
mod liar;
mod liars;
mod nodes;
mod pushing;
mod random;
