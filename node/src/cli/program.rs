//! `banyan completions`, `man`, `version`: about the program itself.

use std::{fs, io, path::PathBuf};

use banyan_runtime::control::PROTOCOL_VERSION;
use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;

use super::{
    args::Format,
    show::{print, print_view},
};
use crate::{
    client::{Failure, Outcome},
    views::control::Version,
};

/// Version of the local HTTP API: the `v1` of its paths and schemas.
const API_VERSION: u16 = 1;

#[derive(Debug, Args)]
#[command(after_help = COMPLETIONS_EXAMPLES)]
pub(crate) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

#[derive(Debug, Args)]
#[command(after_help = MAN_EXAMPLES)]
pub(crate) struct ManArgs {
    /// Write a page for every command into this folder [default: print the main page to standard output]
    dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(after_help = VERSION_EXAMPLES)]
pub(crate) struct VersionArgs {
    /// The output format
    #[arg(long, default_value = "table")]
    format: Format,
}

/// Prints shell completions. `command` is the definition of the whole command line.
pub(crate) fn completions(args: CompletionsArgs, mut command: Command) -> Outcome {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command, "banyan", &mut text);
    print(&String::from_utf8_lossy(&text))
}

/// Writes the manual pages. `command` is the definition of the whole command line.
pub(crate) fn man(args: ManArgs, mut command: Command) -> Outcome {
    command.build();
    let Some(dir) = args.dir else {
        return print(&String::from_utf8_lossy(&page(&command, "banyan").map_err(|error| write_failed(&error))?));
    };
    fs::create_dir_all(&dir).map_err(|error| write_failed(&error))?;
    pages(&command, "banyan", &dir).map_err(|error| write_failed(&error))
}

/// Writes the manual pages of `command` and all its subcommands into `dir`.
fn pages(command: &Command, name: &str, dir: &std::path::Path) -> io::Result<()> {
    fs::write(dir.join(format!("{name}.1")), page(command, name)?)?;
    for below in command.get_subcommands().filter(|below| below.get_name() != "help" && !below.is_hide_set()) {
        pages(below, &format!("{name}-{}", below.get_name()), dir)?;
    }
    Ok(())
}

fn page(command: &Command, name: &str) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    Man::new(command.clone().display_name(name.to_owned())).title(name.to_uppercase()).render(&mut page)?;
    Ok(page)
}

fn write_failed(error: &io::Error) -> Failure {
    Failure::usage(format!("cannot write the manual pages: {error}"), "choose a folder that you can write to")
}

pub(crate) fn version(args: VersionArgs) -> Outcome {
    let version =
        Version { version: env!("CARGO_PKG_VERSION").to_owned(), protocol: PROTOCOL_VERSION, api: API_VERSION };
    print_view(args.format, version, |_, version| {
        format!("banyan {}, protocol {}\n", version.version, version.protocol)
    })
}

const COMPLETIONS_EXAMPLES: &str = "EXAMPLES:
  banyan completions bash > ~/.local/share/bash-completion/completions/banyan
  banyan completions zsh > ~/.zfunc/_banyan
  banyan completions fish > ~/.config/fish/completions/banyan.fish";

const MAN_EXAMPLES: &str = "EXAMPLES:
  banyan man | man -l -
  banyan man ~/.local/share/man/man1";

const VERSION_EXAMPLES: &str = "EXAMPLES:
  banyan version
  banyan version --format json | jq .data.protocol";
