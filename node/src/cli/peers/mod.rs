//! `banyan peers`: lists the peers, shows the details of one, or measures round-trip times.

mod list;

use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::sleep;

use super::{
    args::{Format, Show},
    render::{self, style::Style},
    show::{context, items, json_line, print},
    watch::{Read, read_part, read_with},
};
use crate::{
    client::{Outcome, percent_encode},
    views::{self, checkup},
};

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub(crate) struct Peers {
    #[command(flatten)]
    read: Read,
    #[command(flatten)]
    selection: list::Selection,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure the round-trip time from this node to a peer.
    Ping(Ping),
    /// Show the round-trip times to all linked peers, or to any one peer.
    Rtt(Rtt),
    /// Show the details of one peer: its state, its link, and its role in each track.
    Show(One),
}

#[derive(Debug, Args)]
#[command(after_help = SHOW_EXAMPLES)]
struct One {
    /// The peer's label, its id, or the beginning or end of its id
    peer: String,
    #[command(flatten)]
    read: Read,
}

#[derive(Debug, Args)]
#[command(after_help = PING_EXAMPLES)]
struct Ping {
    /// The peer's label, its id, or the beginning or end of its id
    peer: String,
    /// How many pings to send, one per second
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    #[command(flatten)]
    show: Show,
}

#[derive(Debug, Args)]
#[command(after_help = RTT_EXAMPLES)]
struct Rtt {
    /// The peer's label, its id, or the beginning or end of its id [default: all linked peers]
    peer: Option<String>,
    #[command(flatten)]
    read: Read,
}

const PING_EXAMPLES: &str = "EXAMPLES:
  banyan peers ping kitchen
  banyan peers ping kitchen --count 1 --format json | jq .data.rtt_ms
EXIT CODES:
  0 every ping was answered, 6 a ping timed out";

const RTT_EXAMPLES: &str = "EXAMPLES:
  banyan peers rtt
  banyan peers rtt kitchen";

const EXAMPLES: &str = "EXAMPLES:
  banyan peers
  banyan peers --state dead --sort since
  banyan peers --label 'web-*' --tag rack=7
  banyan peers show kitchen
  banyan peers --format jsonl | jq -r 'select(.data.state == \"alive\").data.peer_id'";

const SHOW_EXAMPLES: &str = "EXAMPLES:
  banyan peers show kitchen
  banyan peers show q3Zx81kL --format json | jq .data.link";

/// The interval between pings.
const PING_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn peers(args: Peers) -> Outcome {
    match args.command {
        None => list::list(&args.read, &args.selection).await,
        Some(Command::Show(one)) => detail(one).await,
        Some(Command::Ping(args)) => ping(args).await,
        Some(Command::Rtt(args)) => rtt(args).await,
    }
}

async fn detail(args: One) -> Outcome {
    read_with(&args.read, &format!("/v1/peers/{}", percent_encode(&args.peer)), context, render::why::peer, json_line)
        .await
}

async fn ping(args: Ping) -> Outcome {
    let client = args.show.at.client()?;
    let path = format!("/v1/peers/{}/ping", percent_encode(&args.peer));
    for nth in 0..args.count {
        if nth > 0 {
            sleep(PING_INTERVAL).await;
        }
        let ping: checkup::Ping = client.view(&path).await?;
        match args.show.format {
            Format::Table => print(&render::why::ping(Style::of_stdout(), &ping))?,
            Format::Json | Format::Jsonl => print(&json_line(&ping))?,
        }
    }
    Ok(())
}

async fn rtt(args: Rtt) -> Outcome {
    if let Some(peer) = args.peer {
        return ping(Ping { peer, count: 1, show: args.read.show }).await;
    }
    let nearest = |peers: &mut views::Peers| {
        peers.peers.retain(|peer| peer.linked);
        list::sort(&mut peers.peers, list::Order::Rtt);
    };
    let lines = |peers: &views::Peers| items("banyan.peer/v1", &peers.peers);
    read_part(&args.read, "/v1/peers", nearest, render::peers::peers, lines).await
}
