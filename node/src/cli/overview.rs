//! The list of commands in `banyan --help`, grouped by job.

use std::fmt::Write;

use clap::Command;

/// The headings, each with its commands in order.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Getting started", &["run", "demo"]),
    ("Files", &["send", "transfers", "library", "open"]),
    ("Live streams", &["publish", "subscribe", "share", "tracks", "tree"]),
    ("Messaging", &["put", "listen", "ask", "answer", "event", "topics", "clients", "import"]),
    (
        "Monitoring and troubleshooting",
        &["status", "peers", "top", "events", "wait", "why", "repairs", "doctor", "dismiss", "debug", "bench"],
    ),
    (
        "Managing a node and its mesh",
        &["config", "key", "invite", "join", "leave", "forget", "tags", "capacity", "log"],
    ),
    ("Other", &["completions", "man", "version"]),
];
/// The width of the column of names.
const NAME_COLUMNS: usize = 12;

/// Gives `program` a help page that lists its commands in groups, which clap cannot do by itself.
pub(super) fn grouped(program: Command) -> Command {
    let heading = *program.get_styles().get_header();
    let mut page = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (group, names) in GROUPS {
        let _ = write!(page, "\n{heading}{group}:{heading:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(page, "  {:NAME_COLUMNS$} {about}", command.get_name());
        }
    }
    let _ = writeln!(page, "  {:NAME_COLUMNS$} Print this help, or the help of a command", "help");
    let _ = write!(page, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    program.help_template(page)
}

/// The options that `banyan run -h` lists, each with a description that fits on its line.
const COMMON_RUN_OPTIONS: [(&str, &str); 13] = [
    ("label", "This node's display name [default: the host name]"),
    ("mesh", "The name of the mesh to join [default: default]"),
    ("bootstrap", "Join through the node at HOST:PORT, if multicast does not reach it"),
    ("listen", "The address to listen on [default: port 22692, TCP and QUIC]"),
    ("key-file", "Admit only nodes that have this mesh key; see `banyan key new`"),
    ("join", "Join a mesh with a token from `banyan invite`"),
    ("open", "Run without a key, so that anyone on the network can join"),
    ("library", "Share the packages in this folder, and store downloads in it"),
    ("library-accept", "Accept files from `banyan send`: all, none, or a peer id"),
    ("http", "Serve the web UI, metrics and the API, as on 127.0.0.1:7070"),
    ("mqtt", "Serve MQTT clients, as on 127.0.0.1:1883"),
    ("data-dir", "Where the node stores its identity and state"),
    ("config", "Read settings from this file; see `banyan config init`"),
];

/// Replaces the help page of `banyan run` with one that fits on a screen. `--help` keeps the full page.
pub(super) fn with_short_run_help(program: Command) -> Command {
    program.mut_subcommand("run", |run| {
        let heading = *run.get_styles().get_header();
        let mut page =
            format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{heading}Common options:{heading:#}\n");
        for (name, text) in COMMON_RUN_OPTIONS {
            // An option is missing if its feature is not compiled in.
            let Some(option) = run.get_arguments().find(|option| option.get_long() == Some(name)) else { continue };
            let usage = match option.get_value_names().and_then(<[_]>::first) {
                _ if !option.get_action().takes_values() => format!("--{name}"),
                Some(value) => format!("--{name} <{value}>"),
                None => format!("--{name} <{}>", name.to_uppercase()),
            };
            let _ = writeln!(page, "  {usage:25}{text}");
        }
        page += "\nWithout options, the node starts a private mesh, and prints how to add other machines.\n\
                 Run `banyan run --help` for all options, with examples.";
        run.help_template(page)
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::command::Cli;

    #[test]
    fn the_short_help_of_run_fits_one_screen() {
        let help = |program: Command, flag| {
            program.try_get_matches_from(["banyan", "run", flag]).expect_err("it is help").to_string()
        };
        let (short, long) = (help(with_short_run_help(Cli::command()), "-h"), help(Cli::command(), "--help"));
        assert!(short.lines().count() <= 24 && short.lines().all(|line| line.chars().count() <= 100), "{short}");
        for (name, _) in COMMON_RUN_OPTIONS.iter().filter(|(name, _)| *name != "mqtt" || cfg!(feature = "mqtt")) {
            let option = format!("--{name}");
            let lists = |page: &&String| page.lines().any(|line| line.split_whitespace().next() == Some(&option));
            assert!([&short, &long].iter().all(lists), "{name}");
        }
        assert!(long.contains("--max-links") && !short.contains("--max-links"));
    }

    #[test]
    fn help_lists_every_command_once_and_send_among_the_first() {
        let page = grouped(Cli::command()).render_help().to_string();
        let lines = page.lines().take_while(|line| *line != "Options:");
        let mut listed: Vec<&str> = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
        assert!(listed[..3].contains(&"send"), "{page}");
        let program = Cli::command();
        let mut all: Vec<&str> = program.get_subcommands().map(Command::get_name).chain(["help"]).collect();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all, "{page}");
    }
}
