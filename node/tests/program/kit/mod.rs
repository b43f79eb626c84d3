//! Nodes and browsers for the tests.

pub(crate) mod fleet;
pub(crate) mod process;
pub(crate) mod served;
pub(crate) mod webdriver;
