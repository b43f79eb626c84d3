//! `banyan listen`: prints the messages of topics.

use std::time::Duration;

use banyan_api::query::parse_timeout;
use banyan_topics::Filter;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Lines, bytes_of, escaped, finish, name, warn};
use crate::{
    cli::{
        args::{Format, Show},
        client::Client,
        exit::{Exit, Failure, Outcome},
        library::percent_encode,
        pipe::Stdout,
        show::{client, items},
        signals::Signals,
    },
    views::{View, peers::PeerName, topics::Heard},
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Topics, in which + stands for one level and a last # for any number
    #[arg(required = true, value_name = "FILTER")]
    filters: Vec<Filter>,
    /// Begin with the messages of this long ago, as far as logs hold them: 30s, 10m
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    since: Option<Duration>,
    /// End after the last values and the messages from the past
    #[arg(long)]
    once: bool,
    /// End after this many messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// End with code 6 when no message has come for this long; with 9 if some may be missing
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Print only the payloads, unchanged, each with a line end
    #[arg(long, conflicts_with = "format")]
    raw: bool,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan listen 'sensors/#'                       last values, then every message
  banyan listen 'sensors/+/temperature' --once    last values only
  banyan listen 'logs/#' --since 10m
  banyan listen config/mode --once --raw
  banyan listen '#' --format jsonl | jq -r .data.payload

Gaps and unreachable writers are told on standard error, or as lines of JSON.
The code is 9 after a gap. It is also 9 for an unreachable writer with --once, at Ctrl-C or --timeout,
and if --count ends among the first last values or past messages.";

/// Output is written in pieces of up to this many bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// How long an interrupted listener waits for its reader, and for its node.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// The hint for output that its reader has not taken.
const UNREAD: &str = "the reader of the output has not taken all of them, and its last line may be cut";

/// The hint for the nodes that `synced` names.
const DOUBT_HINT: &str = "see `banyan peers`. A running node is named while it has met no peer, and for a day after it has \
                          lost stored values; its log says why";

/// The state of `banyan listen`: pending output and the count of messages so far.
struct ListenState<'a> {
    args: &'a Args,
    out: Vec<u8>,
    messages: u64,
    /// Whether the output is only good if `synced` names nobody: with `--once` or `--since`, or if it has a last value.
    needs_sync: bool,
    is_synced: bool,
    /// The remedy for the last gap.
    gap_hint: Option<&'static str>,
}

pub(crate) async fn listen(args: Args) -> Outcome {
    let client = client(&args.show)?;
    let _hints = crate::cli::habits::check_filters(&client, &args.filters);
    let since = args.since.unwrap_or_default();
    let (started, path) = (Instant::now(), path(&args.filters, since));
    let stream = match args.timeout {
        Some(wait) => client.in_time(wait, client.stream(&path)).await?,
        None => client.stream(&path).await?,
    };
    let mut lines = Lines::new(client.clone(), stream);
    let (mut signals, stdout) = (Signals::listen()?, Stdout::new());
    let mut hearing = ListenState {
        args: &args,
        out: Vec::new(),
        messages: 0,
        needs_sync: args.once || args.since.is_some(),
        is_synced: false,
        gap_hint: None,
    };
    let ended = tokio::select! {
        heard = hearing.run(&mut lines, &stdout) => Some(heard),
        () = signals.next() => None,
    };
    let interrupted =
        |hint| Failure::new(Exit::Partial, format!("interrupted after {} messages", hearing.messages), hint);
    tokio::select! {
        biased;
        written = finish(stdout) => written?,
        () = sleep(END_TIMEOUT), if ended.is_none() => return Err(interrupted(UNREAD)),
        () = signals.next(), if ended.is_some() => return Err(interrupted(UNREAD)),
    }
    let time = started.elapsed() + since;
    let is_quiet = matches!(&ended, Some(Err(failure)) if failure.exit == Exit::Timeout);
    match ended {
        Some(_) if is_quiet && hearing.is_synced => check_writers(&client, &args.filters, time).await?,
        Some(_) if is_quiet && hearing.messages > 0 => {
            let message = "the output may be incomplete or old, because not all writers have answered in time";
            return Err(Failure::new(Exit::Partial, message, "give --timeout at least 5s"));
        }
        Some(_) if is_quiet => {}
        Some(heard) => heard?,
        None if args.once || args.count.is_some() => return Err(interrupted("the output is incomplete")),
        None => check_writers(&client, &args.filters, time).await?,
    }
    match hearing.gap_hint {
        Some(hint) => Err(Failure::new(Exit::Partial, "messages were missing, or may have been", hint)),
        None if is_quiet => Err(no_message()),
        None => Ok(()),
    }
}

