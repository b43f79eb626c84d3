//! Real nodes: a resumable publisher and a follower go on with the next object on their next nodes.

use std::time::Duration;

use banyan_node::{Followed, Follower, Keep, Mode, NodeError, ResumablePublisher, RetryingPublisher, Start};
use banyan_testkit::asynchronous::within;
use bytes::Bytes;

use crate::kit::{address, builder, mesh, track};

fn payload(id: u64) -> Bytes {
    Bytes::from(vec![id as u8; 100_000])
}

async fn expect_objects(follower: &mut Follower, ids: std::ops::Range<u64>) {
    for expected in ids {
        loop {
            match within("the next object", follower.next()).await.expect("the node runs") {
                Followed::Object { id, payload: got } => break assert!(id == expected && got == payload(id), "{id}"),
                Followed::Publication { .. } | Followed::OriginLost(_) => {}
                other => panic!("{other:?} in place of object {expected}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_serve_more_than_a_ring_while_the_publisher_is_away_and_it_goes_on_elsewhere() {
    let nodes = mesh(3, |_, builder| builder).await;
    let known = address(&nodes[1]).await;
    let mut stays = nodes[1].follow(track("feed"), Start::Latest).await.expect("follows");
    let mut leaves = nodes[2].follow(track("feed"), Start::Latest).await.expect("follows");
    let keep = Keep::for_time(Duration::from_secs(600));
    let mut publisher = ResumablePublisher::new(track("feed"), Mode::Reliable, Some(keep));
    publisher.connect(&nodes[0]).await.expect("publishes");
    assert_eq!(publisher.send(payload(0)).await, Ok(0));
    expect_objects(&mut leaves, 0..1).await;
    nodes[2].shutdown().await;
    assert_eq!(within("the shutdown", leaves.next()).await, Err(NodeError::Shutdown));

    let sent = async {
        for id in 1..150 {
            assert_eq!(within("room", publisher.send(payload(id))).await, Ok(id));
        }
    };
    tokio::join!(sent, expect_objects(&mut stays, 0..150));
    nodes[0].shutdown().await;
    assert_eq!(publisher.send(payload(150)).await, Err(NodeError::Shutdown));

    let next = builder().bootstrap(known.clone()).start().await.expect("starts");
    let mut returned = next.follow(track("feed"), leaves.position()).await.expect("follows");
    expect_objects(&mut returned, 1..150).await;

    let origin = builder().bootstrap(known).start().await.expect("starts");
    publisher.connect(&origin).await.expect("resumes");
    assert_eq!(within("room", publisher.send(payload(150))).await, Ok(150));
    for follower in [&mut stays, &mut returned] {
        expect_objects(follower, 150..151).await;
    }
    let completed = async {
        for follower in [&mut stays, &mut returned] {
            assert_eq!(within("the end", follower.next()).await, Ok(Followed::Complete));
        }
    };
    let (delivery, ()) = tokio::join!(publisher.deliver(), completed);
    assert!(delivery.expect("ends").is_complete());
}

#[tokio::test(flavor = "multi_thread")]
async fn retrying_publisher_waits_for_the_next_node_until_none_can_come() {
    let nodes = mesh(2, |_, builder| builder).await;
    let known = address(&nodes[1]).await;
    let mut follower = nodes[1].follow(track("feed"), Start::Oldest).await.expect("follows");
    let (restarts, next_nodes) = tokio::sync::watch::channel(nodes[0].clone());
    let keep = Keep::for_time(Duration::from_secs(600));
    let resumable = ResumablePublisher::new(track("feed"), Mode::Reliable, Some(keep));
    let mut publisher = RetryingPublisher::new(resumable, next_nodes);
    assert_eq!(within("the first node", publisher.send(payload(0))).await, Ok(0));
    expect_objects(&mut follower, 0..1).await;

    nodes[0].shutdown().await;
    let restart = async {
        let next = builder().bootstrap(known).start().await.expect("starts");
        restarts.send(next.clone()).expect("the publisher listens");
        next
    };
    let (sent, next) = tokio::join!(within("the next node", publisher.send(payload(1))), restart);
    assert_eq!(sent, Ok(1));
    expect_objects(&mut follower, 1..2).await;

    next.shutdown().await;
    drop(restarts);
    assert_eq!(within("the refusal", publisher.send(payload(2))).await, Err(NodeError::Shutdown));
}
