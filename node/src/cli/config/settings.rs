//! The settings of `banyan run`. The command's arguments define all names, types, defaults and help texts. Values from
//! flags, the environment and the file go through the same parser.

use std::{
    collections::BTreeMap,
    env,
    ffi::{OsStr, OsString},
};

use banyan_system::text;
use clap::{
    Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches,
    builder::{OsStringValueParser, Resettable},
    parser::ValueSource,
};

use crate::{
    cli::{run::Run, usage},
    client::{Failure, Outcome},
    views::control::{self, Config},
};

/// The settings that a reload can change while the node runs.
const RELOADABLE: [&str; 6] = ["bootstrap", "capacity", "log", "rule", "site", "tag"];
/// Arguments that may be set in the environment but not in the configuration file: that file's own path, and secrets.
const NOT_IN_FILES: [&str; 4] = ["config", "join", "key", "rtmp-key"];
/// The settings whose values are secret. They are never displayed, are hidden on the command line, and need a private file.
pub(crate) const SECRETS: [&str; 6] = ["http-password", "join", "key", "mqtt-password", "rtmp-key", "share-key"];
/// Arguments that exist only as flags.
const FLAGS_ONLY: [&str; 2] = ["exit-with-stdin", "help"];
/// The prefix of the environment variables.
const VARIABLE_PREFIX: &str = "BANYAN_";
/// Maximum number of warnings about unknown environment variables.
const UNKNOWN_MAX: usize = 16;

/// One setting.
#[derive(Debug, Clone)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) help: String,
    pub(super) kind: Kind,
    pub(super) value_name: String,
    pub(super) default: Vec<String>,
    id: String,
}

/// The type of a setting's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Switch,
    One,
    Many,
}

/// The values of settings by key, from one source: the flags, the environment, or a file.
pub(crate) type Layer = BTreeMap<String, Vec<OsString>>;

/// Every setting, in the order of the help.
pub(super) fn settings() -> Vec<Setting> {
    arguments().into_iter().filter(Setting::is_in_files).collect()
}

/// All settings, plus the arguments that may be set only by a flag or in the environment.
pub(super) fn arguments() -> Vec<Setting> {
    let run = Run::augment_args(Command::new("run"));
    run.get_arguments().filter_map(Setting::of).filter(|setting| !FLAGS_ONLY.contains(&&*setting.key)).collect()
}

impl Setting {
    fn of(arg: &Arg) -> Option<Self> {
        Some(Self {
            key: arg.get_long()?.to_owned(),
            help: arg.get_help().map(ToString::to_string).unwrap_or_default(),
            kind: match arg.get_action() {
                ArgAction::SetTrue => Kind::Switch,
                ArgAction::Append => Kind::Many,
                _ => Kind::One,
            },
            value_name: arg
                .get_value_names()
                .and_then(|names| names.first())
                .map(ToString::to_string)
                .unwrap_or_default(),
            default: arg.get_default_values().iter().map(|value| value.to_string_lossy().into_owned()).collect(),
            id: arg.get_id().to_string(),
        })
    }

