//! Reads the host and exclude lists of `banyan send`: in UTF-8 or UTF-16, with any line ends, and with comments.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use banyan_library::{Excludes, TooManyRules, raw_names::escape};
use banyan_system::text::to_utf8;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use crate::client::{Exit, Failure, Outcome};

/// Size limit of a list.
const LIST_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The names of the standard input.
const INPUT_NAMES: [&str; 3] = ["-", "/dev/stdin", "/dev/fd/0"];

// The flags that leave paths out. A doc comment here would replace the help of the command.
#[derive(Debug, Args)]
struct ExcludeFlags {
    /// Exclude paths that match this rsync-style pattern: '*.log', /build, cache/; may be repeated
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    exclude: Vec<String>,
    /// Read exclude patterns from a file, one per line; may be repeated
    #[arg(long, value_name = "FILE")]
    exclude_from: Vec<PathBuf>,
}

/// The value of one such flag.
#[derive(Debug)]
enum Exclusion {
    Pattern(String),
    File(PathBuf),
}

/// The values of `--exclude` and `--exclude-from`, in the order of the command line.
#[derive(Debug)]
pub(super) struct Exclusions(Vec<Exclusion>);

impl Args for Exclusions {
    fn augment_args(command: Command) -> Command {
        ExcludeFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ExcludeFlags::augment_args_for_update(command)
    }
}

impl FromArgMatches for Exclusions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = ExcludeFlags::from_arg_matches(matches)?;
        let places = |id| matches.indices_of(id).into_iter().flatten();
        let mut by_place = BTreeMap::new();
        by_place.extend(places("exclude").zip(flags.exclude.into_iter().map(Exclusion::Pattern)));
        by_place.extend(places("exclude_from").zip(flags.exclude_from.into_iter().map(Exclusion::File)));
        Ok(Self(by_place.into_values().collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

impl Exclusions {
    /// The rules, with those of each file in the place of its flag. Blocks.
    pub(super) fn read(&self, lists: &mut Lists) -> Outcome<Excludes> {
        let mut all = Vec::new();
        for exclusion in &self.0 {
            match exclusion {
                Exclusion::Pattern(pattern) => all.push(pattern.clone()),
                Exclusion::File(file) => {
                    let text = lists.read(file)?;
                    let is_rule = |line: &&str| !line.is_empty() && !line.starts_with(['#', ';']);
                    all.extend(text.split(['\r', '\n']).filter(is_rule).map(str::to_owned));
                }
            }
        }
        Excludes::try_from(all).map_err(too_many_rules)
    }
}

/// The failure of a command that has too many patterns.
pub(super) fn too_many_rules(error: TooManyRules) -> Failure {
    Failure::usage(error.to_string(), "use wildcards")
}

/// Reads the lists of one command.
#[derive(Debug, Default)]
pub(super) struct Lists {
    has_read_input: bool,
}

impl Lists {
    /// The text of `file`, or of the standard input. That can be named once: a second list would seem to be empty. Blocks.
    pub(super) fn read(&mut self, file: &Path) -> Outcome<String> {
        let is_input = INPUT_NAMES.iter().any(|name| file == Path::new(name));
        if is_input && self.has_read_input {
            return Err(Failure::usage("only one list can be read from standard input", "put one of them into a file"));
        }
        self.has_read_input |= is_input;
        read(file)
    }
}

/// The text of `file`, or of the standard input for `-`. Blocks.
fn read(file: &Path) -> Outcome<String> {
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        io::stdin().take(LIST_BYTES_MAX + 1).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|opened| opened.take(LIST_BYTES_MAX + 1).read_to_end(&mut bytes))
    };
    let hint = "give a text file with one entry per line";
    match read {
        Ok(read) if read as u64 <= LIST_BYTES_MAX => match to_utf8(&bytes) {
            Some(text) => Ok(escape(&text)),
            None => Err(Failure::usage(format!("{} is not valid UTF-16", file.display()), hint)),
        },
        Ok(_) => Err(Failure::usage(format!("{} is larger than {LIST_BYTES_MAX} bytes", file.display()), hint)),
        Err(error) => {
            let exit = if error.kind() == io::ErrorKind::NotFound { Exit::NotFound } else { Exit::Usage };
            Err(Failure::new(exit, format!("{}: {error}", file.display()), hint))
        }
    }
}
