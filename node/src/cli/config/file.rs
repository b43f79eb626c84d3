//! Finding, reading and validating configuration files.

use std::{
    ffi::OsString,
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use banyan_gossip::MeshName;
use banyan_system::{
    platform::{files::check_secret, folders},
    text,
};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::settings::{Kind, Layer, SECRETS, Setting, settings};
use crate::{
    cli::render::one_line,
    client::{Exit, Failure, Outcome},
};

/// Largest configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The configuration file to read: `named`, or else the first default file that exists. An inaccessible default file is
/// skipped with a warning.
pub(super) fn find(named: Option<&Path>, mesh: &MeshName, warnings: &mut Vec<String>) -> Option<PathBuf> {
    let mut is_there = |path: &PathBuf| {
        path.try_exists().unwrap_or_else(|error| {
            warnings.push(format!("ignoring any settings in {}: {error}", path.display()));
            false
        })
    };
    if let Some(path) = named.map(Path::to_owned).or_else(|| user_file(mesh).filter(&mut is_there)) {
        return Some(path);
    }
    let shared = folders::settings_of_all().map(|folder| of_mesh(&folder, mesh)).filter(is_there)?;
    if folders::is_untrusted(&shared) {
        warnings.push(format!(
            "ignoring the settings in {}: another user owns the file, not the administrators",
            shared.display()
        ));
        return None;
    }
    Some(shared)
}

/// The path of the user's configuration file for `mesh`.
pub(super) fn user_file(mesh: &MeshName) -> Option<PathBuf> {
    Some(of_mesh(&folders::settings()?, mesh))
}

/// Whether `path` is in the folder of the settings for all users of this machine.
pub(super) fn is_shared(path: &Path) -> bool {
    let (Some(shared), Ok(path)) = (folders::settings_of_all(), std::path::absolute(path)) else { return false };
    path.starts_with(shared.join("banyan"))
}

fn of_mesh(folder: &Path, mesh: &MeshName) -> PathBuf {
    folder.join("banyan").join(format!("{mesh}.toml"))
}

/// Reads a configuration file. Fails on any key or value that `banyan run` does not accept, and on a secret that
/// other users can read.
pub(super) fn read(path: &Path) -> Outcome<Layer> {
    let mut bytes = Vec::new();
    let read =
        fs::File::open(path).and_then(|file| (&file).take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map(|_| file));
    let file = read.map_err(|error| {
        let exit = match error.kind() {
            std::io::ErrorKind::NotFound => Exit::NotFound,
            std::io::ErrorKind::PermissionDenied => Exit::Denied,
            _ => Exit::Usage,
        };
        let message = format!("cannot read the configuration file {}: {error}", path.display());
        let hint = match exit {
            Exit::Denied => "let the node's user read it: for the packaged service, chgrp banyan FILE; chmod 640 FILE",
            _ => "write one with `banyan config init`",
        };
        Failure::new(exit, message, hint)
    })?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let message = format!("the configuration file {} is larger than 65536 bytes", path.display());
        return Err(Failure::usage(message, "check that it is a configuration file; see `banyan config init`"));
    }
    let text = text::decode(&bytes).ok_or_else(|| {
        let message = format!("the configuration file {} is neither UTF-8 nor UTF-16", path.display());
        Failure::usage(message, "save it as UTF-8")
    })?;
    let layer = parse(&text, &path.display().to_string())?;
    if let Some(key) = secret_in(&layer) {
        check_secret(&file, path).map_err(|reason| {
            let message = format!("the configuration file {} has a secret in {key}, but {reason}", path.display());
            let hint = "for the packaged service, put secrets into /etc/default/banyan, with mode 600; on Kubernetes, \
                into a Secret";
            Failure::usage(message, hint)
        })?;
    }
    Ok(layer)
}

/// The key of the first setting in `layer` that holds a secret.
fn secret_in(layer: &Layer) -> Option<&str> {
    let is_secret = |key: &str, values: &[OsString]| match key {
        "source" => values.iter().any(|source| has_login(&source.to_string_lossy())),
        _ => SECRETS.contains(&key),
    };
    layer.iter().find(|(key, values)| is_secret(key, values)).map(|(key, _)| key.as_str())
}

/// Whether `source` has a camera's credentials, before the host or, as some cameras expect them, in the path or the query.
fn has_login(source: &str) -> bool {
    let source = source.to_lowercase();
    let Some((_, address)) = source.split_once("rtsp://") else { return false };
    ["@", "auth=", "key=", "pass=", "passwd=", "password=", "pw=", "pwd=", "secret=", "token="]
        .iter()
        .any(|sign| address.contains(sign))
}

/// Parses the `text` of a configuration file. `name` identifies the file in errors.
pub(super) fn parse(text: &str, name: &str) -> Outcome<Layer> {
    let table = DeTable::parse(text).map_err(|error| {
        let line = error.span().map_or(1, |span| text[..span.start].lines().count().max(1));
        Failure::usage(
            format!("{name}, line {line}: {}", one_line(error.message())),
            "it is a TOML file of KEY = VALUE, with quotes around text",
        )
    })?;
    let settings = settings();
    let mut layer = Layer::new();
    for (key, value) in table.get_ref() {
        let key: &str = key.get_ref();
        let setting =
            settings.iter().find(|setting| setting.key == key).ok_or_else(|| unknown_key(name, key, &settings))?;
        let place = format!("{name}: {key}");
        // A number may be a password or a name, so it is taken as it is written: `1.50` is not `1.5`.
        let written = values(setting.kind, value, Some(text));
        if written.is_some_and(|written| setting.clone().set(&mut layer, written, Some(&place)).is_ok()) {
            continue;
        }
        let values = values(setting.kind, value, None).ok_or_else(|| {
            let wanted = match setting.kind {
                Kind::Switch => "true or false",
                Kind::One => "one value",
                Kind::Many => "a list of values",
            };
            Failure::usage(format!("{place} takes {wanted}"), format!("it is: {}", setting.help))
        })?;
        setting.clone().set(&mut layer, values, Some(&place))?;
    }
    Ok(layer)
}