    /// The name of the setting's environment variable.
    pub(super) fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.key.to_uppercase().replace('-', "_"))
    }

    /// Whether a reload can change this setting while the node runs.
    pub(super) fn is_live(&self) -> bool {
        RELOADABLE.contains(&&*self.key)
    }

    /// Whether the configuration file may hold this setting.
    pub(super) fn is_in_files(&self) -> bool {
        !NOT_IN_FILES.contains(&&*self.key)
    }

    /// Strips surrounding spaces and quotes from the `given` values, and drops empty ones. An empty result means "not set".
    fn values(&self, given: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
        let clean = |value: OsString| match value.into_string() {
            Ok(text) if self.key == "rule" => rules(&text),
            Ok(text) => vec![unquoted(&text).into()],
            Err(path) => vec![path],
        };
        given.into_iter().flat_map(clean).filter(|value| !value.is_empty()).collect()
    }

    /// Converts `values` to command line arguments, such as `--key=value`.
    fn words(&self, values: &[OsString]) -> Vec<OsString> {
        let flag = OsString::from(format!("--{}", self.key));
        let with = |value: &OsString| [&*flag, OsStr::new("="), value].into_iter().collect();
        match self.kind {
            Kind::Switch => values.iter().filter(|value| *value == "true").map(|_| flag.clone()).collect(),
            Kind::One | Kind::Many => values.iter().map(with).collect(),
        }
    }

    /// Validates the `given` values and adds them to `layer`. `place` names their source in error messages.
    pub(super) fn set(
        self,
        layer: &mut Layer,
        given: impl IntoIterator<Item = OsString>,
        place: Option<&str>,
    ) -> Outcome {
        let mut values = self.values(given);
        if self.kind == Kind::Switch {
            values = values.iter().map(|value| self.switch(value, place)).collect::<Outcome<_>>()?;
        }
        if values.is_empty() {
            return Ok(());
        }
        let words = [OsString::from("banyan"), "run".into()].into_iter().chain(self.words(&values));
        strict_parser().try_get_matches_from(words).map_err(|error| match place {
            Some(place) => usage::failure(&error).context(place),
            None => usage::failure(&error),
        })?;
        layer.insert(self.key, values);
        Ok(())
    }

    fn switch(&self, value: &OsStr, place: Option<&str>) -> Outcome<OsString> {
        match value.to_string_lossy().to_lowercase().as_str() {
            "1" | "true" | "yes" | "on" => Ok("true".into()),
            "0" | "false" | "no" | "off" => Ok("false".into()),
            _ => {
                let message = format!("{} takes true or false", place.unwrap_or(&self.key));
                Err(Failure::usage(message, format!("it is: {}", self.help)))
            }
        }
    }

    /// The setting as a comment for a template file: help text, type and default.
    pub(super) fn template_entry(&self) -> String {
        let quoted = |text: &str| format!("\"{text}\"");
        let value = match (self.kind, self.default.first()) {
            (Kind::Switch, _) => "true".to_owned(),
            (Kind::One, Some(default)) => quoted(default),
            (Kind::One, None) if self.value_name == "N" => "8".to_owned(),
            (Kind::One, None) => quoted(&self.value_name),
            (Kind::Many, _) => format!("[{}]", quoted(&self.value_name)),
        };
        let live = if self.is_live() { ". Reloaded on SIGHUP" } else { "" };
        format!("# {}{live}\n#{} = {value}\n", self.help, self.key)
    }
}

/// Strips surrounding spaces and one pair of quotes, which `docker --env-file` leaves in place.
fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    inner.unwrap_or(text).trim()
}

/// Splits a text into rules at semicolons. A `publish=` or `subscribe=` after a semicolon belongs to the previous rule.
fn rules(text: &str) -> Vec<OsString> {
    let mut rules: Vec<String> = Vec::new();
    for part in unquoted(text).split([';', '\n']).map(str::trim).filter(|part| !part.is_empty()) {
        match rules.last_mut() {
            Some(rule) if part.starts_with("publish=") || part.starts_with("subscribe=") => {
                rule.push(' ');
                rule.push_str(part);
            }
            _ => rules.push(part.to_owned()),
        }
    }
    rules.into_iter().map(OsString::from).collect()
}

/// The parser for the first pass. It leaves the values of `banyan run` unparsed, so that they can be merged with the
/// environment and the configuration file.
pub(crate) fn lenient(command: Command) -> Command {
    let text = |arg: Arg| match arg.get_action() {
        ArgAction::Set | ArgAction::Append => arg.env(Resettable::Reset).value_parser(OsStringValueParser::new()),
        _ => arg,
    };
    ignore_empty_variables(command).mut_subcommand("run", |run| run.mut_args(text))
}

/// Ignores empty environment variables, which compose files and environment files often contain.
fn ignore_empty_variables(command: Command) -> Command {
    let is_empty = |name: &OsStr| env::var_os(name).is_some_and(|value| value.to_string_lossy().trim().is_empty());
    let command = command.mut_args(|arg| match arg.get_env() {
        Some(name) if is_empty(name) => arg.env(Resettable::Reset),
        _ => arg,
    });
    command.mut_subcommands(ignore_empty_variables)
}

/// The parser for the second pass. It validates every value of `banyan run`, and ignores the environment.
fn strict_parser() -> Command {
    let run = Run::augment_args(Command::new("run")).mut_args(|arg| arg.env(Resettable::Reset));
    Command::new("banyan").subcommand(run)
}

