//! `banyan listen`: prints the messages of topics. A writer is a node on which messages are published.

use std::{collections::BTreeSet, time::Duration};

use banyan_api::query::parse_timeout;
use banyan_topics::Filter;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{bytes_of, escaped, finish, name, warn};
use crate::{
    cli::{
        args::{Format, Show},
        show::json_line,
    },
    client::{Client, Exit, Failure, Lines, Outcome, percent_encode, pipe::Stdout, signals::Signals},
    views::{peers::PeerName, topics::Heard},
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Topic filters, in which + matches one level and a final # matches any number of levels
    #[arg(required = true, value_name = "FILTER")]
    filters: Vec<Filter>,
    /// First replay the messages from this long ago, as far as they are still stored: 30s, 10m
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    since: Option<Duration>,
    /// Exit after the retained and replayed messages
    #[arg(long)]
    once: bool,
    /// Exit after this many messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit with code 6 if no message arrives for this long
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Print only the payloads, unchanged, each followed by a newline
    #[arg(long, conflicts_with = "format")]
    raw: bool,
    /// Also exit with code 9 if messages only might be missing, for example because a writer has crashed
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan listen 'sensors/#'                       retained messages, then every message
  banyan listen 'sensors/+/temperature' --once    retained messages only
  banyan listen 'logs/#' --since 10m
  banyan listen config/mode --once --raw
  banyan listen '#' --format jsonl | jq -r .data.payload

Gaps and unreachable writers are reported on standard error, or as lines of JSON.
The exit code is 9 if messages were lost, or if --once or --count ends without the messages of an unreachable writer.
With --strict it is also 9 if messages might have been lost.";

/// Output is written in pieces of up to this many bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// How long an interrupted listener waits for its reader, and for its node.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// The hint for output that its reader has not taken.
const UNREAD: &str = "the reader of the output did not read all of them, and its last line may be truncated";

/// The hint for messages that only an unreachable writer has.
const UNREACHED: &str = "see `banyan peers`; if a writer is gone permanently, run `banyan forget PEER`";

/// The state of `banyan listen`: pending output and the count of messages so far.
struct ListenState<'a> {
    args: &'a Args,
    out: Vec<u8>,
    messages: u64,
    /// Whether `--count` waits for `synced`, which reports what may be missing: with `--once` or `--since`, or if it has a last
    /// value.
    needs_sync: bool,
    is_synced: bool,
    /// The remedy for the last known loss.
    loss_hint: Option<&'static str>,
    may_lack_messages: bool,
    /// The ids of the writers that have been named. A warning about one of them is not repeated.
    named: BTreeSet<String>,
}

pub(crate) async fn listen(args: Args) -> Outcome {
    let client = args.show.at.client()?;
    let _hints = crate::cli::hints::check_filters(&client, &args.filters);
    let since = args.since.unwrap_or_default();
    let (started, path) = (Instant::now(), path(&args.filters, since));
    let stream = match args.timeout {
        Some(wait) => client.in_time(wait, client.stream(&path)).await?,
        None => client.stream(&path).await?,
    };
    let mut lines = Lines::new(stream);
    let (mut signals, stdout) = (Signals::listen()?, Stdout::new());
    let mut listener = ListenState {
        args: &args,
        out: Vec::new(),
        messages: 0,
        needs_sync: args.once || args.since.is_some(),
        is_synced: false,
        loss_hint: None,
        may_lack_messages: false,
        named: BTreeSet::new(),
    };
    let ended = tokio::select! {
        heard = listener.run(&mut lines, &stdout) => Some(heard),
        () = signals.next() => None,
    };
    let interrupted =
        |hint| Failure::new(Exit::Partial, format!("interrupted after {} messages", listener.messages), hint);
    tokio::select! {
        biased;
        written = finish(stdout) => written?,
        () = sleep(END_TIMEOUT), if ended.is_none() => return Err(interrupted(UNREAD)),
        () = signals.next(), if ended.is_some() => return Err(interrupted(UNREAD)),
    }
    let time = started.elapsed() + since;
    let is_quiet = matches!(&ended, Some(Err(failure)) if failure.exit == Exit::Timeout);
    match ended {
        Some(_) if is_quiet && listener.is_synced => listener.check_writers(&client, time).await,
        Some(_) if is_quiet && listener.messages > 0 => {
            listener.warn_of_possible_loss("not all writers have answered within --timeout")
        }
        Some(_) if is_quiet => {}
        Some(heard) => heard?,
        None if args.once || args.count.is_some() => return Err(interrupted("the output is incomplete")),
        None => listener.check_writers(&client, time).await,
    }
    match listener.loss_hint {
        Some(hint) => Err(Failure::new(Exit::Partial, "messages or retained messages are missing", hint)),
        None if listener.may_lack_messages && args.strict => {
            Err(Failure::new(Exit::Partial, "messages or retained messages may be missing", UNREACHED))
        }
        None if is_quiet => Err(no_message()),
        None => Ok(()),
    }
}

fn path(filters: &[Filter], since: Duration) -> String {
    let filters = filters.iter().map(|filter| format!("filter={}&", percent_encode(filter.as_str())));
    format!("/v1/topics?{}since={}ms", filters.collect::<String>(), since.as_millis())
}

fn no_message() -> Failure {
    Failure::new(Exit::Timeout, "no message arrived in time", "is the filter right? try '#'")
}

