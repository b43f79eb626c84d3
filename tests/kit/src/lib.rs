//! What all of Banyan's tests share: seeds, skips, ports, deadlines and processes. `tests/README.md` says how to use it.

pub mod asynchronous;
#[cfg(unix)]
mod node;
mod ports;
#[cfg(unix)]
mod process;
mod seeds;
mod skip;
mod wait;

#[cfg(unix)]
pub use node::{Process, banyan, program};
pub use ports::{listen_address, reserve_port, reserve_socket};
#[cfg(unix)]
pub use process::{Running, next, signal};
pub use seeds::{Seeds, fresh_seeds, seeds};
pub use skip::{has_browser, has_tool, skip};
#[cfg(unix)]
pub use skip::{has_root, is_root};
pub use wait::{LIMIT, eventually, until};
