//! The MQTT server's entries in the node's list of problems. The subject of each is a client id.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_mqtt::{ClientStatus, Violation};
use banyan_system::problems::{Kind, Report};
use tokio::time::sleep;

use super::port::Port;

const SESSION_GAP: Kind = Kind::loss("session_gap");
const POSSIBLE_GAP: Kind = Kind::warning("session_gap").past();
const SESSION_REPEATS: Kind = Kind::warning("session_repeats").past();
const SESSION_ABANDONED: Kind = Kind::warning("session_abandoned");
/// The interval at which the list is brought up to date.
const INTERVAL: Duration = Duration::from_secs(1);
/// The rate limit on reports of violations: each is a line in the log, and a slow client loses messages continuously.
const VIOLATION_INTERVAL: Duration = Duration::from_secs(20);
/// A session counts as abandoned if its client has been away for as long as one of these, with that many queued messages. The
/// first is mosquitto's limit of a queue. The delay lets a client restart.
const ABANDONED: [(Duration, usize); 2] = [(Duration::from_secs(10), 1000), (Duration::from_hours(24), 100)];

/// Keeps the problems of the server listed.
pub(super) async fn keep_listed(port: &Port) -> Infallible {
    let problems = &port.hub.problems;
    let mut reported = BTreeMap::new();
    let mut waiting = BTreeSet::new();
    let mut alarms = BTreeMap::new();
    loop {
        let (violations, abandoned) = port.with(|server, topics, now| {
            let violations: Vec<_> = std::iter::from_fn(|| server.poll_violation()).collect();
            (violations, server.sessions(topics, now).filter(is_abandoned).collect::<Vec<_>>())
        });
        reported.retain(|_, at: &mut Instant| at.elapsed() < VIOLATION_INTERVAL);
        // A repetition waits for its turn. It is not dropped, because the user may have dismissed the first report.
        waiting.extend(violations);
        waiting.retain(|(client, violation)| {
            let Entry::Vacant(turn) = reported.entry((Arc::clone(client), *violation)) else { return true };
            turn.insert(Instant::now());
            let (kind, report) = describe(client, *violation);
            problems.raise(kind, report);
            false
        });
        // Dropping the alarms that are left over clears their problems.
        let mut former = std::mem::take(&mut alarms);
        for ClientStatus { id, queued, .. } in abandoned {
            let alarm = former.remove(&id).unwrap_or_else(|| problems.alarm(SESSION_ABANDONED, &id));
            alarm.raise(
                format!("{queued} messages wait for the MQTT client {:?}, which is not connected", short(&id)),
                "if it will not return, end its session with `banyan clients --remove ID`, or set `mqtt-session-expiry`",
            );
            alarms.insert(id, alarm);
        }
        drop(former);
        sleep(INTERVAL).await;
    }
}

fn is_abandoned(session: &ClientStatus) -> bool {
    session.connection.is_none()
        && ABANDONED.iter().any(|(away, count)| session.since >= *away && session.queued >= *count)
}

fn short(client: &str) -> String {
    client.chars().take(64).collect()
}

fn describe(client: &str, violation: Violation) -> (Kind, Report) {
    let check_repeats = "check whether a repeated message has done harm";
    let (kind, what, remedy) = match violation {
        Violation::Lost => (
            SESSION_GAP,
            "has lost messages of QoS 1 or 2: a node has failed with them, or a queue or a message log was full",
            "publish them again; if the client reads too slowly or stays away for long, raise `topics-queue`",
        ),
        Violation::MaybeLost => {
            (POSSIBLE_GAP, "may lack the last messages of a node that has failed", "publish them again if they matter")
        }
        Violation::MaybeRepeated => (
            SESSION_REPEATS,
            "may have received messages twice, because its session has resumed from a replica",
            check_repeats,
        ),
        Violation::MaybeRepublished => (
            SESSION_REPEATS,
            "has resent a message of QoS 2 after a failover, which its subscribers may have received twice",
            check_repeats,
        ),
        Violation::Forked => (
            SESSION_REPEATS,
            "was served by two nodes that could not reach each other; it may have received messages twice, and may lack a \
             subscription that it made meanwhile",
            "check whether a repeated message has done harm; `banyan clients` counts the client's filters",
        ),
    };
    (kind, Report::new(client, format!("the MQTT client {:?} {what}", short(client)), remedy))
}
