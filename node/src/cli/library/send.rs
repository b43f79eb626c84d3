//! `banyan send`: sends files or folders to other nodes.
//!
//! The command lists what is to be sent, and the node reads it in place. The transfer is a job of the node.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use banyan_api::{
    query::parse_timeout,
    send::{
        RATE_MIN,
        listing::{self, ListError, list, parse_name},
    },
};
use banyan_files::library::{LibraryError, Links, Listing, Order};
use banyan_library::{Excludes, NameRules, Removal, TransferOptions};
use banyan_system::{
    platform::Signal,
    text::{self, some_of},
};
use clap::Args;
use hyper::Method;

use super::{
    lists::{Exclusions, Lists, too_many_rules},
    targets, wait,
};
use crate::{
    cli::{
        args::{Format, Show},
        render::{library::deliveries, one_line},
        show::{print, print_view},
    },
    client::{Client, Exit, Failure, Outcome, signals::Signals, transfer},
    views::{
        library::{JobView, JobsView},
        sending::VerdictView,
    },
};

/// After Ctrl-C, the command waits this long for the job's end, to show how far each node has come.
const CANCEL_TIME: Duration = Duration::from_secs(3);
/// Maximum number of paths that a message names.
const NAMED_MAX: usize = 5;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Send {
    /// Files or folders to send; several are sent one after the other
    #[arg(value_name = "FILE|DIR", required_unless_present = "forget")]
    paths: Vec<PathBuf>,
    /// The target nodes: all, a label or a pattern like 'pc-*', a range like 'pc[01-12]', tag:KEY, tag:KEY=VALUE,
    /// site=NAME or a peer id. Separate several with commas, or read them from @FILE
    #[arg(long, value_name = "TARGETS", default_value = "all")]
    to: Vec<String>,
    /// The destination folder on the receivers: a path relative to their library, or an absolute path inside a library
    #[arg(long, value_name = "PATH")]
    into: Option<String>,
    /// The name of the file or folder on the receivers
    #[arg(long = "as", value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,
    /// Keep this content at this place on all nodes that match --to, including those that join, return or are wiped
    /// later. They fetch it from each other. See `banyan transfers`
    #[arg(long, conflicts_with = "keep_offering")]
    standing: bool,
    /// Update an existing folder of that name even if it has little in common with the source
    #[arg(long)]
    adopt: bool,
    /// List what would change at the receivers, and change nothing
    #[arg(short = 'n', long, conflicts_with_all = ["detach", "keep_offering"])]
    dry_run: bool,
    #[command(flatten)]
    exclusions: Exclusions,
    /// Exit with code 9 unless at least this many nodes receive the transfer
    #[arg(long, value_name = "N", conflicts_with = "detach")]
    expect: Option<usize>,
    /// Keep the transfer open this long for nodes that come online later: 30m, 8h
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    keep_offering: Option<Duration>,
    /// Give up after this time, and exit with code 6: 90s, 10m
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Limit this node's upload rate, in bytes per second: 500K, 10M
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Follow symbolic links and send copies of their targets, even those outside the folder
    #[arg(long)]
    copy_links: bool,
    /// Send copies of the targets of the symbolic links that lead out of the folder, and keep the other links
    #[arg(long)]
    copy_unsafe_links: bool,
    /// Make the folder on the receivers equal to the source, like rsync --delete: also delete the files that were
    /// created or changed there, and keep no backup copies. Implies --delete and --overwrite
    #[arg(long, conflicts_with = "no_delete")]
    exact: bool,
    /// Delete the files that were sent earlier, by any node, and are not in the source. An empty source is refused
    #[arg(long)]
    delete: bool,
    /// Also delete previously sent files that are now excluded. Implies --delete
    #[arg(long, conflicts_with_all = ["no_delete", "keep_offering"])]
    delete_excluded: bool,
    /// Delete nothing on the receivers, which is the default
    #[arg(long, conflicts_with = "delete")]
    no_delete: bool,
    /// Overwrite files that were changed or created on a receiver, without keeping a copy as NAME.old
    #[arg(long)]
    overwrite: bool,
    /// Send nothing, and forget these offline nodes as `banyan forget` does; the syntax is that of --to
    #[arg(long, value_name = "TARGETS", conflicts_with_all = ["paths", "dry_run"])]
    forget: Vec<String>,
    /// Do not wait for the receivers; the node continues the transfer in the background
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    show: Show,
}

