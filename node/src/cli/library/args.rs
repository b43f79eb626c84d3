//! The arguments of the library's commands.

use std::path::PathBuf;

use banyan_api::library::{parse_selector, parse_targets};
use banyan_files::library::Selector;
use clap::{Args, Subcommand};

use crate::cli::{args::Show, watch::Read};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(crate) struct Library {
    #[command(subcommand)]
    pub(super) action: Option<Action>,
    #[command(flatten)]
    pub(super) read: Read,
}

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// List the packages in the mesh (the default command)
    #[command(after_help = LIST_EXAMPLES)]
    List(List),
    /// Show a package: which nodes have it, and its state on this node
    Show(Package),
    /// Share a folder whose sub-folders are packages
    Add(Root),
    /// Stop sharing a folder; its files are not touched
    RemoveRoot(Root),
    /// Turn a sub-folder of a shared folder into a package by writing its version.ini
    Make(Root),
    /// Download a package from all nodes that have it
    #[command(after_help = GET_EXAMPLES)]
    Get(Get),
    /// Unpack a package into its folder `local`, downloading it first if necessary
    Install(Start),
    /// Update a package and its installed files to the newest version
    Update(Start),
    /// Remove a package's installed files, but keep the package and your own files
    Uninstall(Remove),
    /// Remove a package from this node's disk, but keep your own files
    Remove(Remove),
    /// Verify a package's files against their hashes
    Verify(Start),
    /// Push a package to other nodes, which spread it among themselves
    #[command(after_help = PUSH_EXAMPLES)]
    Push(Push),
    /// List the library's jobs, or show one job
    #[command(after_help = JOBS_EXAMPLES)]
    Jobs(Jobs),
    /// Explain what limits the speed of a job
    Explain(Job),
    /// Cancel a job, and undo its changes
    Cancel(Job),
    /// Show the progress of jobs until Ctrl-C
    Watch(Show),
}

#[derive(Debug, Args)]
pub(super) struct List {
    /// Show all versions of the packages whose names contain this text
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) read: Read,
}

#[derive(Debug, Args)]
pub(super) struct Package {
    /// NAME, NAME@VERSION, or the first 8 digits or more of an id
    #[arg(value_parser = parse_selector)]
    pub(super) package: Selector,
    #[command(flatten)]
    pub(super) show: Show,
}

#[derive(Debug, Args)]
pub(super) struct Root {
    /// The folder
    #[arg(value_name = "DIR")]
    pub(super) path: PathBuf,
    #[command(flatten)]
    pub(super) show: Show,
}

#[derive(Debug, Args)]
pub(super) struct Start {
    #[command(flatten)]
    pub(super) package: Package,
    /// Return at once, and let the job run in the background
    #[arg(long)]
    pub(super) detach: bool,
}

#[derive(Debug, Args)]
pub(super) struct Get {
    #[command(flatten)]
    pub(super) start: Start,
    /// Also install the package
    #[arg(long)]
    pub(super) install: bool,
}

#[derive(Debug, Args)]
pub(super) struct Remove {
    #[command(flatten)]
    pub(super) start: Start,
    /// Also delete the files that you have added to the package or changed, such as saved games
    #[arg(long)]
    pub(super) purge: bool,
}

#[derive(Debug, Args)]
pub(super) struct Push {
    #[command(flatten)]
    pub(super) start: Start,
    /// The target nodes: all, label=GLOB, or a peer id
    #[arg(long, value_name = "TARGETS", default_value = "all", value_parser = checked_targets)]
    pub(super) to: String,
    /// Install the package on the targets once this percentage of them has a complete copy
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub(super) activate_when: Option<u8>,
}

pub(super) fn checked_targets(text: &str) -> Result<String, String> {
    parse_targets(text).map(|_| text.to_owned())
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok();
    number.filter(|percent| (1..=100).contains(percent)).ok_or_else(|| "expected 1% to 100%".to_owned())
}

#[derive(Debug, Args)]
pub(super) struct Jobs {
    /// The job's number
    pub(super) id: Option<u64>,
    #[command(flatten)]
    pub(super) read: Read,
}

#[derive(Debug, Args)]
pub(super) struct Job {
    /// The job's number
    pub(super) id: u64,
    #[command(flatten)]
    pub(super) show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan run --library ~/library                  share a folder, and fetch into it
  banyan library                                  list the packages in the mesh
  banyan library get tools@1.4 --install
  banyan library update tools
  banyan library jobs";

const LIST_EXAMPLES: &str = "EXAMPLES:
  banyan library list
  banyan library list tools
  banyan library list --format json | jq -r '.data.titles[] | select(.peers == 0).name'";

const GET_EXAMPLES: &str = "EXAMPLES:
  banyan library get tools                        the newest version
  banyan library get tools@1.3
  banyan library get 5e1f0a9c --detach            by its id; see `banyan library jobs`
  banyan library get tools --format jsonl | jq .data.rate";

const PUSH_EXAMPLES: &str = "EXAMPLES:
  banyan library push tools                       to every node that shares a folder and accepts it
  banyan library push tools --to label=web-* --activate-when 100%
  banyan library jobs 3                           the progress of each target";

const JOBS_EXAMPLES: &str = "EXAMPLES:
  banyan library jobs
  banyan library jobs 3                           with its sources
  banyan library jobs --format jsonl | jq 'select(.data.state == \"failed\").data.error.message'";

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{
        args::Format,
        command::{Cli, Command},
    };

    fn parsed(line: &str) -> Result<Library, clap::Error> {
        match Cli::try_parse_from(line.split(' '))?.command {
            Command::Library(library) => Ok(library),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn without_an_action_it_lists() {
        let library = parsed("banyan library --format json --mesh lab").expect("it is valid");
        assert!(library.action.is_none());
        assert_eq!((library.read.show.format, library.read.show.at.mesh.as_str()), (Format::Json, "lab"));
    }

    #[test]
    fn actions_are_understood() {
        let Ok(Some(Action::Get(get))) = parsed("banyan library get a@1 --install --detach").map(|it| it.action) else {
            panic!("it is a get");
        };
        assert_eq!((get.start.package.package.as_str(), get.start.detach, get.install), ("a@1", true, true));
        let Ok(Some(Action::RemoveRoot(root))) = parsed("banyan library remove-root x").map(|it| it.action) else {
            panic!("it is a folder");
        };
        assert_eq!(root.path, PathBuf::from("x"));
        let push = parsed("banyan library push a --to label=x* --activate-when 90%").map(|it| it.action);
        let Ok(Some(Action::Push(push))) = push else {
            panic!("it is a push");
        };
        assert_eq!((push.to.as_str(), push.activate_when), ("label=x*", Some(90)));
        let Ok(Some(Action::Jobs(jobs))) = parsed("banyan library jobs 7 --format jsonl").map(|it| it.action) else {
            panic!("it is a job");
        };
        assert_eq!((jobs.id, jobs.read.show.format), (Some(7), Format::Jsonl));
    }

    #[test]
    fn nonsense_is_refused() {
        let long = format!("banyan library get {}", "x".repeat(400));
        for line in [
            "banyan library fly",
            "banyan library get",
            "banyan library get ",
            "banyan library get a\u{7}",
            "banyan library get a --format xml",
            "banyan library explain",
            "banyan library cancel x",
            "banyan library jobs -1",
            "banyan library add",
            "banyan library push a --to some",
            "banyan library push a --activate-when 0",
            "banyan library push a --activate-when 101%",
            &long,
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
