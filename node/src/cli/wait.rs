//! `banyan wait`: blocks until a condition is met.

use std::time::Duration;

use banyan_api::{
    query,
    wait::{LAST_LOOK_TIMEOUT, parse_condition, transfer_in},
};
use tokio::time::{Instant, sleep, timeout};

use super::args::NodeSelector;
use crate::{
    client::{Client, Exit, Failure, Outcome, percent_encode},
    views::checkup::Waited,
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// What to wait for. ready: the node is listening. peers=N: N other nodes are alive. track=T: the track is being
    /// published, and arrives here if this node subscribes to it. receivers=N@T: N nodes have a subscriber to the track.
    /// transfer=NAME: this node has the current revision of the standing transfer
    #[arg(value_name = "ready|peers=N|track=T|receivers=N@T|transfer=NAME", value_parser = check)]
    condition: String,
    /// Give up after this time: 10s, 500ms, 2m [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = query::parse_timeout)]
    timeout: Option<Duration>,
    #[command(flatten)]
    at: NodeSelector,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan wait ready && echo it runs
  banyan wait peers=3 --timeout 30
  banyan wait track=cam/front --timeout 10 && banyan subscribe cam/front | ffplay -
  banyan wait transfer=hub/model --timeout 10m && ./serve-model

EXIT CODES:
  0 the condition is met, 6 it was not met in time";

/// The timeout of one long-poll request.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

/// The interval between attempts to reach a node that has not started yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The time allowed for the node's last answer to arrive.
const ANSWER_DELAY: Duration = Duration::from_millis(250);

fn check(text: &str) -> Result<String, String> {
    if transfer_in(text).is_none() {
        parse_condition(text)?;
    }
    Ok(text.to_owned())
}

pub(crate) async fn wait(args: Args) -> Outcome {
    let client = args.at.client()?;
    let Some(limit) = args.timeout else { return poll(&client, &args.condition, None).await };
    let polling = poll(&client, &args.condition, Some(Instant::now() + limit));
    // The node enforces the deadline, unless it is frozen.
    let total = limit + LAST_LOOK_TIMEOUT + ANSWER_DELAY;
    timeout(total, polling).await.unwrap_or_else(|_| Err(client.frozen(total)))
}

/// Asks the node until `condition` is met, or until `deadline` has passed.
async fn poll(client: &Client, condition: &str, deadline: Option<Instant>) -> Outcome {
    loop {
        let left = deadline
            .map_or(LONG_POLL_TIMEOUT, |at| at.saturating_duration_since(Instant::now()).min(LONG_POLL_TIMEOUT));
        // Use at least 1 ms, so that the node still reports what is missing after the deadline has passed.
        let timeout = left.as_secs_f64().max(0.001);
        let path = format!("/v1/wait/{}?timeout={timeout}", percent_encode(condition));
        let over = deadline.is_some_and(|at| at <= Instant::now());
        match client.view::<Waited>(&path).await {
            Ok(waited) if waited.met => return Ok(()),
            Ok(waited) if deadline.is_some_and(|at| at <= Instant::now()) => {
                let missing =
                    waited.missing.unwrap_or_else(|| format!("the condition {} was not met", waited.condition));
                return Err(Failure::new(
                    Exit::Timeout,
                    missing,
                    "wait longer, or run `banyan doctor` to find the cause",
                ));
            }
            Ok(_) => {}
            // A frozen node may thaw before the deadline.
            Err(failure) if failure.exit == Exit::Timeout && deadline.is_some() => {}
            Err(failure) if failure.exit != Exit::Unreachable => return Err(failure),
            Err(failure) if over => {
                return Err(Failure { exit: Exit::Timeout, ..failure });
            }
            Err(_) => sleep(RETRY_INTERVAL.min(left)).await,
        }
    }
}
