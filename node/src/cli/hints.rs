//! Hints for people who come from NATS or mosquitto, or who confuse tracks with topics.
//!
//! A command or flag of another tool is never an alias here. It is refused, and only the hint recognises it.

use std::ffi::OsString;

use banyan_topics::Filter;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use tokio_util::task::AbortOnDropHandle;

use crate::client::Client;

const PUT: &str = "`banyan put TOPIC VALUE` writes a message; `banyan publish TRACK` streams standard input or a file";
const LISTEN: &str = "`banyan listen FILTER` reads topics; `banyan subscribe TRACK` reads one track";

/// Words that are not commands here, and what to use instead.
const COMMANDS: &[(&str, &str)] = &[
    ("start serve server broker daemon agent up", "`banyan run` starts the node of this machine"),
    ("stop quit shutdown kill down", "`banyan leave` ends the node of this machine"),
    ("restart reload", "SIGHUP reloads a node's settings; `banyan leave` ends it, and `banyan run` starts it"),
    ("pub write set emit produce", PUT),
    ("sub read consume follow tail watch", LISTEN),
    ("request req rr query call", "`banyan ask NAME PAYLOAD` asks all nodes, or those of --to"),
    ("reply respond service micro", "`banyan answer NAME -- PROGRAM` answers requests"),
    (
        "ls list",
        "`banyan tracks`, `banyan peers` and `banyan library` list those; `banyan listen '#' --once` lists retained \
         messages",
    ),
    (
        "kv get",
        "`banyan put KEY VALUE --retain` stores a value, and `banyan listen KEY --once` reads it; `banyan library get` fetches a package",
    ),
    (
        "stream str jetstream js consumer con",
        "a track does not have to be created: use `banyan publish TRACK --keep 10m` and `banyan subscribe TRACK \
         --position FILE`",
    ),
    ("object obj", "`banyan send FILE` copies a file to other nodes"),
    (
        "context ctx connect",
        "a command talks to the node of this machine, or to that of --socket or --mesh; `banyan join HOST:PORT` joins another",
    ),
    ("info account", "`banyan status` shows this node"),
    ("members nodes", "`banyan peers` shows who is in the mesh"),
    ("rtt ping latency", "`banyan peers rtt` and `banyan peers ping PEER` measure round trips"),
    ("passwd", "`banyan run --mqtt-password-file FILE` reads a file of mosquitto_passwd"),
];

/// The commands (none: all), flags that they do not have, and what to use instead. The first line that fits counts.
const FLAGS: &[(&str, &str, &str)] = &[
    ("run", "-c --config-file", "use --config FILE; `banyan config from-mosquitto` translates a mosquitto.conf"),
    (
        "run",
        "-p --port -a --addr --net",
        "use --mqtt IP:PORT for MQTT clients, --http IP:PORT for programs, and --listen for other nodes",
    ),
    ("run", "-m --http_port", "use --http IP:PORT, or --metrics IP:PORT"),
    ("run", "-v -D -DV --verbose --debug", "use --log debug"),
    ("run", "-d --daemon", "a node stays in the foreground; `systemctl start banyan` runs it as a service"),
    ("run", "-n --name --server_name", "use --label NAME"),
    ("run", "--routes --cluster", "use --join INVITATION, or --key-file FILE with --bootstrap HOST:PORT"),
    ("run", "-j --js --jetstream", "retention is set per track: `banyan publish TRACK --keep 10m`"),
    ("run", "-s --store_dir", "use --data-dir DIR"),
    (
        "run",
        "--auth --token --user --pass",
        "use --http-token-file FILE for programs, and --mqtt-password for MQTT clients",
    ),
    ("publish", "-t --topic -m --message -r --retain -n --wait", PUT),
    ("subscribe", "-t --topic -v -C --count --once --raw --since", LISTEN),
    ("put", "-t --topic -m --message", "the topic and the message need no flags: banyan put TOPIC VALUE"),
    ("listen", "-t --topic", "the filters need no flag: banyan listen FILTER…"),
    ("put", "-r", "use --retain"),
    ("put", "-l --stdin-line", "use --lines"),
    ("put", "-f --file -s --stdin-file", "without a value the message is standard input: banyan put TOPIC <FILE"),
    ("put", "-n --null-message", "give '' as the value, or --remove to remove a retained message"),
    (
        "put publish",
        "-q --qos",
        "`banyan put --wait 1` returns when another node has the message; a track has --mode reliable",
    ),
    (
        "listen subscribe",
        "-q --qos",
        "there are no QoS levels: messages arrive once and in order, or a gap is reported",
    ),
    ("listen", "-C", "use --count N"),
    ("listen", "-W --wait", "use --timeout TIME"),
    ("listen", "-v --verbose", "topics are printed by default; --raw leaves them out"),
    ("listen", "--retained-only --last --last-per-subject", "use --once"),
    ("listen", "--all --from", "use --since 10m"),
    ("subscribe", "--all", "use --from oldest"),
    ("subscribe", "--last", "use --from newest"),
    (
        "listen subscribe",
        "--durable -c -i",
        "`banyan subscribe TRACK --position FILE` resumes from a checkpoint; `banyan listen --since 10m` replays \
         past messages",
    ),
    (
        "listen subscribe answer",
        "--queue",
        "MQTT clients share work by $share/GROUP/FILTER; `banyan ask --to` chooses who answers",
    ),
    ("answer", "--command --echo", "name the program last: banyan answer NAME -- PROGRAM"),
    ("", "--json -j -F -o --output", "commands that show something take --format json, or --format jsonl"),
    (
        "",
        "-s --server --host -p --port -L --url --context",
        "a command talks to the node of this machine, or to that of --socket or --mesh",
    ),
    (
        "",
        "-u --user --username -P --pw --password --creds --token",
        "a command needs no login: it runs as the node's user, or in its --socket-group",
    ),
];

fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

/// The hint for a command line that cannot be parsed, if its mistake is a known habit from another tool.
pub(super) fn hint(words: &[OsString], error: &clap::Error) -> Option<String> {
    let command = words.get(1)?.to_str()?;
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.as_str(),
        _ => "",
    };
    let (argument, value) = (context(ContextKind::InvalidArg), context(ContextKind::InvalidValue));
    let hint = match error.kind() {
        ErrorKind::InvalidSubcommand if context(ContextKind::InvalidSubcommand) == command => {
            COMMANDS.iter().find(|(names, _)| has(names, command))?.1
        }
        ErrorKind::UnknownArgument if argument.starts_with('-') => {
            let fits = |commands: &str| commands.is_empty() || has(commands, command);
            FLAGS.iter().find(|(commands, flags, _)| fits(commands) && has(flags, argument))?.2
        }
        ErrorKind::UnknownArgument if command == "publish" => PUT,
        ErrorKind::UnknownArgument if command == "put" => "put quotes around a message with spaces",
        ErrorKind::ValueValidation if argument.contains("TRACK") && value.contains(['#', '+', '*', '>']) => {
            let filter = as_filter(value).unwrap_or_else(|| value.to_owned());
            return Some(format!("a track has an exact name; topics have wildcards: banyan listen '{filter}'"));
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// A pattern with the wildcards of NATS or of a shell as a filter; `None` if it has none.
fn as_filter(pattern: &str) -> Option<String> {
    let separator = if pattern.contains('/') { '/' } else { '.' };
    if !pattern.split(separator).any(|level| matches!(level, "*" | "**" | ">")) {
        return None;
    }
    let levels = pattern.split(separator).map(|level| match level {
        "*" => "+",
        "**" | ">" => "#",
        level => level,
    });
    Some(levels.collect::<Vec<_>>().join("/"))
}

/// Prints which of a listener's filters are valid but probably not meant. The hints end when the result is dropped.
pub(super) fn check_filters(client: &Client, filters: &[Filter]) -> AbortOnDropHandle<()> {
    for filter in filters.iter().map(Filter::as_str) {
        if let Some(meant) = as_filter(filter) {
            eprintln!(
                "hint: {filter} has no wildcard; + stands for one level between slashes and # for all the rest, as in '{meant}'"
            );
        }
    }
    let (client, filters) = (client.clone(), filters.to_vec());
    AbortOnDropHandle::new(banyan_system::spawn(async move {
        let Ok(known) = client.known_tracks().await else { return };
        for track in known.tracks.iter().filter(|track| track.state == "live").map(|track| &track.track) {
            if filters.iter().any(|filter| filter.as_str() == track) {
                eprintln!(
                    "hint: {track} is a track, which `banyan subscribe {track}` reads; this listens to the topic of that name"
                );
            }
        }
    }))
}

/// Prints a hint if the `track` that nobody publishes is a topic with a last value or recent messages.
pub(super) async fn check_track(client: &Client, track: &str) {
    const MESSAGE: &[u8] = br#""kind":"message""#;
    let Ok(mut heard) = client.stream(&format!("/v1/topics?filter={track}&since=10m&once")).await else { return };
    while let Ok(Some(lines)) = heard.chunk().await {
        if lines.windows(MESSAGE.len()).any(|part| part == MESSAGE) {
            return eprintln!("hint: {track} is a topic, which `banyan listen {track}` reads");
        }
    }
}
