//! A data directory that was copied, so that two processes have one key.

use std::{fs, path::Path};

use banyan_node::{Node, views::checkup::Level};

use crate::kit::{address, builder, eventually};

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
