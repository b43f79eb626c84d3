//! A permanent source in a Rust program.

#![cfg(feature = "video")]

use std::time::Duration;

use banyan_node::{Item, Node, PermanentSource, SubscribeOptions, TrackName};
use banyan_testkit::{LIMIT, listen_address, reserve_socket};
use tokio::{
    net::UdpSocket,
    time::{sleep, timeout},
};

const RECORDED: &[u8] = include_bytes!("../media/h264-aac.ts");

#[tokio::test(flavor = "multi_thread")]
async fn permanent_source_is_tried_until_it_comes_and_ends_with_its_node() {
    let node = Node::builder().mdns(false).listen(listen_address()).start().await.expect("it starts");
    let track: TrackName = "cam/yard".parse().expect("a name");
    let mut subscriber = node.subscribe(track.clone(), SubscribeOptions::default()).await.expect("it subscribes");
    let address = reserve_socket();
    let occupant = UdpSocket::bind(address).await.expect("a port is free");
    let mut source = tokio::spawn(PermanentSource::udp(track, address).publish(node.clone()));
    assert!(timeout(Duration::from_millis(300), &mut source).await.is_err(), "a taken port is no reason to give up");

    let sender = UdpSocket::bind("127.0.0.1:0").await.expect("a port is free");
    drop(occupant);
    let sending = async {
        for packets in RECORDED.chunks(7 * 188).cycle() {
            // Some systems report that nobody listens yet.
            let _ = sender.send_to(packets, address).await;
            sleep(Duration::from_millis(2)).await;
        }
    };
    let receiving = async { while !matches!(subscriber.next().await, Item::Object { .. }) {} };
    tokio::select! {
        () = sending => unreachable!("it goes round"),
        received = timeout(LIMIT, receiving) => received.expect("the datagrams are published"),
    }

    node.shutdown().await;
    timeout(LIMIT, source).await.expect("it ends with its node").expect("it does not panic");
}
