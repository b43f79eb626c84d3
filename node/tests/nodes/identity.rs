//! Identities and addresses that change hands: a copied data directory, and a new node at the address of an old one.

use std::{fs, path::Path};

use banyan_node::{Builder, Node, views::checkup::Level};
use banyan_testkit::asynchronous::eventually;
use tokio::runtime::Runtime;

use crate::kit::{address, builder};

/// Starts a node, and waits until `neighbour` has answered it.
async fn join(neighbour: &Node, data_dir: &Path) -> Node {
    let node = builder().data_dir(data_dir).bootstrap(address(neighbour).await).start().await.expect("starts");
    eventually("a link", async || node.ping(&neighbour.peer_id().to_string()).await.ok()).await;
    node
}

async fn knows_of_copy(node: &Node) -> bool {
    let findings = node.checkup().await.expect("runs").findings;
    findings.iter().any(|finding| finding.check == "identity" && finding.level == Level::Fail)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_learns_of_a_copy_that_took_its_link_once_and_a_restart_is_no_copy() {
    let neighbour = builder().start().await.expect("starts");
    let [first, original, copy] = [(); 3].map(|()| tempfile::tempdir().expect("a folder"));
    let copy_files = |from: &Path, to: &Path| {
        for file in ["identity", "incarnation"] {
            fs::copy(from.join(file), to.join(file)).expect("copies");
        }
    };
    join(&neighbour, first.path()).await.shutdown().await;
    copy_files(first.path(), original.path());
    let node = join(&neighbour, original.path()).await;
    assert!(!knows_of_copy(&node).await, "the former process has ended");

    copy_files(original.path(), copy.path());
    join(&neighbour, copy.path()).await.shutdown().await;
    eventually("the finding", async || knows_of_copy(&node).await.then_some(())).await;
}

/// Ends `node` without a goodbye, by the end of its `runtime`, and starts a node with a new identity at its address.
async fn replace(node: &Node, runtime: Runtime) -> Node {
    let address = address(node).await;
    runtime.shutdown_background();
    eventually("the port", async || Node::builder().mdns(false).listen(address.clone()).start().await.ok()).await
}

/// Starts a node on a runtime of its own.
async fn mortal(builder: Builder) -> (Node, Runtime) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    (runtime.spawn(builder.start()).await.expect("it runs").expect("starts"), runtime)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_at_the_address_of_a_dead_one_is_joined_only_if_that_is_a_bootstrap_address() {
    let (seed, seed_runtime) = mortal(builder()).await;
    let bootstrap = address(&seed).await;
    let (pod, pod_runtime) = mortal(builder().bootstrap(bootstrap.clone())).await;
    let mut nodes = Vec::new();
    for _ in 0..2 {
        nodes.push(builder().bootstrap(bootstrap.clone()).start().await.expect("starts"));
    }
    let peers = async |node: &Node| node.status().await.expect("runs").peers;
    for node in &nodes {
        eventually("a mesh of four", async || (peers(node).await == 3).then_some(())).await;
    }
    let dead = pod.peer_id().to_string();
    let stranger = replace(&pod, pod_runtime).await;
    // Each ping dials the address.
    for node in &nodes {
        eventually("the end of the link", async || node.ping(&dead).await.err()).await;
        assert!(node.ping(&dead).await.is_err());
    }
    let new_seed = replace(&seed, seed_runtime).await;
    eventually("the new seed is joined", async || (peers(&new_seed).await >= 2).then_some(())).await;
    assert_eq!(peers(&stranger).await, 0);
}
