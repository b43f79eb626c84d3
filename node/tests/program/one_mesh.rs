//! Nodes become one mesh behind a load balancer and behind port mappings, both played by a TCP proxy.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use banyan_node::{Builder, Node};
use banyan_testkit::{asynchronous::until, listen_address, reserve_socket};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

/// Passes each connection on to one of its targets, drawn at random.
struct Proxy {
    address: SocketAddr,
    targets: Arc<Mutex<Vec<SocketAddr>>>,
}

impl Proxy {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let proxy = Self { address: listener.local_addr().expect("it is bound"), targets: Arc::default() };
        let targets = Arc::clone(&proxy.targets);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let Some(target) = fastrand::choice(targets.lock().expect("not poisoned").clone()) else { continue };
                tokio::spawn(
                    async move { copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await },
                );
            }
        });
        proxy
    }

    fn lead_to(&self, targets: &[SocketAddr]) {
        *self.targets.lock().expect("not poisoned") = targets.to_vec();
    }
}

fn builder() -> Builder {
    Node::builder().mdns(false).listen(listen_address())
}

async fn address(node: &Node) -> SocketAddr {
    let address = node.addresses().await.expect("it listens").remove(0);
    ([127, 0, 0, 1], address.rsplit('/').next().and_then(|port| port.parse().ok()).expect("a port")).into()
}

async fn has_peers(node: &Node, peers: usize) {
    until(&format!("{peers} peers"), async || node.status().await.expect("it runs").peers >= peers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_meshes_behind_one_address_become_one() {
    let balancer = Proxy::start().await;
    let start = async || builder().bootstrap(balancer.address.to_string()).start().await.expect("it starts");
    // The first of each pair has no bootstrap address, and the second is linked to the node that its address led to.
    let (mut pairs, mut targets) = (Vec::new(), Vec::new());
    for _ in 0..2 {
        let first = builder().start().await.expect("it starts");
        targets.push(address(&first).await);
        balancer.lead_to(&targets[targets.len() - 1..]);
        let second = start().await;
        has_peers(&second, 1).await;
        pairs.push([first, second]);
    }
    for node in pairs.iter().flatten() {
        has_peers(node, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_dial_the_address_that_a_node_is_told_to_advertise() {
    let free = reserve_socket();
    let (mapping, other) = (Proxy::start().await, builder().start().await.expect("it starts"));
    mapping.lead_to(&[free]);
    let inner = Node::builder().mdns(false).listen(free.to_string()).advertise(mapping.address.to_string());
    let inner = inner.start().await.expect("it starts");
    assert_eq!(address(&inner).await, mapping.address);
    other.join(&mapping.address.to_string()).await.expect("it joins");
    has_peers(&other, 1).await;
    let outer = format!("/ip4/127.0.0.1/tcp/{}", mapping.address.port());
    assert_eq!(other.peers().await.expect("it runs").peers[0].addresses, [outer]);

    let too_many = (1..=9).fold(builder(), |builder, port| builder.advertise(format!("outer:{port}")));
    assert!(too_many.check().expect_err("a row has room for eight").to_string().contains("at most 8"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_label_means_the_live_node_and_not_its_forerunner() {
    let admin = builder().start().await.expect("it starts");
    for _ in 0..2 {
        let web = builder().label("web".parse().expect("a label")).bootstrap(address(&admin).await.to_string());
        let node = web.start().await.expect("it starts");
        let id = node.status().await.expect("it runs").peer_id;
        until("the label means it", async || admin.peer_detail("web").await.is_ok_and(|peer| peer.peer_id == id)).await;
        node.shutdown().await;
    }
}
