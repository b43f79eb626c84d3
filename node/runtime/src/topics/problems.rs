//! What topics add to the node's list of problems: dead writers, and last values that this node has lost.

use std::{sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_system::problems::{Kind, RESTART, Report};
use tokio::time::sleep;

use super::{Hub, State};

const WRITER_ABSENT: Kind = Kind::doubt("writer_absent").after(RESTART).remote();
const VALUES_LOST: Kind = Kind::harm("values_lost");
/// The interval at which the list is brought up to date.
const INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the problems listed, and lets their dismissal reach the listeners too.
pub(super) async fn keep_listed(hub: Arc<Hub>) {
    let weak = Arc::downgrade(&hub);
    hub.problems.on_dismiss(WRITER_ABSENT, move |subject| {
        let Some(hub) = weak.upgrade() else { return };
        hub.with_state(|state, now| {
            for writer in state.topics.dead_writers() {
                if state.subject(writer) == subject {
                    state.topics.dismiss_writer(now, writer);
                }
            }
        });
    });
    let weak = Arc::downgrade(&hub);
    hub.problems.on_dismiss(VALUES_LOST, move |_| {
        if let Some(hub) = weak.upgrade() {
            hub.with(|topics, _| topics.dismiss_lost_values());
        }
    });
    loop {
        let (dead, has_lost_values) = hub.with_state(|state, _| {
            let dead: Vec<String> =
                state.topics.dead_writers().into_iter().map(|writer| state.subject(writer)).collect();
            (dead, state.topics.has_lost_values())
        });
        hub.problems.replace(WRITER_ABSENT, dead.iter().map(|name| absent(name)));
        hub.problems.replace(VALUES_LOST, has_lost_values.then(lost));
        sleep(INTERVAL).await;
    }
}

fn absent(name: &str) -> Report {
    Report::new(
        name,
        format!("{name} has written topics or answered questions, and is out of reach; it may have newer values"),
        format!("start or reconnect it; if it is gone for good, `banyan dismiss writer_absent {name}`"),
    )
}

fn lost() -> Report {
    Report::new(
        "",
        "last values are missing from the file `values`, so listeners may get old ones or none",
        "write them again, then `banyan dismiss values_lost`",
    )
}

impl State {
    fn subject(&self, writer: PeerId) -> String {
        self.names.get(&writer).label.unwrap_or_else(|| writer.to_string())
    }
}
