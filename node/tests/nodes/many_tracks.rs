//! Hundreds of tracks a node, on real nodes and sockets.
//!
//! `BANYAN_NODES=50 BANYAN_TRACKS=100 cargo test --release -p banyan-node --test nodes everybody -- --nocapture` is
//! the same in large.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use banyan_node::{
    Item, Mode, Node, PublishOptions, Publisher, Start, SubscribeOptions, Subscriber, TrackName, views::Track,
};
use banyan_testkit::asynchronous::eventually;
use rustix::time::{ClockId, clock_gettime};
use tokio::{task::JoinSet, time::sleep};

use crate::kit::{mesh, track};

/// Objects published on each track, one a second.
const OBJECTS: u64 = 4;

fn number(name: &str, usual: usize) -> usize {
    std::env::var(name).ok().and_then(|number| number.parse().ok()).unwrap_or(usual)
}

fn name(index: usize) -> TrackName {
    track(&format!("camera/{index:04}"))
}

async fn publish(node: &Node, index: usize) -> Publisher {
    let options = PublishOptions { mode: Mode::Reliable, ..PublishOptions::default() };
    node.publish(name(index), options).await.expect("publishes")
}

async fn subscribe(node: &Node, index: usize) -> Subscriber {
    node.subscribe(name(index), SubscribeOptions { from: Start::Oldest }).await.expect("subscribes")
}

/// Publishes the objects of a track and its end.
async fn feed(mut publisher: Publisher) {
    for object in 0..OBJECTS {
        publisher.send(object.to_string().into()).await.expect("sends");
        sleep(Duration::from_secs(1)).await;
    }
    publisher.finish().await.expect("finishes");
}

