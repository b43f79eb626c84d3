//! Reports problems with the files of a command: the log that it publishes, or the output and checkpoint that it writes.
//!
//! The node cannot see them, so each is printed on standard error and also posted to the node's list of problems.

use std::{collections::BTreeMap, time::Duration};

use banyan_api::feed_problems::{FEED_MISHAP, FEED_STUCK, LINES_MISSING, LINES_REMEDY, LOG_MISSING, MISHAP_REMEDY};
use banyan_gossip::TrackName;
use banyan_system::problems::Kind;
use bytes::Bytes;
use tokio::{sync::watch, time::sleep};

use super::render::one_line;
use crate::client::{Client, Exit, Failure, Outcome, percent_encode};

/// The pause before a node is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A node shows no more characters of a text.
const TEXT_CHARS_MAX: usize = 600;

/// For each track, the request that raises its problem.
type Requests = BTreeMap<TrackName, String>;

/// The problem reporter of one command. Clones share it, and no call blocks.
#[derive(Debug, Clone, Default)]
pub(super) struct ProblemReporter {
    ongoing: watch::Sender<Requests>,
    /// The warnings of missing or repeated lines that no node has received yet.
    warnings: watch::Sender<Requests>,
    had_warning: watch::Sender<bool>,
    /// The same for losses, so that a later warning of the track does not replace one.
    losses: watch::Sender<Requests>,
    had_loss: watch::Sender<bool>,
}

impl ProblemReporter {
    /// A reporter to the node of `client`, also after restarts of that node, for as long as the command runs.
    pub(super) fn new(client: &Client) -> Self {
        let problems = Self::default();
        banyan_system::spawn(report_ongoing(client.clone(), problems.ongoing.clone()));
        banyan_system::spawn(report_once(client.clone(), problems.warnings.clone()));
        banyan_system::spawn(report_once(client.clone(), problems.losses.clone()));
        problems
    }

    /// Reports that a file of `track` cannot be used, until [`ProblemReporter::end`]. The same text is printed only once.
    pub(super) fn stuck(&self, track: &TrackName, text: &str, remedy: &str) {
        if enter(&self.ongoing, track, request(track, FEED_STUCK, text, remedy)) {
            eprintln!("warning: {}", one_line(text));
        }
    }

    /// Reports that the log of `track` is not there, until [`ProblemReporter::end`].
    pub(super) fn missing(&self, track: &TrackName, text: &str) {
        eprintln!("{}", one_line(text));
        enter(&self.ongoing, track, request(track, LOG_MISSING, text, "check the path"));
    }

    /// Clears the ongoing problem of `track`.
    pub(super) fn end(&self, track: &TrackName) {
        self.ongoing.send_if_modified(|requests| requests.remove(track).is_some());
    }

    /// Reports that lines of `track` may be missing, or may come twice.
    pub(super) fn warning(&self, track: &TrackName, text: &str) {
        eprintln!("warning: {}", one_line(text));
        enter(&self.warnings, track, request(track, FEED_MISHAP, text, MISHAP_REMEDY));
        self.had_warning.send_replace(true);
    }

    /// Reports that lines of `track` are missing for good.
    pub(super) fn loss(&self, track: &TrackName, text: &str) {
        eprintln!("warning: {}", one_line(text));
        enter(&self.losses, track, request(track, LINES_MISSING, text, LINES_REMEDY));
        self.had_loss.send_replace(true);
    }

    /// Adds a warning to the node's list, for a command that is about to exit.
    pub(super) async fn report_before_exit(client: &Client, track: &TrackName, text: &str, remedy: &str) {
        let request = request(track, FEED_MISHAP, text, remedy);
        let _ = tokio::time::timeout(RETRY_PAUSE, client.post_for_stream(&request, Bytes::new())).await;
    }

    /// A certain loss is a failure. A possible loss is a warning, and so a failure only if the command `is_strict`.
    pub(super) fn verdict(&self, is_strict: bool) -> Outcome {
        if *self.had_loss.borrow() {
            return Err(Failure::new(Exit::Partial, "lines are missing", "the warnings above say where"));
        }
        if is_strict && *self.had_warning.borrow() {
            return Err(Failure::new(
                Exit::Partial,
                "lines may be missing or repeated",
                "the warnings above say where",
            ));
        }
        Ok(())
    }
}

fn request(track: &TrackName, kind: Kind, text: &str, remedy: &str) -> String {
    let text: String = format!("{track}: {text}").chars().take(TEXT_CHARS_MAX).collect();
    let (text, remedy) = (percent_encode(&text), percent_encode(remedy));
    format!("/v1/tracks/{track}/problem?kind={}&text={text}&remedy={remedy}", kind.name())
}

/// Returns whether the request is new.
fn enter(requests: &watch::Sender<Requests>, track: &TrackName, request: String) -> bool {
    requests.send_if_modified(|requests| requests.insert(track.clone(), request.clone()) != Some(request))
}

/// Waits until there is a request, and returns the first.
async fn first(requests: &watch::Sender<Requests>) -> (TrackName, String) {
    loop {
        let _ = requests.subscribe().wait_for(|requests| !requests.is_empty()).await;
        if let Some((track, request)) = requests.borrow().first_key_value() {
            return (track.clone(), request.clone());
        }
    }
}

/// Holds one problem open at a time: a full disk stops all tracks of a collector, and each request takes a connection.
async fn report_ongoing(client: Client, requests: watch::Sender<Requests>) {
    loop {
        let (track, request) = first(&requests).await;
        let ended = async {
            let _ = requests.subscribe().wait_for(|requests| requests.get(&track) != Some(&request)).await;
        };
        tokio::select! {
            () = ended => {}
            () = hold(&client, &request) => {}
        }
    }
}

/// Holds a problem open for as long as one node runs.
async fn hold(client: &Client, request: &str) {
    if let Ok(mut answer) = client.post_for_stream(request, Bytes::new()).await {
        while let Ok(Some(_)) = answer.chunk().await {}
    }
    sleep(RETRY_PAUSE).await;
}

/// Retries each request until a node has answered it.
async fn report_once(client: Client, requests: watch::Sender<Requests>) {
    loop {
        let (_, request) = first(&requests).await;
        let answer = client.post_for_stream(&request, Bytes::new()).await;
        if answer.is_err_and(|failure| failure.exit == Exit::Unreachable) {
            sleep(RETRY_PAUSE).await;
        } else {
            requests.send_modify(|requests| requests.retain(|_, other| *other != request));
        }
    }
}
