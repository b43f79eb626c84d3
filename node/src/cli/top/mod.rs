//! `banyan top`: a live view of the mesh in a terminal.
//!
//! [`App`] is a pure state machine, and [`draw`] renders it. This module does the IO: one task polls the node once a
//! second and after each change, one task follows its events, and one thread reads the keyboard.

mod app;
mod draw;
mod rates;
#[cfg(test)]
mod tests;
mod tree;

use std::{
    io::{self, IsTerminal},
    time::{Duration, Instant},
};

use ratatui::crossterm::event;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{args::NodeSelector, lag::lag, render::style::Style, show::sites};
use crate::{
    client::{Client, Exit, Failure, Outcome, events::Events, signals::Signals},
    views::lag::Lag,
};
use app::{App, Flow, Input, Snapshot};

/// The interval between snapshots of the node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between an event and the extra snapshot that it triggers.
const EVENT_REFRESH_DELAY: Duration = Duration::from_millis(150);
/// The interval at which the keyboard thread checks whether to exit.
const KEY_POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// The capacity of the input queue.
const INPUT_QUEUE_CAPACITY: usize = 256;

pub(super) const EXAMPLES: &str = "EXAMPLES:
  banyan top
  banyan top --track cam/front
  banyan top --mesh lab

KEYS:
  arrows or h j k l move, tab goes to the next pane, enter folds or inspects, t chooses the track,
  ? explains the rest, q quits";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    at: NodeSelector,
    /// The track whose tree is shown first [default: any live track]
    #[arg(long, value_name = "TRACK")]
    track: Option<banyan_gossip::TrackName>,
}

/// Runs the live view until the user quits or a signal arrives.
pub(super) async fn top(args: Args) -> Outcome {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::usage("top needs a terminal", "use `banyan status`, `tree` or `events` in pipes"));
    }
    let client = args.at.client()?;
    let track = args.track.map(|track| track.to_string());
    // Nothing is drawn before a node has answered.
    let first = fetch_snapshot(&client, track.as_deref()).await?;
    let mut signals = Signals::listen()?;
    let (inputs, mut taken) = mpsc::channel(INPUT_QUEUE_CAPACITY);
    let (chosen, chosen_by_user) = watch::channel(track.clone());
    let (refresh, refresh_requests) = mpsc::channel(1);
    let reading =
        banyan_system::spawn(poll_snapshots(client.clone(), chosen_by_user, refresh_requests, inputs.clone()));
    let following = banyan_system::spawn(forward_events(client, refresh, inputs.clone()));

    let mut app = App::new(Style::of_stdout().colours, track);
    let mut flow = app.handle(Instant::now(), Input::Snapshot(Box::new(first)));
    let failed = |error: io::Error| Failure::new(Exit::Internal, format!("terminal error: {error}"), "try again");
    // `try_init` also installs a panic hook that restores the terminal.
    let mut terminal = ratatui::try_init().map_err(failed)?;
    std::thread::spawn(move || read_keys(&inputs));
    let shown = loop {
        match flow {
            Flow::Quit => break Ok(()),
            Flow::Track => drop(chosen.send(app.track().map(str::to_owned))),
            Flow::Stay => {}
        }
        if let Err(error) = terminal.draw(|frame| draw::draw(&mut app, Instant::now(), frame)) {
            break Err(failed(error));
        }
        let input = tokio::select! {
            input = taken.recv() => input.unwrap_or(Input::Tick),
            () = signals.next() => break Ok(()),
            () = sleep(POLL_INTERVAL) => Input::Tick,
        };
        flow = app.handle(Instant::now(), input);
        // Handle all queued inputs before redrawing.
        while matches!(flow, Flow::Stay) {
            let Ok(input) = taken.try_recv() else { break };
            flow = app.handle(Instant::now(), input);
        }
    };
    ratatui::restore();
    reading.abort();
    following.abort();
    shown
}

/// Reads one snapshot of the node.
async fn fetch_snapshot(client: &Client, track: Option<&str>) -> Outcome<Snapshot> {
    let (status, peers, tracks) =
        tokio::try_join!(client.view("/v1/status"), client.view("/v1/peers"), client.view("/v1/tracks"))?;
    let topics = client.view("/v1/status/topics").await?;
    let sites = sites(client, track).await?;
    let mut snapshot =
        Snapshot { status, peers, tracks, tree: None, offload: None, lag: Lag::default(), sites, topics };
    if let Some(track) = track {
        snapshot.lag = lag(client, track).await?;
        let (tree, offload) = (format!("/v1/tracks/{track}/tree"), format!("/v1/tracks/{track}/offload"));
        // A track that is gone has no tree; that is no failure.
        (snapshot.tree, snapshot.offload) = match tokio::try_join!(client.view(&tree), client.view(&offload)) {
            Ok((tree, offload)) => (Some(tree), Some(offload)),
            Err(failure) if failure.exit == Exit::NotFound => (None, None),
            Err(failure) => return Err(failure),
        };
    }
    Ok(snapshot)
}

async fn poll_snapshots(
    client: Client,
    mut chosen: watch::Receiver<Option<String>>,
    mut refresh_requests: mpsc::Receiver<()>,
    inputs: mpsc::Sender<Input>,
) {
    loop {
        tokio::select! {
            changed = chosen.changed() => if changed.is_err() { return },
            refresh = timeout(POLL_INTERVAL, refresh_requests.recv()) => if refresh.is_ok() { sleep(EVENT_REFRESH_DELAY).await },
        }
        let track = chosen.borrow_and_update().clone();
        let input = match fetch_snapshot(&client, track.as_deref()).await {
            Ok(snapshot) => Input::Snapshot(Box::new(snapshot)),
            Err(failure) => Input::PollFailed(failure.view.message),
        };
        if inputs.send(input).await.is_err() {
            return;
        }
    }
}

async fn forward_events(client: Client, refresh: mpsc::Sender<()>, inputs: mpsc::Sender<Input>) {
    loop {
        if let Ok(mut events) = Events::open(&client).await {
            while let Ok(Some(event)) = events.next().await {
                if inputs.send(Input::Event(event)).await.is_err() {
                    return;
                }
                // If the queue is full, a refresh is already pending.
                let _ = refresh.try_send(());
            }
        }
        // Retry silently: the task that polls snapshots reports the error.
        sleep(POLL_INTERVAL).await;
    }
}

fn read_keys(inputs: &mpsc::Sender<Input>) {
    while !inputs.is_closed() {
        let input = match event::poll(KEY_POLL_TIMEOUT) {
            Ok(true) => match event::read() {
                Ok(event::Event::Key(key)) if key.is_press() => Input::Key(key),
                Ok(event::Event::Resize(..)) => Input::Tick,
                Ok(_) => continue,
                Err(_) => return,
            },
            Ok(false) => continue,
            Err(_) => return,
        };
        if inputs.blocking_send(input).is_err() {
            return;
        }
    }
}
