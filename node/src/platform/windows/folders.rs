//! Where settings and state are kept: below the user's profile, and below `C:\ProgramData` for all.

use std::{env, path::PathBuf};

use banyan_gossip::MeshName;

/// Where the settings of a mesh are looked for, in words.
pub(crate) const SETTINGS: &str = r"%APPDATA%\banyan\MESH.toml, else %PROGRAMDATA%\banyan\MESH.toml";

/// The user's state.
pub(crate) fn state() -> Option<PathBuf> {
    named("LOCALAPPDATA")
}

/// The user's settings.
pub(crate) fn settings() -> Option<PathBuf> {
    named("APPDATA")
}

/// The settings of all users.
pub(crate) fn settings_of_all() -> Option<PathBuf> {
    named("PROGRAMDATA")
}

/// The socket of the system's service. Windows has none.
pub(crate) const fn service_socket(_: &MeshName) -> Option<PathBuf> {
    None
}

fn named(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}