/// Converts a TOML `value` to a setting's values. `None` if its type does not match `kind`. Numbers are spelt as in the
/// text of the `file`, or without one in plain decimal digits.
fn values(kind: Kind, value: &Spanned<DeValue<'_>>, file: Option<&str>) -> Option<Vec<OsString>> {
    let scalar = |value: &Spanned<DeValue<'_>>| match (value.get_ref(), file) {
        (DeValue::String(text), _) => Some(OsString::from(&**text)),
        (DeValue::Integer(_) | DeValue::Float(_), Some(file)) => file.get(value.span()).map(Into::into),
        (DeValue::Integer(number), None) => {
            Some(i64::from_str_radix(number.as_str(), number.radix()).ok()?.to_string().into())
        }
        (DeValue::Float(number), None) => Some(number.as_str().parse::<f64>().ok()?.to_string().into()),
        (DeValue::Boolean(on), _) if kind == Kind::Switch => Some(on.to_string().into()),
        (DeValue::Boolean(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_), _) => None,
    };
    match (kind, value.get_ref()) {
        (Kind::Many, DeValue::Array(items)) => items.iter().map(scalar).collect(),
        _ => Some(vec![scalar(value)?]),
    }
}

fn unknown_key(name: &str, key: &str, settings: &[Setting]) -> Failure {
    let key: String = key.chars().take(64).collect();
    let near = text::nearest(&key, settings.iter().map(|setting| &*setting.key));
    let hint = match (&*key, near) {
        ("key", _) => {
            "it is a secret, and settings can be displayed: put the key in a file, and set key-file".to_owned()
        }
        ("join", _) => "set the variable BANYAN_JOIN instead, or run `banyan join INVITATION` once".to_owned(),
        ("rtmp-key", _) => "set the variable BANYAN_RTMP_KEY instead".to_owned(),
        (_, Some(near)) => format!("did you mean {near}?"),
        (_, None) => "list all settings with `banyan config init -`".to_owned(),
    };
    Failure::usage(format!("{name}: unknown key {key:?}"), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fails(text: &str) -> (String, String) {
        let view = parse(text, "x.toml").expect_err("it is wrong").view;
        (view.message, view.hint.unwrap_or_default())
    }

    #[test]
    fn files_hold_values_of_their_kinds() {
        let text = "capacity = 4\nno-mdns = true\nbootstrap = [\"a:1\", \"b:2\"]\nlisten = \"/ip4/1.2.3.4/tcp/1\"\ntag = [\"a=b\"]";
        let layer = parse(text, "x.toml").expect("it is valid");
        assert_eq!(layer["capacity"], ["4"]);
        assert_eq!(layer["no-mdns"], ["true"]);
        assert_eq!(layer["bootstrap"], ["a:1", "b:2"]);
        assert_eq!(layer["listen"], ["/ip4/1.2.3.4/tcp/1"]);
        assert_eq!(parse("", "x.toml").expect("nothing is fine").len(), 0);
    }

    #[test]
    fn numbers_stay_as_they_are_written_where_text_is_wanted() {
        for written in ["1.50", "1e3", "1_000", "0x1F", "+7", "123456789012345678901234567890"] {
            let layer = parse(&format!("http-password = {written}"), "x.toml").expect("it is valid");
            assert_eq!(layer["http-password"], [written]);
        }
        for (written, number) in [("1_000", "1000"), ("0x1F", "31"), ("4.0", "4")] {
            assert_eq!(parse(&format!("capacity = {written}"), "x.toml").expect("it is valid")["capacity"], [number]);
        }
    }

    #[test]
    fn what_is_wrong_with_a_file_is_said() {
        let (message, hint) = fails("capcity = 4");
        assert_eq!((message.as_str(), hint.as_str()), ("x.toml: unknown key \"capcity\"", "did you mean capacity?"));
        assert_eq!(fails("max_links = 4").1, "did you mean max-links?");
        assert!(fails("something-else = 4").1.contains("config init"));
        assert!(fails("capacity = \"many\"").0.starts_with("x.toml: capacity: invalid value 'many'"));
        assert!(fails("capacity = [4]").0.contains("capacity takes one value"));
        assert!(fails("no-mdns = 2").0.contains("true or false"));
        assert!(fails("no-mdns = [true]").0.contains("true or false"));
        assert!(fails("rtmp-key = \"x\"").1.contains("BANYAN_RTMP_KEY"));
        assert!(fails("key = \"x\"").1.contains("key-file"));
        assert!(fails("\n\ncapacity = = 4").0.starts_with("x.toml, line 3: "));
        assert!(fails("exit-with-stdin = true").0.contains("unknown key"));
        assert!(fails("[capacity]\nn = 1").0.contains("takes one value"));
    }
}
