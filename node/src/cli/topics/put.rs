//! `banyan put`: writes to a topic.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    time::Duration,
};

use banyan_api::query::parse_timeout;
use banyan_topics::{PAYLOAD_BYTES_MAX, Topic};
use bytes::{Bytes, BytesMut};

use super::{name, payload, too_large, unreadable};
use crate::{
    cli::{args::Show, show::print_view},
    client::{Client, Failure, Outcome, percent_encode, pipe},
    views::topics::Written,
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The topic, with its levels separated by slashes
    topic: Topic,
    /// The message, of at most 1 MiB [default: standard input]
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Store the message as the topic's retained message, which new listeners receive first; an empty message clears it
    #[arg(long)]
    retain: bool,
    /// Clear the topic's retained message
    #[arg(long, conflicts_with_all = ["value", "lines"])]
    remove: bool,
    /// Publish each line of standard input as a message; empty lines are skipped
    #[arg(long, conflicts_with = "value")]
    lines: bool,
    /// Wait until this many other nodes confirm the message, and list them; exit with code 9 if fewer do
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    wait: u16,
    /// How long to wait for the confirmations
    #[arg(long, value_name = "TIME", value_parser = parse_timeout, default_value = "10s", requires = "wait")]
    timeout: Duration,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan put sensors/kitchen/temperature 21.5 --retain
  banyan put jobs/new --wait 2 < job.json         return when two other nodes have it
  journalctl -f | banyan put logs/$HOSTNAME --lines
  banyan put sensors/kitchen/temperature --remove";

pub(crate) async fn put(mut args: Args) -> Outcome {
    let client = args.show.at.client()?;
    if args.lines {
        return put_lines(&client, &args).await;
    }
    let value = match args.value.take() {
        _ if args.remove => Bytes::new(),
        None if io::stdin().is_terminal() => {
            return Err(Failure::usage("the message is missing", "give it after the topic, or on standard input"));
        }
        value => payload(value.unwrap_or_else(|| "-".into())).await?,
    };
    write(&client, &args, value).await
}

async fn put_lines(client: &Client, args: &Args) -> Outcome {
    let ((mut chunks, mut failure), mut rest) = (pipe::stdin(), BytesMut::new());
    let mut number = 0;
    loop {
        let chunk = chunks.recv().await;
        rest.extend_from_slice(chunk.as_deref().unwrap_or(b"\n"));
        while let Some(at) = rest.iter().position(|byte| *byte == b'\n') {
            let line = rest.split_to(at + 1).freeze();
            number += 1;
            let length = at - usize::from(line.ends_with(b"\r\n"));
            if length > 0 {
                write(client, args, line.slice(..length)).await.map_err(|failure| at_line(failure, number))?;
            }
        }
        if rest.len() > PAYLOAD_BYTES_MAX {
            return Err(at_line(too_large("a line"), number + 1));
        }
        if chunk.is_none() {
            return failure.try_recv().map_or(Ok(()), |error| Err(unreadable(&error)));
        }
    }
}

/// Adds to `failure` where the input has ended.
fn at_line(mut failure: Failure, number: u64) -> Failure {
    failure.view.message += &format!("; stopped at line {number}, and no later line is written");
    failure
}

async fn write(client: &Client, args: &Args, value: Bytes) -> Outcome {
    if value.len() > PAYLOAD_BYTES_MAX {
        return Err(too_large("the message"));
    }
    let (topic, retain, millis) =
        (percent_encode(args.topic.as_str()), args.retain || args.remove, args.timeout.as_millis());
    let path = format!("/v1/topics/{topic}?retain={retain}&wait={}&timeout={millis}ms", args.wait);
    let answer = client.post::<Written>(&path, value, args.timeout);
    let written = if args.wait > 0 { client.in_time(args.timeout, answer).await? } else { answer.await? };
    print_view(args.show.format, written, |_, written| {
        written.receipts.iter().map(|node| name(node) + " has it\n").collect()
    })
}
