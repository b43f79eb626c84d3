//! Reads a `mosquitto.conf` and the files that it includes, as mosquitto 2.0 does.

use std::{
    fs::{self, File},
    io::Read,
    path::{Component, Path, PathBuf},
};

use banyan_gossip::sort;
use banyan_system::text::to_utf8;

use super::options::{Mapping, Scope, classify};

/// Largest file, in bytes, and maximum number of files in a folder of `include_dir`.
const FILE_BYTES_MAX: u64 = 4 << 20;
const FILES_MAX: usize = 256;
/// Maximum number of lines with an option in all files.
const LINES_MAX: usize = 10_000;
/// The translated options whose values are paths, and those whose values begin with a number.
const PATHS: [&str; 6] = ["acl_file", "cafile", "certfile", "include_dir", "keyfile", "password_file"];
const NUMBERS: [&str; 5] = ["listener", "max_packet_size", "max_qos", "message_size_limit", "port"];

/// A line with an option.
#[derive(Debug, Clone)]
pub(super) struct Line {
    /// The file and the number of the line.
    pub(super) place: String,
    pub(super) name: String,
    pub(super) value: String,
    pub(super) mapping: Mapping,
}

/// The lines of one listener, or those of the whole broker.
#[derive(Debug, Default)]
pub(super) struct Section(pub(super) Vec<Line>);

#[derive(Debug, Default)]
pub(super) struct Conf {
    pub(super) broker: Section,
    /// The lines before the first `listener` of each file. They make a listener if they have `port` or `bind_address`.
    pub(super) default_listener: Section,
    /// Each begins with its line `listener`.
    pub(super) listeners: Vec<Section>,
    /// The paths that do not exist, each with the file or folder that is used instead.
    pub(super) found: Vec<(String, String)>,
    /// The folder of the main file.
    folder: PathBuf,
    lines: usize,
}

impl Section {
    /// The last line of the option `name`.
    pub(super) fn line(&self, name: &str) -> Option<&Line> {
        self.0.iter().rfind(|line| line.name == name)
    }

    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.line(name).map(|line| line.value.as_str())
    }

    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        self.line(name).map(|line| matches!(line.word(), "true" | "1"))
    }
}

impl Line {
    /// The first word of the value. For most options mosquitto ignores the rest.
    pub(super) fn word(&self) -> &str {
        self.value.split_whitespace().next().unwrap_or_default()
    }
}

/// Reads the file `path`. The error is a message for people.
pub(super) fn read(path: &Path) -> Result<Conf, String> {
    let folder = fs::canonicalize(path).ok().and_then(|path| Some(path.parent()?.to_owned()));
    let mut conf = Conf { folder: folder.unwrap_or_default(), ..Conf::default() };
    conf.read_file(path, true)?;
    Ok(conf)
}

impl Conf {
    /// The absolute path of what a line has `named`. A mosquitto in a container names the paths there, such as
    /// `/mosquitto/certs/ca.pem`. So if the path does not exist, its longest suffix is looked for in and beside the main file's
    /// folder.
    fn locate(&mut self, named: &str) -> String {
        let path = std::path::absolute(named).unwrap_or_else(|_| named.into());
        // A path that this user may not access is assumed to be right, and the later check reports that it cannot be read.
        if !matches!(path.try_exists(), Ok(false)) {
            return path.display().to_string();
        }
        let parts: Vec<_> = Path::new(named).components().filter(|part| matches!(part, Component::Normal(_))).collect();
        for first in 0..parts.len() {
            let end: PathBuf = parts[first..].iter().collect();
            // A bare name beside the folder is somebody else's, as `/etc/passwd` is for `/etc/mosquitto`.
            let beside = self.folder.parent().filter(|_| first + 1 < parts.len());
            for candidate in [Some(&*self.folder), beside].into_iter().flatten().map(|folder| folder.join(&end)) {
                if candidate.exists() {
                    let pair = (named.to_owned(), candidate.display().to_string());
                    if !self.found.contains(&pair) {
                        self.found.push(pair.clone());
                    }
                    return pair.1;
                }
            }
        }
        path.display().to_string()
    }

