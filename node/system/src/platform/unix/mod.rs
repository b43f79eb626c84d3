//! Linux, macOS and their relatives.

pub(crate) mod console;
pub(crate) mod files;
pub(crate) mod folders;
pub(crate) mod local;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod signals;
pub(crate) mod supervisor;
pub(crate) mod users;
