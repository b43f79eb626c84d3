//! Real nodes on loopback within the test process.

use banyan_node::{
    Builder, Item, Mode, Node, PublishOptions, Publisher, Start, SubscribeOptions, Subscriber, TrackName,
};
use banyan_testkit::{
    asynchronous::{eventually, within},
    listen_address,
};

/// A node that finds others by bootstrap alone.
pub(crate) fn builder() -> Builder {
    // `RUST_LOG=banyan_node=debug` shows what the nodes do.
    let _ = tracing_subscriber::fmt().with_env_filter(tracing_subscriber::EnvFilter::from_default_env()).try_init();
    Node::builder().mdns(false).listen(listen_address())
}

/// Its first address, once it listens.
pub(crate) async fn address(node: &Node) -> String {
    eventually("a listening address", async || node.status().await.expect("runs").addresses.first().cloned()).await
}

/// Nodes that join through the first.
pub(crate) async fn mesh(count: usize, configure: impl Fn(usize, Builder) -> Builder) -> Vec<Node> {
    let first = configure(0, builder()).start().await.expect("starts");
    let bootstrap = address(&first).await;
    let mut nodes = vec![first];
    for index in 1..count {
        nodes.push(configure(index, builder().bootstrap(bootstrap.clone())).start().await.expect("starts"));
    }
    nodes
}

pub(crate) fn track(name: &str) -> TrackName {
    name.parse().expect("valid")
}

pub(crate) async fn publish(node: &Node, name: &str) -> Publisher {
    node.publish(track(name), PublishOptions { mode: Mode::Reliable, ..PublishOptions::default() })
        .await
        .expect("publishes")
}

pub(crate) async fn subscribe(node: &Node, name: &str) -> Subscriber {
    node.subscribe(track(name), SubscribeOptions { from: Start::Oldest }).await.expect("subscribes")
}

/// Waits until this many are attached to the track, as `node` sees it.
pub(crate) async fn attached(node: &Node, name: &str, count: usize) {
    eventually(&format!("{count} attached to {name}"), async || {
        let tree = node.tree(&track(name)).await.ok()?;
        (tree.nodes.iter().filter(|node| node.attached).count() == count).then_some(())
    })
    .await;
}

/// Receives objects until the end; every one must follow the one before.
pub(crate) async fn receive_all(subscriber: &mut Subscriber) -> Vec<bytes::Bytes> {
    let mut objects = Vec::new();
    loop {
        match within("the next object", subscriber.next()).await {
            Item::Object { id, payload } => {
                assert_eq!(id, objects.len() as u64, "objects come in order, none missing, none twice");
                objects.push(payload);
            }
            Item::End(end) => {
                assert_eq!(end, banyan_node::End::Complete);
                return objects;
            }
            Item::OriginLost(_) => {}
            other => panic!("{other:?}"),
        }
    }
}
