//! Nodes that cannot dial each other.

use std::net::TcpListener;

use banyan_node::{
    Builder, Node, RelayPolicy,
    topics::{Item, ListenOptions, PutOptions},
    views::why::Why,
};
use banyan_testkit::asynchronous::{eventually, within};
use bytes::Bytes;

use crate::kit::{address, attached, builder, publish, receive_all, subscribe};

/// A node that accepts no connections: it advertises a port on which nothing answers.
struct Hidden {
    node: Node,
    _port: TcpListener,
}

/// A node that makes no links but the one to `neighbour`, and those that it needs.
async fn beside(neighbour: &Node) -> Builder {
    builder().bootstrap(address(neighbour).await).max_links(0)
}

async fn hidden(builder: Builder) -> Hidden {
    let port = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let builder = builder.advertise(port.local_addr().expect("it is bound").to_string());
    Hidden { node: builder.start().await.expect("starts"), _port: port }
}

async fn hub(builder: Builder) -> Node {
    builder.label("hub".parse().expect("a label")).max_links(0).start().await.expect("starts")
}

async fn know_each_other(nodes: &[&Node]) {
    for node in nodes {
        eventually("all peers", async || (node.status().await.ok()?.peers == nodes.len() - 1).then_some(())).await;
    }
}

/// Sends objects of many sizes, which all have to arrive.
async fn pass_track(source: &Node, sink: &Node) {
    let objects = [1, 600, 70_000, 3_000_000].map(|length| (0..length).map(|at: u32| at as u8).collect::<Bytes>());
    let mut subscriber = subscribe(sink, "logs").await;
    let mut publisher = publish(source, "logs").await;
    attached(source, "logs", 2).await;
    let sent = objects.clone();
    tokio::spawn(async move {
        for object in sent {
            publisher.send(object).await.expect("sends");
        }
        publisher.finish().await
    });
    assert!(receive_all(&mut subscriber).await == objects);
}

async fn link_uses(node: &Node, peer: &Node) -> Option<Vec<String>> {
    Some(node.peer_detail(&peer.peer_id().to_string()).await.ok()?.link?.uses)
}

async fn is_forwarded(node: &Node, peer: &Node) -> bool {
    link_uses(node, peer).await.expect("a link").contains(&"through hub".to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_track_passes_through_a_common_peer_until_its_source_is_gone() {
    let hub = hub(builder()).await;
    let (source, sink) = (hidden(beside(&hub).await).await, hidden(beside(&hub).await).await);
    know_each_other(&[&hub, &source.node, &sink.node]).await;
    pass_track(&source.node, &sink.node).await;
    assert!(is_forwarded(&sink.node, &source.node).await && is_forwarded(&source.node, &sink.node).await);
    assert!(link_uses(&hub, &sink.node).await.expect("a link").contains(&"circuits".to_owned()));

    source.node.shutdown().await;
    eventually("the link ends", async || link_uses(&sink.node, &source.node).await.is_none().then_some(())).await;
    eventually("the hub is free", async || link_uses(&hub, &sink.node).await?.is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_passes_between_nodes_that_have_no_common_peer_at_first() {
    let near = hub(builder()).await;
    let far = hub(beside(&near).await).await;
    let (writer, reader) = (hidden(beside(&far).await).await, hidden(beside(&near).await).await);
    know_each_other(&[&near, &far, &writer.node, &reader.node]).await;
    writer.node.put("door/state", "open", PutOptions::default().retain(true)).await.expect("writes");
    let mut listener = reader.node.listen(&["door/state"], ListenOptions::default()).expect("listens");
    loop {
        if let Item::Value(message) | Item::Message(message) = within("the value", listener.next()).await.expect("runs")
        {
            break assert_eq!(message.payload(), "open");
        }
    }
    assert!(is_forwarded(&reader.node, &writer.node).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publisher_that_accepts_no_connections_dials_its_subscriber_back() {
    let hub = hub(builder().relay(RelayPolicy::Never)).await;
    let (source, sink) = (hidden(beside(&hub).await).await, beside(&hub).await.start().await.expect("starts"));
    know_each_other(&[&hub, &source.node, &sink]).await;
    pass_track(&source.node, &sink).await;
    assert!(!is_forwarded(&sink, &source.node).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_never_relays_forwards_no_circuit_and_why_says_so() {
    let hub = hub(builder().relay(RelayPolicy::Never)).await;
    let (source, sink) = (hidden(beside(&hub).await).await, hidden(beside(&hub).await).await);
    know_each_other(&[&hub, &source.node, &sink.node]).await;
    let (_publisher, _subscriber) = (publish(&source.node, "logs").await, subscribe(&sink.node, "logs").await);
    assert!(sink.node.ping(&source.node.peer_id().to_string()).await.is_err());
    eventually("the explanation", async || {
        let Why::Track(why) = sink.node.why("logs").await.ok()? else { return None };
        why.candidates.first()?.reason.contains("no linked peer forwards").then_some(())
    })
    .await;
    assert_eq!(link_uses(&sink.node, &source.node).await, None);
}
