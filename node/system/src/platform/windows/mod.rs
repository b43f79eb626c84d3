//! Windows 10 and later. `unsafe` is forbidden here, so features that need the system's C API are left out.
//! docs/reference/windows.md lists them.

#[cfg(feature = "net")]
pub(crate) mod console;
pub(crate) mod files;
pub(crate) mod folders;
pub(crate) mod local;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod signals;
pub(crate) mod supervisor;
pub(crate) mod users;
