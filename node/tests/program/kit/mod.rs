//! Nodes and browsers for the tests.

pub(crate) mod fleet;
pub(crate) mod process;
pub(crate) mod served;
#[cfg(feature = "video")]
pub(crate) mod stage;
pub(crate) mod webdriver;