/// Why a gap has this `reason`, and the remedy.
fn explain(reason: &str) -> (&'static str, &'static str) {
    match reason {
        "expired" => (
            "they had expired from its message log",
            "a node's message log keeps 10 minutes, up to 32 MiB; use a track for high-volume streams",
        ),
        "slow" => ("this listener was too slow", "read faster, or raise `topics-queue`"),
        "writer_lost" => (
            "it has stopped, crashed or is still unreachable",
            "use `banyan put --wait 1`, so that a message survives the failure of its writer",
        ),
        "damaged" => (
            "its file of retained messages was damaged",
            "write the values again, then run `banyan dismiss messages_missing` on that node",
        ),
        _ => ("this node has no room for more retained messages", "listen to fewer topics"),
    }
}

impl ListenState<'_> {
    async fn run(&mut self, lines: &mut Lines, stdout: &Stdout) -> Outcome {
        let mut last = Instant::now();
        loop {
            let first = tokio::select! {
                biased;
                heard = lines.next() => heard?,
                () = sleep_until(last + self.args.timeout.unwrap_or_default()), if self.args.timeout.is_some() => {
                    return Err(no_message());
                }
            };
            let (before, mut flow) = (self.messages, self.handle_line(first));
            while flow == Ok(true) && self.out.len() < BATCH_BYTES {
                let Some(heard) = lines.try_next() else { break };
                flow = self.handle_line(heard);
            }
            if !stdout.write(std::mem::take(&mut self.out).into()).await || !flow? {
                return Ok(());
            }
            if self.messages > before {
                last = Instant::now();
            }
        }
    }

    /// Handles one line of the stream, and returns whether to keep listening.
    fn handle_line(&mut self, heard: Heard) -> Outcome<bool> {
        // Once the count is reached, the node has yet to say whether the output is complete.
        let is_counted = Some(self.messages) == self.args.count;
        let is_printed = self.args.show.format != Format::Table && !is_counted;
        if is_printed {
            self.out.extend(json_line(&heard).bytes());
        }
        let is_synced = matches!(heard, Heard::Synced { .. });
        self.is_synced |= is_synced;
        let is_last = is_synced && (self.args.once || is_counted);
        let warning = match heard {
            Heard::Message { .. } if is_counted => None,
            Heard::Message { topic, content, last_value, .. } => {
                if self.args.raw {
                    self.out.extend(bytes_of(content).into_iter().chain(*b"\n"));
                } else if !is_printed {
                    self.out.extend(format!("{} {}\n", escaped(topic.as_bytes()), escaped(&bytes_of(content))).bytes());
                }
                self.messages += 1;
                self.needs_sync |= last_value;
                return Ok(Some(self.messages) != self.args.count || (self.needs_sync && !self.is_synced));
            }
            Heard::Synced { unreached, missing } => {
                if is_last && !missing.is_empty() {
                    self.loss_hint = Some(UNREACHED);
                }
                self.note_possible_loss(&unreached).map(|names| {
                    format!(
                        "retained messages may be missing or stale, because these writers are offline or may have lost \
                         theirs: {names}"
                    )
                })
            }
            Heard::Gap { writer, reason, doubt: true, .. } => self
                .note_possible_loss(&[writer])
                .map(|name| format!("messages may be missing from {name}: {}", explain(&reason).0)),
            Heard::Gap { writer, count, reason, doubt: false } => {
                let (why, hint) = explain(&reason);
                self.loss_hint = Some(hint);
                self.named.insert(writer.peer_id.clone());
                let what = if reason == "damaged" { "retained messages" } else { "messages" };
                let what = count.map_or(what.to_owned(), |count| format!("{count} of the messages"));
                Some(format!("{what} are missing from {}: {why}", name(&writer)))
            }
            Heard::Refused { writer } => self.note_possible_loss(&[writer]).map(|name| {
                format!(
                    "not receiving from {name} for now: a topic has at most 256 readers and writers; use a track \
                     for more"
                )
            }),
            Heard::Shutdown => {
                return Err(Failure::new(
                    Exit::Unreachable,
                    "the node has shut down",
                    "start it again with `banyan run`",
                ));
            }
        };
        if let Some(warning) = warning
            && !is_printed
        {
            warn(&warning);
        }
        Ok(!is_last)
    }

    /// Records a possible loss of messages from `writers`. Returns the names of those that have not been named yet, if there are
    /// any.
    fn note_possible_loss(&mut self, writers: &[PeerName]) -> Option<String> {
        self.may_lack_messages |= !writers.is_empty();
        let names: Vec<_> =
            writers.iter().filter(|writer| self.named.insert(writer.peer_id.clone())).map(name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Prints a warning that concerns no single writer.
    fn warn_of_possible_loss(&mut self, why: &str) {
        self.may_lack_messages = true;
        warn(&format!("messages may be missing: {why}"));
    }

    /// Names the writers that were lost in the last `time`. The node waits for them, and would have reported a gap only later.
    async fn check_writers(&mut self, client: &Client, time: Duration) {
        let path = path(&self.args.filters, time) + "&lost";
        let answer = async { Lines::new(client.stream(&path).await?).next().await };
        match timeout(END_TIMEOUT, answer).await {
            Ok(Ok(Heard::Synced { unreached, .. })) => {
                if let Some(names) = self.note_possible_loss(&unreached) {
                    self.warn_of_possible_loss(&format!("these writers are unreachable: {names}"));
                }
            }
            Err(_) => self.warn_of_possible_loss("the node does not answer"),
            // A node that is stopping cannot tell.
            Ok(_) => {}
        }
    }
}
