//! The list of commands in `banyan --help`, grouped by job.

use std::fmt::Write;

use clap::Command;

/// The headings, each with its commands in order.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Begin", &["run", "demo"]),
    ("Files", &["send", "library", "open"]),
    ("Live streams", &["publish", "subscribe", "share", "tracks", "tree"]),
    ("Small messages", &["put", "listen", "ask", "answer", "event", "topics", "clients"]),
    (
        "Watch, and find faults",
        &["status", "peers", "top", "events", "wait", "why", "repairs", "doctor", "dismiss", "debug", "bench"],
    ),
    ("Manage a node and its mesh", &["config", "key", "invite", "join", "leave", "tags", "capacity", "log"]),
    ("This program", &["completions", "man", "version"]),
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
    let _ = writeln!(page, "  {:NAME_COLUMNS$} Print this page, or that of a command", "help");
    let _ = write!(page, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    program.help_template(page)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::command::Cli;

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
