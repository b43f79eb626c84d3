//! The node's log, on standard error.

use std::{
    env,
    io::{self, IsTerminal},
    sync::Arc,
};

use banyan_api::{control::LogControl, logs};
use banyan_system::text;
use clap::ValueEnum;
use tracing_subscriber::{EnvFilter, layer::SubscriberExt, reload, util::SubscriberInitExt};

use crate::client::{Failure, Outcome};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// The default log filter. `quinn_udp` warns of every packet to an address that leads nowhere, as some do behind any NAT.
pub(super) const DEFAULT: &str =
    "warn,libp2p_kad=error,quinn_udp=error,banyan_node=info,banyan_gossip=info,banyan_tree=info";

/// The accepted spellings of log levels, each with the level that it stands for.
const LEVELS: [(&str, &str); 21] = [
    ("off", "off"),
    ("none", "off"),
    ("quiet", "off"),
    ("silent", "off"),
    ("error", "error"),
    ("err", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("warn", "warn"),
    ("warning", "warn"),
    ("info", "info"),
    ("notice", "info"),
    ("debug", "debug"),
    ("verbose", "debug"),
    ("trace", "trace"),
    ("0", "off"),
    ("1", "error"),
    ("2", "warn"),
    ("3", "info"),
    ("4", "debug"),
    ("5", "trace"),
];

/// The crate names that are accepted as log targets. Names with a `_` need no entry, since they are always accepted.
const TARGETS: [&str; 10] = ["axum", "banyan", "hyper", "libp2p", "mio", "notify", "quinn", "rustls", "tokio", "yamux"];

/// Installs the logger, and returns a callback that replaces its filter.
pub(super) fn start(filter: Option<&str>, format: LogFormat) -> Outcome<LogControl> {
    let filter = parse(filter.unwrap_or(DEFAULT))
        .map_err(|message| Failure::usage(message, "write --log debug or --log warn,banyan_node=debug"))?;
    let (filter, handle) = reload::Layer::new(filter);
    let colours = io::stderr().is_terminal() && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let log = tracing_subscriber::fmt::layer().with_writer(logs::Log::default()).with_ansi(colours);
    let registry = tracing_subscriber::registry().with(filter);
    let started = match format {
        LogFormat::Text => registry.with(log).try_init(),
        LogFormat::Json => registry.with(log.json()).try_init(),
    };
    started.map_err(|error| Failure::bug(format!("cannot log: {error}")))?;
    Ok(Arc::new(move |filter| handle.reload(parse(filter)?).map_err(|error| error.to_string())))
}

fn parse(filter: &str) -> Result<EnvFilter, String> {
    let understood = normalise_filter(filter)?;
    let shown = || filter.chars().take(160).collect::<String>();
    let parsed = EnvFilter::builder().parse(understood);
    parsed.map_err(|error| format!("log filter {:?} is not valid: {error}", shown()))
}

/// Normalises a filter for `EnvFilter`, accepting common spellings of levels. A word that is neither a level nor a
/// target is refused. Targets that the filter does not mention still log errors.
pub(crate) fn normalise_filter(filter: &str) -> Result<String, String> {
    // Pass span and field filters through unchecked: they may contain any text.
    if filter.contains(['[', '{']) {
        return Ok(filter.to_owned());
    }
    let level = |word: &str| {
        let word = word.trim().to_lowercase();
        LEVELS.iter().find(|(known, _)| *known == word).map(|(_, level)| *level)
    };
    let wrong = |word: &str| {
        let word: String = word.chars().take(64).collect();
        let near = text::nearest(&word.to_lowercase(), LEVELS.iter().map(|(known, _)| *known));
        let near = near.map(|near| format!("; did you mean {near}?")).unwrap_or_default();
        format!("{word:?} is not a level: write off, error, warn, info, debug or trace{near}")
    };
    let (mut all, mut general) = (Vec::new(), false);
    for part in filter.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (target, word) = part.rsplit_once('=').unwrap_or(("", part));
        all.push(match (target.trim(), level(word)) {
            ("", Some(level)) => {
                general = true;
                level.to_owned()
            }
            ("", None) if !part.contains('=') && is_target(part) => part.to_owned(),
            (target, Some(level)) => format!("{target}={level}"),
            (_, None) => return Err(wrong(word)),
        });
    }
    if !general {
        all.insert(0, "error".to_owned());
    }
    Ok(all.join(","))
}

fn is_target(word: &str) -> bool {
    word.contains('_') || word.contains("::") || TARGETS.contains(&word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_understood_as_people_write_them() {
        for (typed, filter) in [
            ("warning", "warn"),
            (" WARN ", "warn"),
            ("verbose", "debug"),
            ("off", "off"),
            ("warn, banyan_node=Warning", "warn,banyan_node=warn"),
            // Errors of all others are logged too.
            ("banyan_node=debug", "error,banyan_node=debug"),
            ("libp2p_kad", "error,libp2p_kad"),
            ("hyper", "error,hyper"),
            ("banyan", "error,banyan"),
            ("libp2p", "error,libp2p"),
            ("", "error"),
            ("[span{a=1}]=debug", "[span{a=1}]=debug"),
        ] {
            assert_eq!(normalise_filter(typed).as_deref(), Ok(filter), "{typed:?}");
            assert!(parse(typed).is_ok(), "{typed:?}");
        }
        assert!(parse(DEFAULT).is_ok());
    }

    #[test]
    fn words_that_are_no_levels_are_refused() {
        for typed in ["wran", "loud", "a=b=c", "banyan_node=loud", "=b", "warn;info"] {
            assert!(parse(typed).is_err(), "{typed:?}");
        }
        assert!(normalise_filter("wran").is_err_and(|message| message.ends_with("did you mean warn?")));
    }
}
