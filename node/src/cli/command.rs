//! The top level of the command line: the list of all commands.

use clap::{Parser, Subcommand};

use super::{
    args::Show, bench, config, control, debug, demo, doctor, key, library, open, peers, program, publish::Publish,
    repairs, run::Run, show, subscribe::Subscribe, top, topics, wait, watch::Read, why,
};

/// Send files, live streams and messages to many machines, through nodes that find each other.
#[derive(Debug, Parser)]
#[command(name = "banyan", version, max_term_width = 100, after_help = EXAMPLES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node on this machine until Ctrl-C.
    Run(Box<Run>),
    /// Publish standard input, a file or a camera as a track.
    Publish(Publish),
    /// Write a track to standard output.
    Subscribe(Subscribe),
    /// Share a screen, a window or a camera from a browser.
    #[cfg(feature = "video")]
    Share(super::share::ShareArgs),
    /// Publish a small message to a topic.
    Put(topics::put::Args),
    /// Subscribe to topics, and print their retained and new messages.
    Listen(topics::listen::Args),
    /// Send a request to other nodes, and print each node's reply.
    Ask(topics::ask::Args),
    /// Reply to requests by running a program.
    Answer(topics::answer::Args),
    /// Show this node's state and its problems.
    #[command(after_help = STATUS_EXAMPLES)]
    Status(Read),
    /// List the other nodes in the mesh.
    Peers(peers::Peers),
    /// List the tracks in the mesh.
    #[command(after_help = TRACKS_EXAMPLES)]
    Tracks(Read),
    /// Show this node's counters for topics, requests and MQTT.
    #[command(after_help = topics::EXAMPLES)]
    Topics(Read),
    /// List the MQTT clients of this node, or remove their sessions.
    #[command(after_help = topics::clients::EXAMPLES)]
    Clients(topics::clients::Clients),
    /// Copy the retained messages of mosquitto's database to a node.
    #[command(after_help = topics::import::EXAMPLES)]
    Import(topics::import::Args),
    /// Draw the relay tree of a track.
    Tree(show::Tree),
    /// Watch the mesh live: the tree, peers, tracks, rates, repairs.
    #[command(after_help = top::EXAMPLES)]
    Top(top::Args),
    /// Print events as they happen: joins, failures, parent changes, repairs.
    Events(show::Events),
    /// Wait until the node is ready, has peers, or sees a track.
    Wait(wait::Args),
    /// Diagnose problems with this machine, its node and its mesh.
    Doctor(doctor::Args),
    /// Dismiss a problem that does not clear by itself.
    Dismiss(super::dismiss::Args),
    /// Collect diagnostics for a bug report.
    #[command(subcommand)]
    Debug(debug::Command),
    /// Explain the state of a peer, or this node's place in a track's tree.
    Why(why::Args),
    /// List this node's recoveries from a lost parent, with causes and timings.
    Repairs(repairs::Args),
    /// Manage the mesh keys, which decide who can join.
    #[command(subcommand)]
    Key(key::Action),
    /// Print a token with which another machine joins: `banyan run --join TOKEN`.
    Invite(key::Invite),
    /// Broadcast a custom event to every node in the mesh.
    #[command(subcommand)]
    Event(control::EventAction),
    /// Set or remove this node's tags, which every node can see.
    #[command(subcommand)]
    Tags(control::TagsAction),
    /// Change how many nodes this node relays to.
    Capacity(control::CapacityArgs),
    /// Join a mesh by an invitation, or connect to a node by its address.
    Join(control::JoinArgs),
    /// Leave the mesh and shut the node down gracefully.
    #[command(after_help = control::LEAVE_EXAMPLES)]
    Leave(Show),
    /// Tell all nodes that a machine is gone for good.
    Forget(super::forget::Args),
    /// Change the running node's log level.
    #[command(subcommand)]
    Log(control::LogAction),
    /// Show the settings, or check or create a configuration file.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// List, download, install and share packages.
    Library(library::Library),
    /// Send files or folders to other nodes, and report the result for each.
    Send(library::Send),
    /// List the standing transfers and the nodes that have them, or withdraw one.
    Transfers(library::Transfers),
    /// Browse and download the mesh's packages in a web browser.
    Open(open::OpenArgs),
    /// Run a demo: start local nodes, stream to them, and kill some relays.
    Demo(demo::Args),
    /// Measure throughput and latency, on this machine or in a running mesh.
    #[command(subcommand)]
    Bench(bench::Bench),
    /// Write a completion script for a shell.
    Completions(program::CompletionsArgs),
    /// Write the manual pages.
    Man(program::ManArgs),
    /// Print the version.
    Version(program::VersionArgs),
}

