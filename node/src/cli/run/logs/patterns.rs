//! The logs that a pattern matches, and the names of their tracks.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use banyan_gossip::{TrackName, name::TRACK_MAX};
use banyan_runtime::logfile::log_name;
use glob::MatchOptions;

/// Maximum number of files that one pattern may match.
const FILES_MAX: usize = 20_000;
/// The first part of every track's name.
const PREFIX: &str = "logs";

/// Logs by their paths, each with the names of its files that a pattern has matched.
pub(super) type Logs = BTreeMap<PathBuf, BTreeSet<String>>;

/// Checks a pattern of the setting `logs`.
pub(in crate::cli::run) fn parse(text: &str) -> Result<String, String> {
    glob::Pattern::new(text)
        .map_err(|error| format!("{}; write it as for a shell: /var/log/nginx/*.log", error.msg))?;
    if !Path::new(text).is_absolute() {
        return Err("write an absolute path: /var/log/nginx/*.log".to_owned());
    }
    Ok(text.to_owned())
}

/// The logs that `pattern` matches now, and what has kept the search from being complete.
///
/// Files that differ only by a date or a rotation's suffix are one log, whose path has neither.
pub(super) fn search(pattern: &str) -> (Logs, Option<String>) {
    let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
    let (mut logs, mut obstacle) = (Logs::new(), None);
    for (count, found) in glob::glob_with(pattern, options).into_iter().flatten().enumerate() {
        let path = match found {
            _ if count == FILES_MAX => return (logs, Some(format!("it matches more than {FILES_MAX} files"))),
            Ok(path) => path,
            Err(error) => {
                obstacle = Some(format!("cannot list {}: {}", error.path().display(), error.error()));
                continue;
            }
        };
        match (log_of(&path), path.to_str()) {
            // A collector on this machine would get its own output again, without end.
            (Some((log, _)), _) if is_collected(&log) || is_collected(&path) => {}
            (Some((log, name)), Some(_)) if path.is_file() => drop(logs.entry(log).or_default().insert(name)),
            (_, None) => obstacle = Some(format!("the name of {} is not UTF-8", path.display())),
            _ => {}
        }
    }
    (logs, obstacle)
}

/// Whether a collector writes the log at `path`, as its position file shows.
fn is_collected(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.position")).exists()
}

/// The log to which the file at `path` belongs by its name, and that name. `None` for an archive that cannot be read.
pub(super) fn log_of(path: &Path) -> Option<(PathBuf, String)> {
    let name = path.file_name()?.to_str()?;
    let is_archive = [".xz", ".zst", ".bz2", ".lz4", ".zip"].iter().any(|suffix| name.ends_with(suffix));
    if is_archive { None } else { Some((path.with_file_name(log_name(name)), name.to_owned())) }
}

/// The track of the log at `path` on the node `label`: `logs/LABEL/PATH`. A path that does not fit a track's name is adapted,
/// and gets a hash, so that two logs never share a track.
pub(super) fn track(label: &str, path: &Path) -> TrackName {
    let path = path.to_string_lossy().replace(std::path::MAIN_SEPARATOR, "/");
    if let Ok(track) = TrackName::new(&format!("{PREFIX}/{label}/{}", path.trim_start_matches('/'))) {
        return track;
    }
    let hash = &blake3::hash(path.as_bytes()).to_hex()[..8];
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '-' | '_');
    let plain: String = path.chars().map(|c| if is_plain(c) { c } else { '_' }).collect();
    let room = TRACK_MAX.saturating_sub(format!("{PREFIX}/{label}/-{hash}").len());
    let parts = plain[plain.len().saturating_sub(room)..].split('/').filter(|part| !part.trim_matches('.').is_empty());
    let adapted = format!("{PREFIX}/{label}/{}-{hash}", parts.collect::<Vec<_>>().join("/"));
    let hashed = || TrackName::new(&format!("{PREFIX}/{label}/{hash}")).expect("a label is valid in a track's name");
    TrackName::new(&adapted).unwrap_or_else(|_| hashed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_has_a_track_of_its_own() {
        let long = format!("/var/log/{}/app.log", "x".repeat(300));
        let paths =
            ["/var/log/a@b.log", "/var/log/a b.log", "/var/log/ä/../.log", &long, &long.replace("/var", "/opt")];
        let tracks: BTreeSet<_> = paths.iter().map(|path| track(&"h".repeat(32), Path::new(path))).collect();
        assert_eq!(tracks.len(), paths.len());
        assert_eq!(track("web", Path::new("/var/log/syslog")).as_str(), "logs/web/var/log/syslog");
        assert!(track("web", Path::new(paths[0])).as_str().starts_with("logs/web/var/log/a_b.log-"));
    }

    #[test]
    fn dated_and_rotated_files_are_one_log() {
        let folder = tempfile::tempdir().expect("a folder");
        for name in [
            "a.log",
            "a.log.1",
            "a.log.2.gz",
            "a.log.3.xz",
            "b-2027-01-03.log",
            "b-2027-01-04.log",
            ".c",
            "d.log",
            ".d.log.position",
        ] {
            std::fs::write(folder.path().join(name), "").expect("it is written");
        }
        let (logs, obstacle) = search(&format!("{}/*", folder.path().display()));
        let sizes: Vec<_> = logs.iter().map(|(log, files)| (log.clone(), files.len())).collect();
        assert_eq!((sizes, obstacle), (vec![(folder.path().join("a.log"), 3), (folder.path().join("b.log"), 2)], None));
    }
}
