//! What topics add to the node's list of problems: dead writers, and messages and last values that this node has lost.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_system::problems::{Kind, RESTART, Report};
use banyan_topics::{Gap, GapReason};
use tokio::time::sleep;

use super::{Hub, State};

pub(crate) const WRITER_ABSENT: Kind = Kind::warning("writer_absent").after(RESTART).remote();
/// The subject is the writer, or empty for the node's own last values.
const MESSAGES_MISSING: Kind = Kind::loss("messages_missing");
const MESSAGES_IN_DOUBT: Kind = Kind::warning("messages_missing").past();
/// The interval at which the list is brought up to date.
const INTERVAL: Duration = Duration::from_secs(2);
/// The rate limit on loss reports: each is a line in the log, and a slow listener loses messages continuously.
const LOSS_INTERVAL: Duration = Duration::from_secs(20);

/// Keeps the problems listed, and lets their dismissal reach the listeners too.
pub(super) async fn keep_listed(hub: Arc<Hub>) {
    let weak = Arc::downgrade(&hub);
    hub.problems.set_dismissible(WRITER_ABSENT, move || {
        let Some(hub) = weak.upgrade() else { return Vec::new() };
        hub.with_state(|state, now| {
            let writers = state.topics.absent_writers(now);
            writers.into_iter().map(|writer| missed(&state.subject(writer))).collect()
        })
    });
    let weak = Arc::downgrade(&hub);
    hub.problems.on_dismiss(MESSAGES_MISSING, move |subject| {
        if subject.is_empty()
            && let Some(hub) = weak.upgrade()
        {
            hub.with(|topics, _| topics.dismiss_lost_values());
        }
    });
    if hub.with(|topics, _| topics.has_lost_values()) {
        hub.problems.raise(MESSAGES_MISSING, lost_values());
    }
    let mut losses_due = Instant::now();
    loop {
        let (dead, has_lost_values) = hub.with_state(|state, _| {
            let dead: Vec<String> =
                state.topics.dead_writers().into_iter().map(|writer| state.subject(writer)).collect();
            (dead, state.topics.has_lost_values())
        });
        hub.problems.replace(WRITER_ABSENT, dead.iter().map(|name| absent(name)));
        if !has_lost_values {
            hub.problems.clear(MESSAGES_MISSING, "");
        }
        if Instant::now() >= losses_due {
            for (kind, report) in hub.with_state(|state, _| state.take_losses()) {
                hub.problems.raise(kind, report);
                losses_due = Instant::now() + LOSS_INTERVAL;
            }
        }
        sleep(INTERVAL).await;
    }
}

fn absent(name: &str) -> Report {
    Report::new(
        name,
        format!(
            "{name} has published to topics or replied to requests, and is unreachable; it may have newer retained \
             messages"
        ),
        format!("start or reconnect that node; if it is gone permanently, run `banyan forget {name}`"),
    )
}

/// The report that a dismissal returns. The writer may also have stopped gracefully, or be a former peer of an isolated node.
fn missed(name: &str) -> Report {
    Report::new(
        name,
        format!("{name} is unreachable, and all nodes forget it until it returns"),
        "start or reconnect that node",
    )
}

fn lost_values() -> Report {
    let text = "retained messages are missing from the file `values`, so listeners may get old ones or none";
    Report::new("", text, "publish them again")
}

/// The problem for a `gap` in the messages of the writer `name`.
fn missing(name: &str, gap: &Gap) -> (Kind, Report) {
    let (why, remedy) = match gap.reason {
        GapReason::Expired => {
            ("they had expired from its message log", "a node's message log keeps 10 minutes, up to 32 MiB")
        }
        GapReason::Slow => ("a listener was too slow", "read faster, or raise `topics-queue`"),
        GapReason::Full => ("this node has no room for more retained messages", "listen to fewer topics"),
        _ => (
            "it crashed, or stopped while it was unreachable",
            "use `banyan put --wait 1`, so that a message survives the failure of its writer",
        ),
    };
    let (kind, verb) = if gap.is_certain { (MESSAGES_MISSING, "are") } else { (MESSAGES_IN_DOUBT, "may be") };
    (kind, Report::new(name, format!("messages of {name} {verb} missing here: {why}"), remedy))
}

impl Hub {
    /// Sets the members that are gone for good, and clears the warnings about them.
    pub(crate) fn set_forgotten(self: &Arc<Self>, peers: BTreeSet<PeerId>) {
        let names: Vec<String> = self.with_state(|state, now| {
            let is_new = |peer: &&PeerId| state.topics.has_noted(**peer) && !state.topics.is_forgotten(peer);
            let names = peers.iter().filter(is_new).map(|peer| state.subject(*peer)).collect();
            state.topics.set_forgotten(now, peers);
            names
        });
        for name in names {
            self.problems.clear(WRITER_ABSENT, &name);
            self.problems.clear(MESSAGES_IN_DOUBT, &name);
        }
    }

    /// The nodes that can be dismissed as absent writers, with their labels.
    pub(crate) fn absent_writers(self: &Arc<Self>) -> Vec<(PeerId, Option<String>)> {
        self.with_state(|state, now| {
            state.topics.absent_writers(now).into_iter().map(|peer| (peer, state.names.get(&peer).label)).collect()
        })
    }

    /// The writers and responders that this node remembers, with their labels.
    pub(crate) fn noted_peers(self: &Arc<Self>) -> Vec<(PeerId, Option<String>)> {
        self.with_state(|state, _| state.names.labels())
    }
}

impl State {
    fn take_losses(&mut self) -> Vec<(Kind, Report)> {
        let gaps = self.topics.take_losses();
        gaps.iter().map(|gap| missing(&self.subject(gap.writer), gap)).collect()
    }

    fn subject(&self, writer: PeerId) -> String {
        self.names.get(&writer).label.unwrap_or_else(|| writer.to_string())
    }
}
