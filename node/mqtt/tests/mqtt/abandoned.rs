//! Sessions whose clients do not come back.

use std::time::Duration;

use banyan_mqtt::Limits;
use banyan_topics::Config;
use mqtt_proto::{Pid, QoS, v5};

use crate::{
    kit::{Bench, connect, payloads, publish},
    mesh::{Mesh, S},
};

fn ids(bench: &Bench) -> Vec<String> {
    bench.server.sessions(&bench.topics, bench.now).map(|session| session.id.to_string()).collect()
}

#[test]
fn the_oldest_sessions_make_room_for_the_filters_of_a_client_that_is_here() {
    let mut bench = Bench::new(None, Limits::default(), Config { filters: 3, ..Config::default() });
    for client in ["c", "a", "b"] {
        bench.leave_session(connect(client, u32::MAX), client);
        bench.wait(1.0);
    }
    let id = bench.client("new");
    bench.subscribe(id, "x", QoS::Level0);
    bench.subscribe(id, "$share/g/y", QoS::Level0);
    bench.put("x", "1");
    bench.put("y", "2");
    assert_eq!(payloads(&bench.read(id)).len(), 2);
    assert_eq!(ids(&bench), ["b", "new"]);
}

#[test]
fn a_session_that_moves_here_displaces_an_abandoned_one() {
    let mut mesh = Mesh::new(1, 2, Config { filters: 2, ..Config::default() });
    let abandoned = mesh.plug(1, true, &[("a", QoS::Level1), ("b", QoS::Level1)]);
    let moving = mesh.plug(0, true, &[("c", QoS::Level1)]);
    mesh.send_to(abandoned, None, true);
    mesh.send_to(moving, Some(1), true);
    mesh.run(3 * S);
    assert_eq!(mesh.devices[moving].resumed, [false, true]);
}

#[test]
fn the_expiry_of_the_node_reaches_older_sessions_and_counts_all_their_absence() {
    let mut bench = Bench::plain();
    bench.leave_session(connect("old", u32::MAX), "a");
    bench.wait(50.0);
    bench.leave_session(connect("young", u32::MAX), "a");
    for expiry_s in [u32::MAX, 60] {
        let saved = bench.server.suspend(&mut bench.topics, bench.now).0;
        bench = Bench::new(None, Limits { expiry_s, ..Limits::default() }, Config::default());
        bench.server.restore(&mut bench.topics, bench.now, &saved).expect("it is whole");
    }
    let away = bench.server.sessions(&bench.topics, bench.now).next().map(|session| session.since);
    assert_eq!(away, Some(Duration::from_secs(50)));
    bench.wait(11.0);
    assert_eq!(ids(&bench), ["young"]);
}

#[test]
fn a_removed_session_is_not_resumed() {
    let mut bench = Bench::plain();
    bench.leave_session(connect("a", 100), "a");
    assert!(bench.server.remove_session(&mut bench.topics, bench.now, "a"));
    assert!(!bench.server.remove_session(&mut bench.topics, bench.now, "a"));
    assert!(!bench.open(connect("a", 100)).1);
}

#[test]
fn no_local_holds_across_a_restart() {
    let mut bench = Bench::plain();
    let id = bench.open(connect("a", 100)).0;
    let options = v5::SubscriptionOptions { no_local: true, ..v5::SubscriptionOptions::new(QoS::Level1) };
    bench.send(id, v5::Subscribe::new(Pid::default(), vec![("t".try_into().expect("a filter"), options)]));
    bench.send(id, publish("t", "own", 1, 1));
    bench.put("t", "other");
    let saved = bench.server.suspend(&mut bench.topics, bench.now).0;
    let mut next = Bench::plain();
    next.server.restore(&mut next.topics, next.now, &saved).expect("it is whole");
    assert_eq!(payloads(&next.open(connect("a", 100)).2), ["other"]);
}