    fn read_file(&mut self, path: &Path, is_main: bool) -> Result<(), String> {
        let mut listener = None;
        for (text, number) in text_of(path)?.lines().map(str::trim).zip(1..) {
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let place = format!("{}:{number}", path.display());
            self.lines += 1;
            if self.lines > LINES_MAX {
                return Err(format!("{place}: there are more than {LINES_MAX} options"));
            }
            let (name, value) = text.split_once([' ', '\t']).unwrap_or((text, ""));
            let value = &without_comment(name, value);
            let (scope, mapping) = match name {
                "listener" | "port" | "bind_address" | "include_dir" => (Scope::Listener, Mapping::Translated),
                _ => classify(name, value.split_whitespace().next().unwrap_or_default()),
            };
            let mut line = Line { place, name: name.to_owned(), value: value.trim().to_owned(), mapping };
            if matches!(mapping, Mapping::Translated | Mapping::Unclear(_)) && line.value.is_empty() {
                return Err(format!("{}: {name} has no value", line.place));
            }
            if PATHS.contains(&name) {
                line.value = self.locate(&line.value);
            }
            // Other versions of mosquitto may apply the line to the latest listener of any file.
            if matches!(mapping, Mapping::Unclear(_))
                && listener != self.listeners.len().checked_sub(1)
                && let Some(latest) = self.listeners.last_mut()
            {
                latest.0.push(line.clone());
            }
            let is_per_listener = self.broker.flag("per_listener_settings") == Some(true);
            match name {
                "include_dir" if is_main => {
                    for included in files_in(Path::new(&line.value))? {
                        self.read_file(&included, false)?;
                    }
                }
                "include_dir" => self.broker.0.push(Line {
                    mapping: Mapping::Restricts(
                        "an included file includes no others in mosquitto 2.0, but may in other versions",
                    ),
                    ..line
                }),
                "listener" => {
                    listener = Some(self.listeners.len());
                    self.listeners.push(Section(vec![line]));
                }
                "port" | "bind_address" => self.default_listener.0.push(line),
                _ if scope == Scope::Broker || (scope == Scope::Security && !is_per_listener) => {
                    self.broker.0.push(line)
                }
                _ => match listener {
                    Some(index) => self.listeners[index].0.push(line),
                    None => self.default_listener.0.push(line),
                },
            }
        }
        Ok(())
    }
}

/// The value of the option `name` without a comment behind it. mosquitto reads a path up to the end of the line, other values
/// word by word between spaces, and a number as far as it has digits.
fn without_comment(name: &str, value: &str) -> String {
    if PATHS.contains(&name) {
        return value.to_owned();
    }
    let mut words: Vec<&str> = value.split(' ').filter(|word| !word.is_empty()).collect();
    if let Some(first) = words.first_mut().filter(|_| NUMBERS.contains(&name)) {
        *first = first.split_once('#').map_or(*first, |(number, _)| number.trim_end());
    }
    words.into_iter().take_while(|word| !word.is_empty() && !word.starts_with('#')).collect::<Vec<_>>().join(" ")
}

pub(super) fn text_of(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{} is larger than 4 MiB", path.display()));
    }
    let text = to_utf8(&bytes).ok_or_else(|| format!("{} is not valid UTF-16", path.display()))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The files `*.conf` in `folder`, in the order of mosquitto: that of the alphabet, with a capital before its small letter.
fn files_in(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let failed = |error| format!("cannot read {}: {error}", folder.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|extension| extension == "conf") {
            files.push(path);
        }
        if files.len() > FILES_MAX {
            return Err(format!("{} has more than {FILES_MAX} files", folder.display()));
        }
    }
    sort::by_cached_key(&mut files, |path| {
        path.to_string_lossy().bytes().map(|byte| (byte.to_ascii_uppercase(), byte)).collect::<Vec<_>>()
    });
    Ok(files)
}
