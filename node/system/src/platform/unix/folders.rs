//! Where settings and state are kept, by the XDG Base Directory Specification.

use std::{
    env,
    path::{Path, PathBuf},
};

use banyan_gossip::MeshName;

/// The search path for a mesh's settings file, as text for messages.
pub const SETTINGS: &str = "~/.config/banyan/MESH.toml, else /etc/banyan/MESH.toml";

/// The user's state folder: `$XDG_STATE_HOME`, else `~/.local/state`.
pub fn state() -> Option<PathBuf> {
    given_or_home(env::var_os("XDG_STATE_HOME").map(PathBuf::from), env::home_dir(), ".local/state")
}

/// The user's settings folder: `$XDG_CONFIG_HOME`, else `~/.config`.
pub fn settings() -> Option<PathBuf> {
    given_or_home(env::var_os("XDG_CONFIG_HOME").map(PathBuf::from), env::home_dir(), ".config")
}

/// The system-wide settings folder.
pub fn settings_of_all() -> Option<PathBuf> {
    Some("/etc".into())
}

/// Whether another ordinary user may have created a file below [`settings_of_all`]. Never on Unix: only root writes to `/etc`.
pub const fn is_untrusted(_: &Path) -> bool {
    false
}

/// The socket path of the system-wide service for `mesh`.
pub fn service_socket(mesh: &MeshName) -> Option<PathBuf> {
    Some(format!("/run/banyan/{mesh}.sock").into())
}

fn given_or_home(given: Option<PathBuf>, home: Option<PathBuf>, below: impl AsRef<Path>) -> Option<PathBuf> {
    let absolute = |path: &PathBuf| path.is_absolute();
    given.filter(absolute).or_else(|| Some(home.filter(absolute)?.join(below)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_those_of_the_environment_or_below_home() {
        let at = |state: Option<&str>, home: Option<&str>| {
            given_or_home(state.map(PathBuf::from), home.map(PathBuf::from), ".local/state")
        };
        assert_eq!(at(Some("/s"), Some("/h")), Some("/s".into()));
        assert_eq!(at(Some("s"), Some("/h")), Some("/h/.local/state".into()));
        assert_eq!(at(None, Some("/h")), Some("/h/.local/state".into()));
        assert_eq!(at(None, None), None);
    }
}
