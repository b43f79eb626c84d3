//! `banyan publish --receivers`: waiting for receivers, and reporting which of them received the whole track.

use std::time::Duration;

use banyan_api::{query, receivers::shortfall};
use banyan_gossip::TrackName;
use banyan_proto::mesh::RECEIVERS_MAX;
use clap::Args;
use tokio::time::Instant;

use super::render::{one_line, style::Style, table::table};
use crate::{
    client::{Client, Exit, Failure, Outcome, percent_encode},
    views::{
        Published,
        checkup::Waited,
        delivery::{Receiver, ReceiverState},
    },
};

/// The interval between polls of the number of receivers.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Receivers {
    /// Start when this many nodes have a subscriber. At the end, wait for them to finish, list them, and exit with code
    /// 9 if any is incomplete. Audio and video become reliable too
    #[arg(long, value_name = "N", value_parser = query::parse_receivers)]
    pub(super) receivers: Option<usize>,
    /// Exit with code 6 if the receivers do not appear within this time: 10s, 2m [default: no limit]
    #[arg(long, value_name = "TIME", requires = "receivers", value_parser = query::parse_timeout)]
    timeout: Option<Duration>,
}

impl Receivers {
    /// Waits until enough receivers have subscribed, printing their number meanwhile. Runs before the source is opened.
    pub(super) async fn wait(&self, client: &Client, track: &TrackName) -> Outcome {
        let Some(wanted) = self.receivers else { return Ok(()) };
        let (deadline, mut said) = (self.timeout.map(|timeout| Instant::now() + timeout), String::new());
        loop {
            let left =
                deadline.map_or(POLL_INTERVAL, |at| at.saturating_duration_since(Instant::now()).min(POLL_INTERVAL));
            let condition = percent_encode(&format!("receivers={wanted}@{track}"));
            let path = format!("/v1/wait/{condition}?timeout={}", left.as_secs_f64().max(0.001));
            let Some(missing) = client.view::<Waited>(&path).await?.missing else { return Ok(()) };
            if deadline.is_some_and(|at| at <= Instant::now()) {
                return Err(Failure::new(
                    Exit::Timeout,
                    missing,
                    "nothing was published; `banyan tree` shows the waiting subscribers",
                ));
            }
            if missing != said {
                eprintln!("{}", one_line(&missing));
                said = missing;
            }
        }
    }

    /// With `--receivers`, lists the receivers and fails if any lacks part of the track. Without the flag, and unless it
    /// `is_strict`, late receivers are ignored, and so are those of a feed (a retained track), which can catch up.
    pub(super) fn report(&self, published: &Published, is_feed: bool, is_strict: bool) -> Outcome {
        let receivers = published.receivers.as_deref().unwrap_or_default();
        if receivers.len() >= RECEIVERS_MAX {
            eprintln!("warning: only {RECEIVERS_MAX} receivers are tracked; the results of any others are unknown");
        }
        let shortfall = shortfall(receivers);
        let is_loss = |it: &Receiver| it.state != ReceiverState::Complete && (is_strict || !is_feed && !it.late);
        if self.receivers.is_none() && !receivers.iter().any(is_loss) {
            shortfall.inspect(|shortfall| eprintln!("warning: {}", one_line(shortfall)));
            return Ok(());
        }
        let objects = published.objects;
        let row =
            |it: &Receiver| vec![it.name().to_owned(), format!("{} of {objects}", it.objects), it.state.to_string()];
        eprint!("{}", table(Style::PLAIN, &["RECEIVER", "CONFIRMED OBJECTS", "STATE"], receivers.iter().map(row)));
        shortfall.map_or(Ok(()), |message| {
            Err(Failure::new(Exit::Partial, message, "restart the incomplete subscribers, and then publish it again"))
        })
    }
}
