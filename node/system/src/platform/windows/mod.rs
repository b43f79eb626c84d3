//! Windows 10 and later. `unsafe` is forbidden here, so features that need the system's C API are left out.
//! docs/reference/windows.md lists them.

#[cfg(feature = "console")]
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