/// Reads a track to its end; every object comes once.
async fn read(mut subscriber: Subscriber, what: String) {
    let mut next = 0;
    loop {
        let item = tokio::time::timeout(Duration::from_secs(120), subscriber.next()).await;
        match item.unwrap_or_else(|_| panic!("{what} waits for object {next}")) {
            Item::Object { id, payload } => {
                assert_eq!((id, payload), (next, next.to_string().into()), "{what}");
                next += 1;
            }
            Item::End(_) => return assert_eq!(next, OBJECTS, "{what}"),
            Item::OriginLost(_) => {}
            other => panic!("{what}: {other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_hundred_tracks_go_from_one_node_to_another() {
    let nodes = mesh(2, |_, builder| builder).await;
    let tracks = number("BANYAN_TRACKS", 500);
    let mut tasks = JoinSet::new();
    for index in 0..tracks {
        // Half of them are followed before they begin.
        if index % 2 == 0 {
            tasks.spawn(read(subscribe(&nodes[1], index).await, format!("track {index}")));
        }
    }
    for index in 0..tracks {
        tasks.spawn(feed(publish(&nodes[0], index).await));
    }
    for index in (1..tracks).step_by(2) {
        tasks.spawn(read(subscribe(&nodes[1], index).await, format!("track {index}")));
    }
    while let Some(done) = tasks.join_next().await {
        done.expect("it went well");
    }
}

/// Processor time that two nodes take for each track of one object a second, in seconds a second.
async fn cost(tracks: usize) -> f64 {
    let nodes = mesh(2, |_, builder| builder).await;
    let mut tasks = JoinSet::new();
    for index in 0..tracks {
        let (mut publisher, mut subscriber) = (publish(&nodes[0], index).await, subscribe(&nodes[1], index).await);
        tasks.spawn(async move {
            while publisher.send("x".into()).await.is_ok() {
                sleep(Duration::from_secs(1)).await;
            }
        });
        tasks.spawn(async move { while let Item::Object { .. } = subscriber.next().await {} });
    }
    eventually("everything flows", async || {
        let flows = |track: &&Track| track.here.as_ref().is_some_and(|here| here.objects > 0);
        (nodes[1].tracks().await.ok()?.tracks.iter().filter(flows).count() == tracks).then_some(())
    })
    .await;
    sleep(Duration::from_secs(2)).await;
    let used = || {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    };
    let (began, before) = (Instant::now(), used());
    sleep(Duration::from_secs(8)).await;
    let cost = (used() - before) / began.elapsed().as_secs_f64() / tracks as f64;
    tasks.shutdown().await;
    for node in nodes {
        node.shutdown().await;
    }
    cost
}

#[test]
fn a_track_among_five_hundred_costs_no_more_than_twice_one_among_twelve() {
    // A process of its own: the other tests use the processor too.
    const ALONE: &str = "BANYAN_TEST_ALONE";
    if std::env::var_os(ALONE).is_none() {
        let name = "many_tracks::a_track_among_five_hundred_costs_no_more_than_twice_one_among_twelve";
        let program = std::env::current_exe().expect("it runs");
        let alone = Command::new(program).args([name, "--exact", "--nocapture"]).env(ALONE, "1").output();
        let alone = alone.expect("it runs");
        let [said, complained] = [&alone.stdout, &alone.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        println!("{said}");
        return assert!(alone.status.success() && said.contains("1 passed"), "{complained}");
    }
    tokio::runtime::Runtime::new().expect("starts").block_on(async {
        let [few, many] = [cost(12).await, cost(500).await].map(|cost| cost * 1e3);
        println!("milliseconds of processor time a second and track: {few:.3} of 12, {many:.3} of 500");
        assert!(many <= 2.0 * few);
    });
}

/// Each publishes its share of the tracks and follows all others.
#[tokio::test(flavor = "multi_thread")]
async fn everybody_follows_everything() {
    let (count, tracks) = (number("BANYAN_NODES", 8), number("BANYAN_TRACKS", 40));
    let nodes = mesh(count, |_, builder| builder).await;
    for node in &nodes {
        eventually("everyone knows everyone", async || (node.status().await.ok()?.peers == count - 1).then_some(()))
            .await;
    }
    let mut tasks = JoinSet::new();
    for index in 0..tracks {
        tasks.spawn(feed(publish(&nodes[index % count], index).await));
        for (at, node) in nodes.iter().enumerate().filter(|(at, _)| *at != index % count) {
            tasks.spawn(read(subscribe(node, index).await, format!("track {index} at node {at}")));
        }
    }
    while let Some(done) = tasks.join_next().await {
        done.expect("it went well");
    }
}

/// So many tracks make the rows sparse, so each stream begins on the link's connection. Two of them then grow heavy.
#[tokio::test(flavor = "multi_thread")]
async fn a_track_that_grows_heavy_among_light_ones_loses_nothing() {
    const LIGHT: u64 = 3;
    const ALL: u64 = 400;
    let payload = |id: u64| vec![id as u8; if id < LIGHT { 10 } else { 64 * 1024 }];
    let nodes = mesh(5, |_, builder| builder.capacity(2)).await;
    let mut tasks = JoinSet::new();
    for (node, index) in nodes[1..].iter().flat_map(|node| (0..20).map(move |index| (node, index))) {
        let mut subscriber = subscribe(node, index).await;
        if index >= 2 {
            tasks.spawn(read(subscriber, format!("track {index}")));
            continue;
        }
        tasks.spawn(async move {
            for expected in 0..ALL {
                match tokio::time::timeout(Duration::from_secs(120), subscriber.next()).await.expect("an object comes")
                {
                    Item::Object { id, payload: got } => assert!(id == expected && got == payload(id), "object {id}"),
                    other => panic!("track {index}, object {expected}: {other:?}"),
                }
            }
        });
    }
    for index in 0..20 {
        let mut publisher = publish(&nodes[0], index).await;
        if index >= 2 {
            tasks.spawn(feed(publisher));
            continue;
        }
        tasks.spawn(async move {
            for id in 0..ALL {
                publisher.send(payload(id).into()).await.expect("sends");
                sleep(Duration::from_millis(if id < LIGHT { 700 } else { 5 })).await;
            }
            publisher.finish().await.expect("finishes");
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.expect("it went well");
    }
}