fn path(filters: &[Filter], since: Duration) -> String {
    let filters = filters.iter().map(|filter| format!("filter={}&", percent_encode(filter.as_str())));
    format!("/v1/topics?{}since={}ms", filters.collect::<String>(), since.as_millis())
}

fn no_message() -> Failure {
    Failure::new(Exit::Timeout, "no message came in time", "is the filter right? try '#'")
}

fn names(nodes: &[PeerName]) -> String {
    nodes.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn doubt(unreached: &[PeerName]) -> String {
    format!(
        "last values may be missing or old, because these writers were not reached, or have lost values: {}",
        names(unreached)
    )
}

/// Fails if the node still waits for a writer that was lost in the last `time`, or hangs. A gap would have been told only later.
async fn check_writers(client: &Client, filters: &[Filter], time: Duration) -> Outcome {
    let path = path(filters, time) + "&lost";
    let answer = async { Lines::new(client.clone(), client.stream(&path).await?).next().await };
    let message = match timeout(END_TIMEOUT, answer).await {
        Ok(Ok(Heard::Synced { unreached })) if !unreached.is_empty() => {
            format!(
                "messages may be missing from nodes that are out of reach, or have lost values: {}",
                names(&unreached)
            )
        }
        Err(_) => "messages may be missing, because the node does not answer".to_owned(),
        // A node that is older or stopping cannot tell.
        Ok(_) => return Ok(()),
    };
    Err(Failure::new(Exit::Partial, message, "listen again with --since to get what is still to be had"))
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
        // The count is reached, but the node has yet to say whether the output is complete.
        if Some(self.messages) == self.args.count {
            return match heard {
                Heard::Synced { unreached } if unreached.is_empty() => Ok(false),
                Heard::Synced { unreached } => Err(Failure::new(Exit::Partial, doubt(&unreached), DOUBT_HINT)),
                Heard::Gap { .. } => {
                    Err(Failure::new(Exit::Partial, "messages may be missing", "listen without --count to see whose"))
                }
                _ => Ok(true),
            };
        }
        let is_text = self.args.show.format == Format::Table;
        self.is_synced |= matches!(heard, Heard::Synced { .. });
        if !is_text {
            self.out.extend(items(Heard::SCHEMA, std::slice::from_ref(&heard)).bytes());
        }
        let (warning, goes_on) = match heard {
            Heard::Message { topic, content, last_value, .. } => {
                if self.args.raw {
                    self.out.extend(bytes_of(content).into_iter().chain([b'\n']));
                } else if is_text {
                    self.out.extend(format!("{} {}\n", escaped(topic.as_bytes()), escaped(&bytes_of(content))).bytes());
                }
                self.messages += 1;
                self.needs_sync |= last_value;
                return Ok(Some(self.messages) != self.args.count || (self.needs_sync && !self.is_synced));
            }
            Heard::Synced { unreached } if unreached.is_empty() => return Ok(!self.args.once),
            Heard::Synced { unreached } if self.args.once => {
                return Err(Failure::new(Exit::Partial, doubt(&unreached), DOUBT_HINT));
            }
            Heard::Synced { unreached } => (doubt(&unreached), true),
            Heard::Gap { writer, count, reason } => {
                let what = count.map_or("messages may be".to_owned(), |count| format!("{count} of the messages are"));
                let (why, hint) = match &*reason {
                    "expired" => {
                        ("they had left its log", "a log holds 10 minutes within 32 MiB; use a track for heavy streams")
                    }
                    "slow" => ("this listener was too slow", "read faster, or raise `topics-queue`"),
                    "writer_lost" => (
                        "it has stopped, crashed or stays away",
                        "listen again with --since; with `banyan put --wait 1` a message outlives its writer",
                    ),
                    _ => ("this node has no room for more last values", "listen to fewer topics"),
                };
                self.gap_hint = Some(hint);
                (format!("{what} missing from {}: {why}", name(&writer)), true)
            }
            Heard::Refused { writer } => (
                format!(
                    "{} is not read for now: a topic has at most 256 readers and writers; use a track for more",
                    name(&writer)
                ),
                true,
            ),
            Heard::Shutdown => {
                return Err(Failure::new(
                    Exit::Unreachable,
                    "the node has shut down",
                    "start it again with `banyan run`",
                ));
            }
        };
        if is_text {
            warn(&warning);
        }
        Ok(goes_on)
    }
}