impl Send {
    /// The treatment of symbolic links that the flags ask for.
    const fn links(&self) -> Links {
        listing::links(self.copy_links, self.copy_unsafe_links)
    }
}

const EXAMPLES: &str = "EXAMPLES:
  banyan run --library ~/library --library-accept all      on the receivers
  banyan send disk.img                                     to every node
  banyan send slides/ notes.pdf --to pc-1,pc-2
  banyan send course --delete                              also delete what the folder no longer has
  banyan send draft --as course --into teaching --exclude .git --to @room.txt --dry-run
  banyan send model --into hub --to tag:gpu --standing     also to the nodes that come later
  banyan send disk.img --to 'room-*' --rate 20M --keep-offering 8h --detach";

fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = text::bytes(text.strip_suffix("/s").unwrap_or(text)).filter(|rate| *rate >= RATE_MIN);
    rate.ok_or_else(|| "expected at least 64K bytes a second, such as 500K, 10M or 1.5MiB".to_owned())
}

pub(crate) async fn send(args: Send) -> Outcome {
    if args.paths.len() > 1 && args.name.is_some() {
        return Err(Failure::usage("--as names one file or folder", "send them one by one"));
    }
    if args.paths.len() > 1 && args.keep_offering.is_some() && !args.detach {
        return Err(Failure::usage(
            "the second path would have to wait until the first is no longer offered",
            "add --detach",
        ));
    }
    let client = args.show.at.client()?;
    let mut lists = Lists::default();
    if !args.forget.is_empty() {
        let names = transfer::retire(&client, targets::read(&args.forget, &mut lists)?).await?;
        let text = one_line(&format!("forgot {}", names.join(", "))) + "\n";
        return if args.show.format == Format::Table { print(&text) } else { Ok(()) };
    }
    let args = Send { to: targets::read(&args.to, &mut lists)?, ..args };
    let excludes = args.exclusions.read(&mut lists)?;
    // All are listed first, so that a mistyped path sends nothing. A signal still ends the process here.
    let listings = list_all((&args.paths, args.name.as_deref()), args.links(), &excludes)?;
    if let Some(into) = &args.into {
        let doubled = listings.iter().filter(|(listing, _)| Path::new(into).ends_with(&listing.name));
        let doubled: Vec<String> =
            doubled.map(|(listing, _)| Path::new(into).join(&listing.name).display().to_string()).collect();
        warn("--into names the folder above what is sent, also after a slash, so this makes", &doubled);
    }
    // A program that reads JSON expects one document.
    let is_one_document = args.show.format == Format::Json && listings.len() > 1;
    let mut output = Output { format: args.show.format, gathered: is_one_document.then(Vec::new) };
    let mut sent = send_all(&client, &args, listings, &mut output).await;
    // A label may be the name of a file too, so this is said only if no node has it.
    if let Err(failure) = &mut sent
        && failure.exit == Exit::NotFound
        && let Some(file) =
            args.to.iter().find(|it| failure.view.message.ends_with(it.as_str()) && Path::new(it).is_file())
    {
        failure.view.hint = Some(format!("--to @{file} reads the names from that file"));
    }
    if let Some(jobs) = output.gathered {
        print_view(Format::Json, JobsView::new(jobs), |_, _| String::new())?;
    }
    sent
}

