//! `banyan ask`: sends a request to nodes, and prints each node's reply or failure.

use std::{ffi::OsString, time::Duration};

use banyan_api::query::parse_timeout;
use banyan_topics::Topic;

use super::{bytes_of, escaped, finish, name, payload};
use crate::{
    cli::{
        args::{Format, Show},
        show::json_line,
    },
    client::{Exit, Failure, Lines, Outcome, percent_encode, pipe::Stdout},
    views::topics::AnswerView,
};

/// Maximum number of nodes named in the error message.
const NAMES_MAX: usize = 10;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The name of the request, as given to `banyan answer`
    name: Topic,
    /// The request's payload, at most 1 MiB; - reads standard input
    #[arg(allow_negative_numbers = true)]
    payload: Option<OsString>,
    /// The nodes to ask: all, a label or a pattern like 'cam-*', tag:KEY, tag:KEY=VALUE or a peer id; may be repeated
    /// [default: all other nodes, and this one if it has a responder]
    #[arg(long, value_name = "NODES")]
    to: Vec<String>,
    /// How long to wait for replies, at most 1h
    #[arg(long, value_name = "TIME", value_parser = parse_timeout, default_value = "5s")]
    timeout: Duration,
    /// Print only the replies, unchanged
    #[arg(long, conflicts_with = "format")]
    raw: bool,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan answer uptime -- uptime                  on each node
  banyan ask uptime                               a line for each node; code 0 only if all have answered
  banyan ask disk /var --to tag:role=db --timeout 30s
  banyan ask snapshot --to cam-3 --raw > picture.jpg";

pub(crate) async fn ask(args: Args) -> Outcome {
    let client = args.show.at.client()?;
    let to: String = args.to.iter().map(|to| format!("&to={}", percent_encode(to))).collect();
    let path =
        format!("/v1/questions/{}?timeout={}ms{to}", percent_encode(args.name.as_str()), args.timeout.as_millis());
    let payload = payload(args.payload.unwrap_or_default()).await?;
    let mut lines = Lines::new(client.in_time(args.timeout, client.post_for_stream(&path, payload)).await?);
    let (stdout, mut silent, mut nodes) = (Stdout::new(), Vec::new(), 0);
    let ended = loop {
        let answer: AnswerView = match client.in_time(args.timeout, lines.next()).await {
            Ok(answer) => answer,
            Err(failure) => break Err(failure),
        };
        let remaining = answer.remaining;
        nodes += 1;
        if answer.outcome != "answered" {
            silent.push(format!("{} ({})", name(&answer.node), answer.outcome.replace('_', " ")));
        }
        let bytes = match args.show.format {
            _ if args.raw => bytes_of(answer.content),
            Format::Table => text(answer).into_bytes(),
            Format::Json | Format::Jsonl => json_line(&answer).into_bytes(),
        };
        stdout.write(bytes.into()).await;
        if remaining == 0 {
            break Ok(());
        }
    };
    finish(stdout).await.and(ended)?;
    if silent.is_empty() {
        return Ok(());
    }
    let more = if silent.len() > NAMES_MAX { ", and more" } else { "" };
    let names = silent[..silent.len().min(NAMES_MAX)].join(", ");
    let message = format!("{} of {nodes} nodes have not answered: {names}{more}", silent.len());
    let hint = "each target node must be reachable, and run `banyan answer` with a program that succeeds; raise --timeout, \
         or select fewer nodes with --to";
    Err(Failure::new(Exit::Partial, message, hint))
}

/// Formats an answer, prefixing each line with the name of the answering node.
fn text(answer: AnswerView) -> String {
    let node = name(&answer.node);
    if answer.outcome != "answered" {
        let reason =
            answer.reason.map(|reason| format!(": {}", escaped(reason.trim_end().as_bytes()))).unwrap_or_default();
        return format!("{node} [{}{reason}]\n", answer.outcome.replace('_', " "));
    }
    let bytes = bytes_of(answer.content);
    let lines = bytes.trim_ascii_end().split(|byte| *byte == b'\n');
    lines
        .map(|line| {
            format!("{node}: {}\n", line.split(|byte| *byte == b'\t').map(escaped).collect::<Vec<_>>().join("\t"))
        })
        .collect()
}