const EXAMPLES: &str = "EXAMPLES:
  banyan demo                                     watch a demo on this machine
  banyan run                                      start a node; add others with the --join that it prints
  banyan send disk.img                            send a file or folder to every node
  ffmpeg … -f mpegts - | banyan publish cam/1     publish, on one machine
  banyan subscribe cam/1 | ffplay -               subscribe, on any other
  banyan put room/temperature 21.5 --retain       write to a topic, on any machine
  banyan listen 'room/#'                          read topics, on any other
  banyan library                                  list the packages in the mesh
  banyan open                                     the same in a browser

EXIT CODES:
  0 done, 1 internal error, 2 wrong usage, 3 not found, 4 no node answers, 5 denied, 6 timeout,
  7 conflict, 8 damaged data, 9 incomplete, 10 degraded";

const STATUS_EXAMPLES: &str = "EXAMPLES:
  banyan status
  banyan status --format json | jq .data.addresses
  banyan status --mesh lab

Each problem is listed with its remedy. `problem` marks an error, and `doubt` marks a warning.";

const TRACKS_EXAMPLES: &str = "EXAMPLES:
  banyan tracks
  banyan tracks --format json | jq -r '.data.tracks[].track'";

#[cfg(test)]
mod tests {
    use banyan_api::framing::Framing;
    use clap::CommandFactory;

    use std::{env, time::Duration};

    use super::*;
    use crate::{
        Mode, Start,
        cli::run::args::{Relay, parse_http},
    };

    fn parsed(line: &str) -> Result<Command, clap::Error> {
        Cli::try_parse_from(line.split(' ')).map(|cli| cli.command)
    }

    #[test]
    fn arguments_are_well_defined() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_shows_examples() {
        for command in Cli::command().get_subcommands() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("EXAMPLES"), "{}", command.get_name());
        }
    }

    #[test]
    fn commands_are_understood() {
        let Ok(Command::Publish(publish)) = parsed("banyan publish cam/1 --framing lines --mode reliable") else {
            panic!("it is a publication");
        };
        assert_eq!((publish.framing, publish.mode, publish.object_size), (Framing::Lines, Some(Mode::Reliable), None));
        let Ok(Command::Subscribe(subscribe)) = parsed("banyan subscribe cam/1 --from 7 --timeout 0.5") else {
            panic!("it is a subscription");
        };
        assert_eq!((subscribe.from, subscribe.timeout), (Some(Start::Id(7)), Some(Duration::from_millis(500))));
        let Ok(Command::Run(run)) = parsed("banyan run --mesh lab --listen /ip4/1.2.3.4/tcp/1 --listen b --no-mdns")
        else {
            panic!("it is a run");
        };
        assert_eq!((run.at.mesh.as_str(), run.listen.len(), run.no_mdns), ("lab", 2, true));
    }

    #[test]
    fn values_are_taken_as_people_write_them() {
        let Ok(Command::Run(run)) = parsed("banyan run --http localhost:7070 --relay Always --key-file ~/mesh.key")
        else {
            panic!("it is a run");
        };
        assert_eq!((run.http, run.relay), (parse_http("7070").ok(), Relay::Always));
        let home = env::home_dir().expect("there is one");
        assert_eq!(run.key_file, Some(home.join("mesh.key")));
        let error = parsed("banyan run --label studio.example.com").expect_err("it has dots").to_string();
        assert!(error.contains("; studio-example-com is"), "{error}");
    }

    #[test]
    fn nonsense_is_refused() {
        let lines = [
            "banyan publish a..b",
            "banyan publish a --framing words",
            "banyan publish a --object-size 0",
            "banyan publish a --mode fast",
            "banyan subscribe /a",
            "banyan subscribe a --from yesterday",
            "banyan subscribe a --timeout -1",
            "banyan run --label a/b",
            "banyan run --http :7070",
            "banyan run --http studio:7070",
            "banyan run --capacity 70000",
            "banyan run --max-depth 0",
            "banyan run --rule cam/*",
            "banyan status --format xml",
            "banyan status --mesh a/b",
            "banyan fly",
        ];
        for line in lines {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
