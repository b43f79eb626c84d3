//! The folders for settings and state: below the user's profile, or below `C:\ProgramData` for all users.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use banyan_gossip::MeshName;

use super::process::user_sid;

/// The search path for a mesh's settings file, as text for messages.
pub const SETTINGS: &str = r"%APPDATA%\banyan\MESH.toml, else %PROGRAMDATA%\banyan\MESH.toml";

/// The user's state folder.
pub fn state() -> Option<PathBuf> {
    named("LOCALAPPDATA")
}

/// The user's settings folder.
pub fn settings() -> Option<PathBuf> {
    named("APPDATA")
}

/// The system-wide settings folder.
pub fn settings_of_all() -> Option<PathBuf> {
    named("PROGRAMDATA")
}

/// Whether a file below [`settings_of_all`] was put there by another ordinary user, as Windows allows by default. Files
/// owned by the system, the administrators or this user are trusted. `false` if the owner cannot be determined.
pub fn is_untrusted(path: &Path) -> bool {
    const TRUSTED: [&str; 2] = ["S-1-5-18", "S-1-5-32-544"];
    const SCRIPT: &str =
        "(Get-Acl -LiteralPath $env:BANYAN_FILE).GetOwner([Security.Principal.SecurityIdentifier]).Value";
    let system = named("SystemRoot").unwrap_or_else(|| r"C:\Windows".into());
    let output = Command::new(system.join(r"System32\WindowsPowerShell\v1.0\powershell.exe"))
        .args(["-NoProfile", "-NonInteractive", "-Command", SCRIPT])
        .env("BANYAN_FILE", path)
        .stdin(Stdio::null())
        .output();
    let owner = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default();
    owner.starts_with("S-1-") && !TRUSTED.contains(&owner.as_str()) && user_sid() != Some(owner)
}

/// The socket of the system's service. Windows has none.
pub const fn service_socket(_: &MeshName) -> Option<PathBuf> {
    None
}

fn named(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}
