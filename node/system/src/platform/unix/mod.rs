//! Linux, macOS and their relatives.

pub mod console;
pub mod drain;
pub mod files;
pub mod folders;
pub mod local;
pub mod network;
pub mod process;
pub mod signals;
pub mod supervisor;
pub mod users;