/// Sends each of `listings`, also after one has failed.
async fn send_all(client: &Client, args: &Send, listings: Vec<(Listing, Excludes)>, output: &mut Output) -> Outcome {
    let (mut signals, mut failure) = (Signals::listen()?, None::<Failure>);
    let started = Instant::now();
    let has_headings = listings.len() > 1 && output.format == Format::Table;
    for (listing, excludes) in listings {
        if has_headings {
            // The terminal may be gone.
            let _ = writeln!(io::stdout(), "{}:", one_line(&listing.name));
        }
        let options = TransferOptions {
            into: args.into.clone(),
            adopt: args.adopt,
            overwrite: args.overwrite || args.exact,
            exact: args.exact,
            excludes,
            ..TransferOptions::default()
        };
        let (mut begun, timeout) =
            (None, args.timeout.map(|time| if args.detach { time } else { time.saturating_sub(started.elapsed()) }));
        let sent = tokio::select! {
            biased;
            signal = interruption(&mut signals) => Err(signal),
            sent = send_one(client, (args, &options), (listing, timeout), (&mut begun, output)) => Ok(sent),
        };
        let sent = match (sent, begun) {
            (Ok(sent), _) => sent,
            (Err(Signal::Terminate), Some(id)) => {
                let hint = format!("`banyan library jobs {id}` shows it, and `banyan library cancel {id}` stops it");
                return Err(Failure::new(Exit::Partial, "the command was stopped, but the transfer continues", hint));
            }
            (Err(_), begun) => {
                if let Some(id) = begun {
                    let job = client.call(Method::POST, &format!("/v1/library/jobs/{id}/cancel")).await?;
                    if let Ok(Ok(job)) =
                        tokio::time::timeout(CANCEL_TIME, wait::follow(client, job, Format::Json)).await
                    {
                        output.show(report(client, job.id).await?)?;
                    }
                }
                let hint = "send it again; the transfer resumes from what has arrived";
                return Err(Failure::new(Exit::Partial, "the transfer was interrupted", hint));
            }
        };
        failure = match (failure, sent.err()) {
            (Some(mut first), Some(next)) => {
                first.view.message = format!("{}; {}", first.view.message, next.view.message);
                Some(first)
            }
            (first, next) => first.or(next),
        };
    }
    failure.map_or(Ok(()), Err)
}

/// Waits for a signal that asks to stop. The end of the terminal's session does not.
async fn interruption(signals: &mut Signals) -> Signal {
    loop {
        match signals.next_kind().await {
            Signal::Hangup => {}
            signal => return signal,
        }
    }
}

/// Lists those of `paths` that are not excluded, each with the rules for its content. Blocks.
fn list_all(
    (paths, new_name): (&[PathBuf], Option<&str>),
    links: Links,
    excludes: &Excludes,
) -> Outcome<Vec<(Listing, Excludes)>> {
    let mut listings: Vec<(Listing, Excludes)> = Vec::new();
    let mut left_out = Vec::new();
    for given in paths {
        let name = given.file_name().unwrap_or_default().to_string_lossy();
        let is_folder = given.is_dir();
        let within = excludes.within(&name, is_folder, name_rules(given, is_folder, paths.len() == 1));
        let Some(within) = within.map_err(too_many_rules)? else {
            left_out.push(given.display().to_string());
            continue;
        };
        let listing = list(given, new_name, (links, &within))?;
        if listings.iter().any(|(other, _)| other.name == listing.name) {
            let message = format!("two of them are called {}, and one would replace the other", listing.name);
            return Err(Failure::usage(message, "send the folder that holds both"));
        }
        listings.push((listing, within));
    }
    if listings.is_empty() {
        let message = format!("every given path is excluded: {}", some_of(&left_out, NAMED_MAX, ", "));
        return Err(Failure::usage(
            message,
            "for a single folder written as DIR/, the patterns apply only to its content",
        ));
    }
    warn("these are excluded, and are not sent", &left_out);
    Listing::find_companions(&mut listings);
    Ok(listings)
}

impl From<ListError> for Failure {
    fn from(ListError { is_missing, message, hint }: ListError) -> Self {
        Self::new(if is_missing { Exit::NotFound } else { Exit::Usage }, message, hint)
    }
}

/// The patterns that apply to the name of `given`. A folder that ends in a slash stands for its content, as for rsync. Among
/// several paths it still keeps its name, so `course/*/` does not bypass a pattern.
fn name_rules(given: &Path, is_folder: bool, is_alone: bool) -> NameRules {
    if given.file_name().is_none() {
        return NameRules::None;
    }
    let text = given.to_string_lossy();
    let ends_in_slash = text.strip_suffix('.').unwrap_or(&text).ends_with(std::path::is_separator);
    match (is_folder, ends_in_slash, is_alone) {
        (false, ..) | (true, false, false) => NameRules::All,
        (true, true, false) | (true, false, true) => NameRules::Specific,
        (true, true, true) => NameRules::None,
    }
}

