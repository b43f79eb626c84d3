//! Real nodes: whoever follows a track before it begins gets all of it, and an end is an end only if the publisher has come to it.

use banyan_node::{End, Item, Mode, Node, PublishOptions, Publisher, Start, SubscribeOptions, Subscriber};
use banyan_proto::relay::TrackConfig;
use banyan_testkit::asynchronous::{eventually, within};
use bytes::Bytes;

use crate::kit::{attached, mesh, receive_all, track};

async fn acquainted(nodes: &[Node]) {
    for node in nodes {
        let others = nodes.len() - 1;
        eventually("everyone knows everyone", async || (node.status().await.ok()?.peers == others).then_some(())).await;
    }
}

async fn publish(node: &Node, name: &str, mode: Mode) -> Publisher {
    let options = PublishOptions { mode, ..PublishOptions::default() };
    node.publish(track(name), options).await.expect("publishes")
}

async fn subscribe(node: &Node, name: &str, from: Start) -> Subscriber {
    node.subscribe(track(name), SubscribeOptions { from }).await.expect("subscribes")
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_for_a_track_gets_all_of_it_however_short_it_is() {
    let nodes = mesh(4, |_, builder| builder.root_slots(1)).await;
    acquainted(&nodes).await;
    for (name, mode) in [("live", Mode::Live), ("reliable", Mode::Reliable)] {
        let mut subscribers = Vec::new();
        for node in &nodes {
            for from in [Start::Latest, Start::Oldest] {
                subscribers.push(subscribe(node, name, from).await);
            }
        }
        let mut publisher = publish(&nodes[0], name, mode).await;
        for number in 0..5 {
            publisher.send(vec![number].into()).await.expect("sends");
        }
        drop(publisher);
        for subscriber in &mut subscribers {
            let expected: Vec<Bytes> = (0..5).map(|number| vec![number].into()).collect();
            assert_eq!(receive_all(subscriber).await, expected, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_has_the_beginning_of_what_is_published_at_full_speed() {
    const OBJECTS: usize = 320;
    let nodes = mesh(4, |_, builder| builder.root_slots(1).capacity(1)).await;
    acquainted(&nodes).await;
    let mut receivers = Vec::new();
    for (node, from) in nodes.iter().zip([Start::Oldest, Start::Latest, Start::Oldest, Start::Latest]) {
        let mut subscriber = subscribe(node, "model", from).await;
        receivers.push(tokio::spawn(async move { receive_all(&mut subscriber).await.len() }));
    }
    let mut publisher = publish(&nodes[0], "model", Mode::Reliable).await;
    let object = Bytes::from(vec![7; 64 * 1024]);
    for _ in 0..OBJECTS {
        publisher.send(object.clone()).await.expect("sends");
    }
    publisher.finish().await.expect("finishes");
    for receiver in receivers {
        assert_eq!(receiver.await.expect("received"), OBJECTS);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_publication_has_no_end_and_its_subscribers_go_on_with_the_next() {
    let nodes = mesh(2, |_, builder| builder).await;
    acquainted(&nodes).await;
    let mut subscribers =
        [subscribe(&nodes[0], "cam", Start::Latest).await, subscribe(&nodes[1], "cam", Start::Latest).await];
    let mut publisher = publish(&nodes[0], "cam", Mode::Live).await.interrupt_on_drop();
    publisher.send("a".into()).await.expect("sends");
    drop(publisher);
    for subscriber in &mut subscribers {
        let mut next = async || within("the next item", subscriber.next()).await;
        let items = [next().await, next().await, next().await];
        let expected =
            matches!(items, [Item::Object { id: 0, .. }, Item::Gap { from: 1, to: 2 }, Item::OriginLost(true)]);
        assert!(expected, "{items:?}");
    }
    let mut publisher = publish(&nodes[1], "cam", Mode::Live).await;
    publisher.send("b".into()).await.expect("sends");
    publisher.finish().await.expect("finishes");
    for subscriber in &mut subscribers {
        let mut items = Vec::new();
        while items.last() != Some(&Item::End(End::Complete)) {
            items.push(within("the next item", subscriber.next()).await);
        }
        items.retain(|item| !matches!(item, Item::OriginLost(false)));
        std::assert_matches!(items[..], [Item::Epoch { .. }, Item::Object { id: 0, .. }, Item::End(_)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn that_the_origin_is_lost_is_said_of_each_interrupted_publication() {
    let nodes = mesh(1, |_, builder| builder).await;
    let mut subscriber = subscribe(&nodes[0], "cam", Start::Latest).await;
    for round in 0..3 {
        // All of it is there before the subscriber looks again.
        let mut publisher = publish(&nodes[0], "cam", Mode::Live).await;
        publisher.send("a".into()).await.expect("sends");
        publisher.interrupt();
        let mut items = Vec::new();
        while items.last() != Some(&Item::OriginLost(true)) {
            items.push(within("the next item", subscriber.next()).await);
        }
        if round > 0 {
            let begins = items.drain(..2);
            std::assert_matches!(begins.as_slice(), [Item::OriginLost(false), Item::Epoch { .. }]);
        }
        std::assert_matches!(items[..], [Item::Object { id: 0, .. }, Item::Gap { from: 1, to: 2 }, _]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_comes_between_two_publications_waits_for_the_next_one() {
    let nodes = mesh(3, |_, builder| builder).await;
    acquainted(&nodes).await;
    let mut publisher = publish(&nodes[0], "log", Mode::Reliable).await;
    publisher.send("old".into()).await.expect("sends");
    publisher.finish().await.expect("finishes");
    // The nodes that have heard of the end.
    for node in &nodes {
        eventually("the end is known", async || {
            node.tracks().await.ok()?.tracks.iter().any(|track| track.state == "ended").then_some(())
        })
        .await;
    }
    let mut waiting = Vec::new();
    for node in &nodes {
        waiting.push(subscribe(node, "log", Start::Latest).await);
    }
    // What is still held is there for who asks for it, and ends at once.
    for node in &nodes {
        assert_eq!(receive_all(&mut subscribe(node, "log", Start::Oldest).await).await, ["old"]);
    }
    let mut publisher = publish(&nodes[0], "log", Mode::Reliable).await;
    publisher.send("new".into()).await.expect("sends");
    publisher.finish().await.expect("finishes");
    for subscriber in &mut waiting {
        assert_eq!(receive_all(subscriber).await, ["new"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_heard_of_a_publication_gives_no_new_subscriber_the_one_before() {
    let nodes = mesh(3, |_, builder| builder).await;
    acquainted(&nodes).await;
    let reader = &nodes[2];
    for (first, second) in [(0, 0), (0, 1), (2, 0), (0, 2)] {
        for from in [Start::Newest, Start::Oldest] {
            let name = format!("{first}/{second}/{from:?}");
            // These stay, so that their node keeps what they have read.
            let mut subscribers = Vec::new();
            for (origin, word) in [(first, "old"), (second, "new")] {
                let mut publisher = eventually("the track is free", async || {
                    nodes[origin].publish(track(&name), PublishOptions::default()).await.ok()
                })
                .await;
                let epoch = publisher.epoch();
                publisher.send(word.into()).await.expect("sends");
                publisher.finish().await.expect("finishes");
                // Without a pause, since the node soon gets the objects too.
                within("the reader's node has heard of it", async {
                    while !reader.tracks().await.expect("runs").tracks.iter().any(|it| it.epoch == epoch) {}
                })
                .await;
                let mut subscriber = subscribe(reader, &name, from).await;
                assert_eq!(receive_all(&mut subscriber).await, [word], "{name}");
                subscribers.push(subscriber);
                // An epoch is the time in microseconds plus a random step. Of two publishers that do not know of each
                // other, either may win within that step.
                eventually("the clock has passed the epoch", async || {
                    (std::time::UNIX_EPOCH.elapsed().ok()?.as_micros() > epoch.into()).then_some(())
                })
                .await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_publications_in_quick_succession_whoever_waits_gets_the_first() {
    let nodes = mesh(4, |_, builder| builder.root_slots(1)).await;
    acquainted(&nodes).await;
    for (name, mode) in [("live", Mode::Live), ("reliable", Mode::Reliable)] {
        let mut subscribers = Vec::new();
        for node in &nodes {
            subscribers.push(subscribe(node, name, Start::Latest).await);
        }
        // Everybody has to know who waits.
        for node in &nodes {
            eventually("the members are known", async || {
                let tracks = node.tracks().await.ok()?.tracks;
                tracks.iter().any(|track| track.track == name && track.members >= 4).then_some(())
            })
            .await;
        }
        for word in ["first", "second"] {
            let mut publisher = publish(&nodes[0], name, mode).await;
            publisher.send(word.into()).await.expect("sends");
            publisher.finish().await.expect("finishes");
        }
        for subscriber in &mut subscribers {
            let first = loop {
                match within("the first object", subscriber.next()).await {
                    Item::Object { payload, .. } => break payload,
                    other => std::assert_matches!(other, Item::OriginLost(_)),
                }
            };
            assert_eq!(first, "first", "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphan_that_looks_for_a_place_for_longer_than_its_claim_lasts_misses_nothing() {
    const OBJECT: usize = 64 * 1024;
    let config = TrackConfig::default();
    let objects = 3 * config.ring.bytes_max / OBJECT;
    let nodes = mesh(3, |_, builder| builder.root_slots(1)).await;
    acquainted(&nodes).await;
    let mut publisher = publish(&nodes[0], "file", Mode::Reliable).await;
    let _relay = subscribe(&nodes[1], "file", Start::Oldest).await;
    attached(&nodes[0], "file", 2).await;
    let mut orphan = subscribe(&nodes[2], "file", Start::Oldest).await;
    attached(&nodes[0], "file", 3).await;

    nodes[0].set_capacity(0).await.expect("runs");
    nodes[1].shutdown().await;
    attached(&nodes[0], "file", 1).await;
    let send = async {
        for _ in 0..objects {
            publisher.send(vec![0; OBJECT].into()).await.expect("sends");
        }
        publisher.finish().await.expect("finishes");
    };
    let receive = async {
        tokio::time::sleep(2 * config.hold).await;
        nodes[0].set_capacity(1).await.expect("runs");
        receive_all(&mut orphan).await
    };
    assert_eq!(tokio::join!(send, receive).1.len(), objects);
}