/// The flags of `banyan run`, as [`lenient`] parsed them.
pub(crate) fn flags(given: &ArgMatches) -> Outcome<Flags> {
    let mut layer = Layer::new();
    for setting in arguments() {
        if given.value_source(&setting.id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let values: Vec<OsString> = match setting.kind {
            Kind::Switch => vec!["true".into()],
            _ => given.get_raw(&setting.id).into_iter().flatten().map(OsStr::to_owned).collect(),
        };
        setting.set(&mut layer, values, None)?;
    }
    Ok(Flags { layer, exit_with_stdin: given.get_flag("exit_with_stdin") })
}

/// The command line of `banyan run`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Flags {
    layer: Layer,
    exit_with_stdin: bool,
}

/// The settings from the environment.
pub(super) fn environment(variable: impl Fn(&str) -> Option<OsString>) -> Outcome<Layer> {
    let mut layer = Layer::new();
    for setting in arguments() {
        let name = setting.variable();
        let Some(value) = variable(&name) else { continue };
        let values = match (setting.kind, value.to_str()) {
            // Lists are split at commas, except rules, which can contain commas.
            (Kind::Many, Some(text)) if setting.key != "rule" => {
                unquoted(text).split(',').map(OsString::from).collect()
            }
            _ => vec![value],
        };
        setting.set(&mut layer, values, Some(&name))?;
    }
    Ok(layer)
}

/// A warning for each variable that looks like a setting but is unknown.
pub(super) fn unknown_variable_warnings(names: impl Iterator<Item = OsString>) -> Vec<String> {
    let known: Vec<String> = arguments().iter().map(Setting::variable).collect();
    let unknown = |name: OsString| {
        let name = name.into_string().ok()?;
        let rest = name.strip_prefix(VARIABLE_PREFIX).filter(|_| !known.contains(&name))?;
        if is_kubernetes_variable(rest) {
            return None;
        }
        let near = text::nearest(rest, known.iter().map(|known| &known[VARIABLE_PREFIX.len()..]));
        let hint = near.map_or_else(
            || "list all settings with `banyan config init -`".to_owned(),
            |near| format!("did you mean {VARIABLE_PREFIX}{near}?"),
        );
        Some(format!("the variable {} sets nothing: {hint}", name.chars().take(64).collect::<String>()))
    };
    names.filter_map(unknown).take(UNKNOWN_MAX).collect()
}

/// Whether Kubernetes generates the variable `name` for a service called `banyan` or `banyan-…`.
fn is_kubernetes_variable(name: &str) -> bool {
    let name = format!("_{name}");
    ["_SERVICE_HOST", "_PORT"].iter().any(|end| name.ends_with(end))
        || name.contains("_SERVICE_PORT")
        || ["_TCP", "_UDP", "_SCTP"].iter().any(|protocol| name.contains("_PORT_") && name.contains(protocol))
}

/// Merges the layers (flags over environment over file), and records the source of each setting.
pub(super) fn resolve(flags: &Flags, environment: &Layer, file: &Layer) -> Outcome<(Run, Vec<control::Setting>)> {
    let places = [("flag", &flags.layer), ("environment", environment), ("file", file)];
    let first = |key: &str| places.iter().position(|(_, layer)| layer.contains_key(key));
    // These settings all select the mesh key, so only those of the layer with the highest priority count.
    let is_open = first("open").is_some_and(|place| places[place].1["open"] == ["true"]);
    let rivals = if is_open { &["key", "key-file", "open"][..] } else { &["key", "key-file"] };
    let strongest = rivals.iter().filter_map(|key| first(key)).min();
    let is_overridden = |key: &str| rivals.contains(&key) && first(key) != strongest;
    let mut words = vec![OsString::from("banyan"), "run".into()];
    let mut origins = BTreeMap::new();
    for setting in arguments().into_iter().filter(|setting| !is_overridden(&setting.key)) {
        if let Some((origin, layer)) = first(&setting.key).map(|place| places[place]) {
            words.extend(setting.words(&layer[&setting.key]));
            origins.insert(setting.key, origin);
        }
    }
    if flags.exit_with_stdin {
        words.push("--exit-with-stdin".into());
    }
    let mut matches = strict_parser().try_get_matches_from(words).map_err(|error| usage::failure(&error))?;
    let (_, given) = matches.remove_subcommand().expect("the words are those of `banyan run`");
    let run = Run::from_arg_matches(&given).map_err(|error| usage::failure(&error))?;
    let shown = |setting: Setting| {
        let values = match setting.kind {
            Kind::Switch => vec![given.get_flag(&setting.id).to_string()],
            _ if SECRETS.contains(&&*setting.key) => {
                given.get_raw(&setting.id).map(|_| "set".to_owned()).into_iter().collect()
            }
            _ => given
                .get_raw(&setting.id)
                .into_iter()
                .flatten()
                .map(|value| text::without_logins(&value.to_string_lossy()).into_owned())
                .collect(),
        };
        control::Setting {
            values,
            origin: origins.get(&setting.key).copied().unwrap_or("default").to_owned(),
            live: setting.is_live(),
            key: setting.key,
        }
    };
    Ok((run, settings().into_iter().map(shown).collect()))
}