/// Sends one file or folder within `timeout`, and prints the outcome. Sets `begun` to the job's id as soon as there is one.
async fn send_one(
    client: &Client,
    (args, options): (&Send, &TransferOptions),
    (listing, timeout): (Listing, Option<Duration>),
    (begun, output): (&mut Option<u64>, &mut Output),
) -> Outcome {
    let Send { keep_offering, rate, detach, dry_run, expect, standing, .. } = *args;
    let removal = if args.delete || args.delete_excluded || args.exact { Removal::Allowed } else { Removal::Never };
    let serial = fastrand::u32(..);
    let begin = async |listing: Listing, can_copy_links| {
        if !args.copy_unsafe_links {
            warn("symbolic links are sent as copies of their targets", &listing.copied_links);
        }
        warn("these links lead out of the folder; --copy-unsafe-links sends their targets", &listing.stray_links);
        let (to, mut options) = (args.to.clone(), options.clone());
        if args.delete_excluded {
            // Receivers exempt from deletion only what they know to be excluded. An offer would list its source by the same
            // patterns.
            options.excludes = Excludes::default();
        }
        let order = Order {
            listing,
            to,
            timeout,
            keep_offering,
            rate,
            detach,
            can_copy_links,
            removal,
            serial,
            options,
            dry_run,
            expect,
            standing,
            declaration: None,
        };
        transfer::begin(client, order).await
    };
    let skipped: Vec<String> = listing.skipped.iter().map(|(path, reason)| format!("{path}: {reason}")).collect();
    let with_links = listing.has_links().then(|| listing.clone());
    let (job, _reader) = match (begin(listing, true).await, with_links) {
        // All get copies if some receiver cannot hold links. A folder that cannot be copied goes only to the others.
        (Err(failure), Some(listing)) if failure.view.code == LibraryError::NoLinks.code() => {
            let how = (args.links().without_list(), &options.excludes);
            let copied = Listing::of(listing.source.clone(), listing.name.clone(), how);
            begin(copied.unwrap_or(listing), false).await?
        }
        (begun, _) => begun?,
    };
    if detach {
        output.show_begun(job)?;
        if skipped.is_empty() {
            return Ok(());
        }
        let error = LibraryError::LeftOut(format!("the transfer leaves out {}", some_of(&skipped, NAMED_MAX, "; ")));
        return Err(Failure::new(Exit::Partial, error.to_string(), error.hint()));
    }
    *begun = Some(job.id);
    let job = wait::follow(client, job, output.format).await?;
    let report = report(client, job.id).await?;
    let outcome = outcome(&report);
    output.show(report).and(outcome)
}

/// Warns of `paths`, if there are any.
fn warn(text: &str, paths: &[String]) {
    if !paths.is_empty() {
        // The terminal may be gone.
        let _ = writeln!(io::stderr(), "warning: {text}: {}", one_line(&some_of(paths, NAMED_MAX, ", ")));
    }
}

/// The job `id`, with what it has changed at each receiver.
async fn report(client: &Client, id: u64) -> Outcome<JobView> {
    client.view(&format!("/v1/library/jobs/{id}")).await
}

/// The standard output of the command.
struct Output {
    format: Format,
    /// Set if the jobs are printed together at the end.
    gathered: Option<Vec<JobView>>,
}

impl Output {
    /// Shows how far the ended job has come at each node.
    fn show(&mut self, report: JobView) -> Outcome {
        match &mut self.gathered {
            Some(gathered) => gathered.push(report),
            None => print_view(self.format, report, deliveries)?,
        }
        Ok(())
    }

    /// Shows a job that the command does not wait for.
    fn show_begun(&mut self, job: JobView) -> Outcome {
        if self.gathered.is_some() {
            return self.show(job);
        }
        print_view(self.format, job, |_, job| format!("job {0} has begun: see `banyan library jobs {0}`\n", job.id))
    }
}

/// The result of the ended job, as the command's outcome.
fn outcome(job: &JobView) -> Outcome {
    match &job.verdict {
        Some(verdict) if verdict.result == "complete" => Ok(()),
        Some(VerdictView { result, message, hint }) => {
            let exit = if result == "timeout" { Exit::Timeout } else { Exit::Partial };
            Err(Failure::new(exit, message, hint.clone().unwrap_or_default()))
        }
        None => Err(Failure::internal(format!("job {} has ended without a result", job.id), "see the node's log")),
    }
}
