//! The arguments of the demo.

use std::path::PathBuf;

use banyan_system::text;
use clap::ValueEnum;

use crate::client::{Failure, Outcome};

/// Maximum number of nodes, limited because each is a process with its own sockets and threads.
const NODES_MAX: i64 = 64;
/// The maximum depth of the tree with `--capacity 1`, where the tree is a chain.
const DEPTH_MAX: u16 = 16;
/// Minimum number of nodes that stay alive: the publisher and two receivers.
const SURVIVORS_MIN: u16 = 3;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// How many nodes to start
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u16).range(3..=NODES_MAX))]
    pub(super) nodes: u16,
    /// The maximum number of children per node
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) capacity: u16,
    /// How many relays to kill; with two or more, the last one is the bootstrap node
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub(super) kill: u16,
    /// How the relays fail: killed with SIGKILL, or frozen with SIGSTOP, as in a network partition
    #[arg(long, value_name = "HOW", default_value = "kill")]
    pub(super) by: FailureMode,
    /// Objects generated per second
    #[arg(long, value_name = "N", default_value_t = 100, conflicts_with = "input", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) rate: u32,
    /// The size of each object in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 16 * 1024, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    pub(super) size: u32,
    /// What to stream [default: generated objects]
    #[arg(long, value_name = "FILE")]
    pub(super) input: Option<PathBuf>,
    /// How long to stream
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = parse_seconds)]
    pub(super) seconds: u32,
    /// The output format
    #[arg(long, default_value = "text")]
    pub(super) format: ReportFormat,
    /// Keep the folder with the logs of the nodes
    #[arg(long, hide = true)]
    pub(super) keep: bool,
}

/// How a relay fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum FailureMode {
    /// SIGKILL: the operating system closes the node's connections
    Kill,
    /// SIGSTOP: the node stops responding, but its connections stay open
    Freeze,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ReportFormat {
    /// Human-readable text, with trees
    Text,
    /// One JSON document; progress goes to standard error
    Json,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan demo
  banyan demo --nodes 20 --capacity 3 --kill 5 --seconds 20
  banyan demo --nodes 16 --capacity 3 --kill 1 --by freeze --rate 200 --size 1024
  banyan demo --input video.ts --seconds 30
  banyan demo --kill 3 --format json | jq .data.repair_ms

EXIT CODES:
  0 every surviving node received every byte, 9 something is missing";

/// Parses a duration of whole seconds, from 1 s to 1 h: `10`, `10s`, `2m`.
fn parse_seconds(text: &str) -> Result<u32, String> {
    let time = text::duration(text).filter(|time| time.subsec_nanos() == 0 && (1..=3600).contains(&time.as_secs()));
    let time = time.ok_or("expected a duration from 1 s to an hour, such as 10, 10s or 2m")?;
    Ok(u32::try_from(time.as_secs()).expect("an hour is short"))
}

impl Args {
    /// Validates the combination of arguments.
    pub(super) fn check(&self) -> Outcome {
        let killable = self.nodes.saturating_sub(SURVIVORS_MIN);
        if self.kill > killable {
            let message = format!("of {} nodes at most {killable} can be killed, not {}", self.nodes, self.kill);
            return Err(Failure::usage(message, "two receivers must survive: raise --nodes or lower --kill"));
        }
        if self.capacity == 1 && self.nodes > DEPTH_MAX + 1 {
            let message = format!("with --capacity 1 the tree is a chain, which has at most {} nodes", DEPTH_MAX + 1);
            return Err(Failure::usage(message, "use --capacity 2 or more"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::cli::command::{Cli, Command};

    fn accepted(line: &str) -> bool {
        let line = format!("banyan demo {line}");
        match Cli::try_parse_from(line.split_whitespace()).map(|cli| cli.command) {
            Ok(Command::Demo(args)) => args.check().is_ok(),
            _ => false,
        }
    }

    #[test]
    fn impossible_demos_are_refused_from_both_sides() {
        for possible in ["", "--nodes 3 --kill 0", "--nodes 12 --kill 9", "--nodes 17 --capacity 1", "--seconds 1m"] {
            assert!(accepted(possible), "{possible}");
        }
        for impossible in ["--nodes 3", "--nodes 2 --kill 0", "--nodes 12 --kill 10", "--nodes 18 --capacity 1"] {
            assert!(!accepted(impossible), "{impossible}");
        }
        for impossible in ["--nodes 65", "--capacity 0", "--seconds 0", "--seconds 1.5", "--kill -1", "--format xml"] {
            assert!(!accepted(impossible), "{impossible}");
        }
    }
}