/// The settings of a node, with any warnings.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) run: Run,
    pub(crate) config: Config,
    pub(crate) warnings: Vec<String>,
}

/// Loads the settings from the command line, the environment and the configuration file.
pub(crate) fn load(flags: &Flags) -> Outcome<Loaded> {
    let environment = environment(|name| env::var_os(name))?;
    let (run, _) = resolve(flags, &environment, &Layer::new())?;
    let mut warnings = unknown_variable_warnings(env::vars_os().map(|(name, _)| name));
    let path = super::file::find(run.config.as_deref(), &run.at.mesh, &mut warnings);
    let file = path.as_deref().map(super::file::read).transpose()?.unwrap_or_default();
    let (run, settings) = resolve(flags, &environment, &file)?;
    Ok(Loaded { run, config: Config { file: path.map(|path| path.display().to_string()), settings }, warnings })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::command::Cli;

    fn flags(line: &str) -> Outcome<Flags> {
        let matches =
            lenient(Cli::command()).try_get_matches_from(line.split(' ')).map_err(|error| usage::failure(&error))?;
        super::flags(matches.subcommand_matches("run").expect("it is `banyan run`"))
    }

    fn layer(pairs: &[(&str, &[&str])]) -> Layer {
        pairs.iter().map(|(key, values)| ((*key).to_owned(), values.iter().map(OsString::from).collect())).collect()
    }

    fn set(name: &str, value: &str) -> Result<Layer, String> {
        environment(|asked| (asked == name).then(|| value.into())).map_err(|failure| failure.view.message)
    }

    #[test]
    fn flag_comes_before_environment_before_file_before_default() {
        let environment = layer(&[("capacity", &["2"]), ("label", &["env"]), ("no-mdns", &["true"])]);
        let file =
            layer(&[("capacity", &["3"]), ("label", &["file"]), ("max-links", &["9"]), ("bootstrap", &["a:1", "b:2"])]);
        let flags = flags("banyan run --capacity 1").expect("it is valid");
        let (run, settings) = resolve(&flags, &environment, &file).expect("it is valid");
        assert_eq!((run.capacity, run.max_links, run.no_mdns), (Some(1), Some(9), true));
        assert_eq!(run.label.map(|label| label.to_string()), Some("env".to_owned()));
        assert_eq!(run.bootstrap, ["a:1", "b:2"]);
        let origin =
            |key: &str| settings.iter().find(|setting| setting.key == key).map(|setting| setting.origin.as_str());
        let keys = ["capacity", "label", "max-links", "relay"];
        assert_eq!(keys.map(origin), [Some("flag"), Some("environment"), Some("file"), Some("default")]);
        let relay = settings.iter().find(|setting| setting.key == "relay").expect("it is a setting");
        assert_eq!(relay.values, ["when-asked"]);
    }

    #[test]
    fn environment_has_every_setting_under_its_name() {
        assert_eq!(set("BANYAN_BOOTSTRAP", "a:1, b:2"), Ok(layer(&[("bootstrap", &["a:1", "b:2"])])));
        let rules = ["a: publish=tag:b,tag:c", "*: publish=none"];
        assert_eq!(set("BANYAN_RULE", &rules.join("; ")), Ok(layer(&[("rule", &rules)])));
        assert_eq!(set("BANYAN_NO_MDNS", "1"), Ok(layer(&[("no-mdns", &["true"])])));
        assert!(set("BANYAN_CAPACITY", "many").is_err_and(|message| message.starts_with("BANYAN_CAPACITY: ")));
        assert!(set("BANYAN_NO_MDNS", "perhaps").is_err());
    }

    #[test]
    fn an_empty_value_sets_nothing_wherever_it_stands() {
        for setting in arguments() {
            assert_eq!(set(&setting.variable(), " "), Ok(Layer::new()), "{}", setting.key);
        }
        let (run, _) = resolve(
            &flags("banyan run --label= --join= --bootstrap=").expect("it is valid"),
            &layer(&[("label", &["env"])]),
            &super::super::file::parse("bootstrap = [\"\"]\ncapacity = \"\"\nmesh = \"\"", "x").expect("it is valid"),
        )
        .expect("it is valid");
        assert_eq!(run.label.map(|label| label.to_string()), Some("env".to_owned()));
        assert!(run.join.is_none() && run.bootstrap.is_empty() && run.capacity.is_none());
    }

    #[test]
    fn values_are_the_same_from_flags_environment_and_files() {
        let read = |text: &str| super::super::file::parse(text, "x").map_err(|failure| failure.view.message);
        let rules = ["cam/*: publish=tag:a subscribe=none", "*: publish=none"];
        let one = "cam/*: publish=tag:a; subscribe=none; *: publish=none;";
        assert_eq!(read(&format!("rule = \"{one}\"")), Ok(layer(&[("rule", &rules)])));
        assert_eq!(set("BANYAN_RULE", one), Ok(layer(&[("rule", &rules)])));
        // As docker hands over what stands in an environment file.
        assert_eq!(set("BANYAN_LABEL", "\"kitchen\"\r\n"), Ok(layer(&[("label", &["kitchen"])])));
        assert_eq!(read("label = \" kitchen\""), Ok(layer(&[("label", &["kitchen"])])));
        assert_eq!(read("no-mdns = \"yes\""), Ok(layer(&[("no-mdns", &["true"])])));
        for (flags, file) in [
            (flags("banyan run --bootstrap a:1,b:2"), "bootstrap = \"a:1,b:2\""),
            (flags("banyan run --bootstrap a:1 --bootstrap=b:2"), "bootstrap = [\"a:1\", \"b:2\"]"),
        ] {
            for (flags, file) in [(flags.expect("it is valid"), ""), (Flags::default(), file)] {
                let file = read(file).expect("it is valid");
                let (run, _) = resolve(&flags, &Layer::new(), &file).expect("it is valid");
                assert_eq!(run.bootstrap, ["a:1", "b:2"]);
            }
        }
    }

    #[test]
    fn a_key_and_a_key_file_say_the_same_and_the_stronger_counts() {
        let (key, file) = (layer(&[("key", &["k"])]), layer(&[("key-file", &["/f"])]));
        let resolved = |environment: &Layer, file: &Layer, line: &str| {
            let (run, _) = resolve(&flags(line).expect("it is valid"), environment, file).expect("it is valid");
            (run.key.is_some(), run.key_file)
        };
        assert_eq!(resolved(&key, &file, "banyan run"), (true, None));
        assert_eq!(resolved(&key, &file, "banyan run --key-file /g"), (false, Some("/g".into())));
        let open = layer(&[("open", &["true"])]);
        assert_eq!(resolved(&open, &Layer::new(), "banyan run --key-file /g"), (false, Some("/g".into())));
        assert_eq!(resolved(&layer(&[("open", &["false"])]), &file, "banyan run"), (false, Some("/f".into())));
        let both = key.into_iter().chain(file).collect();
        assert!(resolve(&Flags::default(), &both, &Layer::new()).is_err(), "one of them is meant");
    }

    #[test]
    fn unknown_variables_are_named_with_the_nearest_right_one() {
        let warnings = |names: &[&str]| unknown_variable_warnings(names.iter().map(OsString::from));
        let [listne, foo] = &warnings(&["BANYAN_LISTNE", "BANYAN_FOO_BAR", "BANYAN_LISTEN", "PATH"])[..] else {
            panic!("two of them are unknown");
        };
        assert!(listne.ends_with("BANYAN_LISTNE sets nothing: did you mean BANYAN_LISTEN?"), "{listne}");
        assert!(foo.contains("BANYAN_FOO_BAR") && foo.contains("config init"), "{foo}");
        let pod = ["BANYAN_SERVICE_HOST", "BANYAN_SERVICE_PORT_TCP", "BANYAN_PORT", "BANYAN_PORT_4001_TCP_ADDR"];
        assert!(warnings(&pod).is_empty());
        assert!(unknown_variable_warnings(arguments().iter().map(|setting| setting.variable().into())).is_empty());
    }

    #[test]
    fn live_settings_are_settings() {
        let settings = settings();
        assert!(RELOADABLE.iter().all(|key| settings.iter().any(|setting| setting.key == *key)));
        assert!(settings.iter().all(|setting| !setting.help.is_empty()));
    }
}
